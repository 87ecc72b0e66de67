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
  return [
    el(
      "div",
      { class: "tools" },
      button("Compact old revisions…", () => attempt(compact), { class: helps && "first" }),
    ),
    usage && usageTable({ ...usage, children: usage.children.slice(0, 3) }),
  ];
}
