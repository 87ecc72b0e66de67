// The Keys view changes only what it has shown, and keeps what the user has typed.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { after, test } from "node:test";

import { cluster, look, says, shot } from "../browser.js";
import { freePort } from "../member.js";

/** @typedef {import("playwright-core").Page} Page */

const [store] = await cluster({ after });
const { url } = store;
const click = (/** @type {Page} */ page, /** @type {string} */ name) => page.getByRole("button", { name, exact: true }).click();
const item = (/** @type {Page} */ page, /** @type {string} */ name) => page.locator(".tree").getByText(name, { exact: true });

test("New key stays open and keeps its text after every error", async () => {
  await store.put("new/taken", "theirs");
  await look(
    url,
    "#keys/new/",
    async (page) => {
      await says(page, "new/");
      await click(page, "New key…");
      const [name, value] = [page.locator("#new-key"), page.locator("#new-value")];
      const fails = async (/** @type {string} */ key, /** @type {RegExp} */ error) => {
        await name.fill(key);
        await name.press("Enter");
        await page.locator("dialog").getByText(error).waitFor();
      };
      await value.fill("my text");
      await fails("", /needs a name/);
      await fails("new/taken", /already exists/);
      await shot(page, "new-key");
      await page.route(/kv\/txn/, (route) => route.abort(), { times: 1 });
      await fails("new/C:\\xdata", /can't be reached/);
      await click(page, "Create");
      await page.getByText(/^Created at revision/).waitFor();
    },
    { expected: /ERR_FAILED/ },
  );
  assert.deepEqual([await store.get("new/C:\\xdata"), await store.get("new/taken")], ["my text", "theirs"]);
});

test("the tree is current after a folder is opened again, and after Refresh", async () => {
  for (const key of ["tree/a", "tree/z"]) await store.put(key, "x");
  await look(url, "#keys/tree/", async (page) => {
    await item(page, "z").waitFor();
    await store.remove("tree/z");
    await store.put("tree/fresh", "x");
    await item(page, "tree/").click();
    await item(page, "a").waitFor({ state: "detached" });
    await item(page, "tree/").click();
    await item(page, "fresh").waitFor();
    assert.equal(await item(page, "z").count(), 0);
    await store.put("tree/later", "x");
    await store.put("treetop", "x");
    await click(page, "Refresh");
    for (const name of ["later", "treetop"]) await item(page, name).waitFor();
  });
});

test("Delete all asks again if keys were written, and a double click asks once", async () => {
  await store.fill("all/a", 2);
  await look(url, "#keys/all/", async (page) => {
    await page.getByRole("button", { name: "Delete all…" }).evaluate((/** @type {HTMLElement} */ button) => {
      button.click();
      button.click();
    });
    await page.getByRole("heading", { name: "Delete 2 keys?" }).first().waitFor();
    await store.fill("all/b", 100);
    await page.getByRole("button", { name: "Delete", exact: true }).last().click();
    await page.getByRole("heading", { name: "Delete 102 keys?" }).waitFor();
    await shot(page, "delete-again");
    assert.equal(await store.countOf("all/"), 102);
    await click(page, "Delete");
    await page.getByText("102 keys deleted").waitFor();
    assert.deepEqual([await page.locator("dialog").count(), await store.countOf("all/")], [0, 0]);
  });
});

test("a revoke asks again if the lease has gained a key", async () => {
  await store.call("lease/grant", { ID: "8", TTL: 3600 });
  await store.put("revoked/a", "x", "8");
  await look(url, "#leases", async (page) => {
    await click(page, "Revoke…");
    await page.getByText("This deletes 1 key.").waitFor();
    await store.put("revoked/b", "x", "8");
    await click(page, "Revoke");
    await page.getByText("This deletes 2 keys.").waitFor();
    await click(page, "Revoke");
    await page.getByText("Lease revoked.").waitFor();
  });
});

test("the editor says what happened to its key: an ended lease, a binary value, a lost response", async () => {
  await store.call("lease/grant", { ID: "9", TTL: 3600 });
  await store.put("edit/k", "old", "9");
  await look(
    url,
    "#keys/edit/k",
    async (page) => {
      const edit = async (/** @type {string} */ text) => {
        await click(page, "Edit");
        await page.getByRole("textbox", { name: "New value" }).fill(text);
      };
      await edit("mine");
      await store.call("lease/revoke", { ID: "9" });
      await click(page, "Save");
      await page.getByText(/has been deleted.*it will never expire/).waitFor();
      await shot(page, "editor-conflict");
      await click(page, "Create it without a lease");

      await edit("sent twice");
      await page.route(/kv\/txn/, (route) => store.call("kv/txn", route.request().postDataJSON()).then(() => route.abort()), {
        times: 1,
      });
      await click(page, "Save");
      await page.getByText("The member can't be reached.").waitFor();
      await click(page, "Save");
      await page.locator(".value pre:not(.diff)", { hasText: "sent twice" }).waitFor();

      await edit("too late");
      await store.put("edit/k", Buffer.from([0, 255]));
      await click(page, "Save");
      await page.getByText("It now holds 2 B of binary data.").waitFor();
      await click(page, "Discard my changes");
      await page.locator(".value pre", { hasText: "00 ff" }).waitFor();
    },
    { expected: /ERR_FAILED/ },
  );
});

test("links, Back and Skip to content lead where they say", async () => {
  for (const key of ["links/dir/", "links/dir/a", "links/dir/b"]) await store.put(key, `value of ${key}.`);
  await look(url, "#keys/links/dir/", async (page) => {
    const shows = (/** @type {string} */ key) => page.locator(".value pre", { hasText: `value of ${key}.` }).waitFor();
    await page.getByRole("link", { name: "links/dir/" }).click();
    await shows("links/dir/");
    for (const name of ["a", "b"]) {
      await item(page, name).click();
      await shows(`links/dir/${name}`);
    }
    await page.goBack();
    await shows("links/dir/a");
    await page.getByRole("link", { name: "Skip to content" }).press("Enter");
    assert.deepEqual([new URL(page.url()).hash, await page.locator("main:focus").count()], ["#keys/links/dir/a", 1]);
  });
});

test("a change of only the final newline is marked", async () => {
  for (const value of ["a\n", "a"]) await store.put("newline", value);
  await look(url, "#history/newline", (page) => page.locator(".diff .more", { hasText: "no newline at the end" }).waitFor());
});

test("the bar shows all views and the read-only badge, even with large text", async (t) => {
  const [member] = await cluster(t, { mode: "read" });
  await look(member.url, "#keys", async (page) => {
    await says(page, "All keys");
    for (const size of ["100%", "200%"]) {
      await page.evaluate((size) => document.documentElement.style.setProperty("font-size", size), size);
      await shot(page, `bar-${parseInt(size)}`);
      for (const part of [page.locator(".readonly"), page.getByRole("link", { name: "Members" })]) {
        const isWhole = await part.evaluate((it) => {
          const { right, top, height } = it.getBoundingClientRect();
          return document.elementFromPoint(right - 2, top + height / 2) === it;
        });
        assert(isWhole, `${await part.textContent()} at ${size}`);
      }
    }
  });
});

test("another cluster at the same address drops the screen and its question", async (t) => {
  const [other] = await cluster(t, { secure: false });
  const [first] = await cluster(t, { secure: false });
  await first.put("first/k", "x");
  await other.put("other/k", "x");
  const proxy = await passTo(first.url);
  t.after(proxy.close);
  await look(
    proxy.url,
    "#keys/first/",
    async (page) => {
      await click(page, "Delete all…");
      await says(page, "Delete 1 key?");
      proxy.moveTo(other.url);
      await item(page, "other/").waitFor();
      assert.doesNotMatch(await page.locator("body").innerText(), /first\/|Delete 1 key/);
      await says(page, "All keys");
      await click(page, "New key…");
      await page.locator("#new-value").fill("a draft");
      proxy.moveTo(first.url);
      await says(page, "Your text wasn't saved");
      await page.locator("dialog code", { hasText: "a draft" }).waitFor();
    },
    { expected: /ERR_/ },
  );
});

/**
 * A TCP proxy whose target can change.
 * @param {string} target
 */
async function passTo(target) {
  /** @type {Set<import("node:net").Socket>} */
  const sockets = new Set();
  const server = createServer((client) => {
    const member = connect(Number(new URL(target).port), "127.0.0.1");
    for (const socket of [client, member]) sockets.add(socket.on("error", () => {}));
    client.pipe(member).pipe(client);
  });
  const port = await freePort();
  await once(server.listen(port, "127.0.0.1"), "listening");
  const cut = () => sockets.forEach((socket) => socket.destroy());
  return {
    url: `http://127.0.0.1:${port}`,
    moveTo(/** @type {string} */ next) {
      target = next;
      cut();
    },
    close() {
      cut();
      server.close();
    },
  };
}
