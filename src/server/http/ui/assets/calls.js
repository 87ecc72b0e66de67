// All requests to the server, including the streams that stay open while the page is visible.

/** @typedef {{key: Key, value: Uint8Array, create: number, mod: number, version: number, lease: string}} Pair */

class Refused extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message.replace(/^etcdserver: /, ""));
    this.status = status;
  }
}

/** The error of a request whose user or cluster is no longer the page's. It is never shown. */
class Dropped extends Error {}
/** Aborts every request of one user in one cluster. */
let ownership = new AbortController();
function dropRequests() {
  ownership.abort(new Dropped());
  ownership = new AbortController();
}
/** The POST requests that change nothing. */
const READS = /\/v3\/(kv\/range|watch|lease\/timetolive|maintenance\/status|auth\/(user|role)\/get)$|^api\/(plan|obstacles)\?/;
/** The errors of changes that the cluster may have made even so. @type {WeakSet<object>} */
const unconfirmed = new WeakSet();

/** Aborts every open request when the connections to the member turn out to be dead. */
let connections = new AbortController();
/** Browsers keep up to this many connections to a host. */
const POOL = 6;
/** Browsers keep separate connections for requests with and without credentials. @type {RequestCredentials} */
let credentials = "same-origin";
/**
 * After sleep or a VPN change, every pooled connection can be dead without being closed. With HTTP/1.1, a request that times out
 * closes its connection. With HTTP/2 it doesn't, so the page moves to the other pool, unless a proxy or TLS needs credentials.
 */
async function dropConnections() {
  const abortAll = () => {
    connections.abort(new Error("the connection to the member was lost"));
    connections = new AbortController();
  };
  abortAll();
  const works = (/** @type {RequestCredentials} */ credentials, /** @type {number} */ ms) =>
    fetch("./", { cache: "no-store", redirect: "error", credentials, signal: AbortSignal.timeout(ms) }).then(
      (answer) => answer.ok,
      () => false,
    );
  const other = credentials === "omit" ? "same-origin" : "omit";
  const probes = await Promise.all(Array.from({ length: POOL }, () => works(credentials, 500)));
  if (probes.includes(true) || !(await works(other, 1000))) return;
  credentials = other;
  // Streams have retried on the dead connection meanwhile.
  abortAll();
}

/**
 * `within` is the timeout in milliseconds. It excludes the time that the user takes to log in.
 * @typedef {Omit<RequestInit, "headers"> & {within?: number, headers?: Record<string, string>}} Options
 */
/**
 * @param {string} path
 * @param {Options} [options]
 * @returns {Promise<Response>}
 */
async function request(path, options = {}) {
  const [token, owner] = [feed.token, ownership.signal];
  /** @type {Record<string, string>} */
  const headers = { ...options.headers, ...(token && { Authorization: token }) };
  // Without this, a member that has no quorum blocks the call instead of failing it. Behind a proxy, the header also
  // shows the member that the call comes from its own page.
  headers["Grpc-Metadata-Quorate-Has-Alternatives"] = "true";
  const limit = options.within ? AbortSignal.timeout(options.within) : options.signal;
  const signal = AbortSignal.any([owner, connections.signal, ...(limit ? [limit] : [])]);
  const isSession = /\/(authenticate|logout)$/.test(path);
  const isChange = options.method === "POST" && !READS.test(path) && !isSession;
  /** @type {(error: Error) => never} */
  const unanswered = (error) => {
    if (isChange) unconfirmed.add(error);
    throw error;
  };
  const response = await fetch(path, { ...options, signal, headers, credentials, cache: "no-store" }).catch(unanswered);
  if (response.ok) return response;
  const text = await response.text();
  // A proxy answers with a page of HTML.
  let message = /^\s*(<|$)/.test(text) ? `HTTP ${response.status} ${response.statusText}` : text.trim();
  try {
    const said = JSON.parse(text);
    message = said.error?.message ?? said.error ?? said.message ?? message;
  } catch {
    /* not JSON */
  }
  if (message.endsWith("it is waiting for a quorum")) message = "the member has no quorum, so it can't answer this";
  const unknown =
    response.status === 401 || /user name is empty|invalid auth token|revision of auth store is old/.test(message);
  if ([502, 504].includes(response.status) || /request timed out/.test(message))
    unanswered(new Refused(response.status, message));
  if (!unknown || isSession) throw new Refused(response.status, message);
  // Another call may have logged in while this one was under way.
  if (token === feed.token) await login();
  // The cluster's state is the same for all users.
  if (!path.startsWith("api/live")) owner.throwIfAborted();
  if (isChange) throw new Error("your session had ended, so nothing was changed. Try again");
  return request(path, options);
}

/** A dialog can't be canceled while its change runs, so every change needs a time limit. */
const CHANGE = { within: 60_000 };
/**
 * Calls the public API through the JSON gateway.
 * @param {string} path
 * @param {object} body
 * @param {Options} [options]
 * @returns {Promise<any>}
 */
const call = async (path, body, options = {}) =>
  (await request(`../v3/${path}`, { method: "POST", body: JSON.stringify(body), ...options })).json();
/**
 * Calls the page's own API.
 * @param {string} path
 * @param {Record<string, string | number | string[]>} [query]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
const look = async (path, query = {}, signal = undefined) => {
  const pairs = Object.entries(query).flatMap(([name, value]) => [value].flat().map((one) => [name, String(one)]));
  return (await request(`api/${path}?${new URLSearchParams(pairs)}`, { signal })).json();
};

/** @param {any} kv */
const pairOf = (kv) =>
  /** @type {Pair} */ ({
    key: atob(kv.key ?? ""),
    value: toBytes(kv.value ?? ""),
    create: Number(kv.create_revision ?? 0),
    mod: Number(kv.mod_revision ?? 0),
    version: Number(kv.version ?? 0),
    lease: kv.lease && kv.lease !== "0" ? BigInt.asUintN(64, BigInt(kv.lease)).toString(16).padStart(16, "0") : "",
  });
/**
 * Converts a member or lease ID to the gateway's format.
 * @param {string} id
 */
const unsigned = (id) => BigInt(`0x${id}`).toString();
/** @param {string} id */
const signed = (id) => BigInt.asIntN(64, BigInt(`0x${id}`)).toString();

/**
 * Without a quorum, this returns the member's local data, which may be stale, and sets `old`.
 * @param {Key} key
 * @param {{end?: Key, revision?: number, limit?: number, count_only?: boolean, keys_only?: boolean}} [options]
 * @returns {Promise<{pairs: Pair[], count: number, revision: number, old: boolean}>}
 */
async function range(key, { end, ...options } = {}) {
  const question = { key: btoa(key || "\0"), ...(end === undefined ? {} : { range_end: btoa(end) }), ...options };
  const ask = async (/** @type {boolean} */ old) => {
    const answer = await call("kv/range", { ...question, serializable: old }, old ? {} : { within: 5000 });
    const [count, revision] = [Number(answer.count ?? 0), Number(answer.header.revision)];
    return { pairs: (answer.kvs ?? []).map(pairOf), count, revision, old };
  };
  const now = latest();
  if (now && !serves(now)) return ask(true);
  try {
    return await ask(false);
  } catch (error) {
    const silent = error instanceof Refused ? error.status === 503 || error.status === 504 : error instanceof DOMException;
    if (silent) return ask(true);
    throw error;
  }
}
/**
 * Writes atomically, and only if every key still has its expected revision (0 if it must not exist).
 * Resolves to the new revision, or to null if a key has changed.
 * @param {[Key, number][]} seen
 * @param {{put?: [key: Key, value: Uint8Array, lease?: string][], remove?: Key[]}} change
 * @returns {Promise<number | null>}
 */
async function write(seen, { put: puts = [], remove = [] }) {
  const there = new Set(seen.filter(([, mod]) => mod > 0).map(([key]) => key));
  const txn = {
    compare: seen.map(([key, mod]) => ({ key: btoa(key), target: "MOD", result: "EQUAL", mod_revision: mod })),
    success: [
      // An existing key keeps its lease unless the caller names one ("" for none).
      ...puts.map(([key, value, lease]) => ({
        request_put: {
          key: btoa(key),
          value: btoa(toCharacters(value)),
          ...(lease === undefined ? { ignore_lease: there.has(key) } : { lease: signed(lease || "0") }),
        },
      })),
      ...remove.map((key) => ({ request_delete_range: { key: btoa(key) } })),
    ],
  };
  const answer = await call("kv/txn", txn, CHANGE);
  return answer.succeeded ? Number(answer.header.revision) : null;
}

/**
 * Deletes all keys with a prefix, unless one was written after revision `seen`. Resolves to null in that case.
 * @param {Key} prefix
 * @param {number} seen
 */
async function removePrefix(prefix, seen) {
  const keys = { key: btoa(prefix), range_end: btoa(afterAll(prefix)) };
  const txn = {
    compare: [{ ...keys, target: "MOD", result: "LESS", mod_revision: seen + 1 }],
    success: [{ request_delete_range: keys }],
  };
  const { succeeded, responses, header } = await call("kv/txn", txn, CHANGE);
  return succeeded
    ? { deleted: Number(responses[0].response_delete_range.deleted ?? 0), revision: Number(header.revision) }
    : null;
}
/**
 * The keys of a lease, or null if it has ended.
 * @param {string} id
 * @returns {Promise<Key[] | null>}
 */
async function keysOfLease(id) {
  const { TTL = 0, keys = [] } = await call("lease/timetolive", { ID: signed(id), keys: true }, { within: 15_000 });
  return Number(TTL) < 0 ? null : keys.map((/** @type {string} */ key) => atob(key)).sort();
}

/**
 * @param {Response} response
 * @param {() => void} [arrived] called whenever bytes arrive, even in the middle of a line
 * @returns {AsyncGenerator<string>}
 */
async function* linesOf(response, arrived) {
  const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
  const decoder = new TextDecoder();
  let rest = "";
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      arrived?.();
      const parts = (rest + decoder.decode(value, { stream: true })).split("\n");
      rest = parts.pop() ?? "";
      yield* parts;
    }
  } finally {
    // Release the connection if the caller stops reading.
    reader.cancel().catch(() => {});
  }
}

/** @param {number} ms */
const pause = (ms) =>
  new Promise((resolve) => {
    setTimeout(resolve, ms);
  });

/**
 * Keeps a stream open while the page is visible. Browsers allow six connections to a host, and a hidden tab
 * would waste one. `open` runs until its stream ends, and is then called again.
 * @param {(signal: AbortSignal) => Promise<void>} open
 * @param {(error: unknown) => void} [failed]
 * @returns {() => void} closes the stream permanently
 */
function whileSeen(open, failed = () => {}) {
  let [ended, running] = [false, false];
  let controller = new AbortController();
  const run = async () => {
    if (running) return;
    running = true;
    while (!ended && !document.hidden) {
      controller = new AbortController();
      let wait = 300;
      try {
        await open(controller.signal);
      } catch (error) {
        if (!controller.signal.aborted && !(error instanceof Dropped)) failed(error);
        // Back off if the member refuses. 502 and 504 come from a proxy that can't reach it.
        if (error instanceof Refused) wait = [502, 504].includes(error.status) ? 1000 : 3000;
      }
      if (!ended && !document.hidden) await pause(wait);
    }
    running = false;
  };
  const turn = () => {
    if (document.hidden) controller.abort();
    else run();
  };
  document.addEventListener("visibilitychange", turn);
  run();
  return () => {
    ended = true;
    controller.abort();
    document.removeEventListener("visibilitychange", turn);
  };
}

/**
 * Loads something every few seconds while the page is visible. It gives up if the user lacks the permission.
 * @param {() => Promise<unknown>} load
 * @returns {() => void} stops it
 */
function poll(load) {
  const stop = whileSeen(
    () => load().then(() => pause(2000)),
    (error) => isDenied(error) && stop(),
  );
  return stop;
}
/** @param {unknown} error */
const isDenied = (error) => error instanceof Refused && /permission denied/.test(error.message);
