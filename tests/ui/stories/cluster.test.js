// What the first minute of `quorate dev` shows.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { request } from "node:http";
import { after, test } from "node:test";

import { dev, look, REAL, shot } from "../browser.js";

const { url, store } = await dev();
/** A request of the page can be on its way to a member when that is killed. */
const expected = /status of 50[234]/;
/** @type {(story: Parameters<typeof look>[2]) => Promise<void>} */
const withFaults = (story) => look(url, "", story, { expected });
// `quorate dev -- COMMAND` has no load of its own. The played cluster has one.
if (REAL) after(store.keepWriting("stories/load"));

/** @param {import("playwright-core").Page} page */
const healed = async (page) => {
  const heal = page.getByRole("button", { name: "Heal everything" });
  if (await heal.isEnabled()) await heal.click();
  await page.getByRole("heading", { name: "All 3 members are healthy. You can lose any one." }).waitFor();
};
/** @param {import("playwright-core").Page} page */
const leader = async (page) => {
  const text = await page.locator(".rest", { hasText: / the leader/ }).textContent();
  const name = /(\S+) (is|has been) the leader/.exec(text ?? "")?.[1];
  assert(name, `the page names no leader: ${text}`);
  return name;
};

test("after the leader is killed another one takes over, and the buttons stay in place", () =>
  withFaults(async (page) => {
    await healed(page);
    const before = await leader(page);
    const kill = page.getByRole("button", { name: "Kill the leader" });
    const place = await kill.boundingBox();
    await kill.click();
    await page.getByRole("heading", { name: "2 of 3 members are healthy. If one more fails, writes stop." }).waitFor();
    const told = page.locator(".told p", {
      hasText: /took over\. Writes waited [\d.]+\s\w+\.( 0 of [\d,]+ acknowledged writes lost\.)?$/,
    });
    await told.waitFor();
    assert.notEqual(await leader(page), before);
    await page.getByRole("img", { name: `Log of ${before}: stopped` }).waitFor();
    assert.deepEqual(await kill.boundingBox(), place);
    assert.equal(await page.title(), "! At risk · quorate dev");
    await healed(page);
  }));

test("a leader that is cut off shows an uncommitted entry, and discards it later", () =>
  withFaults(async (page) => {
    await healed(page);
    const name = await leader(page);
    const faults = page.getByRole("group", { name: `Faults for ${name}` });
    const row = page.locator(".member", { has: faults });
    await faults.getByRole("button", { name: "Cut off" }).click();
    await row.getByText(/\d+ uncommitted/).waitFor();
    await page.getByText(new RegExp(`${name} has been unreachable for [1-9][\\d.]*\\ss\\.`)).waitFor();
    await row.locator("svg g[visibility=visible]", { hasText: /^\+\d+$/ }).waitFor();
    await faults.getByRole("button", { name: "Heal" }).click();
    await row.getByText("up to date").waitFor();
    await row.locator("svg g[visibility=hidden]").waitFor({ state: "attached" });
  }));

test("faults by key: k kills the leader, h heals; a line of the graph is a button", () =>
  withFaults(async (page) => {
    await healed(page);
    await page.keyboard.press("k");
    await page.getByRole("heading", { name: /^2 of 3 members are healthy/ }).waitFor();
    await page.keyboard.press("h");
    await page.getByRole("heading", { name: /^All 3 members are healthy/ }).waitFor();
    const line = page.getByRole("button", { name: /^Cut or restore the link/ }).first();
    await line.focus();
    await page.keyboard.press("Enter");
    await page.locator(".wire.off").waitFor();
    await line.focus();
    await page.keyboard.press("Enter");
    await page.locator(".wire.off").waitFor({ state: "detached" });
  }));

test(
  "while every member is paused, the page claims nothing and the chart gets a gap",
  { skip: !REAL && "needs real pauses" },
  () =>
    withFaults(async (page) => {
      await healed(page);
      const rate = page.locator(".figure span", { hasText: "writes/s" });
      await rate.getByText(/\d/).waitFor();
      const { t, revision } = await page.evaluate("latest()");
      for (const name of ["n1", "n2", "n3"])
        await page
          .getByRole("group", { name: `Faults for ${name}` })
          .getByRole("button", { name: "Pause" })
          .click();
      await page.locator(".facts div", { hasText: /^revision\s*unknown$/ }).waitFor();
      await rate.getByText("–").waitFor();
      assert.doesNotMatch(await page.locator("main").innerText(), /reads still work/);
      await page.getByRole("link", { name: "Members", exact: true }).click();
      assert(!(await page.locator("code", { hasText: "snapshot save" }).innerText()).includes(url));
      await page.getByRole("link", { name: "Overview" }).click();
      await healed(page);
      await rate.getByText(/\d/).waitFor();
      /** @type {[(number | null)[], number]} */
      const [rates, reached] = await page.evaluate(
        `[feed.samples.filter((one) => one.t > ${t}).slice(1).map((one) => one.writes), latest().revision]`,
      );
      // A sample covers at least 0.49 s, and can't hold more writes than there were.
      assert(
        rates.every((one) => one === null || (one >= 0 && one * 0.49 <= reached - revision)),
        String(rates),
      );
      const line = page
        .getByRole("img", { name: /^Writes and reads/ })
        .locator("path")
        .last();
      assert.match((await line.getAttribute("d")) ?? "", /^M.*M/);
    }),
);

test("a storm ends with a card that can be saved as a picture", { skip: !REAL && "the played cluster has no storm" }, () =>
  withFaults(async (page) => {
    await healed(page);
    await page.route("**/dev/storm", (route) =>
      route.continue(route.request().method() === "POST" ? { postData: '{"seconds":6}' } : {}),
    );
    await page.getByRole("button", { name: "Storm" }).click();
    await page.getByText(/^Storm: \d s left/).waitFor();
    const card = page.getByRole("img", {
      name: /^No acknowledged write was lost\. [1-9]\d* faults?, [1-9][\d,]* writes acknowledged, 0 lost/,
    });
    await card.waitFor({ timeout: 90_000 });
    await shot(page, "storm");
    const [saved] = await Promise.all([
      page.waitForEvent("download"),
      page.getByRole("button", { name: "Save as image" }).click(),
    ]);
    assert.equal((await readFile(await saved.path())).toString("latin1", 1, 4), "PNG");
    await healed(page);
  }),
);

test("with reduced motion the picture still changes", () =>
  look(
    url,
    "",
    async (page) => {
      const glide = page.locator(".strip svg g[transform]").first();
      const before = await glide.getAttribute("transform");
      while ((await glide.getAttribute("transform")) === before) await page.waitForTimeout(50);
      assert.equal(await page.locator(".dot[visibility=visible]").count(), 0);
    },
    { reducedMotion: "reduce" },
  ));

test("other names and other pages are refused", { skip: !REAL && "the played server takes every name" }, async () => {
  const status = (/** @type {string} */ path, /** @type {Record<string, string>} */ headers) =>
    new Promise((resolve, reject) => {
      const asked = request(`${url}${path}`, { headers }, (answer) => {
        answer.resume();
        resolve(answer.statusCode);
      });
      asked.on("error", reject).end();
    });
  assert.equal(await status("/ui/", {}), 200);
  assert.equal(await status("/ui/", { Host: "rebound.example" }), 421);
  assert.equal(await status("/ui/api/times", { "Sec-Fetch-Site": "cross-site" }), 403);
  assert.equal(await status("/v3/kv/range", { Origin: "http://elsewhere.example" }), 403);
});
