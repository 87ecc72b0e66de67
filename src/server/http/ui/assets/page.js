// Addresses, the keyboard, the tab's title, and the timer that redraws the page.

/**
 * The callbacks of the visible view. `frame` runs on every animation frame, `slowly` four times a second. `go` opens another
 * address in the same view.
 * @typedef {{frame?: () => void, slowly?: () => void, go?: (address: string) => void, key?: (key: string) => void,
 *   leave?: () => void}} View
 */
/** @typedef {(box: HTMLElement, address: string) => View} ViewOf */

/** @type {Record<string, [string, ViewOf]>} */
const VIEWS = {
  overview: ["Overview", overview],
  keys: ["Keys", keysView],
  history: ["History", historyView],
  watch: ["Watch", watchView],
  leases: ["Leases", leasesView],
  members: ["Members", membersView],
};

// --- Changes. A read-only page shows the command instead.

const writes = () => feed.hello?.mode === "write";
/** The start of a command line that connects to this cluster, whatever `ETCDCTL_ENDPOINTS` is in the reader's shell. */
function program() {
  const frame = latest();
  const asked = frame && serves(frame) ? frame.leader : feed.hello?.me;
  const addressOf = (/** @type {string | undefined} */ id) => feed.members.find((one) => one.id === id)?.client[0];
  // The page of `quorate dev` has a port of its own, which clients can't use.
  const ids = [...(frame?.of.filter(runs) ?? []), ...feed.members].map(({ id }) => id);
  const address = addressOf(asked) ?? (feed.hello?.dev ? (ids.map(addressOf).find(Boolean) ?? "ENDPOINT") : location.origin);
  const user = feed.user !== "" && `--user ${shellWord(feed.user)}`;
  return prose("quorate", `--endpoints ${shellWord(address)}`, user);
}
/** @param {string} line */
const instead = (line) => [
  el("p", { class: "lead apart" }, "This page is read-only. Run this where you can reach the cluster:"),
  command(line),
];
/**
 * A button that changes something without asking first.
 * @param {string} label
 * @param {() => string} line
 * @param {() => unknown} press
 * @param {Attributes} [attributes]
 */
function changing(label, line, press, attributes) {
  const tell = () => ask(label.replace("…", ""), instead(line()), null);
  return button(label, () => attempt(writes() ? press : tell), attributes);
}
/**
 * Asks before a change. A read-only page shows the same consequences, followed by the command, and resolves to false.
 * @param {string} title
 * @param {Child} effects
 * @param {string} action
 * @param {string} line
 * @param {boolean} [grave]
 * @param {() => unknown} [submit] makes the change while the dialog is still open
 */
const confirmChange = (title, effects, action, line, grave, submit) =>
  writes() ? ask(title, effects, action, grave, submit) : ask(title, [effects, instead(line)], null);

/** @param {unknown} error */
const isUnconfirmed = (error) => error instanceof Error && unconfirmed.has(error);
/** @param {unknown} error */
const reasonOf = (error) => prose(causeOf(error), isUnconfirmed(error) && "The change may have been made anyway.");
/** The API's errors are written for programs and logs, so the common ones are shortened. @param {unknown} error */
function causeOf(error) {
  const refusal = error instanceof Refused ? error.message : "";
  const [, prefix, limit] = /^quorate: prefix quota exceeded: (.*) has a limit of ([^,]+),/.exec(refusal) ?? [];
  if (limit) return `This would exceed the ${limit} quota of ${prefix}. An administrator can raise it.`;
  if (/request is too large|larger than max/.test(refusal)) return "This exceeds the cluster's request size limit.";
  if (refusal.endsWith("database space exceeded")) return "The cluster is out of space. Overview shows what to do.";
  if (isDenied(error)) return `${feed.user} doesn't have permission to do this.`;
  if (/has been compacted/.test(refusal)) return "The history that this needs has been compacted.";
  if (error instanceof DOMException) return "The request timed out.";
  if (error instanceof TypeError && /fetch|network|load failed/i.test(error.message)) return "The member can't be reached.";
  const text = (error instanceof Error ? error.message : String(error)).replace(/^quorate: |\.$/g, "");
  return `${capital(text.replace(/\b(\d{4,}) bytes\b/g, (_, count) => bytes(Number(count))))}.`;
}
/** @param {unknown} error */
const failure = (error) => el("div", { class: "notice bad" }, reasonOf(error));
/**
 * Runs an action for a click or a navigation. Shows any error in `box`, or else below the view.
 * @param {() => unknown} action
 * @param {Element} [box]
 */
async function attempt(action, box) {
  try {
    await action();
  } catch (error) {
    if (error instanceof Dropped) return;
    if (box) put(box, failure(error));
    else told(reasonOf(error), true);
  }
}

// --- Addresses: #VIEW/KEY.

/** @type {{name: string, view: View, box: HTMLElement} | null} */
let current = null;
/**
 * Changes the address without loading a view. A page can't delete entries from the browser's history, so each entry records
 * its user, and loses its key when anyone else returns to it.
 * @param {string} address
 * @param {boolean} [isStep] whether the browser's Back button should undo this
 */
function setAddress(address, isStep = false) {
  if (asking) hidden.address = address;
  else history[isStep && address !== location.hash ? "pushState" : "replaceState"]({ user: feed.user }, "", address || "#");
}
/** @param {string} address */
const withoutKey = (address) => address.replace(/\/.*/s, "") || "#";
/** Removes the key from the address, unless its user is logged in. A link that no user has opened yet stays as it is. */
function concealAddress(isLoggedIn = !asking) {
  const user = history.state?.user;
  if (user && !(isLoggedIn && user === feed.user)) history.replaceState(null, "", withoutKey(location.hash));
}
/** @param {HashChangeEvent} event */
function addressChanged({ oldURL }) {
  concealAddress();
  if (asking) return;
  if (!mayLeave()) return setAddress(new URL(oldURL).hash);
  for (const dialog of openDialogs()) dialog.dispatchEvent(new Event("leave"));
  forgetOutcomes();
  if (feed.hello) show();
}
function show() {
  if (asking) return;
  concealAddress();
  if (feed.user) setAddress(location.hash);
  untip();
  const [, name, asked] = /^#?([^/]*)\/?(.*)$/s.exec(location.hash) ?? [];
  const address = asked || (name === "keys" ? inAddress(home().key) : addressOf(home()));
  const id = Object.hasOwn(VIEWS, name) ? name : "overview";
  if (current?.name === id && current.view.go) return current.view.go(address);
  current?.view.leave?.();
  const [, open] = VIEWS[id];
  for (const link of byId("links").children) {
    if (link.getAttribute("href") === `#${id}`) set(link, { "aria-current": "page" });
    else link.removeAttribute("aria-current");
  }
  const box = el("div", { class: "view" });
  put(byId("main"), lost, undoBox, box);
  scrollTo(0, 0);
  current = { name: id, view: open(box, address), box };
  current.view.slowly?.();
}
function header() {
  const { hello } = feed;
  if (!hello) return;
  const place = hello.dev ? "quorate dev" : `${hello.cluster}, via ${nameOf(hello.me)}`;
  const text = prose(feed.user && `${feed.user} at`, place);
  put(
    byId("where"),
    el("span", { class: "place", title: text }, text),
    hello.dev && losses,
    hello.mode === "read" &&
      el(
        "span",
        {
          class: "readonly",
          ...hover("Buttons show a command instead of making changes.\nStart the member with --ui=write to enable them."),
        },
        "read-only",
      ),
  );
  byId("logout").hidden = !feed.user;
}
let [known, knownCluster] = ["", 0];
/** Updates the page if the cluster, its members or the page's mode have changed. */
function changed() {
  if (knownCluster !== feed.generation) {
    const drafts = questionsBeforeLeaving(true).length ? [...document.querySelectorAll("textarea")] : [];
    forgetScreen();
    known = "";
    const news = "Another cluster now answers at this address.";
    told(news);
    // The form is gone, so that it can't write to the wrong cluster.
    const texts = drafts.filter(({ value }) => value).map(({ value }) => command(value));
    if (texts.length) ask("Your text wasn't saved", [el("p", news, " Copy the text if you still need it."), texts], null);
  }
  knownCluster = feed.generation;
  // Ignore URLs, because a new member publishes them late. They are looked up when needed.
  const members = feed.members.map(({ id, name, learner, replica }) => [id, name, learner, replica]);
  const state = JSON.stringify([members, feed.hello?.mode, feed.hello?.dev]);
  if (state === known) return;
  const first = known === "";
  known = state;
  header();
  // The other views update themselves. Rebuilding them would discard what the user is typing.
  if (first || current?.name === "overview") {
    current?.view.leave?.();
    current = null;
    show();
  }
}

// --- The screen belongs to one user and one cluster.

/** The dialogs that were open when the session ended, the address at that time, and the user who had opened it. */
const hidden = { dialogs: /** @type {Element[]} */ ([]), address: "", user: "" };
const openDialogs = () => [...document.querySelectorAll("dialog:not(#login)")];
/** Takes everything off the screen while the page waits for a login. */
function hideScreen() {
  Object.assign(hidden, { dialogs: openDialogs(), address: location.hash, user: history.state?.user ?? "" });
  concealAddress(false);
  for (const part of [...hidden.dialogs, ...byId("main").children]) part.remove();
  byId("said").hidden = true;
  untip();
  header();
}
function restoreScreen() {
  header();
  byId("said").hidden = false;
  // A reload leaves no view, but its user still returns to the same place, unless they have opened another link since.
  if (current || (hidden.user === feed.user && location.hash === withoutKey(hidden.address))) setAddress(hidden.address);
  if (current) put(byId("main"), lost, undoBox, current.box);
  else if (feed.hello) show();
  for (const dialog of /** @type {HTMLDialogElement[]} */ (hidden.dialogs.splice(0))) {
    dialog.close();
    document.body.append(dialog);
    dialog.showModal();
  }
}
/** Drops the view, its questions and requests, and everything that was read with the user's permissions. */
function forgetScreen() {
  dropRequests();
  for (const dialog of [...hidden.dialogs.splice(0), ...openDialogs()]) dialog.dispatchEvent(new Event("forget"));
  current?.view.leave?.();
  // The address can name a key.
  if (current) history.replaceState(null, "", `#${current.name}`);
  current = null;
  forgetOutcomes();
  forgetUndo();
  Object.assign(deleted, { list: [], revision: 0 });
  Object.assign(measured, { usage: null, size: 0 });
}

// --- The state of the cluster, in the tab and above every view.

const lost = el("div", { role: "status" });
/** Links to the other members' pages. Their addresses come from operators, so only HTTP and HTTPS are linked. */
const otherPages = () =>
  el(
    "span",
    { class: "tools" },
    feed.members.flatMap(({ id, name, client }) => {
      const url = client.map((one) => URL.parse(one)).find((one) => one && /^https?:$/.test(one.protocol));
      return url && id !== feed.hello?.me && !feed.hello?.dev ? [linkButton(new URL("/ui/", url).href, `Open ${name}`)] : [];
    }),
  );
const MARKS = {
  good: ["✓", "#00795a", "M9 17l5 5 9-11"],
  doubt: ["!", "#c78500", "M16 8v10m0 6v0"],
  bad: ["✕", "#c8231f", "M10 10l12 12m0-12L10 22"],
};
let announced = "";
function announce() {
  if (!feed.hello) return;
  const [{ level, word, headline }] = findings(latest());
  const [mark, colour, path] = MARKS[level];
  const title = `${mark} ${word} · ${feed.hello.cluster}`;
  if (document.title !== title) document.title = title;
  const icon =
    `<svg xmlns="${SVG}" viewBox="0 0 32 32"><circle cx="16" cy="16" r="16" fill="${colour}"/>` +
    `<path d="${path}" fill="none" stroke="#fff" stroke-width="4" stroke-linecap="round"/></svg>`;
  set(byId("icon"), { href: `data:image/svg+xml,${encodeURIComponent(icon)}` });
  byId("main").classList.toggle("stale", gone());
  if (feed.hello.dev) drawLosses();

  // The overview has the headline already.
  const text = current?.name !== "overview" && level === "bad" ? `${word}. ${headline} ` : "";
  if (text === announced) return;
  announced = text;
  put(lost, text && el("div", { class: "notice bad" }, text, el("a", { href: "#overview" }, "Details")));
}

// --- Clicks.

/**
 * Every action dismisses the outcomes of earlier ones. A double click acts once, even if its second half lands on a button
 * that the first half brought up.
 * @param {MouseEvent} event
 */
function beforeClick(event) {
  if (!(event.target instanceof Element && event.target.closest("button, [role=button], [role=treeitem]"))) return;
  if (event.detail > 1) {
    event.preventDefault();
    event.stopPropagation();
  } else if (!asking) forgetOutcomes();
}

// --- Keyboard shortcuts. 1 to 6 select a view, / focuses the input field, and Escape leaves it.

addEventListener("keydown", (event) => {
  const target = event.target instanceof Element ? event.target : null;
  const typing = target?.closest("input:not([type=range]), textarea, dialog");
  if (event.key === "Escape" && typing instanceof HTMLElement && !typing.closest("dialog")) return typing.blur();
  if (typing || document.querySelector("dialog[open]") || event.ctrlKey || event.metaKey || event.altKey) return;
  const id = Object.keys(VIEWS)[Number(event.key) - 1];
  if (id) location.hash = id;
  else if (event.key === "/") {
    const field = document.querySelector("main input:not([type=range])");
    if (!(field instanceof HTMLInputElement)) return;
    event.preventDefault();
    field.focus();
    field.select();
  } else if (!event.repeat) current?.view.key?.(event.key);
});

// --- The theme follows the system until the user chooses one.

function theme() {
  const root = document.documentElement;
  try {
    const kept = localStorage.getItem("quorate-theme");
    if (kept === "light" || kept === "dark") root.dataset.theme = kept;
  } catch {
    /* without storage, use the system's theme */
  }
  byId("theme").addEventListener("click", () => {
    const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
    root.dataset.theme = dark ? "light" : "dark";
    try {
      localStorage.setItem("quorate-theme", root.dataset.theme);
    } catch {
      /* without storage, the choice lasts until a reload */
    }
  });
}

function begin() {
  theme();
  document.body.append(patterns());
  put(
    byId("links"),
    Object.entries(VIEWS).map(([id, [title]]) => el("a", { href: `#${id}` }, title)),
  );
  put(byId("main"), lost, el("p", { class: "note view", role: "status" }, "Connecting…"));
  addEventListener("hashchange", addressChanged);
  addEventListener("beforeunload", (event) => questionsBeforeLeaving(true).length && event.preventDefault());
  addEventListener("click", beforeClick, { capture: true });
  byId("logout").addEventListener("click", logOut);
  addEventListener("input", keepLoggedIn);
  addEventListener("pagehide", () => feed.token && endToken());
  // Back can bring the whole page out of the browser's cache, with its screen and a token that may still work.
  addEventListener("pageshow", ({ persisted }) => {
    if (!persisted || !feed.token) return;
    feed.token = "";
    login();
  });
  // Its address would open the overview.
  byId("skip").addEventListener("click", (event) => {
    event.preventDefault();
    byId("main").focus();
  });
  addEventListener("scroll", untip, { passive: true });
  pollWhileHidden(announce);
  whileSeen(listen, (error) => {
    feed.refusal = error instanceof Refused ? reasonOf(error) : "";
    if (!feed.hello) put(byId("main"), lost, el("div", { class: "view" }, failure(error)));
  });

  let last = 0;
  const tickOfScreen = (/** @type {number} */ time) => {
    const slowly = time - last > 250;
    // With reduced motion, redraw four times a second instead of animating.
    if (slowly || !calm()) current?.view.frame?.();
    if (slowly) {
      last = time;
      announce();
      current?.view.slowly?.();
    }
    requestAnimationFrame(tickOfScreen);
  };
  requestAnimationFrame(tickOfScreen);
}
begin();
