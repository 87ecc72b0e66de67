// Editing and creating a key. Neither overwrites a value that the user hasn't seen, and no error loses what was typed.

/**
 * Whether a key has this value. After a lost response, that means that the earlier attempt succeeded.
 * @param {Pair | undefined} pair
 * @param {Uint8Array} value
 */
const holds = (pair, value) => pair !== undefined && toCharacters(pair.value) === toCharacters(value);

/**
 * Says why a value has no editor, or returns "" if it has one.
 * @param {Uint8Array} value
 * @param {boolean} isObject whether it is a Kubernetes object
 */
function whyNotEditable(value, isObject) {
  if (isObject) return "Kubernetes objects can't be edited here. Use kubectl.";
  const which = textOf(value) === null ? "Binary values" : value.length > LONG && `Values over ${bytes(LONG)}`;
  return which ? `${which} can't be edited here. Download this one, and write it back with the command below.` : "";
}

/**
 * Shows an editor in `box`.
 * @param {HTMLElement} box
 * @param {Pair} pair
 * @param {string} text the value
 * @param {() => unknown} done shows the key again
 */
function keyEditor(box, pair, text, done) {
  const area = el("textarea", { spellcheck: "false", "aria-label": "New value", value: text });
  const [lead, warning, outcome] = [el("p", { class: "lead" }), el("div", { role: "status" }), el("div", { role: "status" })];
  /** The text and revision that were opened or last saved, and the key's latest change. */
  let [stored, base, newest] = [area.value, pair.mod, { revision: pair.mod, gone: false }];
  let [isSaving, isClosed] = [false, false];
  const isUnsaved = () => area.value !== stored;
  const release = guardWork(() => (isSaving ? "Your changes are still being saved. Leave anyway?" : isUnsaved() && DISCARD));
  const edited = () => withLineEnds(text, area.value);
  /**
   * Reports beside the Save button, or below the view if the user has left the editor.
   * @param {string} message
   * @param {boolean} isBad
   */
  function report(message, isBad) {
    if (isClosed) return told(`${shown(pair.key)}: ${message}`, isBad);
    put(outcome, el("div", { class: isBad ? "notice bad" : "notice plain" }, message));
    if (isBad) outcome.scrollIntoView({ block: "nearest" });
  }
  /**
   * @param {number} seen the key's revision, or 0 if it is deleted
   * @param {string} [lease] for a deleted key
   */
  async function save(seen, lease) {
    if (isSaving) return;
    const invalid = el("p", "The value was valid JSON before you edited it.");
    if (isJson(text) && !isJson(area.value) && !(await ask("This isn't valid JSON", invalid, "Save anyway"))) return;
    isSaving = cancel.disabled = true;
    report("Saving…", false);
    try {
      await send(seen, lease);
    } catch (error) {
      if (!(error instanceof Dropped)) report(prose(!isUnconfirmed(error) && "Not saved.", reasonOf(error)), true);
    } finally {
      isSaving = cancel.disabled = false;
      update();
    }
  }
  /** @type {typeof save} */
  async function send(seen, lease) {
    const [sent, value] = [area.value, utf8.encode(edited())];
    let revision = await write([[pair.key, seen]], { put: [[pair.key, value, lease]] });
    if (revision === null) {
      const theirs = (await range(pair.key)).pairs.at(0);
      if (!theirs) return deletedMeanwhile();
      if (!holds(theirs, value)) return changedMeanwhile(theirs);
      revision = theirs.mod;
    }
    [stored, base] = [sent, revision];
    put(warning);
    const saved = `Saved as revision ${grouped(revision)}.`;
    if (isClosed) return report(saved, false);
    if (isUnsaved()) return report(`${saved} What you typed after that isn't saved yet.`, false);
    told(saved);
    done();
  }
  function update() {
    say(
      lead,
      `You are editing revision ${grouped(base)}. If the key changes in the meantime, you'll be asked before it is overwritten.`,
    );
    // The watch can report this editor's own write before the response does.
    if (isSaving || newest.revision <= base || warning.childElementCount) return;
    const news = `This key was just ${newest.gone ? "deleted" : "changed"} (revision ${grouped(newest.revision)}).`;
    put(warning, el("div", { class: "notice" }, news, " Your edits are still here."));
  }
  /**
   * @param {string} what
   * @param {string} effect
   * @param {Child} comparison
   * @param {string} action
   * @param {() => unknown} insist
   */
  function conflict(what, effect, comparison, action, insist) {
    const headline = `Not saved: the key has ${what} since you opened it.`;
    if (isClosed) return report(headline, true);
    put(outcome);
    put(
      warning,
      el("div", { class: "notice" }, el("b", headline), ` ${effect}`),
      comparison,
      el(
        "div",
        { class: "tools apart" },
        button(action, insist),
        button("Discard my changes", () => (!isSaving || mayLeave()) && done()),
      ),
    );
    warning.scrollIntoView({ block: "nearest" });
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
  const cancel = button("Cancel", () => mayLeave() && done());
  const tools = el(
    "div",
    { class: "tools apart" },
    button("Save", () => save(base), { class: "first" }),
    cancel,
  );
  put(box, el("h2", shown(pair.key)), lead, warning, area, tools, outcome);
  update();
  area.focus();
  const unfollow = follow(pair.key, undefined, pair.mod + 1, (changes) => {
    newest = changes[changes.length - 1];
    update();
  });
  const close = () => {
    isClosed = true;
    release();
    unfollow();
  };
  return { close, isUnsaved };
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
  });
  // A name such as C:\xdata is meant as it is typed.
  const escapes = el("input", { type: "checkbox", checked: hasEscapes() });
  const choice = el("label", { class: "note" }, escapes, " Read each \\xNN in the key as one byte");
  const text = el("textarea", { id: "new-value", rows: 5 });
  const named = () => (escapes.checked ? typed(name.value) : toCharacters(utf8.encode(name.value)));
  // Checking that a key doesn't exist takes the permission to read it.
  const isWriteOnly = () =>
    isGranted("write", { key: named(), all: false }) && !isGranted("read", { key: named(), all: false });
  const overwrite = el("input", { type: "checkbox" });
  const consent = el("label", { class: "note" }, overwrite, " Overwrite the key if it exists");
  const promise = el("p", { class: "note" });
  const update = () => {
    [choice.hidden, consent.hidden] = [!hasEscapes(), !isWriteOnly()];
    const unchecked = `${feed.user} can't read this key, so the page can't check whether it exists.`;
    say(promise, isWriteOnly() ? unchecked : "An existing key is never overwritten.");
  };
  let key = "";
  const submit = async () => {
    key = named();
    if (!key) throw new Error("the key needs a name");
    const value = utf8.encode(text.value);
    if (isWriteOnly()) {
      if (!overwrite.checked) throw new Error("not created: to write a key that you can't read, allow overwriting it");
      return told(`Written at revision ${grouped(Number(await write([], { put: [[key, value]] })))}.`);
    }
    const revision = await write([[key, 0]], { put: [[key, value]] });
    if (revision !== null) return told(`Created at revision ${grouped(revision)}.`);
    if (!holds((await range(key)).pairs.at(0), value)) throw new Error("not created: the key already exists");
    told("The key already exists, with this value.");
  };
  const form = el(
    "div",
    { oninput: update },
    el(
      "div",
      { class: "fields" },
      el("label", { for: "new-key" }, "Key"),
      name,
      el("label", { for: "new-value" }, "Value"),
      text,
    ),
    choice,
    promise,
    consent,
  );
  update();
  return (await ask("New key", form, "Create", false, submit)) ? key : "";
}
