// The server's stream of frames, each with the cluster's state at one moment, and the values derived from them.

/**
 * `learner` is true only for etcd's learners. `moved` says who has got the member's vote, and when.
 * @typedef {{id: string, name: string, learner: boolean, replica?: boolean, moved?: [string, number] | null, peer: string[],
 *   client: string[]}} Member
 */
/**
 * A member's state in one frame. Its log matches the leader's up to `same`. `own` counts later entries that the leader lacks.
 * @typedef {{id: string, role: string, term: number, same: number, own: number, answers: number | null, silent: number,
 *   disk: number | null, slow: boolean, full: boolean, stalled: number, free?: number, size?: number, version?: string,
 *   commit?: string, started?: number, without: Margin, controls?: {cut: boolean}}} State
 */
/**
 * The voters, as the diagnosis counts them. `spare` is null if the healthy ones can't form a quorum.
 * @typedef {{voters: number, healthy: number, needed: number, spare: number | null}} Margin
 */
/**
 * @typedef {{behind: number, configured: boolean, started: number | null, proven: number | null, failed: boolean,
 *   oldest: number | null, error: string | null}} Archive
 */
/**
 * @typedef {{t: number, leader: string, since: number, leaderless: number, term: number, head: number, commit: number, revision: number,
 *   compacted: number, of: State[], reads: number, p50: number | null, p99: number | null, keys: number, size: number,
 *   quota: number, watchers: number, leases: number | null, failed: number, alarms: {id: string, alarm: string}[],
 *   verdict: Verdict, serves: boolean, margin: Margin, in_turn?: number, origin?: string, archive?: Archive, cuts?: string[],
 *   measured: number, upgrade?: {level: number, supported_level: number, summary: string},
 *   outage?: {to: number, text: string}, storm?: Storm, acknowledged?: number, lost?: number, changed?: number}} Frame
 */
/**
 * @typedef {{kind: string, severity: string, headline: string, evidence: string, next: string, steps: string[],
 *   commands: string[]}} Reported
 * @typedef {{status: string, headline: string, detail: string, findings: Reported[],
 *   unhealthy: Record<string, string | undefined>}} Verdict
 */
/** @typedef {{t: number, kind: string, text: string, detail: string, mark: string}} Happened */
/**
 * @typedef {{version: string, etcd: string, mode: "read" | "write", dev: boolean, auth: boolean, cluster: string, me: string,
 *   tick: number, flags?: string[], members: Member[], frames: Frame[], events: Happened[]}} Hello
 */
/**
 * One data point in the charts. A null is drawn as a gap.
 * @typedef {{t: number, writes: number | null, reads: number | null, failed: number | null, p50: number | null,
 *   p99: number | null, roles: Map<string, string>}} Sample
 */

/** The time span of the charts. */
const SPAN = 300_000;

const feed = {
  /** Counts the clusters that have answered at this address. */
  generation: 0,
  /** The current cluster's `origin`, or "" while it is unknown. */
  origin: "",
  /** @type {Hello | null} */
  hello: null,
  /** @type {Member[]} */
  members: [],
  /** Oldest first. @type {Frame[]} */
  frames: [],
  /** @type {Sample[]} */
  samples: [],
  /** Newest first. @type {Happened[]} */
  events: [],
  /** When a revision was: pairs that rise. @type {[number, number][]} */
  times: [],
  /** When the stream last delivered anything. This is wall-clock time, because the other clock can stop during sleep. */
  heard: Date.now(),
  /** The server's error, if it rejected the stream. */
  refusal: "",
  /** The server's clock minus the browser's. */
  ahead: 0,
  token: "",
  user: "",
};

// --- The stream.

/** A frame comes every second. A connection that dies silently can stay open for hours, so silence counts as failure. */
const DEAD = 3000;

/**
 * @param {AbortSignal | undefined} signal
 * @param {boolean} [brief] get only the current state, and hang up
 */
async function listen(signal, brief = false) {
  const dead = new AbortController();
  const begun = Date.now();
  const watchdog = setInterval(() => {
    if (!asking && Date.now() - Math.max(feed.heard, begun) > DEAD) dead.abort();
  }, 100);
  try {
    const path = brief ? "api/live?brief=true" : "api/live";
    const response = await request(path, { signal: AbortSignal.any(signal ? [signal, dead.signal] : [dead.signal]) });
    Object.assign(feed, { refusal: "", heard: Date.now() });
    let kind = "";
    for await (const line of linesOf(response, () => (feed.heard = Date.now()))) {
      if (line.startsWith("event:")) kind = line.slice(6).trim();
      if (!line.startsWith("data:")) continue;
      // The tab may have become visible meanwhile, and then has a stream of its own.
      if (!brief || document.hidden) take(kind, JSON.parse(line.slice(5)));
      if (brief) return;
    }
  } finally {
    clearInterval(watchdog);
    if (dead.signal.aborted) await dropConnections();
  }
}
/** A hidden tab holds no stream, and polls this often to keep its title up to date. */
const HIDDEN_POLL = 5000;
/** Whether the last of those polls failed. */
let unreachable = false;
/** @param {() => void} polled */
async function pollWhileHidden(polled) {
  document.addEventListener("visibilitychange", () => {
    // A tab that becomes visible gets a moment to reconnect. A tab that becomes hidden keeps its last known state.
    if (document.hidden) unreachable = Date.now() - feed.heard > DEAD;
    else if (!unreachable) feed.heard = Date.now();
  });
  const check = () => listen(undefined, true).then(() => false);
  for (;;) {
    await pause(HIDDEN_POLL);
    if (!document.hidden || asking) continue;
    // The first attempt may have failed only because the pooled connections were dead.
    unreachable = await check()
      .catch(check)
      .catch(() => true);
    polled();
  }
}
/** Whether the member that serves the page has stopped responding. */
const gone = () => (document.hidden ? unreachable : Date.now() - feed.heard > DEAD - 500);
/** n2 comes before n10. @type {(a: string, b: string) => number} */
const byName = (a, b) => a.localeCompare(b, "en", { numeric: true });
/** @param {Member[]} members */
const inOrder = (members) => members.sort((a, b) => byName(a.name, b.name));
/**
 * @param {string} kind
 * @param {any} data
 */
function take(kind, data) {
  if (kind === "hello") {
    if (feed.hello && feed.hello.cluster !== data.cluster) forgetCluster();
    noteOrigin(data.frames.at(-1));
    Object.assign(feed, { hello: data, frames: [], samples: [] });
    sampled = null;
    feed.members = inOrder(data.members);
    feed.events = [...data.events].reverse();
    for (const frame of data.frames) keep(frame);
    feed.ahead = (latest()?.t ?? Date.now()) - performance.now();
    changed();
  } else if (kind === "members") {
    feed.members = inOrder(data);
    changed();
  } else if (kind === "frame") {
    const ahead = data.t - performance.now();
    // A delayed frame would distort the clock offset.
    feed.ahead = ahead > feed.ahead || feed.ahead - ahead > 5000 ? ahead : feed.ahead - (feed.ahead - ahead) / 200;
    keep(data);
    if (noteOrigin(data)) changed();
  } else if (kind === "happened") {
    feed.events = [data, ...feed.events].slice(0, 256);
  }
  noteStorm();
}
/**
 * A new cluster can have the old one's name and ID. Returns whether this frame comes from another cluster.
 * @param {Frame | undefined} frame
 */
function noteOrigin(frame) {
  if (!frame?.origin) return false;
  const isOther = feed.origin !== "" && feed.origin !== frame.origin;
  if (isOther) forgetCluster();
  feed.origin = frame.origin;
  return isOther;
}
/** Drops what outlasts a reconnection. Everything else comes again with each `hello`. */
function forgetCluster() {
  Object.assign(feed, { generation: feed.generation + 1, origin: "", times: [] });
  Object.assign(deleted, { list: [], revision: 0 });
  Object.assign(storms, { wasOn: false, result: null });
  untimed = [];
}

/** @param {Frame} frame */
function keep(frame) {
  // A partitioned member may still report that it is the leader.
  for (const state of frame.of) if (state.role === "leader" && state.id !== frame.leader) state.role = "deposed";
  // The server's clock can jump backward.
  while (feed.frames.length && feed.frames[feed.frames.length - 1].t >= frame.t) feed.frames.pop();
  while (feed.samples.length && feed.samples[feed.samples.length - 1].t >= frame.t) feed.samples.pop();
  feed.frames.push(frame);
  if (feed.frames.length % 100 === 0) feed.frames.splice(0, frameIndex(frame.t - SPAN));
  const last = feed.times[feed.times.length - 1];
  if (last && frame.serves && frame.revision > last[0] && frame.t - last[1] > 900) feed.times.push([frame.revision, frame.t]);
  sample(frame);
}

/** The first frame of the sample that is not full yet. @type {Frame | null} */
let sampled = null;
/** A frame's reports can be older than the frame itself. @param {Frame} frame */
const measuredAt = (frame) => frame.measured || frame.t;
/** @param {Frame} frame */
function sample(frame) {
  if (!sampled || frame.t < sampled.t) sampled = frame;
  const [from, t] = [measuredAt(sampled), measuredAt(frame)];
  const took = t - from;
  if (took < 490) return;
  if (took > DEAD) {
    feed.samples.push({ t: from + 1, writes: null, reads: null, failed: null, p50: null, p99: null, roles: new Map() });
    sampled = frame;
    return;
  }
  const within = feed.frames.slice(frameIndex(sampled.t) + 1);
  const reported = within.length > 0 && hasData(sampled) && hasData(frame);
  // Without a leader, the revision can be a stale one. Catching up would then look like a burst of writes.
  const counted = reported && !sampled.leaderless && !frame.leaderless && frame.revision >= sampled.revision;
  const all = (/** @type {(frame: Frame) => number | null} */ of) =>
    within.map(of).filter((value) => value !== null && value > 0);
  const mean = (/** @type {any[]} */ list) => (list.length ? list.reduce((sum, one) => sum + one, 0) / list.length : null);
  feed.samples.push({
    t,
    writes: counted ? ((frame.revision - sampled.revision) * 1000) / took : null,
    reads: reported ? (mean(all((one) => one.reads)) ?? 0) : null,
    failed: reported ? within.reduce((sum, one) => sum + one.failed, 0) / within.length : null,
    p50: mean(all((one) => one.p50)),
    p99: within.length ? Math.max(...all((one) => one.p99).map(Number)) : null,
    roles: new Map(frame.of.map((one) => [one.id, one.role])),
  });
  const added = feed.samples[feed.samples.length - 1];
  if (added.p99 === -Infinity) added.p99 = null;
  while (feed.samples[0].t < t - SPAN) feed.samples.shift();
  sampled = frame;
}

// --- Values derived from frames.

/** Whether any member has reported on its store. Revisions begin at 1. @param {Frame} frame */
const hasData = (frame) => frame.revision > 0;
const tick = () => feed.hello?.tick ?? 1000;
const latest = () => /** @type {Frame | undefined} */ (feed.frames[feed.frames.length - 1]);
/** The current time on the server's clock. */
const now = () => performance.now() + feed.ahead;
/**
 * Finds the last frame at or before `t`, or the first frame if all are later.
 * @param {number} t
 */
function frameIndex(t) {
  let [low, high] = [0, feed.frames.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (feed.frames[middle].t <= t) low = middle + 1;
    else high = middle;
  }
  return Math.max(0, low - 1);
}
/** @param {number} t */
const frameAt = (t) => feed.frames[frameIndex(t)];
/**
 * Interpolates a counter between the two frames around `t`.
 * @param {number} t
 * @param {(frame: Frame) => number} of
 */
function valueAt(t, of) {
  const at = frameIndex(t);
  const [a, b] = [feed.frames[at], feed.frames[at + 1]];
  return !b || t <= a.t ? of(a) : of(a) + ((of(b) - of(a)) * (t - a.t)) / (b.t - a.t);
}

/** @param {string} id */
const nameOf = (id) => feed.members.find((member) => member.id === id)?.name || id;
/** @param {State} state */
const runs = (state) => !["silent", "starting", "killed", "paused", "destroyed"].includes(state.role);
/** @param {Frame} frame */
const leaderOf = (frame) => frame.of.find((state) => state.id === frame.leader && runs(state));
/** Whether there is a leader that a majority can reach. @param {Frame} frame */
const serves = (frame) => frame.serves;

// --- The times of revisions, which each member records locally.

/** The revisions that were written while the member was down or behind, as (after, until]. @type {[number, number][]} */
let untimed = [];
/** @param {number} revision */
const isUntimed = (revision) => untimed.some(([after, until]) => after < revision && revision <= until);

async function loadTimes() {
  const found = /** @type {{times: [number, number][]}} */ (await look("times")).times;
  feed.times = found;
  untimed = [];
  for (let next = 1; next < found.length; next++) {
    const [[after, from], [until, to]] = [found[next - 1], found[next]];
    // The limit is the same as in src/commands/ctl/past/times.rs.
    if (until > after && to - from > Math.max(3000, (now() - from) / 256)) untimed.push([after, until]);
  }
}
/**
 * The time of a revision, or null if it wasn't recorded.
 * @param {number} revision
 */
function whenOf(revision) {
  const { times } = feed;
  let [low, high] = [0, times.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (times[middle][0] < revision) low = middle + 1;
    else high = middle;
  }
  if (low === times.length) return times.length ? now() : null;
  if (low === 0) return times[0][0] === revision ? times[0][1] : null;
  const [[a, from], [b, to]] = [times[low - 1], times[low]];
  return from + ((to - from) * (revision - a)) / (b - a);
}
/**
 * The time of day of a revision, or "".
 * @param {number} revision
 */
function clockOf(revision) {
  const at = whenOf(revision);
  // A revision after the last recorded one is taken for a new one, which it can't be while writes are blocked.
  const isGuessed = revision > (feed.times.at(-1)?.[0] ?? 0) && feed.frames.at(-1)?.serves === false;
  return at === null || isGuessed || isUntimed(revision) ? "" : clock(at);
}
/**
 * Labels a revision with its time of day, if known, and its number.
 * @param {number} revision
 */
const moment = (revision) => [clockOf(revision), `revision ${grouped(revision)}`].filter(Boolean).join(", ");
