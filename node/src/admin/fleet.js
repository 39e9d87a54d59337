// The view of the fleet: unwell nodes, transfers under way, and all nodes by zone. Also the results of a search.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts that follow use them

/**
 * These are the types of `node::status::fleet`.
 * @typedef {Reading & {name: string, rack: string, zone: string, health: string, problems: string[], version: string | null}} Member
 * @typedef {{name: string, nodes: number, unwell: number, traffic: Traffic}} Zone
 * @typedef {{position: number, bytes_per_s: number, second_source: string | null}} Progress
 * @typedef {{node: string | null, depth: number, below: number, progress: Progress | null}} Branch
 * @typedef {{label: string, length: number, branches: Branch[]}} Tree
 * @typedef {{node: string, nodes: Member[], zones: Zone[], traffic: Services, upstreams: Upstream[], transfers: Tree[], notes: string[]}} Fleet
 * @typedef {Map<string, Member>} Members The nodes by their ids.
 */

/** The rows that a list shows until the viewer asks for all. */
const LIMITS = { unwell: 5, problems: 2, trees: 4, branches: 12, zones: 20, nodes: 50 };
/** A fleet of at most so many nodes shows its zones expanded. */
const SMALL_FLEET = 24;
/** The most levels by which a tree is indented. */
const MAX_INDENT = 12;
/** The most dots for the nodes of a zone. */
const MAX_DOTS = 25;
const NODE_HEADS = ["Node", "Health", "~Version", "~Rack", "~#Uptime", "~#Req/s", "#Failed", "~#Hit ratio", "~#Served", "~#Spared"];

/** @type {(member: Member) => boolean} */
const isUnwell = member => member.health !== "healthy";
/** @type {(member: Member) => string} */
const versionOf = member => member.version ?? "";
/** @type {(member: Member) => Node} */
const healthOf = member => node("span", { class: `health ${member.health}` }, node("i", {}), tense(member.health));
/** Returns a link to the view of a node. @type {(id: string, members: Members) => Node} */
const nodeLink = (id, members) =>
  node("a", { class: "name", href: `#node=${encodeURIComponent(id)}`, title: `id ${id}` }, members.get(id)?.name ?? id);

/** @type {(unwell: Member[], members: Members) => Child} */
const unwellCard = (unwell, members) => {
  if (!unwell.length) return null;
  const [shown, more] = firstOf("all-unwell", unwell, LIMITS.unwell, "node");
  const item = (/** @type {Member} */ member) => {
    const hidden = member.problems.length - LIMITS.problems;
    return node("div", { class: "item" },
      node("p", { class: "links" }, nodeLink(member.id, members), healthOf(member), wrapped(member.rack, "soft")),
      ...member.problems.slice(0, LIMITS.problems).map(problem => prose(problem, "soft")),
      hidden > 0 ? prose(`Open the node for ${hidden} more.`, "soft") : null);
  };
  return card("Needs attention", null, ...shown.map(item), more);
};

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

/** Shows the upper levels of a tree, or all if the viewer asks. @type {(tree: Tree, index: number, members: Members) => Node} */
const treeCard = ({ label, length, branches }, index, members) => {
  const id = `all-readers-${index}`;
  const firstHidden = branches.map(branch => branch.depth).sort((one, other) => one - other)[LIMITS.branches];
  const isCut = firstHidden !== undefined && !toggled.has(id);
  const last = isCut ? Math.max(1, firstHidden - 1) : Infinity;
  const shown = branches.filter(branch => branch.depth <= last).slice(0, isCut ? LIMITS.branches : Infinity);
  const nameOf = (/** @type {string} */ member) => members.get(member)?.name ?? member;
  const lines = guides(shown);
  const rows = shown.map(({ node: member, depth, below, progress }, row) => {
    const name = node("div", { class: "branch" }, ...lines[row].map(line => node("i", { class: line })),
      member ? nodeLink(member, members) : swatch("origin", "Origin"), depth === last && below ? node("span", { class: "soft" }, `+${below}`) : null);
    const rack = node("span", { class: "soft" }, members.get(member ?? "")?.rack ?? "");
    if (!progress) return [name, rack, member ? node("span", { class: "soft" }, "source") : "", "", "", ""];
    const second = progress.second_source ? wrapped(`half from ${nameOf(progress.second_source)}`, "soft") : "";
    return [name, rack, second, meter(share(progress.position, length)), percent(progress.position, length), perSecond(bytes(drawing.isStale ? NaN : progress.bytes_per_s))];
  });
  const readers = plural(branches.filter(branch => branch.progress).length, "reader");
  return card("Transfer under way", node("span", { class: "legend object" }, node("code", {}, label), ` ${bytes(length)}, ${readers}`),
    node("div", { class: "headless tree" }, grid(["Node", "~Rack", "~Second source", "~=Progress", "#Position", "~#Throughput"], rows)),
    firstHidden === undefined ? null : moreButton(id, readers));
};

/** @type {(trees: Tree[], members: Members) => Node} */
const transferBlock = (trees, members) => {
  const [shown, more] = firstOf("all-transfers", trees, LIMITS.trees, "transfer");
  return block("transfers", ...shown.map((tree, index) => treeCard(tree, index, members)), more);
};

/** Traffic with both bytes and keys gets a second line for the keys. @type {(traffic: Counters) => Child} */
const hitRatioCell = traffic => {
  const ratio = percent(...hitRatio(traffic));
  if (!traffic.served_bytes || !traffic.lookups) return ratio;
  return node("div", {}, ratio, node("div", { class: "soft" }, `keys ${percent(traffic.hits, traffic.lookups)}`));
};

/** Returns the cells from `Req/s` on. @type {(traffic: Counters, requests: number) => Child[]} */
const trafficCells = (traffic, requests) =>
  [short(requests), short(traffic.failures), hitRatioCell(traffic), ...[traffic.served_bytes, spared(traffic)].map(value => traffic.served_bytes ? bytes(value) : "–")];

/** @type {(member: Member, own: string, rates: Rates, members: Members) => Child[]} */
const memberRow = (member, own, rates, members) => {
  const name = node("span", { class: "member" }, nodeLink(member.id, members), member.id === own ? node("span", { class: "soft" }, "this node") : null);
  const figures = member.uptime_ms === null ? ["", "", "", "", "", ""]
    : [duration(member.uptime_ms / 1000), ...trafficCells(totalOf(Object.values(member.traffic)), rates.requestsOf(member.id))];
  return [name, healthOf(member), wrapped(versionOf(member)), wrapped(member.rack), ...figures];
};

/** Names the one version of some nodes, or counts their versions. @param {Member[]} members */
function versionsOf(members) {
  const versions = [...new Set(members.map(versionOf))].filter(version => version);
  return versions.length > 1 ? plural(versions.length, "version") : versions.join("");
}

/** @type {(zone: Zone, members: Member[], isOpen: boolean, rates: Rates) => Child[]} */
const zoneRow = (zone, members, isOpen, rates) => {
  const button = node("button", { id: `zone-${zone.name}`, class: "fold", "aria-expanded": `${isOpen}` }, wrapped(zone.name || "No zone"));
  const dots = members.slice(0, MAX_DOTS).map(member => node("i", { class: member.health, title: `${member.name}: ${member.health}` }));
  const state = node("span", { class: zone.unwell ? "bad" : "soft" }, zone.unwell ? `${zone.unwell} of ${zone.nodes} unhealthy` : plural(zone.nodes, "node"));
  const requests = sum(members.map(member => rates.requestsOf(member.id)));
  const health = node("div", { class: "zone-health" }, state, node("span", { class: "dots", "aria-hidden": "true" }, ...dots));
  const racks = node("span", { class: "soft" }, plural(new Set(members.map(member => member.rack)).size, "rack"));
  return [button, health, wrapped(versionsOf(members)), racks, "", ...trafficCells(zone.traffic, requests)];
};

/** @type {(fleet: Fleet, rates: Rates, members: Members) => Child[]} */
const zoneList = (fleet, rates, members) => {
  const [zones, more] = firstOf("all-zones", fleet.zones, LIMITS.zones, "zone");
  const rows = zones.flatMap(zone => {
    const inZone = fleet.nodes.filter(member => member.zone === zone.name);
    const isOpen = (fleet.nodes.length <= SMALL_FLEET) !== toggled.has(`zone-${zone.name}`);
    const [shown, others] = firstOf(`all-of-${zone.name}`, isOpen ? inZone : [], LIMITS.nodes, "node");
    return [
      { id: `row-${zone.name}`, kind: "zone", cells: zoneRow(zone, inZone, isOpen, rates) },
      ...shown.map(member => ({ id: `node-${member.id}`, kind: "inner", cells: memberRow(member, fleet.node, rates, members) })),
      ...others ? [{ id: `rest-${zone.name}`, kind: "inner", cells: [others] }] : [],
    ];
  });
  return [grid(NODE_HEADS, rows.map(row => row.cells), index => ({ id: rows[index].id, class: rows[index].kind })), more];
};

/** Returns the nodes, upstreams and transfers that contain `search`. @type {(fleet: Fleet, history: RateHistory, members: Members, search: string) => Node[]} */
const searchView = (fleet, history, members, search) => {
  const text = search.trim().toLowerCase();
  const has = (/** @type {string} */ field) => field.toLowerCase().includes(text);
  const nodes = fleet.nodes.filter(member =>
    [member.id, member.name, member.rack, member.health, versionOf(member)].some(has) || (text === "unhealthy" && isUnwell(member)));
  const upstreams = fleet.upstreams.filter(upstream => has(titleOf(upstream)));
  const trees = fleet.transfers.filter(tree => has(tree.label));
  if (!nodes.length && !upstreams.length && !trees.length) return [prose("No node, origin, pool or transfer matches.", "soft")];
  const [shown, more] = firstOf("all-matches", nodes, LIMITS.nodes, "node");
  const rows = shown.map(member => memberRow(member, fleet.node, history.services, members));
  return [
    block("outages", outageCard(upstreams, history.upstreams, members)),
    block("upstreams", upstreamCard(upstreams, history.upstreams)),
    block("nodes", rows.length ? card("Nodes", null, grid(NODE_HEADS, rows, index => ({ id: `node-${shown[index].id}` })), more) : null),
    transferBlock(trees, members),
  ];
};

/** @type {(fleet: Fleet, history: RateHistory, members: Members) => Node[]} */
const fleetView = (fleet, history, members) => {
  const rates = history.services;
  const unwell = fleet.nodes.filter(isUnwell);
  const count = `${fleet.nodes.length - unwell.length} of ${fleet.nodes.length}`;
  const health = drawing.isStale ? tile("Healthy nodes", "unknown", "no answer")
    : tile("Healthy nodes", count, `in ${plural(fleet.zones.length, "zone")}`, { alarm: unwell.length > 0 });
  return [
    block("outages", outageCard(fleet.upstreams, history.upstreams, members)),
    node("div", { id: "fleet-tiles", class: "tiles" }, health, ...trafficTiles(fleet.traffic, rates)),
    block("unwell", unwellCard(unwell, members)),
    block("notes", fleet.notes.length ? card("Differences between nodes", null, ...fleet.notes.map(text => prose(text, "soft"))) : null),
    block("upstreams", upstreamCard(fleet.upstreams, history.upstreams)),
    block("fleet-traffic", ...trafficSections(fleet.traffic, rates)),
    transferBlock(fleet.transfers, members),
    block("nodes", card("Nodes", null, ...zoneList(fleet, rates, members))),
  ];
};
