// The view of the fleet: unwell nodes, transfers under way, and all nodes by zone.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts that follow use them

/**
 * These are the types of `node::status::fleet`.
 * @typedef {Reading & {name: string, rack: string, zone: string, health: string, problems: string[], version: string | null}} Member
 * @typedef {{name: string, nodes: number, unwell: number, traffic: Traffic}} Zone
 * @typedef {{position: number, bytes_per_s: number, second_source: string | null}} Progress
 * @typedef {{node: string | null, depth: number, below: number, progress: Progress | null}} Branch
 * @typedef {{label: string, length: number, branches: Branch[]}} Tree
 * @typedef {{node: string, nodes: Member[], zones: Zone[], traffic: Services, transfers: Tree[], notes: string[]}} Fleet
 */

/** The rows that a list shows until the viewer asks for all. */
const LIMITS = { unwell: 5, branches: 12, zones: 20, nodes: 50 };
/** A fleet of at most so many nodes shows its zones expanded. */
const SMALL_FLEET = 24;
/** The most levels by which a tree is indented. */
const MAX_INDENT = 12;
/** The most dots for the nodes of a zone. */
const MAX_DOTS = 25;
const NODE_HEADS = ["Node", "Health", "~Version", "~Rack", "~#Uptime", "~#Req/s", "#Hit ratio", "~#Served", "~#Spared"];

/** What the viewer has searched for, and the ids of the buttons that are toggled. */
const choices = { search: "", toggled: /** @type {Set<string>} */ (new Set()) };

/** @type {(member: Member) => boolean} */
const isUnwell = member => member.health !== "healthy";
/** @type {(member: Member) => string} */
const versionOf = member => member.version ?? "";
/** @type {(member: Member) => Node} */
const healthOf = member => node("span", { class: `health ${member.health}` }, node("i", {}), member.health);
/** Returns a text that is cut if it is long. @type {(text: string, kind?: string) => Node} */
const clipped = (text, kind = "") => node("span", { class: `clip ${kind}`, title: text }, text);

/** Returns the first items of a list, and a button for the others. @type {<T>(id: string, items: T[], limit: number, noun: string) => [T[], Child]} */
const firstOf = (id, items, limit, noun) => {
  if (items.length <= limit) return [items, null];
  return [choices.toggled.has(id) ? items : items.slice(0, limit), moreButton(id, plural(items.length, noun))];
};

/** @type {(id: string, all: string) => Node} */
const moreButton = (id, all) =>
  node("button", { id, class: "more", "aria-expanded": `${choices.toggled.has(id)}` }, choices.toggled.has(id) ? "Show fewer" : `Show all ${all}`);

/** @param {Member[]} members */
function unwellCard(members) {
  const [shown, more] = firstOf("all-unwell", members, LIMITS.unwell, "node");
  const rows = shown.map(member => [clipped(member.name), healthOf(member), member.rack, node("span", { class: "wrap" }, member.problems.join(". "))]);
  return card("Needs attention", null, node("div", { class: "headless problems" }, grid(["Node", "Health", "~Rack", "Problem"], rows)), more);
}

/** Returns the lines that lead to each row of a tree, as lists of classes. @param {Branch[]} branches */
function guides(branches) {
  /** Whether a later row hangs at each level. @type {boolean[]} */
  let goesOn = [];
  return branches.toReversed().map(({ depth }) => {
    const levels = Array.from({ length: Math.min(depth, MAX_INDENT) }, (_, index) => depth - index).reverse();
    const classes = levels.map(level => `${goesOn[level] ? "through" : ""} ${level === depth ? "turn" : ""}`);
    goesOn = goesOn.slice(0, depth);
    goesOn[depth] = true;
    return classes;
  }).reverse();
}

/** Shows the upper levels of a tree, or all if the viewer asks. @type {(tree: Tree, index: number, members: Map<string, Member>) => Node} */
const treeCard = ({ label, length, branches }, index, members) => {
  const id = `all-readers-${index}`;
  const firstHidden = branches.map(branch => branch.depth).sort((one, other) => one - other)[LIMITS.branches];
  const isCut = firstHidden !== undefined && !choices.toggled.has(id);
  const last = isCut ? Math.max(1, firstHidden - 1) : Infinity;
  const shown = branches.filter(branch => branch.depth <= last).slice(0, isCut ? LIMITS.branches : Infinity);
  const nameOf = (/** @type {string} */ member) => members.get(member)?.name ?? member;
  const lines = guides(shown);
  const rows = shown.map(({ node: member, depth, below, progress }, row) => {
    const name = node("div", { class: "branch" }, ...lines[row].map(line => node("i", { class: line })),
      member ? clipped(nameOf(member)) : swatch("origin", "Origin"), depth === last && below ? node("span", { class: "soft" }, `+${below}`) : null);
    const rack = node("span", { class: "soft" }, members.get(member ?? "")?.rack ?? "");
    if (!progress) return [name, rack, member ? node("span", { class: "soft" }, "source") : "", "", "", ""];
    const second = progress.second_source ? clipped(`half from ${nameOf(progress.second_source)}`, "soft") : "";
    return [name, rack, second, meter(share(progress.position, length)), percent(progress.position, length), `${bytes(progress.bytes_per_s)}/s`];
  });
  const readers = plural(branches.filter(branch => branch.progress).length, "reader");
  return card("Transfer under way", node("span", { class: "legend object" }, node("code", {}, label), ` ${bytes(length)}, ${readers}`),
    node("div", { class: "headless tree" }, grid(["Node", "~Rack", "~Second source", "=Progress", "#Position", "~#Throughput"], rows)),
    firstHidden === undefined ? null : moreButton(id, readers));
};

/** Traffic with both bytes and keys gets a second line for the keys. @type {(traffic: Counters) => Child} */
const hitRatioCell = traffic => {
  const ratio = percent(...hitRatio(traffic));
  if (!traffic.served_bytes || !traffic.lookups) return ratio;
  return node("div", {}, ratio, node("div", { class: "soft" }, `keys ${percent(traffic.hits, traffic.lookups)}`));
};

/** Returns the cells from `Req/s` on. @type {(traffic: Counters, requests: number) => Child[]} */
const trafficCells = (traffic, requests) =>
  [short(requests), hitRatioCell(traffic), ...[traffic.served_bytes, spared(traffic)].map(value => traffic.served_bytes ? bytes(value) : "–")];

/** @type {(member: Member, own: string, rates: Rates) => Child[]} */
const memberRow = (member, own, rates) => {
  const name = node("span", { class: "member", title: `id ${member.id}` }, node("span", { class: "clip" }, member.name),
    member.id === own ? node("span", { class: "soft" }, "this node") : null);
  const figures = member.uptime_ms === null ? ["", "", "", "", ""]
    : [duration(member.uptime_ms / 1000), ...trafficCells(totalOf(Object.values(member.traffic)), rates.requests.get(member.id) ?? 0)];
  return [name, healthOf(member), clipped(versionOf(member)), member.rack, ...figures];
};

/** Names the one version of some nodes, or counts their versions. @param {Member[]} members */
function versionsOf(members) {
  const versions = [...new Set(members.map(versionOf))].filter(version => version);
  return versions.length > 1 ? plural(versions.length, "version") : versions.join("");
}

/** @type {(zone: Zone, members: Member[], isOpen: boolean, rates: Rates) => Child[]} */
const zoneRow = (zone, members, isOpen, rates) => {
  const button = node("button", { id: `zone-${zone.name}`, class: "fold", "aria-expanded": `${isOpen}` }, clipped(zone.name || "No zone"));
  const dots = members.slice(0, MAX_DOTS).map(member => node("i", { class: member.health, title: `${member.name}: ${member.health}` }));
  const state = node("span", { class: zone.unwell ? "bad" : "soft" }, zone.unwell ? `${zone.unwell} of ${zone.nodes} unhealthy` : plural(zone.nodes, "node"));
  const requests = sum(members.map(member => rates.requests.get(member.id) ?? 0));
  return [button, state, clipped(versionsOf(members)), node("span", { class: "dots", "aria-hidden": "true" }, ...dots), "", ...trafficCells(zone.traffic, requests)];
};

/** @type {(fleet: Fleet, rates: Rates) => Child[]} */
const zoneList = (fleet, rates) => {
  const [zones, more] = firstOf("all-zones", fleet.zones, LIMITS.zones, "zone");
  const rows = zones.flatMap(zone => {
    const members = fleet.nodes.filter(member => member.zone === zone.name);
    const isOpen = (fleet.nodes.length <= SMALL_FLEET) !== choices.toggled.has(`zone-${zone.name}`);
    const [shown, others] = firstOf(`all-of-${zone.name}`, isOpen ? members : [], LIMITS.nodes, "node");
    return [
      { id: `row-${zone.name}`, kind: "zone", cells: zoneRow(zone, members, isOpen, rates) },
      ...shown.map(member => ({ id: `node-${member.id}`, kind: "inner", cells: memberRow(member, fleet.node, rates) })),
      ...others ? [{ id: `rest-${zone.name}`, kind: "inner", cells: [others] }] : [],
    ];
  });
  return [grid(NODE_HEADS, rows.map(row => row.cells), index => ({ id: rows[index].id, class: rows[index].kind })), more];
};

/** @type {(fleet: Fleet, rates: Rates) => Child[]} */
const searchResults = (fleet, rates) => {
  const text = choices.search.toLowerCase();
  const matches = fleet.nodes.filter(member =>
    [member.id, member.name, member.rack, member.health, versionOf(member)].some(field => field.toLowerCase().includes(text)));
  if (!matches.length) return [node("p", { class: "soft" }, "No node matches.")];
  const [shown, more] = firstOf("all-matches", matches, LIMITS.nodes, "node");
  return [grid(NODE_HEADS, shown.map(member => memberRow(member, fleet.node, rates)), index => ({ id: `node-${shown[index].id}` })), more];
};

/** @type {(fleet: Fleet, rates: Rates) => Node[]} */
const fleetView = (fleet, rates) => {
  const unwell = fleet.nodes.filter(isUnwell);
  const members = new Map(fleet.nodes.map(member => [member.id, member]));
  const note = `in ${plural(fleet.zones.length, "zone")}`;
  const search = node("input", {
    id: "search", type: "search", value: choices.search, placeholder: "Search name, rack, health, version", "aria-label": "Search nodes", "aria-keyshortcuts": "/",
  });
  const block = (/** @type {string} */ id, /** @type {Node[]} */ children) => node("div", { id, class: "column" }, ...children);
  return [
    node("div", { id: "fleet-tiles", class: "tiles" },
      tile("Healthy nodes", `${fleet.nodes.length - unwell.length} of ${fleet.nodes.length}`, note, { alarm: unwell.length > 0 }), ...trafficTiles(fleet.traffic, rates)),
    block("unwell", unwell.length ? [unwellCard(unwell)] : []),
    block("notes", fleet.notes.length ? [card("Differences between nodes", null, ...fleet.notes.map(text => node("p", { class: "wrap" }, text)))] : []),
    block("fleet-traffic", trafficSections(fleet.traffic, rates)),
    block("transfers", fleet.transfers.map((tree, index) => treeCard(tree, index, members))),
    block("nodes", [card("Nodes", search, ...(choices.search ? searchResults : zoneList)(fleet, rates))]),
  ];
};
