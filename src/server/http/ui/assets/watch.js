// The Watch view: a live list of changes.

/** The maximum number of lines. Older lines are dropped, but still counted. */
const LINES = 1000;

/**
 * Reports every change once and in order, even after the tab was hidden or disconnected. Returns a function that cancels it.
 * @param {Key} key
 * @param {Key | undefined} end
 * @param {number} start the first revision to report, or 0 for new changes only
 * @param {(changes: Change[]) => void} came
 * @param {{connected?: () => void, begun?: (revision: number) => void, missed?: (until: number) => void, failed?: (error: unknown) => void}} [hooks]
 */
function follow(key, end, start, came, { connected, begun, missed, failed } = {}) {
  let next = start;
  return whileSeen(async (signal) => {
    const question = { key: btoa(key || "\0"), ...(end === undefined ? {} : { range_end: btoa(end) }), start_revision: next };
    const response = await request("../v3/watch", {
      method: "POST",
      body: JSON.stringify({ create_request: question }),
      signal,
    });
    for await (const line of linesOf(response)) {
      if (!line.trim()) continue;
      const { result, error } = JSON.parse(line);
      if (error) throw new Refused(error.http_code ?? 500, error.message);
      const compacted = Number(result.compact_revision ?? 0);
      if (compacted) {
        next = compacted;
        missed?.(compacted);
        return;
      }
      if (result.canceled) throw new Refused(400, result.cancel_reason || "the watch was canceled");
      const revision = Number(result.header.revision);
      if (result.created) connected?.();
      if (result.created && !next) {
        next = revision + 1;
        begun?.(revision);
      }
      const changes = (result.events ?? []).map((/** @type {any} */ event) => {
        const pair = pairOf(event.kv);
        return /** @type {Change} */ ({
          key: pair.key,
          revision: pair.mod,
          gone: event.type === "DELETE",
          value: pair.value,
          by: "",
        });
      });
      if (!changes.length) continue;
      next = changes[changes.length - 1].revision + 1;
      came(changes);
    }
  }, failed);
}

/** @type {ViewOf} */
function watchView(box, address) {
  const scope = scopeOf(address, fromAddress);
  /** Newest first. @type {{change: Change, time: string}[]} */
  let lines = [];
  /** What came while the list stands still. @type {typeof lines} */
  let waiting = [];
  let [paused, total, word, fresh] = [false, 0, "", true];
  const began = now();

  const filter = el("input", {
    type: "search",
    placeholder: "Filter",
    "aria-label": "Show only changes that contain this text",
    oninput: () => {
      word = filter.value.toLowerCase();
      fresh = true;
    },
  });
  const pausing = button("Pause", () => {
    paused = !paused;
    if (!paused) [lines, waiting] = [[...waiting, ...lines].slice(0, LINES), []];
    set(pausing, { "aria-pressed": paused });
    fresh = true;
  });
  const [count, trouble, gap, list] = [el("span"), el("div"), el("div"), el("div")];
  put(
    box,
    heading("Watch", "See changes to a key or prefix as they happen. A prefix ends in / or *."),
    el("div", { class: "tools" }, scopeField(scope, "watch", "Key or prefix to watch", "Watch"), filter, pausing),
    el("div", { class: "tools counted" }, count),
    partNotice(scope),
    trouble,
    gap,
    el(
      "div",
      { class: "console", tabindex: 0, role: "group", "aria-label": "Changes, newest first" },
      el(
        "div",
        { class: "row top" },
        ["time", "revision", "", "key", "value", "size"].map((name) => el("span", name)),
      ),
      list,
    ),
    command(`${program()} watch ${keysArguments(scope)}`),
  );

  /** @param {{change: Change, time: string}} line */
  function lineOf({ change, time }) {
    const object = kubernetes(change.value);
    const other = isCompressedObject(change.value) ? "compressed Kubernetes object" : textOf(change.value.subarray(0, 4096));
    const text = object ? `${object.kind} ${object.name}` : (other ?? "binary");
    return el(
      "div",
      { class: "row" },
      el("span", { class: "note" }, time),
      el("span", grouped(change.revision)),
      el("span", { class: change.gone ? "delete" : "put" }, change.gone ? "delete" : "put"),
      el("a", { href: keyAddress(change.key) }, el("code", shown(change.key))),
      el("code", { class: "told-value" }, change.gone ? "" : shownText(text.replace(/\s+/g, " ").slice(0, 300))),
      el("span", { class: "number note" }, !change.gone && bytes(change.value.length)),
    );
  }
  const has = (/** @type {Change} */ change) =>
    !word || `${shown(change.key)} ${textOf(change.value) ?? ""}`.toLowerCase().includes(word);

  const part = visiblePart(scope);
  const stop = follow(
    part?.start ?? scope.key,
    part ? rangeEndOf(part) : scope.end,
    0,
    (changes) => {
      total += changes.length;
      const at = now();
      const time = `${clock(at)}.${String(Math.floor(at % 1000)).padStart(3, "0")}`;
      const came = changes
        .slice(-LINES)
        .reverse()
        .map((change) => ({ change, time }));
      if (paused) waiting = [...came, ...waiting].slice(0, LINES);
      else lines = [...came, ...lines].slice(0, LINES);
      fresh ||= !paused;
    },
    {
      connected: () => put(trouble),
      // Show the most recent changes for context.
      begun: (revision) =>
        attempt(async () => {
          const [{ changes }] = await Promise.all([changesOf(scope, 30, { before: revision + 1, part: 0 }), loadTimes()]);
          lines = [...lines, ...changes.slice(0, 30).map((change) => ({ change, time: clockOf(change.revision) }))];
          fresh = true;
        }, trouble),
      missed: (until) =>
        put(
          gap,
          el(
            "div",
            { class: "notice" },
            `Changes before revision ${grouped(until)} were compacted while this page was disconnected, so some are missing below.`,
          ),
        ),
      failed: (error) => put(trouble, el("div", { class: "notice bad" }, `${reasonOf(error)} Retrying…`)),
    },
  );
  return {
    leave: stop,
    slowly() {
      say(pausing, paused ? `Resume (${grouped(waiting.length)}${waiting.length < LINES ? "" : "+"} new)` : "Pause");
      say(
        count,
        prose(
          `${counted(total, "change", "changes")} since ${clock(began)}.`,
          paused && "The list is paused. New changes will appear when you resume.",
        ),
      );
      if (!fresh) return;
      fresh = false;
      const seen = lines.filter(({ change }) => has(change)).slice(0, 150);
      put(
        list,
        seen.length
          ? seen.map(lineOf)
          : el("p", { class: "note empty" }, word ? "No changes match the filter." : "No changes yet."),
      );
    },
  };
}
