"use strict";
// Helpers for all views: elements, formatting, keys and dialogs. parts.rs joins the files into one script, so their
// top-level names are shared.

/** @typedef {Node | string | number | null | undefined | false | Child[]} Child */
/** @typedef {Record<string, any>} Attributes */
/**
 * A key or a prefix, with one character per byte, as atob() returns it. It sorts and compares as it does in the store,
 * and can hold binary data.
 * @typedef {string} Key
 */

const SVG = "http://www.w3.org/2000/svg";

// --- Elements. Keys, values and errors are always inserted as text, never as markup. Styles are set through the
// object model, which the page's content policy allows.

/**
 * A plain object in any position sets attributes. All other arguments are children.
 * @template {Element} E
 * @param {E} made
 * @param {(Attributes | Child)[]} parts
 * @returns {E}
 */
function fill(made, parts) {
  for (const part of parts) {
    if (part === undefined || part === null || part === false) continue;
    if (Array.isArray(part)) fill(made, part);
    else if (typeof part !== "object" || part instanceof Node) made.append(part instanceof Node ? part : String(part));
    else for (const [name, value] of Object.entries(part)) attribute(made, name, value);
  }
  return made;
}
/**
 * @param {Element} made
 * @param {string} name
 * @param {any} value
 */
function attribute(made, name, value) {
  const spoken = name.startsWith("aria-");
  if (value === undefined || value === null || (value === false && !spoken)) return;
  if (name.startsWith("on")) made.addEventListener(name.slice(2), value);
  else if (name === "value") /** @type {HTMLInputElement} */ (made).value = value;
  else if (name === "style") {
    const { style } = /** @type {HTMLElement} */ (made);
    for (const [key, of] of Object.entries(value)) style.setProperty(key, of);
  } else made.setAttribute(name, value === true && !spoken ? "" : String(value));
}

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} name
 * @param {(Attributes | Child)[]} parts
 */
const el = (name, ...parts) => fill(document.createElement(name), parts);
/**
 * @template {keyof SVGElementTagNameMap} K
 * @param {K} name
 * @param {(Attributes | Child)[]} parts
 */
const sv = (name, ...parts) => fill(document.createElementNS(SVG, name), parts);

/**
 * Replaces an element's children.
 * @param {Element} box
 * @param {Child[]} children
 */
function put(box, ...children) {
  box.replaceChildren();
  fill(box, children);
}
/**
 * Sets only the attributes that have changed, to keep frequent redraws cheap.
 * @param {Element} made
 * @param {Record<string, string | number | boolean>} attributes
 */
function set(made, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    const text = String(value);
    if (made.getAttribute(name) !== text) made.setAttribute(name, text);
  }
}
/**
 * Sets the text only if it has changed, so that a selection survives and screen readers don't repeat it.
 * @param {Element} box
 * @param {string} text
 */
function say(box, text) {
  if (box.textContent !== text) box.textContent = text;
}
/**
 * @param {string} id
 * @returns {HTMLElement}
 */
function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no ${id}`);
  return found;
}
/**
 * Shows that a button's action is running. Does nothing if its previous action hasn't finished yet.
 * @param {Element} made
 * @param {() => unknown} action
 */
async function whileBusy(made, action) {
  if (made.ariaBusy) return;
  made.ariaBusy = "true";
  try {
    await action();
  } finally {
    made.ariaBusy = null;
  }
}
/**
 * The button is busy until the promise that `press` returns has settled.
 * @param {string} label
 * @param {() => unknown} press
 * @param {Attributes} [attributes]
 * @returns {HTMLButtonElement}
 */
function button(label, press, attributes = {}) {
  const made = el("button", { type: "button", onclick: () => whileBusy(made, press), ...attributes }, label);
  return made;
}
/**
 * @param {string} name
 * @param {Child} value
 */
const fact = (name, value) => el("div", el("dt", name), el("dd", value));
/**
 * @param {Child} title
 * @param {Child} lead
 * @param {Child[]} tools
 */
const heading = (title, lead, ...tools) =>
  el("div", { class: "head" }, el("div", el("h2", title), el("p", { class: "lead" }, lead)), tools);
/**
 * @param {string[]} columns the last one may be ""
 * @param {Element} body
 */
const table = (columns, body) =>
  el(
    "div",
    { class: "scroll", tabindex: 0, role: "group", "aria-label": "Table" },
    el(
      "table",
      el(
        "thead",
        el(
          "tr",
          columns.map((name) => el("th", { scope: "col" }, name)),
        ),
      ),
      body,
    ),
  );

/**
 * Makes a long list a single tab stop. The arrow keys, Home and End move between its items.
 * @param {HTMLElement} list
 * @param {string} selector matches the items
 * @param {number} [start] the item that Tab goes to first
 */
function oneTabStop(list, selector, start = 0) {
  const items = /** @type {HTMLElement[]} */ ([...list.querySelectorAll(selector)]);
  const stopAt = (/** @type {number} */ at) => items.forEach((item, i) => (item.tabIndex = i === at ? 0 : -1));
  stopAt(start);
  items.forEach((item, at) => {
    item.addEventListener("focus", () => stopAt(at));
    item.addEventListener("keydown", (event) => {
      const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: items.length - 1 }[event.key];
      if (to === undefined) return;
      event.preventDefault();
      items[to]?.focus();
    });
  });
}

// --- Formatting.

/** Sentences that stand together. @param {(string | false)[]} sentences */
const prose = (...sentences) => sentences.filter(Boolean).join(" ");
/** @param {string} text */
const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
/** @param {number} number */
const grouped = (number) => Math.round(number).toLocaleString("en");
/**
 * @param {number} number
 * @param {string} one
 * @param {string} many
 */
const counted = (number, one, many) => `${grouped(number)} ${number === 1 ? one : many}`;
/** @param {string[]} names */
const listed = (names) =>
  names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names[names.length - 1]}`;
/** @param {number} count */
function bytes(count) {
  if (count < 1000) return `${Math.round(count)} B`;
  if (count < 1e6) return `${(count / 1e3).toFixed(count < 1e4 ? 1 : 0)} kB`;
  if (count < 1e9) return `${(count / 1e6).toFixed(count < 1e7 ? 1 : 0)} MB`;
  return `${(count / 1e9).toFixed(1)} GB`;
}
/** @param {number} ms */
function lasted(ms) {
  const [value, unit] =
    ms < 9.95
      ? [ms.toFixed(1), "ms"]
      : ms < 995
        ? [ms.toFixed(0), "ms"]
        : ms < 59500
          ? [(ms / 1e3).toFixed(ms < 9950 ? 1 : 0), "s"]
          : ms < 5.4e6
            ? [(ms / 6e4).toFixed(0), "min"]
            : ms < 1.8e8
              ? [(ms / 3.6e6).toFixed(0), "h"]
              : [(ms / 8.64e7).toFixed(0), "days"];
  return `${value}\u00a0${unit}`;
}
/** @param {number} number */
const two = (number) => String(number).padStart(2, "0");
/**
 * The local time of day, with the date unless it is today.
 * @param {number} at
 * @param {boolean} [seconds]
 */
function clock(at, seconds = true) {
  const date = new Date(at);
  const day =
    Math.abs(Date.now() - at) < 8.64e7 ? "" : `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())} `;
  return `${day}${two(date.getHours())}:${two(date.getMinutes())}${seconds ? `:${two(date.getSeconds())}` : ""}`;
}
/**
 * @param {number} number
 * @param {number} digits
 */
const hex = (number, digits) => number.toString(16).padStart(digits, "0");
const calm = () => matchMedia("(prefers-reduced-motion: reduce)").matches;

// --- Keys: conversions between bytes and the text that users read, type and share.

const utf8 = new TextEncoder();
const strict8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @param {Uint8Array} data */
function toCharacters(data) {
  let text = "";
  for (let at = 0; at < data.length; at += 8192) text += String.fromCharCode(...data.subarray(at, at + 8192));
  return text;
}
/** @param {string} base64 */
const toBytes = (base64) => Uint8Array.from(atob(base64), (one) => one.charCodeAt(0));
/**
 * Decodes bytes as text. Returns null for binary data.
 * @param {Uint8Array} data
 */
function textOf(data) {
  try {
    return strict8.decode(data);
  } catch {
    return null;
  }
}
// Control characters, direction marks, spaces at either end and binary bytes are hard to see or type, so they appear as \xNN.
const UNREADABLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|^\p{Zs}|\p{Zs}$|\\(?=x[0-9a-f]{2})/gu;
/** @param {Uint8Array} data */
const escaped = (data) => Array.from(data, (one) => `\\x${hex(one, 2)}`).join("");
/**
 * Formats a key for display. typed() converts it back to the same bytes.
 * @param {Key} key
 */
function shown(key) {
  const data = Uint8Array.from(key, (one) => one.charCodeAt(0));
  const text = textOf(data);
  if (text !== null) return text.replace(UNREADABLE, (one) => escaped(utf8.encode(one)));
  return key.replace(/[^\x20-\x7e]|\\(?=x[0-9a-f]{2})/g, (one) => escaped(Uint8Array.of(one.charCodeAt(0))));
}
/**
 * @param {string} text
 * @returns {Key}
 */
const typed = (text) =>
  text
    .split(/(\\x[0-9a-f]{2})/i)
    .map((part, i) => (i % 2 ? String.fromCharCode(parseInt(part.slice(2), 16)) : toCharacters(utf8.encode(part))))
    .join("");
/**
 * Encodes a key for a link.
 * @param {Key} key
 */
const inAddress = (key) => key.replace(/[^\w./:+=,-]/g, (one) => `%${hex(one.charCodeAt(0), 2)}`);
/**
 * @param {string} address
 * @returns {Key}
 */
const fromAddress = (address) =>
  address
    .split(/(%[0-9a-f]{2})/i)
    .map((part, i) => (i % 2 ? String.fromCharCode(parseInt(part.slice(1), 16)) : toCharacters(utf8.encode(part))))
    .join("");
/**
 * The range end for a prefix. A single zero byte means the end of the key space.
 * @param {Key} prefix
 * @returns {Key}
 */
function afterAll(prefix) {
  const kept = prefix.replace(/\xff+$/, "");
  return kept ? kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1) : "\0";
}
/**
 * Quotes text as one word for a POSIX shell. This function and the next follow src/base/shell.rs and src/commands/ctl/suggestion.rs.
 * @param {string} text
 */
const shellWord = (text) => (/^(?!=)[\w./:,@=-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
/**
 * Formats the keys of a command. They are in hex unless all are safe to copy, paste and parse.
 * @param {Key[]} keys
 */
function keyArgument(...keys) {
  const all = keys.map((key) => Uint8Array.from(key, (one) => one.charCodeAt(0)));
  const texts = all.map(textOf).filter((text) => text !== null && /^(?!-)[ -~\p{Alphabetic}\p{N}]*$/u.test(text));
  if (texts.length === keys.length) return texts.map((text) => shellWord(String(text))).join(" ");
  return prose("--hex-keys", ...all.map((data) => Array.from(data, (one) => hex(one, 2)).join("")));
}

// --- Tooltips, messages and dialogs.

/**
 * @param {PointerEvent} event
 * @param {string} text
 */
function tip(event, text) {
  const box = byId("tip");
  box.textContent = text;
  box.hidden = false;
  box.style.left = `${Math.max(8, Math.min(event.clientX + 14, innerWidth - box.offsetWidth - 8))}px`;
  const below = event.clientY + 18;
  box.style.top = `${below + box.offsetHeight > innerHeight ? event.clientY - box.offsetHeight - 12 : below}px`;
}
const untip = () => {
  byId("tip").hidden = true;
};
/** @param {string | (() => string)} text */
const hover = (text) => ({
  onpointermove: (/** @type {PointerEvent} */ event) => tip(event, typeof text === "function" ? text() : text),
  onpointerleave: untip,
});

/**
 * Shows the outcome of an action below the view, until the user's next action.
 * @param {string} text
 * @param {boolean} [isBad]
 */
function told(text, isBad = false) {
  const list = byId("outcomes");
  if ([...list.children].some((one) => one.textContent === text)) return;
  list.append(el("div", { class: isBad ? "notice bad" : "notice plain" }, text));
}
const forgetOutcomes = () => put(byId("outcomes"));

const DISCARD = "Discard your unsaved changes?";
/**
 * Returns the question to ask before some work is lost, or false while there is nothing to lose. `isFinal` is set when the
 * user or the whole page is leaving, and not only the address changes.
 * @typedef {(isFinal: boolean) => string | false} Guard
 */
/** @type {Set<Guard>} */
const guards = new Set();
/**
 * Protects typed text or a running action. Returns a function that ends the protection.
 * @param {Guard} guard
 */
function guardWork(guard) {
  guards.add(guard);
  return () => void guards.delete(guard);
}
/** @param {boolean} isFinal */
const questionsBeforeLeaving = (isFinal) => [...new Set([...guards].map((guard) => guard(isFinal) || ""))].filter(Boolean);
/** Asks first if work would be lost. */
const mayLeave = (isFinal = false) => questionsBeforeLeaving(isFinal).every((question) => confirm(question));

/**
 * Shows a dialog, and resolves to whether the user confirmed. Without an action, there is nothing to confirm.
 * @param {string} title
 * @param {Child} body
 * @param {string | null} action
 * @param {boolean} [grave]
 * @param {() => unknown} [submit] runs the action. The dialog can't be canceled meanwhile, and stays open after an error
 * @returns {Promise<boolean>}
 */
function ask(title, body, action, grave = false, submit = undefined) {
  return new Promise((answer) => {
    const box = el("dialog", { "aria-labelledby": "asked" }, el("h2", { id: "asked" }, title), body);
    const fields = /** @type {HTMLInputElement[]} */ ([...box.querySelectorAll("textarea, input[type=text]")]);
    const initial = fields.map((field) => field.value);
    const isEdited = () => fields.some((field, i) => field.value !== initial[i]);
    const release = guardWork(() => isEdited() && DISCARD);
    const end = (/** @type {boolean} */ yes) => {
      release();
      box.close();
      box.remove();
      answer(yes);
    };
    const [wrong, progress] = [el("div", { role: "alert" }), el("span", { class: "note", role: "status" })];
    const lock = (/** @type {boolean} */ isLocked) => {
      no.disabled = isLocked;
      for (const field of fields) field.readOnly = isLocked;
      say(progress, isLocked ? "Working…" : "");
    };
    const agree = async () => {
      put(wrong);
      lock(true);
      try {
        if (submit) await submit();
        end(true);
      } finally {
        lock(false);
      }
    };
    const cancel = () => {
      if (!no.disabled && (!isEdited() || confirm(DISCARD))) end(false);
    };
    const no = button(action ? "Cancel" : "Close", cancel);
    const yes = action === null ? null : button(action, () => attempt(agree, wrong), { class: grave ? "grave" : "first" });
    fill(box, [
      wrong,
      el("footer", progress, no, yes),
      {
        onkeydown: (/** @type {KeyboardEvent} */ { key, target, isComposing }) => {
          if (submit && key === "Enter" && !isComposing && fields.some((one) => one === target && one.type === "text"))
            yes?.click();
        },
        oncancel: (/** @type {Event} */ event) => {
          event.preventDefault();
          cancel();
        },
        // Browsers close a dialog on a second Escape, even if the page objects.
        onclose: () => box.isConnected && !box.open && box.showModal(),
        // The page sends these two when the address changes, and when the screen is cleared.
        onleave: () => no.disabled || end(false),
        onforget: () => end(false),
      },
    ]);
    document.body.append(box);
    box.showModal();
  });
}

/**
 * @param {Blob} content
 * @param {string} name
 */
function saveFile(content, name) {
  const address = URL.createObjectURL(content);
  el("a", { href: address, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(address), 10_000);
}
/**
 * Over plain HTTP a browser gives no access to the clipboard, so a dialog shows the text instead.
 * @param {string} text
 */
async function copyText(text) {
  try {
    await navigator.clipboard.writeText(text);
    told("Copied to the clipboard.");
  } catch {
    await ask("Copy this text", command(text), null);
  }
}
/**
 * @param {string} address
 * @param {string} label
 */
const linkButton = (address, label) => el("a", { class: "button", href: address }, label);

/** @param {string} text */
function command(text) {
  const code = el("code", { tabindex: 0 }, text);
  const copy = button("Copy", async () => {
    try {
      await navigator.clipboard.writeText(text);
      copy.textContent = "Copied";
    } catch {
      // Browsers block the clipboard over plain HTTP, except on localhost.
      getSelection()?.selectAllChildren(code);
      copy.textContent = "Selected";
    }
    setTimeout(() => {
      copy.textContent = "Copy";
    }, 1500);
  });
  return el("div", { class: "command" }, code, copy);
}

// --- Roles. A member that is down is hatched, because another shade of grey would be hard to recognize.

const patterns = () =>
  sv(
    "svg",
    { width: 0, height: 0, "aria-hidden": "true", style: { position: "absolute" } },
    sv(
      "defs",
      sv(
        "pattern",
        { id: "hatch", width: 6, height: 6, patternUnits: "userSpaceOnUse", patternTransform: "rotate(45)" },
        sv("rect", { width: 6, height: 6, fill: "var(--absent)" }),
        sv("line", { x1: 0, y1: 0, x2: 0, y2: 6, stroke: "var(--hatch)", "stroke-width": 2 }),
      ),
      sv(
        "pattern",
        { id: "dots", width: 5, height: 5, patternUnits: "userSpaceOnUse" },
        sv("rect", { width: 5, height: 5, fill: "var(--absent)" }),
        sv("circle", { cx: 2.5, cy: 2.5, r: 1.1, fill: "var(--hatch)" }),
      ),
    ),
  );
/** @param {string} role */
function ofRole(role) {
  if (["killed", "destroyed", "silent", "starting", "unknown"].includes(role)) return "url(#hatch)";
  if (role === "paused") return "url(#dots)";
  return `var(--${role === "deposed" ? "follower" : role})`;
}
/** @param {string} role */
const swatch = (role) =>
  sv("svg", { width: 12, height: 12, "aria-hidden": "true" }, sv("rect", { width: 12, height: 12, rx: 2, fill: ofRole(role) }));
