// An undo that can't finish doesn't begin.

import assert from "node:assert/strict";
import { test } from "node:test";

import { cluster, look, shot } from "../browser.js";

/** @typedef {import("playwright-core").Page} Page */

/** Only root can list the busiest clients. */
const expected = /status of 403/;
const button = (/** @type {Page} */ page, /** @type {string} */ name) => page.getByRole("button", { name, exact: true });

test("a team can undo a deletion in a nearly full prefix, and a second undo asks for more quota", async (t) => {
  const [store] = await cluster(t);
  const setQuota = (/** @type {string} */ size) => store.secured?.shell(`quorate quota set shop/ '${size}'`, "");
  await store.addUser("shop", ["READWRITE", "shop/", "shop0"]);
  await store.fill("shop/", 300);
  await setQuota("17.2kB");
  const team = await store.as("shop");
  await team.removeAll("shop/");
  /** @param {Page} page */
  async function story(page) {
    await page.locator(".deletion").getByRole("link", { name: "Review and undo" }).click();
    await button(page, "Restore 300 keys…").click();
    await button(page, "Undo changes").click();
    await page.getByText("300 keys reverted").waitFor();

    await team.removeAll("shop/");
    await page.goto(`${store.url}/ui/#`);
    await page.getByText(/compact\. A compaction makes earlier deletions permanent.* 300 keys under shop\/ deleted/).waitFor();
    await shot(page, "deletion-at-stake");
    const name = `Undo before you compact: 300 keys under shop/ deleted by shop, at revision ${team.revision}`;
    await page.getByRole("link", { name }).click();
    await button(page, "Restore 300 keys…").click();
    const text = await page.getByRole("dialog").getByText('The quota of "shop/" is 17 kB').innerText();
    await shot(page, "undo-needs-quota");
    assert.ok(await button(page, "Undo changes").isDisabled());
    await setQuota(/raise it to (\d+ kB)/.exec(text)?.[1] ?? text);
    await button(page, "Check again").click();
    await button(page, "Undo changes").click();
    await page.getByText(`300 keys reverted to revision ${team.revision - 1}.`).waitFor();
  }
  await look(store.url, "", story, { user: "shop", expected });
  assert.equal(await store.countOf("shop/"), 300);
});

test("an undo with keys that the user can't write is offered only without them", async (t) => {
  const [store] = await cluster(t);
  await store.addUser("bob", ["READ", "inv/", "inv0"], ["READWRITE", "inv/bob/", "inv/bob0"]);
  for (const folder of ["inv/ann/", "inv/bob/", "inv/cy/"]) await store.fill(folder, 100);
  await store.removeAll("inv/");
  /** @param {Page} page */
  async function story(page) {
    await page.locator(".deletion").getByRole("link", { name: "Review and undo" }).click();
    await button(page, "Restore 300 keys…").click();
    await page.getByText('You can\'t write 200 of these 300 keys, such as "inv/ann/00000".').waitFor();
    await shot(page, "undo-forbidden");
    assert.ok(await button(page, "Undo changes").isDisabled());
    await button(page, "Leave out 200 keys").click();
    await page.getByRole("heading", { name: /^Revert 100 keys/ }).waitFor();
    assert.equal(await page.getByRole("checkbox", { name: "inv/ann/00000" }).isChecked(), false);
    await button(page, "Undo changes").click();
    await page.getByText("100 keys reverted").waitFor();
  }
  await look(store.url, "", story, { user: "bob", expected, viewport: { width: 390, height: 844 } });
  assert.deepEqual([await store.countOf("inv/bob/"), await store.countOf("inv/")], [100, 100]);
});
