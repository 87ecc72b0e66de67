// A cluster of five in production. Its states are played; night.test.js creates real ones.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { BINARY, look, says, shot } from "../browser.js";
import { furnish } from "../data.js";
import { serve } from "../server.js";

/**
 * @param {string} scene
 * @param {Parameters<typeof serve>[1]} [options]
 */
async function scene(scene, options) {
  const served = await serve(scene, options);
  after(served.close);
  return served;
}
const HEALTHY = "All 5 members are healthy. You can lose any 2.";

test("the worst trouble is the headline, and the summary for the incident channel has all of it", async () => {
  const { url } = await scene("night");
  await look(
    url,
    "",
    async (page) => {
      await says(page, "The 8.0 GB quota is used up.");
      await page.getByText(/^etcd-d has been unreachable for/).waitFor();
      await shot(page, "two-troubles");
      await page.getByRole("button", { name: "Copy summary" }).click();
      await page.getByText("Copied to the clipboard.").waitFor();
      const summary = await page.evaluate(() => navigator.clipboard.readText());
      assert.match(
        summary,
        /^prod-eu-1: Writes are rejected \(.* UTC\)\nThe 8.0 GB quota is used up.* Next: Compact old revisions\./,
      );
      assert.match(summary, /\n- etcd-d: unreachable, .*\n\nRecent events:\n- .*\n\nhttp:.*\/ui\/$/s);
      await page.getByRole("button", { name: "Compact old revisions…" }).click();
      await page.locator("dialog code", { hasText: /^quorate .*compaction \d+$/ }).waitFor();
    },
    { permissions: ["clipboard-read", "clipboard-write"] },
  );
});

test("a finding's steps appear as text, and its commands name this member", async () => {
  const { url } = await scene("no-majority");
  await look(url, "", async (page) => {
    await says(page, "No quorum.");
    await page.getByText("Save a snapshot of <b>etcd-a</b>.").waitFor();
    await page.locator("code", { hasText: /^quorate --endpoints .*127\.0\.1\.1:2379'? snapshot save backup\.db$/ }).waitFor();
  });
});

test("a cluster without writes does not look like an outage", async () => {
  const { url } = await scene("idle");
  await look(url, "", async (page) => {
    await says(page, HEALTHY);
    await page.locator('.strip .safe[height="2"]').first().waitFor();
    assert.equal(await page.locator('.strip .safe[height="16"]').count(), 0);
  });
});

test("a page that only reads gives commands that do what the button says", async () => {
  const { url, member } = await scene("healthy", { program: BINARY });
  assert(member);
  await furnish(member);
  await look(url, "#keys/flags/dark-mode", async (page) => {
    await page.getByText("read-only", { exact: true }).waitFor();
    await page.getByRole("button", { name: "Delete…" }).click();
    await page.getByText("This page is read-only.").waitFor();
    await page.locator("dialog code", { hasText: /^quorate .*del flags\/dark-mode$/ }).waitFor();
    await page.getByRole("button", { name: "Close" }).click();
    assert.equal(await member.get("flags/dark-mode"), "on");
    await page.goto(`${url}/ui/#keys/config/checkout/`);
    await page.getByRole("button", { name: "Delete all…" }).click();
    await says(page, "Delete 6 keys?");
    await page.locator("dialog code", { hasText: /^quorate .*del --prefix config\/checkout\/$/ }).waitFor();
    await page.getByRole("button", { name: "Close" }).click();
    await page.goto(`${url}/ui/#history/config/`);
    await page.getByRole("button", { name: /^(Restore|Overwrite|Delete) \d+ keys?.*…$/ }).click();
    await page.locator("dialog code", { hasText: /^quorate .*revert --prefix --to \d+ config\/$/ }).waitFor();
  });
});

test("a member is added as a learner, and removed", async () => {
  const { url, member } = await scene("healthy", { program: BINARY, mode: "write" });
  assert(member);
  await look(url, "#members", async (page) => {
    await page.getByRole("button", { name: "Add a member…" }).click();
    await page.getByRole("textbox", { name: "Name" }).fill("etcd f");
    await page.getByRole("textbox", { name: "Peer URL" }).fill("http://127.0.9.1:2380");
    await page.getByRole("textbox", { name: "Client URL" }).fill("https://f.example:2379");
    const start = await page.locator("dialog code").innerText();
    assert.match(start, /--name 'etcd f'.*--listen-peer-urls http:\/\/127.0.9.1:2380 /s);
    assert.match(
      start,
      /--listen-client-urls https:\/\/0.0.0.0:2379 --advertise-client-urls https:\/\/f.example:2379.* --cert-file /s,
    );
    assert.doesNotMatch(start, /--peer-cert-file/);
    await shot(page, "add-member");
    await page.getByRole("button", { name: "Add as a learner" }).click();
    await page.getByRole("button", { name: "Close" }).click();
    const row = page.getByRole("row", { name: /^not started yet/ });
    await row.getByText("non-voting").waitFor();
    assert.equal((await member.call("cluster/member/list", {})).members.length, 2);
    await row.getByRole("button", { name: "Remove…" }).click();
    await page.getByText("That would leave 5 of 5 voters healthy. You could still lose 2.").waitFor();
    await page.getByRole("button", { name: /^Remove [0-9a-f]+$/ }).click();
    await row.waitFor({ state: "detached" });
  });
});

test("with users the page logs in, keeps the token to itself, and shows what its user may see", async () => {
  const { url, member } = await scene("healthy", { program: BINARY, mode: "write" });
  assert(member);
  await furnish(member);
  const key = (/** @type {string} */ text) => Buffer.from(text).toString("base64");
  for (const [path, body] of /** @type {[string, object][]} */ ([
    ["user/add", { name: "root", password: "secret" }],
    ["role/add", { name: "root" }],
    ["user/grant", { user: "root", role: "root" }],
    ["user/add", { name: "alice", password: "wonder" }],
    ["role/add", { name: "flags" }],
    ["user/grant", { user: "alice", role: "flags" }],
    ["role/grant", { name: "flags", perm: { permType: "READ", key: key("flags/"), range_end: key("flags0") } }],
    ["enable", {}],
  ]))
    await member.call(`auth/${path}`, body);
  await look(
    url,
    "#keys",
    async (page) => {
      await says(page, "Log in");
      await page.getByRole("textbox", { name: "User" }).fill("alice");
      await page.getByRole("textbox", { name: "Password" }).fill("wrong");
      await page.getByRole("button", { name: "Log in" }).click();
      await page.getByText(/authentication failed/i).waitFor();
      await page.getByRole("textbox", { name: "Password" }).fill("wonder");
      await page.getByRole("button", { name: "Log in" }).click();
      await page.getByText("alice at prod-eu-1").waitFor();
      await page.getByRole("treeitem", { name: "dark-mode" }).click();
      await page.locator(".value pre", { hasText: "on" }).waitFor();
      await shot(page, "restricted-user");
      await page.getByRole("searchbox").fill("config/");
      await page.getByRole("button", { name: "Go" }).click();
      await page.locator(".value .notice", { hasText: "alice doesn't have permission" }).waitFor();
      assert.deepEqual(
        [await page.evaluate("document.cookie"), await page.evaluate("JSON.stringify([localStorage, sessionStorage])")],
        ["", "[{},{}]"],
      );
      await page.getByRole("button", { name: "Log out" }).click();
      await says(page, "Log in");
    },
    { expected: /Failed to load resource: the server responded with a status of 40[0-3]/ },
  );
});

test("a hidden tab holds no stream, and its title stays up to date", async () => {
  const { url, pages, close } = await scene("healthy");
  await look(
    url,
    "",
    async (page) => {
      await says(page, HEALTHY);
      assert.equal(pages.size, 1);
      const turn = (/** @type {boolean} */ hidden) =>
        page.evaluate((value) => {
          Object.defineProperty(document, "hidden", { value, configurable: true });
          document.dispatchEvent(new Event("visibilitychange"));
        }, hidden);
      const becomes = async (/** @type {number} */ size) => {
        while (pages.size !== size)
          await new Promise((resolve) => {
            setTimeout(resolve, 10);
          });
      };
      await turn(true);
      await becomes(0);
      await turn(false);
      await becomes(1);
      await turn(true);
      await close();
      await page.waitForFunction(() => document.title === "✕ Connection lost · prod-eu-1", null, { timeout: 60_000 });
    },
    { expected: /ERR_CONNECTION_REFUSED|ERR_INCOMPLETE_CHUNKED_ENCODING/ },
  );
});
