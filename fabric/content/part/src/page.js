// Files on the admin page. This script follows admin/page.js.

/** Where bytes of files come from: the key in the status, and the name on the page. */
const SOURCES = [["memory_bytes", "Memory"], ["disk_bytes", "Disk"], ["nodes_bytes", "Other nodes"], ["origin_bytes", "Origins"]];

function contentTiles({ content }) {
  if (!content) return [];
  const disk = content.store.disk;
  const tiles = [];
  if (disk) {
    const failed = content.store.drives.find(drive => drive.bypassed);
    const { evicted, damaged, disk_errors, index_resets, refetched_bytes } = content.store.counters;
    const fill = `of ${bytes(disk.capacity)}; ${short(evicted)} chunks evicted`;
    tiles.push(tile("Disk for files", bytes(disk.used_bytes), failed ? `${failed.path} is bypassed: ${failed.bypassed}` : fill,
      { part: share(disk.used_bytes, disk.capacity), alarm: Boolean(failed) }));
    if (evicted > 0) tiles.push(tile("Fetched again", bytes(refetched_bytes), "after eviction; more disk would save them"));
    if (damaged + disk_errors + index_resets + disk.bypasses > 0) {
      tiles.push(tile("Disk errors", short(disk_errors),
        `damaged chunks: ${short(damaged)}, bypasses: ${short(disk.bypasses)}, index resets: ${short(index_resets)}`));
    }
  }
  return tiles;
}

function contentSection({ content }, { old, grown }) {
  if (!content) return [];
  const all = sum(SOURCES.map(([key]) => content[key]));
  const then = (old && old.content) || {};
  const rows = SOURCES.map(([key, name]) =>
    [name, meter(share(content[key], all)), `${bytes(Math.round(grown(content[key], then[key])))}/s`, bytes(content[key])]);
  return [node("h2", {}, "Files", node("a", { class: "soft", href: `http://${content.listen}/` }, content.listen)),
    table("Where the chunks of files and HDFS blocks come from", ["From", "=", "#Now", "#Since the start"], rows)];
}

views.push({ place: 20, tiles: contentTiles, sections: contentSection });
