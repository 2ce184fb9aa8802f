"""Runs a script of paho.mqtt.testing with a new gateway. Arguments: SCRIPT PORT."""
import getopt
import os
import runpy
import socket
import subprocess
import sys
import time

script, port = sys.argv[1:]
gateway = subprocess.Popen([os.environ["GATEWAY"], port])
while gateway.poll() is None:
    try:
        socket.create_connection(("127.0.0.1", int(port))).close()
        break
    except ConnectionRefusedError:
        time.sleep(0.02)

# Both scripts read the port with getopt. Only the newer one removes -p from the arguments before it calls unittest.
sys.argv = [script] + (["-p", port] if script == "client_test5.py" else [])
getopt.gnu_getopt = lambda *_: ([("-p", port)], [])
sys.path.insert(0, "")
try:
    runpy.run_path(script, run_name="__main__")
finally:
    gateway.terminate()
    gateway.wait()
