// HDFS on the admin page. This script follows admin/page.js.

function hdfsSection({ hdfs }) {
  if (!hdfs) return [];
  const rows = hdfs.files.map(({ path, bytes: read }) => [wrapped(path), meter(share(read, hdfs.served_bytes)), bytes(read)]);
  return [node("h2", {}, "HDFS", node("span", { class: "soft" }, `${hdfs.cluster} on ${hdfs.listen.join(", ")}`)),
    table("Files that are read most", ["File", "=", "#Since the start"], rows)];
}

views.push({ place: 30, sections: hdfsSection });
