// A bar chart of changes over time. The solid handle selects a moment, and the hollow one the moment to compare it with.
// A handle sits between two changes. Its position is the number of steps before it.

/**
 * @param {Past} past
 * @param {(then: number, until: number) => void} moved
 */
function timeline(past, moved) {
  const [high, floor] = [96, 70];
  let [then, until] = [0, 0];
  const handle = (/** @type {string} */ label, /** @type {(place: number) => void} */ pull) => {
    const made = el("input", {
      type: "range",
      min: 0,
      step: 1,
      "aria-label": `${label}: use the arrow keys to step through changes`,
    });
    made.addEventListener("input", () => pull(Number(made.value)));
    return made;
  };
  const first = handle("Point in time", (place) => moved(place, until));
  const second = handle("Compare with", (place) => moved(then, Math.max(place, then + 1)));
  const picture = sv("svg", { height: high, role: "img", "aria-label": "Changes over time" });

  /** Whether the oldest step has a recorded time. If not, the axis shows revisions. */
  const timed = () => past.steps.length > 0 && whenOf(past.steps[0].revision) !== null;
  /** @param {Step} step */
  const when = (step) => (timed() ? (whenOf(step.revision) ?? now()) : step.revision);
  /** A little after the last change, so that there is room for both handles. */
  function end() {
    const last = timed() ? now() : Math.max(latest()?.revision ?? 0, past.steps[past.steps.length - 1].revision);
    return last + (last - when(past.steps[0])) * 0.03 + 1;
  }
  /** @param {number} count */
  function placeOf(count) {
    const { steps } = past;
    if (count >= steps.length) return end();
    const next = when(steps[count]);
    const before = count ? when(steps[count - 1]) : next - (end() - next) * 0.02 - 1;
    return next - Math.min((next - before) / 2, (end() - when(steps[0])) * 0.004);
  }
  /** @param {number} count */
  function nameOfPlace(count) {
    if (count >= past.steps.length) return "now";
    const revision = `revision ${grouped(past.steps[count].revision - 1)}`;
    return timed() && !isUntimed(past.steps[count].revision) ? `${clock(placeOf(count))}, ${revision}` : revision;
  }

  function draw() {
    const wide = picture.clientWidth || 1100;
    if (!past.steps.length) return put(picture);
    const [from, to] = [placeOf(0), end()];
    const x = (/** @type {number} */ place) => 10 + ((place - from) / Math.max(1, to - from)) * (wide - 20);
    const [a, b] = [x(placeOf(then)), x(placeOf(until))];
    const left = a > wide / 2;
    set(picture, { viewBox: `0 0 ${wide} ${high}` });
    put(
      picture,
      sv("rect", { class: "span", x: a, y: 8, width: Math.max(0, b - a), height: floor - 8 }),
      sv("line", { class: "floor", x1: 0, x2: wide, y1: floor, y2: floor }),
      timed() && hours(from, to, x, wide),
      bars(x),
      sv("line", { class: "until", x1: b, x2: b, y1: 18, y2: floor }),
      sv("circle", { class: "knob until", cx: b, cy: floor, r: 6 }),
      sv("line", { class: "then", x1: a, x2: a, y1: 4, y2: floor }),
      sv("circle", { class: "knob", cx: a, cy: floor, r: 9 }),
      sv(
        "text",
        { class: "strong moment", x: a + (left ? -9 : 9), y: 13, "text-anchor": left ? "end" : "start" },
        nameOfPlace(then),
      ),
    );
  }
  /**
   * Merges overlapping steps into one bar.
   * @param {(place: number) => number} x
   */
  function bars(x) {
    /** @type {Map<string, {x: number, first: Step, count: number, gone: boolean, within: boolean}>} */
    const found = new Map();
    past.steps.forEach((step, i) => {
      if (!step.count) return;
      const [place, within] = [Math.round(x(when(step)) / 6) * 6, i >= then && i < until];
      const bar = found.get(`${place} ${within}`) ?? { x: place, first: step, count: 0, gone: false, within };
      bar.count += step.count;
      bar.gone ||= step.deleted > 0;
      found.set(`${place} ${within}`, bar);
    });
    const most = Math.max(4, ...[...found.values()].map(({ count }) => count));
    return [...found.values()].map((bar) => {
      const tall = 10 + (bar.count / most) * 44;
      const what = `${counted(bar.count, "change", "changes")}${bar.gone ? ", including deletes" : ""}`;
      const words = `${moment(bar.first.revision)}\n${what}`;
      const kind = `${bar.gone ? "delete" : "put"}${bar.within ? " since" : ""}`;
      return sv("rect", { class: kind, x: bar.x - 2.5, width: 5, y: floor - tall, height: tall, rx: 1, ...hover(words) });
    });
  }
  /**
   * @param {number} from
   * @param {number} to
   * @param {(place: number) => number} x
   * @param {number} wide
   */
  function hours(from, to, x, wide) {
    const [minute, hour, day] = [6e4, 3.6e6, 8.64e7];
    const units = [minute, 5 * minute, 15 * minute, hour, 3 * hour, 12 * hour, day, 7 * day];
    const unit = units.find((ms) => (to - from) / ms < wide / 90) ?? 30 * day;
    const marks = [];
    for (let t = Math.ceil(from / unit) * unit; t < to; t += unit) {
      if (x(t) > 24 && x(t) < wide - 24)
        marks.push(sv("text", { x: x(t), y: high - 8, "text-anchor": "middle" }, clock(t, false)));
    }
    return marks;
  }

  let pulled = first;
  /**
   * @param {PointerEvent} event
   * @param {boolean} grabbed
   */
  function pull(event, grabbed) {
    if (!past.steps.length) return;
    const { left, width } = picture.getBoundingClientRect();
    const [from, to] = [placeOf(0), end()];
    const place = from + ((event.clientX - left - 10) / (width - 20)) * (to - from);
    const far = (/** @type {number} */ count) => (Math.abs(placeOf(count) - place) / (to - from)) * width;
    if (grabbed) pulled = far(until) < 14 && far(until) < far(then) ? second : first;
    const count = past.steps.filter((step) => when(step) <= place).length;
    if (pulled === second) moved(then, Math.max(count, then + 1));
    else moved(Math.min(count, until), until);
  }
  picture.addEventListener("pointerdown", (event) => {
    picture.setPointerCapture(event.pointerId);
    pull(event, true);
    pulled.focus();
  });
  picture.addEventListener("pointermove", (event) => {
    if (event.buttons) pull(event, false);
  });

  return {
    parts: [first, second, picture],
    nameOfPlace,
    draw,
    /**
     * @param {number} a
     * @param {number} b
     */
    move(a, b) {
      [then, until] = [a, b];
      const ago = past.steps.length - a;
      const isListed = past.steps.slice(a).every((step) => step.count);
      for (const [one, place, words] of /** @type {[HTMLInputElement, number, string][]} */ ([
        [first, a, ago && isListed ? `${nameOfPlace(a)}, ${counted(ago, "change", "changes")} ago` : nameOfPlace(a)],
        [second, b, nameOfPlace(b)],
      ])) {
        set(one, { max: past.steps.length, "aria-valuetext": words });
        one.value = String(place);
      }
      draw();
    },
  };
}
