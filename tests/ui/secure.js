// The files of `quorate init`, as members, an administrator and a browser use them.

import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { Agent } from "node:https";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { promisify } from "node:util";

const run = promisify(execFile);
const FOLDERS = mkdtempSync(join(tmpdir(), "quorate-ui-init-"));
process.on("exit", () => rmSync(FOLDERS, { recursive: true, force: true }));

/** @typedef {Awaited<ReturnType<typeof init>>} Secured */

/**
 * @param {string} program
 * @param {string[][]} places each member's name, client URL and peer URL
 */
export async function init(program, places) {
  const folder = join(mkdtempSync(`${FOLDERS}/`), "cluster");
  const members = places.map(([name, client, peer]) => `${name}=${new URL(client).host}:${new URL(peer).port}`);
  await run(program, ["init", "--dir", folder, ...members]);
  await run(program, ["init", "--dir", folder, "--add-client", "tests", "--no-user"]);
  const read = (/** @type {string} */ path) => readFileSync(join(folder, "clients", path));
  const pair = (/** @type {string} */ name) => ({ cert: read(`${name}/client.crt`), key: read(`${name}/client.key`) });
  const PATH = `${dirname(program)}:${process.env.PATH}`;
  /**
   * Runs a line with only the administrator's variables. Their first endpoint is down.
   * @param {string} line
   * @param {string} input
   */
  function shell(line, input, name = "sh") {
    // A long timeout, because tests share the machine.
    const env = { PATH, ETCDCTL_COMMAND_TIMEOUT: "30s" };
    const withDeadEndpoint = "ETCDCTL_ENDPOINTS=https://127.0.0.1:1,$ETCDCTL_ENDPOINTS";
    const running = run(name, ["-c", `. clients/root/env\n${withDeadEndpoint}\n${line}`], { cwd: folder, env });
    running.child.stdin?.end(input);
    return running;
  }
  return {
    shell,
    folder,
    password: read("root/password").toString().trim(),
    /** The browser has an ordinary certificate, which names a user. */
    browser: pair("root"),
    agent: new Agent({ ...pair("tests"), ca: read("tests/client-ca.crt"), keepAlive: true }),
    serve: (/** @type {string} */ name) => ["env", `PATH=${PATH}`, "sh", join(folder, "members", name, "serve.sh")],
  };
}
