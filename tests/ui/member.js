// Real members on this machine, and their public API.

import { spawn } from "node:child_process";
import { mkdtemp, rm, statfs } from "node:fs/promises";
import http from "node:http";
import https from "node:https";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";

import { init } from "./secure.js";

/** In memory if there is room, so that a busy machine's disk doesn't show up as a slow one. */
const SCRATCH = await statfs("/dev/shm").then(
  ({ bavail, bsize }) => (bavail * bsize > 4e9 ? "/dev/shm" : tmpdir()),
  () => tmpdir(),
);

export const pause = (/** @type {number} */ ms) =>
  new Promise((resolve) => {
    setTimeout(resolve, ms);
  });

/** @returns {Promise<number>} */
export const freePort = () =>
  new Promise((resolve, reject) => {
    const server = createServer()
      .on("error", reject)
      .listen(0, "127.0.0.1", () => {
        const address = server.address();
        server.close(() => resolve(address && typeof address === "object" ? address.port : 0));
      });
  });

export class Member {
  /** As of the last call. */
  revision = 1;
  keys = 0;
  name = "";
  pid = 0;
  /** Its data directory is in here. */
  directory = "";
  /** @type {import("./secure.js").Secured | undefined} */
  secured;
  token = "";

  /**
   * A member that somebody else started: to call it.
   * @param {string} url
   * @param {() => Promise<void>} [close]
   */
  constructor(url, close = async () => {}) {
    this.url = url;
    this.close = close;
  }

  /**
   * Starts a cluster on free ports, and waits until it serves. `disk` gives the first member a tmpfs of that size, and `tlsPort`
   * gives a single member a second client port. A `secure` cluster comes from `quorate init`, and has TLS and users.
   * @param {string} program
   * @param {string} mode what its page can do
   * @param {{size?: number, flags?: string[], disk?: string, tlsPort?: number, secure?: boolean}} [options]
   */
  static async start(program, mode, { size = 1, flags = [], disk, tlsPort, secure } = {}) {
    const url = async () => `${secure ? "https" : "http"}://127.0.0.1:${await freePort()}`;
    const places = await Promise.all(Array.from({ length: size }, async (_, i) => [`n${i + 1}`, await url(), await url()]));
    const cluster = places.map(([name, , peer]) => `${name}=${peer}`).join(",");
    const secured = secure ? await init(program, places) : undefined;
    const started = places.map(async ([name, client, peer], i) => {
      const directory = await mkdtemp(join(SCRATCH, "quorate-ui-"));
      const settings = {
        name,
        "listen-client-urls": tlsPort ? `${client},https://127.0.0.1:${tlsPort}` : client,
        "advertise-client-urls": client,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": cluster,
      };
      const words = secured?.serve(name) ?? [
        program,
        "serve",
        ...Object.entries(settings).map(([flag, value]) => `--${flag}=${value}`),
      ];
      words.push(`--ui=${mode}`, `--data-dir=${join(directory, name)}`, "--bcrypt-cost=4", ...flags);
      const mount = `mount -t tmpfs -o size=${disk} tmpfs "$0" && exec "$@"`;
      if (disk && i === 0) words.unshift("unshare", "--map-root-user", "--mount", "sh", "-c", mount, directory);
      return Object.assign(await Member.#run(words, Object.assign(new Member(client), { secured }), directory), {
        name,
        directory,
      });
    });
    const members = await Promise.all(started);
    if (!secured) return members;
    try {
      const { password } = secured;
      await secured.shell("quorate user add root --interactive=false && quorate auth enable", `${password}\n`);
      for (const member of members) member.token = (await member.call("auth/authenticate", { name: "root", password })).token;
    } catch (error) {
      await Promise.all(members.map((member) => member.close()));
      throw error;
    }
    return members;
  }
  /**
   * @param {string[]} words
   * @param {Member} member
   * @param {string} directory
   */
  static async #run([program, ...words], member, directory) {
    let log = "";
    const child = spawn(program, words, { stdio: ["ignore", "pipe", "pipe"] });
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (part) => {
        log = (log + part).slice(-4000);
      });
    }
    child.on("error", (error) => {
      log += error.message;
    });
    const ended = new Promise((resolve) => {
      child.on("exit", resolve).on("error", resolve);
    });
    const close = async () => {
      child.kill("SIGKILL");
      await ended;
      await rm(directory, { recursive: true, force: true });
    };
    for (let tries = 0; ; tries++) {
      const answer = await member.#request("/health").catch(() => null);
      if (answer?.ok) return Object.assign(member, { close, pid: child.pid });
      if (tries > 600 || child.exitCode !== null) {
        await close();
        throw new Error(`${program} does not serve:\n${log}`);
      }
      await pause(100);
    }
  }

  /**
   * Node's `fetch` can't present a client certificate.
   * @param {string} path
   * @param {object} [body]
   * @returns {Promise<{ok: boolean, answer: any}>}
   */
  #request(path, body) {
    const options = {
      method: body ? "POST" : "GET",
      agent: this.secured?.agent,
      headers: this.token ? { Authorization: this.token } : {},
      signal: AbortSignal.timeout(10_000),
    };
    return new Promise((resolve, reject) => {
      const request = (this.secured ? https : http).request(this.url + path, options, (response) => {
        json(response).then((answer) => resolve({ ok: response.statusCode === 200, answer }), reject);
      });
      request.on("error", reject).end(JSON.stringify(body));
    });
  }

  /** Its ID, and its leader's. @returns {Promise<[string, string]>} */
  async ids() {
    const { header, leader } = await this.call("maintenance/status", {});
    return [header.member_id, leader];
  }
  /**
   * Writes a key over and over, and ignores failures. Returns a function that stops it.
   * @param {string} key
   */
  keepWriting(key) {
    let writes = true;
    const ended = (async () => {
      while (writes) await Promise.all([this.put(key, "x").catch(() => {}), pause(20)]);
    })();
    return async () => {
      writes = false;
      await ended;
    };
  }
  /**
   * @param {string} path
   * @param {object} body
   * @returns {Promise<any>}
   */
  async call(path, body) {
    const { ok, answer } = await this.#request(`/v3/${path}`, body);
    if (!ok) throw new Error(answer.message ?? answer.error);
    this.revision = Math.max(this.revision, Number(answer.header?.revision ?? 0));
    return answer;
  }
  /**
   * Adds a user with a role of the same name. Its password is also its name.
   * @param {string} name
   * @param {[access: string, key: string, end?: string][]} grants
   */
  async addUser(name, ...grants) {
    await this.call("auth/user/add", { name, password: name });
    await this.call("auth/role/add", { name });
    await this.call("auth/user/grant", { user: name, role: name });
    for (const grant of grants) await this.grant(name, ...grant);
  }
  /**
   * @param {string} name
   * @param {string} permType
   * @param {string} key
   */
  grant(name, permType, key, end = "") {
    return this.call("auth/role/grant", { name, perm: { permType, key: btoa(key), range_end: btoa(end) } });
  }
  /** This member, called with another token. @param {string} token */
  withToken(token) {
    return Object.assign(new Member(this.url), { secured: this.secured, token });
  }
  /** This member, called by a user from `addUser`. @param {string} name */
  async as(name) {
    return this.withToken((await this.call("auth/authenticate", { name, password: name })).token);
  }
  /**
   * Puts keys that are numbered from 00000.
   * @param {string} prefix
   * @param {number} count
   */
  async fill(prefix, count, value = "old") {
    const puts = Array.from({ length: count }, (_, i) => ({
      request_put: { key: btoa(prefix + String(i).padStart(5, "0")), value: btoa(`${value} ${i}`) },
    }));
    while (puts.length) await this.call("kv/txn", { success: puts.splice(0, 100) });
  }
  /** @param {string} prefix */
  removeAll(prefix) {
    return this.call("kv/deleterange", { key: btoa(prefix), range_end: btoa(`${prefix}\xff`) });
  }
  /** @param {string} key */
  remove(key) {
    return this.call("kv/deleterange", { key: btoa(key) });
  }
  /** @param {string} prefix */
  async countOf(prefix) {
    return Number(
      (await this.call("kv/range", { key: btoa(prefix), range_end: btoa(`${prefix}\xff`), count_only: true })).count ?? 0,
    );
  }
  async count() {
    const all = btoa("\0");
    this.keys = Number((await this.call("kv/range", { key: all, range_end: all, count_only: true })).count ?? 0);
  }
  /**
   * @param {string} key
   * @param {string | Buffer} value
   * @param {string} [lease]
   */
  async put(key, value, lease) {
    const pair = { key: Buffer.from(key).toString("base64"), value: Buffer.from(value).toString("base64") };
    await this.call("kv/put", lease ? { ...pair, lease } : pair);
  }
  /** @param {string} key */
  async get(key) {
    const { kvs } = await this.call("kv/range", { key: Buffer.from(key).toString("base64") });
    return kvs ? Buffer.from(kvs[0].value ?? "", "base64").toString() : null;
  }
}
