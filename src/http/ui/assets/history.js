// A moment of the past, what differs from now, and putting it back.

/** Longer lists are told by their number. */
const ROWS = 200;

/** @type {ViewOf} */
function historyView(box, address) {
  const scope = scopeOf(address, fromAddress);
  const past = new Past(scope);
  let [then, until] = [0, 0];
  const line = timeline(past, move);
  const [begin, list, what] = [el("span"), el("ol", { class: "steps" }), el("section", { "aria-label": "What differs" })];
  put(
    box,
    heading(
      "Go back",
      "Pull the handle to a moment. Below is what has changed since, and you can put it back.",
      el("div", { class: "tools find" }, scopeField(scope, "history", "Key or prefix", "Show")),
    ),
    el("div", { class: "past" }, line.parts, el("div", { class: "ends" }, begin, el("span", "now"))),
    el("div", { class: "between" }, el("section", el("h3", "Changes, newest first"), list), what),
  );

  async function start() {
    await Promise.all([past.start(), loadTimes()]);
    tellBegin();
  }
  function tellBegin() {
    const oldest = past.oldest > 0 ? `revision ${grouped(past.oldest)}: older ones are compacted` : "the first revision";
    put(begin, past.older ? button("Older ones…", () => attempt(more), { class: "link" }) : oldest);
  }
  async function more() {
    const before = past.steps.length;
    await past.more();
    tellBegin();
    const added = past.steps.length - before;
    move(then + added, until + added);
  }
  /** Where something large went lately, the handle stands just before it; else before the last change. */
  async function first() {
    await start();
    const lost = past.massDeletion();
    move(lost ? past.steps.indexOf(lost) : past.steps.length - 1, past.steps.length);
  }

  /**
   * @param {number} from
   * @param {number} to
   */
  function move(from, to) {
    until = Math.max(0, Math.min(past.steps.length, to));
    then = Math.max(0, Math.min(until, from));
    line.move(then, until);
    const offset = Math.max(0, Math.min(then - ROWS / 4, past.steps.length - ROWS));
    put(
      list,
      past.steps
        .slice(offset, offset + ROWS)
        .map((step, i) => stepLine(step, offset + i))
        .reverse(),
    );
    // One comparison at a time: dragging a handle would otherwise queue hundreds of requests.
    const turn = ++asked;
    comparing = comparing.then(() => attempt(() => turn === asked && compare(turn), what));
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
      button(`${deleted === count ? "Deleted" : deleted ? "Changed" : "Wrote"} ${name}`, () => move(i, until)),
      el("small", moment(revision) + (by ? `, by ${by}` : "")),
    );
  }

  // --- What differs between the two moments.

  let [asked, comparing] = [0, Promise.resolve()];
  /** @param {number} turn */
  async function compare(turn) {
    if (!past.steps.length) return put(what, el("h3", "Nothing here has changed in the time that is kept."));
    const next = past.steps[then];
    const hint = el("p", { class: "lead" }, "Drag the handle to the left to see older values.");
    if (!next) return put(what, el("h3", "This is now"), hint);
    if (next.revision <= past.oldest) return put(what, el("h3", "The values before this change have been compacted."));
    // Without a quorum, the member can only compare revisions that it already has.
    const frame = latest();
    const newest = frame && !serves(frame) ? past.steps[past.steps.length - 1].revision : 0;
    const revisions = { from: next.revision - 1, to: until < past.steps.length ? past.steps[until].revision - 1 : newest };
    const rows = /** @type {Difference[]} */ ([]);
    const counts = /** @type {Record<string, number>} */ ({ gone: 0, changed: 0, new: 0 });
    for await (const page of planOf(scope, { ...revisions, preview: ROWS })) {
      if (turn !== asked) return;
      revisions.to = page.to;
      rows.push(...page.rows.slice(0, ROWS - rows.length));
      for (const kind in counts) counts[kind] += page.counts[kind];
    }
    const total = counts.gone + counts.changed + counts.new;
    if (!total) return put(what, el("h3", "No differences"), hint);
    const since = line.nameOfPlace(then).split(",")[0];
    const span = until < past.steps.length ? `Between ${since} and ${line.nameOfPlace(until).split(",")[0]}` : `Since ${since}`;
    const kinds = Object.entries(counts).flatMap(([kind, count]) => (count ? [`${grouped(count)} ${kind}`] : []));
    const revert = () => `${program()} revert ${scope.all ? "--prefix " : ""}--to ${revisions.from} ${quoted(scope.key)}`;
    const label = total === 1 ? "Put it back…" : `Put ${grouped(total)} keys back…`;
    put(
      what,
      el(
        "div",
        { class: "tools" },
        el("h3", { class: "grow" }, `${span}: ${kinds.join(", ")}`),
        until < past.steps.length
          ? button("Compare with now", () => move(then, past.steps.length))
          : changing(label, revert, () => back(rows, total, revisions, since), { class: "first" }),
      ),
      el(
        "div",
        { class: "differences" },
        rows.map((row, i) => details(row, revisions, i < 2 || rows.length < 4)),
        andMore(total),
      ),
    );
  }
  const andMore = (/** @type {number} */ total) =>
    total > ROWS && el("p", { class: "note" }, `and ${grouped(total - ROWS)} more`);
  /**
   * A key that differs; how, once it is opened.
   * @param {Difference} row
   * @param {Revisions} revisions
   * @param {boolean} open
   */
  function details(row, revisions, open) {
    const inner = el("div");
    const show = async () => {
      const reads = [revisions.from, revisions.to].map((revision) => look("past", { revision, key: btoa(row.key) }));
      const [old, fresh] = (await Promise.all(reads)).map(({ pairs }) => pairs[0] && toBytes(pairs[0].value));
      const texts = [old, fresh].map((data) => (data ? textOf(data) : ""));
      const lines = texts.includes(null) ? [old, fresh].map((data) => (data ? hexOf(data.subarray(0, 1024)) : "")) : texts;
      put(inner, diff(String(lines[0]), String(lines[1])));
    };
    const made = el(
      "details",
      { class: "change", ontoggle: () => made.open && !inner.childElementCount && attempt(show, inner) },
      el(
        "summary",
        el("span", { class: `kind ${row.kind}` }, row.kind),
        el("code", shown(row.key)),
        el("span", { class: "note" }, row.mod > 0 && `revision ${grouped(row.mod)}`),
      ),
      inner,
    );
    made.open = open;
    return made;
  }

  // --- Putting back: the past is written as new revisions, if nothing of it changes meanwhile.

  /**
   * @param {Difference[]} rows the first keys of the plan
   * @param {number} total
   * @param {Revisions} revisions
   * @param {string} since
   */
  async function back(rows, total, revisions, since) {
    const boxes = rows.map((row) => {
      const check = el("input", { type: "checkbox", checked: true });
      const will = { new: "will be deleted", changed: "gets its old value", gone: "comes back" }[row.kind];
      return {
        row,
        check,
        line: el("tr", el("td", el("label", check, " ", el("code", shown(row.key)))), el("td", { class: "end" }, will)),
      };
    });
    const how =
      `The old values are written as new revisions, up to ${AT_ONCE} keys at a time, so you can undo this too. ` +
      "Keys that change in the meantime are skipped. Keys whose lease has ended come back without one.";
    const question = el(
      "div",
      el("p", { class: "lead" }, how),
      el(
        "div",
        { class: "scroll" },
        el(
          "table",
          el(
            "tbody",
            boxes.map((one) => one.line),
          ),
        ),
      ),
      andMore(total),
    );
    if (!(await ask(`Put ${counted(total, "key", "keys")} back to how they were at ${since}?`, question, "Put it back")))
      return;
    const unchecked = new Set(boxes.filter(({ check }) => !check.checked).map(({ row }) => row.key));
    const chosen = total - unchecked.size;
    if (!chosen) return;
    const done = { written: 0, kept: 0, revision: 0 };
    const progress = () => `${grouped(done.written)} of ${counted(chosen, "key", "keys")}`;
    try {
      for await (const page of planOf(scope, revisions)) {
        const left = page.rows.filter((row) => !unchecked.has(row.key));
        while (left.length) {
          put(what, el("h3", `Restoring: ${progress()}`));
          await restore(left.splice(0, AT_ONCE), done);
        }
      }
    } catch (error) {
      const again = button("Show what is left", () => move(then, until));
      return put(what, el("h3", `Undo stopped after ${progress()}`), failure(error), again);
    }
    const undoThis = async () => {
      while (past.older && past.steps[0].revision > revisions.to) await past.more();
      move(past.steps.filter((step) => step.revision <= revisions.to).length, past.steps.length);
    };
    await start();
    move(past.steps.length, past.steps.length);
    // What follows stands in place of a comparison.
    asked++;
    const { written, kept } = done;
    const { pairs, count } = await range(scope.key, { end: scope.end, limit: 20 });
    const shownNow = pairTable(pairs, scope.all ? scope.key : "", count);
    put(
      what,
      el(
        "div",
        { class: written && !kept ? "notice good" : "notice" },
        el(
          "b",
          written
            ? `${counted(written, "key", "keys")} restored to revision ${grouped(revisions.from)}.`
            : "Nothing was written.",
        ),
        written > 0 && ` The last write was revision ${grouped(done.revision)}.`,
        kept > 0 && ` Skipped ${counted(kept, "key", "keys")} that changed in the meantime.`,
      ),
      el(
        "div",
        { class: "tools apart" },
        written > 0 && button("Undo this…", () => attempt(undoThis)),
        kept > 0 && button("Look again", () => attempt(first)),
        el("a", { class: "button", href: `#keys/${inAddress(scope.key)}` }, "See them among the keys"),
      ),
      shownNow,
    );
  }

  attempt(first, what);
  addEventListener("resize", line.draw);
  return { leave: () => removeEventListener("resize", line.draw) };
}

/**
 * The field that says what a view is about, and its button.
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
    placeholder: "everything",
    spellcheck: "false",
    onkeydown: (/** @type {KeyboardEvent} */ event) => event.key === "Enter" && open(),
  });
  return [field, button(action, open)];
}
