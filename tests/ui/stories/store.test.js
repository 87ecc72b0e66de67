// Keys, their past, what is written and who holds what.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { cluster, logIn, look } from "../browser.js";
import { furnish, SCRIPT } from "../data.js";

const [store] = await cluster({ after }, { size: 3 });
const { url } = store;
await furnish(store);

test("two people edit a key: the second sees the conflict", () =>
  look(url, "#keys/config/checkout/limits.json", async (page) => {
    await page.getByRole("button", { name: "Edit" }).click();
    const field = page.getByRole("textbox", { name: "New value" });
    const mine = (await field.inputValue()).replace("5000", "7000");
    await field.fill(mine);
    await store.put("config/checkout/limits.json", mine.replace("7000", "5000").replace("EUR", "USD"));
    await page.getByText("This key was just changed").waitFor();
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("Not saved: the key has changed since you opened it.").waitFor();
    await page.locator(".diff .less", { hasText: "USD" }).waitFor();
    assert.match(String(await store.get("config/checkout/limits.json")), /USD/);
    await page.getByRole("button", { name: "Overwrite with my changes" }).click();
    await page.locator(".value pre:not(.diff)", { hasText: "7000" }).waitFor();
    assert.equal(await store.get("config/checkout/limits.json"), mine);
  }));

test("a folder is deleted and put back", () =>
  look(url, "#keys/config/checkout/", async (page) => {
    const before = await store.get("config/checkout/limits.json");
    await page.getByRole("button", { name: "Delete all…" }).click();
    await page.getByRole("heading", { name: "Delete 6 keys?" }).waitFor();
    await page.getByRole("button", { name: "Delete", exact: true }).click();
    await page.getByText("6 keys deleted").waitFor();
    assert.equal(await store.get("config/checkout/limits.json"), null);

    await page.goto(`${url}/ui/#keys/config/`);
    await page.getByText(/^6 keys were deleted here at/).waitFor();
    await page.getByRole("link", { name: "Review and undo" }).click();
    await page.getByRole("heading", { name: /: 6 keys are missing$/ }).waitFor();
    await page.getByRole("button", { name: "Restore 6 keys…" }).click();
    await page.getByRole("checkbox", { name: "config/checkout/banner.txt" }).uncheck();
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.getByText("5 keys reverted to revision").waitFor();
    assert.equal(await store.get("config/checkout/limits.json"), before);
    assert.equal(await store.get("config/checkout/banner.txt"), null);
  }));

test("nothing is put back over what somebody wrote meanwhile", () =>
  look(url, "#history/flags/dark-mode", async (page) => {
    await store.put("flags/dark-mode", "off");
    await page.reload();
    await logIn(page);
    await page.getByRole("button", { name: "Overwrite 1 key…" }).click();
    await store.put("flags/dark-mode", "by somebody else");
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.getByText("Nothing was written.").waitFor();
    assert.equal(await store.get("flags/dark-mode"), "by somebody else");
  }));

test("more keys than fit one transaction go in steps", () =>
  look(url, "#history/many/", async (page) => {
    await Promise.all(Array.from({ length: 250 }, (_, i) => store.put(`many/${i}`, `${i}`)));
    await store.call("kv/deleterange", { key: btoa("many/"), range_end: btoa("many0") });
    await page.reload();
    await logIn(page);
    await page.getByRole("button", { name: "Restore 250 keys…" }).click();
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.getByText("250 keys reverted to revision").waitFor();
    assert.equal(await store.get("many/249"), "249");
  }));

test("the handles of History move by keys, from change to change", () =>
  look(url, "#history/config/search/ranking.json", async (page) => {
    const slider = page.getByRole("slider", { name: /^Point in time/ });
    await page.getByRole("heading", { name: /: 1 changed$/ }).waitFor();
    await page.locator(".diff .less", { hasText: "0.5" }).waitFor();
    await slider.focus();
    await page.keyboard.press("ArrowLeft");
    assert.match(String(await slider.getAttribute("aria-valuetext")), /2 changes ago/);
    await page.locator(".diff .less", { hasText: "0.5" }).waitFor({ state: "detached" });
    await page.keyboard.press("End");
    await page.getByRole("heading", { name: "This is the current state" }).waitFor();
  }));

test("a key named like a tag is a key, everywhere", async () => {
  const name = SCRIPT.slice("flags/".length);
  await look(url, "#keys/flags/", async (page) => {
    await page.getByRole("treeitem", { name }).click();
    await page.getByRole("heading", { name: SCRIPT }).waitFor();
    await page.locator("pre", { hasText: "<script>alert(2)</script>" }).waitFor();
    await page.getByRole("link", { name: "History" }).last().click();
    await page.locator("summary", { hasText: name }).waitFor();
    await page.goto(`${url}/ui/#watch/flags/`);
    await page.getByText("No changes yet").or(page.locator(".console a").first()).waitFor();
    await store.put(SCRIPT, "<b>bold</b>");
    await page.locator(".console .row", { hasText: "<b>bold</b>" }).first().getByRole("link", { name: SCRIPT }).waitFor();
    assert.equal(await page.locator("img, main script, main b:text-is('bold')").count(), 0);
  });
});

test("Watch: a pause holds the list, not the watch; a filter", () =>
  look(url, "#watch/flags/", async (page) => {
    await page.locator(".console a").first().waitFor();
    await page.getByRole("button", { name: "Pause" }).click();
    await store.put("flags/during-the-pause", "1");
    await page.getByRole("button", { name: "Resume (1 new)" }).click();
    await page.getByRole("link", { name: "flags/during-the-pause" }).waitFor();
    await page.getByRole("searchbox").fill("no such text");
    await page.getByText("No changes match the filter.").waitFor();
  }));

test("Kubernetes objects, bytes, and keys typed into the field", () =>
  look(url, "#keys", async (page) => {
    const field = page.getByRole("searchbox");
    await page.getByRole("treeitem").first().waitFor();
    await page.keyboard.press("/");
    await page.keyboard.type("/registry/pods/payments/ledger-7d9");
    await page.keyboard.press("Enter");
    await page.getByRole("cell", { name: "Pod, v1" }).waitFor();
    await page.getByText("app=ledger").waitFor();
    assert.equal(await page.getByRole("button", { name: "Edit" }).count(), 0);
    await field.fill("bytes/noise");
    await field.press("Enter");
    await page.locator("pre", { hasText: "000000  00 ff fe 01 02 03" }).waitFor();
    await field.press("Escape");
    await page.keyboard.press("4");
    await page.getByRole("heading", { name: "Watch" }).waitFor();
  }));

test("the tree is walked with arrows", () =>
  look(url, "#keys/config/", async (page) => {
    const chosen = (/** @type {string} */ name) =>
      page.locator("[role=treeitem][aria-selected=true]", { hasText: name }).waitFor();
    await chosen("config/");
    await page.getByRole("tree").focus();
    await page.keyboard.press("ArrowDown");
    await chosen("checkout/");
    await page.keyboard.press("ArrowRight");
    await page.getByRole("treeitem", { name: "payment.json" }).waitFor();
    await page.keyboard.press("ArrowLeft");
    await page.getByRole("treeitem", { name: "payment.json" }).waitFor({ state: "detached" });
  }));

test("a folder of more keys than are asked for at once is read as one goes", async () => {
  const name = (/** @type {number} */ i) => `large/${String(i).padStart(4, "0")}`;
  for (let i = 0; i < 900; i += 100) await Promise.all(Array.from({ length: 100 }, (_, k) => store.put(name(i + k), "x")));
  await look(url, `#keys/${name(850)}`, async (page) => {
    await page.locator("[role=treeitem][aria-selected=true]", { hasText: "0850" }).waitFor();
    await page.locator(".value h2", { hasText: name(850) }).waitFor();
    await page.getByRole("tree").press("Home");
    await page.getByRole("treeitem", { name: "bytes/" }).waitFor();
    await page.getByRole("treeitem", { name: "↑ Show previous keys" }).click();
    await page.getByRole("treeitem", { name: "0000" }).waitFor();
  });
});

test("a key that is newer than its folder's listing opens, and typing a prefix moves the tree", () =>
  look(url, "#keys/flags/", async (page) => {
    await page.getByRole("treeitem", { name: "dark-mode" }).waitFor();
    await store.put("flags/just-created", "fresh value");
    await page.goto(`${url}/ui/#keys/flags/just-created`);
    await page.locator(".value pre", { hasText: "fresh value" }).waitFor();
    await page.getByRole("searchbox").fill("large/07");
    await page.getByRole("treeitem", { name: "0700" }).waitFor();
    await page.getByText("100 keys with this prefix").waitFor();
  }));

test("an edit keeps CRLF, and is not dropped without a question", async () => {
  await store.put("config/windows.ini", "a=1\r\nb=2\r\n");
  await look(url, "#keys/config/windows.ini", async (page) => {
    await page.getByRole("button", { name: "Edit" }).click();
    await page.getByRole("textbox", { name: "New value" }).fill("a=1\nb=3\n");
    for (const way of [page.getByRole("link", { name: "Leases" }), page.getByRole("treeitem", { name: "checkout/" })]) {
      await Promise.all([page.waitForEvent("dialog").then((dialog) => dialog.dismiss()), way.click()]);
    }
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("Saved as revision").waitFor();
  });
  assert.equal(await store.get("config/windows.ini"), "a=1\r\nb=3\r\n");
});

test("a folder shows what takes up its space", async () => {
  await store.put("config/huge/blob", "x".repeat(500_000));
  await look(url, "#keys/config/", async (page) => {
    await page.getByRole("button", { name: "Show space used" }).click();
    const largest = page.getByRole("table", { name: "Space used" }).getByRole("row").first();
    assert.match(await largest.innerText(), /^config\/huge\/\s+1 key\s+500 kB$/);
  });
});

test("a new key is created once", () =>
  look(url, "#keys/flags/", async (page) => {
    for (const [value, said] of [
      ["first", "^Created at revision"],
      ["second", "the key already exists"],
    ]) {
      await page.getByRole("button", { name: "New key…" }).click();
      await page.getByRole("textbox", { name: "Key", exact: true }).fill("flags/fresh key é");
      await page.getByRole("textbox", { name: "Value" }).fill(value);
      await page.getByRole("button", { name: "Create" }).click();
      await page.getByText(new RegExp(said)).waitFor();
    }
    assert.equal(await store.get("flags/fresh key é"), "first");
  }));

test("Leases: who holds a lock, who waits, and what goes when a lease ends", () =>
  look(url, "#leases", async (page) => {
    const lock = page.getByRole("row", { name: /^locks\/nightly-report lock/ });
    await lock.getByText("1 waiting").waitFor();
    await lock.getByText("same lease as services/ranker/10.3.7.41:8443").waitFor();
    await page
      .getByRole("row", { name: /^elections\/indexer election/ })
      .getByText("value: search-api-2")
      .waitFor();
    await page
      .getByRole("row", { name: /and 1 more/ })
      .getByRole("button", { name: "Revoke…" })
      .click();
    await page.getByText("The lease holds locks/nightly-report. The next in line will get it").waitFor();
    await page.getByRole("button", { name: "Revoke", exact: true }).click();
    await lock.getByText("empty").waitFor();
    assert.equal(await store.get("services/ranker/10.3.7.41:8443"), null);
  }));
