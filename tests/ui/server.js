// The page before a cluster that is played, so that it can be seen in states that real ones seldom have. Keys and what has
// become of them are a real member's. For work on the page `node server.js SCENE` serves it; its files are read anew each
// time. With the address of a running Quorate in place of a scene all but these files comes from there.

import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { Readable } from "node:stream";
import { fileURLToPath } from "node:url";

import { furnish } from "./data.js";
import { Member } from "./member.js";
import { Play } from "./play.js";
import { SCENES } from "./scenes.js";

/** @typedef {import("node:http").IncomingMessage} Request */
/** @typedef {import("node:http").ServerResponse} Response */
/** @typedef {{id: string, name: string, learner: boolean, peer: string[], client: string[]}} Named */

const ASSETS = new URL("../../src/server/http/ui/assets/", import.meta.url);
const asset = (/** @type {string} */ name) => readFile(new URL(name, ASSETS), "utf8");
/** Which files make the page's style and script, as the program puts them together. */
const ORDER = (await asset("parts.rs")).match(/(?<=include_str!\(")[^"]+/g) ?? [];
/** What the overview polls, for scenes without a real member. @type {Record<string, object>} */
const EMPTY = {
  "/ui/api/deletions": { deletions: [], revision: 0 },
  "/ui/api/writers": { seconds: 10, writers: [] },
  "/ui/api/usage": { keys: 0, bytes: 0, history_bytes: 6e9, complete: true, children: [] },
};
const GUARDS = {
  "Content-Security-Policy":
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; " +
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
  "X-Content-Type-Options": "nosniff",
  "Referrer-Policy": "no-referrer",
  "Cross-Origin-Resource-Policy": "same-origin",
};

/**
 * The page's own files; false if it is something else that is asked for.
 * @param {string} path
 * @param {Response} response
 */
async function file(path, response) {
  const [, type] = /^\/ui\/(?:assets\/page\.(css|js))?$/.exec(path) ?? [path];
  if (type === undefined && path !== "/ui/") return false;
  const names = type ? ORDER.filter((name) => name.endsWith(`.${type}`)) : ["index.html"];
  const kind = { css: "text/css", js: "text/javascript" }[type ?? ""] ?? "text/html";
  response
    .writeHead(200, { "Content-Type": `${kind}; charset=utf-8`, ...GUARDS })
    .end((await Promise.all(names.map(asset))).join(""));
  return true;
}
/**
 * Passes a request on, but for what says which page asks.
 * @param {string} url
 * @param {Request} request
 * @param {Response} response
 */
async function pass(url, request, response) {
  const [stop, parts] = [new AbortController(), /** @type {Buffer[]} */ ([])];
  response.on("close", () => stop.abort());
  for await (const part of request) parts.push(part);
  const { method, headers } = request;
  const answer = await fetch(url + request.url, {
    method,
    body: method === "POST" ? new Uint8Array(Buffer.concat(parts)) : undefined,
    headers: headers.authorization ? { Authorization: headers.authorization } : {},
    signal: stop.signal,
  });
  response.writeHead(answer.status, { "Content-Type": answer.headers.get("Content-Type") ?? "application/json" });
  response.flushHeaders();
  if (!answer.body) return void response.end();
  const body = Readable.fromWeb(/** @type {any} */ (answer.body));
  body.on("error", () => response.destroy()).pipe(response);
}
/**
 * @param {(request: Request, response: Response, path: string) => Promise<unknown>} answer what is no file of the page's
 */
async function listen(answer) {
  const server = createServer(async (request, response) => {
    const path = new URL(request.url ?? "/", "http://localhost").pathname;
    try {
      if (!(await file(path, response))) await answer(request, response, path);
    } catch (error) {
      if (response.headersSent) response.destroy();
      else
        response.writeHead(502, { "Content-Type": "application/json" }).end(JSON.stringify({ error: String(error), code: 14 }));
    }
  });
  await new Promise((resolve) => {
    server.listen(Number(process.env.PORT ?? 0), "127.0.0.1", () => resolve(null));
  });
  const address = server.address();
  const port = address && typeof address === "object" ? address.port : 0;
  const close = () => {
    server.closeAllConnections();
    server.close();
  };
  return { url: `http://127.0.0.1:${port}`, close };
}

/**
 * @param {string} scene
 * @param {{program?: string, mode?: "read" | "write"}} [options] `program`: a real member is started with it
 */
export async function serve(scene, { program, mode = scene === "dev" ? "write" : "read" } = {}) {
  const dev = scene === "dev";
  const member = program ? (await Member.start(program, mode))[0] : null;
  const play = new Play(dev, member ?? { revision: 48_000_000, keys: 1_104_387 });
  const next = SCENES[scene](play);
  const tick = dev ? 50 : 1000;
  /** @type {ReturnType<Play["frame"]>[]} */
  const frames = [];
  /** Those whom the real cluster has besides its one member. @type {Named[]} */
  let added = [];
  /** They never start. @param {ReturnType<Play["frame"]>} frame */
  const withAdded = (frame) => {
    frame.of.push(...added.map(({ id }) => ({ ...frame.of[0], id, role: "silent", same: 0, without: frame.margin })));
    return frame;
  };
  const advance = () => {
    const writes = play.step();
    next(play);
    if (!member) play.store.revision += writes;
    if (play.t - (frames.at(-1)?.t ?? 0) >= tick) frames.push(withAdded(play.frame()));
    if (frames.length > 2000) frames.shift();
    return writes;
  };
  while (play.t < Date.now()) advance();

  /** Open streams. @type {Set<(kind: string, data: unknown) => void>} */
  const pages = new Set();
  const tell = (/** @type {string} */ kind, /** @type {unknown} */ data) => {
    for (const page of pages) page(kind, data);
  };
  const members = () => [...play.members(), ...added];
  const hello = () => ({
    ...{ version: "0.3.0", etcd: "3.7.5", mode, dev, auth: false, tick, frames, events: play.events.slice(-256) },
    ...{ cluster: dev ? "quorate dev" : "prod-eu-1", me: dev ? "" : play.of[0].id, members: members() },
  });

  let [told, busy, counted] = [play.events.length, 0, 0];
  const clock = setInterval(() => {
    while (play.t + 20 <= Date.now()) {
      const before = frames.at(-1);
      const writes = advance();
      const done = () => void busy--;
      for (let i = 0; member && dev && i < writes && busy < 8; i++, busy++) {
        member.put(`load/${play.head % 100}`, `${play.head}`).then(done, done);
      }
      if (frames.at(-1) !== before) tell("frame", frames.at(-1));
    }
    while (told < play.events.length) tell("happened", play.events[told++]);
    if (member && play.t - counted > 1000) {
      counted = play.t;
      member.count().catch(() => {});
    }
  }, 10);

  /** @param {Response} response */
  function live(response) {
    response.writeHead(200, { "Content-Type": "text/event-stream", "Cache-Control": "no-store" });
    const page = (/** @type {string} */ kind, /** @type {unknown} */ data) =>
      response.write(`event: ${kind}\ndata: ${JSON.stringify(data)}\n\n`);
    page("hello", hello());
    pages.add(page);
    response.on("close", () => pages.delete(page));
  }
  const { url, close } = await listen(async (request, response, path) => {
    if (path === "/dev/fault" && dev) {
      const parts = [];
      for await (const part of request) parts.push(part);
      play.harm(JSON.parse(Buffer.concat(parts).toString()));
      return response.end("{}");
    }
    if (path === "/ui/api/live") {
      // Who may ask is the member's to say.
      const headers = request.headers.authorization ? { Authorization: request.headers.authorization } : undefined;
      const asked = member && (await fetch(`${member.url}/ui/api/times`, { headers }));
      if (asked && !asked.ok) return response.writeHead(asked.status).end(await asked.text());
      return live(response);
    }
    if (!member && path in EMPTY) return response.end(JSON.stringify(EMPTY[path]));
    if (!member) return response.writeHead(503).end('{"error":"no majority answers","code":14}');
    await pass(member.url, request, response);
    if (/member\/(add|remove|promote)$/.test(path)) {
      added = (await member.call("cluster/member/list", {})).members
        .filter((/** @type {any} */ one) => one.name !== "n1")
        .map(named);
      tell("members", members());
    }
  });
  return {
    url,
    member,
    pages,
    async close() {
      clearInterval(clock);
      close();
      await member?.close();
    },
  };
}
/**
 * @param {any} member as the public API has it
 * @returns {Named}
 */
const named = ({ ID, name = "", isLearner: learner = false, peerURLs: peer, clientURLs: client = [] }) => ({
  ...{ id: BigInt(ID).toString(16).padStart(16, "0"), name, learner, peer, client },
});

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [, , what = "dev"] = process.argv;
  const played = what.startsWith("http") ? null : await serve(what, { program: process.env.QUORATE_BIN });
  if (played?.member) await furnish(played.member);
  const { url } = played ?? (await listen((request, response) => pass(new URL(what).origin, request, response)));
  console.log(`${url}/ui/`);
  for (const signal of ["SIGINT", "SIGTERM"])
    process.on(signal, () => Promise.resolve(played?.close()).then(() => process.exit()));
}
