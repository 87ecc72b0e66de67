// Diagrams of the members' logs and of the links between members. In `quorate dev`, both can inject faults.

/** Roles that are shown under another name. @type {Record<string, string>} */
const ROLES = { silent: "unreachable", killed: "stopped", deposed: "former leader" };
/** While the connection is lost, the last known role must not pass for the current one. @param {State | undefined} state */
const roleOf = (state) => (gone() ? "unknown" : (state?.role ?? "silent"));
/** A cell of a member's log, in pixels. */
const CELL = 9;
/** How long the diagram shows a vote that has moved. */
const MOVE_SHOWN = 15_000;

// --- A member's row: its name, log, lag and fault buttons.

/**
 * @param {Member} member
 * @param {((fault: object) => void) | null} press
 */
function memberRow(member, press) {
  const { id, name } = member;
  const [mark, role, behind] = [el("span"), el("small"), el("div", { class: "behind" })];
  const svg = sv("svg", { height: 24, role: "img" });
  const fault = (/** @type {string} */ label, /** @type {[string, string]} */ [begin, end]) => {
    const made = button(label, () => press?.({ fault: made.ariaPressed === "true" ? end : begin, member: id }));
    return made;
  };
  const [cut, pausing, kill] = [
    fault("Cut off", ["cut", "heal"]),
    fault("Pause", ["pause", "resume"]),
    fault("Kill", ["kill", "restart"]),
  ];
  const damage = button("Damage", () => press?.({ fault: "damage", member: id }));
  const destroy = button(
    "Destroy",
    () => press?.({ fault: "destroy", member: id }),
    hover("Kill it for good, and delete its data"),
  );
  const remove = button("Remove", () => attempt(() => removeMember(member)), hover("Take it off the member list"));
  const breakers = [cut, pausing, kill, damage, destroy];
  const faults = el("div", { class: "faults", role: "group", "aria-label": `Faults for ${name}` }, breakers, remove);
  const box = el(
    "div",
    { class: "member" },
    el("div", { class: "who" }, mark, el("div", el("b", name || id), role)),
    el("div", { class: "strip" }, svg),
    behind,
    press && faults,
  );
  let [drawn, said] = ["", ""];
  return {
    id,
    box,
    svg,
    /** Newest first, with what they show. @type {{rect: SVGRectElement, drawn: string}[]} */
    cells: [],
    /** @type {SVGGElement | null} */
    moving: null,
    wide: 0,
    ground: sv("rect", { height: 24 }),
    own: sv(
      "g",
      { visibility: "hidden" },
      sv("rect", { class: "own", y: 4, height: 16, width: CELL * 1.6, rx: 1.5 }),
      sv("text", { x: CELL * 1.6 + 4, y: 16, class: "strong" }),
    ),
    /** @param {Frame} frame */
    tell(frame) {
      const state = frame.of.find((one) => one.id === id);
      const is = roleOf(state);
      if (drawn !== is) put(mark, swatch(is));
      drawn = is;
      say(role, ROLES[is] ?? is);
      set(svg, { "aria-label": `Log of ${name}: ${role.textContent}` });
      const [main, small] = !state || gone() ? ["", ""] : lag(frame, state);
      if (said !== main + small) put(behind, main, el("small", small));
      said = main + small;
      // `quorate dev` can't break a member that the user has started.
      faults.hidden = !press || !state?.controls;
      if (!state?.controls) return;
      for (const [one, on, words] of /** @type {[HTMLButtonElement, boolean, string[]][]} */ ([
        [cut, state.controls.cut, ["Cut off", "Heal"]],
        [pausing, is === "paused", ["Pause", "Resume"]],
        [kill, is === "killed", ["Kill", "Restart"]],
      ])) {
        say(one, words[Number(on)]);
        set(one, { "aria-pressed": on });
      }
      for (const one of breakers) one.hidden = is === "destroyed";
      remove.hidden = is !== "destroyed";
      kill.disabled = destroy.disabled = gone();
      pausing.disabled = gone() || is === "killed";
      cut.disabled = damage.disabled = gone() || frame.of.length < 2;
    },
  };
}
/** Why a member has no vote, or "" if it has one. @param {Member | undefined} member */
function voteNote(member) {
  if (member?.moved) return `vote moved to ${nameOf(member.moved[0])}`;
  return member?.learner || member?.replica ? "non-voting" : "";
}
/**
 * @param {Frame} frame
 * @param {State} state
 * @returns {[string, string]}
 */
function lag(frame, state) {
  const behind = Math.max(0, frame.head - state.same);
  const entries = `${counted(behind, "entry", "entries")} behind`;
  const silence = state.silent && frame.t > state.silent ? `for ${lasted(frame.t - state.silent)}` : "";
  const own = state.own > 0 ? `${grouped(state.own)} uncommitted` : "";
  const trouble = troubleOf(frame, state);
  if (state.role === "destroyed") return ["gone for good", voteNote(feed.members.find(({ id }) => id === state.id))];
  if (!runs(state))
    return serves(frame) && behind ? [entries, own || (silence && `down ${silence}`)] : ["no response", silence];
  if (trouble) return [trouble, own || (behind ? entries : "")];
  if (!serves(frame)) return ["", own];
  // At any time about a second of writes is in flight.
  const pace = feed.samples[feed.samples.length - 1]?.writes ?? 0;
  if (behind > Math.max(60, pace * 1.5)) return [entries, own];
  if (state.slow) return ["up to date", "slow disk"];
  return ["up to date", state.id === frame.leader || !state.answers ? "" : `ping ${lasted(state.answers)}`];
}

/**
 * Each column covers `size` ms. Until the next column starts, the diagram is only shifted, which keeps scrolling cheap.
 * @param {number} t
 * @param {number} size
 */
function columnsAt(t, size) {
  const newest = Math.floor(t / size) - 1;
  const shift = (newest + 1 - t / size) * CELL;
  return { newest, shift, glide: `translate(${shift.toFixed(2)} 0)` };
}
/**
 * The leader's last index at the end of each column, and whether there was a leader. Cached, because the past can't change.
 * @type {{hello: Hello | null, size: number, ends: Map<number, {head: number, led: boolean}>}}
 */
const columns = { hello: null, size: 0, ends: new Map() };
/**
 * @param {number} number
 * @param {number} size
 */
function columnEnd(number, size) {
  if (columns.hello !== feed.hello || columns.size !== size || columns.ends.size > 2000) {
    Object.assign(columns, { hello: feed.hello, size, ends: new Map() });
  }
  const known = columns.ends.get(number);
  if (known) return known;
  const t = (number + 1) * size;
  const end = { head: valueAt(t, (frame) => frame.head), led: serves(frameAt(t - size / 2)) };
  columns.ends.set(number, end);
  return end;
}

/**
 * Draws the members' logs. Each column shows the entries written in its interval. An entry has the same position in every
 * row, so missing entries leave a gap. A thin line marks intervals that had a leader but no writes.
 * @param {ReturnType<typeof memberRow>[]} rows
 * @param {number} wide
 * @param {number} t
 * @param {number} size of a column, in ms
 */
function drawLogs(rows, wide, t, size) {
  const { newest, shift, glide } = columnsAt(t, size);
  const count = Math.ceil(wide / CELL) + 1;
  const first = feed.frames[0].t;
  const ends = Array.from({ length: count + 1 }, (_, k) => columnEnd(newest - k, size));
  const commit = valueAt(t, (frame) => frame.commit);
  const frame = frameAt(t);
  for (const row of rows) {
    const state = frame.of.find(({ id }) => id === row.id);
    if (row.wide !== wide) {
      row.wide = wide;
      row.cells = Array.from({ length: count }, (_, k) => ({ rect: sv("rect", { rx: 1.5, x: wide - k * CELL }), drawn: "" }));
      row.moving = sv(
        "g",
        row.cells.map(({ rect }) => rect),
      );
      set(row.svg, { viewBox: `0 0 ${wide} 24` });
      put(row.svg, row.ground, row.moving, row.own);
    }
    if (!state || !row.moving) continue;
    set(row.moving, { transform: glide });
    const same = valueAt(t, (one) => one.of.find(({ id }) => id === row.id)?.same ?? 0);
    const leads = state.id === frame.leader;
    /** @type {number | null} */
    let front = null;
    row.cells.forEach((cell, k) => {
      const [{ head, led }, { head: before }] = [ends[k], ends[k + 1]];
      const idle = head - before < 0.5;
      let has = idle ? Number(led && same >= head - 1) : Math.max(0, Math.min(1, (same - before) / (head - before)));
      if ((newest - k) * size < first || has <= 0.02) has = 0;
      if (has) front ??= wide + CELL * (has - k) + shift;
      const open = !idle && head > commit + 1 && k < 6;
      const drawn = `${has.toFixed(2)} ${idle} ${open} ${leads}`;
      if (cell.drawn === drawn) return;
      cell.drawn = drawn;
      set(cell.rect, {
        x: wide - k * CELL + (open ? 0.75 : 0),
        width: has && Math.max(0.5, has * (CELL - 1.5) - (open ? 1.5 : 0)).toFixed(1),
        y: idle ? 11 : 4,
        height: idle ? 2 : 16,
        class: open ? "new" : leads ? "safe" : "kept",
      });
    });
    // Hatch the area after the end of this member's log.
    const off = !runs(state);
    const edge = off && front !== null ? front + 1 : 0;
    set(row.ground, {
      fill: off ? ofRole(state.role) : "var(--raised)",
      opacity: off ? 0.6 : 1,
      x: edge.toFixed(1),
      width: Math.max(0, wide - edge).toFixed(1),
    });
    const place = `translate(${Math.max(2, Math.min((front ?? 0) + 2, wide - 44)).toFixed(1)} 0)`;
    set(row.own, state.own > 0 ? { visibility: "visible", transform: place } : { visibility: "hidden" });
    if (state.own > 0) say(/** @type {Element} */ (row.own.lastElementChild), `+${grouped(state.own)}`);
  }
}

/** Labels each event above the column in which it happened. */
function markStrip() {
  const [svg, moving] = [sv("svg", { height: 16 }), sv("g")];
  svg.append(moving);
  let drawn = "";
  return {
    svg,
    /**
     * @param {number} wide
     * @param {number} t
     * @param {number} size
     */
    draw(wide, t, size) {
      const { newest, glide } = columnsAt(t, size);
      set(moving, { transform: glide });
      const state = `${newest} ${wide} ${size} ${feed.events[0]?.t}`;
      if (state === drawn) return;
      drawn = state;
      let free = Infinity;
      const marks = feed.events.map((event) => {
        const x = wide - (newest - event.t / size) * CELL;
        if (!event.mark || x < CELL || x > wide) return null;
        const [before, long] = [event.kind === "fault", event.mark.length * 6.4];
        const [low, high] = before ? [x - long, x] : [x, x + long];
        if (high > free) return null;
        free = low;
        const text = {
          x: x + (before ? -4 : 4),
          y: 11,
          "text-anchor": before ? "end" : "start",
          class: before ? "" : "strong",
        };
        return [sv("line", { class: "tick", x1: x, x2: x, y1: 2, y2: 18 }), sv("text", text, event.mark)];
      });
      put(moving, marks);
    },
  };
}

// --- The network diagram. Dots are entries in transit. In `quorate dev`, clicking a link cuts it.

/** Member names without their common prefix, so that they fit in the diagram. */
function shortNames() {
  const names = feed.members.map((member) => member.name || member.id);
  let same = 0;
  while (names.length > 1 && names.every((name) => name.length > same + 1 && name[same] === names[0][same])) same++;
  // Short names such as n1 are kept whole.
  return names.map((name) => (name.length > 4 ? name.slice(same).slice(0, 5) : name));
}
/** @param {((fault: object) => void) | null} press */
function drawGraph(press) {
  const { members } = feed;
  const n = members.length;
  const [cx, cy, r] = [108, n === 3 ? 112 : 104, n === 1 ? 0 : 75];
  const at = members.map((_, i) => {
    const angle = ((-90 + (360 * i) / n) * Math.PI) / 180;
    return [cx + r * Math.cos(angle), cy + r * Math.sin(angle)];
  });
  /**
   * Links overlap near the members and where they cross, so the pointer aims at the nearest link and not at the topmost.
   * @param {MouseEvent} event
   */
  function aim(event) {
    const matrix = /** @type {SVGLineElement} */ (event.currentTarget).getScreenCTM();
    const { x, y } = new DOMPoint(event.clientX, event.clientY).matrixTransform(matrix?.inverse());
    const away = (/** @type {typeof wires[number]} */ { ends: { x1, y1, x2, y2 } }) =>
      Math.abs((x2 - x1) * (y - y1) - (y2 - y1) * (x - x1)) / Math.hypot(x2 - x1, y2 - y1);
    const offered = wires.filter(({ grip }) => grip?.getAttribute("display") !== "none");
    return offered.reduce((best, one) => (away(one) < away(best) ? one : best));
  }
  const pairs = members.flatMap((a, i) => members.slice(i + 1).map((b, k) => ({ a, b, p: at[i], q: at[i + 1 + k] })));
  // Replicas don't call each other.
  const links = pairs.filter(({ a, b }) => !(a.replica && b.replica));
  const wires = links.map(({ a, b, p, q }) => {
    const ends = { x1: p[0], y1: p[1], x2: q[0], y2: q[1] };
    const words = `Cut or restore the link between ${a.name} and ${b.name}`;
    const toggle = () => {
      press?.({ fault: "toggle-link", member: a.id, other: b.id });
      untip();
    };
    const grip = press && sv("line", { ...ends, class: "grip", tabindex: 0, role: "button", "aria-label": words });
    return { a, b, ends, words, toggle, grip, line: sv("line", { ...ends, class: "wire" }) };
  });
  const highlight = (/** @type {typeof wires[number] | null} */ aimed) =>
    wires.forEach((one) => one.grip?.classList.toggle("aimed", one === aimed));
  for (const wire of wires) {
    // A click that comes from a script has no position.
    wire.grip?.addEventListener("click", (event) => (event.detail ? aim(event) : wire).toggle());
    wire.grip?.addEventListener("keydown", (event) => {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      if (!event.repeat) wire.toggle();
    });
    wire.grip?.addEventListener("pointermove", (event) => {
      const aimed = aim(event);
      highlight(aimed);
      tip(event, aimed.words);
    });
    wire.grip?.addEventListener("pointerleave", () => {
      highlight(null);
      untip();
    });
  }
  const moves = members.flatMap(({ name, moved }, i) => {
    const to = at[members.findIndex(({ id }) => id === moved?.[0])];
    if (!moved || !to) return [];
    const label = { role: "img", "aria-label": `${name}'s vote moved to ${nameOf(moved[0])}` };
    const line = sv("line", { x1: at[i][0], y1: at[i][1], x2: to[0], y2: to[1], class: "moved", ...label });
    return [{ from: at[i], to, since: moved[1], line }];
  });
  const dots = Array.from({ length: n * 3 }, () => sv("circle", { class: "dot", visibility: "hidden" }));
  const names = shortNames();
  // More than ten members would overlap at full size.
  const size = Math.min(21, 220 / n);
  const nodes = at.map(([x, y], i) => ({
    disc: sv("circle", { cx: x, cy: y, r: size, stroke: "var(--paper)", "stroke-width": 4 }),
    ring: sv("circle", { cx: x, cy: y, r: size + 3, class: "ring" }),
    text: sv("text", { x, y: y + 4.5, "text-anchor": "middle", class: "strong" }, names[i]),
  }));
  const box = el(
    "div",
    { class: "graph" },
    sv(
      "svg",
      {
        viewBox: n === 3 ? "0 8 216 166" : "0 0 216 206",
        role: press ? "group" : "img",
        "aria-label": "Links between members",
      },
      wires.map(({ grip, line }) => [grip, line]),
      moves.map(({ line }) => line),
      dots,
      nodes.map(({ ring, disc, text }) => [ring, disc, text]),
    ),
  );
  return {
    box,
    /** @param {number} t */
    move(t) {
      const frame = frameAt(t);
      const states = members.map(({ id }) => frame.of.find((state) => state.id === id));
      nodes.forEach((node, i) => {
        const role = roleOf(states[i]);
        const leads = role === "leader" && states[i] !== undefined && states[i] === leaderOf(frame);
        set(node.disc, { fill: ofRole(role) });
        set(node.ring, { visibility: leads ? "visible" : "hidden" });
        set(node.text, { class: leads ? "strong on-leader" : role === "candidate" ? "strong on-candidate" : "strong" });
      });
      const cut = (/** @type {string} */ a, /** @type {string} */ b) => frame.cuts?.includes(`${a}>${b}`) ?? false;
      // `quorate dev` can't cut the links of a member that the user has started, or of one that is gone.
      const isOwn = (/** @type {Member} */ { id }) =>
        frame.of.some((one) => one.id === id && one.controls && one.role !== "destroyed");
      for (const { a, b, line, grip } of wires) {
        set(line, { class: cut(a.id, b.id) || cut(b.id, a.id) ? "wire off" : "wire" });
        if (grip) set(grip, { display: isOwn(a) && isOwn(b) ? "inline" : "none" });
      }
      const isRecent = (/** @type {{since: number}} */ { since }) => t - since < MOVE_SHOWN;
      for (const move of moves) set(move.line, { visibility: isRecent(move) ? "visible" : "hidden" });
      const way = 0.17 + ((performance.now() / 1500) % 1) * 0.66;
      const votes = moves.filter(isRecent).map(({ from, to }) => ({ from, to, way, stands: true, visible: true }));
      const moving =
        calm() || gone()
          ? []
          : states.flatMap((state, i) => {
              const stands = state?.role === "candidate";
              if (!state || (!stands && state !== leaderOf(frame))) return [];
              const phase = performance.now() / (stands ? 700 : 1100);
              return members.flatMap((member, j) =>
                i === j
                  ? []
                  : (stands ? [0] : [0, 0.5]).map((k) => {
                      const way = (phase + k + j * 0.13) % 1;
                      const heard = states[j] && runs(/** @type {State} */ (states[j])) && !cut(state.id, member.id);
                      // Dots move between the edges of the circles. A lost message stops halfway.
                      return { from: at[i], to: at[j], way: 0.17 + way * 0.66, stands, visible: heard || way < 0.42 };
                    }),
              );
            });
      if (!calm()) moving.unshift(...votes);
      dots.forEach((dot, i) => {
        const one = moving[i];
        if (!one?.visible) return set(dot, { visibility: "hidden" });
        set(dot, {
          cx: (one.from[0] + (one.to[0] - one.from[0]) * one.way).toFixed(1),
          cy: (one.from[1] + (one.to[1] - one.from[1]) * one.way).toFixed(1),
          r: one.stands ? 4.5 : 3,
          class: one.stands ? "dot vote" : "dot",
          visibility: "visible",
        });
      });
    },
  };
}
