// The view of one node, which may be any node of the fleet: its problems, its traffic, and the sections of its parts.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts that follow use them

/**
 * @typedef {{name: string, runs: boolean, serves: string[], troubles: string[], faults: string[], notes: string[], details: string[]}} Part
 * @typedef {{right: string, node: {name: string, version: string, uptime_seconds: number}, parts: Part[], traffic: Services, upstreams: Upstream[],
 *   pools: {counters: Record<string, number>}[], ports: {drops: number}[], workers: {drops: Record<string, number>}[]}} Status
 * @typedef {{old: Status | null, grown: (now: number, then: number | undefined) => number}} Since
 * @typedef {{place: number, sections?: (status: Status, since: Since) => Node[], tiles?: (status: Status) => Node[]}} View
 */

/** The script of each part adds a view: its `place` from the top, and its sections and tiles. @type {View[]} */
const views = [];

/** @type {(name: string) => boolean} */
const isLoss = name => /^(drop|refused)_|_lost$|_failures$/.test(name);
/** @type {(status: Status) => number} */
const dropsOf = status => sum(status.pools.flatMap(pool =>
  Object.entries(pool.counters).filter(([name]) => name.startsWith("drop_")).map(([, count]) => count)))
  + sum(status.ports.map(port => port.drops))
  + sum(status.workers.flatMap(worker => Object.values(worker.drops)));

/** Returns the status before this one, and a function for the rate at which a counter has grown. @type {(status: Status, before: Status | null) => Since} */
const sinceBefore = (status, before) => {
  const seconds = before && !drawing.isStale ? status.node.uptime_seconds - before.node.uptime_seconds : 0;
  const old = seconds > 0 ? before : null;
  return { old, grown: (now, then) => old ? Math.max(0, now - (then ?? now)) / seconds : NaN };
};

/** @param {Part} part */
function stateOf(part) {
  if (!part.runs) return "not started";
  if (part.troubles.length) return tense("waiting");
  return tense(part.faults.length ? "serving with a fault" : "serving");
}

/**
 * Returns the cards of a node's problems and notes, without the outages of upstreams. The problems come from the view of the fleet, because
 * only that knows that a node is down, or disagrees with others.
 * @param {Status | null} status
 * @param {Member | undefined} member
 */
function problemCards(status, member) {
  const outages = (status?.upstreams ?? []).map(upstream => upstream.problem);
  const problems = member?.problems ?? [];
  const notes = (status?.parts ?? []).flatMap(part => part.notes.filter(text => !outages.includes(text)).map(text => `${part.name}: ${text}`));
  const problemCard = card("Problems", member ? healthOf(member) : null, ...problems.map(text => prose(text)));
  problemCard.classList.add("alarm");
  return block("problems", problems.length ? problemCard : null, notes.length ? card("Notes", null, ...notes.map(text => prose(text, "soft"))) : null);
}

/** @param {Part[]} parts */
function partCard(parts) {
  const item = (/** @type {Part} */ part) => node("div", { class: "item" },
    node("p", { class: "links" }, node("b", {}, part.name), stateOf(part), wrapped(part.serves.join(", "), "soft")),
    ...[...part.troubles, ...part.faults].map(text => prose(text, "bad")),
    ...part.details.map(text => prose(text, "soft")));
  return card("What this node serves", null, ...parts.map(item));
}

/** Returns what the view of the fleet knows of a node whose status is not available. @param {Member | undefined} member */
function memberView(member) {
  const tiles = member?.version ? trafficTiles(member.traffic, new Rates()) : [];
  return [problemCards(null, member), node("div", { id: "node-tiles", class: "tiles" }, ...tiles)];
}

/**
 * @param {Status} status
 * @param {{before: Status | null, history: RateHistory, member: Member | undefined, members: Members, transfers: Tree[]}} context
 */
function nodeView(status, { before, history, member, members, transfers }) {
  const since = sinceBefore(status, before);
  views.sort((one, other) => one.place - other.place);
  const tiles = views.flatMap(view => view.tiles?.(status) ?? []);
  if (status.ports.length) {
    const dropped = since.grown(dropsOf(status), since.old ? dropsOf(since.old) : undefined);
    tiles.push(tile("Dropped", perSecond(short(dropped)), `${short(dropsOf(status))} since the start`, { alarm: dropped > 0 }));
  }
  return [
    block("outages", outageCard(status.upstreams, history.upstreams, members)),
    problemCards(status, member),
    node("div", { id: "node-tiles", class: "tiles" }, ...trafficTiles(status.traffic, history.services)),
    block("upstreams", upstreamCard(status.upstreams, history.upstreams)),
    block("node-traffic", ...trafficSections(status.traffic, history.services)),
    transferBlock(transfers.filter(tree => tree.branches.some(branch => branch.node === member?.id)), members),
    node("div", { id: "part-tiles", class: "tiles" }, ...tiles),
    block("sections", ...views.flatMap(view => view.sections?.(status, since) ?? [])),
    block("parts", node("h2", {}, "Parts"), partCard(status.parts)),
  ];
}
