"""Clients of one tenant use NATS, MQTT and HTTP at three brokers, and add their own counts to a file.

    usage.py COUNTS FOLDER PORT PORT PORT

FOLDER has the client's certificate. Each PORT is the --port of a broker, whose NATS, HTTP and MQTT ports are 2, 4 and 5 above it.
"""

import asyncio
import collections
import http.client
import json
import os
import pathlib
import queue
import random
import ssl
import sys

import nats
import paho.mqtt.client as paho
from support.polling import until

COUNT = 30
SIZES = [0, 1, 100, 3000, 20_000]
own = collections.Counter()
chance = random.Random(f"{os.environ.get('TEST_SEED', '0')} {pathlib.Path(sys.argv[1]).name}")
folder, ports = sys.argv[2], [int(port) for port in sys.argv[3:]]
tls = ssl.create_default_context(cafile=f"{folder}/root.pem")
tls.load_cert_chain(f"{folder}/agent.pem", f"{folder}/agent.key")


def count(kind, payload):
    own[f"{kind}_messages"] += 1
    own[f"{kind}_bytes"] += len(payload)


def payloads():
    return [chance.randbytes(chance.choice(SIZES)) for _ in range(COUNT)]


async def ignore(_error):
    pass


def connect_mqtt(port, received):
    answers = queue.Queue()
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5)
    client.tls_set_context(tls)
    client.on_subscribe = lambda *_: answers.put(None)
    client.on_publish = lambda _client, _data, _id, code, _properties: answers.put(code)
    client.on_message = lambda _client, _data, message: received.append(message.payload)
    client.connect("127.0.0.1", port + 5)
    client.loop_start()
    client.subscribe("t/#", 1)
    answers.get(timeout=60)
    return client, answers


def publish_by_mqtt_and_http(client, answers):
    for payload in payloads():
        client.publish("t/mqtt", payload, 1)
        assert not answers.get(timeout=60).is_failure
        count("accepted", payload)
    web = http.client.HTTPSConnection("127.0.0.1", ports[2] + 4, context=tls, timeout=60)
    for payload in payloads():
        web.request("POST", "/v1/send/t.http", payload)
        answer = web.getresponse()
        answer.read()
        if answer.status == 429:
            own["refused"] += 1
        else:
            assert answer.status < 300, answer.status
            count("accepted", payload)


async def use_streams(client):
    """Waits between requests, so that a throttled tenant has tokens for each."""
    streams = client.jetstream(timeout=60)
    await asyncio.sleep(1.5)
    await streams.add_stream(name="s", subjects=["s.>"])
    stored = []
    # These sizes exceed the small quota with any seed.
    for payload in map(chance.randbytes, SIZES * 2):
        await asyncio.sleep(0.15)
        count("accepted", payload)
        try:
            stored.append((await streams.publish("s.x", payload)).seq)
        except nats.js.errors.APIError:
            own["not_stored"] += 1
    await asyncio.sleep(0.5)
    count("fetched", (await streams.get_msg("s", (await streams.stream_info("s")).state.last_seq)).data or b"")
    reader = await streams.pull_subscribe("s.>", "reader", stream="s")
    for _ in stored:
        await asyncio.sleep(0.3)
        [message] = await reader.fetch(1, timeout=60)
        count("delivered", message.data)
        await message.ack_sync(timeout=60)


async def main():
    by_nats, by_mqtt = [], []

    async def take(message):
        by_nats.append(message)

    client = await nats.connect(f"tls://127.0.0.1:{ports[0] + 2}", tls=tls, error_cb=ignore)
    await client.subscribe("t.>", cb=take)
    await client.flush()
    device, answers = await asyncio.to_thread(connect_mqtt, ports[1], by_mqtt)
    await asyncio.sleep(1)
    await asyncio.to_thread(publish_by_mqtt_and_http, device, answers)
    await until("all messages have come", lambda: len(by_nats) == own["accepted_messages"])
    # A refused publish of NATS has no answer of its own, so the client counts the echoes.
    for payload in payloads():
        await client.publish("t.nats", payload)
    await asyncio.sleep(1.5)
    await client.publish("t.last", b"")
    await until("the last message has come", lambda: by_nats[-1].subject == "t.last" and len(by_mqtt) == len(by_nats))
    echoes = [message.data for message in by_nats if message.subject in ("t.nats", "t.last")]
    own["refused"] += COUNT + 1 - len(echoes)
    for payload in echoes:
        count("accepted", payload)
    for payload in [message.data for message in by_nats] + by_mqtt:
        count("delivered", payload)
    await use_streams(client)
    device.disconnect()
    await client.close()

    file = pathlib.Path(sys.argv[1])
    own.update(json.loads(file.read_text()) if file.exists() else {})
    file.write_text(json.dumps(+own, sort_keys=True))


asyncio.run(main())
