"""Test program for aiomqtt. The library does not reconnect, so the program does. Its input and output: see doc.go."""
import asyncio
import logging
import sys

import aiomqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

publish_port, subscribe_port, version, topic = sys.argv[1:]


def new_client(name, port):
    options = {"protocol": aiomqtt.ProtocolVersion.V311, "clean_session": False}
    if version == "5":
        session = Properties(PacketTypes.CONNECT)
        session.SessionExpiryInterval = 3600
        options = {"protocol": aiomqtt.ProtocolVersion.V5, "clean_start": False, "properties": session}
    return aiomqtt.Client("127.0.0.1", int(port), identifier=name, keepalive=5, **options)


async def stay_connected(client, connected):
    while True:
        try:
            async with client:
                connected.set()
                async for message in client.messages:
                    print("got", message.payload.decode(), flush=True)
        except aiomqtt.MqttError:
            connected.clear()
            await asyncio.sleep(1)


async def publish(client, connected, qos, reading):
    await connected.wait()
    print("accepted", reading, flush=True)
    try:
        await client.publish(topic, reading, int(qos), timeout=120)
        print("acked", reading, flush=True)
    except aiomqtt.MqttError as error:
        print("rejected", reading, error, flush=True)


async def main():
    subscriber, subscribed = new_client(topic + "-subscriber", subscribe_port), asyncio.Event()
    publisher, connected = new_client(topic, publish_port), asyncio.Event()
    tasks = {asyncio.create_task(stay_connected(subscriber, subscribed)), asyncio.create_task(stay_connected(publisher, connected))}
    await subscribed.wait()
    await subscriber.subscribe(topic, 2)
    print("subscribed", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        tasks.add(asyncio.create_task(publish(publisher, connected, *line.split())))


logging.disable(logging.WARNING)  # aiomqtt logs the number of unacknowledged messages
asyncio.run(main())
