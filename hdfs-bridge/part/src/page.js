// HDFS on the admin page. This script follows admin/page.js.

function hdfsTiles({ hdfs }) {
  if (!hdfs) return [];
  const saved = Math.max(0, hdfs.served_bytes - hdfs.origin_bytes);
  return [tile("HDFS from copies", percent(saved, hdfs.served_bytes), `${bytes(saved)} that no DataNode had to send`, { part: share(saved, hdfs.served_bytes) })];
}

function hdfsSection({ hdfs }) {
  if (!hdfs) return [];
  const rows = hdfs.files.map(({ path, bytes: read }) => [path, meter(share(read, hdfs.served_bytes)), bytes(read)]);
  return [node("h2", {}, "HDFS", node("span", { class: "soft" }, `${hdfs.cluster} on ${hdfs.listen.join(", ")}`)),
    table("Files that are read most", ["File", "=", "#Since the start"], rows)];
}

views.push({ place: 30, tiles: hdfsTiles, sections: hdfsSection });
