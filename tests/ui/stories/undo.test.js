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
    page.setDefaultTimeout(240_000);
    await page.getByRole("link", { name: "See them and put them back" }).click();
    await page.getByRole("button", { name: /keys back…$/ }).click();
    await page.getByRole("button", { name: "Put it back", exact: true }).click();
    await page.locator(".notice.good").waitFor();
  });
  const restored = await contents("shop");
  assert.equal(restored.size, 20_000);
  assert.deepEqual(restored, before);
});
