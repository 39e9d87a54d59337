// Polls /api/status and /api/fleet, and draws one of two views: the fleet, or this node with its parts. A hidden tab polls nothing.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts of the parts use them

/**
 * @typedef {{name: string, runs: boolean, serves: string[], troubles: string[], faults: string[]}} Part
 * @typedef {{right: string, node: {name: string, version: string, uptime_seconds: number}, parts: Part[], traffic: Services,
 *   pools: {counters: Record<string, number>}[], ports: {drops: number}[], workers: {drops: Record<string, number>}[]}} Status
 * @typedef {{old: Status | null, grown: (now: number, then: number | undefined) => number}} Since
 * @typedef {{place: number, sections?: (status: Status, since: Since) => Node[], tiles?: (status: Status) => Node[]}} View
 */

const PERIOD_MS = 1000;
/** The node reuses a view of the fleet for this time for each node. Asking more often would bring nothing new. */
const PERIOD_PER_NODE_MS = 5;
/** Returns the pause after an answer that lists all nodes. @type {(nodes: unknown[]) => number} */
const periodFor = nodes => Math.max(PERIOD_MS, PERIOD_PER_NODE_MS * nodes.length);

/** The script of each part adds a view: its `place` from the top, and its sections and tiles. @type {View[]} */
const views = [];
const latest = {
  /** @type {Status | null} */ status: null,
  /** @type {Status | null} */ before: null,
  /** @type {Fleet | null} */ fleet: null,
  /** The paths whose last request has failed. @type {Set<string>} */ failed: new Set(),
};
const ownRates = new Rates();
const fleetRates = new Rates();

/** A node that is alone has no view of the fleet. */
const isAlone = () => latest.fleet?.nodes.length === 1;
const showsNode = () => location.hash === "#node" || isAlone();
/** @type {(id: string) => HTMLElement} */
const byId = id => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {(name: string) => boolean} */
const isLoss = name => /^(drop|refused)_|_lost$/.test(name);
/** @type {(status: Status) => number} */
const dropsOf = status => sum(status.pools.flatMap(pool =>
  Object.entries(pool.counters).filter(([name]) => name.startsWith("drop_")).map(([, count]) => count)))
  + sum(status.ports.map(port => port.drops))
  + sum(status.workers.flatMap(worker => Object.values(worker.drops)));

/** Returns the status before this one, and a function for the rate at which a counter has grown. @type {(status: Status) => Since} */
const sinceBefore = status => {
  const seconds = latest.before ? status.node.uptime_seconds - latest.before.node.uptime_seconds : 0;
  const old = seconds > 0 ? latest.before : null;
  return { old, grown: (now, then) => old && then !== undefined ? Math.max(0, now - then) / seconds : 0 };
};

/** @param {Part} part */
function stateOf(part) {
  if (part.troubles.length) return "waits";
  return part.faults.length ? "serves with a fault" : "serves";
}

/** @param {Status} status */
function nodeView(status) {
  const since = sinceBefore(status);
  const troubles = status.parts.filter(part => stateOf(part) !== "serves").map(part =>
    tile(part.name, part.runs ? stateOf(part) : "not started", [...part.troubles, ...part.faults].join(". "), { alarm: true }));
  views.sort((one, other) => one.place - other.place);
  const tiles = views.flatMap(view => view.tiles?.(status) ?? []);
  if (status.ports.length) {
    const dropped = since.grown(dropsOf(status), since.old ? dropsOf(since.old) : undefined);
    tiles.push(tile("Dropped", `${short(dropped)} /s`, `${short(dropsOf(status))} since the start`, { alarm: dropped > 0 }));
  }
  return [
    ...troubles,
    node("div", { class: "tiles" }, ...trafficTiles(status.traffic, ownRates)),
    ...trafficSections(status.traffic, ownRates),
    node("div", { class: "tiles" }, ...tiles),
    ...views.flatMap(view => view.sections?.(status, since) ?? []),
    node("h2", {}, "Parts"),
    table("What this node serves", ["Part", "State", "~Where"], status.parts.map(part => [part.name, stateOf(part), part.serves.join(", ")])),
  ];
}

function draw() {
  const { status, fleet, failed } = latest;
  const isLive = !failed.has("/api/status") && (showsNode() || !failed.has("/api/fleet"));
  update(byId("state"), [mark(isLive, "live", "no answer")]);
  byId("main").className = isLive ? "" : "stale";
  if (!status) return;
  document.title = `${status.node.name} · SmartSwitch`;
  update(byId("name"), [new Text(status.node.name)]);
  update(byId("about"), [new Text(`SmartSwitch ${status.node.version}, up ${duration(status.node.uptime_seconds)}`)]);
  const link = (/** @type {string} */ href, /** @type {string} */ text) => node("a", { href, "aria-current": `${(href === "#node") === showsNode()}` }, text);
  update(byId("views"), isAlone() ? [] : [link("#fleet", "Fleet"), link("#node", "This node")]);
  byId("unlock").hidden = status.right !== "monitor";
  byId("locked").textContent = sessionStorage.token ? "The node does not accept this token:" : "Keys, paths and records are hidden. The admin token shows them:";
  const focused = document.activeElement;
  if (showsNode()) update(byId("main"), nodeView(status));
  else update(byId("main"), fleet ? fleetView(fleet, fleetRates) : [node("p", { class: "soft" }, "Asking all nodes …")]);
  // An element that has moved has lost the focus.
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/**
 * Fetches `path` again and again while it `isWanted`, and gives each answer to `take`, or null after a failure. `take` may return the
 * pause before the next request.
 * @param {string} path
 * @param {{timeoutMs: number, isWanted?: () => boolean, take: (answer: any) => number | void}} options
 */
async function poll(path, { timeoutMs, isWanted = () => true, take }) {
  for (;;) {
    let pause = PERIOD_MS / 10;
    if (!document.hidden && isWanted()) {
      const headers = new Headers(sessionStorage.token ? { authorization: `Bearer ${sessionStorage.token}` } : {});
      const answer = await fetch(path, { headers, cache: "no-store", signal: AbortSignal.timeout(timeoutMs) })
        .then(response => response.ok ? response.json() : null).catch(() => null);
      latest.failed[answer ? "delete" : "add"](path);
      pause = take(answer) ?? PERIOD_MS;
      // An error in a view must not end this loop.
      queueMicrotask(draw);
    }
    await new Promise(resolve => setTimeout(resolve, pause));
  }
}

poll("/api/status", {
  timeoutMs: 3000,
  take(answer) {
    if (!answer) return;
    [latest.before, latest.status] = [latest.status, { parts: [], workers: [], ports: [], stations: 0, pools: [], routes: [], traffic: {}, ...answer }];
    ownRates.add([{ id: "", uptime_ms: 1000 * answer.node.uptime_seconds, traffic: answer.traffic ?? {} }]);
  },
});

poll("/api/fleet", {
  timeoutMs: 30_000,
  isWanted: () => location.hash !== "#node",
  take(answer) {
    if (!answer) return PERIOD_MS;
    latest.fleet = answer;
    fleetRates.add(answer.nodes);
    return periodFor(answer.nodes);
  },
});

addEventListener("hashchange", draw);

addEventListener("click", ({ target }) => {
  const button = target instanceof Element && target.closest("button");
  if (!button) return;
  if (!choices.toggled.delete(button.id)) choices.toggled.add(button.id);
  draw();
});

addEventListener("input", ({ target }) => {
  if (target instanceof HTMLInputElement && target.id === "search") choices.search = target.value.trim();
  draw();
});

// The token lasts as long as the tab. It has only printable ASCII, and a header with other characters would throw.
byId("token").addEventListener("change", ({ target }) => {
  if (target instanceof HTMLInputElement) sessionStorage.token = target.value.trim().replace(/[^!-~]/g, "?");
});

addEventListener("keydown", event => {
  const search = document.getElementById("search");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || !search || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  search.focus();
});
