// The keys as a tree of folders. Only visible rows are rendered, and folders are loaded when they are opened.

const ROW = 28;
/**
 * A folder or key. `children` is null until loaded. The children up to `after` aren't loaded.
 * @typedef {{key: Key, name: string, folder: boolean, count: number, depth: number, open: boolean, children: Branch[] | null,
 *   more: boolean, after: Key}} Branch
 */
/**
 * A visible row: a branch, or a link that loads more of a folder.
 * @typedef {{branch: Branch, rest?: "before" | "after"}} Row
 */
/**
 * `isKey` chooses a key that ends in a slash, and not the folder. `isPrefix` chooses a prefix, even if a key has the same name.
 * @typedef {{isKey?: boolean, isPrefix?: boolean, isStep?: boolean}} Way
 */

const CHILDREN = 200;

/**
 * One page of the keys and folders that the user can read directly under a prefix. A `count` of 0 means unknown.
 * @param {Key} prefix
 * @param {Key} after
 * @returns {Promise<{children: {key: Key, folder: boolean, count: number}[], more: boolean}>}
 */
async function childrenOf(prefix, after) {
  if (isGranted("read", scopeOfPrefix(prefix))) {
    const { children, more } = await look("children", { prefix: btoa(prefix), after: btoa(after), limit: CHILDREN });
    return {
      children: children.map((/** @type {any} */ { key, folder, count = 1 }) => ({ key: atob(key), folder, count })),
      more,
    };
  }
  // The member lists only folders that the user can read in full, so this finds the others' children among their keys.
  const behind = (/** @type {Key} */ key) => spanOf({ key, all: key !== prefix && key.endsWith("/") }).end;
  const children = [];
  let start = after && behind(after);
  for (;;) {
    const [part] = clipped(grantedParts("read", scopeOfPrefix(prefix)), { start, end: NO_END });
    if (!part || children.length >= CHILDREN) return { children, more: part !== undefined };
    const { pairs } = await range(part.start, { end: rangeEndOf(part), limit: CHILDREN, keys_only: true });
    for (const { key } of pairs) {
      if (key < start) continue;
      const folder = key.slice(0, key.indexOf("/", prefix.length) + 1);
      children.push({ key: folder || key, folder: folder !== "", count: 0 });
      start = behind(folder || key);
    }
    if (pairs.length < CHILDREN && start < part.end) start = part.end;
  }
}

/**
 * `isStep` says whether the choice is a step that the browser's Back button should undo.
 * @param {(key: Key, folder: boolean, isStep: boolean) => void} picked
 */
function keyTree(picked) {
  /** @type {Branch} */
  const root = { key: "", name: "", folder: true, count: 0, depth: -1, open: true, children: null, more: false, after: "" };
  /** @type {Row[]} */
  let rows = [];
  let chosen = { key: "", folder: true };
  // A folder and a key that ends in a slash have the same name.
  const isChosen = (/** @type {Row} */ { branch, rest }) =>
    !rest && branch.key === chosen.key && branch.folder === chosen.folder;
  const all = el("div", { class: "all" });
  const tree = el("div", { class: "tree", role: "tree", tabindex: 0, "aria-label": "Keys by prefix" }, all);

  /**
   * @param {Branch} branch
   * @param {Key} [after]
   * @param {Branch[]} [known] the children to keep
   */
  async function load(branch, after = "", known = branch.children ?? []) {
    const answer = await childrenOf(branch.key, after);
    const found = answer.children.map(
      (child) =>
        /** @type {Branch} */ ({
          ...child,
          name: shown(child.key.slice(branch.key.length)),
          depth: branch.depth + 1,
          open: false,
          children: null,
          more: false,
          after: "",
        }),
    );
    branch.children = [...known, ...found];
    branch.more = answer.more;
  }
  /**
   * Lists a folder again. Its subfolders stay open.
   * @param {Branch} branch
   * @param {Key} after
   */
  async function reload(branch, after) {
    const open = new Map(branch.children?.filter((child) => child.open).map((child) => [child.key, child]));
    await load(branch, after, []);
    branch.after = after;
    branch.children = (branch.children ?? []).map((child) => {
      const known = child.folder && open.get(child.key);
      return known ? Object.assign(known, { count: child.count }) : child;
    });
  }
  /**
   * Lists a folder and its open subfolders again.
   * @param {Branch} branch
   */
  async function reloadOpen(branch) {
    await reload(branch, branch.after);
    await Promise.all((branch.children ?? []).filter((child) => child.open).map(reloadOpen));
  }
  /**
   * @param {Branch} branch
   * @returns {Row[]}
   */
  const below = (branch) => [
    ...(branch.after ? [{ branch, rest: /** @type {const} */ ("before") }] : []),
    ...(branch.children ?? []).flatMap((child) => [{ branch: child }, ...(child.open ? below(child) : [])]),
    ...(branch.more ? [{ branch, rest: /** @type {const} */ ("after") }] : []),
  ];
  function list() {
    rows = below(root);
    draw();
  }
  function draw() {
    all.style.height = `${rows.length * ROW}px`;
    const from = Math.max(0, Math.floor(tree.scrollTop / ROW) - 2);
    const seen = rows.slice(from, from + Math.ceil(tree.clientHeight / ROW) + 4);
    put(
      all,
      seen.map((row, i) => rowOf(row, from + i)),
    );
    const next = seen.find((row) => row.rest === "after");
    if (next) attempt(() => rest(next));
  }
  /**
   * @param {Row} row
   * @param {number} place
   */
  function rowOf(row, place) {
    const { branch } = row;
    const depth = branch.depth + (row.rest ? 1 : 0);
    const style = { top: `${place * ROW}px`, "padding-left": `${8 + depth * 15}px` };
    if (row.rest)
      return el(
        "div",
        { class: "row note", role: "treeitem", style, onclick: () => attempt(() => rest(row)) },
        row.rest === "before" ? "↑ Show previous keys" : "Loading…",
      );
    return el(
      "div",
      {
        class: "row",
        role: "treeitem",
        style,
        "aria-level": depth + 1,
        "aria-selected": isChosen(row),
        "aria-expanded": branch.folder ? branch.open : null,
        onclick: () => press(branch),
      },
      el("span", { class: "turn", "aria-hidden": "true" }, branch.folder && (branch.open ? "▾" : "▸")),
      el("code", { class: "name" }, branch.name || "(the prefix itself)"),
      branch.folder && branch.count > 0 && el("span", { class: "count" }, grouped(branch.count)),
    );
  }
  /** Folders of which more is under way. @type {Set<Branch>} */
  const loading = new Set();
  /** @param {Row} row */
  async function rest({ branch, rest: which }) {
    if (loading.has(branch)) return;
    loading.add(branch);
    try {
      await (which === "before" ? reload(branch, "") : load(branch, branch.children?.at(-1)?.key));
    } finally {
      loading.delete(branch);
    }
    list();
  }
  /** @param {Branch} branch */
  async function turn(branch) {
    branch.open = !branch.open;
    if (branch.open) await reloadOpen(branch);
    list();
    // Keep expanding while there is only one subfolder, such as /registry/.
    const only = branch.children?.length === 1 ? branch.children[0] : null;
    if (branch.open && only?.folder && !only.open) await turn(only);
  }
  /** @param {Branch} branch */
  function press(branch) {
    if (!mayLeave()) return;
    choose(branch.key, branch.folder, true);
    if (branch.folder) attempt(() => turn(branch));
  }
  /**
   * Opens the folders that lead to a key, and scrolls to it or to the closest match.
   * @param {Key} path
   * @param {Way} way
   * @param {AbortSignal} signal is aborted if the user has chosen something else in the meantime
   */
  async function go(path, { isKey = false, isPrefix = false, isStep = false }, signal) {
    let branch = root;
    for (;;) {
      const leads = (/** @type {Branch} */ child) =>
        child.folder ? path.startsWith(child.key) : child.key === path && !isPrefix;
      const cut = path.indexOf("/", branch.key.length);
      const wanted = cut < 0 ? path : path.slice(0, cut + 1);
      // The key may have been created or deleted since the folder was listed, or be in a part that isn't loaded.
      if (!branch.children?.find(leads)?.folder) await reload(branch, "");
      const last = branch.children?.at(-1);
      if (last && branch.more && !branch.children?.some(leads) && wanted > last.key) {
        const before = String.fromCharCode(Math.max(0, wanted.charCodeAt(wanted.length - 1) - 1));
        await reload(branch, `${wanted.slice(0, -1)}${before}\xff`);
      }
      const next = branch.children?.find(leads);
      if (!next) break;
      branch = next;
      if (!next.folder || (next.key === path && !isKey)) break;
      next.open = true;
    }
    if (branch.folder && branch !== root) {
      branch.open = true;
      if (branch.key === path) await reloadOpen(Object.assign(branch, { after: "" }));
    }
    const partial = !branch.folder || branch.key === path;
    list();
    if (signal.aborted) return;
    choose(partial ? branch.key : path, branch.folder && !isKey, isStep);
    const place = rows.findIndex((row) => !row.rest && (partial ? row.branch === branch : row.branch.key >= path));
    tree.scrollTop = Math.max(0, ((place < 0 ? rows.length : place) - 5) * ROW);
    draw();
  }
  /**
   * @param {Key} key
   * @param {boolean} folder
   * @param {boolean} isStep
   */
  function choose(key, folder, isStep) {
    chosen = { key, folder };
    draw();
    picked(key, folder, isStep);
  }
  tree.addEventListener("scroll", draw, { passive: true });
  tree.addEventListener("keydown", (event) => {
    const at = Math.max(0, rows.findIndex(isChosen));
    const { branch } = rows[at] ?? {};
    const to = { ArrowDown: at + 1, ArrowUp: at - 1, PageDown: at + 15, PageUp: at - 15, Home: 0, End: rows.length - 1 }[
      event.key
    ];
    if (!branch) return;
    if (to !== undefined) {
      const row = rows[Math.max(0, Math.min(rows.length - 1, to))];
      if (row.rest) attempt(() => rest(row));
      else if (mayLeave()) choose(row.branch.key, row.branch.folder, false);
    } else if (
      branch.folder &&
      ((event.key === "ArrowRight" && !branch.open) || (event.key === "ArrowLeft" && branch.open) || event.key === "Enter")
    )
      press(branch);
    else return;
    event.preventDefault();
    const y = rows.findIndex(isChosen) * ROW;
    tree.scrollTop = Math.min(y, Math.max(tree.scrollTop, y - tree.clientHeight + ROW));
    draw();
  });
  return {
    box: tree,
    go,
    /** Lists the open folders again. */
    reload: () => reloadOpen(root).then(list),
  };
}
