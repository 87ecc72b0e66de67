// Logging in and out, and what users with limited permissions see. All clusters have TLS and users.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, test } from "node:test";

import { BINARY, cluster, logIn, look, needs, says, shot } from "../browser.js";

/** @typedef {import("playwright-core").Page} Page */

const members = await cluster({ after }, { size: 3 });
const [store] = members;
const { url } = store;
await store.addUser("ann", ["READWRITE", "app/", "app0"]);
for (const key of ["app/a", "app/sub/x", "app/z", "shop/items/1", "zoo/cat"]) await store.put(key, `value of ${key}`);
await store.put("secrets/root-only", "TOP-SECRET");

const REFUSED = /status of 40[03]/;
const click = (/** @type {Page} */ page, /** @type {string} */ name) => page.getByRole("button", { name, exact: true }).click();
const treeNames = (/** @type {Page} */ page) => page.locator(".tree .name").allTextContents();
/** @param {Page} page */
async function tokenOf(page) {
  const [request] = await Promise.all([page.waitForRequest(/kv\/range/), click(page, "Go")]);
  return String(await request.headerValue("authorization"));
}
/** Adds an administrator, and returns a function that ends their sessions. @param {string} name */
async function administrator(name) {
  await store.addUser(name);
  await store.call("auth/user/grant", { user: name, role: "root" });
  return () => store.call("auth/user/changepw", { name, password: name });
}

test("logging out ends the page's token on every member, and no other client's", async () => {
  const others = [await store.as("ann")];
  await look(
    url,
    "#keys/app/a",
    async (page) => {
      await page.getByText("value of app/a").waitFor();
      others.push(await store.as("ann"));
      const token = await tokenOf(page);
      // Now every member has the token in its cache.
      for (const member of members) await member.withToken(token).get("app/a");
      await click(page, "Log out");
      await says(page, "Log in");
      for (const member of members) {
        // This read waits until the member has applied the logout.
        await member.get("app/a");
        await assert.rejects(member.withToken(token).get("app/a"), /invalid auth token/);
        await assert.rejects(member.withToken(token).put("app/late", "x"), /invalid auth token/);
      }
      await page.getByText("You are logged out.").waitFor();
      await shot(page, "logged-out");
      for (const other of others) assert.equal(await other.get("app/a"), "value of app/a");
      await logIn(page, "ann");
      await page.getByRole("treeitem", { name: "sub/" }).waitFor();
    },
    { user: "ann" },
  );
});

test("without a quorum, logging out forgets the token and says that it is still valid", async (t) => {
  const [survivor, ...lost] = await cluster(t, { size: 3 });
  await look(
    survivor.url,
    "#keys",
    async (page) => {
      await says(page, "All keys");
      await Promise.all(lost.map((member) => member.close()));
      await click(page, "Log out");
      await page.getByText("a copy of it would work until it expires. The logout wasn't confirmed").waitFor();
    },
    { expected: /status of 50[034]/ },
  );
});

test("leaving the page ends its token", () =>
  look(url, "#keys/app/a", async (page) => {
    await page.getByText("value of app/a").waitFor();
    const copy = store.withToken(await tokenOf(page));
    await page.reload();
    await assert.rejects(async () => {
      for (const until = Date.now() + 15_000; Date.now() < until;) await copy.get("app/a");
    }, /invalid auth token/);
  }));

/** The flag that makes a member issue JWTs. @param {import("node:test").TestContext} t */
function jwtFlag(t) {
  const folder = mkdtempSync(join(tmpdir(), "quorate-ui-jwt-"));
  t.after(() => rmSync(folder, { recursive: true }));
  writeFileSync(join(folder, "key"), "a secret that is only for this test");
  return `--auth-token=jwt,sign-method=HS256,priv-key=${join(folder, "key")}`;
}

for (const kind of ["simple token", "JWT"]) {
  test(`an expired ${kind} clears the screen and the address without any click`, async (t) => {
    const [member] = await cluster(t, { flags: [kind === "JWT" ? `${jwtFlag(t)},ttl=10s` : "--auth-token-ttl=6"] });
    await member.put("secrets/k", "TOP-SECRET");
    await look(member.url, "#keys/secrets/k", async (page) => {
      await page.getByText("TOP-SECRET").waitFor();
      await page.getByText("TOP-SECRET").waitFor({ state: "detached", timeout: 40_000 });
      assert.doesNotMatch(page.url() + (await page.content()), /secret/i);
      await logIn(page);
      await page.getByText("TOP-SECRET").waitFor();
      assert.match(page.url(), /#keys\/secrets\/k$/);
    });
  });
}

test("a token that is logged out elsewhere clears the screen, and typing uses the token", () =>
  look(url, "#keys/secrets/root-only", async (page) => {
    await click(page, "Edit");
    const [request] = await Promise.all([page.waitForRequest(/maintenance\/status/), page.locator("textarea").fill("a draft")]);
    const headers = { Authorization: String(await request.headerValue("authorization")) };
    await page.evaluate((headers) => fetch("api/logout", { method: "POST", headers }).then(() => {}), headers);
    await page.getByText("Log in as root to continue your unfinished work.").waitFor();
    await shot(page, "session-ended");
    assert.doesNotMatch(page.url() + (await page.content()), /secret/i);
    await Promise.all([page.waitForEvent("dialog").then((dialog) => dialog.dismiss()), logIn(page, "ann")]);
    await logIn(page);
    assert.equal(await page.locator("textarea").inputValue(), "a draft");
  }));

test("Back shows no key of the previous user, after a logout or a reload", async () => {
  for (const end of [(/** @type {Page} */ page) => click(page, "Log out"), (/** @type {Page} */ page) => page.reload()]) {
    await look(url, "#history/secrets/", async (page) => {
      await page.getByText("root at").waitFor();
      for (const address of ["watch/secrets/", "keys/secrets/"]) {
        await page.goto(`${url}/ui/#${address}`);
        await page.locator(`[aria-current][href="#${address.split("/")[0]}"]`).waitFor();
      }
      await says(page, "secrets/");
      await page.getByRole("treeitem", { name: "root-only" }).click();
      await page.getByText("TOP-SECRET").waitFor();
      await end(page);
      await says(page, "Log in");
      const back = async (/** @type {string} */ view) => {
        await page.evaluate("history.back()");
        await page.locator(`[aria-current][href="#${view}"]`).waitFor();
      };
      const address = () => page.evaluate("location.hash");
      assert.equal(await address(), "#keys");
      // Once while the page waits for a login, and twice after it.
      await page.evaluate(
        "new Promise((done) => { addEventListener('hashchange', () => done(), { once: true }); history.back(); })",
      );
      assert.equal(await address(), "#keys");
      await logIn(page, "ann");
      await page.getByRole("treeitem", { name: "sub/" }).waitFor();
      await says(page, "app/");
      for (const view of ["watch", "history"]) {
        await back(view);
        assert.doesNotMatch((await address()) + (await page.locator("main input").first().inputValue()), /secret/);
      }
    });
  }
});

test("with JWTs, logging out says that the token stays valid", async (t) => {
  const [member] = await cluster(t, { flags: [jwtFlag(t)] });
  await look(member.url, "#keys", async (page) => {
    await says(page, "All keys");
    await click(page, "Log out");
    await page.getByText("a copy of it would work until it expires. A JWT can't be revoked.").waitFor();
  });
});

test("the next user sees nothing of the previous user's screen", async () => {
  const endSession = await administrator("first");
  await store.fill("hidden/", 300);
  await store.removeAll("hidden/");
  await look(
    url,
    "",
    async (page) => {
      await page.locator(".deletion", { hasText: "300 keys under hidden/" }).waitFor();
      await page.goto(`${url}/ui/#keys/secrets/root-only`);
      await page.getByText("TOP-SECRET").waitFor();
      await endSession();
      await says(page, "Log in");
      assert.doesNotMatch(await page.content(), /secret/i);
      await logIn(page, "ann");
      await page.getByRole("treeitem", { name: "sub/" }).waitFor();
      assert.doesNotMatch(page.url() + (await page.content()), /secret|zoo/i);
      await page.getByRole("link", { name: "Overview" }).click();
      await page.locator(".lately li").first().waitFor();
      assert.doesNotMatch(await page.content(), /hidden\//);
    },
    { user: "first", expected: REFUSED },
  );
});

test("a delete that was confirmed in an ended session never runs for the next user", async () => {
  const endSession = await administrator("second");
  await store.fill("app/doomed/", 2);
  await look(
    url,
    "#keys/app/doomed/",
    async (page) => {
      let deletes = 0;
      await page.route(/kv\/(txn|deleterange)/, async (route) => {
        if (++deletes === 1) await endSession();
        await route.continue();
      });
      await click(page, "Delete all…");
      await Promise.all([page.waitForResponse(/kv\/(txn|deleterange)/), click(page, "Delete")]);
      await logIn(page, "ann");
      await page.getByText("ann at").waitFor();
      await page.goto(`${url}/ui/#keys/app/a`);
      await page.getByText("value of app/a").waitFor();
      assert.deepEqual([deletes, await store.countOf("app/doomed/")], [1, 2]);
    },
    { user: "second", expected: REFUSED },
  );
  await store.removeAll("app/doomed/");
});

test("the same user gets their typed text back after logging in again", async () => {
  const endSession = await administrator("third");
  await look(
    url,
    "#keys/zoo/",
    async (page) => {
      await says(page, "zoo/");
      await click(page, "New key…");
      await page.getByRole("textbox", { name: "Key", exact: true }).fill("zoo/dog");
      await page.getByRole("textbox", { name: "Value" }).fill("a long draft");
      await endSession();
      await says(page, "Log in");
      assert.equal(await page.locator("textarea").count(), 0);
      await logIn(page, "third");
      await click(page, "Create");
      await page.locator(".value pre", { hasText: "a long draft" }).waitFor();
    },
    { user: "third", expected: REFUSED },
  );
});

test("a range grant can be browsed, written, watched and undone", async () => {
  await store.addUser("ranger", ["READWRITE", "app/a", "app/m"]);
  await store.fill("app/bulk/", 300);
  await look(
    url,
    "#keys",
    async (page) => {
      await page.getByText("301 keys with this prefix that you can read").waitFor();
      assert.deepEqual(await treeNames(page), ["app/", "a", "bulk/"]);
      await page.getByRole("heading", { name: "Keys", exact: true }).waitFor();
      await shot(page, "range-grant");
      await click(page, "New key…");
      await page.getByRole("textbox", { name: "Key", exact: true }).fill("app/c");
      await page.getByRole("textbox", { name: "Value" }).fill("by ranger");
      await click(page, "Create");
      await page.locator(".value pre", { hasText: "by ranger" }).waitFor();
      await page.goto(`${url}/ui/#watch/app/`);
      await page.getByRole("link", { name: "app/c" }).waitFor();

      await (await store.as("ranger")).removeAll("app/bulk/");
      await page.getByRole("link", { name: "Overview" }).click();
      await page.locator(".deletion", { hasText: "300 keys under app/bulk/ deleted by ranger" }).waitFor();
      await page.getByRole("link", { name: "History" }).click();
      await page.getByText("shows only the keys from app/a to just before app/m").waitFor();
      await click(page, "Restore 300 keys…");
      await click(page, "Undo changes");
      await page.locator(".notice.good", { hasText: "300 keys reverted" }).waitFor();
    },
    { user: "ranger", expected: REFUSED },
  );
});

test("a --from-key grant shows the keys from there on, and a later grant counts at once", async () => {
  await store.addUser("tail", ["READWRITE", "shop/", "\0"]);
  await look(
    url,
    "#keys",
    async (page) => {
      await page.getByRole("link", { name: "shop/items/1" }).click();
      await page.locator(".value pre", { hasText: "value of shop/items/1" }).waitFor();
      assert.deepEqual(await treeNames(page), ["shop/", "items/", "1", "zoo/"]);
      await store.grant("tail", "READWRITE", "app/z");
      await page.getByRole("searchbox").fill("app/z");
      await page.locator(".value pre", { hasText: "value of app/z" }).waitFor();
      await page.getByRole("button", { name: "Edit" }).waitFor();
    },
    { user: "tail" },
  );
});

test("a grant's folder with many keys loads page by page, and deleting a key in it shows no error", async () => {
  await store.addUser("team", ["READWRITE", "/team/a", "/team/b"]);
  await store.fill("/team/a", 450);
  await store.put("/team/b", "not theirs");
  await look(
    url,
    "#keys//team/a00449",
    async (page) => {
      await page.locator("[role=treeitem][aria-selected=true]", { hasText: "a00449" }).waitFor();
      await click(page, "Delete…");
      await click(page, "Delete");
      await page.getByText("449 keys with this prefix that you can read").waitFor();
    },
    { user: "team" },
  );
});

test("a reader is offered no changes, and sees the leases of its own keys", async () => {
  await store.addUser("reader", ["READ", "read/", "read0"]);
  await store.put("read/k", "v");
  for (const [ID, key] of [
    ["71", "read/leased"],
    ["72", "other/leased"],
  ]) {
    await store.call("lease/grant", { ID, TTL: 3600 });
    await store.put(key, "v", ID);
  }
  const changes = (/** @type {Page} */ page) => page.getByRole("button", { name: /^Edit|…$/ }).allTextContents();
  await look(
    url,
    "#keys/read/k",
    async (page) => {
      await page.getByText("modified at revision").waitFor();
      assert.deepEqual(await changes(page), []);
      await page.goto(`${url}/ui/#history/read/k`);
      await says(page, /1 created$/);
      assert.deepEqual(await changes(page), []);
      await page.goto(`${url}/ui/#leases`);
      await page.getByRole("link", { name: "read/leased" }).waitFor();
      assert.deepEqual([await changes(page), await page.getByText("other/leased").count()], [[], 0]);
    },
    { user: "reader" },
  );
});

test(
  "a read-only page's Edit command asks for the password, and runs as the page's user",
  needs(["script", "-V"]),
  async (t) => {
    const [member] = await cluster(t, { mode: "read" });
    const { folder, shell } = member.secured ?? assert.fail();
    await member.addUser("ann", ["READWRITE", "app/", "app0"]);
    await member.call("lease/grant", { ID: "5", TTL: 3600 });
    await member.put("app/k", "old", "5");
    let line = "";
    await look(
      member.url,
      "#keys/app/k",
      async (page) => {
        await click(page, "Edit");
        line = await page.locator("dialog code").innerText();
        await click(page, "Close");
        await click(page, "New key…");
        assert.match(await page.locator("dialog code").innerText(), / put KEY VALUE$/);
        await shot(page, "read-only");
      },
      { user: "ann" },
    );
    writeFileSync(join(folder, "FILE"), "first\nsecond\n");
    const terminal = spawn("script", ["-qec", `. clients/tests/env; ${line}`, "/dev/null"], {
      cwd: folder,
      env: { PATH: `${dirname(BINARY)}:${process.env.PATH}`, ETCDCTL_COMMAND_TIMEOUT: "30s" },
    });
    let output = "";
    terminal.stdout.on("data", (part) => {
      output += part;
      if (output.endsWith("Password: ")) terminal.stdin.write("ann\n");
    });
    assert.equal((await once(terminal, "exit"))[0], 0, output);
    const [pair] = (await member.call("kv/range", { key: btoa("app/k") })).kvs;
    assert.deepEqual([atob(pair.value), pair.lease], ["first\nsecond\n", "5"]);
    // This shell has root's certificate, and no terminal to ask.
    await assert.rejects(shell(line, ""), /no password was given for "ann"/);
  },
);
