// The origins, pools and clusters, of one node or of the whole fleet. Each is one row: at the top while it fails, and in a table otherwise.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts that follow use them

/**
 * See `node_part::report::Upstream`. Only the view of the fleet has `nodes` and `failing_nodes`.
 * @typedef {{kind: string, name: string, traffic: Traffic, problem: string | null, nodes?: number, failing_nodes?: string[]}} Upstream
 */

/** The rows and nodes that are listed until the viewer asks for all. */
const UPSTREAM_LIMITS = { failing: 5, working: 10, nodes: 3 };
const UPSTREAM_KINDS = new Map([["hdfs", "HDFS"], ["kafka", "Kafka"]]);
const UPSTREAM_HEADS = ["Name", "~#Req/s", "#Requests", "#Failed", "#Hit ratio", "#Wait", "~#p99"];

/** @type {(upstream: Upstream) => string} */
const titleOf = ({ kind, name }) => `${UPSTREAM_KINDS.get(kind) ?? kind} ${name}`;
/** Returns the traffic of each upstream by its title, for `Rates`. @type {(upstreams: Upstream[]) => Services} */
const trafficByTitle = upstreams => Object.fromEntries(upstreams.map(upstream => [titleOf(upstream), upstream.traffic]));

/** The waits are those of the last seconds. Without any, they are those since the start, in gray. @type {(upstream: Upstream, rates: Rates) => Child[]} */
const upstreamRow = (upstream, rates) => {
  const { kind, name, traffic } = upstream;
  const recent = rates.recent(titleOf(upstream));
  const isRecent = sum(recent.waits.counts) > 0;
  const waits = isRecent ? recent.waits : traffic.waits;
  const wait = (/** @type {string} */ text) =>
    node("span", isRecent ? { title: "in the last 10 s" } : { class: "soft", title: "since the start" }, text);
  return [
    node("span", { class: "name" }, node("span", { class: "soft" }, `${UPSTREAM_KINDS.get(kind) ?? kind} `), name),
    short(rates.latest(titleOf(upstream)).requests),
    short(traffic.requests),
    node("span", { class: recent.failures > 0 ? "bad" : "" }, short(traffic.failures)),
    percent(...hitRatio(traffic)),
    wait(time(meanWait(waits))),
    wait(longWait(waits)),
  ];
};

/** Returns the problem of an upstream with its remedy, and links to the nodes that have it. @type {(upstream: Upstream, members: Members) => Node} */
const outageOf = (upstream, members) => {
  const { problem, nodes, failing_nodes: failing } = upstream;
  if (!failing) return prose(problem ?? "");
  const [shown, more] = firstOf(`all-failing-${titleOf(upstream)}`, failing, UPSTREAM_LIMITS.nodes, "node");
  return node("div", {}, prose(problem ?? ""), node("p", { class: "links" },
    node("span", { class: "soft" }, `At ${failing.length} of ${plural(nodes ?? 0, "node")}:`), ...shown.map(id => nodeLink(id, members)), more));
};

/** Returns the card of the upstreams that fail, if any does. @type {(upstreams: Upstream[], rates: Rates, members: Members) => Child} */
const outageCard = (upstreams, rates, members) => {
  const [shown, more] = firstOf("all-outages", upstreams.filter(upstream => upstream.problem), UPSTREAM_LIMITS.failing, "outage");
  if (!shown.length) return null;
  const rows = shown.flatMap(upstream => [upstreamRow(upstream, rates), [outageOf(upstream, members)]]);
  const made = card("Outages", null, grid(UPSTREAM_HEADS, rows, index => ({ class: index % 2 ? "cause" : "failing" })), more);
  made.classList.add("alarm");
  return made;
};

/** Returns the card of the upstreams that work, if any does. @type {(upstreams: Upstream[], rates: Rates) => Child} */
const upstreamCard = (upstreams, rates) => {
  const working = upstreams.filter(upstream => !upstream.problem).toSorted((one, other) => other.traffic.requests - one.traffic.requests);
  const [shown, more] = firstOf("all-upstreams", working, UPSTREAM_LIMITS.working, "row");
  // The busiest are shown, but by name, so that rows do not jump.
  const rows = shown.toSorted((one, other) => titleOf(one).localeCompare(titleOf(other))).map(upstream => upstreamRow(upstream, rates));
  return rows.length ? card("Origins, pools and clusters", null, grid(UPSTREAM_HEADS, rows), more) : null;
};
