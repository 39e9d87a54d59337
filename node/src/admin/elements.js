// Numbers and elements for all scripts of the page. Text only ever becomes text nodes, because keys and names come from outside.
// The admin server joins this file, traffic.js, upstreams.js, fleet.js, node.js, page.js and the scripts of the parts, in that order.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts that follow use them
"use strict";

/** @typedef {Node | string | null} Child */

const SVG = new Set(["svg", "path", "line", "circle", "text", "title"]);

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Child[]) => HTMLElement | SVGElement} */
const node = (tag, attributes, ...children) => {
  const made = SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, String(value));
  made.append(...children.filter(child => child !== null));
  return made;
};

/**
 * Makes the children of `parent` equal to `wanted`, and keeps the elements that it can. So the focus, a selection and the scroll
 * positions outlast a refresh. An element with an id is only ever replaced by one with that id.
 * @param {Node} parent
 * @param {Node[]} wanted
 */
function update(parent, wanted) {
  const idOf = (/** @type {Node} */ child) => child instanceof Element ? child.id : "";
  const named = new Map([...parent.childNodes].map(child => [idOf(child), child]));
  let next = parent.firstChild;
  for (const fresh of wanted) {
    const old = idOf(fresh) ? named.get(idOf(fresh)) : next;
    const kept = old && old.nodeName === fresh.nodeName && idOf(old) === idOf(fresh) ? copy(fresh, old) : fresh;
    if (kept === next) next = next.nextSibling;
    else parent.insertBefore(kept, next);
  }
  while (next) {
    const surplus = next;
    next = next.nextSibling;
    surplus.remove();
  }
}

/** Gives `old` the content of `fresh`, and returns it. @type {(fresh: Node, old: Node) => Node} */
const copy = (fresh, old) => {
  if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
  if (!(old instanceof Element && fresh instanceof Element)) return old;
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) === value) continue;
    // The content security policy forbids the attribute, but not the property.
    if (name === "style" && old instanceof HTMLElement) old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  update(old, [...fresh.childNodes]);
  return old;
};

/** Whether the view that is being drawn has had no answer lately. Its rates are then unknown (NaN), and its states are in the past tense. */
const drawing = { isStale: false };

// Numbers as people read them.

/** @type {(values: number[]) => number} */
const sum = values => values.reduce((total, value) => total + value, 0);
/** @type {(part: number, whole: number) => number} */
const share = (part, whole) => whole > 0 ? part / whole : 0;
/** @type {(part: number, whole: number) => string} */
const percent = (part, whole) => whole > 0 ? `${(100 * Math.min(1, part / whole)).toFixed(1)} %` : "–";
/** @type {(number: number, noun: string) => string} */
const plural = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

/** @param {number} value */
function short(value) {
  if (Number.isNaN(value)) return "–";
  for (const [unit, size] of Object.entries({ T: 1e12, G: 1e9, M: 1e6, k: 1e3 })) {
    if (value >= 10 * size || (value >= size && unit !== "k")) return `${(value / size).toFixed(1)} ${unit}`;
  }
  return value >= 100 || Number.isInteger(value) ? Math.round(value).toString() : value.toFixed(1);
}

/** @param {number} value */
function bytes(value) {
  if (Number.isNaN(value)) return "–";
  for (const [unit, size] of Object.entries({ PiB: 2 ** 50, TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10 })) {
    if (value >= size) return `${(value / size).toFixed(1)} ${unit}`;
  }
  return `${Math.round(value)} B`;
}

/** Formats a time in microseconds. @param {number} us */
function time(us) {
  if (Number.isNaN(us)) return "–";
  if (us < 999.5) return `${us.toFixed(0)} µs`;
  return us < 999_500 ? `${(us / 1e3).toFixed(us < 9950 ? 1 : 0)} ms` : `${(us / 1e6).toFixed(1)} s`;
}

/** Formats a rate. @type {(text: string) => string} */
const perSecond = text => text === "–" ? text : `${text}${/\d$|[kMGT]$/.test(text) ? " " : ""}/s`;
/** Keeps a number and its unit on one line. @type {(text: string) => string} */
const unbroken = text => text.replaceAll(" ", "\u00a0");
/** Returns a state, in the past tense if it is old. @type {(state: string) => string} */
const tense = state => drawing.isStale ? `was ${state}` : state;

/** @param {number} seconds */
function duration(seconds) {
  const [days, hours, minutes] = [Math.floor(seconds / 86400), Math.floor(seconds / 3600) % 24, Math.floor(seconds / 60) % 60];
  if (days) return `${days} d ${hours} h`;
  if (hours) return `${hours} h ${minutes} min`;
  return minutes ? `${minutes} min` : `${Math.floor(seconds)} s`;
}

// The elements that a page is made of.

/** Returns a bar that fills a share of its parent. @type {(part: number, kind?: string) => Node} */
const bar = (part, kind = "") => {
  const made = node("i", { class: kind });
  made.style.width = `${Math.min(100, 100 * part)}%`;
  return made;
};

/** @type {(part: number) => Node} */
const meter = part => node("div", { class: "meter" }, bar(part));
/** @type {(good: boolean, yes: string, no: string) => Node} */
const mark = (good, yes, no) => node("span", { class: good ? "good" : "bad" }, `● ${tense(good ? yes : no)}`);
/** Returns a message as a paragraph. What it has between backticks becomes code. @type {(text: string, kind?: string) => Node} */
const prose = (text, kind = "") => node("p", { class: `prose ${kind}` },
  ...text.split(/`([^`]+)`/).map((piece, index) => index % 2 ? node("code", {}, piece) : piece));
/** Returns a name that wraps if it is long, because similar names differ at their ends. @type {(text: string, kind?: string) => Node} */
const wrapped = (text, kind = "") => node("span", { class: `name ${kind}` }, text);
/** Returns a group of cards that keeps its place. @type {(id: string, ...children: Child[]) => Node} */
const block = (id, ...children) => node("div", { id, class: "column" }, ...children);

/** The ids of the buttons that the viewer has toggled. @type {Set<string>} */
const toggled = new Set();

/** Returns the first items of a list, and a button for the others. @type {<T>(id: string, items: T[], limit: number, noun: string) => [T[], Child]} */
const firstOf = (id, items, limit, noun) => {
  if (items.length <= limit) return [items, null];
  return [toggled.has(id) ? items : items.slice(0, limit), moreButton(id, plural(items.length, noun))];
};

/** @type {(id: string, all: string) => Node} */
const moreButton = (id, all) =>
  node("button", { id, class: "more", "aria-expanded": `${toggled.has(id)}` }, toggled.has(id) ? "Show fewer" : `Show all ${all}`);

/** @type {(title: string, value: string, note: string, options?: {part?: number, alarm?: boolean}) => Node} */
const tile = (title, value, note, { part, alarm } = {}) =>
  node("section", { class: alarm ? "card alarm" : "card" }, node("h3", {}, title), node("div", { class: "big" }, value),
    node("div", { class: "soft" }, note), part === undefined ? null : meter(part));

/** Returns a card with a title, and `aside` at its right. @type {(title: string, aside: Child, ...content: Child[]) => HTMLElement | SVGElement} */
const card = (title, aside, ...content) =>
  node("section", { class: "card" }, node("div", { class: "head" }, node("h3", {}, title), aside), ...content);

/**
 * Returns a table. Heads that begin with `#` are of numbers, with `~` of what narrow screens leave out, with `=` of bars.
 * A row with one cell spans all columns.
 * @param {string[]} heads
 * @param {Child[][]} rows
 * @param {(row: number) => Record<string, string>} attributesOf
 */
function grid(heads, rows, attributesOf = () => ({})) {
  const kinds = Object.entries({ "#": "number", "~": "wide", "=": "share" });
  const texts = heads.map(head => head.replace(/^[#~=]*/, ""));
  const classes = heads.map(head => kinds.filter(([sign]) => head.match(/^[#~=]*/)?.[0].includes(sign)).map(([, kind]) => kind).join(" "));
  const cells = (/** @type {string} */ tag, /** @type {Child[]} */ row) => row.map((value, column) =>
    node(tag, row.length > 1 ? { class: classes[column] } : { colspan: heads.length }, value));
  return node("table", {}, node("thead", {}, node("tr", {}, ...cells("th", texts))),
    node("tbody", {}, ...rows.map((row, index) => node("tr", attributesOf(index), ...cells("td", row)))));
}

/** @type {(title: string, heads: string[], rows: Child[][]) => Node} */
const table = (title, heads, rows) => card(title, null, grid(heads, rows));
