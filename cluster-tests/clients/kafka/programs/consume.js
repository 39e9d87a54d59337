// Reads records of a topic in a group, with KafkaJS: node consume.js BOOTSTRAP TOPIC GROUP COUNT
"use strict";

const { Kafka, logLevel } = require("kafkajs");

const [bootstrap, topic, group, count] = process.argv.slice(2);
const kafka = new Kafka({ clientId: "test", brokers: [bootstrap], logLevel: logLevel.ERROR });

async function main() {
  const consumer = kafka.consumer({ groupId: group });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  let left = Number(count);
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ partition, message }) => {
      if (left === 0) return;
      console.log(message.value.toString());
      await consumer.commitOffsets([{ topic, partition, offset: (BigInt(message.offset) + 1n).toString() }]);
      left -= 1;
      if (left === 0) resolve();
    };
    consumer.run({ autoCommit: false, eachMessage }).catch(reject);
  });
  await consumer.disconnect();
}

main().catch(error => {
  console.error(error);
  process.exit(1);
});
