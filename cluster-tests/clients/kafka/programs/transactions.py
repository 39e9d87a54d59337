"""Writes lines in transactions of ten, and aborts every second one: transactions.py BOOTSTRAP TOPIC, with lines as input"""
import itertools
import sys
from confluent_kafka import Producer

bootstrap, topic = sys.argv[1:]
producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "test"})
producer.init_transactions()
lines = (line.rstrip("\n") for line in sys.stdin)
for number in itertools.count():
    part = list(itertools.islice(lines, 10))
    if not part:
        break
    producer.begin_transaction()
    for line in part:
        producer.produce(topic, line)
    producer.flush()
    if number % 2:
        producer.abort_transaction()
    else:
        producer.commit_transaction()
