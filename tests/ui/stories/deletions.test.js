// Undoing one deletion among others.

import assert from "node:assert/strict";
import { test } from "node:test";

import { cluster, look, says, shot } from "../browser.js";

/** @typedef {import("playwright-core").Page} Page */

const click = (/** @type {Page} */ page, /** @type {string} */ name) => page.getByRole("button", { name, exact: true }).click();
/**
 * @param {Page} page
 * @param {number} count
 */
async function restore(page, count) {
  await click(page, `Restore ${count} keys…`);
  await click(page, "Undo changes");
  await page.locator(".notice", { hasText: `${count} keys reverted` }).waitFor();
}

test("undoing a mass deletion restores only its own keys, and its dialog can list them all", async (t) => {
  const [store] = await cluster(t);
  await store.addUser("bob", ["READWRITE", "inv/", "inv0"]);
  await store.fill("inv/", 300);
  await store.fill("big/", 500);
  for (const key of ["users/fired/token", "users/left/token", "inv/bobs"]) await store.put(key, "revoked");
  // An accident in two requests. The deletes between and after them are on purpose.
  await store.removeAll("inv/000");
  await (await store.as("bob")).remove("inv/bobs");
  await store.remove("users/left/token");
  await store.removeAll("inv/");
  await store.remove("users/fired/token");
  await store.removeAll("big/");
  await look(store.url, "#history", async (page) => {
    const join = async () => {
      await click(page, "200 keys under inv/ deleted by root");
      await click(page, "Review with 1 nearby request");
    };
    await join();
    await page.getByRole("button", { name: "Join 2 requests and restore 300 keys…" }).waitFor();
    await shot(page, "one-deletion");
    await click(page, "Join 2 requests and restore 300 keys…");
    await page.getByRole("checkbox", { name: "inv/00001" }).uncheck();
    await page.getByRole("checkbox", { name: "inv/00299" }).uncheck();
    await shot(page, "undo-dialog");
    await click(page, "Undo changes");
    await page.getByText("298 keys reverted").waitFor();
    await says(page, "This is the current state");
    await join();
    await click(page, "Join 2 requests and restore 2 keys…");
    await click(page, "Undo changes");
    await page.locator(".mass li", { hasText: /200 keys under inv\/ deleted.*written again/ }).waitFor();
    await shot(page, "undone");
  });
  await store.count();
  assert.deepEqual([store.keys, await store.get("inv/00299")], [300, "old 299"]);
});

test("an undone deletion says so, and a second accident gets its own values back", async (t) => {
  const [store] = await cluster(t);
  await store.fill("inv/", 300);
  await store.removeAll("inv/");
  await look(store.url, "", async (page) => {
    await page.locator(".deletion").getByRole("link", { name: "Review and undo" }).click();
    await restore(page, 300);
    const link = page.url();
    await store.fill("inv/", 10, "edited");
    await store.removeAll("inv/0000");

    await page.goto(`${store.url}/ui/#keys/inv/`);
    await page.getByRole("link", { name: "Review and undo" }).click();
    await restore(page, 10);
    assert.equal(await store.get("inv/00009"), "edited 9");

    await store.removeAll("inv/0000");
    await page.getByRole("link", { name: "Overview" }).click();
    await page.locator(".lately li", { hasText: /300 keys under inv\/ deleted by root. All of these keys/ }).waitFor();
    assert.equal(await page.getByRole("link", { name: "Review and undo" }).count(), 0);
    await page.goto(link);
    await says(page, /have been written again$/);
    await store.put("inv/00100", "overwritten");
    await page.goto(`${store.url}/ui/#history/inv/`);
    await click(page, "Wrote 00100");
    await page.getByRole("button", { name: "Overwrite 1 key…" }).waitFor();
  });
});

test("an undo skips a key that came and went while its dialog was open", async (t) => {
  const [store] = await cluster(t);
  await store.fill("inv/", 100);
  await store.removeAll("inv/");
  await look(store.url, "#history/inv/", async (page) => {
    await click(page, "Restore 100 keys…");
    await store.put("inv/00006", "x");
    await store.remove("inv/00006");
    await click(page, "Undo changes");
    await page.getByText("Skipped 1 key that changed in the meantime.").waitFor();
  });
  assert.deepEqual([await store.countOf("inv/"), await store.get("inv/00006")], [99, null]);
});

test("a read-only page's command undoes the same single deletion, also for a range grant", async (t) => {
  const [store] = await cluster(t, { mode: "read" });
  await store.addUser("ranger", ["READWRITE", "app/a", "app/m"]);
  await store.fill("app/b/", 100);
  await store.put("app/c", "gone on purpose");
  await store.removeAll("app/b/");
  await (await store.as("ranger")).remove("app/c");
  await look(
    store.url,
    "#history",
    async (page) => {
      await click(page, "Restore 100 keys…");
      await store.secured?.shell(await page.locator("dialog .command code").innerText(), "ranger\ny\n");
    },
    { user: "ranger" },
  );
  assert.deepEqual([await store.countOf("app/b/"), await store.get("app/c")], [100, null]);
});

test("History takes a name without a history as a prefix, and Show loads it again", async (t) => {
  const [store] = await cluster(t);
  await store.fill("shop/items/", 100);
  await look(store.url, "#history", async (page) => {
    await page.getByRole("textbox", { name: "Key or prefix" }).fill("shop");
    await click(page, "Show");
    await page.waitForURL(/#history\/shop\*$/);
    await says(page, /100 created$/);
    await store.removeAll("shop/items/");
    await click(page, "Show");
    await page.getByRole("button", { name: "100 keys under shop/items/ deleted by root" }).waitFor();
  });
});

test("an undo after a compaction says so in plain words", async (t) => {
  const [store] = await cluster(t);
  await store.fill("late/", 100);
  await store.removeAll("late/");
  await look(store.url, "#history/late/", async (page) => {
    await click(page, "Restore 100 keys…");
    await page.getByRole("dialog").waitFor();
    await store.put("other", "x");
    await store.call("kv/compaction", { revision: store.revision });
    await click(page, "Undo changes");
    await page.getByText("The history that this needs has been compacted.").waitFor();
  });
});
