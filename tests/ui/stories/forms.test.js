// What holds for every form: an action in progress is visible, its outcome stays, and typed text is never lost without a question.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { cluster, dev, logIn, look, says, shot } from "../browser.js";

/** @typedef {import("playwright-core").Page} Page */

const [store] = await cluster({ after });
const { url } = store;
const PHONE = { viewport: { width: 390, height: 760 } };
const named = (/** @type {Page} */ page, /** @type {string} */ name) => page.getByRole("button", { name, exact: true });
const click = (/** @type {Page} */ page, /** @type {string} */ name) => named(page, name).click();
const editorOf = (/** @type {Page} */ page) => page.getByRole("textbox", { name: "New value" });
/**
 * Holds back the next matching request. `sent` resolves once the page has made it.
 * @param {Page} page
 * @param {RegExp} pattern
 */
async function hold(page, pattern) {
  const [sent, released] = [Promise.withResolvers(), Promise.withResolvers()];
  const handle = async (/** @type {import("playwright-core").Route} */ route) => {
    sent.resolve(null);
    await released.promise;
    await route.continue();
  };
  await page.route(pattern, handle, { times: 1 });
  return { sent: sent.promise, release: () => released.resolve(null) };
}
/** The cluster executes the next transaction, but the page gets no response. @param {Page} page */
const loseResponse = (page) =>
  page.route(/kv\/txn/, (route) => store.call("kv/txn", route.request().postDataJSON()).then(() => route.abort()), {
    times: 1,
  });
/**
 * Does something that must make the browser ask a question, and answers it.
 * @param {Page} page
 * @param {"accept" | "dismiss"} answer
 * @param {() => Promise<unknown>} action
 */
const asks = (page, answer, action) => Promise.all([page.waitForEvent("dialog").then((dialog) => dialog[answer]()), action()]);

test("the reason for a failed Save is short, and stays beside the editor without covering it", async () => {
  await store.secured?.shell("quorate quota set full/ 20000", "");
  await store.put("full/k", "small");
  await look(
    url,
    "#keys/full/k",
    async (page) => {
      await click(page, "Edit");
      await editorOf(page).fill("x".repeat(30_000));
      await page.clock.install();
      await click(page, "Save");
      const error = page.locator(".value .notice.bad");
      assert.match(await error.innerText(), /^Not saved\. This would exceed the 20(\.0)?\skB quota of "full\/"\.( \S+){0,15}$/);
      await shot(page, "failed-save");
      await page.clock.fastForward(60_000);
      await editorOf(page).fill("fits");
      await named(page, "Cancel").click({ trial: true });
      assert(await error.isVisible());
      await click(page, "Save");
      await page.getByText("Saved as revision").waitFor();
      await page.clock.fastForward(60_000);
      await page.locator(".value pre", { hasText: "fits" }).waitFor();
      await shot(page, "saved");
      await click(page, "Dismiss");
      assert.equal(await page.getByText("Saved as revision").count(), 0);
    },
    { ...PHONE, expected: /status of 429/ },
  );
});

test("New key asks before Escape, Cancel, a link or a reload discards its text", () =>
  look(url, "#keys", async (page) => {
    await says(page, "All keys");
    await click(page, "New key…");
    await page.locator("#new-value").fill("a draft");
    for (const way of [
      () => page.keyboard.press("Escape"),
      () => page.keyboard.press("Escape"),
      () => click(page, "Cancel"),
      () => page.evaluate("location.hash = 'leases'"),
      () => page.evaluate("setTimeout(() => location.reload())"),
    ]) {
      await asks(page, "dismiss", way);
      await page.locator("#new-value").waitFor();
      assert.equal(await page.locator("#new-value").inputValue(), "a draft");
    }
    await asks(page, "accept", () => click(page, "Cancel"));
    await page.locator("dialog").waitFor({ state: "detached" });
    // A form that wasn't edited closes without a question.
    await click(page, "New key…");
    await page.locator("#new-value").press("Escape");
    await page.locator("dialog").waitFor({ state: "detached" });
  }));

test("a slow Save is visible, and keeps what is typed meanwhile", async () => {
  await store.put("slow/k", "old");
  await look(url, "#keys/slow/k", async (page) => {
    await click(page, "Edit");
    await editorOf(page).fill("first");
    const save = await hold(page, /kv\/txn/);
    await click(page, "Save");
    await page.getByText("Saving…").waitFor();
    await editorOf(page).fill("first and second");
    await shot(page, "saving");
    save.release();
    await page.getByText("What you typed after that isn't saved yet.").waitFor();
    assert.deepEqual([await store.get("slow/k"), await editorOf(page).inputValue()], ["first", "first and second"]);
    await click(page, "Save");
    await page.locator(".value pre:not(.diff)", { hasText: "first and second" }).waitFor();
  });
});

test("a Save that fails after the user has left its editor says so", async () => {
  for (const key of ["left/a", "left/b"]) await store.put(key, `value of ${key}`);
  await look(url, "#keys/left/a", async (page) => {
    await click(page, "Edit");
    await editorOf(page).fill("mine");
    const save = await hold(page, /kv\/txn/);
    await click(page, "Save");
    await save.sent;
    await asks(page, "accept", () => page.getByRole("treeitem", { name: "b", exact: true }).click());
    await store.put("left/a", "theirs");
    save.release();
    await page.getByText("left/a: Not saved: the key has changed").waitFor();
    await page.getByText("value of left/b").waitFor();
  });
});

test("the end of a slow delete doesn't close another key's editor", async () => {
  for (const key of ["two/a", "two/b"]) await store.put(key, `value of ${key}`);
  await look(url, "#keys/two/a", async (page) => {
    const deletion = await hold(page, /kv\/txn/);
    await click(page, "Delete…");
    await click(page, "Delete");
    await deletion.sent;
    await page.goto(`${url}/ui/#keys/two/b`);
    await page.getByText("value of two/b").waitFor();
    const listing = await hold(page, /api\/children/);
    deletion.release();
    await listing.sent;
    await click(page, "Edit");
    await editorOf(page).fill("a draft");
    listing.release();
    await page.getByRole("treeitem", { name: "a", exact: true }).waitFor({ state: "detached" });
    assert.equal(await editorOf(page).inputValue(), "a draft");
  });
});

test("a slow Create is visible, and doesn't pretend that it can be canceled", () =>
  look(
    url,
    "#keys",
    async (page) => {
      await says(page, "All keys");
      await click(page, "New key…");
      await page.locator("#new-key").fill("created/slowly");
      const creation = await hold(page, /kv\/txn/);
      await click(page, "Create");
      await page.getByText("Working…").waitFor();
      for (let i = 0; i < 2; i++) await page.keyboard.press("Escape");
      assert(await named(page, "Cancel").isDisabled());
      await shot(page, "creating");
      creation.release();
      await says(page, "created/slowly");
      await page.getByText(/^Created at revision/).waitFor();
    },
    PHONE,
  ));

test("after a lost response, a delete stays open, and its retry finds the keys deleted", async () => {
  for (const key of ["lost/one", "lost/all/a"]) await store.put(key, "x");
  await look(
    url,
    "",
    async (page) => {
      for (const [address, action, outcome] of [
        ["lost/one", "Delete…", "The key has already been deleted."],
        ["lost/all/", "Delete all…", "These keys have already been deleted."],
      ]) {
        await page.goto(`${url}/ui/#keys/${address}`);
        await says(page, address);
        await loseResponse(page);
        await click(page, action);
        await click(page, "Delete");
        await page.locator("dialog").getByText("The change may have been made anyway.").waitFor();
        await click(page, "Delete");
        await page.getByText(outcome).waitFor();
        await page.getByText(/^\d+ keys? with this prefix$/).waitFor();
      }
    },
    { expected: /ERR_FAILED/ },
  );
});

test("Add a member stays open after an error", () =>
  look(
    url,
    "#members",
    async (page) => {
      await click(page, "Add a member…");
      const peer = page.getByRole("textbox", { name: "Peer URL" });
      await peer.fill("not a URL");
      await click(page, "Add as a learner");
      await page.locator("dialog .notice.bad").waitFor();
      assert.equal(await peer.inputValue(), "not a URL");
    },
    { expected: /status of 400/ },
  ));

test("a user who can only write creates a key after agreeing to overwrite it", async () => {
  await store.addUser("writer", ["WRITE", "drop/", "drop0"]);
  await look(
    url,
    "#keys",
    async (page) => {
      await page.getByText("writer has no permission to read any keys.").waitFor();
      await click(page, "New key…");
      await page.locator("#new-key").fill("drop/k");
      await page.locator("#new-value").fill("dropped off");
      await click(page, "Create");
      await page.getByText("Not created").waitFor();
      await shot(page, "write-only");
      assert.equal(await store.get("drop/k"), null);
      await page.getByRole("checkbox", { name: "Overwrite the key if it exists" }).check();
      await click(page, "Create");
      await page.getByText("Written at revision").waitFor();
    },
    { ...PHONE, user: "writer" },
  );
  assert.equal(await store.get("drop/k"), "dropped off");
});

test("a search that ends in * finds a prefix, even if a key has that name", async () => {
  for (const key of ["shop/pri", "shop/price", "shop/prize", "shop/stock"]) await store.put(key, "x");
  await look(url, "#keys", async (page) => {
    await says(page, "All keys");
    await page.getByRole("searchbox").fill("shop/pri*");
    await page.getByText("3 keys with this prefix").waitFor();
    await page.reload();
    await logIn(page);
    await page.getByText("3 keys with this prefix").waitFor();
  });
});

test("a value that can't be edited says why, and how to replace it", async () => {
  await store.put("fixed/binary", Buffer.from([0, 255]));
  await store.put("fixed/long", "x".repeat(300_000));
  await look(url, "", async (page) => {
    for (const [key, why] of [
      ["fixed/long", "Values over 262 kB"],
      ["fixed/binary", "Binary values"],
    ]) {
      await page.goto(`${url}/ui/#keys/${key}`);
      await page.getByText(`${why} can't be edited here.`).waitFor();
      await page.locator(".command", { hasText: `put ${key} < FILE` }).waitFor();
      await named(page, "Download").waitFor();
    }
    await shot(page, "binary");
  });
});

test("a double click acts once, even if the first click has finished before the second", async () => {
  await look((await dev()).url, "", async (page) => {
    /** @type {string[]} */
    const faults = [];
    // The cluster is shared with other stories, so it never gets these faults.
    await page.route(/dev\/fault/, (route) => {
      faults.push(route.request().postDataJSON().fault);
      return route.fulfill({ json: {} });
    });
    for (const name of ["Pause", "Damage"]) {
      await Promise.all([page.waitForResponse(/dev\/fault/), named(page, name).first().click()]);
      await page.locator("[aria-busy]").waitFor({ state: "detached" });
      await page.mouse.down({ clickCount: 2 });
      await page.mouse.up({ clickCount: 2 });
    }
    await Promise.all([page.waitForResponse(/dev\/fault/), named(page, "Kill").first().click()]);
    assert.deepEqual(faults, ["pause", "damage", "kill"]);
  });
});
