// Every view on a desk and on a telephone, by day and by night: nothing wider than the screen.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";

import { dev, look } from "../browser.js";
import { furnish } from "../data.js";

const { url, store } = await dev();
await furnish(store);
await store.put(`flags/${"a-long-name-without-a-place-to-break-".repeat(6)}`, "x".repeat(3000));

/** An address, and what is there once the view is drawn. */
const VIEWS = {
  overview: "Recent events",
  "keys/flags/": "keys with this prefix",
  "keys/config/checkout/limits.json": "modified at revision",
  "history/": "Copy link",
  "watch/flags/": "dark-mode",
  leases: "locks/nightly-report",
  members: "Can still lose",
};
for (const width of [1440, 390]) {
  for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
    test(`${width} pixels, ${colorScheme}`, () =>
      look(
        url,
        "",
        async (page) => {
          for (const [address, text] of Object.entries(VIEWS)) {
            await page.goto(`${url}/ui/#${address}`);
            await page.locator("main").getByText(text).first().waitFor();
            const wide = await page.evaluate(() => document.documentElement.scrollWidth);
            assert(wide <= width, `${address} is ${wide} pixels wide`);
            const [brand, content] = await Promise.all([".brand", ".view"].map((part) => page.locator(part).boundingBox()));
            assert(brand && content, "the bar and the content are visible");
            assert.equal(brand.x, content.x, "the bar is in line with the content");
            const edges = await page
              .locator("td button")
              .evaluateAll((all) => all.map((it) => it.getBoundingClientRect().right));
            if (address === "members") assert(edges.length && Math.max(...edges) <= width, `buttons end at ${edges}`);
            const name = address.split("/")[0];
            if (process.env.QUORATE_SHOTS)
              await page.screenshot({
                path: join(process.env.QUORATE_SHOTS, `${name}-${width}-${colorScheme}.png`),
                fullPage: width === 390,
              });
          }
        },
        { viewport: { width, height: 900 }, colorScheme },
      ));
  }
}
