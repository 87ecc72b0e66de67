// The History view: choose a point in the past, see the changes since then, and undo them.

/** Longer lists are cut off, with a count of the rest. */
const ROWS = 200;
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
      checked.differing > checked.missing && differing,
      checked.missing > 0 && missing,
      !checked.differing && !earlier && (plan.missing ? "No keys are missing now." : "All keys match that revision now."),
    ),
    earlier && [
      ` ${counted(earlier.keys, "key is", "keys are")} still missing because of an earlier mass deletion. `,
      el("a", { href: momentAddress(scope, earlier.from) }, "Review and undo"),
    ],
  );
}

/** @type {ViewOf} */
function historyView(box, address) {
  const [, path, linked] = /^(.*?)(?:@(\d+))?$/s.exec(address) ?? [];
  const scope = scopeOf(path, fromAddress);
  const past = new Past(scope);
  let [then, until, missingOnly, withoutLease, includeLocks] = [0, 0, false, false, false];
  const line = timeline(past, choose);
  const [begin, list, what] = [el("span"), el("ol", { class: "steps" }), el("section", { "aria-label": "Differences" })];
  const notices = el("div");
  const search = new AbortController();
  put(what, el("p", { class: "note" }, "Loading…"));
  put(
    box,
    heading(
      "History",
      "Drag the handle to a point in time to see what has changed since then, and to undo it.",
      el("div", { class: "tools find" }, scopeField(scope, "history", "Key or prefix", "Show")),
    ),
    el("div", { class: "past" }, line.parts, el("div", { class: "ends" }, begin, el("span", "now"))),
    el("div", { class: "between" }, el("section", notices, el("h3", "Changes, newest first"), list), what),
  );

  async function start() {
    await Promise.all([past.start(), loadTimes()]);
    tellBegin();
  }
  function tellBegin() {
    const oldest =
      past.oldest > 0 ? `history before revision ${grouped(past.oldest)} has been compacted` : "the first revision";
    put(begin, past.older ? button("Load older changes", () => attempt(more), { class: "link" }) : oldest);
  }
  async function more() {
    const before = past.steps.length;
    await past.more();
    tellBegin();
    const added = past.steps.length - before;
    move(then + added, until + added);
  }
  /** Opens at the linked revision, or else just before a recent deletion, or else before the last change. */
  async function first() {
    const [deletions] = await Promise.all([scope.all ? deletionsIfKnown(scope.key, search.signal) : [], start()]);
    const placeAt = (/** @type {number} */ revision) => {
      const deletion = deletions.find((one) => one.revision === revision + 1);
      // Running clients have probably written fresh values since, and those should stay.
      missingOnly = deletion !== undefined;
      return past.placeAt(revision, deletion);
    };
    const offer = (/** @type {Deletion} */ deletion) =>
      el(
        "li",
        button(deletionText(deletion), () => choose(placeAt(deletion.revision - 1), Infinity)),
        el("small", moment(deletion.revision)),
      );
    put(
      notices,
      deletions.length > 0 && [el("h3", "Mass deletions"), el("ol", { class: "steps mass" }, deletions.slice(0, 5).map(offer))],
    );
    const lost = deletions.find(isRecent) ?? (linked ? undefined : await past.smallDeletion(search.signal));
    const revision = linked ? Number(linked) : lost && lost.revision - 1;
    const isCompacted = linked !== undefined && Number(linked) < past.oldest;
    move(isCompacted ? Infinity : revision === undefined ? past.steps.length - 1 : placeAt(revision), Infinity);
    if (isCompacted) {
      asked++;
      const oldest = el("p", { class: "lead" }, `The oldest available revision is ${grouped(past.oldest)}.`);
      put(what, el("h3", `Revision ${grouped(Number(linked))} has been compacted.`), oldest);
    }
    tellBegin();
  }
  /**
   * Moves the handles at the user's request, and keeps the address in step so that it can be shared.
   * @param {number} from
   * @param {number} to
   */
  function choose(from, to) {
    move(from, to);
    const next = past.steps[then];
    const address = next ? momentAddress(scope, next.revision - 1) : `#history/${scope.address}`;
    // Browsers limit how often a page may change its address.
    clearTimeout(linking);
    linking = setTimeout(() => history.replaceState(null, "", address), 200);
  }
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let linking;

  /**
   * @param {number} from
   * @param {number} to
   */
  function move(from, to) {
    until = Math.max(0, Math.min(past.steps.length, to));
    then = Math.max(0, Math.min(until, from));
    line.move(then, until);
    const offset = Math.max(0, Math.min(then - ROWS / 4, past.steps.length - ROWS));
    const hadFocus = list.contains(document.activeElement);
    put(
      list,
      past.steps
        .slice(offset, offset + ROWS)
        .map((step, i) => stepLine(step, offset + i))
        .reverse(),
    );
    const current = Math.max(0, list.childElementCount - 1 - (then - offset));
    oneTabStop(list, "button", current);
    if (hadFocus) list.querySelectorAll("button")[current]?.focus({ preventScroll: true });
    // One comparison at a time: dragging a handle would otherwise queue hundreds of requests.
    const turn = ++asked;
    comparing = comparing.then(() => attempt(() => turn === asked && !past.closed && compare(turn), what));
  }
  /**
   * @param {Step} step
   * @param {number} i
   */
  function stepLine({ revision, key, by, count, deleted }, i) {
    const folder = scope.key.slice(0, scope.key.lastIndexOf("/") + 1);
    const name = count === 1 ? shown(key.slice(folder.length)) : counted(count, "key", "keys");
    return el(
      "li",
      { class: i >= then && i < until && "undone", "aria-current": i === then ? "step" : null },
      button(
        count ? `${deleted === count ? "Deleted" : deleted ? "Changed" : "Wrote"} ${name}` : "More changes (not listed)",
        () => choose(i, until),
      ),
      el("small", moment(revision) + (by ? `, by ${by}` : "")),
    );
  }

  // --- The differences between the two revisions.

  let [asked, comparing] = [0, Promise.resolve()];
  /** @param {number} turn */
  async function compare(turn) {
    if (!past.steps.length) return put(what, el("h3", "No changes found in the history."));
    const next = past.steps[then];
    const hint = el("p", { class: "lead" }, "Drag the handle to the left to see older values.");
    if (!next) return put(what, el("h3", "This is the current state"), hint);
    if (next.revision <= past.oldest) return put(what, el("h3", "The values before this change have been compacted."));
    // Without a quorum, the member can only compare revisions that it already has.
    const frame = latest();
    const newest = frame && !serves(frame) ? past.steps[past.steps.length - 1].revision : 0;
    const revisions = { from: next.revision - 1, to: until < past.steps.length ? past.steps[until].revision - 1 : newest };
    // The button that is drawn below must do what it says, even after a checkbox has changed.
    const plan = { ...revisions, missing: missingOnly, without_lease: withoutLease, include_locks: includeLocks };
    const preview = await previewOf(scope, plan, search.signal);
    if (turn !== asked) return;
    revisions.to = plan.to = preview.to;
    const { rows, differing: counts } = preview;
    const all = totalOf(counts);
    if (!all) return put(what, el("h3", "No differences"), hint);
    const since = line.nameOfPlace(then).split(", ")[0];
    const span =
      until < past.steps.length ? `Between ${since} and ${line.nameOfPlace(until).split(", ")[0]}` : `Since ${since}`;
    const kinds = Object.entries(KINDS).flatMap(([kind, { name }]) =>
      counts[kind] ? [`${grouped(counts[kind])} ${name}`] : [],
    );
    const total = totalOf(preview.reverted);
    const effects = Object.keys(KINDS).filter((kind) => preview.reverted[kind]);
    const actions = listed(effects.map((kind) => `${KINDS[kind].verb} ${counted(preview.reverted[kind], "key", "keys")}`));
    /**
     * @param {string} label
     * @param {boolean} checked
     * @param {(checked: boolean) => unknown} set
     */
    const choice = (label, checked, set) => {
      const onchange = () => {
        set(!checked);
        move(then, until);
      };
      return el("label", el("input", { type: "checkbox", checked, onchange }), ` ${label}`);
    };
    const link = new URL(momentAddress(scope, revisions.from), location.href).href;
    put(
      what,
      el("h3", `${span}: ${kinds.join(", ")}`),
      el(
        "div",
        { class: "tools apart" },
        until < past.steps.length
          ? button("Compare with now", () => move(then, past.steps.length))
          : [
              total > 0 &&
                button(`${capital(actions)}…`, () => attempt(() => back(plan, preview, since)), {
                  class: "first wraps",
                }),
              (plan.missing || counts.gone > 0) &&
                counts.gone < all &&
                choice("Only restore deleted keys", plan.missing, (on) => (missingOnly = on)),
              preview.lease_gone > 0 &&
                choice("Also restore keys whose lease is gone", plan.without_lease, (on) => (withoutLease = on)),
              (plan.include_locks || preview.locks > 0) &&
                choice("Also revert locks and elections", plan.include_locks, (on) => (includeLocks = on)),
            ],
        el("span", { class: "grow" }),
        button("Copy link", () => copyText(link)),
      ),
      leaseNotices(plan, preview),
      el(
        "div",
        { class: "differences" },
        rows.map((row, i) => details(row, revisions, i < 2 || rows.length < 4)),
        andMore(total - rows.length),
      ),
    );
    oneTabStop(what, "summary");
  }
  /**
   * A key that differs. Opening it loads and shows the change.
   * @param {Difference} row
   * @param {Revisions} revisions
   * @param {boolean} open
   */
  function details(row, revisions, open) {
    const inner = el("div");
    const show = async () => {
      const reads = [revisions.from, revisions.to].map((revision) => look("past", { revision, key: btoa(row.key) }));
      const versions = (await Promise.all(reads)).map(({ pairs }) => pairs[0]);
      const [old, fresh] = versions.map((pair) => pair && toBytes(pair.value));
      const texts = [old, fresh].map((data) => (data ? textOf(data) : ""));
      const lines = texts.includes(null) ? [old, fresh].map((data) => (data ? hexOf(data.subarray(0, 1024)) : "")) : texts;
      const [before, after] = versions;
      if (before && after && before.value === after.value)
        put(inner, el("p", { class: "note" }, "Only the lease has changed."));
      else put(inner, diff(String(lines[0]), String(lines[1])));
    };
    const made = el(
      "details",
      { class: "change", ontoggle: () => made.open && !inner.childElementCount && attempt(show, inner) },
      el(
        "summary",
        el("span", { class: `kind ${row.kind}` }, KINDS[row.kind].name),
        el("code", shown(row.key)),
        el("span", { class: "note" }, row.mod > 0 && `revision ${grouped(row.mod)}`),
      ),
      inner,
    );
    made.open = open;
    return made;
  }

  // --- The undo, which writes the old values as new revisions.

  /**
   * @param {Plan} plan
   * @param {Preview} preview
   * @param {string} since
   */
  async function back(plan, preview, since) {
    const [rows, total] = [preview.rows, totalOf(preview.reverted)];
    const boxes = rows.map((row, i) => {
      const check = el("input", { type: "checkbox", checked: true, hidden: !writes(), autofocus: i === 0 && writes() });
      const will = KINDS[row.kind].effect;
      return {
        row,
        check,
        line: el("tr", el("td", el("label", check, " ", el("code", shown(row.key)))), el("td", { class: "end" }, will)),
      };
    });
    const how =
      "The old values are written as new revisions, so you can undo this too. Keys that change in the meantime are skipped.";
    const question = el(
      "div",
      el("p", { class: "lead" }, how),
      el(
        "div",
        { class: "scroll plan", tabindex: writes() ? null : 0, role: "group", "aria-label": "Keys" },
        el(
          "table",
          el(
            "tbody",
            boxes.map((one) => one.line),
          ),
        ),
      ),
      andMore(total - rows.length),
      leaseNotices(plan, preview),
    );
    oneTabStop(question, "input");
    const flags = prose(
      scope.all && "--prefix",
      plan.missing && "--missing",
      plan.without_lease && "--without-lease",
      plan.include_locks && "--include-locks",
      `--to ${plan.from}`,
    );
    const title = `Revert ${counted(total, "key", "keys")} to ${total === 1 ? "its" : "their"} state at ${since}?`;
    if (!(await confirmChange(title, question, "Undo changes", `${program()} revert ${flags} ${keyArgument(scope.key)}`)))
      return;
    const except = boxes.filter(({ check }) => !check.checked).map(({ row }) => row.key);
    const chosen = total - except.length;
    if (!chosen) return;
    let written = 0;
    const progress = () => `${grouped(written)} of ${counted(chosen, "key", "keys")}`;
    const advance = (/** @type {number} */ count) => {
      written = count;
      put(what, el("h3", `Reverting: ${progress()}`));
    };
    // A comparison that is still loading must not replace the progress.
    asked++;
    advance(0);
    let done;
    try {
      done = await undo(scope, plan, { keys: chosen, except }, advance);
    } catch (error) {
      if (past.closed) return told(`Undo stopped after ${progress()}. ${reasonOf(error)}`);
      const again = button("Show what is left", () => move(then, until));
      return put(what, el("h3", `Undo stopped after ${progress()}`), failure(error), again);
    }
    const undoThis = () => {
      missingOnly = false;
      choose(past.placeAt(plan.to), Infinity);
    };
    if (past.closed) return told(undoneNotice(scope, plan, done).textContent);
    await start();
    move(past.steps.length, past.steps.length);
    // Discard any pending comparison, so that it can't replace this result.
    asked++;
    const { pairs, count } = await range(scope.key, { end: scope.end, limit: 20 });
    const shownNow = pairTable(pairs, scope.all ? scope.key : "", count);
    put(
      what,
      undoneNotice(scope, plan, done),
      el(
        "div",
        { class: "tools apart" },
        written > 0 && button("Undo this…", () => attempt(undoThis)),
        (!done.checked.complete || done.checked.differing > 0) && button("Compare again", () => attempt(first)),
        linkButton(`#keys/${inAddress(scope.key)}`, "Open in Keys"),
      ),
      shownNow,
    );
  }

  attempt(first, what);
  addEventListener("resize", line.draw);
  return {
    leave() {
      past.closed = true;
      search.abort();
      asked++;
      clearTimeout(linking);
      removeEventListener("resize", line.draw);
    },
  };
}

/**
 * The input field for a view's key or prefix, and its button.
 * @param {Scope} scope
 * @param {string} view
 * @param {string} label
 * @param {string} action
 */
function scopeField(scope, view, label, action) {
  const open = () => {
    location.hash = `${view}/${scopeOf(field.value, typed).address}`;
  };
  const field = el("input", {
    type: "text",
    class: "mono grow",
    "aria-label": label,
    value: scope.text,
    placeholder: "All keys",
    spellcheck: "false",
    onkeydown: (/** @type {KeyboardEvent} */ event) => event.key === "Enter" && open(),
  });
  return [field, button(action, open)];
}
