// Undo on the page, with more keys than fit in one response.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { BINARY, look } from "../browser.js";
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
  return new Map(kvs.map((/** @type {any} */ pair) => [atob(pair.key), atob(pair.value)]));
}

test("20,000 deleted keys all come back, including one that was written again", async () => {
  await fill("shop", 20_000);
  const before = await contents("shop");
  await store.call("kv/deleterange", below("shop"));
  await store.put("shop/00000", "new");
  await look(url, "#keys/shop/", async (page) => {
    page.setDefaultTimeout(120_000);
    await page.getByText("20,000 keys were deleted here").waitFor();
    await page.getByRole("link", { name: "See them and put them back" }).click();
    await page.getByRole("heading", { name: /: 19,999 gone, 1 changed$/ }).waitFor();
    await page.getByRole("button", { name: "Deleted 20,000 keys" }).waitFor();
    await page.getByRole("button", { name: "Put 20,000 keys back…" }).click();
    await page.getByRole("button", { name: "Put it back", exact: true }).click();
    await page.locator(".notice.good", { hasText: "20,000 keys restored" }).waitFor();
    await page.getByRole("button", { name: "Undo this…" }).click();
    await page.getByRole("heading", { name: /: 1 changed, 19,999 new$/ }).waitFor();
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
    await page.getByRole("button", { name: "Put 5,000 keys back…" }).click();
    // Each of the first transactions loses a race. The keys are on both pages of the plan, and one is new.
    const racing = ["00007", "00008", "00150", "04999", "new"].map((name) => `busy/${name}`);
    for (const key of racing) expected.set(key, "fresh");
    await page.route("**/kv/txn", async (route) => {
      const key = racing.shift();
      if (key) await store.put(key, "fresh");
      await route.continue();
    });
    await page.getByRole("button", { name: "Put it back", exact: true }).click();
    await page.locator(".notice:not(.good)", { hasText: /^4,996 keys restored.*Skipped 4 keys/ }).waitFor();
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
      await page.getByRole("button", { name: "Put 3 keys back…" }).click();
      await page.getByRole("button", { name: "Put it back", exact: true }).click();
      await page.getByText("3 keys restored").waitFor();
    },
    { expected: /404/ },
  );
  const { kvs } = await store.call("kv/range", below("leased"));
  assert.deepEqual(
    kvs.map((/** @type {any} */ pair) => pair.lease),
    ["1", undefined, undefined],
  );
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
      await page.getByRole("button", { name: "Put 300 keys back…" }).click();
      await page.getByRole("button", { name: "Put it back", exact: true }).click();
      await page.getByText("Undo stopped after 100 of 300 keys").waitFor();
      await page.getByRole("button", { name: "Show what is left" }).click();
      await page.getByRole("button", { name: "Put 200 keys back…" }).waitFor();
    },
    { expected: /ERR_FAILED/ },
  );
});
