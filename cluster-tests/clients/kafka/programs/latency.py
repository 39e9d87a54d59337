"""Measures how long records are on their way, with librdkafka.

latency.py write BOOTSTRAP TOPIC RATE COUNT   writes records at a rate in records a second
latency.py read BOOTSTRAP TOPIC COUNT         prints the median and the 99th percentile in milliseconds
"""
import sys
import time
from confluent_kafka import Consumer, Producer, TopicPartition

way, bootstrap, topic, *numbers = sys.argv[1:]
numbers = [int(number) for number in numbers]
if way == "write":
    rate, count = numbers
    producer = Producer({"bootstrap.servers": bootstrap})
    begun = time.monotonic()
    for number in range(count):
        while time.monotonic() < begun + number / rate:
            producer.poll(0.0005)
        producer.produce(topic, str(time.monotonic_ns()).ljust(500))
    producer.flush()
else:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "latency", "fetch.wait.max.ms": 100})
    consumer.assign([TopicPartition(topic, 0, 0)])
    times = []
    # The first record only makes the topic.
    while len(times) <= numbers[0]:
        record = consumer.poll(1.0)
        if record is None:
            continue
        if record.error():
            sys.exit(str(record.error()))
        times.append((time.monotonic_ns() - int(record.value())) / 1e6)
        if len(times) == 1:
            print("ready", flush=True)
    times = sorted(times[1:])
    print(times[len(times) // 2], times[len(times) * 99 // 100])
