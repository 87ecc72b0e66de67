// The page behind a proxy, and over connections that die without being closed.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { writeFile } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { test } from "node:test";

import { cluster, look, needs, says } from "../browser.js";
import { freePort, pause } from "../member.js";

const HEALTHY = "The only member is healthy.";

/**
 * Opens a watch on the page, and waits until a write shows up in it.
 * @param {import("playwright-core").Page} page
 * @param {import("../member.js").Member} member
 * @param {string} key
 */
async function watchSees(page, member, key) {
  await member.put(key, "x");
  await page.locator(".console").getByRole("link", { name: key }).waitFor();
}

test("behind nginx with a plain proxy_pass and a path prefix, frames and watches arrive", needs(["nginx", "-v"]), async (t) => {
  const [member] = await cluster(t, { secure: false });
  const [port, { directory }] = [await freePort(), member];
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
    (kind) => `${kind}_temp_path ${directory}/${kind};`,
  );
  await writeFile(
    `${directory}/nginx.conf`,
    `daemon off; master_process off; pid ${directory}/pid; events {}
     http { access_log off; ${temporary.join(" ")}
       server { listen 127.0.0.1:${port}; location /quorate/ { proxy_pass ${member.url}/; } } }`,
  );
  const nginx = spawn("nginx", ["-e", "stderr", "-c", `${directory}/nginx.conf`], { stdio: "inherit" });
  t.after(() => nginx.kill("SIGKILL"));
  const url = `http://127.0.0.1:${port}/quorate`;
  const redirected = () => fetch(`${url}/ui`).catch(() => null);
  while (nginx.exitCode === null && !(await redirected())) await pause(50);
  assert.equal((await redirected())?.url, `${url}/ui/`);
  await look(url, "", async (page) => {
    await says(page, HEALTHY);
    // With buffering, frames arrive in bursts, and only the last of each is fresh.
    const arrivals = await page.evaluate(`new Promise((resolve) => {
      const seen = new Set();
      const first = latest().t;
      setInterval(() => seen.add(latest().t).size > 5 && resolve(feed.frames.filter(({ t }) => t >= first).length), 20);
    })`);
    assert(Number(arrivals) < 12, `${arrivals} frames arrived in six bursts`);
    await page.getByRole("link", { name: "Watch" }).click();
    await watchSees(page, member, "first");
    await watchSees(page, member, "second");
  });
});

/**
 * @param {import("node:test").TestContext} t
 * @param {"http" | "https"} scheme browsers use HTTP/2 only with TLS
 */
async function recoversFromDeadConnections(t, scheme) {
  const tlsPort = scheme === "https" ? await freePort() : undefined;
  const [member] = await cluster(t, { secure: false, tlsPort, flags: tlsPort ? ["--auto-tls"] : [] });
  /** @type {[import("node:net").Socket, import("node:net").Socket][]} */
  const pairs = [];
  const relay = createServer((browser) => {
    const upstream = connect(tlsPort ?? Number(new URL(member.url).port), "127.0.0.1");
    for (const socket of [browser, upstream]) socket.on("error", () => {});
    browser.pipe(upstream).pipe(browser);
    pairs.push([browser, upstream]);
  });
  const port = await freePort();
  relay.listen(port, "127.0.0.1");
  t.after(() => {
    relay.close();
    for (const socket of pairs.flat()) socket.destroy();
  });
  await look(
    `${scheme}://127.0.0.1:${port}`,
    "#watch/",
    async (page) => {
      await watchSees(page, member, "before");
      // Fill the browser's pool with idle connections. They die too.
      await page.evaluate(`Promise.all(Array.from({ length: 12 }, loadTimes))`);
      for (const [browser, upstream] of pairs) {
        browser.unpipe(upstream);
        upstream.unpipe(browser);
      }
      const died = Date.now();
      const lost = page.locator(".notice.bad", { hasText: "This page can't reach n1." });
      await lost.waitFor();
      await lost.waitFor({ state: "detached" });
      t.diagnostic(`correct again after ${Date.now() - died} ms`);
      await watchSees(page, member, "after");
      assert.equal(await page.locator(".notice").count(), 0);
    },
    { ignoreHTTPSErrors: true },
  );
}
test("after all HTTP/1.1 connections die silently, the page and its watch recover", (t) =>
  recoversFromDeadConnections(t, "http"));
test("after an HTTP/2 connection dies silently, the page and its watch recover", (t) =>
  recoversFromDeadConnections(t, "https"));
