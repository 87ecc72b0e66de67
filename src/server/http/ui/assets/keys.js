// The Keys view: list a folder, and read, edit or delete a key. Saving fails if the key has changed meanwhile.

/** @type {ViewOf} */
function keysView(box, address) {
  let chosen = "";
  /** Cancels the search for deletions in the previously selected folder. */
  let search = new AbortController();
  const value = el("section", { class: "value", "aria-label": "Value" });
  const tree = keyTree((key, folder) => {
    if (!box.isConnected) return;
    chosen = key;
    search.abort();
    search = new AbortController();
    history.replaceState(null, "", `#keys/${inAddress(key)}`);
    attempt(() => (folder ? showFolder(key) : showKey(key)), value);
  });
  const total = el("span");
  let going = Promise.resolve();
  /** Selections load one at a time, so that the last one wins. */
  const go = (/** @type {Key} */ key) => (going = going.then(() => attempt(() => tree.go(key), value)));
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let typing;
  const goToField = () => {
    clearTimeout(typing);
    if (mayLeave()) go(typed(field.value));
  };
  /** Whether the editor has unsaved changes. */
  let unsaved = () => false;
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
  put(
    box,
    heading(
      total,
      "Keys are grouped at each slash.",
      changing("New key…", () => `${program()} put ${keyArgument(chosen || "KEY")} VALUE`, create),
    ),
    el("div", { class: "tools" }, field, button("Go", goToField)),
    el("div", { class: "browser" }, tree.box, value),
  );

  // --- A folder: its first keys with their values, and what takes up its space.

  /** @param {Key} prefix */
  async function showFolder(prefix) {
    const { pairs, count, old } = await range(prefix, { end: afterAll(prefix), limit: 20 });
    if (chosen !== prefix) return;
    const scope = scopeOfPrefix(prefix);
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
      el("p", { class: "lead" }, `${counted(count, "key", "keys")}${prefix ? " with this prefix" : ""}`),
      old && mayBeOld(),
      missing,
      el(
        "div",
        { class: "tools apart" },
        linkButton(`#history/${addressOf(scope)}`, "History"),
        linkButton(`#watch/${addressOf(scope)}`, "Watch"),
        count > 0 && button("Show space used", () => attempt(measure, space)),
        prefix && count > 0 && button("Delete all…", () => attempt(() => removeAll(prefix)), { class: "grave" }),
      ),
      space,
      pairTable(pairs, prefix, count),
    );
    const lost = await lastDeletion(prefix);
    if (lost) {
      put(
        missing,
        el(
          "div",
          { class: "notice" },
          `${counted(lost.keys, "key was", "keys were")} deleted here at ${moment(lost.revision)}. `,
          el("a", { href: momentAddress(scope, lost.revision - 1) }, "Review and undo"),
        ),
      );
    }
  }
  /**
   * A recent mass deletion, or else a smaller one among the latest changes.
   * @param {Key} prefix
   */
  async function lastDeletion(prefix) {
    // Keys can be browsed without a quorum, but their latest changes can't.
    const frame = latest();
    if (frame && !serves(frame)) return undefined;
    const large = (await deletionsIfKnown(prefix, search.signal)).find(isRecent);
    if (large || chosen !== prefix) return large;
    const past = new Past(scopeOfPrefix(prefix));
    await Promise.all([past.more(0), loadTimes()]);
    return past.smallDeletion(search.signal);
  }
  /** @param {Key} prefix */
  async function removeAll(prefix) {
    const { count } = await range(prefix, { end: afterAll(prefix), count_only: true });
    const yes = await confirmChange(
      `Delete ${counted(count, "key", "keys")}?`,
      el("div", el("p", "This deletes every key that starts with ", el("code", shown(prefix))), kept()),
      "Delete",
      `${program()} del --prefix ${keyArgument(prefix)}`,
      true,
    );
    if (!yes) return;
    const answer = await call("kv/deleterange", { key: btoa(prefix), range_end: btoa(afterAll(prefix)) });
    told(
      `${counted(Number(answer.deleted ?? 0), "key", "keys")} deleted at revision ${grouped(Number(answer.header.revision))}.`,
    );
    await tree.refresh(prefix);
  }
  const kept = () => el("p", { class: "lead" }, "You can undo this in History, at least until the next compaction.");

  // --- One key.

  /**
   * @param {Key} key
   * @param {string} [kind]
   */
  async function showKey(key, kind) {
    const { pairs, old } = await range(key);
    if (chosen !== key) return;
    if (pairs[0]) showPair(pairs[0], old, kind);
    else {
      put(
        value,
        el("h2", shown(key)),
        el("p", { class: "lead" }, "This key doesn't exist."),
        el("div", { class: "tools apart" }, el("a", { class: "button", href: `#history/${inAddress(key)}` }, "History")),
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
    const editable = text !== null && !kinds.has("Kubernetes") && pair.value.length <= LONG;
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
      await (revision === null ? showKey(pair.key) : tree.refresh(pair.key.slice(0, pair.key.lastIndexOf("/") + 1)));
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
            () => `${program()} put ${keyArgument(pair.key)} < FILE`,
            () => edit(pair, text),
          ),
        el("a", { class: "button", href: `#history/${address}` }, "History"),
        el("a", { class: "button", href: `#watch/${address}` }, "Watch"),
        pair.value.length > 4096 && button("Download", () => download(pair)),
        button("Delete…", () => attempt(remove), { class: "grave" }),
      ),
      kinds.get(kind)?.(),
    );
  }

  /** Cancels the watch that notifies the editor of concurrent changes. */
  let alone = () => {};
  /**
   * @param {Pair} pair
   * @param {string} text
   */
  function edit(pair, text) {
    alone();
    let seen = pair.mod;
    const area = el("textarea", { spellcheck: "false", "aria-label": "New value", value: text });
    const warning = el("div", { role: "status" });
    const original = area.value;
    unsaved = () => area.isConnected && area.value !== original;
    const done = () => {
      alone();
      return showKey(pair.key);
    };
    const save = async () => {
      if (
        isJson(text) &&
        !isJson(area.value) &&
        !(await ask("This isn't valid JSON", el("p", "The value was valid JSON before you edited it."), "Save anyway"))
      )
        return;
      const revision = await write([[pair.key, seen]], { put: [[pair.key, utf8.encode(withLineEnds(text, area.value))]] });
      if (revision === null) return conflict();
      told(`Saved as revision ${grouped(revision)}.`);
      await done();
    };
    const conflict = async () => {
      const theirs = (await range(pair.key)).pairs[0];
      put(
        warning,
        el(
          "div",
          { class: "notice" },
          el("b", "Not saved: the key has changed since you opened it."),
          " Your text compared with the current value:",
        ),
        diff(theirs ? (textOf(theirs.value) ?? "") : "", withLineEnds(text, area.value)),
        el(
          "div",
          { class: "tools apart" },
          button("Overwrite with my changes", () =>
            attempt(() => {
              seen = theirs?.mod ?? 0;
              return save();
            }),
          ),
          theirs && button("Discard my changes", () => edit(theirs, textOf(theirs.value) ?? "")),
        ),
      );
    };
    put(
      value,
      el("h2", shown(pair.key)),
      el(
        "p",
        { class: "lead" },
        `You are editing revision ${grouped(pair.mod)}. If the key changes in the meantime, you'll be asked before it is overwritten.`,
      ),
      warning,
      area,
      el(
        "div",
        { class: "tools apart" },
        button("Save", () => attempt(save), { class: "first" }),
        button("Cancel", () => mayLeave() && attempt(done)),
      ),
    );
    area.focus();
    alone = follow(pair.key, undefined, pair.mod + 1, ([change]) => {
      if (!change || !area.isConnected || warning.childElementCount) return;
      put(
        warning,
        el(
          "div",
          { class: "notice" },
          `This key was just changed (revision ${grouped(change.revision)}). Your edits are still here.`,
        ),
      );
    });
  }
  async function create() {
    if (!mayLeave()) return;
    const name = el("input", {
      type: "text",
      class: "mono",
      id: "new-key",
      value: chosen.endsWith("/") ? shown(chosen) : "",
      spellcheck: "false",
    });
    const text = el("textarea", { id: "new-value", rows: 5 });
    const yes = await ask(
      "New key",
      el(
        "div",
        el(
          "div",
          { class: "fields" },
          el("label", { for: "new-key" }, "Key"),
          name,
          el("label", { for: "new-value" }, "Value"),
          text,
        ),
        el("p", { class: "note" }, "An existing key is never overwritten."),
      ),
      "Create",
    );
    const key = typed(name.value);
    if (!yes || !key) return;
    const revision = await write([[key, 0]], { put: [[key, utf8.encode(text.value)]] });
    told(revision === null ? "Not created: the key already exists." : `Created at revision ${grouped(revision)}.`);
    await tree.refresh(key);
  }

  go(fromAddress(address));
  return {
    go: (next) => {
      alone();
      go(fromAddress(next));
    },
    unsaved: () => unsaved(),
    slowly: () => say(total, counted(latest()?.keys ?? 0, "key", "keys")),
    leave() {
      clearTimeout(typing);
      search.abort();
      alone();
    },
  };
}

const mayBeOld = () =>
  el("div", { class: "notice" }, "A quorum didn't respond. This is the member's own copy, which may be stale.");
/**
 * A table of the first key-value pairs in a range.
 * @param {Pair[]} pairs
 * @param {Key} prefix
 * @param {number} count
 */
function pairTable(pairs, prefix, count) {
  if (!pairs.length) return null;
  const preview = (/** @type {Pair} */ pair) => {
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
            el(
              "a",
              { href: `#keys/${inAddress(pair.key)}` },
              el("code", shown(pair.key.slice(prefix.length)) || shown(pair.key)),
            ),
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
