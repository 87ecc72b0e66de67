// The state of the cluster in words. The headline is the worst thing that is true, followed by the one step that helps.

const FAR_BEHIND = 10_000;
/** A member that has been down for this long may need replacing. */
const LONG_DOWN = 60_000;

/**
 * Something that is true of the cluster. `word` is its effect, `next` what to do first, `steps` and `tools` the rest.
 * @typedef {{level: "good" | "doubt" | "bad", word: string, headline: string, detail?: string, next?: string,
 *   steps?: string[], tools?: () => Child}} Finding
 */

/** @param {State[]} states */
const namesOf = (states) => listed(states.map(({ id }) => nameOf(id)).sort(byName));
/**
 * The members' names and a verb that agrees with them.
 * @param {State[]} states
 * @param {string} one
 * @param {string} many
 */
const subject = (states, one, many) => `${namesOf(states)} ${states.length > 1 ? many : one}`;
/** @param {State} state */
const votes = (state) => voters().some(({ id }) => id === state.id);
/** Learners don't count. */
const votingMembers = () =>
  voters().length < feed.members.length
    ? counted(voters().length, "voter", "voters")
    : counted(voters().length, "member", "members");
/** @param {Frame} frame */
const leaderLine = (frame) =>
  `${nameOf(frame.leader)} ${frame.since ? `has been the leader since ${clock(frame.since, false)}` : "is the leader"} ` +
  `(term ${frame.term}).`;

/**
 * What is wrong with a member, if anything.
 * @param {Frame} frame
 * @param {State} state
 */
function troubleOf(frame, state) {
  if (unheard(frame, state)) return "down";
  if (state.full) return "full";
  if (state.stalled) return "stalled";
  return frame.head - state.same > FAR_BEHIND ? "behind" : null;
}
/** The voters that could keep the cluster going. @param {Frame} frame */
const healthyVoters = (frame) => frame.of.filter((state) => votes(state) && !troubleOf(frame, state));

/**
 * Worst first, and never empty.
 * @param {Frame | undefined} frame
 * @returns {Finding[]}
 */
function findings(frame) {
  if (!frame) return [{ level: "doubt", word: "Connecting", headline: "Checking the cluster…" }];
  if (asking) return [{ level: "doubt", word: "Logged out", headline: "Log in to see the current state." }];
  if (gone()) return [connectionLost(frame)];
  const blockers = [corruption(frame), outOfSpace(frame)].filter((found) => found !== null);
  if (!serves(frame)) return [leaderless(frame), ...blockers];
  const all = [...blockers, ...memberTrouble(frame), ...warnings(frame)];
  const [worst = allWell(frame), ...rest] = all;
  return [{ ...worst, detail: prose(worst.detail ?? false, leaderLine(frame)) }, ...rest];
}

/**
 * @param {Frame} frame
 * @returns {Finding}
 */
function allWell(frame) {
  const n = voters().length;
  const spare = n - majority();
  const recent = feed.samples[feed.samples.length - 1];
  const detail =
    frame.p50 && recent?.p50 && recent.p99 ? `Writes take ${lasted(recent.p50)} (median), ${lasted(recent.p99)} (p99).` : "";
  if (spare > 0) {
    const headline = `All ${votingMembers()} are healthy. You can lose any ${spare === 1 ? "one" : spare}.`;
    return { level: "good", word: "Healthy", headline, detail };
  }
  const headline =
    n === 1
      ? `The only ${feed.members.length > n ? "voter" : "member"} is healthy. If it fails, the cluster stops.`
      : `Both ${feed.members.length > n ? "voters" : "members"} are healthy. If either fails, writes stop.`;
  return { level: "doubt", word: "No redundancy", headline, detail };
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
 * @param {Frame} frame
 * @returns {Finding}
 */
function leaderless(frame) {
  const blocked = /** @type {const} */ ({ level: "bad", word: "Writes are blocked" });
  const most = Math.max(0, ...frame.of.filter(runs).map((state) => votesAround(frame, state)));
  const waited = frame.leaderless ? frame.t - frame.leaderless : 0;
  if (most >= majority()) {
    if (waited < 5000) {
      const detail = "Writes pause until there is one, usually for less than a second.";
      return { level: "doubt", word: "Election", headline: "The members are electing a new leader.", detail };
    }
    return {
      ...blocked,
      headline: `There has been no leader for ${lasted(waited)}.`,
      detail: "A majority is up, but no member can win an election.",
      next: "Check the members' disks and the network between them.",
    };
  }
  const off = frame.of.filter((state) => votes(state) && !runs(state));
  const { dev, me = "" } = feed.hello ?? {};
  const found = {
    ...blocked,
    headline: `No quorum: only ${most} of ${votingMembers()} ${most === 1 ? "is" : "are"} reachable, and ${majority()} are needed.`,
    detail: prose(
      off.length ? `${subject(off, "isn't", "aren't")} responding.` : "The links between the members are cut.",
      "Acknowledged writes are safe, and serializable (possibly stale) reads still work.",
    ),
  };
  if (dev) return found;
  const missing = majority() - most;
  const next =
    `Bring back at least ${counted(missing, "member", "members")}. ` +
    `If ${subject(off, "is", "are")} running, ${nameOf(me)} is cut off: check the other members' pages.`;
  if (waited < LONG_DOWN) return { ...found, next, tools: otherPages };
  return {
    ...found,
    next,
    steps: [
      "Follow these steps only if a majority is gone for good. First, save a snapshot from a surviving member with the command below.",
      "Stop the survivors. Start the one with the highest revision, using --force-new-cluster for that start only.",
      "Add new members to it.",
    ],
    tools: () => [command(`${program()} snapshot save backup.db`), otherPages()],
  };
}

/**
 * @param {Frame} frame
 * @returns {Finding | null}
 */
function corruption(frame) {
  const ids = frame.alarms.filter(({ alarm }) => alarm === "CORRUPT").map(({ id }) => id);
  if (!ids.length) return null;
  const names = listed(ids.filter((id) => !/^0*$/.test(id)).map(nameOf));
  return {
    level: "bad",
    word: "Writes are rejected",
    headline: names ? `The data on ${names} differs from the other members' data.` : "The members' data differs.",
    detail: "The CORRUPT alarm is active.",
    next: "Compare the members' hashes, and trust the ones that match.",
    steps: [
      "Save a snapshot from a member whose hash matches another member's.",
      `Replace ${names || "the members that differ"}: remove the member, empty its data directory, and add it again.`,
      "Clear the alarm.",
    ],
    tools: () => [command(`${program()} endpoint hashkv --cluster -w table`), command(`${program()} alarm disarm`)],
  };
}

/**
 * Members that are down, out of disk space, stalled or far behind.
 * @param {Frame} frame
 * @returns {Finding[]}
 */
function memberTrouble(frame) {
  const having = (/** @type {string} */ trouble) => frame.of.filter((state) => troubleOf(frame, state) === trouble);
  const [down, full, stalled, behind] = ["down", "full", "stalled", "behind"].map(having);
  const healthy = healthyVoters(frame).length;
  const spare = healthy - majority();
  // A member with a full disk keeps working from its reserve when the others need it.
  const blocked = healthy + full.filter(votes).length < majority();
  /** @type {Pick<Finding, "level" | "word">} */
  const effect = blocked
    ? { level: "bad", word: "Writes are blocked" }
    : { level: "doubt", word: spare > 0 ? "Degraded" : "At risk" };
  const count = `${healthy} of ${votingMembers()} ${healthy === 1 ? "is" : "are"} healthy`;
  const margin = blocked
    ? `${count}, and ${majority()} ${majority() === 1 ? "is" : "are"} needed.`
    : spare > 0
      ? `${count}. You can lose ${spare} more.`
      : `${count}. If one more fails, writes stop.`;
  /** @type {Finding[]} */
  const found = [];
  if (full.length) {
    found.push({
      ...effect,
      headline: full.length > 1 ? `The disks on ${namesOf(full)} are full.` : `${namesOf(full)}'s disk is full.`,
      detail: spare > 0 || blocked ? margin : `${count}. If one more fails, writes can stop at any moment.`,
      next: `Free up disk space on ${namesOf(full)}. No restart is needed.`,
    });
  }
  if (stalled.length) {
    const since = Math.min(...stalled.map((state) => state.stalled));
    found.push({
      ...effect,
      headline: `${subject(stalled, "has", "have")} been stalled for ${lasted(frame.t - since)}.`,
      detail: margin,
      next: `Check the logs on ${namesOf(stalled)} for a hung disk, a broken link to the leader, or a snapshot transfer in progress.`,
    });
  }
  if (down.length) found.push({ ...effect, ...membersDown(frame, down, margin, !blocked && !found.length) });
  if (behind.length) {
    const gaining = behind.every((state) => gains(frame, state));
    found.push({
      ...effect,
      headline: `${subject(behind, "is", "are")} far behind${gaining ? ", but catching up" : " and not catching up"}.`,
      detail: margin,
      next: gaining
        ? `Wait until ${subject(behind, "has", "have")} caught up before you restart another member.`
        : `Check the disk and network on ${namesOf(behind)}.`,
    });
  }
  return found;
}
/**
 * @param {Frame} frame
 * @param {State[]} down
 * @param {string} margin
 * @param {boolean} isFirst whether this is the worst trouble, so that the margin is the headline
 * @returns {Omit<Finding, "level" | "word">}
 */
function membersDown(frame, down, margin, isFirst) {
  const quiet = frame.t - Math.min(...down.map(unheardSince));
  const cause = down.every(({ role }) => role === "starting")
    ? `${subject(down, "is", "are")} starting.`
    : `${subject(down, "has", "have")} been unreachable for ${lasted(quiet)}.`;
  const found = isFirst && down.some(votes) ? { headline: margin, detail: cause } : { headline: cause, detail: margin };
  // In `quorate dev` the user did it on purpose.
  if (feed.hello?.dev) return found;
  const urls = feed.members.filter((member) => down.some(({ id }) => id === member.id)).flatMap(({ peer }) => peer);
  const next = `Check that ${subject(down, "is", "are")} running and reachable at ${listed(urls)}.`;
  if (quiet < LONG_DOWN) return { ...found, next };
  return {
    ...found,
    next,
    steps: [
      "A member catches up on its own when it comes back.",
      "If its machine is gone for good, remove the member and add a new one.",
    ],
    tools: () => el("div", { class: "tools" }, linkButton("#members", "Open Members")),
  };
}

/**
 * What doesn't reduce redundancy yet.
 * @param {Frame} frame
 * @returns {Finding[]}
 */
function warnings(frame) {
  // The members of `quorate dev` share one disk with everything else on the machine.
  if (feed.hello?.dev) return [];
  const warning = /** @type {const} */ ({ level: "doubt", word: "Needs attention" });
  const slow = frame.of.filter((state) => state.slow && runs(state));
  const quick = healthyVoters(frame).filter((state) => !state.slow);
  const leader = slow.find(({ id }) => id === frame.leader);
  const found = spaceWarnings(frame).map((one) => /** @type {Finding} */ ({ ...warning, ...one }));
  if (slow.length) {
    const canMove = leader && quick.length >= majority();
    found.push({
      ...warning,
      headline: slow.length > 1 ? `The disks on ${namesOf(slow)} are slow.` : `${namesOf(slow)}'s disk is slow.`,
      detail: prose(
        "The p99 disk sync time stayed above 25 ms for at least 10 s.",
        leader || quick.length < majority()
          ? "That slows down every write."
          : "Writes aren't affected as long as the other members are healthy.",
      ),
      next: canMove ? `Move leadership to ${nameOf(quick[0].id)}.` : `Check what else is using the disk on ${namesOf(slow)}.`,
      tools: canMove ? () => el("div", { class: "tools" }, linkButton("#members", "Open Members")) : undefined,
    });
  }
  return [...found, ...archiveWarnings(frame).map((one) => ({ ...warning, ...one }))];
}

/**
 * Whether a member has come closer to the leader in the last few seconds.
 * @param {Frame} frame
 * @param {State} state
 */
function gains(frame, state) {
  const before = frameAt(frame.t - 10_000);
  const was = before.of.find(({ id }) => id === state.id);
  return was !== undefined && frame.head - state.same < before.head - was.same;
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
