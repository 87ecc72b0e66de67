// What the page says during and after each fault of `quorate dev`. Every story has a cluster of its own.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";

import { BINARY, look, says, shot } from "../browser.js";
import { local } from "../local.js";
import { freePort, pause } from "../member.js";

/** @typedef {import("playwright-core").Page} Page */

/** Requests can be on their way to a member, or to `quorate dev`, when it is stopped. */
const expected = /status of 50[0234]|ERR_(CONNECTION|SOCKET|INCOMPLETE|EMPTY)/;
const HEALTHY = /^All \d members are healthy\./;

/**
 * Opens the overview once the cluster is healthy.
 * @param {string} url
 * @param {(page: Page) => Promise<unknown>} story
 */
const overview = (url, story) =>
  look(url, "", (page) => says(page, HEALTHY).then(() => story(page)), {
    expected,
    permissions: ["clipboard-read", "clipboard-write"],
  });
/** @type {(page: Page, member: string, name: string) => import("playwright-core").Locator} */
const control = (page, member, name) => page.getByRole("group", { name: `Faults for ${member}` }).getByRole("button", { name });
/** @type {(page: Page, name: string) => Promise<void>} */
const click = (page, name) => page.getByRole("button", { name }).click();
/** @type {(page: Page, name: string) => Promise<void>} */
const open = (page, name) => page.getByRole("link", { name, exact: true }).click();
/** Waits for an expression in the page. @type {(page: Page, expression: string) => Promise<void>} */
async function until(page, expression) {
  const deadline = Date.now() + 60_000;
  while (!(await page.evaluate(expression))) {
    assert(Date.now() < deadline, `never true: ${expression}`);
    await page.waitForTimeout(50);
  }
}
/** Lets a fault last, by the server's clock. @type {(page: Page, ms: number) => Promise<void>} */
const lasts = async (page, ms) => until(page, `latest().t > ${await page.evaluate("latest().t")} + ${ms}`);
/** The members' names, the leader first. @type {(page: Page) => Promise<string[]>} */
const byRole = (page) =>
  page.evaluate(
    `feed.members.toSorted((a, b) => (b.id === latest().leader) - (a.id === latest().leader)).map((it) => it.name)`,
  );
/** @type {(page: Page, name: string, value: string) => Promise<void>} */
const tally = (page, name, value) => page.locator(".tally div", { hasText: new RegExp(`^${name}${value}\\s*$`) }).waitFor();
/** @param {Page} page */
async function summary(page) {
  await click(page, "Copy summary");
  await page.getByText("Copied to the clipboard.").waitFor();
  return page.evaluate(() => navigator.clipboard.readText());
}

test("Members shows the same margin as the headline, and marks members that are cut off", async (t) => {
  const { url, post } = await local(t);
  await overview(url, async (page) => {
    const [, member, other] = await byRole(page);
    await post("fault", { fault: "toggle-link", member, other });
    await page.getByText("If one member fails, writes can stop.").waitFor();
    await open(page, "Members");
    await tally(page, "Can still lose", "0");
    await post("fault", { fault: "heal-all" });
    await tally(page, "Can still lose", "1");
    await open(page, "Overview");
    for (const name of ["n1", "n2"]) await control(page, name, "Cut off").click();
    await says(page, /^No quorum/);
    assert.equal((await summary(page)).match(/^- n\d: .*cut off/gm)?.length, 3);
    await shot(page, "no-quorum-overview");
    await open(page, "Members");
    await tally(page, "Healthy", "0 of 3");
    await tally(page, "Can still lose", "0");
    await tally(page, "Leader", "none");
    assert.equal(await page.getByRole("row", { name: /cut off/ }).count(), 3);
    await shot(page, "no-quorum-members");
  });
});

test("every fault comes with a next step, and the buttons stay in place", async (t) => {
  const { url } = await local(t);
  await overview(url, async (page) => {
    const next = (/** @type {string} */ text) =>
      page.locator(".next", { hasText: `Click Heal everything to ${text}.` }).waitFor();
    const heal = page.getByRole("button", { name: "Heal everything" });
    const place = await heal.boundingBox();
    await control(page, "n1", "Cut off").click();
    await next("restore the network");
    assert.doesNotMatch(await page.locator(".told").innerText(), /click a link/);
    await control(page, "n2", "Cut off").click();
    await says(page, /^No quorum/);
    assert.match(await summary(page), /No quorum.* Next: Click Heal everything to restore the network\./);
    assert.deepEqual(await heal.boundingBox(), place);
    await heal.click();
    await control(page, "n1", "Kill").click();
    await next("restart n1");
    await control(page, "n2", "Pause").click();
    await next("restart n1 and resume n2");
  });
});

test("a long pause of all members is reported with its whole length", async (t) => {
  const { url, store } = await local(t);
  t.after(store.keepWriting("load"));
  await overview(url, async (page) => {
    const [leader, ...others] = await byRole(page);
    await control(page, leader, "Pause").click();
    await page.locator(".told", { hasText: "took over" }).waitFor();
    await lasts(page, 2000);
    for (const name of others) await control(page, name, "Pause").click();
    await lasts(page, 10_000);
    await click(page, "Heal everything");
    await says(page, HEALTHY);
    await lasts(page, 3000);
    const waited = /Writes waited [1-5]\d\ss/;
    assert.match(await page.locator(".told").innerText(), waited);
    await until(page, `feed.events.some(({ text }) => ${waited}.test(text))`);
  });
});

test("the events name one leader for each term, and only real discards", async (t) => {
  const { url, store, post } = await local(t);
  await overview(url, async (page) => {
    const [deposed, ...others] = await byRole(page);
    await control(page, deposed, "Pause").click();
    await until(page, `serves(latest()) && nameOf(latest().leader) !== "${deposed}"`);
    for (let i = 0; i < 40; i++) await store.put("k", `${i}`);
    await until(page, `latest().revision >= ${store.revision}`);
    for (const name of others) await control(page, name, "Pause").click();
    await says(page, "No quorum: no voting member is reachable.");
    // The deposed leader answers first. With the other members paused, nothing can make any log shorter.
    await until(page, "latest().of.every((it) => it.silent)");
    const from = await page.evaluate("latest().t");
    await post("fault", { fault: "resume", member: deposed });
    await until(page, "latest().of.some((it) => !it.silent)");
    await click(page, "Heal everything");
    await says(page, HEALTHY);
    /** @type {{t: number, text: string}[]} */
    const events = await page.evaluate("feed.events");
    const story = events.map(({ text }) => text).join("\n");
    const leaders = [...story.matchAll(/^(n\d) (is the|was elected) leader \(term (\d+)\)/gm)];
    assert(leaders.length > 0, story);
    for (const [, name, , term] of leaders)
      assert(
        leaders.every((it) => it[3] !== term || it[1] === name),
        story,
      );
    const elected = leaders.filter((it) => it[2] === "was elected").map((it) => Number(it[3]));
    assert(
      elected.every((term, i) => !i || term < elected[i - 1]),
      story,
    );
    // A member that is compared with the deposed leader's log would seem to have 40 entries of its own.
    const own = `Math.max(...feed.frames.filter((it) => it.t > ${from}).flatMap((it) => it.of.map((one) => one.own)))`;
    assert(Number(await page.evaluate(own)) < 10, story);
    assert.doesNotMatch(story, /discarded \d\d/);

    const [leader] = await byRole(page);
    const cut = await page.evaluate("latest().t");
    await control(page, leader, "Cut off").click();
    const hasOwn = `serves(latest()) && latest().of.some((it) => it.own && runs(it) && nameOf(it.id) === "${leader}")`;
    const discards = `feed.events.filter((it) => it.t > ${cut} && it.text.startsWith("${leader} discarded")).length`;
    await until(page, hasOwn);
    // A member that is starting reports no log, but it has discarded nothing.
    for (let restarts = 0; restarts < 3; restarts++) {
      await control(page, leader, "Kill").click();
      await control(page, leader, "Restart").click();
      await control(page, leader, "Kill").waitFor();
      await until(page, hasOwn);
    }
    assert.equal(await page.evaluate(discards), 0);
    await control(page, leader, "Heal").click();
    await until(page, discards);
    await says(page, HEALTHY);
    await lasts(page, 1000);
    assert.equal(await page.evaluate(discards), 1);
  });
});

test("failed writes are shown, and don't count toward the latency", async (t) => {
  const { url, members } = await local(t);
  await overview(url, async (page) => {
    const [, name] = await byRole(page);
    await control(page, name, "Cut off").click();
    await page.getByText(`${name} has been unreachable for`).waitFor();
    const put = {
      method: "POST",
      headers: { "Grpc-Metadata-Quorate-Has-Alternatives": "true" },
      body: JSON.stringify({ key: btoa("k") }),
    };
    const from = await page.evaluate("latest().t");
    for (let failed = 0; failed < 20 || Number(await page.evaluate("latest().t")) < Number(from) + 4000; failed++) {
      const response = await fetch(`${members.find((it) => it.name === name)?.url}/v3/kv/put`, put);
      assert(!response.ok, await response.text());
    }
    // No write has succeeded.
    assert.deepEqual(await page.evaluate(`feed.samples.filter((it) => it.t > ${from} && it.p50)`), []);
    await page.locator(".figure span", { hasText: /^[1-9]\d*failed\/s$/ }).waitFor();
    await shot(page, "failed-writes");
  });
});

test("keys that a client deletes are not lost writes", async (t) => {
  const { url, store, stop } = await local(t, { load: true });
  await overview(url, async (page) => {
    await until(page, "latest().acknowledged > 100");
    await store.call("kv/deleterange", { key: btoa("load/"), range_end: btoa("load0") });
    await until(page, "latest().lost + (latest().changed ?? 0) >= 100");
    await click(page, "Kill the leader");
    const told = page.locator(".told", { hasText: "acknowledged writes lost" });
    assert.match(
      await told.innerText(),
      / 0 of [\d,]+ acknowledged writes lost\. A client has deleted or overwritten [\d,]+\./,
    );
  });
  assert.match(await stop(), /writes acknowledged, 0 lost\./);
});

test("the count of lost writes is on every view, before and after a fault without an outage", async (t) => {
  const { url } = await local(t, { load: true });
  await overview(url, async (page) => {
    const count = page.getByText(/^0 of [\d,]+ writes lost$/);
    await count.waitFor();
    const [, name] = await byRole(page);
    await control(page, name, "Damage").click();
    await until(page, `feed.events.some(({ text }) => text === "${name} repaired damaged files")`);
    assert.match(await summary(page), /^0 of [\d,]+ acknowledged writes lost\.$/m);
    await page.setViewportSize({ width: 360, height: 800 });
    for (const view of ["Keys", "Members", "Overview"]) {
      await open(page, view);
      const box = await count.boundingBox();
      assert(box && box.x >= 0 && box.x + box.width <= 360 && box.y < 800, JSON.stringify(box));
    }
    await shot(page, "no-loss-phone");
  });
});

test("writes that vanish with the only member's disk are shown as lost", async (t) => {
  const temp = await mkdtemp(join(tmpdir(), "quorate-ui-"));
  const { url, post, stop } = await local(t, { size: 1, load: true, temp });
  t.after(() => rm(temp, { recursive: true }));
  const story = async (/** @type {Page} */ page) => {
    await says(page, "The only member is healthy.");
    await until(page, "latest().acknowledged >= 50");
    assert.equal(await page.evaluate("latest().lost"), 0);
    await post("fault", { fault: "kill", member: "n1" });
    const [home] = await readdir(temp);
    await rm(join(temp, home, "n1"), { recursive: true });
    await post("fault", { fault: "restart", member: "n1" });
    await until(page, "latest().lost >= 50");
    await page.locator(".losses.bad", { hasText: /^[1-9][\d,]+ of [\d,]+ writes lost$/ }).waitFor();
    await page.locator(".told", { hasText: /[1-9][\d,]+ of [\d,]+ acknowledged writes lost\./ }).waitFor();
    await shot(page, "lost-writes");
    await page.setViewportSize({ width: 390, height: 800 });
    await shot(page, "lost-writes-phone");
  };
  await look(url, "", story, { expected });
  assert.match(await stop(), /writes acknowledged, [1-9][\d,]+ lost\./);
});

test("a click exactly on a link cuts that link, even close to another one", async (t) => {
  const { url } = await local(t, { size: 5 });
  await overview(url, async (page) => {
    /** The point at this part of a link's length. @type {(name: string, part: number) => Promise<[number, number]>} */
    const along = (name, part) =>
      page.getByRole("button", { name }).evaluate((element, share) => {
        const line = /** @type {SVGLineElement} */ (element);
        const { x, y } = line.getPointAtLength(line.getTotalLength() * share);
        const point = new DOMPoint(x, y).matrixTransform(line.getScreenCTM() ?? undefined);
        return /** @type {[number, number]} */ ([point.x, point.y]);
      }, part);
    const cuts = (/** @type {string} */ links) =>
      until(page, `latest().cuts.map((it) => it.split(">").map(nameOf).join(">")).sort().join(" ") === "${links}"`);
    await page.mouse.click(...(await along("link between n1 and n2", 0.5)));
    await cuts("n1>n2 n2>n1");
    // The link between n2 and n5 crosses 6 pixels from here, and is drawn on top.
    await page.mouse.dblclick(...(await along("link between n1 and n3", 0.34)));
    await cuts("n1>n2 n1>n3 n2>n1 n3>n1");
    await page.mouse.click(...(await along("link between n1 and n2", 0.5)));
    await cuts("n1>n3 n3>n1");
  });
});

test("events report only the healing that happened, and all events can be read", async (t) => {
  const { url, post, store } = await local(t);
  await overview(url, async (page) => {
    /** The events that these faults cause, apart from elections and the like. @param {object[]} faults */
    async function caused(...faults) {
      const from = Date.now();
      for (const fault of faults) await post("fault", fault);
      await until(page, `latest().t > ${Date.now()}`);
      /** @type {string[]} */
      const texts = await page.evaluate(`feed.events.filter((it) => it.t >= ${from}).map((it) => it.text).reverse()`);
      return texts.filter((text) => /cut|connected|restored|healthy|killed|restarted/.test(text));
    }
    await caused(...["n1", "n2", "n3"].map((member) => ({ fault: "cut", member })));
    assert.deepEqual(await caused({ fault: "heal", member: "n1" }), []);
    assert.deepEqual(await caused({ fault: "heal", member: "n2" }), ["The link between n1 and n2 was restored"]);
    await click(page, "Heal everything");
    await until(page, `feed.events.some(({ text }) => text === "n3's links to n1 and n2 were restored")`);
    await until(page, `feed.events.some(({ text }) => text === "The cluster is healthy again")`);
    await says(page, HEALTHY);

    // As in etcd, members can be changed only after they have been connected for five seconds.
    await lasts(page, 6000);
    await store.call("cluster/member/add", { peerURLs: [`http://127.0.0.1:${await freePort()}`], isLearner: true });
    await page.getByText("was added, but never joined.").first().waitFor();
    const restart = await caused({ fault: "kill", member: "n1" }, { fault: "heal-all" }, { fault: "heal-all" });
    assert.deepEqual(restart, ["n1 was killed", "n1 was restarted"]);
    const restarted = Date.now();
    await until(page, "serves(latest()) && latest().margin.healthy === 3");
    await lasts(page, 2000);
    assert.equal(await page.evaluate(`feed.events.some((it) => it.t > ${restarted} && /healthy/.test(it.text))`), false);

    const oldest = page.locator(".lately li", { hasText: "n1 was cut off" });
    assert.equal(await oldest.count(), 0);
    assert.match(await summary(page), /: n1 was cut off$/m);
    await page.getByRole("button", { name: /^Show all \d+ events$/ }).click();
    await oldest.scrollIntoViewIfNeeded();
    await shot(page, "all-events");
    await click(page, "Show fewer");
    await oldest.waitFor({ state: "detached" });
  });
});

test("the chart has each write at its own time, even if no page was open then", async (t) => {
  const { url, members } = await local(t, { size: 1 });
  /** @type {{sent: number, acknowledged: number}[]} */
  const writes = [];
  // Bursts, because a steady load would look the same at the wrong time.
  for (let burst = 0; burst < 4; burst++) {
    await pause(1700);
    for (let i = 0; i < 30; i++) {
      const sent = Date.now();
      await members[0].put("k", "v");
      writes.push({ sent, acknowledged: Date.now() });
      await pause(10);
    }
  }
  await look(url, "", async (page) => {
    await says(page, "The only member is healthy.");
    await lasts(page, 1000);
    /** @type {[{t: number, writes: number | null}[], number]} */
    const [samples, slowest] = await page.evaluate("[feed.samples, Math.max(...feed.frames.map((it) => it.of[0].answers))]");
    // The member reads its revision at some point while it is being polled.
    const slack = slowest + 100;
    let plotted = 0;
    samples.slice(1).forEach(({ t: to, writes: rate }, i) => {
      if (rate === null) return;
      const from = samples[i].t;
      const count = Math.round((rate * (to - from)) / 1000);
      const least = writes.filter((it) => it.sent > from && it.acknowledged < to - slack).length;
      const most = writes.filter((it) => it.acknowledged >= from - slack && it.sent <= to).length;
      assert(least <= count && count <= most, `${count} writes from ${from} to ${to}, instead of ${least} to ${most}`);
      plotted += count;
    });
    assert(plotted >= 30, JSON.stringify(samples));

    const chart = page.getByRole("img", { name: /^Writes and reads/ });
    await chart.hover({ position: { x: 46, y: 50 } });
    await chart.getByText(String(await page.evaluate(`clock(${samples[0].t})`))).waitFor();
    await shot(page, "pointed-chart");
  });
});

test("a member that the user adds catches up, and can be promoted", async (t) => {
  const { url } = await local(t);
  const directory = await mkdtemp(join(tmpdir(), "quorate-ui-"));
  await overview(url, async (page) => {
    // As in etcd, members can be changed only after they have been connected for five seconds.
    await lasts(page, 6000);
    await open(page, "Members");
    await page.getByRole("row", { name: /^n1 / }).getByRole("button", { name: "Remove…" }).click();
    await click(page, "Remove n1");
    await tally(page, "Healthy", "2 of 2");
    await lasts(page, 6000);
    await click(page, "Add a member…");
    const suggested = await page.getByRole("textbox", { name: "Name" }).inputValue();
    await page.getByRole("textbox", { name: "Name" }).fill("n4");
    await click(page, "Add as a learner");
    await says(page, "n4 was added");
    // A member refuses to start with unknown variables of its own.
    const env = { PATH: `${dirname(BINARY)}:${process.env.PATH}` };
    const added = spawn("sh", ["-c", `exec ${await page.locator("dialog code").innerText()}`], {
      cwd: directory,
      env,
      stdio: "ignore",
    });
    const ended = once(added, "close");
    t.after(async () => {
      added.kill("SIGKILL");
      await ended;
      await rm(directory, { recursive: true });
    });
    await click(page, "Close");
    const row = page.getByRole("row", { name: /^n4 .*learner.*100% copied/ });
    await row.getByRole("button", { name: "Promote to voter" }).click({ timeout: 60_000 });
    await tally(page, "Healthy", "3 of 3");
    await open(page, "Overview");
    await says(page, HEALTHY);
    await control(page, "n2", "Kill").waitFor();
    assert.equal(await control(page, "n4", "Kill").count(), 0);
    assert.equal(await page.getByRole("button", { name: /link between n\d and n4/ }).count(), 0);
    await until(page, `feed.events.some(({ text }) => text === "n4 joined as a learner")`);
    assert.equal(suggested, "n4");
    await shot(page, "added-member");
  });
});

test("a destroyed voter's vote moves to a replica, and a new machine becomes the spare", async (t) => {
  const { url } = await local(t, { replicas: 1, load: true });
  const healthy = "All 3 voters and the replica are healthy. You can lose any one at once, or 2 one after another.";
  const story = async (/** @type {Page} */ page) => {
    await says(page, healthy);
    const adder = page.getByRole("button", { name: "Add a machine" });
    const place = await adder.boundingBox();
    await control(page, "n2", "Destroy").click();
    // Playwright takes a horizontal line for invisible, because it has no height.
    const line = page.getByLabel("n2's vote moved to n4").and(page.locator("[visibility=visible]"));
    await line.waitFor({ state: "attached", timeout: 60_000 });
    await page.getByRole("img", { name: "Log of n2: destroyed" }).waitFor();
    await page.locator(".next", { hasText: "Click Add a machine to get a new spare." }).waitFor();
    await page.getByText("No replica is ready to take a vote.").waitFor();
    assert.deepEqual(await adder.boundingBox(), place);
    await shot(page, "vote-moved");
    await adder.click();
    await page.locator(".next", { hasText: "Click Remove to take n2 off the member list." }).waitFor({ timeout: 60_000 });
    await page.setViewportSize({ width: 390, height: 1500 });
    assert(await page.evaluate("document.documentElement.scrollWidth <= 390"));
    await shot(page, "vote-moved-phone");
    await page.setViewportSize({ width: 1280, height: 900 });
    await open(page, "Members");
    await page.getByRole("row", { name: /^n2 .*vote moved to n4/ }).waitFor();
    await tally(page, "Or can lose", "2 one after another");
    await tally(page, "Healthy replicas", "1 of 2");
    await shot(page, "replicas-members");
    await open(page, "Overview");
    await control(page, "n2", "Remove").click();
    await click(page, "Remove n2");
    await says(page, healthy);
    await control(page, "n5", "Pause").click();
    await page.locator(".next", { hasText: "Click Heal everything to resume n5." }).waitFor();
    await page.getByText(/^0 of [\d,]+ writes lost$/).waitFor();
  };
  await look(url, "", story, { expected });
});

test("the charts keep their history after a reload", async (t) => {
  const { url } = await local(t, { size: 1 });
  await look(url, "", async (page) => {
    await says(page, "The only member is healthy.");
    assert(await control(page, "n1", "Kill").isEnabled());
    const first = Number(await page.evaluate("latest().t"));
    // More frames than the server keeps.
    await page.evaluate(`new Promise((resolve) => {
      const [original, seen] = [take, { frames: 0 }];
      take = (kind, data) => (original(kind, data), kind === "frame" && ++seen.frames > 1700 && resolve());
    })`);
    await page.reload();
    await says(page, "The only member is healthy.");
    assert(Number(await page.evaluate("feed.samples[0].t")) < first + 1000);
    assert(await control(page, "n1", "Cut off").isDisabled());
  });
});

test("a page that outlives its cluster forgets it, and reports the next one's failover", async (t) => {
  let current = await local(t);
  // Each cluster has its own address, so a relay provides the one that stays.
  const relay = createServer((browser) => {
    const { hostname, port } = new URL(current.url);
    const upstream = connect(Number(port), hostname);
    for (const socket of [browser, upstream]) socket.on("error", () => browser.destroy());
    browser.pipe(upstream).pipe(browser);
  });
  const port = await freePort();
  relay.listen(port, "127.0.0.1");
  t.after(() => relay.close());
  for (let i = 0; i < 20; i++) await Promise.all(Array.from({ length: 50 }, (_, k) => current.store.put(`old/${i}-${k}`, "x")));
  await current.store.call("kv/deleterange", { key: btoa("old/"), range_end: btoa("old0") });
  await overview(`http://127.0.0.1:${port}`, async (page) => {
    await page.locator(".deletion", { hasText: "1,000 keys under old/" }).waitFor();
    await current.stop();
    await says(page, "This page can't reach quorate dev.");
    current = await local(t);
    t.after(current.store.keepWriting("load"));
    await says(page, HEALTHY);
    await page.getByRole("button", { name: "Kill the leader" }).dblclick();
    await page.locator(".told", { hasText: /took over\. Writes waited/ }).waitFor();
    assert.doesNotMatch(await page.locator("body").innerText(), /old\/|not running/);
  });
});

test("after a repair the cluster is healthy, and the events mention it", async (t) => {
  const { url, store } = await local(t);
  for (let i = 0; i < 50; i++) await store.put("k", `${i}`);
  await overview(url, async (page) => {
    const [, name] = await byRole(page);
    await control(page, name, "Damage").click();
    await page.locator(".lately", { hasText: `${name} repaired damaged files` }).waitFor({ timeout: 60_000 });
    await says(page, HEALTHY);
    await shot(page, "repaired");
  });
});

test("the role chart has a gap where the page has no data", async (t) => {
  const { url, child } = await local(t, { size: 1 });
  await look(
    url,
    "",
    async (page) => {
      const bars = page.getByRole("img", { name: /^Member roles/ }).locator("rect");
      await bars.first().waitFor();
      child.kill("SIGSTOP");
      await says(page, "This page can't reach quorate dev.");
      await until(page, "now() - latest().t > 5000");
      child.kill("SIGCONT");
      await bars.nth(1).waitFor({ timeout: 60_000 });
      // Find and measure the bars in one step, because each new sample replaces them.
      const [before, after] = await page.getByRole("img", { name: /^Member roles/ }).evaluate((chart) => {
        const boxes = [...chart.querySelectorAll("rect")].map((bar) => bar.getBoundingClientRect().toJSON());
        return [boxes[0], boxes.at(-1)];
      });
      assert(before && after && after.x - (before.x + before.width) > 20, JSON.stringify([before, after]));
    },
    { expected },
  );
});

test("a storm that a script starts shows its progress, and its result survives a visit to another view", async (t) => {
  const { url, post, stop } = await local(t);
  await overview(url, async (page) => {
    await post("storm", { seconds: 6 });
    await page.getByText(/^Storm: \d s left/).waitFor();
    assert(await page.getByRole("button", { name: "Storm" }).isDisabled());
    await open(page, "Members");
    await page.getByText("The storm is over. Open Overview").waitFor({ timeout: 90_000 });
    await open(page, "Overview");
    await page.getByRole("img", { name: /^No acknowledged write was lost/ }).waitFor();
    await until(page, `feed.events.some(({ text }) => text.startsWith("Storm finished"))`);
    await click(page, "Cancel");
    await click(page, "Storm");
    await page.getByText(/^Storm: \d+ s left/).waitFor();
    await stop();
    await page.locator(".told", { hasText: "This is how things stood" }).waitFor();
  });
});

test("only a member that was cut off offers Heal, and it stays cut off when another is healed", async (t) => {
  const { url } = await local(t);
  await overview(url, async (page) => {
    for (const name of ["n1", "n2"]) await control(page, name, "Cut off").click();
    await control(page, "n2", "Heal").waitFor();
    assert.equal(await control(page, "n3", "Cut off").count(), 1);
    await control(page, "n1", "Heal").click();
    await says(page, /^2 of 3 members are healthy/);
    assert.equal(await control(page, "n2", "Heal").count(), 1);
  });
});

test("a split is described by its sides", async (t) => {
  const { url, post, store } = await local(t, { size: 5 });
  t.after(store.keepWriting("load"));
  await overview(url, async (page) => {
    await lasts(page, 3000);
    await shot(page, "five-overview");
    await open(page, "Members");
    await tally(page, "Can still lose", "2");
    await shot(page, "five-members");
    for (const member of ["n1", "n2"])
      for (const other of ["n3", "n4", "n5"]) await post("fault", { fault: "toggle-link", member, other });
    await tally(page, "Healthy", "3 of 5");
    await tally(page, "Leader", "n[345] term \\d+");
    await tally(page, "Can still lose", "0");
    await shot(page, "split-members");
    await open(page, "Overview");
    await says(page, "The network is split: n1 and n2 can't reach n3, n4 and n5.");
    await page.locator(".rest", { hasText: / the leader/ }).waitFor();
    await page.getByText("Calls also fail in 8 more directions.").waitFor();
    await lasts(page, 3000);
    await shot(page, "split-overview");
  });
});
