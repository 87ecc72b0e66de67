// Where the browser is, and how to start it so that it asks nobody but the page's server.

import { accessSync } from "node:fs";
import { join } from "node:path";

import { chromium } from "playwright-core";

const QUIET = [
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

/** @param {string[]} names */
function program(...names) {
  for (const place of (process.env.PATH ?? "").split(":").flatMap((directory) => names.map((name) => join(directory, name)))) {
    try {
      accessSync(place);
      return place;
    } catch {
      /* the next */
    }
  }
  throw new Error(`none of ${names.join(", ")} is on the PATH`);
}
/**
 * Playwright drives an ordinary Firefox through WebDriver BiDi. That takes an older release, because newer ones send
 * `emulation.setMediaFeaturesOverride`, which Firefox ESR 153 doesn't know.
 * @returns {Promise<any>}
 */
const startFirefox = async () =>
  (await import("playwright-for-firefox")).firefox.launch({
    channel: "moz-firefox",
    executablePath: program("firefox", "firefox-esr"),
    // Playwright presents client certificates through a proxy, which Firefox would skip for this machine.
    firefoxUserPrefs: { "network.proxy.allow_hijacking_localhost": true },
  });
/** @returns {Promise<import("playwright-core").Browser>} */
export const start = () =>
  process.env.QUORATE_BROWSER === "firefox"
    ? startFirefox()
    : chromium.launch({
        executablePath: process.env.CHROMIUM ?? program("chromium", "chromium-browser", "google-chrome"),
        args: QUIET,
      });
