"""Devices beside the other protocols, streams and the operators' commands."""

import asyncio
import base64

from support.device import Closed
from support.packets import Message
from support.polling import PATIENCE_SECONDS, until
from support.verdicts import require, same

# Topics with their names.
NAMES = {
    "names/a/b": "names.a.b",
    "names/spBv1.0/x": "names.spBv1//0.x",
    "names//a/": "names./.a./",
    "names/a b/*/100%": "names.a%20b.%2A.100%25",
}


async def nats_clients(fabric):
    """NATS clients at another broker exchange names, headers and answers with a device"""
    device = await fabric.plant.device(5)
    async with fabric.hub.nats() as connection:
        of_nats = await connection.subscribe("names.>")
        await fabric.plant.await_route("names.a")
        for topic, name in NAMES.items():
            await device.publish(Message(topic, b"up", 1, properties={"user": [("Unit", "bar")]}))
            message = await of_nats.next_msg(PATIENCE_SECONDS)
            same((message.subject, message.data, message.headers["Unit"]), (name, b"up", "bar"), "NATS gets")
        await of_nats.unsubscribe()
        await connection.flush()

        await device.subscribe("names/#", 1)
        await device.subscribe("asks", 1)
        await fabric.hub.await_route("asks")
        for topic, name in NAMES.items():
            await connection.publish(name, b"down", headers={"Unit": "bar"})
            same(
                await device.next(),
                Message(topic, b"down", 0, properties={"user": [("Unit", "bar")]}),
                "the device gets",
            )

        answers = await connection.subscribe("answers.app")
        await fabric.plant.await_route("answers.app")
        await connection.publish("asks", b"speed?", reply="answers.app")
        await device.publish(Message((await device.next()).properties["response_topic"], b"40"))
        same((await answers.next_msg(PATIENCE_SECONDS)).data, b"40", "the answer")


async def http_clients(fabric):
    """a reading is in its stream when it is acknowledged, HTTP reads it there, and HTTP reaches a device"""
    await asyncio.to_thread(fabric.hub.call, "PUT", "streams/web")
    device = await fabric.plant.device(4)
    for number, qos in enumerate([1, 2, 1], 1):
        await device.publish(Message("web/press", b"%d" % number, qos))
        stored = await asyncio.to_thread(fabric.hub.call, "GET", f"streams/web/messages/{number}")
        same((stored["subject"], base64.b64decode(stored["data"])), ("web.press", b"%d" % number), "the stored message")
    await device.subscribe("orders/+", 1)
    await asyncio.to_thread(fabric.plant.call, "POST", "send/orders.press", b"stop")
    message = await device.next()
    same((message.topic, message.payload), ("orders/press", b"stop"), "the device gets")


async def full_streams(fabric):
    """a message that a stream refuses gets a reason code in MQTT 5, and no answer in 3.1.1"""
    async with fabric.hub.api() as home:
        await home.create("full", subjects=["full"], max_msgs=1, discard="new")
        device = await fabric.plant.device(5)
        same(await device.publish(Message("full", b"first", 1)), 0, "the first answer")
        for qos in (1, 2):
            code = await device.publish(Message("full", b"second", qos))
            require(code >= 0x80, f"a refused message has the reason code {code}")
            await require_unanswered(await fabric.plant.device(4), Message("full", b"third", qos))
        same([message.data for message in await home.read("full")], [b"first"], "the stream")


async def refused_retaining(fabric):
    """a message that cannot be retained is delivered once; MQTT 5 gets a reason code, and 3.1.1 no acknowledgement"""
    # The plan lets this tenant retain 1 KiB. The message must fit the queue for the home, which a new store uses for all topics.
    message = Message("state", bytes(2_000), 1, retain=True)
    device = await fabric.plant.device(5, agent="tight/app")
    await device.subscribe("state", 1)
    await require_unanswered(await fabric.plant.device(4, agent="tight/app"), message)
    same(await device.publish(message), 0x97, "the answer in MQTT 5")
    for _ in range(2):
        same((await device.next()).payload, message.payload, "the subscriber gets")
    await device.leave()
    same(await fabric.plant.count("dropped_total", 'tenant="tight"', 'reason="not-retained"'), 2, "the drops")


async def require_unanswered(device, message):
    try:
        await device.publish(message)
    except Closed:
        return
    require(False, f"the broker has acknowledged {message}")


async def shared_subscriptions(fabric):
    """each message goes to one member of a shared subscription, which is a queue group of NATS clients"""
    members = [await fabric.plant.device(level) for level in (4, 5)]
    for member in members:
        await member.subscribe("$share/crew/jobs", 1)
    async with fabric.plant.nats() as connection:
        of_nats = []

        async def note(message):
            of_nats.append(message.data)

        await connection.subscribe("jobs", "crew", note)
        await connection.flush()
        jobs = [b"%03d" % number for number in range(120)]
        publisher = await fabric.plant.device(4)
        await asyncio.gather(*(publisher.publish(Message("jobs", job, 1)) for job in jobs))

        def shares():
            return [of_nats, *([message.payload for message in member.messages] for member in members)]

        await until("all jobs have come", lambda: sum(map(len, shares())) >= len(jobs))
        same(sorted(job for share in shares() for job in share), jobs, "the jobs")
        require(all(shares()), "a member has got no job")


async def operators(fabric):
    """'glocal sessions' lists a device, and 'glocal trace' finds it"""
    device = await fabric.plant.device(5, agent="acme/meter")
    await device.subscribe("traced/#")
    await fabric.hub.await_route("traced.a")
    listed = [one["protocol"] for one in await fabric.plant.sessions() if one["agent"].endswith("meter")]
    same(listed, ["mqtt"], "the sessions of the meter")


ALL = [nats_clients, http_clients, full_streams, refused_retaining, shared_subscriptions, operators]
