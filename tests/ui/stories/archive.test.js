// The archive on the page. The member is real, and so is the directory that it writes to.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, readdir, rename, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";

import { BINARY, cluster, look, says, shot } from "../browser.js";

/**
 * The value of a fact.
 * @param {import("playwright-core").Page} page
 * @param {string} name
 */
const fact = (page, name) => page.locator(`.facts dt:text-is("${name}") + dd`);
/** A time as the archive's names have it. @param {number} ms */
const stamp = (ms) => new Date(ms).toISOString().replaceAll(/[-:]/g, "");

test("the page shows the archive, and warns when it is unproven, damaged or behind", async (t) => {
  const [plain] = await cluster(t);
  await look(plain.url, "", async (page) => {
    await fact(page, "revision").waitFor();
    assert.doesNotMatch(await page.locator("body").innerText(), /archive/i);
  });
  await plain.close();

  // Errors repeat the directory's name, so it stands in for a store that responds with markup.
  const bucket = await mkdtemp(join(tmpdir(), "quorate-ui-<img src=x>-"));
  const [member] = await cluster(t, { flags: [`--archive=file://${bucket}`, "--archive-interval=10ms"] });
  t.after(() => Promise.all([bucket, `${bucket}.away`].map((path) => rm(path, { recursive: true, force: true }))));
  await member.put("greeting", "hello");
  await look(member.url, "", async (page) => {
    await fact(page, "archive").getByText("up to date").waitFor();
    await fact(page, "restorable from")
      .getByText(/\d:\d\d/)
      .waitFor();
    await fact(page, "last proven restore").getByText("never").waitFor();
    await says(page, "The only member is healthy");

    // The environment names another cluster's endpoints.
    await promisify(execFile)(BINARY, ["archive", "verify", `file://${bucket}`], { env: {} });
    await fact(page, "last proven restore")
      .getByText(/\d:\d\d/)
      .waitFor();
    await shot(page, "archive-proven");

    const [line] = (await readdir(bucket)).filter((name) => /^\d/.test(name));
    const proofs = join(bucket, line, "proof");
    const [proof] = await readdir(proofs);
    await rename(join(proofs, proof), join(proofs, `${stamp(Date.now() - 3 * 86_400_000)}-proven.json`));
    await says(page, /The archive hasn't been verified for 3\sdays/);

    await writeFile(join(proofs, `${stamp(Date.now())}-failed.json`), "{}");
    await says(page, "The last test restore from the archive failed.");

    await rename(bucket, `${bucket}.away`);
    await writeFile(bucket, "not a directory");
    await member.put("greeting", "unarchived");
    await fact(page, "archive error").getByText("<img src=x>").waitFor();
    assert.equal(await page.locator("img").count(), 0);
    await page.getByRole("heading", { name: /The archive is \d+ s behind/ }).waitFor({ timeout: 120_000 });
    await page.setViewportSize({ width: 1280, height: 1200 });
    await shot(page, "archive-behind");

    await rm(bucket);
    await rename(`${bucket}.away`, bucket);
    await fact(page, "archive").getByText("up to date").waitFor();
    await fact(page, "archive error").waitFor({ state: "detached" });
  });
});
