// Space usage by prefix, and the buttons that help when the quota is nearly full.

/**
 * @typedef {{keys: number, bytes: number, history_bytes: number, complete: boolean,
 *   children: {key: string, keys: number, bytes: number}[]}} Usage
 */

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
      // The finding is useful without the table.
      .catch((error) => isDenied(error) && Object.assign(measured, { size: frame.size }))
      // It reads every key, so a large store is measured less often.
      .finally(() => (measured.after = Date.now() + 2000 + 20 * (Date.now() - begun)));
  }
  return measured.usage;
}

const advisesCompaction = (/** @type {string} */ kind) => kind.startsWith("quota-") || kind === "prefix-quota-low";
/**
 * The latest deletions that a compaction would make permanent, large ones first. Each size is searched on its own, so that
 * none can hide another.
 * @param {Frame} frame
 */
async function loadAtStake({ compacted }) {
  /** @type {Map<number, Deletion>} */
  const found = new Map();
  for (const min of [100, 10, 1]) {
    const { list } = await deletionsOf("", undefined, Math.max(0, compacted), min);
    for (const one of list.slice(0, min > 1 ? 10 : 3)) if (!found.has(one.last)) found.set(one.last, one);
  }
  const all = [...found.values()];
  await Promise.all(all.map((one) => checkUndone(one)));
  return all.filter((one) => !one.undone);
}
/** What `loadAtStake` last found, for which user, and at which revisions. */
const atStake = { list: /** @type {Deletion[]} */ ([]), user: "", revisions: "", after: 0 };
/** @param {Frame} frame */
function deletionsAtStake(frame) {
  const [{ user }, revisions, begun] = [feed, `${frame.compacted} ${frame.revision}`, Date.now()];
  if ((user !== atStake.user || revisions !== atStake.revisions) && begun > atStake.after && !document.hidden) {
    atStake.after = Infinity;
    loadAtStake(frame)
      .then((list) => Object.assign(atStake, { list, user, revisions }))
      // The finding has a general warning of its own.
      .catch(() => {})
      .finally(() => (atStake.after = Date.now() + 2000 + 5 * (Date.now() - begun)));
  }
  return user === atStake.user ? atStake.list : [];
}
/** @param {Deletion[]} list */
function atStakeText(list) {
  const more = list.length > 3 ? [`and ${list.length - 3} more`] : [];
  return list.length > 0 && `Not undone yet: ${[...list.slice(0, 3).map(deletionText), ...more].join("; ")}.`;
}
/** @param {Deletion[]} list */
const undoLinks = (list) =>
  list.map((one) =>
    el(
      "p",
      el("a", { href: undoAddress(one) }, `Undo before you compact: ${deletionText(one)}, at revision ${grouped(one.last)}`),
    ),
  );

function clearAlarmButton() {
  const clear = async () => {
    for (const { id, alarm } of latest()?.alarms.filter((one) => one.alarm === "NOSPACE") ?? []) {
      await call("maintenance/alarm", { action: "DEACTIVATE", memberID: unsigned(id), alarm });
    }
    told("Alarm cleared. Writes are accepted again.");
  };
  return el(
    "div",
    { class: "tools" },
    button("Clear the alarm", () => attempt(clear), { class: "first" }),
  );
}

/**
 * @param {Frame} frame
 * @param {boolean} helps whether a compaction is the next step
 */
function quotaTools(frame, helps) {
  const usage = storeUsage(frame);
  const compact = async () => {
    const current = latest() ?? frame;
    const { revision } = current;
    const lost = await loadAtStake(current);
    const effects = el(
      "div",
      el("p", "Current keys and values are not affected."),
      el(
        "p",
        { class: "lead" },
        "Watchers that are behind must resync. Without --undo-retention, all earlier changes and deletions become permanent.",
      ),
      undoLinks(lost),
    );
    if (!(await confirmChange("Compact old revisions?", effects, "Compact", `${program()} compaction ${revision}`))) return;
    await call("kv/compaction", { revision, physical: true });
    told("Compacted. The space will be freed within a minute.");
  };
  return [
    undoLinks(deletionsAtStake(frame)),
    el(
      "div",
      { class: "tools" },
      button("Compact old revisions…", () => attempt(compact), { class: helps && "first" }),
    ),
    usage && usageTable({ ...usage, children: usage.children.slice(0, 3) }),
  ];
}
