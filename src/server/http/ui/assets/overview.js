// The first view: the cluster's health, the leader, each member's log, and recent events.

/** @type {ViewOf} */
function overview(box) {
  const dev = feed.hello?.dev ?? false;
  /** @type {{from: number, to: number, began: number} | null} */
  let slow = null;
  const press = (/** @type {object} */ fault) =>
    attempt(async () => {
      slow = null;
      await request("../dev/fault", { method: "POST", body: JSON.stringify(fault) });
    });
  const killLeader = () => {
    const frame = latest();
    if (frame && leaderOf(frame)) press({ fault: "kill", member: frame.leader });
  };
  const healAll = () => press({ fault: "heal-all" });

  const [word, sentence, rest, next] = [el("span"), el("h1"), el("p", { class: "rest" }), el("p", { class: "next" })];
  const head = el(
    "header",
    { class: "verdict" },
    button("Copy summary", () => copyText(incidentSummary()), {
      class: "summary",
      ...hover("Plain text for your incident channel"),
    }),
    // The details change all the time, so a screen reader announces only the headline.
    el("div", { role: "status" }, el("p", { class: "word" }, el("span", { class: "mark" }), word), sentence),
    rest,
    next,
  );
  const cards = findingCards();
  const killer = button("Kill the leader", killLeader, { class: "first", "aria-keyshortcuts": "k", ...hover("Shortcut: k") });
  const healer = button("Heal everything", healAll, { "aria-keyshortcuts": "h", ...hover("Shortcut: h") });
  const storm = dev ? stormControl() : null;
  const title = el("h2", "Members and their Raft logs");
  const marks = markStrip();
  const rows = feed.members.map((member) => memberRow(member, dev ? press : null));
  const graph = drawGraph(dev ? press : null);
  const text = el("p");
  const again = button(
    "Replay in slow motion",
    () => {
      const { outage } = feed;
      if (outage) slow = { from: outage.from - 120, to: outage.to + 260, began: performance.now() };
    },
    { hidden: true },
  );
  const stage = el(
    "section",
    { class: dev ? "stage" : "stage plain", "aria-label": "Members and their Raft logs" },
    el(
      "div",
      { class: "tools" },
      title,
      el("span", { class: "grow" }),
      dev ? [killer, healer, storm?.start] : "Each block is 1 s of writes.",
    ),
    el(
      "div",
      { class: "cluster" },
      graph.box,
      el(
        "div",
        el("div", { class: "member marks", "aria-hidden": "true" }, el("span"), el("div", { class: "strip" }, marks.svg)),
        rows.map((row) => row.box),
      ),
    ),
    el("div", { class: "told" }, text, again),
  );
  const traffic = charts();
  const [lately, facts] = [activity(), el("dl", { class: "facts" })];
  const archive = archiveFacts();
  const deletion = deletionNotice();
  // In `quorate dev`, the fault buttons must not move when a fault appears.
  put(
    box,
    head,
    deletion.box,
    dev ? [stage, cards.box] : [cards.box, stage],
    el("div", { class: "below" }, traffic.box, lately.box),
    facts,
  );
  box.append(archive.box);

  /** Runs four times a second. */
  function slowly() {
    const frame = latest();
    const found = findings(frame);
    const [worst] = found;
    head.className = `verdict ${worst.level}${dev ? " steady" : ""}`;
    say(word, worst.word);
    say(sentence, worst.headline);
    say(rest, worst.detail ?? "");
    say(next, worst.next ?? "");
    cards.draw(found);
    if (!frame) return;

    const seen = slow ? frameAt(slowTime(slow)) : frame;
    for (const row of rows) row.tell(seen, slow !== null);
    killer.toggleAttribute("disabled", !leaderOf(frame));
    healer.toggleAttribute("disabled", !(frame.cuts?.length || frame.of.some((state) => !runs(state))));
    say(title, slow ? "Replay, 12 times slower" : "Members and their Raft logs");
    stage.classList.toggle("slow", slow !== null);
    const last =
      dev && feed.outage && serves(frame) && frame.t - feed.outage.to < 30_000 && feed.outage.from > feed.frames[0].t
        ? feed.outage
        : null;
    again.hidden = !last || slow !== null || Boolean(storm?.progress());
    if (!slow) say(text, storm?.progress() || caption(frame, last));
    traffic.draw();
    lately.draw();
    deletion.draw();
    archive.draw(frame);
    const { hello } = feed;
    const stored = (/** @type {string} */ name, /** @type {string} */ value) => fact(name, hasData(frame) ? value : "unknown");
    put(
      facts,
      stored("keys", grouped(frame.keys)),
      stored("revision", grouped(frame.revision)),
      stored("space used", bytes(frame.size) + (frame.quota > 0 ? ` of ${bytes(frame.quota)}` : "")),
      stored("watchers", grouped(frame.watchers)),
      fact("leases", frame.leases === null ? "unknown" : grouped(frame.leases)),
      fact("version", `${hello?.version} (etcd ${hello?.etcd} API)`),
    );
  }
  /**
   * The sentence below the logs.
   * @param {Frame} frame
   * @param {typeof feed.outage} last
   */
  function caption(frame, last) {
    const most = `${majority()} of ${voters().length} members`;
    if (gone()) return `This is how things stood at ${clock(frame.t)}.`;
    if (last)
      return prose(
        `${nameOf(last.leader)} took over. Writes waited ${lasted(last.waited)}.`,
        // With a command, `quorate dev` runs no load of its own.
        frame.acknowledged ? `${grouped(frame.lost ?? 0)} of ${grouped(frame.acknowledged)} acknowledged writes lost.` : false,
      );
    if (!serves(frame)) return "Writes wait or fail until there is a leader again. Acknowledged writes are safe.";
    if (frame.alarms.some((one) => one.alarm === "NOSPACE")) return "Only reads, deletes and compactions are accepted.";
    if (dev)
      return `Each block is 0.2 s of writes. A write is safe once ${most} have it. Kill the leader, or click a link to cut it.`;
    return majority() === 1 ? "A write is safe once it is on disk." : `A write is safe once ${most} have it on disk.`;
  }

  return {
    slowly,
    leave() {
      lately.leave();
      storm?.leave();
    },
    frame() {
      const last = latest();
      // Measure before changing the DOM, to avoid an extra layout pass.
      const wide = rows[0]?.svg.clientWidth;
      if (!last || !wide) return;
      let t = shownTime(last);
      if (slow) {
        const at = slowTime(slow);
        if (at > slow.to) slow = null;
        else {
          t = at;
          say(text, tale(at, slow.from + 120));
        }
      }
      const column = slow ? 20 : dev ? 200 : 1000;
      drawLogs(rows, wide, t, column);
      marks.draw(wide, t, column);
      graph.move(t, slow !== null);
    },
    key(key) {
      if (!dev) return;
      if (key === "k") killLeader();
      if (key === "h") healAll();
      if (key === "s") storm?.start.click();
    },
  };
}

/** @param {{from: number, began: number}} slow */
const slowTime = (slow) => slow.from + (performance.now() - slow.began) / 12;
/**
 * Drawing lags by one frame, so that the animation can interpolate between frames.
 * @param {Frame} last
 */
const shownTime = (last) => Math.min(last.t, now() - tick() - (tick() < 500 ? 40 : 150));

/**
 * The caption for a moment in the replay.
 * @param {number} t
 * @param {number} began when writes stopped
 */
function tale(t, began) {
  const { outage } = feed;
  const frame = frameAt(t);
  if (t < began || !outage) return "Before the failure: the leader sends every write to the followers.";
  const at = `+${Math.round((t - began) / 10) * 10} ms: `;
  const [stands, leader] = [frame.of.find((state) => state.role === "candidate"), leaderOf(frame)];
  if (t >= outage.to) return `${at}${nameOf(outage.leader)}'s writes reach a majority, and clients get responses again.`;
  if (leader && frame.term > frameAt(began).term)
    return prose(
      `${at}${nameOf(leader.id)} wins the election for term ${frame.term}.`,
      "Only a member that has every acknowledged write can win.",
    );
  if (stands) return `${at}${nameOf(stands.id)} times out and asks the other members for their votes.`;
  return `${at}No heartbeats. Each follower waits a random time, so that they don't all start an election at once.`;
}
