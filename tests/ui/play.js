// A small cluster that is played, for pages to look at: it elects, counts majorities and tells frames as the server does.
// What is written is counted only; keys and values are a real member's (server.js).

/** @typedef {{id: string, name: string, role: string, term: number, same: number, own: number, heard: number, patience: number,
 *   silent: number, disk: number, stuck: boolean}} Player */

const STEP = 20;
/** A leader that has heard no majority for so long stops leading. */
const GIVES_UP = 900;

export class Play {
  /**
   * @param {boolean} dev three members that begin now; else five at work for five minutes
   * @param {{revision: number, keys: number}} store
   */
  constructor(dev, store) {
    this.dev = dev;
    /** Writes a second. */
    this.load = dev ? 50 : 2900;
    this.t = Date.now() - (dev ? 0 : 300_000);
    const names = dev ? ["n1", "n2", "n3"] : ["etcd-a", "etcd-b", "etcd-c", "etcd-d", "etcd-e"];
    /** @type {Player[]} */
    this.of = names.map((name, i) => ({
      id: (0x8e9e05c52164694dn + BigInt(i) * 0x1111_1111_1111n).toString(16).padStart(16, "0"),
      name,
      role: "follower",
      term: 1,
      same: 0,
      own: 0,
      heard: this.t,
      patience: i ? 400 + 90 * i : 0,
      silent: 0,
      disk: 0.6,
      stuck: false,
    }));
    /** @type {Set<string>} */
    this.cuts = new Set();
    /** @type {{t: number, kind: string, text: string, detail: string, mark: string}[]} */
    this.events = [];
    this.head = 0;
    this.since = 0;
    this.part = 0;
    this.store = store;
    this.compacted = 1;
    this.lost = 0;
    this.size = 412e6;
    this.quota = 8e9;
    this.leaderless = 0;
    /** @type {{to: number, text: string} | undefined} */
    this.outage = undefined;
    /** @type {{id: string, alarm: string}[]} */
    this.alarms = [];
    /** A scene's own diagnosis. The rules are in the member, and are tested there. @type {object | null} */
    this.verdict = null;
  }

  members() {
    return this.of.map(({ id, name }, i) => {
      const at = (/** @type {number} */ port) => [`http://127.0.${i + 1}.1:${port}`];
      return { id, name, learner: false, peer: at(2380), client: at(2379) };
    });
  }
  /** @param {Player} player */
  runs(player) {
    return !["killed", "paused", "silent"].includes(player.role);
  }
  /**
   * @param {Player} a
   * @param {Player} b
   */
  linked(a, b) {
    return this.runs(a) && this.runs(b) && !this.cuts.has(`${a.id}>${b.id}`) && !this.cuts.has(`${b.id}>${a.id}`);
  }
  /** @param {Player} player */
  near(player) {
    return this.of.filter((other) => other !== player && this.linked(player, other));
  }
  get majority() {
    return Math.floor(this.of.length / 2) + 1;
  }
  get leader() {
    return this.of.filter((player) => player.role === "leader").sort((a, b) => b.term - a.term)[0];
  }
  get serves() {
    return this.leader !== undefined && this.near(this.leader).length + 1 >= this.majority;
  }

  /**
   * @param {string} kind
   * @param {string} text
   * @param {string} [detail]
   * @param {string} [mark]
   */
  tell(kind, text, detail = "", mark = "") {
    this.events.push({ t: this.t, kind, text, detail, mark });
  }

  /** One step of 20 ms. Returns how many writes clients got answers to. */
  step() {
    this.t += STEP;
    for (const player of this.of.filter((one) => one.role === "leader")) this.lead(player);
    for (const player of this.of) {
      if (["follower", "candidate"].includes(player.role) && this.t - player.heard > player.patience) this.stand(player);
    }
    if (this.serves && this.leaderless && this.head)
      this.outage = { to: this.t, text: `${this.leader.name} took over. Writes waited ${this.t - this.leaderless} ms.` };
    this.leaderless = this.serves ? 0 : this.leaderless || this.t;
    if (!this.serves) return 0;
    this.part += (this.load * STEP) / 1000;
    const count = Math.floor(this.part);
    this.part -= count;
    this.head += count;
    for (const player of [this.leader, ...this.near(this.leader)]) {
      // Who was away is sent what it lacks a part at a time.
      player.same = Math.min(this.head, player.same + Math.max(count, Math.ceil((this.head - player.same) / 8)));
      player.own = 0;
    }
    return count;
  }
  /** @param {Player} player */
  lead(player) {
    const near = this.near(player);
    if (near.some((other) => other.term > player.term)) return void (player.role = "follower");
    for (const other of near) Object.assign(other, { heard: this.t, role: "follower", term: player.term });
    if (near.length + 1 >= this.majority) return void Object.assign(player, { heard: this.t, stuck: false });
    // What its clients had under way is taken in, and never acknowledged.
    if (!player.stuck) player.own += 3;
    player.stuck = true;
    if (this.t - player.heard < GIVES_UP) return;
    player.role = "follower";
    this.tell("lost", `${player.name} stops leading`, "It has heard no majority for 0.9 s.");
  }
  /** @param {Player} player */
  stand(player) {
    const near = this.near(player);
    player.role = "candidate";
    if (this.t - player.heard < player.patience + 80 || near.length + 1 < this.majority) return;
    if (near.some((other) => other.role === "leader")) return;
    const term = Math.max(player.term, ...near.map((other) => other.term)) + 1;
    for (const other of near) Object.assign(other, { heard: this.t, role: "follower" });
    Object.assign(player, { role: "leader", term, heard: this.t });
    this.since = this.t;
    this.tell(
      "leader",
      `${player.name} leads, term ${term}`,
      `${near.length + 1} of ${this.of.length} votes.`,
      `${player.name} leads, term ${term}`,
    );
  }

  /**
   * What POST /dev/fault asks for.
   * @param {{fault: string, member?: string, other?: string}} fault
   */
  harm({ fault, member, other }) {
    const [a, b] = [member, other].map((id) => this.of.find((player) => player.id === id));
    if (!a && fault !== "heal-all") throw new Error("there is no such member");
    const lines = (/** @type {Player} */ x, /** @type {Player} */ y) => [`${x.id}>${y.id}`, `${y.id}>${x.id}`];
    const again = (/** @type {Player} */ player) =>
      Object.assign(player, { role: "follower", heard: this.t, silent: 0, stuck: false });
    const rest = this.of.filter((player) => player !== a);
    if (fault === "heal-all") {
      this.cuts.clear();
      for (const player of this.of) if (!this.runs(player)) again(player);
      return this.tell("healed", "All members run, all lines are whole");
    }
    if (!a) return;
    if (fault === "kill" || fault === "pause") {
      Object.assign(a, { role: fault === "kill" ? "killed" : "paused", silent: this.t });
      this.tell(
        "fault",
        `You ${fault === "kill" ? "killed" : "paused"} ${a.name}`,
        "",
        `${a.name} ${fault === "kill" ? "killed" : "paused"}`,
      );
    } else if (fault === "restart" || fault === "resume") {
      again(a);
      this.tell("healed", `${a.name} ${fault === "restart" ? "starts again" : "goes on"}`);
    } else if (fault === "cut") {
      for (const one of rest) for (const line of lines(a, one)) this.cuts.add(line);
      this.tell("fault", `You cut ${a.name} off`, "", `${a.name} cut off`);
    } else if (fault === "heal") {
      for (const one of rest) for (const line of lines(a, one)) this.cuts.delete(line);
      if (a.own) this.tell("healed", `${a.name} gives up ${a.own} entries`, "No majority ever had them.");
    } else if (fault === "toggle-link" && b) {
      const whole = !this.cuts.has(lines(a, b)[0]);
      for (const line of lines(a, b))
        if (whole) this.cuts.add(line);
        else this.cuts.delete(line);
    } else throw new Error(`there is no fault ${fault}`);
  }

  /** A stand-in for the diagnosis, which only counts the members that follow the leader. */
  count() {
    const [all, healthy] = [this.of.length, this.serves ? this.near(this.leader).length + 1 : 0];
    const [status, headline] =
      healthy === all
        ? ["Healthy", `All ${all} members are healthy. You can lose any ${this.dev ? "one" : 2}.`]
        : ["At risk", `${healthy} of ${all} members are healthy. If one more fails, writes stop.`];
    return { status, headline, detail: "", findings: [], unhealthy: {} };
  }

  /** A stand-in for the diagnosis's margin. @param {Player} [removed] */
  margin(removed) {
    const staying = this.of.filter((player) => player !== removed);
    const [voters, healthy] = [staying.length, staying.filter((player) => this.runs(player)).length];
    const needed = Math.floor(voters / 2) + 1;
    return { voters, healthy, needed, spare: healthy < needed ? null : healthy - needed };
  }

  /** As the server tells it. */
  frame() {
    const { leader } = this;
    const slow = Math.max(...this.of.map((player) => (player === leader ? player.disk : 0.6)));
    return {
      t: this.t,
      leader: leader?.id ?? "",
      since: this.since,
      leaderless: this.leaderless,
      term: leader?.term ?? Math.max(...this.of.map((player) => player.term)),
      head: this.head,
      commit: this.head,
      revision: this.store.revision,
      measured: this.t,
      compacted: this.compacted,
      of: this.of.map(({ id, role, term, same, own, silent, disk }, i) => ({
        id,
        role,
        term,
        same,
        own,
        answers: silent ? null : 0.2,
        silent,
        without: this.margin(this.of[i]),
        controls: this.dev ? { cut: this.near(this.of[i]).length === 0 && this.cuts.size > 0 } : undefined,
        disk: silent ? null : disk,
        ...{ slow: disk > 25, full: false, stalled: 0, free: 212e9, size: this.size, version: "0.3.0", started: 0 },
      })),
      reads: this.load * 1.25,
      p50: this.serves ? 0.7 + slow : null,
      p99: this.serves ? 3.8 + slow * 2 : null,
      keys: this.store.keys,
      size: this.size,
      quota: this.quota,
      watchers: 38,
      leases: 4,
      failed: 0,
      alarms: this.alarms,
      verdict: this.verdict ?? this.count(),
      serves: this.serves,
      margin: this.margin(),
      ...(this.dev ? { cuts: [...this.cuts], acknowledged: this.head, lost: this.lost, outage: this.outage } : {}),
    };
  }
}
