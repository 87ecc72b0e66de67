// What `quorate dev` proves: the count of lost writes, and the storm, a minute of random faults that ends with a card.

/** What the write load has found, in full. @param {Frame} frame */
const lossReport = ({ acknowledged, lost = 0, changed }) =>
  acknowledged
    ? prose(
        `${grouped(lost)} of ${grouped(acknowledged)} acknowledged writes lost.`,
        Boolean(changed) && `A client has deleted or overwritten ${grouped(changed ?? 0)}.`,
      )
    : "";
/** The count in the top bar, where it is visible on every view. */
const losses = el("span", {
  class: "losses",
  ...hover(() => {
    const frame = latest();
    return (frame && lossReport(frame)) || "The write load hasn't run yet. A storm runs it.";
  }),
});
function drawLosses() {
  const { acknowledged, lost = 0 } = latest() ?? {};
  say(losses, acknowledged ? `${grouped(lost)} of ${grouped(acknowledged)} writes lost` : "0 writes lost (no load yet)");
  losses.classList.toggle("bad", lost > 0);
}

/**
 * @typedef {{state: "idle" | "running" | "checking" | "done" | "failed", seconds: number, elapsed_ms: number, faults: number,
 *   acknowledged: number, missing: number, changed: number, longest_wait_ms: number, error: string}} Storm
 */

/** Whether the page has seen the current storm, and the result that the overview hasn't shown yet. */
const storms = { wasOn: false, result: /** @type {Storm | null} */ (null) };
/**
 * @param {Storm | undefined} storm
 * @returns {storm is Storm}
 */
const isOn = (storm) => storm?.state === "running" || storm?.state === "checking";

/** Notices the end of a storm on any view, even if another client started it. */
function noteStorm() {
  const storm = latest()?.storm;
  if (storms.wasOn && storm && !isOn(storm)) {
    storms.result = storm;
    if (current?.name !== "overview") told("The storm is over. Open Overview to see the result.");
  }
  storms.wasOn = isOn(storm);
}

function stormControl() {
  const start = button("Storm", () => attempt(() => request("../dev/storm", { method: "POST", body: "{}" })), {
    "aria-keyshortcuts": "s",
    ...hover("A minute of random faults. Shortcut: s"),
  });
  function draw() {
    start.disabled = gone() || storms.wasOn;
    if (storms.result) showStorm(storms.result);
    storms.result = null;
  }
  return { start, draw };
}

/** @param {Storm} storm */
function stormProgress(storm) {
  const writes = counted(storm.acknowledged, "acknowledged write", "acknowledged writes");
  if (storm.state === "checking") return `The storm is over. Reading back ${writes}…`;
  const seconds = Math.max(0, Math.ceil(storm.seconds - storm.elapsed_ms / 1000));
  return `Storm: ${seconds} s left. ${counted(storm.faults, "fault", "faults")} and ${writes} so far.`;
}

/** @param {Storm} storm */
async function showStorm(storm) {
  if (storm.state !== "done") return ask("The storm's result could not be checked", failure(capital(storm.error)), null);
  const card = stormCard(storm);
  if (await ask("The storm is over", card, "Save as image")) {
    card.toBlob((picture) => picture && saveFile(picture, "quorate-storm.png"));
  }
}

/**
 * It looks the same in both themes, because it is meant to be shared.
 * @param {Storm} storm
 */
function stormCard({ seconds, faults, acknowledged, missing, changed, longest_wait_ms: wait }) {
  const lost = missing - changed;
  const title = lost
    ? `${counted(lost, "acknowledged write was", "acknowledged writes were")} lost.`
    : "No acknowledged write was lost.";
  const figures = [
    [grouped(faults), faults === 1 ? "fault" : "faults"],
    [grouped(acknowledged), "writes acknowledged"],
    [grouped(lost), "lost"],
    [lasted(wait), "longest wait"],
  ];
  const label = `${title} ${figures.map((figure) => figure.join(" ")).join(", ")}.`;
  const card = el("canvas", { class: "card", width: 1200, height: 630, role: "img", "aria-label": label });
  const pen = /** @type {CanvasRenderingContext2D} */ (card.getContext("2d"));
  const [ink, soft, accent] = ["#eceff3", "#a7b0bd", lost ? "#ff7a70" : "#3ccf9f"];
  const { fontFamily } = getComputedStyle(document.body);
  /** @type {(text: string, x: number, y: number, font: string, colour: string, width?: number) => void} */
  const print = (text, x, y, font, colour, width = 1056) => {
    Object.assign(pen, { font: `${font} ${fontFamily}`, fillStyle: colour });
    pen.fillText(text, x, y, width);
  };
  pen.fillStyle = "#111419";
  pen.fillRect(0, 0, 1200, 630);
  pen.fillStyle = accent;
  pen.fillRect(0, 0, 1200, 10);
  const members = counted(feed.members.length, "member", "members");
  print(`Quorate: ${members}, ${seconds} s of crashes, pauses and network partitions`, 72, 110, "30px", soft);
  print(title, 72, 205, "600 62px", ink);
  figures.forEach(([value, name], i) => {
    const x = 72 + [0, 210, 580, 800][i];
    print(value, x, 385, "600 80px", name === "lost" ? accent : ink, [190, 350, 200, 260][i]);
    print(name, x, 432, "28px", soft);
  });
  const checked = changed
    ? `A client deleted or overwrote ${grouped(changed)} of the writes.`
    : "Every acknowledged write was read back.";
  print(`${checked} Try it: quorate dev`, 72, 560, "28px", soft);
  return card;
}
