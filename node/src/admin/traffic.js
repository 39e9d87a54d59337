// Requests, failures, waits, hit ratio, bytes by source and bypasses, of one node or of the whole fleet.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts that follow use them

/**
 * @typedef {{counts: number[], sum_us: number}} Waits
 * @typedef {{requests: number, failures: number, waits: Waits, lookups: number, hits: number, served_bytes: number, peer_bytes: number,
 *   origin_bytes: number, fetched_bytes: number}} Counters
 * @typedef {Counters & {bypasses: Record<string, number>}} Traffic See `node_part::report::Traffic`.
 * @typedef {Record<string, Traffic>} Services
 * @typedef {{id: string, uptime_ms: number | null, traffic: Services}} Reading The counters of one node at one time.
 * @typedef {{at: number, followsGap: boolean, services: Map<string, Counters>, total: Counters}} Sample Rates per second.
 * @typedef {{name: string, kind: string, of: (sample: Sample) => number}} Series
 */

/** The time that a chart shows. */
const CHART_MS = 120_000;
/** The time over which waits are averaged, and for which a failure stays red. */
const RECENT_MS = 10_000;
/** The upper bounds of the buckets of `Waits`, in microseconds. See `node_part::metrics::WAIT_BOUNDS`. */
const WAIT_BOUNDS_US = [1e3, 5e3, 25e3, 1e5, 25e4, 1e6, 25e5, 1e7, 6e7, Infinity];
/** The most reasons for bypasses that are listed. */
const MAX_REASONS = 6;
const SERVICES = new Map([["files", "Files"], ["hdfs", "HDFS"], ["kafka", "Kafka"], ["memcached", "memcached"]]);

/** Applies `merge` to the values that each counter has in `all`. @type {(all: Counters[], merge: (values: number[]) => number) => Counters} */
const combine = (all, merge) => {
  const of = (/** @type {Exclude<keyof Counters, "waits">} */ name) => merge(all.map(one => one[name]));
  const counts = WAIT_BOUNDS_US.map((_, bucket) => merge(all.map(one => one.waits.counts[bucket])));
  return {
    requests: of("requests"), failures: of("failures"), lookups: of("lookups"), hits: of("hits"),
    served_bytes: of("served_bytes"), peer_bytes: of("peer_bytes"), origin_bytes: of("origin_bytes"), fetched_bytes: of("fetched_bytes"),
    waits: { counts, sum_us: merge(all.map(one => one.waits.sum_us)) },
  };
};
/** @type {(all: Counters[]) => Counters} */
const totalOf = all => combine(all, sum);
const NO_TRAFFIC = totalOf([]);
const UNKNOWN_TRAFFIC = combine([], () => NaN);

/** @type {(traffic: Counters) => number} */
const hitBytes = traffic => Math.max(0, traffic.served_bytes - traffic.origin_bytes);
/** @type {(traffic: Counters) => number} */
const spared = traffic => Math.max(0, traffic.served_bytes - Math.max(traffic.fetched_bytes, traffic.origin_bytes));
/** The hit ratio is that of bytes, or that of lookups if no bytes were served. @type {(traffic: Counters) => [number, number]} */
const hitRatio = traffic => traffic.served_bytes ? [hitBytes(traffic), traffic.served_bytes] : [traffic.hits, traffic.lookups];
/** Returns the mean in microseconds, or NaN without a wait. @type {(waits: Waits) => number} */
const meanWait = waits => sum(waits.counts) > 0 ? waits.sum_us / sum(waits.counts) : NaN;

/** Names the bucket that has the 99th percentile, as in `≤ 25 ms`. @param {Waits} waits */
function longWait({ counts }) {
  const bucket = counts.findIndex((_, index) => sum(counts.slice(0, index + 1)) >= 0.99 * sum(counts));
  if (!(sum(counts) > 0)) return "–";
  return WAIT_BOUNDS_US[bucket] === Infinity ? `> ${time(WAIT_BOUNDS_US[bucket - 1])}` : `≤ ${time(WAIT_BOUNDS_US[bucket])}`;
}

/** @type {{name: string, kind: string, of: (traffic: Counters) => number}[]} */
const BYTE_SOURCES = [
  { name: "Origins", kind: "origin", of: traffic => traffic.origin_bytes },
  { name: "Peers", kind: "peers", of: traffic => traffic.peer_bytes },
  { name: "Local cache", kind: "cache", of: traffic => Math.max(0, hitBytes(traffic) - traffic.peer_bytes) },
];

/** Turns counters into rates, node by node. So a node that restarts, joins or falls silent causes no spike. */
class Rates {
  /** @type {Sample[]} */
  samples = [];
  /** The requests per second of each node. @type {Map<string, number>} */
  requests = new Map();
  /** @type {Map<string, Reading>} */
  before = new Map();
  hasGap = true;

  /** Notes that readings are missing. No rate spans that time, and the charts leave it empty. */
  interrupt() {
    this.before = new Map();
    this.hasGap = true;
  }

  /** Returns whether the same processes have reported as the last time. @param {Reading[]} readings */
  add(readings) {
    const before = this.before;
    const answered = readings.filter(reading => reading.uptime_ms !== null);
    this.before = new Map(answered.map(reading => [reading.id, reading]));
    /** @type {Map<string, Counters[]>} */
    const services = new Map();
    const requests = new Map();
    let continued = 0;
    for (const { id, uptime_ms, traffic } of answered) {
      const old = before.get(id);
      const seconds = (Number(uptime_ms) - (old?.uptime_ms ?? Infinity)) / 1000;
      if (seconds >= 0) continued += 1;
      // The node may have sent the same view again.
      if (!old || seconds <= 0) continue;
      requests.set(id, 0);
      for (const [service, now] of Object.entries(traffic)) {
        const rate = combine([now, old.traffic[service] ?? now], ([late, early]) => Math.max(0, late - early) / seconds);
        if (!services.get(service)?.push(rate)) services.set(service, [rate]);
        requests.set(id, requests.get(id) + rate.requests);
      }
    }
    if (!continued) this.hasGap = true;
    if (requests.size) this.#addSample(new Map([...services].map(([service, rates]) => [service, totalOf(rates)])), requests);
    return continued === answered.length && continued === before.size;
  }

  /** @param {Map<string, Counters>} services @param {Map<string, number>} requests */
  #addSample(services, requests) {
    const at = performance.now();
    const sample = { at, followsGap: this.hasGap, services, total: totalOf([...services.values()]) };
    this.samples = [...this.samples.filter(old => old.at >= at - CHART_MS), sample];
    this.requests = requests;
    this.hasGap = false;
  }

  /** Returns the mean rates of a service, or of all, in the last `ms` up to the latest sample. @param {number} ms @param {string} [service] */
  #mean(ms, service) {
    const last = this.samples.at(-1);
    if (!last || this.hasGap || drawing.isStale) return UNKNOWN_TRAFFIC;
    const samples = this.samples.filter(sample => sample.at >= last.at - ms);
    const rates = samples.map(sample => (service === undefined ? sample.total : sample.services.get(service)) ?? NO_TRAFFIC);
    return combine(rates, values => sum(values) / values.length);
  }

  /** Returns the latest rates of a service, or of all. @param {string} [service] */
  latest(service) {
    return this.#mean(0, service);
  }

  /** Returns the rates of the last seconds. @param {string} [service] */
  recent(service) {
    return this.#mean(RECENT_MS, service);
  }

  /** Returns the requests per second of a node. @param {string} id */
  requestsOf(id) {
    return this.hasGap || drawing.isStale ? NaN : this.requests.get(id) ?? 0;
  }
}

/** Returns the end of an axis: the next of 1, 2, 3, 5, 10, 20, ... times a power of `base`. @type {(value: number, base: number) => number} */
const ceiling = (value, base) => {
  const power = base ** Math.floor(Math.log(value) / Math.log(base));
  return [1, 2, 3, 5, 10, 20, 30, 50, 100, 200, 300, 500].map(step => step * power).find(end => end >= value) ?? base * power;
};

/** @type {(kind: string, name: string) => Node} */
const swatch = (kind, name) => node("span", { class: "swatch" }, node("i", { class: kind }), name);

/**
 * Returns a chart of stacked areas, with the first series at the bottom.
 * @param {string} title
 * @param {Sample[]} samples
 * @param {Series[]} series
 * @param {{base: number, format: (value: number) => string}} axis
 */
function chart(title, samples, series, { base, format }) {
  const stacked = (/** @type {Sample} */ sample, /** @type {number} */ count) => sum(series.slice(0, count).map(one => one.of(sample)));
  const top = ceiling(Math.max(10, ...samples.map(sample => stacked(sample, series.length))), base);
  const end = performance.now();
  /** The samples without a gap between them. @type {Sample[][]} */
  const runs = [];
  for (const sample of samples.filter(one => one.at >= end - CHART_MS)) {
    if (sample.followsGap || !runs.length) runs.push([]);
    runs.at(-1)?.push(sample);
  }
  const points = (/** @type {Sample[]} */ run, /** @type {number} */ count) =>
    run.map(sample => `${(100 - 100 * (end - sample.at) / CHART_MS).toFixed(2)} ${(40 - 40 * stacked(sample, count) / top).toFixed(2)}`);
  const area = (/** @type {number} */ index) => runs.map(run => `M${[...points(run, index + 1), ...points(run, index).reverse()].join("L")}Z`);
  const curve = (/** @type {number} */ index) => runs.map(run => `M${points(run, index + 1).join("L")}`);
  const drawn = [...series.entries()].filter(([, one]) => samples.some(sample => one.of(sample) > 0)).reverse();
  const picture = node("svg", { viewBox: "0 0 100 40", preserveAspectRatio: "none", role: "img", "aria-label": title },
    ...[0, 20].map(y => node("line", { class: "grid", x1: 0, x2: 100, y1: y, y2: y })),
    ...drawn.flatMap(([index, { kind }]) => [
      node("path", { class: `area ${kind}`, d: area(index).join("") }),
      node("path", { class: `curve ${kind}`, d: curve(index).join("") }),
    ]));
  return card(title, node("div", { class: "legend" }, ...series.map(one => swatch(one.kind, one.name))),
    node("div", { class: "graph" }, picture, node("span", { class: "top" }, format(top))),
    node("div", { class: "axis" }, node("span", {}, "2 min ago"), node("span", {}, "now")));
}

/** @type {(services: Services, rates: Rates) => Node[]} */
const trafficTiles = (services, rates) => {
  const total = totalOf(Object.values(services));
  const recent = rates.recent();
  const waitNote = sum(recent.waits.counts) > 0 ? `p99 ${longWait(recent.waits)}` : `${time(meanWait(total.waits))} overall`;
  const ofKeys = `${short(total.hits)} of ${short(total.lookups)} lookups`;
  const note = total.lookups ? `of bytes; ${unbroken(`keys ${percent(total.hits, total.lookups)}`)}` : "of bytes";
  const tiles = [
    tile("Requests", perSecond(short(rates.latest().requests)), `${short(total.requests)} in all`),
    tile("Failures", perSecond(short(rates.latest().failures)), `${short(total.failures)} in all`, { alarm: recent.failures > 0 }),
    tile("Mean wait", time(meanWait(recent.waits)), sum(total.waits.counts) ? waitNote : "none measured"),
    tile("Hit ratio", percent(...hitRatio(total)), total.lookups && !total.served_bytes ? ofKeys : note),
  ];
  if (!hasBytes(services)) return tiles;
  return [...tiles, tile("Throughput", perSecond(bytes(rates.latest().served_bytes)), "to clients"),
    tile("Origins spared", bytes(spared(total)), `of ${bytes(total.served_bytes)}`)];
};

/** @type {(services: Services) => boolean} */
const hasBytes = services => Object.keys(services).some(service => service !== "memcached");

/** @param {Counters} total */
function sourceCard(total) {
  const all = sum(BYTE_SOURCES.map(source => source.of(total)));
  const rows = BYTE_SOURCES.map(({ name, kind, of }) => [swatch(kind, name), percent(of(total), all), bytes(of(total))]);
  return card("Bytes by source", null, node("div", { class: "meter split" }, ...BYTE_SOURCES.map(({ kind, of }) => bar(share(of(total), all), kind))),
    node("div", { class: "headless" }, grid(["Source", "#Share", "#Bytes"], rows)));
}

/** @param {Services} services */
function bypassCard(services) {
  const reasons = Object.values(services).flatMap(traffic => Object.entries(traffic.bypasses)).sort((one, other) => other[1] - one[1]);
  const others = sum(reasons.slice(MAX_REASONS).map(([, count]) => count));
  const all = sum(reasons.map(([, count]) => count));
  const rows = reasons.slice(0, MAX_REASONS).map(([reason, count]) => [node("code", {}, reason), meter(count / all), short(count)]);
  if (others) rows.push(["other reasons", meter(others / all), short(others)]);
  // Only these services have bypasses.
  const requests = (services.files?.requests ?? 0) + (services.hdfs?.requests ?? 0);
  const note = node("span", { class: "legend" }, `${percent(all, requests)} of requests for files`);
  return all ? card("Bypasses", note, node("div", { class: "headless" }, grid(["Reason", "=Share", "#Requests"], rows)))
    : card("Bypasses", null, node("p", { class: "soft" }, "No request has bypassed the cache."));
}

/** Returns the charts, and the tables of services, sources and bypasses. @type {(services: Services, rates: Rates) => Node[]} */
const trafficSections = (services, rates) => {
  const known = [...SERVICES].filter(([service]) => Object.hasOwn(services, service));
  if (!known.length) return [];
  /** @type {Series[]} */
  const byService = known.map(([kind, name]) => ({ name, kind, of: sample => sample.services.get(kind)?.requests ?? 0 }));
  const requests = chart("Requests per second", rates.samples, byService, { base: 1000, format: short });
  if (!hasBytes(services)) return [requests];
  /** @type {Series[]} */
  const bySource = BYTE_SOURCES.map(source => ({ ...source, of: sample => source.of(sample.total) }));
  const rows = known.map(([service, name]) => {
    const traffic = services[service];
    return [swatch(service, name), short(traffic.requests), short(traffic.failures), percent(...hitRatio(traffic))];
  });
  return [
    node("div", { class: "pair" }, requests, chart("Throughput by source", rates.samples, bySource, { base: 1024, format: value => `${bytes(value)}/s` })),
    node("div", { class: "trio" }, table("Services", ["Service", "#Requests", "#Failed", "#Hit ratio"], rows),
      sourceCard(totalOf(Object.values(services))), bypassCard(services)),
  ];
};
