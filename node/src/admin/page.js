// Draws /api/status once a second. Text only ever becomes text nodes: keys and names come from outside.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts of the parts use them
"use strict";

const PERIOD_MS = 1000;
/** Samples that the graph shows: two minutes. */
const KEPT = 120;
/** Requests per second and hits per second of the last samples, the newest last. */
const samples = [];
let before = null;
/** The script of each part adds a view: its `place` from the top, `sections(status, since)`, and perhaps `tiles(status)`. */
const views = [];

const SVG = new Set(["svg", "path", "line", "circle", "text", "title"]);

function node(tag, attributes, ...children) {
  const made = SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children.filter(child => child !== null));
  return made;
}

// Numbers as people read them.

const sum = values => values.reduce((total, value) => total + value, 0);
const share = (part, whole) => whole > 0 ? part / whole : 0;

function short(value) {
  for (const [unit, size] of [["G", 1e9], ["M", 1e6], ["k", 1e3]]) {
    if (value >= 10 * size || (value >= size && unit !== "k")) return `${(value / size).toFixed(1)} ${unit}`;
  }
  return value >= 100 || Number.isInteger(value) ? Math.round(value).toString() : value.toFixed(1);
}

function bytes(value) {
  for (const [unit, size] of [["GiB", 2 ** 30], ["MiB", 2 ** 20], ["KiB", 2 ** 10]]) {
    if (value >= size) return `${(value / size).toFixed(1)} ${unit}`;
  }
  return `${value} B`;
}

const percent = (part, whole) => whole > 0 ? `${(100 * part / whole).toFixed(1)} %` : "–";

function duration(seconds) {
  const [days, hours, minutes] = [Math.floor(seconds / 86400), Math.floor(seconds / 3600) % 24, Math.floor(seconds / 60) % 60];
  if (days) return `${days} d ${hours} h`;
  if (hours) return `${hours} h ${minutes} min`;
  return minutes ? `${minutes} min` : `${Math.floor(seconds)} s`;
}

// What the parts of a status add up to.

const handled = pool => (pool.counters.hits || 0) + sum(pool.servers.map(server => server.requests));
const hitsOf = status => sum(status.pools.map(pool => pool.counters.hits || 0));
const commandsOf = status => status.embedded ? sum(Object.values(status.embedded.commands)) : 0;
const requestsOf = status => sum(status.pools.map(handled)) + commandsOf(status);
const isLoss = name => /^(drop|refused)_|_lost$/.test(name);
const dropsOf = status => sum(status.pools.flatMap(pool =>
  Object.entries(pool.counters).filter(([name]) => name.startsWith("drop_")).map(([, count]) => count)))
  + sum(status.ports.map(port => port.drops))
  + sum(status.workers.flatMap(worker => Object.values(worker.drops)));

/** How fast things grew since the last status. */
function rates(status) {
  const seconds = before ? status.node.uptime_seconds - before.node.uptime_seconds : 0;
  const old = seconds > 0 ? before : null;
  const grown = (now, then) => old && then !== undefined ? Math.max(0, now - then) / seconds : 0;
  return { old, grown };
}

// The pieces that a page is made of.

const meter = part => {
  const bar = node("i", {});
  bar.style.width = `${Math.min(100, 100 * part)}%`;
  return node("div", { class: "meter" }, bar);
};

const mark = (good, yes, no) => node("span", { class: good ? "good" : "bad" }, `● ${good ? yes : no}`);

function tile(title, value, note, { part, alarm } = {}) {
  return node("section", { class: alarm ? "card alarm" : "card" }, node("h3", {}, title), node("div", { class: "big" }, value),
    node("div", { class: "soft" }, note), part === undefined ? null : meter(part));
}

/** Heads that begin with `#` are of numbers, with `~` of what narrow screens leave out, with `=` of bars. */
function table(title, heads, rows) {
  const kinds = { "#": "number", "~": "wide", "=": "share" };
  const columns = heads.map(head => {
    const [marks, text] = [head.match(/^[#~=]*/)[0], head.replace(/^[#~=]*/, "")];
    return { text, class: [...marks].map(mark => kinds[mark]).join(" ") };
  });
  const cell = (tag, value, column) => node(tag, { class: column.class }, value);
  const top = node("tr", {}, ...columns.map(column => cell("th", column.text, column)));
  const body = rows.map(row => node("tr", {}, ...row.map((value, index) => cell("td", value, columns[index]))));
  return node("section", { class: "card" }, node("h3", {}, title), node("table", {}, node("thead", {}, top), node("tbody", {}, ...body)));
}

/** The next of 1, 2, 3, 5, 10, 20, ... from `value` on: where an axis ends. */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, value)));
  return [1, 2, 3, 5, 10].map(step => step * power).find(end => end >= value);
}

function graph(withHits) {
  const top = ceiling(Math.max(10, ...samples.map(sample => sample.requests)));
  const first = KEPT - samples.length;
  const x = index => 100 * (first + index) / (KEPT - 1);
  const curve = of => samples.map((sample, index) => `${x(index)} ${40 - 40 * of(sample) / top}`).join("L");
  const picture = node("svg", { viewBox: "0 0 100 40", preserveAspectRatio: "none", role: "img", "aria-label": "requests per second" },
    ...[0.5, 20].map(y => node("line", { class: "grid", x1: 0, x2: 100, y1: y, y2: y })));
  if (samples.length > 1) {
    const area = (kind, of) => node("path", { class: kind, d: `M${x(0)} 40L${curve(of)}L100 40Z` });
    picture.append(area("area", sample => sample.requests));
    if (withHits) picture.append(area("hits", sample => sample.hits));
    picture.append(node("path", { class: "curve", d: "M" + curve(sample => sample.requests) }));
  }
  const legend = withHits ? node("div", { class: "legend" }, node("i", { class: "hits" }), "answered here", node("i", {}), "by servers") : null;
  return node("section", { class: "card" }, node("div", { class: "head" }, node("h3", {}, "Requests per second"), legend),
    node("div", { class: "graph" }, node("span", { class: "top" }, short(top)), picture),
    node("div", { class: "axis" }, node("span", {}, "two minutes ago"), node("span", {}, "now")));
}

// Sections of the page.

function stateOf(part) {
  if (part.troubles.length) return "waits";
  return part.faults.length ? "serves with a fault" : "serves";
}

function troubleCards({ parts }) {
  return parts.filter(part => stateOf(part) !== "serves").map(part =>
    tile(part.name, part.runs ? stateOf(part) : "not started", [...part.troubles, ...part.faults].join(". "), { alarm: true }));
}

function partSection({ parts }) {
  const rows = parts.map(part => [part.name, stateOf(part), part.serves.join(", ")]);
  return [node("h2", {}, "Parts"), table("What this node serves", ["Part", "State", "~Where"], rows)];
}

function draw(status) {
  const since = rates(status);
  const { old, grown } = since;
  const requests = grown(requestsOf(status), old ? requestsOf(old) : undefined);
  const dropped = grown(dropsOf(status), old ? dropsOf(old) : undefined);
  if (old) {
    samples.push({ requests, hits: grown(hitsOf(status), hitsOf(old)), handled: requests - grown(commandsOf(status), commandsOf(old)) });
    if (samples.length > KEPT) samples.shift();
  }
  before = status;

  document.title = `${status.node.name} · SmartSwitch`;
  document.getElementById("name").textContent = status.node.name;
  document.getElementById("about").textContent = `SmartSwitch ${status.node.version}, up ${duration(status.node.uptime_seconds)}`;
  // Drawing anew would take away what the reader is selecting.
  if (!document.getSelection().isCollapsed) return;
  views.sort((one, other) => one.place - other.place);
  const tiles = [
    tile("Requests", `${short(requests)} /s`, `${short(requestsOf(status))} since the start`),
    ...views.flatMap(view => view.tiles?.(status) ?? []),
  ];
  if (status.ports.length) tiles.push(tile("Dropped", `${short(dropped)} /s`, `${short(dropsOf(status))} since the start`, { alarm: dropped > 0 }));
  document.getElementById("main").replaceChildren(
    ...troubleCards(status),
    node("div", { class: "tiles" }, ...tiles),
    graph(status.pools.length > 0),
    ...views.flatMap(view => view.sections(status, since)),
    ...partSection(status));
}

function state(good, text) {
  const shown = document.getElementById("state");
  shown.className = good ? "good" : "bad";
  shown.textContent = `● ${text}`;
  document.getElementById("main").className = good ? "" : "stale";
}

async function look() {
  try {
    const response = await fetch("/api/status", { cache: "no-store", signal: AbortSignal.timeout(3000) });
    if (!response.ok) throw new Error(`status ${response.status}`);
    draw({ parts: [], workers: [], ports: [], stations: 0, pools: [], routes: [], ...await response.json() });
    state(true, "live");
  } catch (error) {
    console.error(error);
    state(false, "no answer");
  }
  setTimeout(look, PERIOD_MS);
}

look();
