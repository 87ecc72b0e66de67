// Charts of the last five minutes: traffic, write latency and leadership.

function charts() {
  const LEFT = 44;
  const numbers = { writes: el("b"), reads: el("b"), failed: el("b"), p50: el("b"), p99: el("b") };
  const picture = (/** @type {string} */ label) => sv("svg", { role: "img", "aria-label": `${label}, last five minutes` });
  const [traffic, latency, roles] = [picture("Writes and reads per second"), picture("Write latency"), picture("Member roles")];
  const figure = (/** @type {string} */ colour, /** @type {Element} */ number, /** @type {string} */ words, dashed = false) =>
    el("span", el("i", { class: dashed && "dashed", style: { color: `var(--${colour})` } }), number, words);
  const chart = (/** @type {Element} */ drawing, /** @type {Element[]} */ ...figures) =>
    el("div", { class: "chart" }, figures.length > 0 && el("div", { class: "figure" }, ...figures), drawing);
  const box = el(
    "section",
    { "aria-label": "Traffic" },
    chart(
      traffic,
      figure("leader", numbers.writes, "writes/s"),
      figure("read", numbers.reads, "reads/s", true),
      figure("bad", numbers.failed, "failed/s"),
    ),
    chart(latency, figure("leader", numbers.p50, "median write latency"), figure("cut", numbers.p99, "p99", true)),
    chart(roles),
  );
  /** @type {number | null} */
  let pointed = null;
  let drawn = "";
  box.addEventListener("pointermove", (event) => {
    const { left, width } = traffic.getBoundingClientRect();
    pointed = Math.max(0, Math.min(1, (event.clientX - left - LEFT) / (width - LEFT)));
    draw();
  });
  box.addEventListener("pointerleave", () => {
    pointed = null;
    draw();
  });

  function draw() {
    const { samples } = feed;
    const last = samples[samples.length - 1];
    const wide = traffic.clientWidth;
    const state = `${last?.t} ${wide} ${pointed}`;
    if (!last || !wide || state === drawn) return;
    drawn = state;
    // A new cluster has less than five minutes of history.
    const span = Math.min(SPAN, Math.max(30_000, last.t - samples[0].t));
    const start = last.t - span;
    const x = (/** @type {number} */ t) => LEFT + (Math.max(0, t - start) / span) * (wide - LEFT);
    const wanted = pointed === null ? last.t : start + pointed * span;
    const at = samples.reduce((best, one) => (Math.abs(one.t - wanted) < Math.abs(best.t - wanted) ? one : best));
    // Average the latest value over a few seconds, so that it is steady enough to read.
    const recent = pointed === null ? samples.slice(-5) : [at];
    for (const rate of /** @type {const} */ (["writes", "reads", "failed"])) {
      const known = recent.flatMap((one) => one[rate] ?? []);
      say(numbers[rate], at[rate] === null ? "–" : grouped(known.reduce((sum, one) => sum + one, 0) / known.length));
    }
    say(numbers.p50, at.p50 ? lasted(at.p50) : "–");
    say(numbers.p99, at.p99 ? lasted(at.p99) : "–");

    const curve = (/** @type {(one: Sample) => number | null} */ of, /** @type {(value: number) => number} */ y) => {
      let pen = "M";
      return samples
        .map((one) => {
          const value = of(one);
          if (value === null) {
            pen = "M";
            return "";
          }
          const step = `${pen}${x(one.t).toFixed(1)},${y(value).toFixed(1)}`;
          pen = "L";
          return step;
        })
        .join("");
    };
    const path = (/** @type {string} */ d, /** @type {string} */ colour, dashed = false) =>
      sv("path", {
        d,
        fill: "none",
        stroke: `var(--${colour})`,
        "stroke-width": dashed ? 1.4 : 1.75,
        "stroke-linejoin": "round",
        "stroke-dasharray": dashed ? "4 2" : null,
      });
    const cursor = (/** @type {number} */ high) =>
      pointed !== null && sv("line", { class: "cursor", x1: x(at.t), x2: x(at.t), y1: 0, y2: high });
    const [shift, anchor] = x(at.t) > wide / 2 ? [-6, "end"] : [6, "start"];
    const time = () =>
      pointed !== null &&
      sv("text", { class: "strong pointed", x: x(at.t) + shift, y: 11, "text-anchor": anchor }, clock(at.t));
    const line = (/** @type {string} */ text, /** @type {number} */ y) => [
      sv("line", { class: "grid", x1: LEFT, x2: wide, y1: y, y2: y }),
      sv("text", { x: LEFT - 8, y: y + 4, "text-anchor": "end" }, text),
    ];

    const most = Math.max(4, ...samples.map((one) => Math.max(one.writes ?? 0, one.reads ?? 0, one.failed ?? 0)));
    const unit = 10 ** Math.floor(Math.log10(most));
    const top = ([1, 2, 4, 5, 6, 8, 10].find((k) => k * unit >= most * 1.02) ?? 20) * unit;
    const up = (/** @type {number} */ value) => 100 - (value / top) * 92;
    set(traffic, { viewBox: `0 0 ${wide} 104`, height: 104 });
    put(
      traffic,
      [0, top / 2, top].map((value) => line(value >= 1e4 ? `${value / 1e3}k` : grouped(value), up(value))),
      samples.some((one) => one.failed) &&
        path(
          curve((one) => one.failed, up),
          "bad",
        ),
      path(
        curve((one) => one.reads, up),
        "read",
        true,
      ),
      path(
        curve((one) => one.writes, up),
        "leader",
      ),
      cursor(100),
      time(),
    );

    // Logarithmic from half a millisecond to two seconds.
    const slow = (/** @type {number} */ ms) =>
      84 - (Math.log10(Math.max(0.5, Math.min(2000, ms)) / 0.5) / Math.log10(4000)) * 80;
    set(latency, { viewBox: `0 0 ${wide} 88`, height: 88 });
    put(
      latency,
      line("1 ms", slow(1)),
      line("30 ms", slow(30)),
      line("1 s", slow(1000)),
      path(
        curve((one) => one.p99, slow),
        "cut",
        true,
      ),
      path(
        curve((one) => one.p50, slow),
        "leader",
      ),
      cursor(84),
      time(),
    );

    const [high, names] = [11, shortNames()];
    const floor = feed.members.length * (high + 3) + 14;
    const spans = feed.members.flatMap(({ id, name }, i) => {
      /** @type {Child[]} */
      const parts = [sv("text", { x: LEFT - 8, y: i * (high + 3) + 9.5, "text-anchor": "end" }, names[i])];
      for (let from = 0, k = 1; k <= samples.length; k++) {
        const is = samples[from].roles.get(id);
        if (k < samples.length && samples[k].roles.get(id) === is) continue;
        const [a, b] = [x(samples[from].t), k === samples.length ? wide : x(samples[k].t)];
        const until = k === samples.length ? "now" : clock(samples[k].t);
        if (is)
          parts.push(
            sv("rect", {
              x: a,
              width: Math.max(1.5, b - a),
              y: i * (high + 3),
              height: high,
              fill: ofRole(is),
              ...hover(`${name}: ${ROLES[is] ?? is}\n${clock(samples[from].t)} to ${until}`),
            }),
          );
        from = k;
      }
      return parts;
    });
    const minutes = [];
    for (let t = Math.ceil(start / 60_000) * 60_000; t <= last.t; t += 60_000) {
      if (x(t) > LEFT + 14 && x(t) < wide - 16)
        minutes.push(sv("text", { x: x(t), y: floor, "text-anchor": "middle" }, clock(t, false)));
    }
    set(roles, { viewBox: `0 0 ${wide} ${floor + 2}`, height: floor + 2 });
    put(roles, spans, minutes, cursor(floor - 14));
  }
  return { box, draw };
}
