// Undo on the page, with more keys than fit in one response.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { BINARY, cluster, look, says, shot } from "../browser.js";
import { serve } from "../server.js";

const { url, member, close } = await serve("healthy", { program: BINARY, mode: "write" });
after(close);
const store = /** @type {import("../member.js").Member} */ (member);

const below = (/** @type {string} */ folder) => ({ key: btoa(`${folder}/`), range_end: btoa(`${folder}0`) });
/**
 * @param {string} folder
 * @param {number} count a multiple of 100
 */
async function fill(folder, count) {
  const put = (/** @type {number} */ i) => ({
    request_put: { key: btoa(`${folder}/${String(i).padStart(5, "0")}`), value: btoa(`old ${i}`) },
  });
  for (let i = 0; i < count; i += 100)
    await store.call("kv/txn", { success: Array.from({ length: 100 }, (_, k) => put(i + k)) });
}
/** @param {string} folder */
async function contents(folder) {
  const { kvs = [] } = await store.call("kv/range", below(folder));
  return new Map(kvs.map((/** @type {any} */ pair) => [atob(pair.key), atob(pair.value ?? "")]));
}

test("20,000 deleted keys all come back, including one that was written again", async () => {
  await fill("shop", 20_000);
  const before = await contents("shop");
  await store.call("kv/deleterange", below("shop"));
  await store.put("shop/00000", "new");
  await look(url, "#keys/shop/", async (page) => {
    page.setDefaultTimeout(120_000);
    await page.getByText("20,000 keys were deleted here").waitFor();
    await page.getByRole("link", { name: "Review and undo" }).click();
    await page.getByRole("heading", { name: /: 19,999 deleted, 1 changed$/ }).waitFor();
    await page.getByRole("button", { name: "Deleted 20,000 keys" }).waitFor();
    await page.getByRole("checkbox", { name: "Only restore deleted keys" }).uncheck();
    await page.getByRole("button", { name: "Restore 19,999 keys and overwrite 1 key…" }).click();
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.locator(".notice.good", { hasText: "20,000 keys reverted" }).waitFor();
    await page.getByRole("button", { name: "Undo this…" }).click();
    await page.getByRole("heading", { name: /: 1 changed, 19,999 created$/ }).waitFor();
  });
  const restored = await contents("shop");
  assert.equal(restored.size, 20_000);
  assert.deepEqual(restored, before);
});

test("keys written during an undo keep their new values, and all others come back", async () => {
  await fill("busy", 5000);
  const expected = await contents("busy");
  await store.call("kv/deleterange", below("busy"));
  await look(url, "#history/busy/", async (page) => {
    page.setDefaultTimeout(120_000);
    await page.getByRole("button", { name: "Restore 5,000 keys…" }).click();
    // Each of the first transactions loses a race. The keys are on both pages of the plan, and one is new.
    const racing = ["00007", "00008", "00150", "04999", "new"].map((name) => `busy/${name}`);
    for (const key of racing) expected.set(key, "fresh");
    await page.route("**/kv/txn", async (route) => {
      const key = racing.shift();
      if (key) await store.put(key, "fresh");
      await route.continue();
    });
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.locator(".notice:not(.good)", { hasText: /^4,996 keys reverted.*Skipped 4 keys/ }).waitFor();
  });
  assert.deepEqual(await contents("busy"), expected);
});

test("a key gets its lease back unless the lease has ended", async () => {
  for (const ID of ["1", "2", "3"]) {
    await store.call("lease/grant", { ID, TTL: 3600 });
    await store.put(`leased/${ID}`, "old", ID);
  }
  await store.call("kv/deleterange", below("leased"));
  await store.call("lease/revoke", { ID: "2" });
  await look(
    url,
    "#history/leased/",
    async (page) => {
      await page.route("**/kv/txn", (route) => store.call("lease/revoke", { ID: "3" }).then(() => route.continue()), {
        times: 1,
      });
      await page.getByRole("button", { name: "Restore 3 keys…" }).click();
      await page.getByRole("button", { name: "Undo changes" }).click();
      await page.getByText("3 keys reverted").waitFor();
    },
    { expected: /404/ },
  );
  const { kvs } = await store.call("kv/range", below("leased"));
  assert.deepEqual(
    kvs.map((/** @type {any} */ pair) => pair.lease),
    ["1", undefined, undefined],
  );
});

test("a mass deletion behind a busy writer is an event, and only the missing keys can be restored", async (t) => {
  await fill("app", 300);
  await store.call("kv/deleterange", below("app"));
  const before = store.revision - 1;
  await store.put("app/00001", "fresh");
  const writes = Array.from({ length: 100 }, (_, i) => ({ request_put: { key: btoa(`app/writer/${i}`), value: "" } }));
  for (let i = 0; i < 40; i++) await store.call("kv/txn", { success: writes });
  t.after(store.keepWriting("app/writer/0"));
  await look(store.url, "", async (page) => {
    const event = page.getByRole("listitem").filter({ hasText: "300 keys under app/ deleted" });
    await page.getByRole("table", { name: "Clients writing through n1" }).getByText("127.0.0.1").waitFor();
    await shot(page, "mass-deletion");
    await event.getByRole("link", { name: "Review and undo" }).click();
    await says(page, /: 299 deleted, 1 changed, 100 created$/);
    assert.equal(new URL(page.url()).hash, `#history/app/@${before}`);
    await shot(page, "undo-missing");
    // While the wider plan is still loading, the old button must not apply it.
    let proceed = () => {};
    const held = new Promise((resolve) => (proceed = () => resolve(null)));
    await page.route("**/api/diff?*", (route) => held.then(() => route.continue()));
    await page.getByRole("checkbox", { name: "Only restore deleted keys" }).uncheck();
    await page.getByRole("button", { name: "Restore 299 keys…" }).click();
    proceed();
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.getByText("299 keys reverted").waitFor();
  });
  const restored = await contents("app");
  assert.deepEqual([restored.size, restored.get("app/00001"), restored.get("app/00299")], [400, "fresh", "old 299"]);
});

test("the history of large values loads without them", async (t) => {
  const [member] = await cluster(t);
  for (let i = 0; i < 20; i++) await member.put(`large/${i}`, "x".repeat(1e6));
  await look(member.url, "#keys/none", async (page) => {
    const changes = page.waitForResponse(/api\/changes.*bGFyZ2Uv/);
    await page.goto(`${member.url}/ui/#history/large/`);
    assert((await (await changes).body()).length < 10_000);
    await page.getByRole("button", { name: "Wrote 0", exact: true }).click();
    await says(page, /: 20 created$/);
    await page.waitForURL(/#history\/large\/@1$/);
  });
});

test("a link to a compacted revision offers no undo", async (t) => {
  const [member] = await cluster(t);
  for (const key of ["other", "other", "other", "shop/new"]) await member.put(key, "x");
  await member.call("kv/compaction", { revision: 4 });
  await look(member.url, "#history/shop/@2", async (page) => {
    await says(page, "Revision 2 has been compacted.");
    assert.equal(await page.getByRole("button", { name: /keys?…$/ }).count(), 0);
  });
});

test("an interrupted undo reports how far it got and offers the rest", async () => {
  await fill("half", 300);
  await store.call("kv/deleterange", below("half"));
  await look(
    url,
    "#history/half/",
    async (page) => {
      let sent = 0;
      await page.route("**/kv/txn", (route) => (++sent === 2 ? route.abort() : route.continue()));
      await page.getByRole("button", { name: "Restore 300 keys…" }).click();
      await page.getByRole("button", { name: "Undo changes" }).click();
      await page.getByText("Undo stopped after 100 of 300 keys").waitFor();
      await page.getByRole("button", { name: "Show what is left" }).click();
      await page.getByRole("button", { name: "Restore 200 keys…" }).waitFor();
    },
    { expected: /ERR_FAILED/ },
  );
});
