// Takes the README's picture (scripts/picture): three members, a moment after their leader was killed.

import { start } from "./chromium.js";
import { serve } from "./server.js";

const [, , file] = process.argv;
const played = process.env.QUORATE_PAGE ? null : await serve("dev", { program: process.env.QUORATE_BIN });
const browser = await start();
const page = await browser.newPage({ viewport: { width: 1280, height: 590 }, colorScheme: "light" });
await page.goto(`${process.env.QUORATE_PAGE ?? played?.url}/ui/`);
const kill = page.getByRole("button", { name: "Kill the leader" });
await kill.waitFor();
// The charts begin with the cluster: half a minute fills them.
while (await page.evaluate("latest().t - feed.samples[0]?.t < 29_000 || !feed.samples.length")) await page.waitForTimeout(500);
await kill.click();
await page.getByText("took over. Writes waited").waitFor();
// Until what followed is as wide in the picture as what was before.
while (await page.evaluate("latest().t - latest().outage.to < 3000")) await page.waitForTimeout(50);
await page.mouse.move(0, 0);
await page.screenshot({ path: file });
await browser.close();
await played?.close();
