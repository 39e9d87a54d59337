// The name directory on the admin page. This script follows admin/page.js.

/** What /api/directory said last, if the node has a directory. */
let directory = null;

/** Shards that are drawn; of a directory that has more, these come first. */
const DRAWN = 32;
/** The width of a character in the picture, in pixels. It is enough for digits and usual names. */
const CHARACTER_WIDTH = 8;

/** Ids of nodes as people write them: without the zeros in front. */
const shortId = id => id.replace(/^0+(?=.)/, "");

/** Shards against nodes: who replicates what, who leads, and who does not answer. */
function shardPicture({ shards, nodes, silent }) {
  const racks = new Map(nodes.map(({ id, rack }) => [id, rack]));
  const columns = [...new Set(shards.flatMap(shard => shard.members.map(member => member.node)))].sort();
  const cut = (text, length = 32) => text.length > length ? `${text.slice(0, length - 1)}…` : text;
  const idLabel = id => `node ${cut(shortId(id), 7)}`;
  const rackLabel = id => cut(racks.get(id) || "", 16);
  const longestLabel = Math.max(...columns.flatMap(id => [idLabel(id).length, rackLabel(id).length]), 8);
  const [left, top, height] = [250, 46, 32];
  const width = CHARACTER_WIDTH * (longestLabel + 2);
  const x = column => left + width * (column + 0.5);
  const size = [left + width * columns.length, top + height * Math.min(shards.length, DRAWN)];
  const picture = node("svg", { viewBox: `0 0 ${size.join(" ")}`, width: size[0], height: size[1], role: "img", "aria-label": "shards and their leaders" });
  columns.forEach((id, column) => {
    picture.append(
      node("text", { x: x(column), y: 16, class: silent.includes(id) ? "bad name" : "name" }, idLabel(id), node("title", {}, id)),
      node("text", { x: x(column), y: 34, class: "rack" }, rackLabel(id)));
  });
  shards.slice(0, DRAWN).forEach((shard, row) => {
    const y = top + height * (row + 0.5);
    picture.append(node("line", { class: "grid", x1: 0, x2: size[0], y1: y - height / 2, y2: y - height / 2 }),
      node("text", { x: 0, y: y + 4, class: shard.leader ? "" : "bad" }, cut(shard.leader ? `from ${shard.from}` : `from ${shard.from}: no leader`), node("title", {}, shard.id)));
    for (const member of shard.members) {
      const behind = member.applied === null ? "does not answer" : `at entry ${member.applied} of ${shard.committed}`;
      const kind = member.applied === null ? `${member.role} silent` : member.role;
      picture.append(node("circle", { cx: x(columns.indexOf(member.node)), cy: y, r: member.role === "leader" ? 9 : 7, class: kind },
        node("title", {}, `${member.role} of ${shard.from}, ${behind}`)));
    }
  });
  const key = (kind, what) => [node("svg", { width: 14, height: 14, viewBox: "-7 -7 14 14" }, node("circle", { r: 5, class: kind })), ` ${what} `];
  const legend = node("div", { class: "legend" }, ...key("leader", "leads"), ...key("voter", "votes"), ...key("learner", "catches up"), ...key("voter silent", "does not answer"));
  return node("section", { class: "card shards" }, node("div", { class: "head" }, node("h3", {}, "Shards and leaders"), legend), picture);
}

function directorySection() {
  if (!directory || otherNode()) return [];
  const { node: own, shards, nodes } = directory;
  const of = id => directory.shards.flatMap(shard => shard.members.filter(member => member.node === id));
  const part = id => {
    const roles = of(id).map(member => member.role);
    const leads = roles.filter(role => role === "leader").length;
    return roles.length ? `${roles.length} (leads ${leads})` : "none";
  };
  // The view of the fleet lists all nodes.
  const rows = nodes.filter(({ id }) => id === own || of(id).length).map(({ id, rack, addresses, epoch }) => [node("code", {}, id === own ? `${shortId(id)} (this one)` : shortId(id)), rack,
    node("code", {}, addresses.join(" ") || "alone"), part(id), epoch.toString()]);
  const items = new Map();
  for (const shard of shards) for (const [table, number] of Object.entries(shard.items)) items.set(table, (items.get(table) || 0) + number);
  const known = [...items].filter(([, number]) => number > 0).map(([table, number]) => [table, short(number)]);
  const more = shards.length > DRAWN ? `, the first ${DRAWN} drawn` : "";
  return [
    node("h2", {}, "Name directory", node("span", { class: "soft" }, `${plural(shards.length, "shard")}${more}, ${plural(nodes.length, "node")}`)),
    node("div", { class: "pair" },
      shards.length ? shardPicture(directory) : node("section", { class: "card" }, directory.waits ? `Of this node: ${directory.waits}.` : "This node reaches no voter."),
      node("div", { class: "column" },
        table("Members", ["Node", "~Rack", "Address", "#Shards", "~#Epoch"], rows),
        known.length ? table("Known names", ["Table", "#Items"], known) : null)),
  ];
}

function directoryTiles() {
  if (!directory || otherNode()) return [];
  const led = directory.shards.filter(shard => shard.leader).length;
  const silent = directory.silent.length;
  const all = directory.shards.length;
  return [tile("Directory", `${led} of ${all} shards led`, silent ? `nodes that do not answer: ${silent}` : "all members answer",
    { alarm: led < all || !all || silent > 0 })];
}

views.push({ place: 50, tiles: directoryTiles, sections: directorySection });
// By itself, because the answer waits for members that are silent.
poll(() => showsNode() && !otherNode() && latest.status?.directory ? "/api/directory?cached=true" : null, {
  timeoutMs: 10_000,
  take(answer) {
    directory = answer;
    return periodFor(answer?.nodes ?? []);
  },
});
