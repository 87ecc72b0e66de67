// Recent events, and the clients that are writing.

const EVENTS_SHOWN = 7;
/** How long a mass deletion stays under the headline, in milliseconds. */
const DELETION_FRESH = 15 * 60_000;

/** The latest mass deletions, newest first, and the revision up to which they are known. */
const deleted = { list: /** @type {Deletion[]} */ ([]), revision: 0 };

/** The latest mass deletion, while it is fresh. On a phone, the list of events is several screens down. */
function deletionNotice() {
  const box = el("p", { class: "deletion", hidden: true });
  let drawn = "";
  function draw() {
    // A deletion that stalled the member has no exact time, but an estimate is enough here.
    const fresh = deleted.list.find(
      (one) => !one.undone && !isHandled(one) && now() - (one.t || (whenOf(one.revision) ?? 0)) < DELETION_FRESH,
    );
    box.hidden = !fresh;
    if (!fresh || JSON.stringify(fresh) === drawn) return;
    drawn = JSON.stringify(fresh);
    const text = `${prose(deletionText(fresh), fresh.t > 0 && `at ${clock(fresh.t)}`)}.`;
    put(box, el("b", text), " ", el("a", { href: undoAddress(fresh) }, "Review and undo"), neighborsOf(fresh));
  }
  return { box, draw };
}

/**
 * The member's events, with mass deletions among them. `t` is 0 if the time is unknown.
 * @param {number} [limit]
 * @returns {{t: number, text: string, detail: string, address?: string}[]}
 */
function recentEvents(limit = Infinity) {
  const deletions = deleted.list.filter(isRecent).map((deletion) => ({
    t: deletion.t,
    text: deletionText(deletion),
    detail: deletion.undone ? UNDONE : "",
    address: deletion.undone ? undefined : undoAddress(deletion),
  }));
  // The latest deletion stays in the list, even after many newer events.
  const pinned = deletions.splice(0, 1);
  const newestFirst = (/** @type {{t: number}} */ a, /** @type {{t: number}} */ b) => b.t - a.t;
  const others = [...feed.events, ...deletions].sort(newestFirst).slice(0, limit - pinned.length);
  return [...pinned, ...others].sort(newestFirst);
}

function activity() {
  const [events, writers] = [el("ol", { class: "lately" }), el("div")];
  let showsAll = false;
  const toggle = () => {
    showsAll = !showsAll;
    draw();
  };
  const older = button("", toggle, { class: "older", hidden: true });
  const box = el("section", { "aria-label": "Recent events" }, el("h3", "Recent events"), events, older, writers);
  const isLive = () => {
    const frame = latest();
    return frame && !gone() && serves(frame) ? frame : null;
  };

  async function loadDeletions() {
    if ((isLive()?.revision ?? 0) <= deleted.revision) return;
    const { list, revision } = await deletionsOf("", undefined, deleted.revision);
    // A loop of deletes that is still going on is reported again, with more keys.
    const overlaps = (/** @type {Deletion} */ a, /** @type {Deletion} */ b) =>
      a.by === b.by && a.revision <= b.last && b.revision <= a.last && a.prefix.startsWith(b.prefix);
    const older = deleted.list.filter((known) => !list.some((one) => overlaps(known, one) || overlaps(one, known)));
    for (const known of older) known.burst = list.find(({ burst }) => burst && overlaps(known, burst))?.burst ?? known.burst;
    const newest = [...list, ...older].slice(0, EVENTS_SHOWN);
    await Promise.all(newest.filter(isRecent).map((one) => checkUndone(one)));
    Object.assign(deleted, { list: newest, revision });
  }
  async function loadWriters() {
    if (!isLive()) return put(writers);
    /**
     * @type {{seconds: number, writers: {address: string, user: string, writes: number}[],
     *   heaviest?: {address: string, user: string, written: number, listed: number}[]}}
     */
    const found = await look("writers");
    const rate = (/** @type {number} */ count) => count / Math.max(1, found.seconds);
    const row = (/** @type {typeof found.writers[number]} */ { address, user, writes: count }) =>
      el(
        "tr",
        el("td", user && `${user} at `, el("code", address)),
        el("td", { class: "number" }, `${rate(count) < 10 ? rate(count).toFixed(1) : grouped(rate(count))} writes/s`),
      );
    const heavy = (found.heaviest ?? []).map(({ address, user, written, listed }) =>
      el(
        "tr",
        el("td", user && `${user} at `, el("code", address)),
        el("td", { class: "number" }, `writes ${bytes(Math.round(rate(written)))}/s`),
        el("td", { class: "number" }, `lists ${bytes(Math.round(rate(listed)))}/s`),
      ),
    );
    const member = feed.hello?.me ? nameOf(feed.hello.me) : "one of the members";
    const title = heavy.length ? `Busiest clients while ${member} is saturated` : `Clients writing through ${member}`;
    const rows = heavy.length ? heavy : found.writers.slice(0, 5).map(row);
    const table = el("table", { "aria-label": title }, el("tbody", rows));
    put(writers, rows.length > 0 && [el("h3", { class: "apart" }, title), table]);
  }
  const stops = [poll(loadDeletions), poll(loadWriters)];

  let drawn = "";
  function draw() {
    const all = recentEvents();
    older.hidden = all.length <= EVENTS_SHOWN;
    say(older, showsAll ? "Show fewer" : `Show all ${all.length} events`);
    const recent = showsAll ? all : recentEvents(EVENTS_SHOWN);
    if (JSON.stringify(recent) === drawn) return;
    drawn = JSON.stringify(recent);
    const line = (/** @type {typeof recent[number]} */ { t, text, detail, address }) =>
      el(
        "li",
        el("time", t ? clock(t) : "earlier"),
        el(
          "span",
          el("b", unbroken(text)),
          detail && el("small", { class: "lead" }, `. ${unbroken(detail)}`),
          address && [". ", el("a", { href: address }, "Review and undo")],
        ),
      );
    put(events, recent.length ? recent.map(line) : el("li", { class: "note" }, "No recent events."));
  }
  return { box, draw, leave: () => stops.forEach((stop) => stop()) };
}
