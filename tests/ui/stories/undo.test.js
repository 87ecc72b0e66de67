// Undo on the page, with more keys than fit in one response.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { cluster, look, says, shot } from "../browser.js";

const [store] = await cluster({ after });
const { url } = store;

const below = (/** @type {string} */ folder) => ({ key: btoa(`${folder}/`), range_end: btoa(`${folder}0`) });
const fill = (/** @type {string} */ folder, /** @type {number} */ count) => store.fill(`${folder}/`, count);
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
    await page.getByRole("heading", { name: /: 19,999 keys are missing$/ }).waitFor();
    await page.getByRole("button", { name: "Deleted 20,000 keys" }).waitFor();
    await page.getByRole("checkbox", { name: "Only undo this deletion" }).uncheck();
    await page.getByRole("button", { name: "Restore 19,999 keys and overwrite 1 key…" }).click();
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.locator(".notice.good", { hasText: "20,000 keys reverted" }).waitFor();
    await page.getByRole("button", { name: "Undo this…" }).click();
    await page.getByRole("heading", { name: /^Revert 20,000 keys/ }).waitFor();
  });
  const restored = await contents("shop");
  assert.equal(restored.size, 20_000);
  assert.deepEqual(restored, before);
});

test("keys written after the preview keep their new values, and all others come back", async () => {
  await fill("busy", 5000);
  const expected = await contents("busy");
  await store.call("kv/deleterange", below("busy"));
  await look(url, "#history/busy/", async (page) => {
    page.setDefaultTimeout(120_000);
    await page.getByRole("button", { name: "Restore 5,000 keys…" }).click();
    // These keys change after the preview. They are on both pages of the plan, and one is new.
    for (const name of ["00007", "00008", "00150", "04999", "new"]) {
      expected.set(`busy/${name}`, "fresh");
      await store.put(`busy/${name}`, "fresh");
    }
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page
      .locator(".notice:not(.good)", { hasText: /^4,996 keys reverted.*Skipped 4 keys.*The deletion is undone/ })
      .waitFor();
  });
  assert.deepEqual(await contents("busy"), expected);
});

test("a key gets its lease back, and a key whose lease is gone comes back only on request", async () => {
  for (const ID of ["1", "2", "3"]) {
    await store.call("lease/grant", { ID, TTL: 3600 });
    await store.put(`leased/key${ID}`, "old", ID);
  }
  await store.call("kv/deleterange", below("leased"));
  await store.call("lease/revoke", { ID: "2" });
  const leases = async () => (await store.call("kv/range", below("leased"))).kvs.map((/** @type {any} */ pair) => pair.lease);
  await look(url, "#history/leased/", async (page) => {
    await page.getByRole("button", { name: "Restore 2 keys…" }).click();
    await page.locator("dialog .notice", { hasText: /1 key whose lease is gone won't come back.*leased\/key2/ }).waitFor();
    await store.call("lease/revoke", { ID: "3" });
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.locator(".notice:not(.good)", { hasText: /^1 key reverted.*2 keys are still missing/ }).waitFor();
    assert.deepEqual(await leases(), ["1"]);
    await page.getByRole("button", { name: "Compare again" }).click();
    await page.getByRole("checkbox", { name: "Also restore keys whose lease is gone" }).check();
    await page.getByRole("button", { name: "Restore 2 keys…" }).click();
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.locator(".notice.good", { hasText: "Restored 2 keys without a lease" }).waitFor();
  });
  assert.deepEqual(await leases(), ["1", undefined, undefined]);
});

test("a held lock is listed, and is reverted only on request", async () => {
  await store.call("lease/grant", { ID: "255", TTL: 3600 });
  await store.put("locked/config", "good");
  const { header } = await store.call("kv/range", below("locked"));
  await store.put("locked/config", "bad");
  await store.put("locked/lock/ff", "holder", "255");
  const address = `#history/locked/@${header.revision}`;
  await look(url, address, async (page) => {
    await page.getByRole("button", { name: "Overwrite 1 key…" }).click();
    await page.locator("dialog .notice", { hasText: /will be skipped.*locked\/lock\/ff/ }).waitFor();
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.locator(".notice:not(.good)", { hasText: "Skipped 1 key that may belong to a lock" }).waitFor();
  });
  assert.deepEqual([...(await contents("locked")).values()], ["good", "holder"]);
  await look(url, address, async (page) => {
    await page.getByRole("checkbox", { name: "Also revert locks and elections" }).check();
    await page.getByRole("button", { name: "Delete 1 key…" }).click();
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.locator(".notice.good", { hasText: "1 key reverted" }).waitFor();
  });
  assert.deepEqual([...(await contents("locked")).values()], ["good"]);
});

for (const [count, atOnce] of [
  [3000, 100],
  [100, 30],
]) {
  test(`${count} keys that were deleted ${atOnce} at a time are undone together`, async () => {
    const folder = `batches${count}`;
    await fill(folder, count);
    // The second deletion stays below the size of a mass deletion.
    const keys = [...(await contents(folder)).keys()].slice(0, count - (count % atOnce));
    for (let i = 0; i < keys.length; i += atOnce) {
      const success = keys.slice(i, i + atOnce).map((key) => ({ request_delete_range: { key: btoa(key) } }));
      await store.call("kv/txn", { success });
      if (i === atOnce) await store.put(`${folder}/unrelated`, "new");
    }
    const all = keys.length.toLocaleString("en");
    await look(url, `#keys/${folder}/`, async (page) => {
      await page.getByText(`${atOnce} keys were deleted here`).waitFor();
      await page.getByRole("link", { name: "Review them together" }).click();
      await page.getByRole("button", { name: `Join ${keys.length / atOnce} requests and restore ${all} keys…` }).click();
      await page.getByRole("button", { name: "Undo changes" }).click();
      await page.locator(".notice.good", { hasText: "The deletion is undone" }).waitFor();
    });
    assert.equal((await contents(folder)).size, count + 1);
  });
}

test("undoing the last part of a deletion is not green, and leads to the rest", async () => {
  await fill("split/a", 200);
  await fill("split/b", 100);
  await store.call("kv/deleterange", below("split/a"));
  await store.put("split/b/00000", "newer");
  await store.call("kv/deleterange", below("split/b"));
  await look(url, "#history/split/", async (page) => {
    await page.getByRole("button", { name: "Restore 100 keys…" }).click();
    await page.getByRole("button", { name: "Undo changes" }).click();
    const notice = page.locator(".notice:not(.good)", { hasText: "200 keys are still missing" });
    await notice.getByRole("link", { name: "Review and undo" }).click();
    await page.getByRole("button", { name: "Restore 200 keys…" }).click();
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.locator(".notice.good", { hasText: "The deletion is undone" }).waitFor();
  });
  const restored = await contents("split");
  assert.deepEqual([restored.size, restored.get("split/b/00000")], [300, "newer"]);
});

test("the commands of a read-only page touch exactly their keys in a real shell", async (t) => {
  const [member] = await cluster(t, { mode: "read" });
  let seed = 64;
  const random = (/** @type {number} */ below) => (seed = (seed * 48271) % 2147483647) % below;
  const special = "\0\n '\"\\$`*-!~;\xff";
  const byte = () => (random(4) ? special[random(special.length)] : String.fromCharCode(128 + random(128)));
  const names = ["-", "a\0", "it's  $(x)", "\xc3\xa9", ...Array.from({ length: 6 }, () => byte() + byte() + byte())];
  const folders = [...new Set(names)].map((name) => `${name}/`);
  const all = { key: btoa("\0"), range_end: btoa("\0") };
  const keys = async () => (await member.call("kv/range", all)).kvs.map((/** @type {any} */ pair) => atob(pair.key));
  for (const key of ["a", ...folders.map((folder) => `${folder}k`)]) await member.call("kv/put", { key: btoa(key) });
  const [before, revision] = [await keys(), member.revision];
  for (const [i, folder] of folders.entries()) {
    const address = Buffer.from(folder.slice(0, -1), "latin1").toString("hex").replace(/../g, "%$&") + "/";
    await look(member.url, `#keys/${address}`, async (page) => {
      const run = async (/** @type {string | RegExp} */ name) => {
        await page.getByRole("button", { name }).click();
        const line = await page.locator("dialog .command code").innerText();
        await page.getByRole("button", { name: "Close" }).click();
        await member.secured?.shell(line, `${member.secured.password}\ny\n`, i % 2 ? "sh" : "bash");
      };
      await run("Delete all…");
      assert.deepEqual(
        await keys(),
        before.filter((/** @type {string} */ key) => key !== `${folder}k`),
      );
      await page.goto(`${member.url}/ui/#history/${address}@${revision}`);
      await run("Restore 1 key…");
      assert.deepEqual(await keys(), before);
    });
  }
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
    await says(page, /: 299 keys are missing$/);
    assert.equal(new URL(page.url()).hash, `#history/app/@${before}..${before + 1}`);
    await shot(page, "undo-missing");
    // While the wider plan is still loading, the old button must not apply it.
    let proceed = () => {};
    const held = new Promise((resolve) => (proceed = () => resolve(null)));
    await page.route("**/api/undo?*", (route) => held.then(() => route.continue()));
    await page.getByRole("checkbox", { name: "Only undo this deletion" }).uncheck();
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
  await look(url, "#history/half/", async (page) => {
    await page.getByRole("button", { name: "Restore 300 keys…" }).click();
    await page.getByRole("dialog").waitFor();
    // The response ends after a progress report, as if the member had stopped there.
    await fill("half", 100);
    await page.route("**/api/undo?*", (route) => route.fulfill({ body: '{"written":100}\n' }), { times: 1 });
    await page.getByRole("button", { name: "Undo changes" }).click();
    await page.getByText("Undo stopped after 100 of 300 keys").waitFor();
    await page.getByRole("button", { name: "Show what is left" }).click();
    await says(page, /^Revert 200 keys/);
  });
});

test("a mass deletion is on a phone's first screen, and a few key presses undo it", async () => {
  await fill("phone", 300);
  await store.call("kv/deleterange", below("phone"));
  const viewport = { width: 375, height: 667 };
  await look(
    store.url,
    "",
    async (page) => {
      const notice = page.locator(".deletion", { hasText: "300 keys under phone/ deleted" });
      await notice.waitFor();
      const place = await notice.boundingBox();
      assert(place && place.y + place.height <= viewport.height, JSON.stringify(place));
      await shot(page, "phone-deletion");
      await notice.getByRole("link", { name: "Review and undo" }).press("Enter");
      await page.getByRole("button", { name: "Restore 300 keys…" }).press("Enter");
      await page.getByRole("checkbox", { name: "phone/00000" }).waitFor();
      for (const list of [".steps:not(.mass) button", ".differences summary"])
        assert.equal(await page.locator(`${list}:not([tabindex="-1"])`).count(), 1, list);
      // Leave out the second key, and then go past Cancel.
      for (const key of ["ArrowDown", "Space"]) await page.keyboard.press(key);
      await page.getByRole("button", { name: "Undo changes", disabled: false }).waitFor();
      for (const key of ["Tab", "Tab"]) await page.keyboard.press(key);
      assert.equal(await page.locator(":focus").textContent(), "Undo changes");
      await page.keyboard.press("Enter");
      await page.getByText("299 keys reverted").waitFor();
      await page.getByRole("columnheader", { name: "revision" }).waitFor();
    },
    { viewport },
  );
  assert(!(await contents("phone")).has("phone/00001"));
});
