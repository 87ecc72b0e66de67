// A running undo, and its outcome. They stay above every view until the user dismisses them or logs out.

/**
 * @typedef {{revision: number, without_lease: number, overtaken: number, too_large: number,
 *   checked: {complete: boolean, differing: number, missing: number, lease_gone: number, locks: number, deselected: number,
 *   overtaken: number, earlier: {keys: number, from: number, last: number} | null}}} Undone
 */
/**
 * One undo, including its earlier attempts. `revisions` are those of its writes, and `leased` the keys that may be released locks.
 * @typedef {{plan: Plan, chosen: number, written: number, revisions: number[], leased: Key[]}} Run
 */

/** It fires `started` and `ended` events. */
const undoBox = el("section", { class: "undoing", "aria-label": "Undo", hidden: true });
const undoing = {
  /** @type {Run | null} */
  running: null,
  /** The plan that the user has last reviewed, until an undo of it is complete. @type {Plan | null} */
  reviewed: null,
  /** The plans that have run to their end. @type {Plan[]} */
  finished: [],
};
function forgetUndo() {
  Object.assign(undoing, { running: null, reviewed: null, finished: [] });
  dismissUndo();
}
function dismissUndo() {
  put(undoBox);
  undoBox.hidden = true;
}
/**
 * Whether this page has undone a deletion, apart from keys that the user knew would be skipped.
 * @param {Deletion} deletion
 */
const isHandled = ({ revision, last, prefix }) =>
  undoing.finished.some(
    ({ from, deletion, scope }) => from < revision && last <= deletion && scope.all && prefix.startsWith(scope.key),
  );

const progressOf = (/** @type {Run} */ { written, chosen }) => `${grouped(written)} of ${counted(chosen, "key", "keys")}`;
guardWork((isFinal) => {
  if (!undoing.running) return false;
  const state = `An undo is running, and has written ${progressOf(undoing.running)}.`;
  if (isFinal) return `${state} Stop it halfway?`;
  return current?.name === "history" && `${state} It continues as long as this page stays open. Leave this view?`;
});

/**
 * Shows a plan in full, and starts it if the user agrees.
 * @param {Plan} draft
 * @param {{preview?: Preview, earlier?: Run}} [known] `earlier` is the attempt to continue
 */
async function reviewUndo(draft, { preview, earlier } = {}) {
  const address = location.hash.split("@")[0];
  const isWhole = preview && preview.rows.length === totalOf(preview.reverted) && !preview.locks && !preview.lease_gone;
  const { rows, to } = isWhole ? preview : await wholePlan(draft);
  const locks = rows.filter((row) => row.lock).map((row) => row.key);
  // The deselected keys carry over to every plan with the same target, after Cancel as well as after an error.
  const isSame = (/** @type {Plan | null} */ plan) =>
    plan?.from === draft.from && !plan.takes_back.length === !draft.takes_back.length;
  const kept = isSame(undoing.reviewed) ? undoing.reviewed : earlier?.plan;
  const except = new Set(kept?.except ?? (draft.takes_back.length ? locks : []));
  const plan = { ...draft, to, except, locks: draft.without_lease && !draft.include_locks ? locks : [] };
  const obstacles = await obstaclesOf(plan);
  if (undoing.running) throw new Error("another undo is still running");
  if (address !== location.hash.split("@")[0] || openDialogs().length) return;
  undoing.reviewed = plan;
  // If an attempt has finished but its response was lost, the user only needs the result.
  const isFinished = earlier && rows.every((row) => !row.reverted || except.has(row.key));
  const keys = isFinished ? 0 : await confirmUndo(plan, rows, obstacles);
  if (!keys && !isFinished) return;
  const { written = 0, revisions = [], leased = [] } = earlier ?? {};
  // Don't wait, because the button that started this must not stay busy.
  attempt(() => runUndo({ plan, chosen: written + keys, written, revisions: [...revisions], leased: [...leased] }));
}

/** @param {Run} run */
async function runUndo(run) {
  const [title, bar] = [el("h3"), el("progress", { max: run.chosen, "aria-label": "Keys written" })];
  const advance = () => {
    say(title, `Reverting: ${progressOf(run)}`);
    bar.value = run.written;
  };
  undoing.running = run;
  advance();
  put(undoBox, el("div", { class: "notice plain" }, title, bar));
  undoBox.hidden = false;
  undoBox.dispatchEvent(new Event("started"));
  scrollTo(0, 0);
  const outcome = await followUndo(run, advance);
  // The user has logged out, or another cluster has answered.
  if (undoing.running !== run) return;
  undoing.running = null;
  if ("done" in outcome) {
    undoing.reviewed = null;
    if (outcome.done.checked.complete) undoing.finished.push(run.plan);
  }
  const notice = "done" in outcome ? undoneNotice(run, outcome.done) : stoppedNotice(run, outcome.error, outcome.isInDoubt);
  put(undoBox, el("div", { role: "status" }, notice), nextSteps(run, "done" in outcome ? outcome.done : null));
  undoBox.dispatchEvent(new Event("ended"));
}
/**
 * Asks the member to run the undo and check the result. Keeps `run` up to date.
 * @param {Run} run
 * @param {() => void} advance
 * @returns {Promise<{done: Undone} | {error: unknown, isInDoubt: boolean}>}
 */
async function followUndo(run, advance) {
  const before = run.written;
  let hasBegun = false;
  try {
    const response = await postPlan("undo", run.plan, run.chosen - before);
    hasBegun = true;
    for await (const line of linesOf(response)) {
      const { written, revisions = [], to_check = [], ...report } = JSON.parse(line);
      run.written = before + written;
      for (const revision of revisions) run.revisions.push(revision);
      for (const key of to_check) run.leased.push(atob(key));
      advance();
      if (report.error !== undefined) return { error: new Refused(500, report.error), isInDoubt: report.in_doubt };
      if (report.checked) return { done: report };
    }
    throw new Error("the connection to the member was lost");
  } catch (error) {
    return { error, isInDoubt: hasBegun || isUnconfirmed(error) };
  }
}

/**
 * @param {Run} run
 * @param {Undone | null} done null if the undo has stopped
 */
function nextSteps(run, done) {
  const { plan } = run;
  const { scope } = plan;
  const [firstSeen, wrong] = [plan.rest_of || plan.to, el("div", { role: "alert" })];
  const review = (/** @type {Plan} */ next, /** @type {Run | undefined} */ earlier) => () => {
    put(wrong);
    return attempt(() => reviewUndo(next, { earlier }), wrong);
  };
  const rest = { ...plan, to: 0, rest_of: firstSeen };
  const back = planOf(scope, { keys: plan.keys, from: firstSeen, takes_back: run.revisions, include_locks: true });
  const compare = () => {
    const address = momentAddress(scope, plan.from) + (plan.deletion ? `..${plan.deletion}` : "");
    if (location.hash === address) show();
    else location.hash = address;
  };
  const tools = el(
    "div",
    { class: "tools" },
    !done && button(run.written ? "Show what is left" : "Try again…", review(rest, run), { class: "first" }),
    run.revisions.length > 0 && button("Undo this…", review(back, undefined)),
    done &&
      !plan.takes_back.length &&
      (!done.checked.complete || done.checked.differing > 0) &&
      button("Compare again", compare),
    linkButton(scope.all ? `#keys/${inAddress(scope.key)}` : keyAddress(scope.key), "Open in Keys"),
    button("Dismiss", dismissUndo),
  );
  return [tools, wrong];
}

/** @param {Run} run */
function leasedText({ leased }) {
  const some = leased.slice(0, 20).map((key) => shown(key));
  const text = `Restored ${counted(leased.length, "key", "keys")} with a lease, such as ${some.join(", ")}.`;
  return leased.length > 0 && `${text} Delete any that is a released lock.`;
}
/**
 * @param {Run} run
 * @param {unknown} error
 * @param {boolean} isInDoubt whether the member may have written keys that it didn't report
 */
function stoppedNotice(run, error, isInDoubt) {
  const title = run.written || isInDoubt ? `Undo stopped after ${progressOf(run)}` : "The undo didn't start";
  const state = isInDoubt
    ? "More keys may have been written than this page knows of."
    : run.written
      ? "Those keys stay reverted."
      : "Nothing was changed.";
  return el("div", { class: "notice bad" }, el("h3", title), prose(state, causeOf(error), leasedText(run)));
}
/**
 * The result of an undo. It is green only if all announced keys were written, and no key differs unexpectedly.
 * @param {Run} run
 * @param {Undone} done
 */
function undoneNotice(run, { checked, ...done }) {
  const { plan, written } = run;
  const { earlier } = checked;
  const keys = (/** @type {number} */ count) => counted(count, "key", "keys");
  const missing = `${counted(checked.missing, "key is", "keys are")} still missing.`;
  const differing = `${counted(checked.differing, "key still differs", "keys still differ")} from revision ${grouped(plan.from)}.`;
  const success = plan.takes_back.length
    ? "The undo has been taken back."
    : plan.deletion
      ? "The deletion is undone."
      : plan.missing
        ? "No keys are missing now."
        : "All keys match that revision now.";
  const isGood = checked.complete && checked.differing === checked.deselected && !earlier && !run.leased.length;
  const nothing = plan.rest_of ? "Nothing was left to write." : "Nothing was written.";
  return el(
    "div",
    { class: isGood ? "notice good" : "notice" },
    el("b", written ? `${keys(written)} reverted to revision ${grouped(plan.from)}.` : nothing),
    " ",
    prose(
      written > 0 && `The last write was revision ${grouped(run.revisions.at(-1) ?? done.revision)}.`,
      done.overtaken > 0 && `Skipped ${keys(done.overtaken)} that changed in the meantime.`,
      checked.overtaken > 0 && `Left ${keys(checked.overtaken)} alone that had changed since.`,
      done.too_large > 0 && `Skipped ${keys(done.too_large)} that would exceed the request size limit.`,
      checked.lease_gone > 0 && `Skipped ${keys(checked.lease_gone)} whose lease is gone.`,
      checked.locks > 0 && `Skipped ${keys(checked.locks)} that may belong to a lock or an election.`,
      checked.deselected > 0 && `You left out ${keys(checked.deselected)}.`,
      done.without_lease > 0 && `Restored ${keys(done.without_lease)} without a lease.`,
      leasedText(run),
      checked.differing > checked.missing && differing,
      checked.missing > 0 && missing,
      !checked.differing && !earlier && success,
    ),
    earlier && [
      ` ${counted(earlier.keys, "key is", "keys are")} still missing because of an earlier mass deletion. `,
      el("a", { href: `${momentAddress(plan.scope, earlier.from)}..${earlier.last}` }, "Review and undo"),
    ],
  );
}
