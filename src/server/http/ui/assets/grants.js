// The keys that the user can read and write. The member enforces this. The page only uses it to decide what to ask for and offer.

/** The keys from `start` up to, but not including, `end`. @typedef {{start: Key, end: Key}} Span */
/** One key, or `all` keys with a prefix. @typedef {{key: Key, all: boolean}} Keys */

/** Sorts after every key. */
const NO_END = "\uffff";
/**
 * @param {Key} key
 * @param {Key} end as in etcd's API
 * @returns {Span}
 */
const spanOfRange = (key, end) => ({ start: key || "\0", end: end === "\0" ? NO_END : end || `${key}\0` });
const spanOf = (/** @type {Keys} */ { key, all }) => spanOfRange(key, all ? afterAll(key) : "");
const rangeEndOf = (/** @type {Span} */ { end }) => (end === NO_END ? "\0" : end);
const isOneKey = (/** @type {Span} */ { start, end }) => end === `${start}\0`;
const EVERYTHING = { key: "", all: true };

/** Sorted, with gaps between them. If the user's roles are unknown, they cover everything. @type {Record<"read" | "write", Span[]>} */
const grants = { read: [], write: [] };
const forgetGrants = () => Object.assign(grants, { read: [spanOf(EVERYTHING)], write: [spanOf(EVERYTHING)] });
forgetGrants();

/** Keeps the previous grants if the member can't answer, as without a quorum. */
async function loadGrants() {
  const frame = latest();
  if (!feed.user || (frame && !asking && !serves(frame))) return;
  try {
    /** @type {{roles?: string[]}} */
    const { roles = [] } = await call("auth/user/get", { name: feed.user }, { within: 3000 });
    if (roles.includes("root")) return void forgetGrants();
    const answers = await Promise.all(roles.map((role) => call("auth/role/get", { role }, { within: 3000 })));
    /** @type {{permType?: string, key?: string, range_end?: string}[]} */
    const permissions = answers.flatMap(({ perm = [] }) => perm);
    const without = (/** @type {string} */ kind) =>
      merged(
        permissions
          .filter(({ permType = "READ" }) => permType !== kind)
          .map(({ key = "", range_end: end = "" }) => spanOfRange(atob(key), atob(end))),
      );
    Object.assign(grants, { read: without("WRITE"), write: without("READ") });
  } catch (error) {
    if (error instanceof Dropped) throw error;
  }
}
/** @param {Span[]} spans */
function merged(spans) {
  /** @type {Span[]} */
  const result = [];
  for (const span of spans.sort((a, b) => (a.start < b.start ? -1 : 1))) {
    const last = result.at(-1);
    if (!last || last.end < span.start) result.push(span);
    else if (last.end < span.end) last.end = span.end;
  }
  return result;
}
/**
 * The parts of `spans` that lie within another span.
 * @param {Span[]} spans
 * @param {Span} within
 */
const clipped = (spans, { start, end }) =>
  spans
    .map((span) => ({ start: span.start > start ? span.start : start, end: span.end < end ? span.end : end }))
    .filter((span) => span.start < span.end);
/**
 * @param {"read" | "write"} access
 * @param {Keys} keys
 */
const grantedParts = (access, keys) => clipped(grants[access], spanOf(keys));
/**
 * Whether the user has this access to all of the keys.
 * @param {"read" | "write"} access
 * @param {Keys} keys
 */
function isGranted(access, keys) {
  const { start, end } = spanOf(keys);
  return grants[access].some((span) => span.start <= start && end <= span.end);
}
/**
 * For views that show a single range: the part of these keys that they show, or null for all of them.
 * @param {Keys} keys
 */
function visiblePart(keys) {
  const parts = isGranted("read", keys) ? [] : grantedParts("read", keys);
  return parts.find((part) => !isOneKey(part)) ?? parts.at(0) ?? null;
}
/** @param {Keys} keys */
function partNotice(keys) {
  const part = visiblePart(keys);
  if (!part) return null;
  const rest = part.end === NO_END ? "onward" : `to just before ${shown(part.end)}`;
  const which = isOneKey(part) ? shown(part.start) : `the keys from ${shown(part.start)} ${rest}`;
  return el("p", { class: "note" }, `${feed.user} can't read all of these keys, so this shows only ${which}.`);
}
/** @param {Span} span */
const spanQuery = (span) => ({ prefix: btoa(span.start), end: btoa(rangeEndOf(span)) });
/**
 * Names the visible keys in a call of the page's API.
 * @param {Keys} keys
 * @returns {Record<string, string>}
 */
function keysQuery(keys) {
  const part = visiblePart(keys);
  return part ? spanQuery(part) : { prefix: btoa(keys.key), one: String(!keys.all) };
}
/**
 * Names the visible keys in a command.
 * @param {Keys} keys
 * @param {string} [flags] go before the key
 */
function keysArguments(keys, flags = "") {
  const part = visiblePart(keys);
  return part
    ? prose(flags, keyArgument(part.start, rangeEndOf(part)))
    : prose(keys.all && "--prefix", flags, keyArgument(keys.key));
}
/**
 * Where the views open: at the first keys that the user can read.
 * @returns {Keys}
 */
function home() {
  const part = visiblePart(EVERYTHING);
  if (!part) return EVERYTHING;
  if (isOneKey(part)) return { key: part.start, all: false };
  let key = part.start;
  while (spanOf({ key, all: true }).end < part.end) key = key.replace(/[^/]*\/?$/, "");
  return { key, all: true };
}
/**
 * The first readable keys with a prefix, and the number of all readable ones.
 * @param {Keys} keys
 */
async function firstPairs(keys) {
  const parts = grantedParts("read", keys);
  // If nothing is granted, the member's refusal says so.
  const reads = (parts.length ? parts : [spanOf(keys)]).map((part) => range(part.start, { end: rangeEndOf(part), limit: 20 }));
  const found = await Promise.all(reads);
  return {
    pairs: found.flatMap(({ pairs }) => pairs).slice(0, 20),
    count: found.reduce((sum, { count }) => sum + count, 0),
    old: found.some(({ old }) => old),
  };
}
