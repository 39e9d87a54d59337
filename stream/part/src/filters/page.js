// Datagram filters on the admin page. This script follows admin/page.js.

/**
 * See `FilterStatus`.
 * @typedef {{name: string, where: string, topic: string | null, matched: number, unmatched: number, failed: number, lost: number,
 *   failure: string | null}} Filter
 */

/** @param {Status & {filters?: Filter[]}} status @param {Since} since */
function filterSection({ filters }, { old, grown }) {
  if (!filters?.length) return [];
  const rows = filters.map(filter => {
    const was = /** @type {{filters?: Filter[]} | null} */ (old)?.filters?.find(other => other.name === filter.name);
    return [wrapped(filter.name), node("code", { class: "name" }, filter.where), filter.topic ?? "",
      short(grown(filter.matched, was?.matched)), short(filter.matched), short(filter.unmatched), short(filter.failed), short(filter.lost)];
  });
  return [node("h2", {}, "Filters"),
    ...filters.filter(filter => filter.failure).map(filter => prose(`${filter.name} could not evaluate a datagram: ${filter.failure}`, "bad")),
    table("Datagrams", ["Filter", "~Where", "~Topic", "~#Matched/s", "#Matched", "#Unmatched", "#Failed", "~#Lost"], rows)];
}

views.push({ place: 45, sections: filterSection });
