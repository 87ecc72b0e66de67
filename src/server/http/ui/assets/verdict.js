// Shows the member's diagnosis (src/companions/diagnosis/), and adds the buttons for each finding.

/**
 * A finding about the cluster. `word` is its effect, and `next` is the first step. `steps` and `tools` offer further ones.
 * @typedef {{level: "good" | "doubt" | "bad", word: string, headline: string, detail?: string, next?: string,
 *   steps?: string[], tools?: () => Child}} Finding
 */

/** Keeps the server's durations from wrapping before their unit. @param {string} text */
const unbroken = (text) => text.replace(/(?<=\d) (?=(ms|s|minutes|hours|days)\b)/g, "\u00a0");
/** @param {Frame} frame */
const leaderLine = (frame) =>
  `${nameOf(frame.leader)} ${frame.since ? `has been the leader since ${clock(frame.since, false)}` : "is the leader"} ` +
  `(term ${frame.term}).`;

/**
 * What is wrong with a member, if anything.
 * @param {Frame} frame
 * @param {State} state
 */
const troubleOf = (frame, state) => frame.verdict.unhealthy[state.id] ?? null;

/**
 * The findings, worst first. There is always at least one.
 * @param {Frame | undefined} frame
 * @returns {Finding[]}
 */
function findings(frame) {
  if (!frame) return [{ level: "doubt", word: "Connecting", headline: "Checking the cluster…" }];
  if (asking) return [{ level: "doubt", word: "Logged out", headline: "Log in to see the current state." }];
  if (gone()) return [connectionLost(frame)];
  const { status: word, headline, detail, findings: reported } = frame.verdict;
  const leader = serves(frame) && leaderLine(frame);
  const [worst, ...rest] = reported.map((one) => presented(frame, one));
  if (!worst) return [{ level: word === "Healthy" ? "good" : "doubt", word, headline, detail: prose(detail, leader) }];
  const cause = worst.headline !== headline && worst.headline;
  // One step often cures several findings.
  for (const one of rest) if (one.next === worst.next) one.next = "";
  return [{ ...worst, headline, detail: prose(cause, worst.detail ?? false, detail, leader) }, ...rest];
}

/**
 * @param {Frame} frame
 * @param {Reported} reported
 * @returns {Finding}
 */
function presented(frame, reported) {
  const { severity, headline, evidence, next, steps } = reported;
  return {
    level: severity === "critical" ? "bad" : "doubt",
    word: frame.verdict.status,
    headline,
    detail: evidence,
    next: prose(next, advisesCompaction(reported.kind) && atStakeText(deletionsAtStake(frame))),
    steps: steps.length ? steps : undefined,
    tools: toolsFor(frame, reported),
  };
}

/**
 * @param {Frame} frame
 * @param {Reported} reported
 * @returns {Finding["tools"]}
 */
function toolsFor(frame, { kind, commands }) {
  const lines = (/** @type {string} */ start) => commands.map((words) => command(`${start} ${words}`));
  if (kind.startsWith("quota-"))
    return () =>
      quotaTools(
        frame,
        commands.some((words) => words.startsWith("compaction")),
      );
  if (kind === "prefix-quota-low") return () => [undoLinks(deletionsAtStake(frame)), lines(program())];
  if (kind === "stale-alarm" && writes()) return clearAlarmButton;
  // A login needs a quorum, but the admin socket doesn't.
  const socket = "quorate --endpoints unix://DATA_DIR/member/admin.sock";
  if (kind === "no-quorum" && !feed.hello?.dev) return () => [...lines(feed.user ? socket : program()), otherPages()];
  if (!commands.length) return undefined;
  if (kind === "member-down" || kind === "member-stopped")
    return () => el("div", { class: "tools" }, linkButton("#members", "Open Members"));
  return () => lines(program());
}

/**
 * @param {Frame} frame
 * @returns {Finding}
 */
function connectionLost(frame) {
  const me = feed.hello?.me;
  return {
    level: "bad",
    word: "Connection lost",
    headline: `This page can't reach ${me ? nameOf(me) : "quorate dev"}.`,
    detail: prose(feed.refusal, `The last update was at ${clock(frame.t)}.`, Boolean(me) && "The cluster itself may be fine."),
    ...(me && feed.members.length > 1
      ? { next: "Open another member's page.", tools: otherPages }
      : { next: `Check that ${me ? nameOf(me) : "quorate dev"} is still running. This page reconnects automatically.` }),
  };
}

/**
 * The cards below the headline: the remaining steps for the worst finding, and all other findings. A card's steps and buttons
 * are rebuilt only when they change, so that a button doesn't vanish under the pointer.
 */
function findingCards() {
  const box = el("ul", { class: "alarms" });
  let drawn = "";
  /** @param {Finding[]} found */
  function draw(found) {
    const cards = found
      .map((one, i) => (i ? one : { ...one, headline: one.steps ? "Next steps" : "", detail: "", next: "" }))
      .filter((one, i) => i || one.steps || one.tools)
      .map((one) => ({
        ...one,
        rest: el(
          "div",
          one.steps &&
            el(
              "ol",
              one.steps.map((step) => el("li", step)),
            ),
          one.tools?.(),
        ),
      }));
    const state = JSON.stringify(cards.map(({ level, headline, rest }) => [level, !headline, rest.textContent]));
    if (state !== drawn) {
      put(
        box,
        cards.map(({ level, headline, rest }) => el("li", { class: headline ? level : "bare" }, el("b"), el("p"), rest)),
      );
    }
    drawn = state;
    cards.forEach(({ headline, detail = "", next = "" }, i) => {
      const [title, text] = box.children[i].children;
      say(title, headline);
      say(text, prose(detail, next));
    });
  }
  return { box, draw };
}

/** The state of the cluster as plain text, for an incident channel. */
function incidentSummary() {
  const frame = latest();
  if (!frame) return "";
  const time = (/** @type {number} */ t) => `${new Date(t).toISOString().slice(0, 19).replace("T", " ")} UTC`;
  const found = findings(frame);
  const member = (/** @type {State} */ state) =>
    `- ${nameOf(state.id)}: ${[ROLES[state.role] ?? state.role, ...lag(frame, state)].filter(Boolean).join(", ")}`;
  const events = recentEvents().map((event) => `- ${event.t ? `${time(event.t)}: ` : ""}${event.text}`);
  return [
    `${feed.hello?.cluster}: ${found[0].word} (${time(frame.t)})`,
    ...found.map(({ headline, detail = "", next = "" }) => prose(headline, detail, next && `Next: ${next}`)),
    ...(frame.acknowledged ? [lossReport(frame)] : []),
    "",
    gone() ? "Members at the last update:" : "Members:",
    ...frame.of.map(member).sort(),
    ...(events.length ? ["", "Recent events:", ...events] : []),
    "",
    location.href,
  ]
    .join("\n")
    .replaceAll("\u00a0", " ");
}
