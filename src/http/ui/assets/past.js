// What changed below a prefix, how it was before, and how to write that again.

/**
 * `previous` is the revision of the value that this change replaced or deleted; 0: there was none.
 * @typedef {{key: Key, revision: number, gone: boolean, value: Uint8Array, previous: number, by: string}} Change
 */
/** What one revision changed. @typedef {{revision: number, changes: Change[]}} Step */
/**
 * A key that differs between two moments. `was`: the revision of its old value, 0: there was none.
 * @typedef {{key: Key, was: number, is: Change | null}} Difference
 */
/** @typedef {{key: Key, all: boolean, end: Key | undefined, address: string, text: string}} Scope */

/** So many keys go into one transaction: members allow 128 by default. */
const AT_ONCE = 100;
/** Keys in an address take so much together: members read no longer ones than 64 KiB. */
const ADDRESS = 30_000;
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
  const star = all && key !== "" && !key.endsWith("/") ? "*" : "";
  return {
    key,
    all,
    end: all ? afterAll(key) : undefined,
    address: inAddress(key) + star,
    text: shown(key).replace(/\*$/, "\\x2a") + star,
  };
}
/**
 * Where to go on among changes that are told newest first: before a revision; within one of very many changes, before a part.
 * @typedef {{before: number, part: number}} Place
 */
/**
 * Newest first; `next` is null at the end of what is kept.
 * @param {{key: Key, all: boolean}} scope
 * @param {number} limit
 * @param {Place | null} [place]
 * @returns {Promise<{changes: Change[], next: Place | null, oldest: number}>}
 */
async function changesOf({ key, all }, limit, place) {
  const answer = await look("changes", { prefix: btoa(key), limit, ...place, ...(all ? {} : { one: "true" }) });
  /** @type {Change[]} */
  const changes = answer.changes.map((/** @type {any} */ one) => ({
    key: atob(one.key),
    revision: one.revision,
    gone: one.kind === "delete",
    value: toBytes(one.value ?? ""),
    previous: one.previous,
    by: one.by ?? "",
  }));
  return { changes, next: answer.next ? { before: answer.next, part: answer.part ?? 0 } : null, oldest: answer.oldest };
}
/**
 * Whether several keys were deleted at once lately and are still gone.
 * @param {Key} prefix
 */
async function deletedLately(prefix) {
  const { changes } = await changesOf({ key: prefix, all: true }, 200);
  const newest = new Map(changes.reverse().map((change) => [change.key, change]));
  /** @type {Map<number, number>} */
  const gone = new Map();
  for (const { gone: is, revision } of newest.values()) if (is) gone.set(revision, (gone.get(revision) ?? 0) + 1);
  const last = [...gone].filter(([, count]) => count > 1).sort(([a], [b]) => b - a)[0];
  return last ? { revision: last[0], count: last[1] } : null;
}

class Past {
  /** Where older changes go on, if there are any. @type {Place | null} */
  older = null;
  /** What was before this revision is gone. */
  oldest = 0;
  /** Oldest first. @type {Step[]} */
  steps = [];
  /** Values by revision and key, as far as they were read. @type {Map<string, Uint8Array>} */
  #values = new Map();

  /** @param {Scope} scope */
  constructor(scope) {
    this.scope = scope;
  }
  /** From the newest change on, again. */
  async start() {
    [this.steps, this.older] = [[], null];
    await this.more();
  }
  /** A few thousand older changes. */
  async more() {
    let found = 0;
    do {
      const { changes, next, oldest } = await changesOf(this.scope, 500, this.older);
      for (const change of changes) {
        if (!change.gone) this.#values.set(`${change.revision} ${change.key}`, change.value);
        const first = this.steps[0];
        if (first?.revision === change.revision) first.changes.push(change);
        else this.steps.unshift({ revision: change.revision, changes: [change] });
      }
      found += changes.length;
      [this.older, this.oldest] = [next, oldest];
      // Never stop inside a revision: a key whose deletion was not loaded would look new, and undo would delete it.
    } while (this.older && (found < 2000 || this.older.part > 0));
  }
  /**
   * What the steps between two moments changed in the end, by key.
   * @param {number} from so many steps had been made
   * @param {number} to
   * @returns {Difference[]}
   */
  between(from, to) {
    /** @type {Map<Key, Difference>} */
    const found = new Map();
    for (const change of this.steps.slice(from, to).flatMap((step) => step.changes)) {
      const was = found.get(change.key)?.was ?? change.previous;
      found.set(change.key, { key: change.key, was, is: change.gone ? null : change });
    }
    return [...found.values()].filter((one) => one.was || one.is).sort((a, b) => (a.key < b.key ? -1 : 1));
  }
  /**
   * Reads old values that no change told, many at once.
   * @param {Difference[]} rows
   * @param {number} revision at which they were there
   */
  async read(rows, revision) {
    const wanted = rows.filter((row) => row.was && !this.valueOf(row));
    while (wanted.length) {
      let length = 0;
      const fit = wanted.findIndex((row, i) => i === AT_ONCE || (i > 0 && (length += 2 * row.key.length) > ADDRESS));
      const part = wanted.splice(0, fit < 0 ? wanted.length : fit);
      const { pairs } = await look("past", { revision, key: part.map((row) => btoa(row.key)) });
      /** @type {Map<Key, Uint8Array>} */
      const values = new Map(pairs.map((/** @type {any} */ pair) => [atob(pair.key), toBytes(pair.value)]));
      for (const row of part) {
        const value = values.get(row.key);
        if (value) this.#values.set(`${row.was} ${row.key}`, value);
      }
    }
  }
  /**
   * The old value, if there was one and it has been read.
   * @param {Difference} row
   */
  valueOf(row) {
    return this.#values.get(`${row.was} ${row.key}`) ?? null;
  }
  /**
   * Writes old values as new revisions, a part at a time. A part of which a key has changed meanwhile is left out.
   * @param {Difference[]} rows
   * @param {number} revision
   */
  async putBack(rows, revision) {
    await this.read(rows, revision);
    const lost = rows.find((row) => row.was && !this.valueOf(row));
    if (lost) throw new Error(`the old value of ${shown(lost.key)} is compacted, so nothing was written`);
    const done = { written: 0, kept: 0, revision: 0 };
    for (let at = 0; at < rows.length;) {
      const sizes = rows.slice(at, at + AT_ONCE).map((row) => (this.valueOf(row)?.length ?? 0) + 2 * row.key.length);
      let [fits, size] = [1, sizes[0]];
      while (fits < sizes.length && (size += sizes[fits]) < TOGETHER) fits++;
      const part = rows.slice(at, at + fits);
      at += fits;
      const written = await write(
        part.map((row) => [row.key, row.is?.revision ?? 0]),
        {
          put: part.flatMap((row) => {
            const old = this.valueOf(row);
            return old ? [/** @type {[Key, Uint8Array]} */ ([row.key, old])] : [];
          }),
          remove: part.filter((row) => !row.was).map((row) => row.key),
        },
      );
      if (written === null) done.kept += part.length;
      else Object.assign(done, { written: done.written + part.length, revision: written });
    }
    return done;
  }
}
