// A browser for the stories, and what is true in every one of them.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { after } from "node:test";

import { start } from "./chromium.js";
import { Member } from "./member.js";
import { serve } from "./server.js";

export const BINARY = process.env.QUORATE_BIN ?? fileURLToPath(new URL("../../target/debug/quorate", import.meta.url));

const browser = await start();
after(() => browser.close());

/** Whether a real `quorate dev` is looked at: QUORATE_PAGE is its address, as http://127.0.0.1:2379. */
export const REAL = process.env.QUORATE_PAGE?.replace(/\/$/, "");
/**
 * The cluster of `quorate dev`: the real one, or one that is played before a real member's store.
 * @returns {Promise<{url: string, store: Member}>}
 */
export async function dev() {
  if (REAL) return { url: REAL, store: new Member(REAL) };
  const { url, member, close } = await serve("dev", { program: BINARY });
  after(close);
  return { url, store: /** @type {Member} */ (member) };
}

/** The secure clusters, by their members' URLs. @type {Map<string, Member["secured"]>} */
const secure = new Map();
/**
 * A real cluster for the rest of the test. By default, it has TLS and users.
 * @param {{after: (close: () => unknown) => void}} test
 * @param {Parameters<typeof Member.start>[2] & {mode?: string}} [options]
 */
export async function cluster(test, { mode = "write", ...options } = {}) {
  const members = await Member.start(BINARY, mode, { secure: true, ...options });
  for (const { url, secured } of members) secure.set(url, secured);
  test.after(() => Promise.all(members.map((member) => member.close())));
  return members;
}
/** Skips a test if this command fails, except in CI. @param {string[]} words */
export const needs = ([program, ...words]) => ({
  skip: !process.env.CI && spawnSync(program, words).status !== 0 && `needs ${program}`,
});
/**
 * Saves a screenshot if QUORATE_SHOTS names a directory.
 * @param {import("playwright-core").Page} page
 * @param {string} name
 */
export async function shot(page, name) {
  if (process.env.QUORATE_SHOTS) await page.screenshot({ path: join(process.env.QUORATE_SHOTS, `${name}.png`) });
}
/**
 * Waits for a heading.
 * @param {import("playwright-core").Page} page
 * @param {string | RegExp} name
 */
export const says = (page, name) => page.getByRole("heading", { name }).waitFor({ timeout: 60_000 });

/**
 * Logs in to a secure cluster. The password of a user from `Member.addUser` is its name.
 * @param {import("playwright-core").Page} page
 */
export async function logIn(page, user = "root") {
  const password = user === "root" ? secure.get(new URL(page.url()).origin)?.password : user;
  await page.getByRole("textbox", { name: "User" }).fill(user);
  await page.getByRole("textbox", { name: "Password" }).fill(password ?? "");
  await page.getByRole("button", { name: "Log in" }).click();
}

/**
 * Opens the page at an address within it, runs the story, and looks whether the browser had anything to complain of.
 * @param {string} url
 * @param {string} address
 * @param {(page: import("playwright-core").Page) => Promise<unknown>} story
 * @param {import("playwright-core").BrowserContextOptions & {expected?: RegExp, user?: string}} [options]
 *   `expected`: complaints that belong to the story
 */
export async function look(url, address, story, { expected, user, ...options } = {}) {
  const secured = secure.get(url);
  // Playwright can't add a CA to the browser. Member verifies the server's certificate instead.
  const tls = secured && { ignoreHTTPSErrors: true, clientCertificates: [{ origin: url, ...secured.browser }] };
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, ...tls, ...options });
  /** @type {string[]} */
  const complaints = [];
  const { origin } = new URL(url);
  context.on("request", (request) => {
    if (!/^(data|blob):/.test(request.url()) && new URL(request.url()).origin !== origin)
      complaints.push(`a request to ${request.url()}`);
  });
  context.on("console", (message) => complaints.push(`${message.type()}: ${message.text()}`));
  context.on("weberror", (error) => complaints.push(String(error.error().stack)));
  const page = await context.newPage();
  page.setDefaultTimeout(15_000);
  try {
    const response = await page.goto(`${url}/ui/${address}`);
    // What violates it is on the console.
    assert.match(
      response?.headers()["content-security-policy"] ?? "",
      /default-src 'none'.*require-trusted-types-for 'script'/,
    );
    if (secured) await logIn(page, user);
    await story(page);
    assert.deepEqual(
      // A 401 is how the page learns that it must log in.
      complaints.filter((text) => !expected?.test(text) && !(secured && text.includes("status of 401"))),
      [],
    );
  } catch (error) {
    await shot(page, `failed-${Date.now()}`);
    if (complaints.length && error instanceof Error) error.message += `\nThe browser said:\n${complaints.join("\n")}`;
    throw error;
  } finally {
    await context.close();
  }
}
