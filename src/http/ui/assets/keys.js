// What a folder holds, and one key: to read, to edit against the revision that was seen, to delete.

/** @type {ViewOf} */
function keysView(box, address) {
  let chosen = "";
  const value = el("section", { class: "value", "aria-label": "Value" });
  const tree = keyTree((key, folder) => {
    chosen = key;
    history.replaceState(null, "", `#keys/${inAddress(key)}`);
    attempt(() => (folder ? showFolder(key) : showKey(key)), value);
  });
  const go = (/** @type {Key} */ key) => attempt(() => tree.go(key), value);
  const field = el("input", {
    type: "search",
    class: "mono grow",
    placeholder: "Go to a key or a prefix, as services/pay",
    "aria-label": "Go to a key or a prefix",
    autocomplete: "off",
    spellcheck: "false",
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key === "Enter") go(typed(field.value));
    },
  });
  const total = grouped(latest()?.keys ?? 0);
  put(
    box,
    heading(
      `${total} keys`,
      "Folders are what stands before a slash. Only what is on the screen is fetched.",
      changing("New key…", () => `${program()} put ${quoted(chosen || "KEY")} VALUE`, create),
    ),
    el(
      "div",
      { class: "tools" },
      field,
      button("Go", () => go(typed(field.value))),
    ),
    el("div", { class: "browser" }, tree.box, value),
  );

  // --- A folder: its first keys with their values, so that nobody opens them one by one.

  /** @param {Key} prefix */
  async function showFolder(prefix) {
    const { pairs, count, old } = await range(prefix, { end: afterAll(prefix), limit: 20 });
    if (chosen !== prefix) return;
    const missing = el("div");
    const link = (/** @type {string} */ view, /** @type {string} */ words) =>
      el("a", { class: "button", href: `#${view}/${inAddress(prefix)}${prefix.endsWith("/") ? "" : "*"}` }, words);
    put(
      value,
      el("h2", shown(prefix) || "All keys"),
      el(
        "p",
        { class: "lead" },
        prefix ? `${counted(count, "key begins", "keys begin")} with this.` : counted(count, "key", "keys"),
      ),
      old && mayBeOld(),
      missing,
      el(
        "div",
        { class: "tools apart" },
        link("history", "Its history"),
        link("watch", "Watch it"),
        prefix &&
          count > 0 &&
          changing(
            "Delete all…",
            () => `${program()} del --prefix ${quoted(prefix)}`,
            () => removeAll(prefix, count),
            { class: "grave" },
          ),
      ),
      pairTable(pairs, prefix, count),
    );
    const past = new Past({ key: prefix, all: true });
    await past.more(0);
    const lost = past.massDeletion();
    if (lost) {
      put(
        missing,
        el(
          "div",
          { class: "notice" },
          `${counted(lost.deleted, "key was", "keys were")} deleted here at ${moment(lost.revision)}. `,
          el("a", { href: `#history/${inAddress(prefix)}${prefix.endsWith("/") ? "" : "*"}` }, "See them and put them back"),
        ),
      );
    }
  }
  /**
   * @param {Key} prefix
   * @param {number} count
   */
  async function removeAll(prefix, count) {
    const yes = await ask(
      `Delete ${counted(count, "key", "keys")}?`,
      el("div", el("p", "All that begin with ", el("code", shown(prefix))), kept()),
      "Delete",
      true,
    );
    if (!yes) return;
    const answer = await call("kv/deleterange", { key: btoa(prefix), range_end: btoa(afterAll(prefix)) });
    told(
      `${counted(Number(answer.deleted ?? 0), "key", "keys")} deleted at revision ${grouped(Number(answer.header.revision))}`,
    );
    await tree.anew(prefix);
  }
  const kept = () =>
    el("p", { class: "lead" }, "History keeps what was there until it is compacted; it can be put back from there.");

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
        el("p", { class: "lead" }, "There is no such key any more."),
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
    const address = inAddress(pair.key);
    const kinds = waysToShow(pair.value);
    const ways = [...kinds.keys()];
    const kind = wanted && kinds.has(wanted) ? wanted : ways[0];
    const text = textOf(pair.value);
    const editable = text !== null && !kinds.has("Kubernetes") && pair.value.length <= LONG;
    const remove = async () => {
      const yes = await ask(
        "Delete this key?",
        el(
          "div",
          el("p", el("code", shown(pair.key))),
          el("p", { class: "lead" }, `Only if it is still at revision ${grouped(pair.mod)}.`),
          kept(),
          pair.lease && el("p", "It belongs to a lease: its owner may put it again at once."),
        ),
        "Delete",
        true,
      );
      if (!yes) return;
      const revision = await write([[pair.key, pair.mod]], { remove: [pair.key] });
      if (revision === null) told("Somebody has changed it meanwhile: nothing was deleted");
      else told(`Deleted at revision ${grouped(revision)}`);
      await (revision === null ? showKey(pair.key) : tree.anew(pair.key.slice(0, pair.key.lastIndexOf("/") + 1)));
    };
    put(
      value,
      el("h2", shown(pair.key)),
      old && mayBeOld(),
      el(
        "dl",
        { class: "facts" },
        fact("changed at revision", grouped(pair.mod)),
        fact("version", grouped(pair.version)),
        fact("created at", grouped(pair.create)),
        fact("size", bytes(pair.value.length)),
        pair.lease && fact("lease", el("a", { href: "#leases" }, pair.lease)),
      ),
      el(
        "div",
        { class: "tools" },
        el(
          "span",
          { class: "tabs", role: "tablist", "aria-label": "Shown as" },
          ways.map((name) => button(name, () => showPair(pair, old, name), { role: "tab", "aria-selected": name === kind })),
        ),
        el("span", { class: "grow" }),
        editable &&
          changing(
            "Edit",
            () => `${program()} put ${quoted(pair.key)} < FILE`,
            () => edit(pair, text),
          ),
        el("a", { class: "button", href: `#history/${address}` }, "History"),
        el("a", { class: "button", href: `#watch/${address}` }, "Watch"),
        pair.value.length > 4096 && button("Download", () => download(pair)),
        changing("Delete…", () => `${program()} del ${quoted(pair.key)}`, remove, { class: "grave" }),
      ),
      kinds.get(kind)?.(),
    );
  }

  /** Ends the watch that tells an editor of others' changes. */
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
    const done = () => {
      alone();
      return showKey(pair.key);
    };
    const save = async () => {
      if (
        isJson(text) &&
        !isJson(area.value) &&
        !(await ask("This is no JSON any more", el("p", "It was when you began."), "Save it all the same"))
      )
        return;
      const revision = await write([[pair.key, seen]], { put: [[pair.key, utf8.encode(area.value)]] });
      if (revision === null) return conflict();
      told(`Saved as revision ${grouped(revision)}`);
      await done();
    };
    const conflict = async () => {
      const theirs = (await range(pair.key)).pairs[0];
      put(
        warning,
        el(
          "div",
          { class: "notice" },
          el("b", "Not saved: the key was changed since you opened it."),
          " This is what your text would do to the value of now:",
        ),
        diff(theirs ? (textOf(theirs.value) ?? "") : "", area.value),
        el(
          "div",
          { class: "tools apart" },
          button("Save mine over it", () =>
            attempt(() => {
              seen = theirs?.mod ?? 0;
              return save();
            }),
          ),
          theirs && button("Begin anew from theirs", () => edit(theirs, textOf(theirs.value) ?? "")),
        ),
      );
    };
    put(
      value,
      el("h2", shown(pair.key)),
      el("p", { class: "lead" }, `Saved only if nobody changes it meanwhile: you have seen revision ${grouped(pair.mod)}.`),
      warning,
      area,
      el(
        "div",
        { class: "tools apart" },
        button("Save", () => attempt(save), { class: "first" }),
        button("Cancel", () => attempt(done)),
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
          `Somebody has just changed this key (revision ${grouped(change.revision)}). Your text is still here.`,
        ),
      );
    });
  }
  async function create() {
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
        el("p", { class: "note" }, "Only if there is no such key yet."),
      ),
      "Create",
    );
    const key = typed(name.value);
    if (!yes || !key) return;
    const revision = await write([[key, 0]], { put: [[key, utf8.encode(text.value)]] });
    told(revision === null ? "There is such a key already: nothing was written" : `Created at revision ${grouped(revision)}`);
    await tree.anew(key);
  }

  go(fromAddress(address));
  return {
    go: (next) => {
      alone();
      go(fromAddress(next));
    },
    leave: () => alone(),
  };
}

const mayBeOld = () => el("div", { class: "notice" }, "No majority answers now: this is what the member has, and may be old.");
/**
 * The first pairs of many, a line each.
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
        ? `bytes, ${bytes(pair.value.length)}`
        : shownText(text.slice(0, 400)).replace(/\s+/g, " ").slice(0, 120);
  };
  return el(
    "table",
    { class: "some" },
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
        el("tr", el("td", { class: "note", colspan: 3 }, `the first ${pairs.length} of ${grouped(count)}`)),
    ),
  );
}
/** @param {Pair} pair */
function download(pair) {
  const address = URL.createObjectURL(new Blob([/** @type {BlobPart} */ (pair.value)]));
  el("a", { href: address, download: shown(pair.key).split("/").pop() || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(address), 10_000);
}
