// The History view: choose a point in the past, see the changes since then, and undo them.

/** Longer lists are cut off, with a count of the rest. */
const ROWS = 200;

/** @type {ViewOf} */
function historyView(box, address) {
  const [, path, linked, linkedLast] = /^(.*?)(?:@(\d+)(?:\.\.(\d+))?)?$/s.exec(address) ?? [];
  const scope = scopeOf(path, fromAddress);
  const past = new Past(scope);
  let [then, until, missingOnly, withoutLease, includeLocks] = [0, 0, false, false, false];
  /** The last revision of the deletion that the handle is at, or 0, and whether the undo is limited to its keys. */
  let [deletion, deletionOnly] = [0, true];
  /** The mass deletions, and the smaller deletion that the view opened at. @type {Deletion[][]} */
  let [deletions, smaller] = [[], []];
  const line = timeline(past, choose);
  const [begin, list, what] = [el("span"), el("ol", { class: "steps" }), el("section", { "aria-label": "Differences" })];
  const [notices, part] = [el("div"), el("div")];
  const search = new AbortController();
  put(what, el("p", { class: "note" }, "Loading…"));
  put(
    box,
    heading(
      "History",
      "Drag the handle to a point in time to see what has changed since then, and to undo it. A prefix ends in / or *.",
      el("div", { class: "tools find" }, scopeField(scope, "history", "Key or prefix", "Show")),
    ),
    part,
    el("div", { class: "past" }, line.parts, el("div", { class: "ends" }, begin, el("span", "now"))),
    el("div", { class: "between" }, el("section", notices, el("h3", "Changes, newest first"), list), what),
  );

  async function start() {
    await loadGrants();
    put(part, partNotice(scope));
    [deletions] = await Promise.all([scope.all ? deletionsIfKnown(scope.key, search.signal) : [], past.start(), loadTimes()]);
    const offer = (/** @type {Deletion} */ one) =>
      el(
        "li",
        { class: one.undone && "over" },
        button(deletionText(one), () => chooseDeletion(one)),
        el("small", moment(one.revision)),
        one.undone && el("small", UNDONE),
      );
    put(notices, deletions.length > 0 && [el("h3", "Mass deletions"), el("ol", { class: "steps mass" }, deletions.map(offer))]);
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
    await start();
    if (past.closed) return;
    // A name without any history is more likely the start of other keys.
    if (
      !scope.all &&
      !past.steps.length &&
      !linked &&
      grantedParts("read", scopeOfPrefix(scope.key)).some((part) => !isOneKey(part))
    )
      return location.replace(`#history/${addressOf(scopeOfPrefix(scope.key))}`);
    const lost = linked
      ? deletions.find((one) => one.revision === Number(linked) + 1)
      : (deletions.find((one) => isRecent(one) && !one.undone) ?? (await past.smallDeletion(search.signal)));
    smaller = lost ? [lost] : [];
    [deletion, deletionOnly] = [Number(linkedLast ?? lost?.last ?? 0), true];
    const revision = linked ? Number(linked) : lost && lost.revision - 1;
    const isCompacted = linked !== undefined && Number(linked) < past.oldest;
    move(isCompacted ? Infinity : revision === undefined ? past.steps.length - 1 : past.placeAt(revision, lost), Infinity);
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
   * @param {number} [last] the last revision of the deletion to undo
   */
  function choose(from, to, last = 0) {
    [deletion, deletionOnly] = [last, true];
    move(from, to);
    const next = past.steps[then];
    const address = next ? addressAt(next.revision - 1) : `#history/${scope.address}`;
    // Browsers limit how often a page may change its address.
    clearTimeout(linking);
    linking = setTimeout(() => setAddress(address), 200);
  }
  /** @param {Deletion} one */
  function chooseDeletion(one) {
    choose(past.placeAt(one.revision - 1, one), Infinity, one.last);
    reveal();
  }
  /** On a narrow screen, the lists are below the differences. */
  function reveal() {
    if (what.offsetTop < notices.offsetTop) what.scrollIntoView();
  }
  /**
   * The smallest group of requests that has the chosen deletion and others.
   * @param {Step} step the deletion's first
   */
  function joinable({ revision, by }) {
    const groups = [...deletions, ...smaller].flatMap((one) => (one.burst ? [one, one.burst] : [one]));
    const wider = groups.filter(
      (one) =>
        one.by === by && one.revision <= revision && deletion <= one.last && one.last - one.revision > deletion - revision,
    );
    return wider.sort((a, b) => a.requests - b.requests).at(0);
  }
  const addressAt = (/** @type {number} */ from) =>
    momentAddress(scope, from) + (deletion && deletionOnly ? `..${deletion}` : "");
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
      {
        class: i >= then && i < until && !(deletion && deletionOnly && revision > deletion) && "undone",
        "aria-current": i === then ? "step" : null,
      },
      button(
        count ? `${deleted === count ? "Deleted" : deleted ? "Changed" : "Wrote"} ${name}` : "More changes (not listed)",
        () => {
          choose(i, until, until === past.steps.length && count > 0 && deleted === count ? revision : 0);
          reveal();
        },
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
    const only = deletionOnly ? deletion : 0;
    const since = line.nameOfPlace(then).split(", ")[0];
    const plan = planOf(scope, {
      ...revisions,
      since,
      deletion: only,
      missing: missingOnly || only > 0,
      without_lease: withoutLease,
      include_locks: includeLocks,
    });
    const preview = await previewOf(plan, search.signal);
    if (turn !== asked) return;
    revisions.to = plan.to = preview.to;
    const { rows, differing: counts } = preview;
    const all = totalOf(counts);
    if (!all && !only) return put(what, el("h3", "No differences"), hint);
    const span =
      until < past.steps.length ? `Between ${since} and ${line.nameOfPlace(until).split(", ")[0]}` : `Since ${since}`;
    const kinds = Object.entries(KINDS).flatMap(([kind, { name }]) =>
      counts[kind] ? [`${grouped(counts[kind])} ${name}`] : [],
    );
    const total = totalOf(preview.reverted);
    const stillMissing = total + (plan.without_lease ? 0 : preview.lease_gone) + (plan.include_locks ? 0 : preview.locks);
    const state = stillMissing
      ? `: ${counted(stillMissing, "key is", "keys are")} missing`
      : `: all of ${preview.requests > 1 ? "their" : "its"} keys have been written again`;
    const requests = preview.requests > 1 ? `${grouped(preview.requests)} requests` : "";
    const subject = requests ? `${requests}, starting at` : "The deletion at";
    const title = only ? `${subject} ${moment(next.revision)}${state}` : `${span}: ${kinds.join(", ")}`;
    const wider = only ? joinable(next) : undefined;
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
    const wrong = el("div", { role: "alert" });
    const review = () => attempt(() => reviewUndo(plan, { preview }), wrong);
    const link = new URL(addressAt(revisions.from), location.href).href;
    put(
      what,
      el("h3", title),
      el(
        "div",
        { class: "tools apart" },
        until < past.steps.length
          ? button("Compare with now", () => move(then, past.steps.length))
          : [
              total > 0 &&
                grantedParts("write", scope).length > 0 &&
                button(`${requests ? `Join ${requests} and ${actions}` : capital(actions)}…`, review, { class: "first wraps" }),
              wider &&
                button(`Review with ${counted(wider.requests - preview.requests, "nearby request", "nearby requests")}`, () =>
                  chooseDeletion(wider),
                ),
              deletion > 0 &&
                (!only || all > stillMissing) &&
                choice("Only undo this deletion", only > 0, (on) => (deletionOnly = on)),
              !only &&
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
      wrong,
      leaseNotices(plan, preview),
      el(
        "div",
        { class: "differences" },
        rows.map((row, i) => details(row, revisions, i < 2 || rows.length < 4)),
        total > rows.length && el("p", { class: "note" }, `The undo lists all ${grouped(total)} keys before it starts.`),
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

  // --- An undo makes the comparison outdated.

  function clearComparison() {
    // A comparison that is still loading must not bring it back.
    asked++;
    put(what);
  }
  async function showResult() {
    await start();
    deletion = 0;
    move(past.steps.length, past.steps.length);
    const turn = ++asked;
    const { pairs, count } = await firstPairs(scope);
    if (turn === asked) put(what, el("h3", "This is the current state"), pairTable(pairs, scope.all ? scope.key : "", count));
  }
  undoBox.addEventListener("started", clearComparison, { signal: search.signal });
  undoBox.addEventListener("ended", () => attempt(showResult, what), { signal: search.signal });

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
    const address = `#${view}/${scopeOf(field.value, typed).address}`;
    // The same address loads the view again.
    if (location.hash === address) show();
    else location.hash = address;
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
