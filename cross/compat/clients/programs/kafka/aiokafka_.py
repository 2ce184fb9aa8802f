"""Test program for aiokafka, which only consumes. Its arguments and output: see cross/compat/clients/kafkatools/doc.go."""
import asyncio
import sys

from aiokafka import AIOKafkaConsumer

bootstrap, topic, group = sys.argv[2:5]


async def consume():
    async with AIOKafkaConsumer(topic, bootstrap_servers=bootstrap, group_id=group, auto_offset_reset="earliest") as consumer:
        async for message in consumer:
            print(message.partition, message.offset, message.value.decode(), flush=True)


asyncio.run(consume())
