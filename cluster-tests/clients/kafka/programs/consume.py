"""Reads records of a topic in a group, with librdkafka: consume.py BOOTSTRAP TOPIC GROUP COUNT"""
import sys
from confluent_kafka import Consumer

bootstrap, topic, group, count = sys.argv[1:]
consumer = Consumer({
    "bootstrap.servers": bootstrap,
    "group.id": group,
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
})
consumer.subscribe([topic])
for _ in range(int(count)):
    record = None
    while record is None:
        record = consumer.poll(1.0)
    if record.error():
        sys.exit(str(record.error()))
    print(record.value().decode())
    consumer.commit(record, asynchronous=False)
consumer.close()
