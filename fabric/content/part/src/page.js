// Files on the admin page. This script follows admin/page.js.

function contentTiles({ content }) {
  if (!content) return [];
  const disk = content.store.disk;
  const tiles = [];
  if (disk) {
    const failed = content.store.drives.find(drive => drive.bypassed && !drive.is_loading);
    const { evicted, damaged, disk_errors, index_resets, refetched_bytes } = content.store.counters;
    const fill = disk.is_loading ? "the index is loading" : `of ${bytes(disk.capacity)}; ${short(evicted)} chunks evicted`;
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

views.push({ place: 20, tiles: contentTiles });
