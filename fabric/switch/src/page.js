// Ports and workers on the admin page. This script follows admin/page.js.

const bits = value => Number.isNaN(value) ? "–" : `${short(8 * value)}bit/s`.replace(/(\d)bit/, "$1 bit");

function portSection({ ports, stations }, { old, grown }) {
  if (!ports.length) return [];
  const rows = ports.map(port => {
    const was = (old && old.ports.find(other => other.name === port.name)) || {};
    return [wrapped(port.name), mark(port.link, "up", "down"), node("code", {}, port.device),
      short(grown(port.rx_packets, was.rx_packets)), bits(grown(port.rx_bytes, was.rx_bytes)),
      short(grown(port.tx_packets, was.tx_packets)), bits(grown(port.tx_bytes, was.tx_bytes)), short(port.drops)];
  });
  return [node("h2", {}, "Switch", node("span", { class: "soft" }, `${stations} stations behind ${ports.length} ports`)),
    table("Ports", ["Port", "Link", "~Device", "#Packets in/s", "~#In", "~#Packets out/s", "~#Out", "#Drops"], rows)];
}

function workerSection({ workers }, { old, grown }) {
  if (!workers.length) return [];
  const rows = workers.map(worker => {
    const was = (old && old.workers.find(other => other.id === worker.id)) || {};
    const drops = Object.entries(worker.drops).map(([reason, count]) => `${reason} ${short(count)}`).join(", ");
    return [`${worker.id} on core ${worker.core}`, meter(worker.busy_percent / 100), `${worker.busy_percent.toFixed(1)} %`,
      short(grown(worker.received, was.received)), short(grown(worker.transmitted, was.transmitted)), wrapped(drops || "none")];
  });
  return [table("Workers", ["Worker", "~=", "#Busy", "#Received/s", "~#Sent/s", "Drops"], rows)];
}

views.push({ place: 60, sections: (status, since) => [...portSection(status, since), ...workerSection(status, since)] });
