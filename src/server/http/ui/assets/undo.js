// The plan of an undo, and the dialog in which the user reads and edits it. The member makes the same plan as `quorate revert`.

/** How many keys the dialog shows at a time. */
const PLAN_PAGE = 500;

/**
 * All that decides which keys an undo writes. `keys` names the part of `scope` that the user could read at the preview.
 * `deletion` is the last revision of the one deletion to undo, or 0. `missing` restores only deleted keys. `without_lease` also
 * restores keys whose lease is gone. `include_locks` also reverts keys that may belong to a lock or an election.
 * `rest_of` is the first attempt's `to`, if the plan continues one. `takes_back` has the revisions of the undo to take back.
 * `except` has the deselected keys, and `locks` those that were listed as possible locks.
 * @typedef {Revisions & {scope: Scope, keys: Record<string, string>, since: string, deletion: number, missing: boolean,
 *   without_lease: boolean, include_locks: boolean, rest_of: number, takes_back: number[], except: Set<Key>, locks: Key[]}} Plan
 */
/**
 * A key of a plan. Unless it is `reverted`, the other flags say why it is skipped.
 * @typedef {Difference & {reverted: boolean, overtaken: boolean, lock: boolean, lease_gone: boolean}} PlanRow
 */
/**
 * `differing` counts all keys by kind, and `reverted` those that the undo changes. The lists have only the first keys.
 * `requests` counts the delete requests that the plan's deletion joins.
 * @typedef {{to: number, requests: number, differing: Record<string, number>, reverted: Record<string, number>, rows: PlanRow[],
 *   lease_gone: number, lease_gone_rows: PlanRow[], locks: number, lock_rows: PlanRow[]}} Preview
 */

/**
 * @param {Scope} scope
 * @param {Partial<Plan> & {from: number}} choices
 * @returns {Plan}
 */
const planOf = (scope, choices) => ({
  scope,
  keys: keysQuery(scope),
  since: `revision ${grouped(choices.from)}`,
  to: 0,
  deletion: 0,
  missing: false,
  without_lease: false,
  include_locks: false,
  rest_of: 0,
  takes_back: [],
  except: new Set(),
  locks: [],
  ...choices,
});
/** @param {Plan} plan */
function undoQuery({ keys, from, to, deletion, missing, without_lease, include_locks, rest_of }) {
  const all = { ...keys, from, to, deletion, missing, without_lease, include_locks, rest_of };
  return Object.fromEntries(Object.entries(all).map(([name, value]) => [name, String(value)]));
}
/**
 * Sends a plan with all of the user's choices.
 * @param {string} path
 * @param {Plan} plan
 * @param {number} [keys] how many keys the user has confirmed
 */
function postPlan(path, plan, keys = 0) {
  const [except, locks] = [[...plan.except], plan.locks].map((list) => list.map((key) => btoa(key)));
  const body = JSON.stringify({ keys, except, locks, takes_back: plan.takes_back });
  return request(`api/${path}?${new URLSearchParams(undoQuery(plan))}`, { method: "POST", body });
}
/**
 * @param {Plan} plan
 * @param {AbortSignal} signal
 * @returns {Promise<Preview>}
 */
async function previewOf(plan, signal) {
  const preview = await look("undo", undoQuery(plan), signal);
  for (const row of [...preview.rows, ...preview.lease_gone_rows, ...preview.lock_rows]) row.key = atob(row.key);
  return preview;
}
/**
 * Loads all keys of a plan, including the deselected ones.
 * @param {Plan} plan
 * @returns {Promise<{rows: PlanRow[], to: number}>}
 */
async function wholePlan(plan) {
  const rows = [];
  for await (const line of linesOf(await postPlan("plan", { ...plan, except: new Set(), locks: [] }))) {
    const piece = JSON.parse(line);
    if (piece.error !== undefined) throw new Refused(500, piece.error);
    if (piece.to) return { rows, to: piece.to };
    for (const row of piece.rows) rows.push({ ...row, key: atob(row.key) });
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
  const rows = all.slice(0, 5);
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
 * Names the keys whose lease is gone and those that may be locks, and says what the undo does with them.
 * @param {Plan} plan
 * @param {Pick<Preview, "lease_gone" | "lease_gone_rows" | "locks" | "lock_rows">} preview
 */
function leaseNotices(plan, preview) {
  const gone = `${counted(preview.lease_gone, "key", "keys")} whose lease is gone`;
  const locks = `${counted(preview.locks, "key", "keys")} that may belong to a lock or an election`;
  const fate = plan.takes_back.length ? "reverted only if selected" : plan.include_locks ? "reverted" : "skipped";
  return [
    keysNotice(
      plan.without_lease ? `${gone} will never expire.` : `${gone} won't come back.`,
      "A lock that is restored without its lease stays held until you delete it.",
      preview.lease_gone_rows,
      preview.lease_gone,
    ),
    keysNotice(
      `${locks} will be ${fate}.`,
      "Reverting a lock can give it two holders, or return it to a client that has released it.",
      preview.lock_rows,
      preview.locks,
    ),
  ];
}
/**
 * @param {Plan} plan
 * @param {PlanRow[]} rows the whole plan
 */
function planNotices(plan, rows) {
  const overtaken = rows.filter((row) => row.overtaken);
  const [lease_gone_rows, lock_rows] = [rows.filter((row) => row.lease_gone), rows.filter((row) => row.lock)];
  const headline = `${counted(overtaken.length, "key has", "keys have")} changed since, and will be left alone.`;
  return [
    keysNotice(headline, "", overtaken, overtaken.length),
    leaseNotices(plan, { lease_gone: lease_gone_rows.length, lease_gone_rows, locks: lock_rows.length, lock_rows }),
  ];
}

/**
 * @param {Plan} plan
 * @param {PlanRow} row
 */
function effectOf(plan, row) {
  if (row.reverted) return plan.except.has(row.key) ? "will be skipped" : KINDS[row.kind].effect;
  return `skipped: ${row.overtaken ? "changed since" : row.lock ? "may be a lock" : "lease is gone"}`;
}
/**
 * Lists all keys of a plan, a page at a time. The checkboxes edit `plan.except`.
 * @param {Plan} plan
 * @param {PlanRow[]} rows
 * @param {() => void} changed
 */
function planList(plan, rows, changed) {
  const [body, place] = [el("tbody"), el("span", { class: "grow", role: "status" })];
  let [matches, first] = [rows, 0];
  /** @type {string[] | undefined} */
  let names;
  /**
   * @param {PlanRow[]} some
   * @param {boolean} isSelected
   */
  function select(some, isSelected) {
    for (const { key, reverted } of some) if (reverted) plan.except[isSelected ? "delete" : "add"](key);
    changed();
  }
  /** @param {PlanRow} row */
  function line(row) {
    const cell = el("td", { class: "end" }, effectOf(plan, row));
    const onchange = () => {
      select([row], check.checked);
      say(cell, effectOf(plan, row));
    };
    const checked = row.reverted && !plan.except.has(row.key);
    const check = el("input", { type: "checkbox", checked, disabled: !row.reverted, hidden: !writes(), onchange });
    return el("tr", el("td", el("label", check, " ", el("code", shown(row.key)))), cell);
  }
  /** @param {number} at */
  function draw(at) {
    first = at;
    const page = matches.slice(first, first + PLAN_PAGE);
    put(body, page.map(line));
    oneTabStop(body, "input:enabled");
    const part = page.length < matches.length ? `${grouped(first + 1)} to ${grouped(first + page.length)} of ` : "";
    say(place, part + (matches === rows ? counted(rows.length, "key", "keys") : counted(matches.length, "match", "matches")));
    previous.hidden = next.hidden = !part;
    [previous.disabled, next.disabled] = [first === 0, first + PLAN_PAGE >= matches.length];
    list.scrollTop = 0;
  }
  const oninput = () => {
    const wanted = field.value.replace(/\*$/, "").toLowerCase();
    const all = (names ??= rows.map((row) => shown(row.key).toLowerCase()));
    matches = wanted ? rows.filter((_, i) => all[i].includes(wanted)) : rows;
    say(selectAll, wanted ? "Select matches" : "Select all");
    say(selectNone, wanted ? "Deselect matches" : "Deselect all");
    draw(0);
  };
  const selectMatches = (/** @type {boolean} */ isSelected) => () => {
    select(matches, isSelected);
    draw(first);
  };
  const label = "Search these keys";
  const field = el("input", { type: "search", class: "mono grow", placeholder: label, "aria-label": label, oninput });
  const [selectAll, selectNone] = [button("Select all", selectMatches(true)), button("Deselect all", selectMatches(false))];
  const [previous, next] = [button("Previous", () => draw(first - PLAN_PAGE)), button("Next", () => draw(first + PLAN_PAGE))];
  const keys = { class: "scroll plan", tabindex: writes() ? null : 0, role: "group", "aria-label": "Keys" };
  const list = el("div", keys, el("table", body));
  draw(0);
  if (writes()) body.querySelector("input:enabled")?.setAttribute("autofocus", "");
  return [
    rows.length > 1 && el("div", { class: "tools apart" }, field, writes() && [selectAll, selectNone]),
    list,
    rows.length > 1 && el("div", { class: "tools" }, place, previous, next),
  ];
}

/**
 * Shows the whole plan, and asks. Resolves to the number of keys that the user has confirmed, which is 0 after Cancel.
 * @param {Plan} plan
 * @param {PlanRow[]} rows
 * @param {Obstacles} obstacles
 */
async function confirmUndo(plan, rows, obstacles) {
  const chosen = () => rows.filter((row) => row.reverted && !plan.except.has(row.key)).length;
  const title = (count = chosen()) =>
    `Revert ${counted(count, "key", "keys")} to ${count === 1 ? "its" : "their"} state at ${plan.since}?`;
  const changed = () => {
    const heading = question.closest("dialog")?.querySelector("h2");
    if (heading) say(heading, title());
    notice.check();
  };
  const list = el("div");
  const drawList = () => put(list, rows.length > 0 && planList(plan, rows, changed));
  const notice = obstacleNotice(plan, obstacles, () => {
    drawList();
    changed();
  });
  drawList();
  const how = plan.takes_back.length
    ? "These are only the keys that the undo wrote."
    : "The old values are written as new revisions, so you can undo this too.";
  const question = el("div");
  fill(question, [notice.box, list, planNotices(plan, rows)]);
  if (!rows.some((row) => row.reverted)) return ask("Nothing is left to revert", question, null).then(() => 0);
  question.prepend(el("p", { class: "lead" }, `${how} Keys that change in the meantime are skipped.`));
  const flags = prose(
    plan.deletion ? `--deletion ${plan.deletion}` : plan.missing && "--missing",
    plan.without_lease && "--without-lease",
    plan.include_locks && "--include-locks",
    `--to ${plan.from}`,
  );
  const line = `${program()} revert ${keysArguments(plan.scope, flags)}`;
  const answer = confirmChange(title(), question, "Undo changes", line);
  notice.draw();
  return (await answer) ? chosen() : 0;
}
