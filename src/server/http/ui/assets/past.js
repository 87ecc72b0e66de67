// The changes and mass deletions under a prefix. The changes loaded here only draw the timeline.

/** @typedef {{key: Key, revision: number, gone: boolean, value: Uint8Array, by: string}} Change */
/**
 * One revision and one of its keys. `missing` counts the deleted keys that haven't been written since. A `count` of 0 stands
 * for the changes from this revision on that haven't been loaded.
 * @typedef {{revision: number, key: Key, by: string, count: number, deleted: number, missing: number}} Step
 */
/**
 * A key that differs between two revisions, with its newer mod revision.
 * @typedef {{key: Key, kind: "gone" | "changed" | "new", mod: number}} Difference
 */
/** Two revisions to compare. A `to` of 0 means the latest. @typedef {{from: number, to: number}} Revisions */
/**
 * Many keys that one request deleted, or several smaller ones in a row. `t` is 0 if the time is unknown.
 * `burst` also has the same user's neighboring requests, if there are any. The user decides whether to join them.
 * It is `undone` once all its keys have been written again. Until then, `missing` is one that hasn't.
 * @typedef {{revision: number, last: number, keys: number, requests: number, prefix: Key, by: string, t: number, span: Span,
 *   burst: Deletion | null, undone?: boolean, missing?: Key}} Deletion
 */
/** @typedef {{key: Key, all: boolean, end: Key | undefined, address: string, text: string}} Scope */

/**
 * Parses the scope in a link or an input field: one key, or a prefix if it ends with a slash or a star.
 * @param {string} text
 * @param {(text: string) => Key} read
 * @returns {Scope}
 */
function scopeOf(text, read) {
  const all = text === "" || /[/*]$/.test(text);
  const key = read(text.replace(/\*$/, ""));
  return {
    key,
    all,
    end: all ? afterAll(key) : undefined,
    address: addressOf({ key, all }),
    text: shown(key).replace(/\*$/, "\\x2a") + starOf({ key, all }),
  };
}
const starOf = (/** @type {{key: Key, all: boolean}} */ { key, all }) => (all && key !== "" && !key.endsWith("/") ? "*" : "");
const addressOf = (/** @type {{key: Key, all: boolean}} */ scope) =>
  (scope.all ? inAddress(scope.key) : inAddress(scope.key).replace(/\/$/, "%2f")) + starOf(scope);
const scopeOfPrefix = (/** @type {Key} */ key) => ({ key, all: true });
/**
 * A link to the keys as they were at a revision, such as #history/shop/@51083.
 * @param {{key: Key, all: boolean}} scope
 * @param {number} revision
 */
const momentAddress = (scope, revision) => `#history/${addressOf(scope)}@${revision}`;
/**
 * A link to the undo of one deletion, such as #history/shop/@51083..51090.
 * @param {{prefix: Key, revision: number, last: number}} deletion
 */
const undoAddress = ({ prefix, revision, last }) => `${momentAddress(scopeOfPrefix(prefix), revision - 1)}..${last}`;
const UNDONE = "All of these keys have been written again.";

/**
 * Loads mass deletions, newest first. The member finds them even after many later changes.
 * @param {Key} prefix
 * @param {AbortSignal} [signal]
 * @param {number} [after]
 * @param {number} [min] the fewest keys; 0 is the member's default
 * @returns {Promise<{list: Deletion[], revision: number}>}
 */
async function deletionsOf(prefix, signal, after = 0, min = 0) {
  const parts = grantedParts("read", scopeOfPrefix(prefix)).filter((part) => !isOneKey(part));
  const answers = await Promise.all(parts.map((part) => look("deletions", { ...spanQuery(part), after, min }, signal)));
  if (answers.some(({ deletions }) => deletions.length)) await loadTimes();
  /** @type {(one: any, part: Span) => Deletion} */
  const read = (one, part) => {
    const narrowest = atob(one.prefix).length > prefix.length ? atob(one.prefix) : prefix;
    return {
      ...one,
      last: one.last_revision,
      prefix: narrowest,
      span: clipped([part], spanOf(scopeOfPrefix(narrowest)))[0],
      t: isUntimed(one.revision) ? 0 : (whenOf(one.revision) ?? 0),
      burst: one.burst ? read(one.burst, part) : null,
    };
  };
  /** @type {Deletion[]} */
  const list = answers.flatMap(({ deletions }, i) => deletions.map((/** @type {any} */ one) => read(one, parts[i])));
  const revision = answers.length ? Math.min(...answers.map((answer) => answer.revision)) : after;
  return { list: list.filter((one) => !isRoutine(one.prefix)).sort((a, b) => b.last - a.last), revision };
}
/**
 * Brings `undone` up to date. If the member can't tell, the deletion stays on offer, and its preview shows why.
 * @param {Deletion} deletion
 * @param {AbortSignal} [signal]
 */
async function checkUndone(deletion, signal) {
  const { span, revision, last, by, missing, undone } = deletion;
  try {
    // Asking about one key is much cheaper than comparing all of them.
    if (
      undone ||
      (missing && (await changesOf({ key: missing, all: false }, 1, { keys_only: "true" })).changes[0]?.revision <= last)
    )
      return;
    const { key } = await look("missing", { ...spanQuery(span), from: revision - 1, deletion: last, by }, signal);
    Object.assign(deletion, { undone: key === null, missing: atob(key ?? "") });
  } catch (error) {
    if (error instanceof Dropped) throw error;
  }
}
/**
 * Kubernetes' events and the load of `quorate dev` are deleted by the hundred all the time.
 * @param {Key} key
 */
const isRoutine = (key) => key.startsWith("/registry/events/") || (Boolean(feed.hello?.dev) && key.startsWith("load/"));
/**
 * The latest few mass deletions, for views that also work without them.
 * @param {Key} prefix
 * @param {AbortSignal} signal
 */
async function deletionsIfKnown(prefix, signal) {
  const { list } = await deletionsOf(prefix, signal).catch(() => ({ list: [] }));
  const newest = list.slice(0, 5);
  await Promise.all(newest.map((one) => checkUndone(one, signal)));
  return newest;
}
/** @param {Deletion} deletion */
const isRecent = ({ t }) => !t || now() - t < 8.64e7;
/** @param {Deletion} deletion */
const deletionText = ({ keys, prefix, by, requests }) =>
  prose(counted(keys, "key", "keys"), prefix && `under ${shown(prefix)}`, "deleted", by && `by ${by}`) + inRequests(requests);
const inRequests = (/** @type {number} */ count) => (count > 1 ? ` in ${grouped(count)} requests` : "");
/**
 * Mentions the neighboring requests, which the undo of this deletion leaves out.
 * @param {Deletion} deletion
 */
function neighborsOf({ burst, keys, requests, undone }) {
  if (!burst || undone) return null;
  const others = counted(burst.requests - requests, "separate request", "separate requests");
  const text = `${others} nearby deleted ${counted(burst.keys - keys, "more key", "more keys")}. `;
  return el("small", { class: "neighbors" }, text, el("a", { href: undoAddress(burst) }, "Review them together"));
}

/**
 * A cursor into the changes, newest first. It continues before a revision, or before a part of a very large revision.
 * @typedef {{before: number, part: number}} Place
 */
/**
 * Loads a page of changes, newest first. `next` is null at the end of the retained history.
 * @param {{key: Key, all: boolean}} scope
 * @param {number} limit
 * @param {Partial<Place> & {keys_only?: string}} [options]
 * @returns {Promise<{changes: Change[], next: Place | null, oldest: number}>}
 */
async function changesOf(scope, limit, options) {
  const answer = await look("changes", { ...keysQuery(scope), limit, ...options });
  /** @type {Change[]} */
  const changes = answer.changes.map((/** @type {any} */ one) => ({
    key: atob(one.key),
    revision: one.revision,
    gone: one.kind === "delete",
    value: toBytes(one.value ?? ""),
    by: one.by ?? "",
  }));
  return { changes, next: answer.next ? { before: answer.next, part: answer.part ?? 0 } : null, oldest: answer.oldest };
}

class Past {
  /** Where older changes go on, if there are any. @type {Place | null} */
  older = null;
  /** The oldest revision in the retained history. */
  oldest = 0;
  /** Oldest first. @type {Step[]} */
  steps = [];
  /** Set it to stop loading. */
  closed = false;
  /** Keys that the loaded steps wrote. @type {Set<Key>} */
  #written = new Set();

  /** @param {{key: Key, all: boolean}} scope */
  constructor(scope) {
    this.scope = scope;
  }
  /** Reloads, starting from the newest change. */
  async start() {
    [this.steps, this.older, this.#written] = [[], null, new Set()];
    await this.more();
  }
  /** Loads at least one page of older changes. Never stops inside a revision, so that the counts are complete. */
  async more(wanted = 2000) {
    do {
      const place = this.older;
      const { changes, next, oldest } = await changesOf(this.scope, 1000, { ...place, keys_only: "true" });
      // After a double click, the other call has counted this page.
      if (place !== this.older || this.closed) return;
      for (const { revision, key, by, gone } of changes) {
        if (this.steps[0]?.revision !== revision) this.steps.unshift({ revision, key, by, count: 0, deleted: 0, missing: 0 });
        const [step] = this.steps;
        step.count++;
        if (gone) step.deleted++;
        else this.#written.add(key);
        if (!this.#written.has(key)) step.missing++;
      }
      wanted -= changes.length;
      [this.older, this.oldest] = [next, oldest];
    } while (this.older && (wanted > 0 || this.older.part > 0));
  }
  /**
   * The place in `steps` of the state at a revision. If that is older than the loaded steps, the changes in between are skipped.
   * @param {number} revision
   * @param {Deletion} [deletion] what happened next, if that is known
   */
  placeAt(revision, deletion) {
    const unloaded = (/** @type {number} */ from) => ({ revision: from, key: "", by: "", count: 0, deleted: 0, missing: 0 });
    const place = this.steps.filter((step) => step.revision <= revision).length;
    const isSkipped = place ? this.steps[place - 1].count === 0 : this.older !== null;
    if (!isSkipped || this.steps[place]?.revision === revision + 1) return place;
    const added = [unloaded(revision + 1)];
    if (deletion) {
      Object.assign(added[0], { by: deletion.by, count: deletion.keys, deleted: deletion.keys });
      if (deletion.last + 1 < this.steps[place].revision) added.push(unloaded(deletion.last + 1));
    }
    this.steps.splice(place, 0, ...added);
    if (!place) this.older = { before: revision + 1, part: 0 };
    return place;
  }
  /**
   * The latest deletion among the loaded steps of which several keys are still missing, with its neighbors.
   * @param {AbortSignal} signal
   */
  async smallDeletion(signal) {
    const lossy = this.steps.filter((step) => step.missing > 0 && !isRoutine(step.key));
    if (!this.scope.all || !lossy.length) return undefined;
    const { list } = await deletionsOf(this.scope.key, signal, lossy[0].revision - 1, 2).catch(() => ({ list: [] }));
    const missing = (/** @type {Deletion} */ { revision, last, prefix }) =>
      lossy
        .filter((step) => step.revision >= revision && step.revision <= last && step.key.startsWith(prefix))
        .reduce((sum, step) => sum + step.missing, 0);
    return list.find((one) => missing(one) > 1);
  }
}
