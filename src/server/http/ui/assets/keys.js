// The Keys view: list a folder, and read or delete keys. A delete fails if a key has changed since it was shown.

/** @type {ViewOf} */
function keysView(box, address) {
  let chosen = EVERYTHING;
  /** Is aborted when another key or folder is selected. */
  let selection = new AbortController();
  /** @type {ReturnType<typeof keyEditor> | null} */
  let editor = null;
  const unsaved = () => editor?.unsaved() ?? false;
  const closeEditor = () => {
    editor?.close();
    editor = null;
  };
  const value = el("section", { class: "value", "aria-label": "Value" });
  const tree = keyTree((key, folder, isStep) => {
    if (!box.isConnected) return;
    chosen = { key, all: folder };
    closeEditor();
    selection.abort();
    selection = new AbortController();
    const address = folder ? `#keys/${inAddress(key)}` : keyAddress(key);
    history[isStep && address !== location.hash ? "pushState" : "replaceState"](null, "", address);
    const { signal } = selection;
    const outdated = (/** @type {unknown} */ error) => signal.aborted || Promise.reject(error);
    attempt(() => (folder ? showFolder(key) : showKey(key)).catch(outdated), value);
  });
  const total = el("span");
  let going = Promise.resolve();
  /**
   * Selections load one at a time, so that the last one wins.
   * @param {Key} key
   * @param {{isKey?: boolean, isStep?: boolean, refresh?: boolean}} [options]
   */
  function go(key, options = {}) {
    const load = async () => {
      await loadGrants();
      if (options.refresh) await tree.reload();
      await tree.go(key, options);
    };
    return (going = going.then(() => attempt(load, value)));
  }
  const goToAddress = (/** @type {string} */ next) => go(fromAddress(next), { isKey: /%2f$/i.test(next) });
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let typing;
  const goToField = () => {
    clearTimeout(typing);
    if (mayLeave()) go(typed(field.value), { isStep: true });
  };
  const field = el("input", {
    type: "search",
    class: "mono grow",
    placeholder: "Go to a key or prefix, such as services/pay",
    "aria-label": "Go to a key or prefix",
    autocomplete: "off",
    spellcheck: "false",
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key === "Enter") goToField();
    },
    oninput: () => {
      clearTimeout(typing);
      if (!unsaved()) typing = setTimeout(goToField, 300);
    },
  });
  const create = async () => {
    if (!mayLeave()) return;
    const key = await createKey(chosen.all && chosen.key.endsWith("/") ? chosen.key : "");
    if (key) go(key, { isKey: true, isStep: true, refresh: true });
  };
  const creator = changing("New key…", () => `${program()} put KEY VALUE`, create);
  const refresh = () => mayLeave() && go(chosen.key, { isKey: !chosen.all, refresh: true });
  put(
    box,
    heading(total, "Keys are grouped at each slash.", creator),
    el("div", { class: "tools" }, field, button("Go", goToField), button("Refresh", refresh)),
    el("div", { class: "browser" }, tree.box, value),
  );

  // --- A folder: its first keys with their values, and what takes up its space.

  /** @param {Key} prefix */
  async function showFolder(prefix) {
    const [scope, { signal }] = [scopeOfPrefix(prefix), selection];
    const { pairs, count, old } = await firstPairs(scope);
    if (signal.aborted) return;
    const isWhole = isGranted("read", scope);
    const [missing, space] = [el("div"), el("div")];
    const measure = async () => {
      put(space, el("p", { class: "note apart" }, "Measuring…"));
      const usage = await usageOf(prefix);
      const total = `${usage.complete ? "" : "At least "}${bytes(usage.bytes)}, not counting old revisions`;
      put(space, el("h3", { class: "apart" }, total), usageTable(usage));
    };
    put(
      value,
      el("h2", shown(prefix) || "All keys"),
      el(
        "p",
        { class: "lead" },
        prose(counted(count, "key", "keys"), prefix && "with this prefix", !isWhole && "that you can read"),
      ),
      old && mayBeOld(),
      missing,
      el(
        "div",
        { class: "tools apart" },
        linkButton(`#history/${addressOf(scope)}`, "History"),
        linkButton(`#watch/${addressOf(scope)}`, "Watch"),
        isWhole && count > 0 && button("Show space used", () => attempt(measure, space)),
        prefix &&
          isWhole &&
          isGranted("write", scope) &&
          count > 0 &&
          button("Delete all…", () => attempt(() => removeAll(prefix)), { class: "grave" }),
      ),
      space,
      pairTable(pairs, prefix, count),
    );
    const lost = await lastDeletion(prefix, signal);
    if (!lost) return;
    const text = `${counted(lost.keys, "key was", "keys were")} deleted here at ${moment(lost.revision)}. `;
    const next = lost.undone ? UNDONE : el("a", { href: undoAddress(lost) }, "Review and undo");
    put(missing, el("div", { class: lost.undone ? "notice good" : "notice" }, text, next));
  }
  /**
   * A recent mass deletion, or else a smaller one among the latest changes, or else one that has been undone.
   * @param {Key} prefix
   * @param {AbortSignal} signal
   */
  async function lastDeletion(prefix, signal) {
    // Keys can be browsed without a quorum, but their latest changes can't.
    const frame = latest();
    if (frame && !serves(frame)) return undefined;
    const large = (await deletionsIfKnown(prefix, signal)).filter(isRecent);
    const open = large.find((one) => !one.undone);
    if (open || signal.aborted) return open;
    const past = new Past(scopeOfPrefix(prefix));
    await Promise.all([past.more(0), loadTimes()]);
    return (await past.smallDeletion(signal)) ?? large.at(0);
  }
  /** @param {Key} prefix */
  async function removeAll(prefix) {
    const line = `${program()} del --prefix ${keyArgument(prefix)}`;
    const changed = el(
      "div",
      el("div", { class: "notice" }, "Nothing was deleted, because keys with this prefix were written in the meantime."),
      el("p", { class: "lead" }, "If clients keep writing, this command deletes the keys anyway:"),
      command(line),
    );
    for (let isAgain = false; ; isAgain = true) {
      const { count, revision } = await range(prefix, { end: afterAll(prefix), count_only: true });
      if (!count) {
        told("These keys have already been deleted.");
        break;
      }
      const effects = el("div", el("p", "This deletes every key that starts with ", el("code", shown(prefix))), kept());
      if (
        !(await confirmChange(`Delete ${counted(count, "key", "keys")}?`, [effects, isAgain && changed], "Delete", line, true))
      ) {
        if (isAgain) break;
        return;
      }
      const done = await removePrefix(prefix, revision);
      if (!done) continue;
      told(`${counted(done.deleted, "key", "keys")} deleted at revision ${grouped(done.revision)}.`);
      break;
    }
    await go(prefix, { refresh: true });
  }
  const kept = () => el("p", { class: "lead" }, "You can undo this in History, at least until the next compaction.");

  // --- One key.

  /** @param {Key} key */
  async function showKey(key) {
    const { signal } = selection;
    const { pairs, old } = await range(key);
    if (signal.aborted || chosen.key !== key) return;
    closeEditor();
    if (pairs[0]) showPair(pairs[0], old);
    else {
      put(
        value,
        el("h2", shown(key)),
        el("p", { class: "lead" }, "This key doesn't exist."),
        el(
          "div",
          { class: "tools apart" },
          el("a", { class: "button", href: `#history/${addressOf({ key, all: false })}` }, "History"),
        ),
      );
    }
  }
  /**
   * @param {Pair} pair
   * @param {boolean} old
   * @param {string} [wanted]
   */
  function showPair(pair, old, wanted) {
    const address = addressOf({ key: pair.key, all: false });
    const kinds = waysToShow(pair.value);
    const ways = [...kinds.keys()];
    const kind = wanted && kinds.has(wanted) ? wanted : ways[0];
    const text = textOf(pair.value);
    const isWritable = isGranted("write", { key: pair.key, all: false });
    const editable = isWritable && text !== null && !kinds.has("Kubernetes") && pair.value.length <= LONG;
    const remove = async () => {
      const yes = await confirmChange(
        "Delete this key?",
        el(
          "div",
          el("p", el("code", shown(pair.key))),
          writes() && el("p", { class: "lead" }, "If it has changed since you opened it, nothing is deleted."),
          kept(),
          pair.lease && el("p", "This key is attached to a lease, so its owner may recreate it right away."),
        ),
        "Delete",
        `${program()} del ${keyArgument(pair.key)}`,
        true,
      );
      if (!yes) return;
      const revision = await write([[pair.key, pair.mod]], { remove: [pair.key] });
      if (revision === null) told("Not deleted: the key has changed since you opened it.");
      else told(`Deleted at revision ${grouped(revision)}.`);
      await (revision === null ? showKey(pair.key) : go(pair.key.slice(0, pair.key.lastIndexOf("/") + 1), { refresh: true }));
    };
    put(
      value,
      el("h2", shown(pair.key)),
      old && mayBeOld(),
      el(
        "dl",
        { class: "facts" },
        fact("modified at revision", grouped(pair.mod)),
        fact("version", grouped(pair.version)),
        fact("created at revision", grouped(pair.create)),
        fact("size", bytes(pair.value.length)),
        pair.lease && fact("lease", el("a", { href: "#leases" }, pair.lease)),
      ),
      el(
        "div",
        { class: "tools" },
        el(
          "span",
          { class: "tabs", role: "tablist", "aria-label": "Format" },
          ways.map((name) => button(name, () => showPair(pair, old, name), { role: "tab", "aria-selected": name === kind })),
        ),
        el("span", { class: "grow" }),
        editable &&
          changing(
            "Edit",
            () => `${program()} put ${pair.lease ? "--ignore-lease " : ""}${keyArgument(pair.key)} < FILE`,
            () => (editor = keyEditor(value, pair, text, () => showKey(pair.key))),
          ),
        el("a", { class: "button", href: `#history/${address}` }, "History"),
        el("a", { class: "button", href: `#watch/${address}` }, "Watch"),
        pair.value.length > 4096 && button("Download", () => download(pair)),
        isWritable && button("Delete…", () => attempt(remove), { class: "grave" }),
      ),
      kinds.get(kind)?.(),
    );
  }

  goToAddress(address);
  return {
    go: goToAddress,
    unsaved,
    slowly() {
      say(total, isGranted("read", EVERYTHING) ? counted(latest()?.keys ?? 0, "key", "keys") : "Keys");
      creator.hidden = !grants.write.length;
    },
    leave() {
      clearTimeout(typing);
      selection.abort();
      closeEditor();
    },
  };
}

/** A link to a key. If it ends in a slash, that is escaped, or the link would open the folder. @param {Key} key */
const keyAddress = (key) => `#keys/${addressOf({ key, all: false })}`;
const mayBeOld = () => el("div", { class: "notice" }, "There is no quorum. This is the member's own copy, which may be stale.");
/**
 * A table of the first key-value pairs in a range.
 * @param {Pair[]} pairs
 * @param {Key} prefix
 * @param {number} count
 */
function pairTable(pairs, prefix, count) {
  if (!pairs.length) return null;
  const preview = (/** @type {Pair} */ pair) => {
    if (isCompressedObject(pair.value)) return `compressed Kubernetes object, ${bytes(pair.value.length)}`;
    const object = kubernetes(pair.value);
    const text = textOf(pair.value);
    return object
      ? `${object.kind}, ${bytes(pair.value.length)}`
      : text === null
        ? `binary, ${bytes(pair.value.length)}`
        : shownText(text.slice(0, 400)).replace(/\s+/g, " ").slice(0, 120);
  };
  return el(
    "table",
    { class: "some" },
    el(
      "thead",
      el(
        "tr",
        el("th", { scope: "col" }, "key"),
        el("th", { scope: "col" }, "value"),
        el("th", { scope: "col", class: "number" }, "revision"),
      ),
    ),
    el(
      "tbody",
      pairs.map((pair) =>
        el(
          "tr",
          el(
            "td",
            el("a", { href: keyAddress(pair.key) }, el("code", shown(pair.key.slice(prefix.length)) || shown(pair.key))),
          ),
          el("td", el("code", { class: "lead" }, preview(pair))),
          el("td", { class: "number note" }, grouped(pair.mod)),
        ),
      ),
      count > pairs.length &&
        el("tr", el("td", { class: "note", colspan: 3 }, `Showing the first ${pairs.length} of ${grouped(count)}`)),
    ),
  );
}
/** @param {Pair} pair */
function download(pair) {
  saveFile(new Blob([/** @type {BlobPart} */ (pair.value)]), shown(pair.key).split("/").pop() || "value");
}
