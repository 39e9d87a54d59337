// Kafka on the admin page. This script follows admin/page.js.

function kafkaSection({ kafka }, { old, grown }) {
  if (!kafka) return [];
  const then = (old && old.kafka && old.kafka.topics) || [];
  const rows = kafka.topics.map(topic => {
    const was = then.find(other => other.topic === topic.topic) || {};
    const saved = Math.max(0, topic.bytes_in - topic.bytes_out);
    return [wrapped(topic.topic), topic.source || "", short(grown(topic.records_in, was.records_in)), short(grown(topic.records_out, was.records_out)),
      bytes(topic.bytes_out), topic.source ? percent(saved, topic.bytes_in) : "", short(topic.lag)];
  });
  const amounts = `${bytes(kafka.broker_bytes)} from brokers, ${bytes(kafka.node_bytes)} from other nodes`;
  return [node("h2", {}, "Kafka", node("span", { class: "soft" }, `${kafka.listen}, ${amounts}`)),
    ...kafka.problems.map(problem => prose(problem, "bad")),
    ...kafka.topics.filter(topic => topic.failure || topic.undecodable).map(topic => prose(
      `${topic.topic}: ${topic.failure || `${topic.records_failed} records could not be evaluated; the last: ${topic.undecodable}`}`, "bad")),
    table("Topics and views", ["Topic", "~View of", "~#Records in/s", "#Records out/s", "~#Sent", "#Dropped", "#Lag"], rows)];
}

views.push({ place: 40, sections: kafkaSection });
