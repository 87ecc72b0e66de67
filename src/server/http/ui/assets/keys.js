// The Keys view: list a folder, and read or delete keys. A delete fails if a key has changed since it was shown.

/** @type {ViewOf} */
function keysView(box, address) {
  let chosen = EVERYTHING;
  /** Is aborted when another key or folder is selected. */
  let selection = new AbortController();
  /** @type {ReturnType<typeof keyEditor> | null} */
  let editor = null;
  const value = el("section", { class: "value", "aria-label": "Value" });
  /** Ends the selection. Its pane accepts no input from then on, so the next one can't replace anything that was typed. */
  function deselect() {
    editor?.close();
    editor = null;
    value.inert = true;
    selection.abort();
    selection = new AbortController();
    return selection.signal;
  }
  /** @param {Child[]} children */
  function present(...children) {
    put(value, ...children);
    value.inert = false;
  }
  /** @param {AbortSignal} signal */
  const failed = (signal) => (/** @type {unknown} */ error) => {
    if (!signal.aborted && !(error instanceof Dropped)) present(failure(error));
  };
  /**
   * @param {Key} key
   * @param {boolean} folder
   * @param {boolean} [isStep]
   */
  function select(key, folder, isStep = false) {
    chosen = { key, all: folder };
    const signal = deselect();
    setAddress(`#keys/${addressOf(chosen)}`, isStep);
    (folder ? showFolder(key) : showKey(key)).catch(failed(signal));
  }
  const tree = keyTree(select);
  const total = el("span");
  let going = Promise.resolve();
  /**
   * The tree loads one selection at a time. The last one wins.
   * @param {Key} key
   * @param {Way & {refresh?: boolean}} way
   */
  function go(key, way) {
    const signal = deselect();
    const load = async () => {
      await loadGrants();
      if (way.refresh) await tree.reload();
      await tree.go(key, way, signal);
    };
    return (going = going.then(() => load().catch(failed(signal))));
  }
  /**
   * Shows the result of a change, unless the user has moved on from the selection in which it began.
   * @param {AbortSignal} begun
   * @param {Key} key
   * @param {Way} [way]
   */
  async function showChanged(begun, key, way) {
    if (!begun.aborted) await go(key, { ...way, refresh: true });
    else if (box.isConnected) await tree.reload();
  }
  /**
   * As in the other views, a final * means a prefix.
   * @param {string} text
   * @param {(text: string) => Key} read
   * @param {Way} way
   */
  const goToText = (text, read, way) => go(scopeOf(text, read).key, { ...way, isPrefix: text.endsWith("*") });
  const goToAddress = (/** @type {string} */ next) => goToText(next, fromAddress, { isKey: /%2f$/i.test(next) });
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let typing;
  const goToField = () => {
    clearTimeout(typing);
    return mayLeave() && goToText(field.value, typed, { isStep: true });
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
      if (!editor?.isUnsaved()) typing = setTimeout(goToField, 300);
    },
  });
  const create = async () => {
    if (!mayLeave()) return;
    // The user has agreed to discard the edit, so the dialog is the only unsaved work from here on.
    if (editor) select(chosen.key, chosen.all);
    const { signal } = selection;
    const key = await createKey(chosen.all && chosen.key.endsWith("/") ? chosen.key : "");
    if (key && isGranted("read", { key, all: false })) await showChanged(signal, key, { isKey: true, isStep: true });
  };
  const creator = changing("New key…", () => `${program()} put KEY VALUE`, create);
  const refresh = () => mayLeave() && go(chosen.key, { isKey: !chosen.all, isPrefix: chosen.all, refresh: true });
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
    if (!grants.read.length) return present(el("p", { class: "lead" }, `${feed.user} has no permission to read any keys.`));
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
    present(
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
    const text = `${counted(lost.keys, "key was", "keys were")} deleted here at ${moment(lost.revision)}${inRequests(lost.requests)}. `;
    const next = lost.undone ? UNDONE : el("a", { href: undoAddress(lost) }, "Review and undo");
    put(missing, el("div", { class: lost.undone ? "notice good" : "notice" }, text, next, neighborsOf(lost)));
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
    const { signal } = selection;
    const line = `${program()} del --prefix ${keyArgument(prefix)}`;
    const changed = el(
      "div",
      el("div", { class: "notice" }, "Nothing was deleted, because keys with this prefix were written in the meantime."),
      el("p", { class: "lead" }, "If clients keep writing, this command deletes the keys anyway:"),
      command(line),
    );
    const already = "These keys have already been deleted.";
    for (let [isAgain, isDone] = [false, false]; !isDone; isAgain = true) {
      const { count, revision } = await range(prefix, { end: afterAll(prefix), count_only: true });
      if (signal.aborted && !isAgain) return;
      if (!count) {
        told(already);
        break;
      }
      const submit = async () => {
        const done = await removePrefix(prefix, revision);
        isDone = done !== null;
        if (done?.deleted === 0) told(already);
        else if (done) told(`${counted(done.deleted, "key", "keys")} deleted at revision ${grouped(done.revision)}.`);
      };
      const effects = el("div", el("p", "This deletes every key that starts with ", el("code", shown(prefix))), kept());
      const title = `Delete ${counted(count, "key", "keys")}?`;
      if (await confirmChange(title, [effects, isAgain && changed], "Delete", line, true, submit)) continue;
      if (isAgain) break;
      return;
    }
    await showChanged(signal, prefix, { isPrefix: true });
  }
  const kept = () => el("p", { class: "lead" }, "You can undo this in History, at least until the next compaction.");

  // --- One key.

  /** @param {Key} key */
  async function showKey(key) {
    const { signal } = selection;
    const { pairs, old } = await range(key);
    if (signal.aborted) return;
    if (pairs[0]) showPair(pairs[0], old);
    else {
      present(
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
    const obstacle = whyNotEditable(pair.value, kinds.has("Kubernetes"));
    const putLine = () => `${program()} put ${pair.lease ? "--ignore-lease " : ""}${keyArgument(pair.key)} < FILE`;
    present(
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
        isWritable &&
          !obstacle &&
          text !== null &&
          changing("Edit", putLine, () => (editor = keyEditor(value, pair, text, () => select(pair.key, false)))),
        el("a", { class: "button", href: `#history/${address}` }, "History"),
        el("a", { class: "button", href: `#watch/${address}` }, "Watch"),
        (pair.value.length > 4096 || text === null) && button("Download", () => download(pair)),
        isWritable && button("Delete…", () => attempt(() => remove(pair)), { class: "grave" }),
      ),
      isWritable && obstacle && el("p", { class: "note" }, obstacle),
      kinds.get(kind)?.(),
      isWritable && obstacle && !kinds.has("Kubernetes") && command(putLine()),
    );
  }
  /** @param {Pair} pair */
  async function remove({ key, mod, lease }) {
    const { signal } = selection;
    let isGone = true;
    const submit = async () => {
      const revision = await write([[key, mod]], { remove: [key] });
      if (revision !== null) return told(`Deleted at revision ${grouped(revision)}.`);
      // An earlier attempt may have succeeded, although its response was lost.
      isGone = (await range(key, { count_only: true })).count === 0;
      if (isGone) told("The key has already been deleted.");
      else told("Not deleted: the key has changed since you opened it.", true);
    };
    const effects = el(
      "div",
      el("p", el("code", shown(key))),
      writes() && el("p", { class: "lead" }, "If it has changed since you opened it, nothing is deleted."),
      kept(),
      lease && el("p", "This key is attached to a lease, so its owner may recreate it right away."),
    );
    if (!(await confirmChange("Delete this key?", effects, "Delete", `${program()} del ${keyArgument(key)}`, true, submit)))
      return;
    await showChanged(signal, isGone ? key.slice(0, key.lastIndexOf("/") + 1) : key, { isKey: !isGone });
  }

  goToAddress(address);
  return {
    go: goToAddress,
    slowly() {
      say(total, isGranted("read", EVERYTHING) ? counted(latest()?.keys ?? 0, "key", "keys") : "Keys");
      creator.hidden = !grants.write.length;
    },
    leave() {
      clearTimeout(typing);
      deselect();
      selection.abort();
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
