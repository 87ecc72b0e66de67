// Shows a value as JSON, text, bytes or a Kubernetes object, and compares two texts.

/** Longer values are shown in part, and offered as a file. */
const LONG = 256 * 1024;

/** @param {string} text */
function isJson(text) {
  if (!/^\s*[[{]/.test(text)) return false;
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}
/**
 * A value's text, without the direction marks that could reorder the text around it.
 * @param {string} text
 */
const shownText = (text) => text.replace(/[^\P{Cf}\u00ad\u200c\u200d]/gu, "\ufffd");
/**
 * The available formats by name, best first. Each creates its element on demand.
 * @param {Uint8Array} data
 * @returns {Map<string, () => Element>}
 */
function waysToShow(data) {
  const part = data.length > LONG;
  const pre = (/** @type {string} */ text) =>
    el(
      "div",
      part && el("p", { class: "note" }, `Showing the first ${bytes(LONG)} of ${bytes(data.length)}.`),
      el("pre", { tabindex: 0 }, shownText(text)),
    );
  const [object, text] = [kubernetes(data), textOf(data)];
  /** @type {Map<string, () => Element>} */
  const ways = new Map();
  if (object) ways.set("Kubernetes", () => kubernetesTable(object));
  else if (isCompressedObject(data))
    ways.set("Kubernetes", () => el("p", { class: "note" }, "This object is compressed and can't be shown here."));
  if (text !== null && !part && isJson(text)) ways.set("JSON", () => pre(indented(text)));
  if (text !== null && !ways.has("Kubernetes")) ways.set("Text", () => pre(text.slice(0, LONG)));
  return ways.set("Hex", () =>
    pre(hexOf(data.subarray(0, 4096)) + (data.length > 4096 ? `\n… ${bytes(data.length)} in total` : "")),
  );
}
/**
 * Indents JSON by two spaces per level. Only whitespace changes, so numbers that are too long for JavaScript
 * and duplicate names appear as they are stored.
 * @param {string} text
 */
function indented(text) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  const parts = text.match(/"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s"[\]{},:]+/g) ?? [];
  return parts
    .map((part, i) => {
      const opens = /^[[{]$/.test(parts[i - 1] ?? "");
      if (/^[\]}]$/.test(part)) {
        depth--;
        return opens ? part : line() + part;
      }
      const before = opens ? line() : "";
      if (/^[[{]$/.test(part)) depth++;
      return before + (part === "," ? `,${line()}` : part === ":" ? ": " : part);
    })
    .join("");
}
/**
 * A text area turns every line ending into LF. This gives the untouched lines their own endings back, and all other lines the
 * ending of the first line.
 * @param {string} original
 * @param {string} edited
 */
function withLineEnds(original, edited) {
  const split = (/** @type {string} */ text) => text.match(/[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+/g) ?? [];
  const usual = /\r\n|\r|\n/.exec(original)?.[0] ?? "\n";
  /** The original lines by their text in the text area, last first. @type {Map<string, string[]>} */
  const lines = new Map();
  for (const line of split(original).reverse()) {
    const text = line.replace(/\r\n?$/, "\n");
    if (!lines.get(text)?.push(line)) lines.set(text, [line]);
  }
  return split(edited)
    .map((line) => lines.get(line)?.pop() ?? line.replace(/\n$/, usual))
    .join("");
}
/** @param {Uint8Array} data */
function hexOf(data) {
  const lines = [];
  for (let at = 0; at < data.length; at += 16) {
    const part = Array.from(data.subarray(at, at + 16));
    const numbers = part.map((one, k) => hex(one, 2) + (k === 7 ? " " : "")).join(" ");
    const letters = part.map((one) => (one > 31 && one < 127 ? String.fromCharCode(one) : "·")).join("");
    lines.push(`${hex(at, 6)}  ${numbers.padEnd(49)} ${letters}`);
  }
  return lines.join("\n");
}

/**
 * The fields of a protobuf message. Varints become numbers, and other fields stay bytes.
 * @param {Uint8Array} data
 */
function protobuf(data) {
  let at = 0;
  const number = () => {
    for (let [value, unit] = [0, 1]; ; unit *= 128) {
      if (at >= data.length) throw new Error("it ends within a number");
      const one = data[at++];
      value += (one & 127) * unit;
      if (one < 128) return value;
    }
  };
  /** @type {[number, number | Uint8Array][]} */
  const found = [];
  while (at < data.length) {
    const tag = number();
    const field = Math.floor(tag / 8);
    if (tag % 8 === 0) found.push([field, number()]);
    else if (tag % 8 === 2) {
      const size = number();
      if (at + size > data.length) throw new Error("it ends within a field");
      found.push([field, data.subarray(at, (at += size))]);
    } else throw new Error("a kind of field that objects of Kubernetes do not have on these levels");
  }
  return {
    all: found,
    messages: (/** @type {number} */ wanted) =>
      found.flatMap(([field, value]) => (field === wanted && typeof value !== "number" ? [value] : [])),
    text: (/** @type {number} */ wanted) => {
      const value = found.find(([field]) => field === wanted)?.[1];
      return value === undefined || typeof value === "number" ? "" : strict8.decode(value);
    },
    number: (/** @type {number} */ wanted) => Number(found.find(([field]) => field === wanted)?.[1] ?? 0),
  };
}
/**
 * Kubernetes stores protobuf after a four-byte prefix. Type and ObjectMeta have the same fields in every object, so this needs
 * no schema.
 * @param {Uint8Array} data
 */
function kubernetes(data) {
  if (toCharacters(data.subarray(0, 4)) !== "k8s\0") return null;
  try {
    const outer = protobuf(data.subarray(4));
    const type = protobuf(outer.messages(1)[0] ?? new Uint8Array());
    const object = protobuf(outer.messages(2)[0] ?? new Uint8Array());
    const meta = protobuf(object.messages(1)[0] ?? new Uint8Array());
    const pairs = (/** @type {number} */ field) =>
      meta.messages(field).map((pair) => {
        const one = protobuf(pair);
        return `${one.text(1)}=${one.text(2)}`;
      });
    const created = protobuf(meta.messages(8)[0] ?? new Uint8Array()).number(1);
    return {
      api: type.text(1),
      kind: type.text(2) || "object",
      name: meta.text(1),
      namespace: meta.text(3),
      uid: meta.text(5),
      generation: meta.number(7),
      created: created ? new Date(created * 1000).toISOString().slice(0, 19).replace("T", " ") : "",
      labels: pairs(11),
      annotations: pairs(12),
      rest: object.all.flatMap(([field, value]) => (field > 1 && typeof value !== "number" ? [[field, value.length]] : [])),
    };
  } catch {
    return null;
  }
}
/**
 * Whether an API server compressed the value. Such a value can be valid text, but an edit would break its checksum.
 * @param {Uint8Array} data
 */
function isCompressedObject(data) {
  return toCharacters(data.subarray(0, 4)) === "\0k8s";
}
/** @param {NonNullable<ReturnType<typeof kubernetes>>} object */
function kubernetesTable(object) {
  const row = (/** @type {string} */ name, /** @type {Child} */ value) =>
    value && el("tr", el("th", { scope: "row" }, name), el("td", value));
  const names = (/** @type {string[]} */ list) =>
    list.length > 0 &&
    el(
      "span",
      { class: "line" },
      list.map((one) => el("span", one.length > 200 ? `${one.slice(0, 200)}…` : one)),
    );
  const parts = ["", "", "spec", "status"];
  return el(
    "div",
    el(
      "table",
      { class: "kube" },
      el(
        "tbody",
        row("Kubernetes", `${object.kind}, ${object.api}`),
        row("name", object.name),
        row("namespace", object.namespace),
        row("labels", names(object.labels)),
        row("annotations", names(object.annotations)),
        row("created", object.created && `${object.created} UTC`),
        row("uid", object.uid),
        row("generation", object.generation),
        object.rest.map(([field, size]) => row(parts[field] ?? `field ${field}`, bytes(size))),
      ),
    ),
    el("p", { class: "note" }, "This object is stored as protobuf and can't be edited here. Use kubectl."),
  );
}

/**
 * Shows removed and added lines, with the unchanged lines between them.
 * @param {string} before
 * @param {string} after
 */
function diff(before, after) {
  const marksEnd = before !== "" && after !== "" && before.endsWith("\n") !== after.endsWith("\n");
  const linesOf = (/** @type {string} */ text) => {
    const marked = marksEnd && !text.endsWith("\n") ? `${text}\n(no newline at the end)` : text;
    return text === "" ? [] : shownText(marked).replace(/\n$/, "").split("\n");
  };
  const [a, b] = [linesOf(before), linesOf(after)];
  let [start, end] = [0, 0];
  while (start < Math.min(a.length, b.length) && a[start] === b[start]) start++;
  while (end < Math.min(a.length, b.length) - start && a[a.length - 1 - end] === b[b.length - 1 - end]) end++;
  const [old, fresh] = [a.slice(start, a.length - end), b.slice(start, b.length - end)];
  const line = (/** @type {string} */ kind) => (/** @type {string} */ text) => el("span", { class: kind }, text);
  return el(
    "pre",
    { class: "diff", tabindex: 0 },
    a.slice(0, start).map(line("same")),
    middle(old, fresh, line),
    a.slice(a.length - end).map(line("same")),
  );
}
/**
 * Finds the longest common subsequence of lines. Very long texts are reported as entirely changed.
 * @param {string[]} a
 * @param {string[]} b
 * @param {(kind: string) => (text: string) => Element} line
 * @returns {Element[]}
 */
function middle(a, b, line) {
  if (a.length * b.length > 4e6) return [...a.map(line("less")), ...b.map(line("more"))];
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--)
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  }
  const lines = [];
  for (let [i, j] = [0, 0]; i < a.length || j < b.length;) {
    if (i < a.length && a[i] === b[j]) {
      lines.push(line("same")(a[i++]));
      j++;
    } else if (i < a.length && (j >= b.length || common[i + 1][j] >= common[i][j + 1])) lines.push(line("less")(a[i++]));
    else lines.push(line("more")(b[j++]));
  }
  return lines;
}
