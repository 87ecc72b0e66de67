// What takes up the space, and what to do when the quota or a disk runs out.

/**
 * @typedef {{keys: number, bytes: number, history_bytes: number, complete: boolean,
 *   children: {key: string, keys: number, bytes: number}[]}} Usage
 */

/** The default limit on the size of a request. */
const REQUEST_MAX = 1.5 * 2 ** 20;

/**
 * @param {Key} prefix
 * @returns {Promise<Usage>}
 */
const usageOf = (prefix) => look("usage", { prefix: btoa(prefix) });
/** @param {Usage} usage */
const usageTable = ({ children, bytes: total, complete }) =>
  el(
    "table",
    { class: "some usage", "aria-label": "Space used" },
    el(
      "tbody",
      children.map((child) =>
        el(
          "tr",
          el("td", el("a", { href: `#keys/${inAddress(atob(child.key))}` }, el("code", shown(atob(child.key))))),
          el(
            "td",
            el("span", { class: "left" }, el("b", { style: { width: `${(100 * child.bytes) / Math.max(1, total)}%` } })),
          ),
          el("td", { class: "number note" }, counted(child.keys, "key", "keys")),
          el("td", { class: "number" }, bytes(child.bytes)),
        ),
      ),
      !complete && el("tr", el("td", { class: "note", colspan: 4 }, "There are too many keys to count them all.")),
    ),
  );

/** The usage of the whole store. It is measured only while the quota is tight. */
const measured = { usage: /** @type {Usage | null} */ (null), size: 0, after: 0 };
/** @param {Frame} frame */
function storeUsage(frame) {
  if (frame.size !== measured.size && Date.now() > measured.after && !document.hidden) {
    const begun = Date.now();
    measured.after = Infinity;
    usageOf("")
      .then((usage) => Object.assign(measured, { usage, size: frame.size }))
      // Without it the advice is only less specific.
      .catch((error) => isDenied(error) && Object.assign(measured, { size: frame.size }))
      // It reads every key, so a large store is measured less often.
      .finally(() => (measured.after = Date.now() + 2000 + 20 * (Date.now() - begun)));
  }
  return measured.usage;
}

/**
 * A write that would exceed the quota is rejected, so the size never quite reaches it.
 * @param {Frame} frame
 */
const isQuotaUsedUp = ({ size, quota }) => quota > 0 && quota - size < Math.max(quota / 20, Math.min(REQUEST_MAX, quota / 5));

/**
 * @param {Frame} frame
 * @returns {Finding | null}
 */
function outOfSpace(frame) {
  const raised = frame.alarms.filter(({ alarm }) => alarm === "NOSPACE");
  if (!raised.length) return null;
  const rejected = /** @type {const} */ ({ level: "bad", word: "Writes are rejected" });
  const detail = "Reads and deletes still work, and no data is lost.";
  if (isQuotaUsedUp(frame)) {
    const advice = quotaAdvice(frame);
    return {
      ...rejected,
      ...advice,
      headline: `The ${bytes(frame.quota)} quota is used up.`,
      detail: prose(detail, advice.detail ?? false),
      steps: [...(advice.steps ?? []), "Once there is enough space, this page will offer to clear the alarm."],
    };
  }
  const full = frame.of.filter((state) => state.full && runs(state));
  if (frame.of.filter((state) => votes(state) && runs(state) && !state.full).length < majority() && full.length) {
    const next = `Free up disk space on ${namesOf(full)}, then clear the alarm.`;
    return { ...rejected, headline: "The cluster is out of disk space.", detail, next };
  }
  const clear = async () => {
    for (const { id, alarm } of latest()?.alarms.filter((one) => one.alarm === "NOSPACE") ?? []) {
      await call("maintenance/alarm", { action: "DEACTIVATE", memberID: unsigned(id), alarm });
    }
    told("Alarm cleared. Writes are accepted again.");
  };
  return {
    ...rejected,
    headline: "There is space again, but the NOSPACE alarm is still active.",
    detail,
    next: "Clear the alarm to allow writes. You don't need to defragment.",
    tools: () =>
      writes()
        ? el(
            "div",
            { class: "tools" },
            button("Clear the alarm", () => attempt(clear), { class: "first" }),
          )
        : command(`${program()} alarm disarm`),
  };
}

/**
 * @param {Frame} frame
 * @returns {Pick<Finding, "detail" | "next" | "steps" | "tools">}
 */
function quotaAdvice(frame) {
  const usage = storeUsage(frame);
  const old = usage && Math.min(100, Math.round((100 * usage.history_bytes) / frame.size));
  const helps = old === null || old >= 20;
  const compact = async () => {
    const revision = (latest() ?? frame).revision;
    const effects = el(
      "div",
      el("p", "Current keys and values are not affected."),
      el(
        "p",
        { class: "lead" },
        "Watchers that are behind must resync. Without --undo-retention, you can no longer undo earlier changes.",
      ),
    );
    if (!(await confirmChange("Compact old revisions?", effects, "Compact", `${program()} compaction ${revision}`))) return;
    await call("kv/compaction", { revision, physical: true });
    told("Compacted. The space will be freed within a minute.");
  };
  const raise = "raise --quota-backend-bytes on every member";
  return {
    detail: old === null ? "" : `Old revisions take up ${old}% of the space.`,
    next: helps ? "Compact old revisions." : `Delete keys that you don't need and then compact, or ${raise}.`,
    steps: helps ? [`If that isn't enough, delete keys and compact again, or ${raise}.`] : [],
    tools: () => [
      el(
        "div",
        { class: "tools" },
        button("Compact old revisions…", () => attempt(compact), { class: helps && "first" }),
      ),
      usage && usageTable({ ...usage, children: usage.children.slice(0, 3) }),
    ],
  };
}

/**
 * Space that is about to run out.
 * @param {Frame} frame
 * @returns {Omit<Finding, "level" | "word">[]}
 */
function spaceWarnings(frame) {
  const found = [];
  if (frame.quota > 0 && frame.size > 0.9 * frame.quota && !frame.alarms.some(({ alarm }) => alarm === "NOSPACE")) {
    const headline = `${Math.floor((100 * frame.size) / frame.quota)}% of the ${bytes(frame.quota)} quota is used.`;
    found.push({ headline, ...quotaAdvice(frame) });
  }
  const growth = Math.min(1e9, frame.quota > 0 ? frame.quota - frame.size : Infinity);
  const low = frame.of.filter((state) => runs(state) && !state.full && state.free && state.free < growth);
  if (low.length) {
    found.push({
      headline: `${subject(low, "is", "are")} running out of disk space.`,
      detail: `Only ${bytes(Math.min(...low.map(({ free }) => Number(free))))} is free.`,
      next: `Free up disk space on ${namesOf(low)}.`,
    });
  }
  return found;
}
