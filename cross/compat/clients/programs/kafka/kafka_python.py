"""Test program for kafka-python. Its arguments, input and output: see cross/compat/clients/kafkatools/doc.go."""
import signal
import sys

from kafka import KafkaConsumer, KafkaProducer

mode, bootstrap, topic = sys.argv[1:4]


def list_topics():
    print(*KafkaConsumer(bootstrap_servers=bootstrap).topics(), sep="\n")


def produce():
    producer = KafkaProducer(bootstrap_servers=bootstrap, acks="all", compression_type="gzip")
    pending = [producer.send(topic, line.rstrip("\n").encode()) for line in sys.stdin]
    for record in pending:
        record.get(120)  # raises the error of a record that was not stored


def consume():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    consumer = KafkaConsumer(topic, bootstrap_servers=bootstrap, group_id=sys.argv[4], auto_offset_reset="earliest")
    try:
        for message in consumer:
            print(message.partition, message.offset, message.value.decode(), flush=True)
    finally:
        consumer.close()  # commits


{"list": list_topics, "produce": produce, "consume": consume}[mode]()
