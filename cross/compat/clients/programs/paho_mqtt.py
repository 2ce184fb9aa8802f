"""Test program for Eclipse paho for Python. Its input and output: see doc.go."""
import queue
import sys
import threading
import time

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

publish_port, subscribe_port, version, topic = sys.argv[1:]
readings = {}  # by packet id
published = queue.Queue()  # packet ids


def print_line(*words):  # print is not atomic: lines of several threads would be mixed
    sys.stdout.write(" ".join(words) + "\n")
    sys.stdout.flush()


def connect(name, port, on_connect=None):
    if version == "5":
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=name, protocol=mqtt.MQTTv5)
        session = Properties(PacketTypes.CONNECT)
        session.SessionExpiryInterval = 3600
        options = {"clean_start": False, "properties": session}
    else:
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=name, protocol=mqtt.MQTTv311, clean_session=False)
        options = {}
    client.reconnect_delay_set(1, 1)
    client.on_connect = on_connect
    client.on_subscribe = lambda *_: print_line("subscribed")
    client.on_message = lambda _, __, message: print_line("got", message.payload.decode())
    client.on_publish = lambda _, __, packet_id, *___: published.put(packet_id)
    client.connect("127.0.0.1", int(port), keepalive=5, **options)
    client.loop_start()
    return client


def subscribe_once(client, userdata, flags, *_):
    if not flags.session_present:
        client.subscribe(topic, 2)


def report_acks():
    while True:
        packet_id = published.get()
        while packet_id not in readings:  # on_publish may be called before publish returns
            time.sleep(0.01)
        print_line("acked", readings.pop(packet_id))


threading.Thread(target=report_acks, daemon=True).start()
subscriber = connect(topic + "-subscriber", subscribe_port, subscribe_once)
publisher = connect(topic, publish_port)
for line in sys.stdin:
    qos, reading = line.split()
    readings[publisher.publish(topic, reading, int(qos)).mid] = reading
    print_line("accepted", reading)
