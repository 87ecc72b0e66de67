// Logging in and out. The token stays in this page's memory, so no other site can use it and a reload logs the user out.

/** @type {Promise<void> | null} */
let asking = null;
/**
 * One dialog for all requests that need it. The same user gets the screen back, and any other user starts afresh.
 * @param {Child} [notice]
 */
function login(notice) {
  asking ??= new Promise((done) => {
    hideScreen();
    const name = el("input", {
      type: "text",
      id: "user",
      autocomplete: "username",
      autocapitalize: "none",
      required: true,
      value: feed.user,
    });
    const password = el("input", { type: "password", id: "password", autocomplete: "current-password" });
    const wrong = el("div", { role: "alert" }, notice);
    const submit = el("button", { class: "first" }, "Log in");
    const kept = questionsBeforeLeaving(true).length > 0 && `Log in as ${feed.user} to continue your unfinished work.`;
    const lead = feed.user
      ? prose("Your session has ended.", kept)
      : "This cluster requires authentication. Reloading the page logs you out.";
    const enter = async () => {
      const user = name.value;
      if (user !== feed.user && !mayLeave(true)) return;
      const { token } = await call(
        "auth/authenticate",
        { name: user, password: password.value },
        // Other logins of this user can share a token, and logging out must not end theirs.
        { within: 15_000, headers: { "Grpc-Metadata-Quorate-Private-Token": "true" } },
      ).catch(explainOutage);
      if (user !== feed.user) {
        forgetScreen();
        forgetGrants();
      }
      Object.assign(feed, { token, user });
      await loadGrants();
      box.remove();
      asking = null;
      feed.heard = Date.now();
      restoreScreen();
      done();
    };
    const box = el(
      "dialog",
      { id: "login", "aria-labelledby": "who" },
      el(
        "form",
        {
          onsubmit: (/** @type {Event} */ event) => {
            event.preventDefault();
            whileBusy(submit, () => attempt(enter, wrong));
          },
        },
        el("h2", { id: "who" }, "Log in"),
        el("p", { class: "lead" }, lead),
        wrong,
        el(
          "div",
          { class: "fields" },
          el("label", { for: "user" }, "User"),
          name,
          el("label", { for: "password" }, "Password"),
          password,
        ),
        el("footer", submit),
      ),
    );
    // There is nothing to see without logging in.
    box.addEventListener("close", () => {
      if (box.isConnected) box.showModal();
    });
    document.body.append(box);
    box.showModal();
  });
  announce();
  return asking;
}

/**
 * @param {unknown} error
 * @returns {never}
 */
function explainOutage(error) {
  if (!(error instanceof Refused && /quorum|no leader|timed out/.test(error.message))) throw error;
  throw new Refused(
    error.status,
    "This member has no quorum, and logging in needs one. Run quorate doctor on a member's machine. " +
      "It uses the admin socket, which needs no login.",
  );
}

let keptAliveAt = 0;
/** A token expires when it isn't used, and typing makes no requests. So this makes one, or a long edit would end the session. */
function keepLoggedIn() {
  if (!feed.token || asking || Date.now() - keptAliveAt < 5000) return;
  keptAliveAt = Date.now();
  // The page's stream reports an unreachable member.
  call("maintenance/status", {}, { within: 5000 }).catch(() => {});
}

/** Ends the page's token on every member. Resolves to why it stays valid, or to "" if it has ended. */
async function endToken() {
  try {
    const response = await request("api/logout", { method: "POST", keepalive: true, within: 5000 });
    if ((await response.json()).ended) return "";
    return feed.token.split(".").length > 2
      ? "A JWT can't be revoked."
      : "Revoking a token needs feature level 15: upgrade all members, and run quorate upgrade finish.";
  } catch (error) {
    const isOver = error instanceof Refused && /invalid auth token|auth store is old/.test(error.message);
    return isOver ? "" : `The logout wasn't confirmed: ${reasonOf(error)}`;
  }
}
function logOut() {
  if (!mayLeave(true)) return;
  byId("logout").hidden = true;
  forgetScreen();
  put(byId("main"), el("p", { class: "note view", role: "status" }, "Logging out…"));
  // This keeps the views and the login dialog closed until the member has answered.
  asking = endToken().then((why) => {
    Object.assign(feed, { token: "", user: "" });
    dropRequests();
    asking = null;
    const warning = `This page has forgotten your token, but a copy of it would work until it expires. ${why}`;
    return login(el("div", { class: why ? "notice" : "notice good" }, why ? warning : "You are logged out."));
  });
}
