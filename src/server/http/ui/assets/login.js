// Logging in. The token stays in this page's memory, so no other site can use it and a reload logs the user out.

/** @type {Promise<void> | null} */
let asking = null;
/** One dialog for all requests that need it. */
function login() {
  asking ??= new Promise((done) => {
    const name = el("input", {
      type: "text",
      id: "user",
      autocomplete: "username",
      autocapitalize: "none",
      required: true,
      value: feed.user,
    });
    const password = el("input", { type: "password", id: "password", autocomplete: "current-password" });
    const wrong = el("div", { role: "alert" });
    const enter = async () => {
      const { token } = await call(
        "auth/authenticate",
        { name: name.value, password: password.value },
        { within: 15_000 },
      ).catch(explainOutage);
      Object.assign(feed, { token, user: name.value });
      // This only chooses where the views open.
      feed.readable = await readableScopes().catch(() => []);
      box.remove();
      asking = null;
      feed.heard = Date.now();
      header();
      done();
    };
    const box = el(
      "dialog",
      { "aria-labelledby": "who" },
      el(
        "form",
        {
          onsubmit: (/** @type {Event} */ event) => {
            event.preventDefault();
            attempt(enter, wrong);
          },
        },
        el("h2", { id: "who" }, "Log in"),
        el("p", { class: "lead" }, "This cluster requires authentication. Reloading the page logs you out."),
        wrong,
        el(
          "div",
          { class: "fields" },
          el("label", { for: "user" }, "User"),
          name,
          el("label", { for: "password" }, "Password"),
          password,
        ),
        el("footer", el("button", { class: "first" }, "Log in")),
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

/** The prefixes and single keys that the user's roles can read. Empty if the user can read everything. */
async function readableScopes() {
  /** @type {{roles?: string[]}} */
  const { roles = [] } = await call("auth/user/get", { name: feed.user }, { within: 3000 });
  if (roles.includes("root")) return [];
  const answers = await Promise.all(roles.map((role) => call("auth/role/get", { role }, { within: 3000 })));
  /** @type {Map<Key, boolean>} */
  const scopes = new Map();
  for (const { permType, key = "", range_end: rangeEnd = "" } of answers.flatMap(({ perm = [] }) => perm)) {
    const [start, end] = [atob(key), atob(rangeEnd)];
    if (permType === "WRITE") continue;
    if (end === "\0" && start <= "\0") return [];
    if (end === afterAll(start) || (end === "" && !scopes.has(start))) scopes.set(start, end !== "");
  }
  return [...scopes.keys()].sort().map((key) => ({ key, all: Boolean(scopes.get(key)) }));
}
