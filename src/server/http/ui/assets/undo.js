// An undo: its preview, its question and its result. The member runs it, with the same plan as `quorate revert`.

/** The most keys that the question lists, on request. */
const LISTED_MAX = 10_000;

/**
 * `deletion` is the last revision of the one deletion to undo, or 0.
 * `missing` restores only deleted keys. `without_lease` also restores keys whose lease is gone.
 * `include_locks` also reverts keys that may belong to a lock or an election.
 * @typedef {Revisions & {deletion: number, missing: boolean, without_lease: boolean, include_locks: boolean}} Plan
 */
/**
 * `differing` counts all keys by kind, and `reverted` those that the undo changes. The lists have only the first keys.
 * @typedef {{to: number, differing: Record<string, number>, reverted: Record<string, number>, rows: Difference[],
 *   lease_gone: number, lease_gone_rows: Difference[], locks: number, lock_rows: Difference[]}} Preview
 */
/**
 * @typedef {{written: number, revision: number, without_lease: number, overtaken: number, too_large: number, to_check: string[],
 *   checked: {complete: boolean, differing: number, missing: number, lease_gone: number, locks: number, deselected: number,
 *   earlier: {keys: number, from: number} | null}}} Undone
 */
/**
 * @param {Scope} scope
 * @param {Plan} plan
 */
const undoQuery = (scope, plan) =>
  Object.fromEntries(Object.entries({ ...keysQuery(scope), ...plan }).map(([name, value]) => [name, String(value)]));
/**
 * @param {Scope} scope
 * @param {Plan} plan
 * @param {AbortSignal} [signal]
 * @param {number} [rows] how many keys to list; 0 is the member's default
 * @returns {Promise<Preview>}
 */
async function previewOf(scope, plan, signal, rows = 0) {
  const preview = await look("undo", { ...undoQuery(scope, plan), rows }, signal);
  for (const row of [...preview.rows, ...preview.lease_gone_rows, ...preview.lock_rows]) row.key = atob(row.key);
  return preview;
}
/**
 * Asks the member to run an undo and check the result.
 * @param {Scope} scope
 * @param {Plan} plan
 * @param {{keys: number, except: Key[]}} confirmed how many keys were announced, and which were deselected
 * @param {(written: number) => void} progress
 * @returns {Promise<Undone>}
 */
async function undo(scope, plan, { keys, except }, progress) {
  const body = JSON.stringify({ keys, except: except.map((key) => btoa(key)) });
  const response = await request(`api/undo?${new URLSearchParams(undoQuery(scope, plan))}`, { method: "POST", body });
  for await (const line of linesOf(response)) {
    const report = JSON.parse(line);
    progress(report.written);
    if (report.error !== undefined) throw new Refused(500, report.error);
    if (report.checked) return report;
  }
  throw new Error("the connection to the member was lost");
}

/** How a key differs, and what an undo does to it. @type {Record<string, {name: string, verb: string, effect: string}>} */
const KINDS = {
  gone: { name: "deleted", verb: "restore", effect: "will be restored" },
  changed: { name: "changed", verb: "overwrite", effect: "will be overwritten" },
  new: { name: "created", verb: "delete", effect: "will be deleted" },
};

const totalOf = (/** @type {Record<string, number>} */ counts) => counts.gone + counts.changed + counts.new;
const andMore = (/** @type {number} */ count) => count > 0 && el("p", { class: "note" }, `and ${grouped(count)} more`);

/**
 * @param {string} headline
 * @param {string} reason
 * @param {Difference[]} all
 * @param {number} count
 */
function keysNotice(headline, reason, all, count) {
  if (!count) return null;
  const rows = all.slice(0, 20);
  return el(
    "div",
    { class: "notice" },
    el("b", headline),
    ` ${reason}`,
    rows.map((row) => el("div", el("code", shown(row.key)))),
    andMore(count - rows.length),
  );
}
/**
 * Lists the keys whose lease is gone and those that may be locks, and says what the undo does with them.
 * @param {Plan} plan
 * @param {Preview} preview
 */
function leaseNotices(plan, preview) {
  const gone = `${counted(preview.lease_gone, "key", "keys")} whose lease is gone`;
  const locks = `${counted(preview.locks, "key", "keys")} that may belong to a lock or an election`;
  return [
    keysNotice(
      plan.without_lease ? `${gone} will never expire.` : `${gone} won't come back.`,
      "A lock that is restored without its lease stays held until you delete it.",
      preview.lease_gone_rows,
      preview.lease_gone,
    ),
    keysNotice(
      `${locks} will be ${plan.include_locks ? "reverted" : "skipped"}.`,
      "Reverting a lock can give it two holders, or return it to a client that has released it.",
      preview.lock_rows,
      preview.locks,
    ),
  ];
}
/**
 * The result of an undo. It is green only if all announced keys were written, and no key differs unexpectedly.
 * @param {Scope} scope
 * @param {Plan} plan
 * @param {Undone} done
 */
function undoneNotice(scope, plan, { written, checked, ...done }) {
  const { earlier } = checked;
  const keys = (/** @type {number} */ count) => counted(count, "key", "keys");
  const missing = `${counted(checked.missing, "key is", "keys are")} still missing.`;
  const differing = `${counted(checked.differing, "key still differs", "keys still differ")} from revision ${grouped(plan.from)}.`;
  const leased = done.to_check.slice(0, 20).map((key) => shown(key));
  const check = `Restored ${keys(done.to_check.length)} with a lease, such as ${leased.join(", ")}. Delete any that is a released lock.`;
  return el(
    "div",
    { class: checked.complete && checked.differing === checked.deselected && !earlier ? "notice good" : "notice" },
    el("b", written ? `${keys(written)} reverted to revision ${grouped(plan.from)}.` : "Nothing was written."),
    " ",
    prose(
      written > 0 && `The last write was revision ${grouped(done.revision)}.`,
      done.overtaken > 0 && `Skipped ${keys(done.overtaken)} that changed in the meantime.`,
      done.too_large > 0 && `Skipped ${keys(done.too_large)} that would exceed the request size limit.`,
      checked.lease_gone > 0 && `Skipped ${keys(checked.lease_gone)} whose lease is gone.`,
      checked.locks > 0 && `Skipped ${keys(checked.locks)} that may belong to a lock or an election.`,
      done.without_lease > 0 && `Restored ${keys(done.without_lease)} without a lease.`,
      leased.length > 0 && check,
      checked.differing > checked.missing && differing,
      checked.missing > 0 && missing,
      !checked.differing &&
        !earlier &&
        (plan.deletion
          ? "The deletion is undone."
          : plan.missing
            ? "No keys are missing now."
            : "All keys match that revision now."),
    ),
    earlier && [
      ` ${counted(earlier.keys, "key is", "keys are")} still missing because of an earlier mass deletion. `,
      el("a", { href: momentAddress(scope, earlier.from) }, "Review and undo"),
    ],
  );
}

/**
 * Asks before an undo. Resolves to the keys that the user has deselected, or to null if the undo shouldn't run.
 * @param {Scope} scope
 * @param {Plan} plan
 * @param {Preview} preview
 * @param {string} since
 */
async function confirmUndo(scope, plan, preview, since) {
  const total = totalOf(preview.reverted);
  /** @type {Set<Key>} */
  const except = new Set();
  const [body, rest] = [el("tbody"), el("div")];
  /** @param {Difference[]} rows */
  function list(rows) {
    const line = (/** @type {Difference} */ { key, kind }, /** @type {number} */ i) => {
      const effect = () => (except.has(key) ? "will be skipped" : KINDS[kind].effect);
      const cell = el("td", { class: "end" }, effect());
      const check = el("input", {
        type: "checkbox",
        checked: !except.has(key),
        hidden: !writes(),
        autofocus: i === 0 && writes(),
        onchange: () => {
          if (!except.delete(key)) except.add(key);
          say(cell, effect());
        },
      });
      return el("tr", el("td", el("label", check, " ", el("code", shown(key)))), cell);
    };
    put(body, rows.map(line));
    oneTabStop(body, "input");
    const listMore = async () => list((await previewOf(scope, plan, undefined, LISTED_MAX)).rows);
    const more = button(`and ${grouped(total - rows.length)} more`, () => attempt(listMore, rest), { class: "link note" });
    put(rest, total > rows.length && rows.length < LISTED_MAX ? more : andMore(total - rows.length));
  }
  list(preview.rows);
  const how =
    "The old values are written as new revisions, so you can undo this too. Keys that change in the meantime are skipped.";
  const question = el(
    "div",
    el("p", { class: "lead" }, how),
    el("div", { class: "scroll plan", tabindex: writes() ? null : 0, role: "group", "aria-label": "Keys" }, el("table", body)),
    rest,
    leaseNotices(plan, preview),
  );
  const flags = prose(
    plan.deletion ? `--deletion ${plan.deletion}` : plan.missing && "--missing",
    plan.without_lease && "--without-lease",
    plan.include_locks && "--include-locks",
    `--to ${plan.from}`,
  );
  const title = `Revert ${counted(total, "key", "keys")} to ${total === 1 ? "its" : "their"} state at ${since}?`;
  return (await confirmChange(title, question, "Undo changes", `${program()} revert ${keysArguments(scope, flags)}`))
    ? [...except]
    : null;
}
