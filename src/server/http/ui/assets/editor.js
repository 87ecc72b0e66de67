// Editing and creating a key. Neither overwrites a value that the user hasn't seen, and no error loses what was typed.

/**
 * Whether a key has this value. After a lost response, that means that the earlier attempt succeeded.
 * @param {Pair | undefined} pair
 * @param {Uint8Array} value
 */
const holds = (pair, value) => pair !== undefined && toCharacters(pair.value) === toCharacters(value);

/**
 * Shows an editor in `box`.
 * @param {HTMLElement} box
 * @param {Pair} pair
 * @param {string} text the value
 * @param {() => Promise<unknown>} done shows the key again
 */
function keyEditor(box, pair, text, done) {
  const area = el("textarea", { spellcheck: "false", "aria-label": "New value", value: text });
  const warning = el("div", { role: "status" });
  let stored = area.value;
  const edited = () => withLineEnds(text, area.value);
  /**
   * @param {number} seen the key's revision, or 0 if it is deleted
   * @param {string} [lease] for a deleted key
   */
  async function save(seen, lease) {
    const invalid = el("p", "The value was valid JSON before you edited it.");
    if (isJson(text) && !isJson(area.value) && !(await ask("This isn't valid JSON", invalid, "Save anyway"))) return;
    const [sent, value] = [area.value, utf8.encode(edited())];
    let revision = await write([[pair.key, seen]], { put: [[pair.key, value, lease]] });
    if (revision === null) {
      const theirs = (await range(pair.key)).pairs.at(0);
      if (!theirs) return deletedMeanwhile();
      if (!holds(theirs, value)) return changedMeanwhile(theirs);
      revision = theirs.mod;
    }
    stored = sent;
    told(`Saved as revision ${grouped(revision)}.`);
    await done();
  }
  /**
   * @param {string} what
   * @param {string} effect
   * @param {Child} comparison
   * @param {string} action
   * @param {() => unknown} insist
   */
  function conflict(what, effect, comparison, action, insist) {
    put(
      warning,
      el("div", { class: "notice" }, el("b", `Not saved: the key has ${what} since you opened it.`), ` ${effect}`),
      comparison,
      el(
        "div",
        { class: "tools apart" },
        button(action, () => attempt(insist)),
        button("Discard my changes", () => attempt(done)),
      ),
    );
  }
  /** @param {Pair} theirs */
  function changedMeanwhile(theirs) {
    const other = textOf(theirs.value);
    const effect =
      other === null
        ? `It now holds ${bytes(theirs.value.length)} of binary data.`
        : "Your text compared with the current value:";
    conflict("changed", effect, other !== null && diff(other, edited()), "Overwrite with my changes", () => save(theirs.mod));
  }
  async function deletedMeanwhile() {
    const hasExpired = pair.lease !== "" && (await keysOfLease(pair.lease)) === null;
    const effect = hasExpired ? "Its lease has ended. If you create the key again, it will never expire." : "";
    const action = hasExpired ? "Create it without a lease" : "Create it again";
    conflict("been deleted", effect, null, action, () => save(0, hasExpired ? "" : pair.lease));
  }
  put(
    box,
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
      button("Save", () => attempt(() => save(pair.mod)), { class: "first" }),
      button("Cancel", () => mayLeave() && attempt(done)),
    ),
  );
  area.focus();
  const close = follow(pair.key, undefined, pair.mod + 1, ([{ gone, revision }]) => {
    if (warning.childElementCount) return;
    const news = `This key was just ${gone ? "deleted" : "changed"} (revision ${grouped(revision)}). Your edits are still here.`;
    put(warning, el("div", { class: "notice" }, news));
  });
  return { close, unsaved: () => box.contains(area) && area.value !== stored };
}

/**
 * Asks for a new key and creates it. Resolves to the key, or to "" if the user cancels.
 * @param {Key} folder
 */
async function createKey(folder) {
  const hasEscapes = () => /\\x[0-9a-f]{2}/i.test(name.value);
  const name = el("input", {
    type: "text",
    class: "mono",
    id: "new-key",
    value: shown(folder),
    spellcheck: "false",
    oninput: () => (choice.hidden = !hasEscapes()),
  });
  // A name such as C:\xdata is meant as it is typed.
  const escapes = el("input", { type: "checkbox", checked: hasEscapes() });
  const choice = el("label", { class: "note", hidden: !hasEscapes() }, escapes, " Read each \\xNN in the key as one byte");
  const text = el("textarea", { id: "new-value", rows: 5 });
  let key = "";
  const submit = async () => {
    key = escapes.checked ? typed(name.value) : toCharacters(utf8.encode(name.value));
    if (!key) throw new Error("the key needs a name");
    const value = utf8.encode(text.value);
    const revision = await write([[key, 0]], { put: [[key, value]] });
    if (revision !== null) return told(`Created at revision ${grouped(revision)}.`);
    if (!holds((await range(key)).pairs.at(0), value)) throw new Error("not created: the key already exists");
    told("The key already exists, with this value.");
  };
  const form = el(
    "div",
    el(
      "div",
      { class: "fields" },
      el("label", { for: "new-key" }, "Key"),
      name,
      el("label", { for: "new-value" }, "Value"),
      text,
    ),
    choice,
    el("p", { class: "note" }, "An existing key is never overwritten."),
  );
  return (await ask("New key", form, "Create", false, submit)) ? key : "";
}
