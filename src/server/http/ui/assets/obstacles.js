// What would stop an undo halfway: a missing permission or a quota. The member checks that again before it writes.

/**
 * `forbidden` lists the first of the `forbidden_keys` that the user can't write, in base64.
 * @typedef {{texts: string[], warnings: string[], allowed_keys: number, forbidden_keys: number, forbidden: string[]}} Obstacles
 */

/**
 * @param {Plan} plan
 * @returns {Promise<Obstacles>}
 */
const obstaclesOf = async (plan) => (await postPlan("obstacles", plan)).json();

/**
 * A part of the undo's dialog. It disables the dialog's action while anything is in the way.
 * @param {Plan} plan
 * @param {Obstacles} first
 * @param {() => void} deselected called after this has deselected keys
 */
function obstacleNotice(plan, first, deselected) {
  const [notice, wrong] = [el("div"), el("div")];
  const box = el("div", { class: "obstacles", role: "alert" }, notice, wrong);
  let [known, isStale, isChecking] = [first, false, false];
  function leaveOut() {
    for (const key of known.forbidden) plan.except.add(atob(key));
    deselected();
  }
  function draw() {
    const { texts, allowed_keys: allowed, forbidden_keys: forbidden } = known;
    const canLeaveOut = forbidden > 0 && allowed > 0;
    const isListed = writes() && known.forbidden.length === forbidden;
    put(
      notice,
      !texts.length && known.warnings.map((text) => el("p", { class: "notice" }, text)),
      texts.length > 0 &&
        el(
          "div",
          { class: "notice bad" },
          el("b", "This undo can't finish."),
          texts.map((text) =>
            el(
              "p",
              text.split("`").map((part, i) => (i % 2 ? el("code", part) : part)),
            ),
          ),
          canLeaveOut && !isListed && el("p", "To leave them out, add ", el("code", "--only-writable"), " to the command."),
          el(
            "div",
            { class: "tools" },
            canLeaveOut && isListed && button(`Leave out ${counted(forbidden, "key", "keys")}`, leaveOut),
            button("Check again", check),
          ),
        ),
    );
    const action = box.closest("dialog")?.querySelector("footer .first, footer .grave");
    action?.toggleAttribute("disabled", texts.length > 0);
  }
  /** Only one check runs at a time, and the last one sees the latest choices. */
  async function check() {
    isStale = true;
    if (isChecking) return;
    isChecking = true;
    while (isStale && box.isConnected) {
      isStale = false;
      await attempt(async () => {
        known = await obstaclesOf(plan);
        put(wrong);
        if (!isStale) draw();
      }, wrong);
    }
    isChecking = false;
  }
  return { box, draw, check };
}
