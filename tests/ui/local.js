// A `quorate dev` of a story's own, for stories that change it for good or need its write load.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";

import { BINARY } from "./browser.js";
import { Member } from "./member.js";

/** Prints what the interactive form prints. `cat` ends when the test does. */
const IDLE = ["--", "sh", "-c", 'echo "$QUORATE_PAGE/ui/"; echo "ETCDCTL_ENDPOINTS=$ETCDCTL_ENDPOINTS"; exec cat'];

/**
 * @param {import("node:test").TestContext} test
 * @param {{size?: number, replicas?: number, load?: boolean, temp?: string}} [options] `temp` is where it creates its directory
 */
export async function local(test, { size = 3, replicas = 0, load = false, temp = tmpdir() } = {}) {
  const words = ["dev", "--no-open", `--members=${size}`, `--replicas=${replicas}`, ...(load ? [] : IDLE)];
  const child = spawn(BINARY, words, { stdio: ["pipe", "pipe", "ignore"], env: { ...process.env, TMPDIR: temp } });
  const ended = once(child, "close");
  let output = "";
  const stop = async () => {
    for (const signal of /** @type {const} */ (["SIGCONT", "SIGTERM"])) child.kill(signal);
    await ended;
    return output;
  };
  test.after(stop);
  const lines = createInterface(child.stdout).on("line", (line) => (output += `${line}\n`));
  await new Promise((resolve) => {
    lines.on("line", (line) => line.includes("ETCDCTL_ENDPOINTS=") && resolve(null)).on("close", resolve);
  });
  const [url, endpoints] = [/(http:\S+)\/ui\//, /ENDPOINTS=(\S+)/].map((pattern) => pattern.exec(output)?.[1]);
  assert(url && endpoints, `quorate dev did not start: ${output}`);
  /** @type {(path: string, body: object) => Promise<any>} */
  const post = async (path, body) => {
    const response = await fetch(`${url}/dev/${path}`, { method: "POST", body: JSON.stringify(body) });
    const answer = await response.text();
    assert(response.ok, answer);
    return JSON.parse(answer);
  };
  return {
    url,
    child,
    /** Stops it, and resolves to all that it has printed. */
    stop,
    post,
    /** Calls whichever member is best connected. */
    store: new Member(url),
    members: endpoints.split(",").map((one, i) => Object.assign(new Member(one), { name: `n${i + 1}` })),
  };
}
