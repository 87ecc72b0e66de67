// The changes under a prefix, and undo. The member computes what to undo: the changes loaded here only draw the timeline.

/** @typedef {{key: Key, revision: number, gone: boolean, value: Uint8Array, by: string}} Change */
/**
 * One revision and one of its keys. `missing` counts the deleted keys that haven't been written since. A `count` of 0 stands
 * for the changes from this revision on that haven't been loaded.
 * @typedef {{revision: number, key: Key, by: string, count: number, deleted: number, missing: number}} Step
 */
/**
 * A key that differs between two revisions, with its newer mod revision and its old value (base64) and lease.
 * @typedef {{key: Key, kind: "gone" | "changed" | "new", mod: number, value: string, lease: string}} Difference
 */
/** Two revisions to compare. A `to` of 0 means the latest. @typedef {{from: number, to: number}} Revisions */
/**
 * Many keys deleted at once, in one revision or a burst of them. `t` is 0 if the time is unknown.
 * @typedef {{revision: number, last: number, keys: number, prefix: Key, by: string, t: number}} Deletion
 */
/** @typedef {{key: Key, all: boolean, end: Key | undefined, address: string, text: string}} Scope */

/** So many keys go into one transaction: members allow 128 by default. */
const AT_ONCE = 100;
/** Members refuse longer requests, by default from 1.5 MiB; base64 and names take their part. */
const TOGETHER = 700_000;

/**
 * What an address or a field names: one key; with a slash or a star at the end all that begin so.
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
 * Newest first. The member finds them behind any number of other changes.
 * @param {Key} prefix
 * @param {AbortSignal} [signal]
 * @param {number} [after]
 * @returns {Promise<{list: Deletion[], revision: number}>}
 */
async function deletionsOf(prefix, signal, after = 0) {
  const { deletions, revision } = await look("deletions", { prefix: btoa(prefix), after }, signal);
  if (deletions.length) await loadTimes();
  /** @type {Deletion[]} */
  const list = deletions.map((/** @type {any} */ one) => ({
    ...one,
    last: one.last_revision,
    prefix: atob(one.prefix),
    t: whenOf(one.revision) ?? 0,
  }));
  return { list: list.filter((one) => !isRoutine(one.prefix)), revision };
}
/**
 * Kubernetes' events and the load of `quorate dev` are deleted by the hundred all the time.
 * @param {Key} key
 */
const isRoutine = (key) => key.startsWith("/registry/events/") || (Boolean(feed.hello?.dev) && key.startsWith("load/"));
/**
 * Like deletionsOf(), for views that also work without the result.
 * @param {Key} prefix
 * @param {AbortSignal} signal
 */
const deletionsIfKnown = (prefix, signal) =>
  deletionsOf(prefix, signal).then(
    ({ list }) => list,
    () => [],
  );
/** @param {Deletion} deletion */
const isRecent = ({ t }) => !t || now() - t < 8.64e7;
/** @param {Deletion} deletion */
const deletionText = ({ keys, prefix, by }) =>
  prose(counted(keys, "key", "keys"), prefix && `under ${shown(prefix)}`, "deleted", by && `by ${by}`);

/**
 * Where to go on among changes that are told newest first: before a revision; within one of very many changes, before a part.
 * @typedef {{before: number, part: number}} Place
 */
/**
 * Newest first; `next` is null at the end of what is kept.
 * @param {{key: Key, all: boolean}} scope
 * @param {number} limit
 * @param {Partial<Place> & {keys_only?: string}} [options]
 * @returns {Promise<{changes: Change[], next: Place | null, oldest: number}>}
 */
async function changesOf({ key, all }, limit, options) {
  const answer = await look("changes", { prefix: btoa(key), limit, ...options, ...(all ? {} : { one: "true" }) });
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
  /** What was before this revision is gone. */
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
  /** From the newest change on, again. */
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
  /** The latest step that deleted several keys that are still missing. */
  massDeletion() {
    return this.steps.filter((step) => step.missing > 1 && !isRoutine(step.key)).pop();
  }
}

/**
 * The member's undo plan, page by page. With `preview`, a page lists only that many keys, without values.
 * @param {Scope} scope
 * @param {Revisions & {preview?: number}} options
 * @returns {AsyncGenerator<{rows: Difference[], counts: Record<string, number>, to: number}>}
 */
async function* planOf({ key, all }, options) {
  const query = { prefix: btoa(key), one: String(!all), next: "", ...options };
  do {
    const { rows, counts, to, next } = await look("diff", query);
    yield { rows: rows.map((/** @type {any} */ row) => ({ ...row, key: atob(row.key) })), counts, to };
    Object.assign(query, { to, next });
  } while (query.next);
}
/**
 * Restores the keys that haven't changed since the plan was made, and counts them in `done`.
 * @param {Difference[]} rows
 * @param {{written: number, kept: number, revision: number}} done
 * @returns {Promise<void>}
 */
async function restore(rows, done) {
  const size = rows.reduce((sum, row) => sum + row.value.length + 2 * row.key.length, 0);
  if (rows.length === 1 || size < TOGETHER) {
    try {
      const revision = await write(
        rows.map((row) => [row.key, row.mod]),
        {
          put: rows.filter((row) => row.kind !== "new").map((row) => [row.key, toBytes(row.value), row.lease]),
          remove: rows.filter((row) => row.kind === "new").map((row) => row.key),
        },
      );
      if (revision) return void Object.assign(done, { written: done.written + rows.length, revision });
      if (rows.length === 1) return void done.kept++;
    } catch (error) {
      if (!/lease not found/.test(String(error))) throw error;
      if (rows.length === 1) return restore([{ ...rows[0], lease: "" }], done);
    }
  }
  // Split the batch, so that one changed key or expired lease doesn't hold back the rest.
  await restore(rows.slice(0, rows.length >> 1), done);
  await restore(rows.slice(rows.length >> 1), done);
}
