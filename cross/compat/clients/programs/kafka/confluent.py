"""Test program for confluent-kafka (librdkafka). Its arguments, input and output: see cross/compat/clients/kafkatools/doc.go."""
import signal
import sys

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient

mode, bootstrap, topic = sys.argv[1:4]


def list_topics():
    print(*AdminClient({"bootstrap.servers": bootstrap}).list_topics(timeout=30).topics, sep="\n")


def produce():
    def delivered(error, _):
        if error:
            sys.exit(f"not delivered: {error}")

    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "compression.type": "zstd"})
    for line in sys.stdin:
        producer.produce(topic, line.rstrip("\n"), on_delivery=delivered)
        producer.poll(0)
    if producer.flush(120):
        sys.exit("not delivered in time")


def consume():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": sys.argv[4], "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    try:
        while True:
            message = consumer.poll(1)
            if message and not message.error():
                print(message.partition(), message.offset(), message.value().decode(), flush=True)
    finally:
        consumer.close()  # commits


{"list": list_topics, "produce": produce, "consume": consume}[mode]()
