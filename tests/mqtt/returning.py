"""Devices of paho with their defaults, which stay connected to whatever serves their ports.

    returning.py CA_FILE NAME:PASSWORD@URL...

Each prints 'NAME connected' after each connection, and 'NAME PAYLOAD' for each message of the topic 'news'.
"""

import signal
import sys
from urllib.parse import urlsplit

import paho.mqtt.client as paho


def say(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def start(name, password, url):
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, transport="websockets" if url.scheme.startswith("ws") else "tcp")
    client.username_pw_set(name, password)
    if url.scheme in ("mqtts", "wss"):
        client.tls_set(sys.argv[1])
    # The libraries of microcontrollers send this origin.
    if url.path == "/small":
        client.ws_set_options(headers={"Origin": "file://"})
    client.on_connect = lambda *_: client.subscribe("news", 1)
    client.on_subscribe = lambda *_: say(f"{name} connected")
    client.on_message = lambda _client, _data, message: say(f"{name} {message.payload.decode()}")
    client.connect_async(url.hostname, url.port)
    client.loop_start()


for device in sys.argv[2:]:
    login, _, address = device.partition("@")
    start(*login.split(":"), urlsplit(address))
signal.pause()
