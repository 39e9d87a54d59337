// Polls /api/status and /api/fleet, and draws the view that the URL names: the fleet, `#search=TEXT`, `#node` for this node, or `#node=ID`.
// A hidden tab polls nothing.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts of the parts use them

const PERIOD_MS = 1000;
/** The node reuses a view of the fleet for this time for each node. Asking more often would bring nothing new. */
const PERIOD_PER_NODE_MS = 6;
/** An answer is old if the next one is overdue by this time, as after the tab was hidden. */
const OVERDUE_MS = 5000;
/** Returns the pause after an answer that lists all nodes. @type {(nodes: unknown[]) => number} */
const periodFor = nodes => Math.max(PERIOD_MS, PERIOD_PER_NODE_MS * nodes.length);

/** The rates from the answers to one path, and how fresh they are. */
class RateHistory {
  services = new Rates();
  upstreams = new Rates();
  /** The time of the last answer, or 0. */
  answeredAt = 0;
  dueAt = Infinity;
  /** The reason why the last request has failed. @type {string | null} */
  failure = null;

  get isStale() {
    return this.failure !== null || Date.now() > this.dueAt + OVERDUE_MS;
  }

  /**
   * Adds an answer. `uptime_ms` is that of the node that has made it.
   * @param {{readings: Reading[], upstreams: Upstream[], uptime_ms: number | null, pause: number}} answer
   */
  add({ readings, upstreams, uptime_ms, pause }) {
    if (this.isStale) this.services.interrupt();
    // The counters of an upstream are sums, which jump when a node comes or goes.
    if (!this.services.add(readings)) this.upstreams.interrupt();
    this.upstreams.add([{ id: "", uptime_ms, traffic: trafficByTitle(upstreams) }]);
    this.answeredAt = Date.now();
    this.dueAt = this.answeredAt + pause;
    this.failure = null;
  }
}

const latest = {
  /** The path from which the status comes. */ path: "",
  /** @type {Status | null} */ status: null,
  /** @type {Status | null} */ before: null,
  /** @type {Fleet | null} */ fleet: null,
  /** @type {Members} */ members: new Map(),
  statusHistory: new RateHistory(),
  fleetHistory: new RateHistory(),
};

/** Returns a parameter of the URL's fragment. @type {(name: string) => string | null} */
const chosen = name => new URLSearchParams(location.hash.slice(1)).get(name);
/** A node that is alone has no view of the fleet. */
const isAlone = () => latest.fleet?.nodes.length === 1;
const showsNode = () => chosen("node") !== null || (isAlone() && !chosen("search"));
/** Returns the id of the node that is shown, unless that is the node that serves the page. */
const otherNode = () => chosen("node") === latest.fleet?.node ? null : chosen("node") || null;
const statusPath = () => otherNode() ? `/api/status?node=${encodeURIComponent(otherNode() ?? "")}` : "/api/status";
/** @type {(id: string) => HTMLElement} */
const byId = id => /** @type {HTMLElement} */ (document.getElementById(id));
const searchField = /** @type {HTMLInputElement} */ (byId("search"));

/** Says since when there has been no answer, and why. @type {(who: string, history: RateHistory) => string} */
const silence = (who, { answeredAt, failure }) => {
  const reason = failure ? `: ${failure}` : "";
  if (!answeredAt) return `No status from ${who}${reason}.`;
  const since = `${new Date(answeredAt).toLocaleTimeString()}, ${duration((Date.now() - answeredAt) / 1000)} ago`;
  return `No answer from ${who} since ${since}${reason}. The figures below are from then.`;
};

/** @type {(name: string, stale: RateHistory | undefined) => void} */
const drawHeader = (name, stale) => {
  const { status, fleet, members } = latest;
  document.title = `${stale ? "No answer · " : ""}${name} · SmartSwitch`;
  update(byId("name"), [new Text(name)]);
  const through = otherNode() && fleet ? `, seen through ${members.get(fleet.node)?.name}` : "";
  const uptime = status && !stale ? `, ${unbroken(`up ${duration(status.node.uptime_seconds)}`)}` : "";
  update(byId("about"), [new Text(`SmartSwitch ${status?.node.version ?? ""}`.trim() + uptime + through)]);
  const state = stale ? node("span", { class: "bad" }, "● no answer") : node("span", { class: "good" }, "● live");
  update(byId("state"), [status || stale ? state : new Text("connecting")]);
  update(byId("silence"), stale ? [prose(silence(name, stale))] : []);
  const link = (/** @type {string} */ href, /** @type {string} */ text, /** @type {boolean} */ isCurrent) =>
    node("a", { href, "aria-current": `${isCurrent}` }, text);
  update(byId("views"), !fleet || isAlone() ? [] : [link("#fleet", "Fleet", !showsNode()), link("#node", "This node", showsNode() && !otherNode())]);
  byId("unlock").hidden = status?.right !== "monitor";
  byId("locked").textContent = sessionStorage.token ? "The node does not accept this token:" : "Keys, paths and records are hidden. The admin token shows them:";
};

/** @param {Member | undefined} member */
function currentView(member) {
  const { status, before, fleet, members, statusHistory, fleetHistory } = latest;
  if (showsNode() && status) return nodeView(status, { before, history: statusHistory, member, members, transfers: fleet?.transfers ?? [] });
  if (showsNode()) {
    // These figures come from the view of the fleet, which may well be live.
    drawing.isStale = fleetHistory.isStale;
    return statusHistory.failure === null ? [] : memberView(member);
  }
  if (!fleet) return [prose("Asking all nodes …", "soft")];
  const search = chosen("search");
  return search ? searchView(fleet, fleetHistory, members, search) : fleetView(fleet, fleetHistory, members);
}

function draw() {
  if (latest.path !== statusPath()) Object.assign(latest, { path: statusPath(), status: null, before: null, statusHistory: new RateHistory() });
  const member = latest.members.get(otherNode() ?? latest.fleet?.node ?? "");
  const stale = (showsNode() ? [latest.statusHistory] : [latest.fleetHistory, latest.statusHistory]).find(history => history.isStale);
  const focused = document.activeElement;
  drawing.isStale = stale !== undefined;
  drawHeader(member?.name ?? latest.status?.node.name ?? otherNode() ?? "SmartSwitch", stale);
  update(byId("main"), currentView(member));
  byId("main").className = drawing.isStale ? "stale" : "";
  // An element that has moved has lost the focus.
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/** Returns the JSON at a path, or the reason for a failure. @type {(path: string, timeoutMs: number) => Promise<{answer?: any, failure?: string}>} */
const request = async (path, timeoutMs) => {
  const headers = new Headers(sessionStorage.token ? { authorization: `Bearer ${sessionStorage.token}` } : {});
  try {
    const response = await fetch(path, { headers, cache: "no-store", signal: AbortSignal.timeout(timeoutMs) });
    return response.ok ? { answer: await response.json() } : { failure: (await response.text()).trim().slice(0, 300) };
  } catch {
    return { failure: "" };
  }
};

/**
 * Fetches the path that `wanted` returns again and again, and at once if it changes. `take` gets each answer, or null and the reason after a
 * failure. It may return the pause before the next request.
 * @param {() => string | null} wanted
 * @param {{timeoutMs: number, take: (answer: any, failure: string) => number | void}} options
 */
async function poll(wanted, { timeoutMs, take }) {
  let last = { path: "", dueAt: 0 };
  for (;;) {
    const path = document.hidden ? null : wanted();
    if (path && (path !== last.path || performance.now() >= last.dueAt)) {
      const { answer = null, failure = "" } = await request(path, timeoutMs);
      if (path !== wanted()) continue;
      last = { path, dueAt: performance.now() + (take(answer, failure) ?? PERIOD_MS) };
      // An error in a view must not end this loop.
      queueMicrotask(draw);
    }
    await new Promise(resolve => setTimeout(resolve, PERIOD_MS / 10));
  }
}

poll(statusPath, {
  timeoutMs: 4000,
  take(answer, failure) {
    if (!answer) {
      latest.statusHistory.failure = failure;
      return;
    }
    const status = { parts: [], workers: [], ports: [], stations: 0, pools: [], routes: [], traffic: {}, upstreams: [], ...answer };
    latest.before = latest.statusHistory.isStale ? null : latest.status;
    latest.status = status;
    const uptime_ms = 1000 * status.node.uptime_seconds;
    latest.statusHistory.add({ readings: [{ id: "", uptime_ms, traffic: status.traffic }], upstreams: status.upstreams, uptime_ms, pause: PERIOD_MS });
  },
});

poll(() => "/api/fleet", {
  timeoutMs: 30_000,
  take(/** @type {Fleet | null} */ fleet, failure) {
    if (!fleet) {
      latest.fleetHistory.failure = failure;
      return PERIOD_MS;
    }
    latest.fleet = fleet;
    latest.members = new Map(fleet.nodes.map(member => [member.id, member]));
    const pause = periodFor(fleet.nodes);
    const uptime_ms = latest.members.get(fleet.node)?.uptime_ms ?? null;
    latest.fleetHistory.add({ readings: fleet.nodes, upstreams: fleet.upstreams, uptime_ms, pause });
    return pause;
  },
});

searchField.value = chosen("search") ?? "";
draw();

addEventListener("hashchange", () => {
  searchField.value = chosen("search") ?? "";
  draw();
  // The link that had the focus is gone.
  if (!byId("views").contains(document.activeElement)) byId("name").focus();
  scrollTo(0, 0);
});

document.addEventListener("visibilitychange", draw);

addEventListener("click", ({ target }) => {
  const button = target instanceof Element && target.closest("button");
  if (!button) return;
  if (!toggled.delete(button.id)) toggled.add(button.id);
  draw();
});

// The search is in the URL, so that it outlasts a reload. All its keystrokes share one entry in the browser's history.
searchField.addEventListener("input", () => {
  const hash = searchField.value.trim() ? `#${new URLSearchParams({ search: searchField.value })}` : "#fleet";
  history[chosen("search") ? "replaceState" : "pushState"](null, "", hash);
  draw();
});

// The token lasts as long as the tab. It has only printable ASCII, and a header with other characters would throw.
byId("token").addEventListener("change", ({ target }) => {
  if (target instanceof HTMLInputElement) sessionStorage.token = target.value.trim().replace(/[^!-~]/g, "?");
});

addEventListener("keydown", event => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  searchField.select();
  searchField.focus();
});
