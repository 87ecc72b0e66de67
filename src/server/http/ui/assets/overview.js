// The first view: the cluster's health, the leader, each member's log, and recent events.

/** @type {ViewOf} */
function overview(box) {
  const dev = feed.hello?.dev ?? false;
  const inject = (/** @type {object} */ fault) => request("../dev/fault", { method: "POST", body: JSON.stringify(fault) });
  const press = (/** @type {object} */ fault) => attempt(() => inject(fault));
  /** The leadership that was last killed. A double click's second half comes before the frame that shows that. */
  let killed = "";
  const killLeader = () => {
    const frame = latest();
    const aim = `${feed.generation} ${frame?.leader} ${frame?.term}`;
    if (!frame || !leaderOf(frame)?.controls || aim === killed) return;
    killed = aim;
    attempt(() =>
      inject({ fault: "kill", member: frame.leader }).catch((error) => {
        killed = "";
        throw error;
      }),
    );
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
  const adder = machineButton({ "aria-keyshortcuts": "a" });
  const storm = dev ? stormControl() : null;
  const marks = markStrip();
  const rows = feed.members.map((member) => memberRow(member, dev ? press : null));
  const graph = drawGraph(dev ? press : null);
  const text = el("p");
  const stage = el(
    "section",
    { class: dev ? "stage" : "stage plain", "aria-label": "Members and their Raft logs" },
    el(
      "div",
      { class: "tools" },
      el("h2", "Members and their Raft logs"),
      el("span", { class: "grow" }),
      dev ? [killer, healer, adder, storm?.start] : "Each block is 1 s of writes.",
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
    el("div", { class: "told" }, text),
  );
  const traffic = charts();
  const [lately, facts] = [activity(), el("dl", { class: "facts" })];
  const archive = archiveFacts();
  const upgrade = el("p", { class: "note", hidden: true });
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
  box.append(archive.box, upgrade);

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

    for (const row of rows) row.tell(frame);
    killer.disabled = gone() || !leaderOf(frame)?.controls;
    healer.disabled = gone() || !(frame.cuts?.length || frame.of.some(({ role }) => role === "killed" || role === "paused"));
    adder.disabled = gone();
    storm?.draw();
    say(text, caption(frame));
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
      frame.upgrade && fact("feature level", String(frame.upgrade.level)),
    );
    upgrade.hidden = frame.upgrade === undefined || frame.upgrade.level >= frame.upgrade.supported_level;
    say(upgrade, frame.upgrade?.summary.replaceAll("`", "") ?? "");
  }
  /** The sentence below the logs. @param {Frame} frame */
  function caption(frame) {
    const { needed, voters } = frame.margin;
    const noun = voters < frame.of.length ? "voter" : "member";
    const most = `${needed} of ${counted(voters, noun, `${noun}s`)}`;
    if (gone()) return `This is how things stood at ${clock(frame.t)}.`;
    if (isOn(frame.storm)) return stormProgress(frame.storm);
    if (!serves(frame))
      return prose("Writes wait or fail until there is a leader again.", !frame.lost && "Acknowledged writes are safe.");
    if (frame.outage || frame.lost) return prose(unbroken(frame.outage?.text ?? ""), lossReport(frame));
    if (frame.alarms.some((one) => one.alarm === "NOSPACE")) return "Only reads, deletes and compactions are accepted.";
    const safe = voters === 1 ? "A write is safe once it is on disk." : `A write is safe once ${most} have it on disk.`;
    if (!dev) return safe;
    const leader = leaderOf(frame);
    if (leader && !leader.controls)
      return prose(safe, `You started ${nameOf(leader.id)} yourself, so the buttons can't hit it.`);
    const invites = voters > 1 && !frame.verdict.findings.length;
    return prose("Each block is 0.2 s of writes.", safe, invites && "Kill the leader, or click a link to cut it.");
  }

  return {
    slowly,
    leave: lately.leave,
    frame() {
      const last = latest();
      // Measure before changing the DOM, to avoid an extra layout pass.
      const wide = rows[0]?.svg.clientWidth;
      if (!last || !wide) return;
      const [t, column] = [shownTime(last), dev ? 200 : 1000];
      drawLogs(rows, wide, t, column);
      marks.draw(wide, t, column);
      graph.move(t);
    },
    key(key) {
      if (!dev) return;
      if (key === "k") killLeader();
      if (key === "h") healAll();
      if (key === "a") adder.click();
      if (key === "s") storm?.start.click();
    },
  };
}

/**
 * Drawing lags by one frame, so that the animation can interpolate between frames.
 * @param {Frame} last
 */
const shownTime = (last) => Math.min(last.t, now() - tick() - (tick() < 500 ? 40 : 150));
