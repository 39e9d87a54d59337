// Pools, routes and the built-in server on the admin page. This script follows admin/page.js.

/** The time in microseconds within which `share` of the requests were answered, as `smartswitch top` has it; null without requests. */
function quantile(ends, requests, share) {
  const wanted = share * sum(requests);
  let [start, below] = [0, 0];
  for (const [bucket, end] of ends.entries()) {
    const count = requests[bucket];
    if (count > 0 && below + count >= wanted) return start + (end - start) * (wanted - below) / count;
    [start, below] = [end, below + count];
  }
  return wanted > 0 ? start : null;
}

/** The median and the 99th percentile of the times counted in `requests`, but for those that were in `before`. */
function quantiles(ends, requests, before) {
  const recent = requests.map((count, bucket) => before && before.length === requests.length ? Math.max(0, count - before[bucket]) : 0);
  return [0.5, 0.99].map(share => quantile(ends, recent, share)).map(us => us === null ? "–" : time(us));
}

/** How long the servers of a pool took to answer since the last status. */
function latency(pool, then) {
  const { ends_us: ends, requests } = pool.latency;
  if (!ends.length) return null;
  const [p50, p99] = quantiles(ends, requests, then && then.latency.requests);
  return `servers answer in ${p50} (p50), ${p99} (p99)`;
}

function poolTiles(status) {
  if (!status.pools.length) return [];
  const of = name => sum(status.pools.map(pool => pool.cache[name]));
  const servers = status.pools.flatMap(pool => pool.servers);
  const up = servers.filter(server => server.alive).length;
  return [
    tile("Hot-key cache", bytes(of("bytes")), `of ${bytes(of("capacity"))}, ${short(of("entries"))} values`, { part: share(of("bytes"), of("capacity")) }),
    tile("Servers up", drawing.isStale ? "unknown" : `${up} of ${servers.length}`, status.pools.length > 1 ? `in ${status.pools.length} pools` : "in one pool", { alarm: up < servers.length }),
  ];
}

function embeddedTiles({ embedded }) {
  if (!embedded) return [];
  return [
    tile("Memory", bytes(embedded.bytes), `of ${bytes(embedded.limit_bytes)}, ${short(embedded.curr_items)} items`, { part: share(embedded.bytes, embedded.limit_bytes) }),
    ...(embedded.disk ? [tile("On disk", `${short(embedded.disk.items)} items`,
      `${bytes(embedded.disk.used_bytes)} of ${bytes(embedded.disk.limit_bytes)}; ${short(embedded.disk.read)} read, ${short(embedded.disk.evicted)} evicted, ${short(embedded.disk.lost)} lost`,
      { part: share(embedded.disk.used_bytes, embedded.disk.limit_bytes) })] : []),
    tile("Evictions", short(embedded.evictions), "to make room"),
    tile("Connections", short(embedded.connections), `on ${embedded.listen}`),
  ];
}

function embeddedSection({ embedded }, { old, grown }) {
  if (!embedded) return [];
  const then = old && old.embedded ? old.embedded.commands : {};
  const rows = Object.entries(embedded.commands).map(([name, count]) => [name.replace("cmd_", ""), short(grown(count, then[name])), short(count)]);
  return [node("h2", {}, "Embedded memcached", node("span", { class: "soft" }, embedded.listen)),
    table("Commands", ["Command", "#Per second", "#Since the start"], rows)];
}

/** Where the list of a pool's servers comes from, if that is not the configuration. */
function origin({ list }) {
  return list && `servers from ${list.source}${list.problem ? `: NO NEW LIST, ${list.problem}` : ""}`;
}

function poolSection(pool, { old, grown }) {
  const then = old && old.pools.find(other => other.name === pool.name);
  const most = Math.max(1, ...pool.hot_keys.map(hot => hot.reads_per_second));
  const all = sum(pool.servers.map(server => server.requests));
  const hasMacs = pool.servers.some(server => server.mac);
  const servers = pool.servers.map(server => {
    const was = then && then.servers.find(other => other.name === server.name);
    const down = `down: ${server.down || "no answer"}${server.ejected ? "; ejected, others have its keys" : ""}`;
    const [p50, p99] = quantiles(pool.latency.ends_us, server.latency, was && was.latency);
    return [wrapped(server.name), node("span", { class: "name" }, mark(server.alive, "up", down)), ...hasMacs ? [node("code", {}, server.mac)] : [], p50, p99, meter(share(server.requests, all)),
      short(grown(server.requests, was && was.requests)), short(server.requests)];
  });
  const hot = pool.hot_keys.map(({ key, reads_per_second: reads, server_share: forwarded }) =>
    [node("div", { class: "key", title: key }, node("code", {}, key)), meter(reads / most), short(drawing.isStale ? NaN : reads), percent(forwarded, 1)]);
  const counted = Object.entries(pool.counters).filter(([, count]) => count > 0)
    .map(([name, count]) => [node("code", isLoss(name) ? { class: "bad" } : {}, name), short(grown(count, then && then.counters[name])), short(count)]);
  return [
    node("h2", {}, `Pool ${pool.name}`, node("span", { class: "soft" }, [pool.vip, origin(pool), latency(pool, then)].filter(part => part).join(", "))),
    node("div", { class: "pair" },
      node("div", { class: "column" },
        table("Servers", ["Server", "State", ...hasMacs ? ["~MAC"] : [], "~#p50", "~#p99", "~=Share", "#Req/s", "#Requests"], servers),
        table("Counters", ["Counter", "#Per second", "#Total"], counted)),
      hot.length ? table("Hot keys", ["Key", "~=", "#Reads/s", "#To the server"], hot) : null),
  ];
}

function routeSection(route) {
  const rows = route.leads.map(lead => [lead.prefix ? node("code", {}, lead.prefix) : "other keys", [[lead.pool, ...lead.replicas].join(" + "), ...lead.failover].join(", else ") + (lead.deciding_order?.length ? `, ${lead.deciding_order[0]} decides` : "") + (lead.warm_from ? `, filled from ${lead.warm_from}` : "") + (lead.shadow ? `, ${100 * lead.shadow_share} % to ${lead.shadow}, too` : "")]);
  const counted = Object.entries(route.counters).filter(([, count]) => count > 0)
    .map(([name, count]) => [node("code", isLoss(name) ? { class: "bad" } : {}, name), short(count)]);
  return [node("h2", {}, `Route ${route.name}`, node("span", { class: "soft" }, `${route.listen}, ${short(route.connections)} connections`)),
    table("Prefixes", ["Prefix", "Pool"], rows),
    ...(counted.length ? [table("Counters", ["Counter", "#Since the start"], counted)] : [])];
}

views.push({
  place: 10,
  tiles: status => [...poolTiles(status), ...embeddedTiles(status)],
  sections: (status, since) => [
    ...status.routes.flatMap(routeSection),
    ...status.pools.flatMap(pool => poolSection(pool, since)),
    ...embeddedSection(status, since),
  ],
});
