"""Devices that rules for a fleet confine, and the topics that devices have."""

import asyncio
import json

from guards import NOT_AUTHORIZED
from support.packets import Message
from support.polling import PATIENCE_SECONDS
from support.verdicts import require, same

# The plan lets `press-*` write `readings/{agent}`, and read `orders/{agent}`, `plans/+/{agent}` and `plans/all/#`.
OWN = ["orders/press-1", "plans/a/press-1", "plans/all", "plans/all/press-1", "plans/all/press-2"]
FOREIGN = ["orders/press-2", "orders/{agent}", "orders/press-1/x", "plans/a/press-2", "readings/press-1", "other"]
ODD = ["inbox", "inbox/site/other", "advisory", "advisory/x", "$", "$/a", "$aws/a", "T", "spBv1.0/a b/*/>", "/", "ü//%"]
DEVICES_AT_ONCE = 20


async def topics_until(device, last):
    """Returns the topics before the message with the payload `last`, in their alphabetical order."""
    topics = []
    while (message := await device.next()).payload != last:
        same(message.properties.get("subscription_id", [7]), [7], "the identifiers of a message")
        topics.append(message.topic)
    return sorted(topics)


async def confined_readers(fabric):
    """a device of a fleet gets only its own topics through #, once each: retained, live, and after its absence"""
    app = await fabric.hub.device(5, agent="fleet/app")
    for topic in FOREIGN + OWN:
        same(await app.publish(Message(topic, b"kept", 1, retain=True)), 0, f"the answer to {topic}")
    for broker in reversed(fabric.brokers):
        options = {"clean": False, "properties": {"session_expiry": 60}}
        press = await broker.device(5, broker.domain, "fleet/press-1", **options)
        for denied in ("orders/press-2", "readings/#", "$share/g/other"):
            same(await press.subscribe(denied, 1), NOT_AUTHORIZED, f"the answer to {denied}")
        same(await press.subscribe("#", 1, {"subscription_id": [7]}), 1, "the answer to #")
        await press.until("the retained messages have come", lambda press=press: len(press.messages) >= len(OWN))
        for topic in OWN:
            await fabric.hub.await_route(topic.replace("/", "."), "fleet/app")
        await app.publish(Message(OWN[0], b"end", 1))
        same(await topics_until(press, b"end"), OWN, "the retained topics")

        for is_absent in (False, True):
            if is_absent:
                await press.leave()
            for topic in FOREIGN + OWN:
                await app.publish(Message(topic, b"new", 1))
            await app.publish(Message(OWN[0], b"end", 1))
            if is_absent:
                press = await broker.device(5, broker.domain, "fleet/press-1", **options)
            same(await topics_until(press, b"end"), OWN, f"the topics at {broker.name}")
        await press.unsubscribe("#")


async def confined_writers(fabric):
    """a device of a fleet writes only its own topic, also with wills, retained values, response topics and into streams"""
    async with fabric.hub.api("fleet/app") as api:
        await api.create("readings", subjects=["readings.press-2", "readings.press-3"])
        await fabric.plant.await_route("readings.press-2", "fleet/app")
        for broker in fabric.brokers:
            press = await broker.device(5, agent="fleet/press-2")
            same(await press.publish(Message("readings/press-2", b"own", 1)), 0, "the answer to its own topic")
            asking = Message("readings/press-2", b"forged", 1, properties={"response_topic": "readings/press-3"})
            same(await press.publish(asking), NOT_AUTHORIZED, "the answer to a foreign response topic")
            for topic in ("readings/press-3", "readings/{agent}", "readings/*", "orders/press-2"):
                forged = Message(topic, b"forged", 1, retain=True)
                same(await press.publish(forged), NOT_AUTHORIZED, f"the answer to {topic}")
                with_will = await (await broker.open(5, "fleet/press-2")).connect(will=forged)
                same(with_will.connack.codes, (NOT_AUTHORIZED,), f"the answer to a will on {topic}")
        same([message.data for message in await api.read("readings")], [b"own"] * 2, "the stream has")


async def whole_fleet(fabric, count):
    """each device of a fleet publishes its own reading and gets its own order, and nothing of its neighbour"""
    names = [f"press-n{number + 1}" for number in range(count)]
    app = await fabric.hub.device(5, agent="fleet/app")
    await app.subscribe("readings/+", 1, {"subscription_id": [7]})
    for start in range(0, count, DEVICES_AT_ONCE):
        orders = (Message(f"orders/{name}", name.encode(), 1, retain=True) for name in names[start:][:DEVICES_AT_ONCE])
        await asyncio.gather(*map(app.publish, orders))

    async def run_device(number):
        name, neighbour = names[number], names[number - 1]
        device = await fabric.hub.device(5, agent=f"fleet/{name}")
        same(await device.publish(Message(f"readings/{name}", name.encode(), 1)), 0, f"the answer to {name}")
        same(await device.publish(Message(f"readings/{neighbour}", b"forged", 1)), NOT_AUTHORIZED, "a forgery gets")
        same(await device.subscribe(f"orders/{neighbour}", 1), NOT_AUTHORIZED, "the answer to a foreign order")
        await device.subscribe("orders/#", 1)
        same(await device.next(), Message(f"orders/{name}", name.encode(), 1, retain=True), f"{name} gets")
        await device.ping()
        same(device.messages, [], f"{name} also gets")
        await device.leave()

    for start in range(0, count, DEVICES_AT_ONCE):
        await asyncio.gather(*map(run_device, range(start, min(count, start + DEVICES_AT_ONCE))))
    await app.publish(Message("readings/app", b"end", 1))
    readings = [topic for topic in await topics_until(app, b"end") if topic.startswith("readings/press-n")]
    same(readings, sorted(f"readings/{name}" for name in names), "the readings")
    return f"{count} devices"


async def odd_topics(fabric):
    """topics that begin like names of the broker work as any other: live, retained, and in the commands"""
    reader = await fabric.plant.device(5, agent="wide/app")
    writer = await fabric.hub.device(5, agent="wide/app")
    for topic in ODD:
        same(await writer.publish(Message(topic, b"kept", 1, retain=True)), 0, f"the answer to {topic}")
        same(await reader.subscribe(topic, 1), 1, f"the answer to the filter {topic}")
        same(await reader.next(), Message(topic, b"kept", 1, retain=True), "the retained message")
    await reader.subscribe("odd/last")
    await fabric.hub.await_route("odd.last", "wide/app")
    for topic in ODD:
        await fabric.hub.as_agent("wide/app", "pub", "--topic", topic, "live", "--class", "ctrl", "--ack")
        same(await reader.next(), Message(topic, b"live", 1), "the live message")
    await reader.leave()

    command = fabric.hub.as_agent("wide/app", "sub", "--topic", "spBv1.0/+/DCMD/#", "--count", "1")
    command = asyncio.create_task(command)
    await fabric.hub.await_route("spBv1//0.plant.DCMD", "wide/app")
    await writer.publish(Message("spBv1.0/plant/DCMD", b"stop", 1))
    require((await command).startswith("spBv1.0/plant/DCMD stop\n"), "the command prints no topic")


async def wide_streams(fabric):
    """a stream on +/+/telemetry stores topics, and takes nothing from buckets, retained messages or replies"""
    for broker, place in ((fabric.hub, []), (fabric.plant, ["--site", "plant"])):
        await broker.as_agent("wide/app", "stream", "create", "wide", "--topic", "+/+/telemetry", *place)
    async with fabric.hub.api("wide/app") as api:
        await api.create("services", subjects=["$SRV.>"])
    await fabric.plant.await_route("$SRV.known", "wide/app")
    for broker in fabric.brokers:
        device = await broker.device(5, agent="wide/app")
        for topic in ("telemetry", "$aws/a/telemetry", "_INBOX/a/telemetry", "hall/7/telemetry"):
            same(await device.publish(Message(topic, b"1", 1, retain=topic[0] != "_")), 0, f"the answer to {topic}")
        async with broker.api("wide/app") as api:
            answer = await api.connection.request("$SRV.a.telemetry", b"", PATIENCE_SECONDS)
            same(json.loads(answer.data)["stream"], "services", "the stream of a name with $")
            subjects = [message.headers["Nats-Subject"] for message in await api.read("wide")]
            same(subjects, ["hall.7.telemetry"], f"the stream at {broker.name} has")


ALL = [confined_readers, confined_writers, odd_topics, wide_streams]
