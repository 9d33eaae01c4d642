"""Unmodified clients with a certificate and their default settings."""

import asyncio
import json
import queue
import subprocess

import paho.mqtt.client as paho
from support.commands import REPO, run, running
from support.directory import files_of
from support.mosquitto import mosquitto
from support.packets import Message
from support.polling import PATIENCE_SECONDS
from support.verdicts import require, same


def options_of(broker, agent="acme/press"):
    """Returns the options that `glocal join` prints."""
    root, certificate, key = files_of(agent)
    return ["-h", "localhost", "-p", broker.port, "--cafile", root, "--cert", certificate, "--key", key]


async def mosquitto_clients(fabric):
    """mosquitto_pub at one broker reaches mosquitto_sub at the other, with each QoS and both versions"""
    for version in ([], ["-V", "5"]):
        topic = f"cli{len(version)}"
        publish = ["mosquitto_pub", *options_of(fabric.plant), *version]
        await run(*publish, "-t", f"{topic}/state", "-m", "on", "-r", "-q", 1)
        subscribe = ["mosquitto_sub", *options_of(fabric.hub), *version, "-t", f"{topic}/#", "-q", 2]
        # A site with stored sessions acknowledges before the home has the value.
        await run(*subscribe, "-C", 1)
        async with running(*subscribe, "-F", "%t %p %q %r", stdout=subprocess.PIPE) as subscriber:

            async def line(subscriber=subscriber):
                return (await subscriber.stdout.readline()).decode().strip()

            same(await line(), f"{topic}/state on 1 1", "the retained message")
            await fabric.plant.await_route(f"{topic}.any")
            for qos in range(3):
                await run(*publish, "-t", f"{topic}/v1.0/a b", "-m", 42, "-q", qos)
                same(await line(), f"{topic}/v1.0/a b 42 {qos} 0", "the message")


def paho_client(broker, received, **options):
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, **options)
    client.on_connect = lambda _client, _data, _flags, code, _properties: received.put(("connected", code.value))
    client.on_subscribe = lambda _client, _data, _id, codes, _properties: received.put(("granted", codes[0].value))
    client.on_message = lambda _client, _data, message: received.put((message.topic, message.payload, message.qos))
    client.tls_set(*files_of("acme/press"))
    client.connect("localhost", broker.port)
    client.loop_start()
    return client


def paho_dialogue(broker, topic, **options):
    received = queue.Queue()
    client = paho_client(broker, received, **options)
    try:
        same(received.get(timeout=PATIENCE_SECONDS), ("connected", 0), "paho connects")
        client.subscribe(f"{topic}/+", 2)
        same(received.get(timeout=PATIENCE_SECONDS), ("granted", 2), "paho subscribes")
        for qos in range(3):
            # More than the 20 that paho sends without an answer.
            payloads = [b"%d" % number for number in range(50)] + [bytes(300_000)]
            sent = [client.publish(f"{topic}/a", payload, qos) for payload in payloads]
            for payload, info in zip(payloads, sent, strict=True):
                info.wait_for_publish(PATIENCE_SECONDS)
                require(info.is_published(), f"paho gets no answer with QoS {qos}")
                found = received.get(timeout=PATIENCE_SECONDS)
                require(found == (f"{topic}/a", payload, qos), f"paho gets {found!r:.80} with QoS {qos}")
    finally:
        client.disconnect()
        client.loop_stop()


async def paho_mqtt(fabric):
    """paho-mqtt publishes and receives in order, with each QoS and both versions"""
    await asyncio.to_thread(paho_dialogue, fabric.plant, "paho4")
    await asyncio.to_thread(paho_dialogue, fabric.plant, "paho5", protocol=paho.MQTTv5)


async def mqtt_js(fabric):
    """MQTT.js publishes, receives and reads a retained message, with both versions"""
    program = REPO / "tests/clients/mqtt/device.js"
    printed = await run("node", program, f"mqtts://localhost:{fabric.plant.port}", *files_of("acme/press"))
    same(json.loads(printed), [4, 5], "the versions that work")


async def mosquitto_bridge(fabric):
    """a bridge of Mosquitto carries messages in both directions, each only once, and reports its state"""
    root, certificate, key = files_of("acme/gateway")
    settings = (
        f"connection glocal\naddress localhost:{fabric.plant.port}\ntopic bridged/# both 1\n"
        f"bridge_cafile {root}\nbridge_certfile {certificate}\nbridge_keyfile {key}\n"
    )
    inside = await fabric.plant.device(4)
    await inside.subscribe("bridged/#", 1)
    await inside.publish(Message("bridged/ready", b"ready", 1, retain=True))
    same((await inside.next()).payload, b"ready", "the own message")
    async with fabric.plant.nats() as connection:
        states = await connection.subscribe("%24SYS.broker.connection.*.state")
        await connection.flush()
        async with mosquitto(settings) as local:
            await exchange_over_bridge(inside, local)
        for state in (b"1", b"0"):
            same((await states.next_msg(PATIENCE_SECONDS)).data, state, "the state of the bridge")


async def exchange_over_bridge(inside, local):
    outside = await local.device(4)
    await outside.subscribe("bridged/#", 1)
    # The retained message shows that the bridge has subscribed.
    same((await outside.next()).payload, b"ready", "the retained message")
    # An echo would come before the next message.
    for number, sender in enumerate([outside, inside, outside, outside, inside, inside]):
        message = Message("bridged/value", b"%d" % number, 1)
        await sender.publish(message)
        for receiver in (inside, outside):
            same(await receiver.next(), message, "the next message")
    log = local.log.read_text()
    require("Error" not in log and log.count("Connecting bridge (step 2)") == 1, f"the bridge has had trouble: {log}")


ALL = [mosquitto_clients, paho_mqtt, mqtt_js, mosquitto_bridge]
