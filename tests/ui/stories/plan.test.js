// An undo does only what its plan showed, and the plan and the outcome stay until the user is done with them.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { cluster, look, says, shot } from "../browser.js";

/** @typedef {import("playwright-core").Page} Page */

const [store] = await cluster({ after });
const UNDO = "**/api/undo?*";
const PHONE = { viewport: { width: 375, height: 667 } };

const click = (/** @type {Page} */ page, /** @type {string} */ name) => page.getByRole("button", { name, exact: true }).click();
/**
 * @param {string} prefix
 * @param {number} count
 */
async function accident(prefix, count, member = store) {
  await member.fill(prefix, count);
  await member.removeAll(prefix);
}
/**
 * Opens the plan, and waits for its dialog.
 * @param {Page} page
 * @param {string} name
 */
async function review(page, name) {
  await click(page, name);
  await page.getByRole("button", { name: "Undo changes" }).waitFor();
}

test("taking an undo back leaves other clients' keys and later changes alone", async () => {
  await accident("back/items/", 300);
  await look(store.url, "#history/back/", async (page) => {
    await review(page, "Restore 300 keys…");
    await click(page, "Undo changes");
    await page.getByText("300 keys reverted").waitFor();
    await store.put("back/search/order-1", "theirs");
    await store.put("back/items/00299", "edited");
    await click(page, "Undo this…");
    await says(page, /^Revert 299 keys/);
    await page.locator("dialog .notice", { hasText: /1 key has changed since.*back\/items\/00299/ }).waitFor();
    await shot(page, "take-back");
    await click(page, "Undo changes");
    await page.getByText(/299 keys reverted.*Left 1 key alone/).waitFor();
  });
  const left = [await store.countOf("back/"), await store.get("back/search/order-1"), await store.get("back/items/00299")];
  assert.deepEqual(left, [2, "theirs", "edited"]);
});

test("deliberate deletes around a mass deletion stay deleted, and its report goes away", async (t) => {
  const [member] = await cluster(t);
  await member.fill("web/tokens/", 2);
  await member.fill("web/items/", 300);
  await member.remove("web/tokens/00000");
  await member.removeAll("web/items/");
  await member.remove("web/tokens/00001");
  await look(member.url, "", async (page) => {
    const report = page.locator(".deletion");
    await report.getByText(/^300 keys under web\/items\/ deleted by root at/).waitFor();
    await shot(page, "neighbors");
    await report.getByRole("link", { name: "Review them together" }).click();
    await page.getByRole("button", { name: "Join 3 requests and restore 302 keys…" }).waitFor();
    await click(page, "Deleted 300 keys");
    await page.getByRole("checkbox", { name: "Only undo this deletion", checked: true }).waitFor();
    await page.getByRole("button", { name: "Review with 2 nearby requests" }).waitFor();
    await shot(page, "one-request");
    await review(page, "Restore 300 keys…");
    await click(page, "Undo changes");
    await page.getByText("The deletion is undone").waitFor();
  });
  assert.deepEqual([await member.countOf("web/items/"), await member.countOf("web/tokens/")], [300, 0]);
  await look(member.url, "", async (page) => {
    await page.locator(".lately li", { hasText: /300 keys under web\/items\/ deleted by root. All of these keys/ }).waitFor();
    assert(await page.locator(".deletion").isHidden());
  });
});

test("a loop of single deletes is joined on request, without the deliberate delete before it", async () => {
  await store.put("loop/tokens/revoked", "secret");
  await store.fill("loop/items/", 120);
  await store.remove("loop/tokens/revoked");
  for (let i = 0; i < 120; i++) await store.remove(`loop/items/${String(i).padStart(5, "0")}`);
  await look(store.url, "#history/loop/", async (page) => {
    await page.getByRole("button", { name: "120 keys under loop/items/ deleted by root in 120 requests" }).waitFor();
    await click(page, "Deleted items/00119");
    await page.getByRole("button", { name: "Restore 1 key…" }).waitFor();
    await click(page, "Review with 119 nearby requests");
    await review(page, "Join 120 requests and restore 120 keys…");
    await click(page, "Undo changes");
    await page.getByText("The deletion is undone").waitFor();
  });
  assert.deepEqual([await store.countOf("loop/items/"), await store.get("loop/tokens/revoked")], [120, null]);
});

test("deselected keys stay deselected when a quota has refused the undo", async () => {
  await accident("retry/", 300);
  const quota = (/** @type {string} */ words) =>
    store.secured?.shell(`quorate --user root quota ${words}`, `${store.secured.password}\n`);
  await look(store.url, "#history/retry/", async (page) => {
    await review(page, "Restore 300 keys…");
    for (const name of ["retry/00001", "retry/00150"]) await page.getByRole("checkbox", { name }).uncheck();
    // The quota arrives after the dialog's last look at the limits.
    const refuse = async (/** @type {import("playwright-core").Route} */ route) => {
      await quota("set retry/ 1000");
      await route.continue();
    };
    await page.route(UNDO, refuse, { times: 1 });
    await click(page, "Undo changes");
    const failure = page.locator(".notice.bad", { hasText: "quota" });
    await failure.waitFor();
    await shot(page, "undo-refused");
    await quota("remove retry/");
    await page.getByRole("button", { name: /^(Try again…|Show what is left)$/ }).click();
    await says(page, /^Revert 298 keys/);
    await page.getByRole("checkbox", { name: "retry/00002" }).uncheck();
    await says(page, /^Revert 297 keys/);
    await click(page, "Undo changes");
    await page.locator(".notice.good", { hasText: "297 keys reverted" }).waitFor();
  });
  assert.deepEqual([await store.countOf("retry/"), await store.get("retry/00150")], [297, null]);
});

test("an undo that stopped halfway can be continued with its choices, and taken back as a whole", async (t) => {
  const [member] = await cluster(t, { secure: false });
  const name = (/** @type {number} */ i) => `part/${String(i).padStart(5, "0")}`;
  await accident("part/", 300, member);
  await look(member.url, `#history/part/@${member.revision - 1}`, async (page) => {
    await page.getByRole("button", { name: "Restore 300 keys…" }).waitFor();
    // The member writes only the first 100 keys, and then reports an error.
    const stop = async (/** @type {import("playwright-core").Route} */ route) => {
      const except = Array.from({ length: 200 }, (_, i) => btoa(name(100 + i)));
      const response = await route.fetch({ postData: JSON.stringify({ keys: 100, except }) });
      await route.fulfill({ body: (await response.text()).replace('"checked":', '"error":"disk on fire","unchecked":') });
    };
    await review(page, "Restore 300 keys…");
    await page.getByRole("checkbox", { name: name(250) }).uncheck();
    await page.route(UNDO, stop, { times: 1 });
    await click(page, "Undo changes");
    await page.getByText(/Undo stopped after 100 of 299 keysThose keys stay reverted. Disk on fire/).waitFor();
    await shot(page, "undo-stopped");
    await member.put(name(200), "theirs");
    await member.remove(name(7));
    await review(page, "Undo this…");
    await says(page, /^Revert 99 keys/);
    await click(page, "Cancel");
    await review(page, "Show what is left");
    await says(page, /^Revert 198 keys/);
    await click(page, "Undo changes");
    await page.getByText("298 keys reverted").waitFor();
    assert.deepEqual(
      [await member.countOf("part/"), await member.get(name(250)), await member.get(name(7))],
      [298, null, null],
    );
    await review(page, "Undo this…");
    await click(page, "Undo changes");
    await page.getByText(/297 keys reverted.*The undo has been taken back/).waitFor();
  });
  assert.deepEqual([await member.countOf("part/"), await member.get(name(200))], [1, "theirs"]);
});

test("a retry after a lost response says that the undo has finished", async () => {
  await accident("lost/", 120);
  /** @param {import("playwright-core").Page} page */
  async function story(page) {
    await review(page, "Restore 120 keys…");
    await page.getByRole("checkbox", { name: "lost/00007" }).uncheck();
    await page.route(UNDO, (route) => route.fetch().then(() => route.abort()), { times: 1 });
    await click(page, "Undo changes");
    await page.getByText("More keys may have been written").waitFor();
    await click(page, "Try again…");
    await page.getByText(/Nothing was left to write.*You left out 1 key/).waitFor();
  }
  await look(store.url, `#history/lost/@${store.revision - 1}`, story, { expected: /ERR_FAILED/ });
  assert.equal(await store.countOf("lost/"), 119);
});

test("a running undo asks before it is left, and its outcome stays in every view", async () => {
  await accident("running/", 300);
  await look(store.url, "#history/running/", async (page) => {
    await review(page, "Restore 300 keys…");
    const held = Promise.withResolvers();
    await page.route(UNDO, (route) => held.promise.then(() => route.continue()), { times: 1 });
    await click(page, "Undo changes");
    await says(page, "Reverting: 0 of 300 keys");
    await shot(page, "undo-running");
    /**
     * @param {() => Promise<unknown>} leave
     * @param {"accept" | "dismiss"} answer
     */
    const question = async (leave, answer) => {
      const asked = page.waitForEvent("dialog").then((dialog) => dialog[answer]().then(() => dialog));
      const [dialog] = await Promise.all([asked, leave()]);
      return `${dialog.type()}: ${dialog.message()}`;
    };
    assert.match(await question(() => click(page, "Log out"), "dismiss"), /0 of 300 keys\. Stop it/);
    assert.match(await question(() => page.close({ runBeforeUnload: true }), "dismiss"), /^beforeunload/);
    assert.match(await question(() => page.getByRole("link", { name: "Members" }).click(), "accept"), /It continues/);
    await page.locator("a[aria-current=page]", { hasText: "Members" }).waitFor();
    await says(page, "Reverting: 0 of 300 keys");
    held.resolve(null);
    const outcome = page.locator(".notice.good", { hasText: "300 keys reverted" });
    await outcome.waitFor();
    await page.getByRole("link", { name: "Leases" }).click();
    await page.locator("a[aria-current=page]", { hasText: "Leases" }).waitFor();
    assert(await outcome.isVisible());
    await click(page, "Dismiss");
    await outcome.waitFor({ state: "detached" });
  });
  assert.equal(await store.countOf("running/"), 300);
});

test("on a phone, the undo is on History's first screen, and every key of a long plan can be found", async () => {
  await accident("long/", 10_500);
  await look(
    store.url,
    "#history/long/",
    async (page) => {
      page.setDefaultTimeout(120_000);
      const restore = page.getByRole("button", { name: "Restore 10,500 keys…" });
      await restore.waitFor();
      const place = await restore.boundingBox();
      await shot(page, "phone-history");
      assert(place && place.y + place.height <= PHONE.viewport.height, JSON.stringify(place));
      await restore.click();
      await click(page, "Next");
      await page.getByText("501 to 1,000 of 10,500 keys").waitFor();
      await shot(page, "phone-plan");
      await click(page, "Deselect all");
      await page.getByRole("searchbox", { name: "Search these keys" }).fill("long/1049*");
      await click(page, "Select matches");
      await says(page, /^Revert 10 keys/);
      await click(page, "Undo changes");
      await page.getByText("10 keys reverted").waitFor();
      await shot(page, "phone-outcome");
    },
    PHONE,
  );
  assert.deepEqual([await store.countOf("long/"), await store.get("long/10499")], [10, "old 10499"]);
});
