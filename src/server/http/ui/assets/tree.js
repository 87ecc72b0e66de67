// The keys as a tree of folders. Only visible rows are rendered, and folders are loaded when they are opened.

const ROW = 28;
/**
 * A folder or key. `children` is null until loaded. `skipped` means that the first children aren't loaded.
 * @typedef {{key: Key, name: string, folder: boolean, count: number, depth: number, open: boolean, children: Branch[] | null,
 *   more: boolean, skipped: boolean}} Branch
 */
/**
 * A visible row: a branch, or a link that loads more of a folder.
 * @typedef {{branch: Branch, rest?: "before" | "after"}} Row
 */

/** @returns {Branch} */
const newRoot = () => ({
  key: "",
  name: "",
  folder: true,
  count: 0,
  depth: -1,
  open: true,
  children: null,
  more: false,
  skipped: false,
});

/** @param {(key: Key, folder: boolean) => void} picked */
function keyTree(picked) {
  let root = newRoot();
  /** @type {Row[]} */
  let rows = [];
  let chosen = "";
  const all = el("div", { class: "all" });
  const tree = el("div", { class: "tree", role: "tree", tabindex: 0, "aria-label": "Keys by prefix" }, all);

  /**
   * @param {Branch} branch
   * @param {Key} [after]
   * @param {Branch[]} [known] the children to keep
   */
  async function load(branch, after = "", known = branch.children ?? []) {
    // A user who can't list the top level sees the prefixes that they can read there.
    const answer =
      branch === root && feed.readable.length
        ? { children: feed.readable.map(({ key, all }) => ({ key: btoa(key), folder: all, count: 0 })), more: false }
        : await look("children", { prefix: btoa(branch.key), after: btoa(after), limit: 200 });
    const found = answer.children.map(
      (/** @type {any} */ child) =>
        /** @type {Branch} */ ({
          key: atob(child.key),
          name: shown(atob(child.key).slice(branch.key.length)),
          folder: child.folder,
          count: child.count ?? 1,
          depth: branch.depth + 1,
          open: false,
          children: null,
          more: false,
          skipped: false,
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
    branch.skipped = after !== "";
    branch.children = (branch.children ?? []).map((child) => {
      const known = child.folder && open.get(child.key);
      return known ? Object.assign(known, { count: child.count }) : child;
    });
  }
  /**
   * @param {Branch} branch
   * @returns {Row[]}
   */
  const below = (branch) => [
    ...(branch.skipped ? [{ branch, rest: /** @type {const} */ ("before") }] : []),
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
        "aria-selected": branch.key === chosen,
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
    if (branch.open && !branch.children) await load(branch);
    list();
    // Keep expanding while there is only one subfolder, such as /registry/.
    const only = branch.children?.length === 1 ? branch.children[0] : null;
    if (branch.open && only?.folder && !only.open) await turn(only);
  }
  /** @param {Branch} branch */
  function press(branch) {
    if (!mayLeave()) return;
    choose(branch.key, branch.folder);
    if (branch.folder) attempt(() => turn(branch));
  }
  /**
   * Opens the folders that lead to a key, and scrolls to it or to the closest match.
   * @param {Key} path
   */
  async function go(path) {
    let branch = root;
    for (;;) {
      const leads = (/** @type {Branch} */ child) => child.key === path || (child.folder && path.startsWith(child.key));
      const cut = path.indexOf("/", branch.key.length);
      const wanted = cut < 0 ? path : path.slice(0, cut + 1);
      // The key may be newer than the folder's listing, or in a part of it that isn't loaded.
      if (!branch.children?.some(leads)) await reload(branch, "");
      const last = branch.children?.at(-1);
      if (last && branch.more && !branch.children?.some(leads) && wanted > last.key) {
        const before = String.fromCharCode(Math.max(0, wanted.charCodeAt(wanted.length - 1) - 1));
        await reload(branch, `${wanted.slice(0, -1)}${before}\xff`);
      }
      const next = branch.children?.find(leads);
      if (!next) break;
      branch = next;
      if (!next.folder || next.key === path) break;
      next.open = true;
    }
    if (branch.folder && branch !== root) {
      branch.open = true;
      if (branch.key === path) await reload(branch, "");
    }
    const partial = !branch.folder || branch.key === path;
    list();
    choose(partial ? branch.key : path, branch.folder);
    const place = rows.findIndex((row) => !row.rest && (partial ? row.branch === branch : row.branch.key >= path));
    tree.scrollTop = Math.max(0, ((place < 0 ? rows.length : place) - 5) * ROW);
    draw();
  }
  /**
   * @param {Key} key
   * @param {boolean} folder
   */
  function choose(key, folder) {
    chosen = key;
    draw();
    picked(key, folder);
  }
  tree.addEventListener("scroll", draw, { passive: true });
  tree.addEventListener("keydown", (event) => {
    const at = Math.max(
      0,
      rows.findIndex((row) => !row.rest && row.branch.key === chosen),
    );
    const { branch } = rows[at] ?? {};
    const to = { ArrowDown: at + 1, ArrowUp: at - 1, PageDown: at + 15, PageUp: at - 15, Home: 0, End: rows.length - 1 }[
      event.key
    ];
    if (!branch) return;
    if (to !== undefined) {
      const row = rows[Math.max(0, Math.min(rows.length - 1, to))];
      if (row.rest) attempt(() => rest(row));
      else if (mayLeave()) choose(row.branch.key, row.branch.folder);
    } else if (
      branch.folder &&
      ((event.key === "ArrowRight" && !branch.open) || (event.key === "ArrowLeft" && branch.open) || event.key === "Enter")
    )
      press(branch);
    else return;
    event.preventDefault();
    const y = rows.findIndex((row) => !row.rest && row.branch.key === chosen) * ROW;
    tree.scrollTop = Math.min(y, Math.max(tree.scrollTop, y - tree.clientHeight + ROW));
    draw();
  });
  return {
    box: tree,
    go,
    /**
     * Updates the tree after keys were created or deleted.
     * @param {Key} near
     */
    refresh(near) {
      root = newRoot();
      return go(near);
    },
  };
}
