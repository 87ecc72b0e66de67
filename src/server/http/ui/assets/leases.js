// The Leases view: lock holders, election leaders, and the keys attached to each lease.

/**
 * `remaining` is in seconds, as of `read`.
 * @typedef {{id: string, ttl: number, remaining: number, keys: string[], more: number}} Lease
 */
/** @typedef {{key: string, lease: string, value: string, create: number}} Holder */
/** @typedef {{name: string, election: boolean, holder: Holder, waiting: Holder[]}} Held */

/** Clients renew after a third of the TTL. If more than half has passed, the client has stopped renewing. */
const LATE = 0.5;

/** @type {ViewOf} */
function leasesView(box) {
  /** @type {{now: number, total: number, leases: Lease[], held: Held[]}} */
  let found = { now: 0, total: 0, leases: [], held: [] };
  let read = 0;
  let drawn = "";
  /** Leases of which all keys are shown. @type {Set<string>} */
  const open = new Set();
  /** @type {(() => void)[]} */
  let bars = [];
  const [locks, body, trouble, total] = [el("tbody"), el("tbody"), el("div"), el("span")];
  const unavailable = el(
    "p",
    { class: "notice" },
    "Leases can't be shown because the cluster has no leader. No leases expire until a leader is elected.",
  );
  const tables = el(
    "div",
    { class: "parts" },
    el(
      "section",
      heading(
        "Locks and elections",
        "The oldest key holds the lock. The next in line takes over when the holder releases the lock or the holder's lease expires.",
      ),
      table(["name", "held by", "held for", "lease expires in", "queue", "fencing token"], locks),
    ),
    el(
      "section",
      heading("Leases", [total, "Sorted by expiry. When a lease expires, its keys are deleted."]),
      table(["lease", "expires in", "TTL", "attached keys", ""], body),
    ),
  );
  put(box, unavailable, trouble, tables);

  const leaseOf = (/** @type {string} */ id) => found.leases.find((lease) => lease.id === id);
  /** @param {string} id */
  function bar(id) {
    const [text, filled] = [el("span"), el("b")];
    const line = el("span", { class: "left" }, filled);
    const draw = () => {
      const lease = leaseOf(id);
      if (!lease) return;
      const left = Math.max(0, lease.remaining - (performance.now() - read) / 1000);
      say(text, left ? lasted(left * 1000) : "now");
      filled.style.width = `${Math.min(100, (100 * left) / lease.ttl)}%`;
      line.classList.toggle("soon", left < lease.ttl * LATE);
    };
    bars.push(draw);
    draw();
    return el("span", text, line);
  }
  /** @param {Held} held */
  function lockRow({ name, election, holder, waiting }) {
    const [prefix, lease] = [atob(name), leaseOf(holder.lease)];
    const also = lease?.keys.filter((key) => key !== holder.key).map((key) => shown(atob(key))) ?? [];
    const says = textOf(toBytes(holder.value));
    const since = whenOf(holder.create);
    return el(
      "tr",
      el("th", { scope: "row" }, el("code", shown(prefix)), el("small", election ? "election" : "lock")),
      el(
        "td",
        el("code", holder.lease),
        says && el("small", `value: ${shownText(says.slice(0, 80))}`),
        also.length > 0 && el("small", `same lease as ${also[0]}`),
      ),
      el("td", since === null ? "" : lasted(Math.max(0, now() - since))),
      el("td", lease ? bar(lease.id) : el("span", { class: "note" }, "not loaded")),
      el(
        "td",
        waiting.length
          ? [`${grouped(waiting.length)} waiting`, el("small", `next: ${waiting[0].lease}`)]
          : el("span", { class: "note" }, "empty"),
      ),
      el("td", grouped(holder.create)),
    );
  }
  const mayRevoke = (/** @type {Lease} */ { keys }) => keys.every((key) => isGranted("write", { key: atob(key), all: false }));
  /** @param {Lease} lease */
  function leaseRow(lease) {
    const all = open.has(lease.id);
    const keys = all ? lease.keys : lease.keys.slice(0, 1);
    const rest = lease.keys.length + lease.more - 1;
    const toggle = () => {
      if (all) open.delete(lease.id);
      else open.add(lease.id);
      draw();
    };
    const late = lease.ttl - lease.remaining;
    return el(
      "tr",
      el(
        "td",
        el("code", lease.id),
        lease.remaining < lease.ttl * LATE && el("small", `not renewed for ${lasted(late * 1000)}`),
      ),
      el("td", bar(lease.id)),
      el("td", lasted(lease.ttl * 1000)),
      el(
        "td",
        keys.map((key) => el("div", el("a", { href: keyAddress(atob(key)) }, el("code", shown(atob(key)))))),
        all && lease.more > 0 && el("div", { class: "note" }, `and ${grouped(lease.more)} more`),
        !keys.length && el("span", { class: "note" }, "none"),
        rest > 0 && button(all ? "Show fewer" : `and ${grouped(rest)} more`, toggle, { class: "link note" }),
      ),
      el("td", { class: "end" }, mayRevoke(lease) && button("Revoke…", () => attempt(() => end(lease)), { class: "grave" })),
    );
  }
  function draw() {
    bars = [];
    say(total, `${counted(found.total, "lease", "leases")}${isGranted("read", EVERYTHING) ? "" : " that you can read"}. `);
    put(
      locks,
      found.held.length ? found.held.map(lockRow) : el("tr", el("td", { class: "note", colspan: 6 }, "No locks or elections.")),
    );
    put(
      body,
      found.leases.length ? found.leases.map(leaseRow) : el("tr", el("td", { class: "note", colspan: 5 }, "No leases.")),
    );
  }
  /**
   * @param {Lease} lease
   * @param {boolean} [isAgain]
   */
  async function end(lease, isAgain = false) {
    const keys = await keysOfLease(lease.id);
    if (!keys) return told("This lease has already ended.");
    const held = found.held.find((one) => one.holder.lease === lease.id);
    let hasChanged = false;
    const submit = async () => {
      // A revoke can't be part of a transaction, so this is the closest check there is.
      hasChanged = JSON.stringify(await keysOfLease(lease.id)) !== JSON.stringify(keys);
      if (!hasChanged) await call("lease/revoke", { ID: signed(lease.id) }, CHANGE);
    };
    const yes = await confirmChange(
      "Revoke this lease?",
      el(
        "div",
        isAgain && el("div", { class: "notice" }, "The lease was not revoked, because its keys have changed."),
        el("p", `This deletes ${counted(keys.length, "key", "keys")}.`),
        el(
          "ul",
          { class: "plain" },
          keys.slice(0, 20).map((key) => el("li", el("code", shown(key)))),
        ),
        andMore(keys.length - 20),
        held &&
          el(
            "p",
            prose(
              `The lease holds ${shown(atob(held.name))}.`,
              held.waiting.length ? "The next in line will get it." : "No one is waiting for it.",
              "The holder may not notice right away, so its writes should check the fencing token.",
            ),
          ),
      ),
      "Revoke",
      `${program()} lease revoke ${lease.id}`,
      true,
      submit,
    );
    if (!yes) return;
    if (hasChanged) return end(lease, true);
    told("Lease revoked.");
    await load();
  }
  async function load() {
    if (isLeaderless()) return;
    found = await look("leases", { limit: 100 });
    read = performance.now();
    put(trouble);
    // Update the remaining time in place, so that a row isn't replaced during a click.
    const state = JSON.stringify([
      found.total,
      found.held,
      found.leases.map(({ id, keys, more, ttl, remaining }) => [id, keys, more, remaining < ttl * LATE]),
    ]);
    if (state !== drawn) draw();
    drawn = state;
  }
  const isLeaderless = () => {
    const frame = latest();
    return frame !== undefined && !serves(frame);
  };
  attempt(loadTimes, trouble);
  const stop = whileSeen(
    async () => {
      await load();
      await pause(1500);
    },
    (error) => put(trouble, failure(error)),
  );
  return {
    leave: stop,
    slowly() {
      [unavailable.hidden, tables.hidden] = [!isLeaderless(), isLeaderless() || !drawn];
      bars.forEach((draw) => draw());
    },
  };
}
