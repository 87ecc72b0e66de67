// What the page makes of bytes that others chose, without a browser. Random, and the same at every run.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import vm from "node:vm";

const ASSETS = new URL("../../../src/server/http/ui/assets/", import.meta.url);
const source = (/** @type {string} */ name) => readFileSync(new URL(name, ASSETS), "utf8");
const page = vm.runInThisContext(`${source("base.js")}${source("values.js")}
  ({ shown, typed, inAddress, fromAddress, afterAll, keyArgument, indented, kubernetes, protobuf, hexOf, toCharacters, withLineEnds, waysToShow })`);

let seed = 41;
function random(/** @type {number} */ below) {
  seed = (Math.imul(seed, 1103515245) + 12345) >>> 0;
  return Math.floor((seed / 2 ** 32) * below);
}
/** Bytes with much of what is special somewhere. */
const strange = () =>
  Array.from(
    { length: random(12) },
    () => "\0\n'\"\\$`!*- /%x41<&é\u202e\xff\xc3".charAt(random(23)) || String.fromCharCode(random(256)),
  )
    .map((one) => (random(3) ? Buffer.from(one).toString("latin1") : String.fromCharCode(one.charCodeAt(0) & 255)))
    .join("");
const many = Array.from({ length: 3000 }, strange);

test("a key that is shown can be typed, and one in an address is the same key", () => {
  for (const key of many) {
    assert.equal(page.typed(page.shown(key)), key);
    assert.doesNotMatch(page.shown(key), /[\p{Cc}\p{Cf}]/u);
    assert.equal(page.fromAddress(page.inAddress(key)), key);
    assert.equal(page.fromAddress(new URL(`http://h/#${page.inAddress(key)}`).hash.slice(1)), key);
  }
});

test("spaces at either end of a key are visible", () => {
  assert.deepEqual([" ", "a b", "a "].map(page.shown), ["\\x20", "a b", "a\\x20"]);
});

test("an edit keeps the line endings of a value", () => {
  assert.equal(page.withLineEnds("a\r\nb\r\n", "a\nnew\nb\n"), "a\r\nnew\r\nb\r\n");
  for (let i = 0; i < 1000; i++) {
    const text = Array.from({ length: random(12) }, () => "ab\r\n"[random(4)]).join("");
    assert.equal(page.withLineEnds(text, text.replace(/\r\n?/g, "\n")), text);
  }
});

test("a key passes through a shell with the same bytes, as text or in hex", () => {
  const script = many.map((key) => `printf '%s\\n' ${page.keyArgument(key)}`).join("\n");
  const words = execFileSync("bash", ["-s"], { input: script, env: { LC_ALL: "C" }, maxBuffer: 1e8 })
    .toString("latin1")
    .replace(/^--hex-keys\n/gm, "\0")
    .split("\n");
  const keys = words.map((word) => (word.startsWith("\0") ? Buffer.from(word.slice(1), "hex").toString("latin1") : word));
  assert.deepEqual(keys.slice(0, -1), many);
});

test("the end of a prefix comes after all that begin so, and nothing else", () => {
  for (const [i, key] of many.entries()) {
    const [prefix, end] = [key.slice(0, 2), page.afterAll(key.slice(0, 2))];
    const other = many[(i + 1) % many.length];
    if (prefix && end !== "\0") assert.equal(other >= prefix && other < end, other.startsWith(prefix));
  }
});

test("indented JSON says the same, and keeps numbers as they were written", () => {
  /** @param {number} depth @returns {any} */
  const value = (depth) =>
    [
      () => random(100),
      strange,
      () => null,
      () => random(2) === 0,
      () => -1.5e-7,
      () => Array.from({ length: random(4) }, () => value(depth - 1)),
      () => Object.fromEntries(Array.from({ length: random(4) }, () => [strange(), value(depth - 1)])),
    ][random(depth ? 7 : 5)]();
  for (let i = 0; i < 1000; i++) {
    const text = JSON.stringify([value(4)]);
    assert.equal(page.indented(text), JSON.stringify(JSON.parse(text), null, 2));
  }
  assert.equal(page.indented('{"id":12345678901234567890,"id":1.0}'), '{\n  "id": 12345678901234567890,\n  "id": 1.0\n}');
});

test("bytes that are no Kubernetes object are none, and end quickly", () => {
  for (const key of many) page.kubernetes(Buffer.from(`k8s\0${key}${key}`, "latin1"));
  assert.equal(page.kubernetes(Buffer.from("k8s\0\x0a\x7f", "latin1")), null);
});

test("a compressed Kubernetes object is never offered as text", () => {
  const value = Buffer.from('\0k8s\0abcd{"kind":"Secret"}', "latin1");
  assert.deepEqual([...page.waysToShow(value).keys()], ["Kubernetes", "Hex"]);
});

test("users' text is never markup, and nothing is fetched from elsewhere", () => {
  for (const name of readdirSync(ASSETS)) {
    const text = source(name);
    assert.doesNotMatch(
      text,
      /innerHTML|outerHTML|insertAdjacentHTML|document\.write|createContextualFragment|DOMParser|\beval\b|new Function|style=|onclick="/,
      name,
    );
    assert.deepEqual(
      (text.match(/https?:\/\/[^\s"'`)]+/g) ?? []).filter((url) => !/^http:\/\/(www\.w3\.org\/2000\/svg|HOST:2380)/.test(url)),
      [],
      name,
    );
  }
});

test("every name of the page is used, and every file is part of it", () => {
  const files = readdirSync(ASSETS);
  const all = files
    .filter((name) => name.endsWith(".js"))
    .map(source)
    .join("");
  for (const [, name] of all.matchAll(/^(?:async )?(?:function\*?|const|let|class) (\w+)/gm)) {
    assert((all.match(new RegExp(`\\b${name}\\b`, "g")) ?? []).length > 1, `${name} is used nowhere`);
  }
  const parts = source("parts.rs");
  for (const name of files) assert(name === "parts.rs" || parts.includes(`include_str!("${name}")`), name);
});
