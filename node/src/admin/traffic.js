// Requests, hit ratio, bytes by source and bypasses, of one node or of the whole fleet.
// biome-ignore-all lint/correctness/noUnusedVariables: the scripts that follow use them

/**
 * @typedef {{requests: number, lookups: number, hits: number, served_bytes: number, peer_bytes: number, origin_bytes: number}} Counters
 * @typedef {Counters & {bypasses: Record<string, number>}} Traffic See `node_part::report::Traffic`.
 * @typedef {Record<string, Traffic>} Services
 * @typedef {{id: string, uptime_ms: number | null, traffic: Services}} Reading The counters of one node at one time.
 * @typedef {{at: number, services: Map<string, Counters>, total: Counters}} Sample Rates per second.
 * @typedef {{name: string, kind: string, of: (sample: Sample) => number}} Series
 */

/** The time that a chart shows. */
const CHART_MS = 120_000;
/** The most reasons for bypasses that are listed. */
const MAX_REASONS = 6;
const SERVICES = new Map([["files", "Files"], ["hdfs", "HDFS"], ["kafka", "Kafka"], ["memcached", "memcached"]]);

/** Returns the counters that `of` gives for each name. @type {(of: (name: keyof Counters) => number) => Counters} */
const counters = of => ({
  requests: of("requests"), lookups: of("lookups"), hits: of("hits"),
  served_bytes: of("served_bytes"), peer_bytes: of("peer_bytes"), origin_bytes: of("origin_bytes"),
});
/** @type {(all: Counters[]) => Counters} */
const totalOf = all => counters(name => sum(all.map(one => one[name])));
/** @type {(traffic: Counters) => number} */
const spared = traffic => Math.max(0, traffic.served_bytes - traffic.origin_bytes);
/** The hit ratio is that of bytes, or that of lookups if no bytes were served. @type {(traffic: Counters) => [number, number]} */
const hitRatio = traffic => traffic.served_bytes ? [spared(traffic), traffic.served_bytes] : [traffic.hits, traffic.lookups];

/** @type {{name: string, kind: string, of: (traffic: Counters) => number}[]} */
const BYTE_SOURCES = [
  { name: "Origins", kind: "origin", of: traffic => traffic.origin_bytes },
  { name: "Peers", kind: "peers", of: traffic => traffic.peer_bytes },
  { name: "Local cache", kind: "cache", of: traffic => Math.max(0, spared(traffic) - traffic.peer_bytes) },
];

/** Turns counters into rates, node by node. So a node that restarts, joins or falls silent causes no spike. */
class Rates {
  /** @type {Sample[]} */
  samples = [];
  /** The requests per second of each node. @type {Map<string, number>} */
  requests = new Map();
  /** @type {Map<string, Reading>} */
  before = new Map();

  /** @param {Reading[]} readings */
  add(readings) {
    /** @type {Map<string, Counters>} */
    const services = new Map();
    const requests = new Map();
    for (const { id, uptime_ms, traffic } of readings) {
      const old = this.before.get(id);
      if (!old?.uptime_ms || !uptime_ms || uptime_ms <= old.uptime_ms) continue;
      const seconds = (uptime_ms - old.uptime_ms) / 1000;
      requests.set(id, 0);
      for (const [service, now] of Object.entries(traffic)) {
        const rate = counters(name => Math.max(0, now[name] - (old.traffic[service]?.[name] ?? now[name])) / seconds);
        services.set(service, counters(name => rate[name] + (services.get(service)?.[name] ?? 0)));
        requests.set(id, requests.get(id) + rate.requests);
      }
    }
    this.before = new Map(readings.map(reading => [reading.id, reading]));
    // The node may have sent the same view again.
    if (!requests.size) return;
    const at = performance.now();
    this.samples = [...this.samples.filter(sample => sample.at >= at - CHART_MS), { at, services, total: totalOf([...services.values()]) }];
    this.requests = requests;
  }

  /** Returns the latest rates of a service, or of all. @param {string} [service] */
  latest(service) {
    const sample = this.samples.at(-1);
    return (service === undefined ? sample?.total : sample?.services.get(service)) ?? totalOf([]);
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
  const end = samples.at(-1)?.at ?? 0;
  const points = (/** @type {number} */ count) =>
    samples.map(sample => `${(100 - 100 * (end - sample.at) / CHART_MS).toFixed(2)} ${(40 - 40 * stacked(sample, count) / top).toFixed(2)}`);
  const drawn = [...series.entries()].filter(([, one]) => samples.some(sample => one.of(sample) > 0)).reverse();
  const picture = node("svg", { viewBox: "0 0 100 40", preserveAspectRatio: "none", role: "img", "aria-label": title },
    ...[0, 20].map(y => node("line", { class: "grid", x1: 0, x2: 100, y1: y, y2: y })),
    ...drawn.flatMap(([index, { kind }]) => [
      node("path", { class: `area ${kind}`, d: `M${[...points(index + 1), ...points(index).reverse()].join("L")}Z` }),
      node("path", { class: `curve ${kind}`, d: `M${points(index + 1).join("L")}` }),
    ]));
  return card(title, node("div", { class: "legend" }, ...series.map(one => swatch(one.kind, one.name))),
    node("div", { class: "graph" }, picture, node("span", { class: "top" }, format(top))),
    node("div", { class: "axis" }, node("span", {}, "2 min ago"), node("span", {}, "now")));
}

/** @type {(services: Services, rates: Rates) => Node[]} */
const trafficTiles = (services, rates) => {
  const total = totalOf(Object.values(services));
  const requests = tile("Requests", `${short(rates.latest().requests)} /s`, `${short(total.requests)} in all`);
  const ofKeys = `${short(total.hits)} of ${short(total.lookups)} lookups`;
  const note = total.lookups ? `of bytes; memcached ${percent(total.hits, total.lookups)}` : "of bytes since the start";
  const ratio = tile("Hit ratio", percent(...hitRatio(total)), total.lookups && !total.served_bytes ? ofKeys : note);
  if (!hasBytes(services)) return [requests, ratio];
  return [requests, tile("Throughput", `${bytes(rates.latest().served_bytes)}/s`, "to clients"), ratio,
    tile("Origins spared", bytes(spared(total)), `of ${bytes(total.served_bytes)} served`)];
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
  const note = node("span", { class: "legend" }, `${percent(all, totalOf(Object.values(services)).requests)} of requests`);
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
    return [swatch(service, name), short(rates.latest(service).requests), percent(...hitRatio(traffic)), traffic.served_bytes ? bytes(spared(traffic)) : "–"];
  });
  return [
    node("div", { class: "pair" }, requests, chart("Throughput by source", rates.samples, bySource, { base: 1024, format: value => `${bytes(value)}/s` })),
    node("div", { class: "trio" }, table("Services", ["Service", "#Req/s", "#Hit ratio", "#Spared"], rows),
      sourceCard(totalOf(Object.values(services))), bypassCard(services)),
  ];
};
