"""Starts a consumer of librdkafka for each line of the input. ../Readers.java describes the input and the output."""

import os
import sys
import threading

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition


def report(line):
    """Prints with one system call, so that the lines of threads do not mix."""
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def read(name, server, topic, group, commits, last_key):
    has_group = group != "-"
    consumer = Consumer(
        {
            "bootstrap.servers": server,
            "group.id": group,
            "enable.auto.commit": commits,
            "auto.offset.reset": "earliest",
            "topic.metadata.refresh.interval.ms": 1000,
        }
    )
    partition = TopicPartition(topic, 0, OFFSET_BEGINNING)
    if has_group:
        consumer.subscribe([topic], on_revoke=lambda *_: report(f"{name} revoked"))
    else:
        consumer.assign([partition])
    is_done = False
    while not is_done:
        record = consumer.poll(0.2)
        if record is None:
            continue
        if record.error():
            print(name, record.error(), file=sys.stderr)
            continue
        key = record.key().decode()
        report(f"{name} {record.offset()} {key} {(record.value() or b'null').decode()}")
        if has_group:
            is_done = key == last_key
        else:
            _, end = consumer.get_watermark_offsets(partition, cached=True)
            is_done = record.offset() + 1 == end
    consumer.close()
    report(f"{name} closed")


for command in sys.stdin:
    threading.Thread(target=read, args=command.split(), daemon=True).start()
