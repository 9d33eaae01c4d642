"""Checks of the default limits of retained messages and of queues."""

import asyncio
import contextlib

import paho.mqtt.client as paho
from support.broker import Broker
from support.device import Closed
from support.directory import files_of
from support.fabric import Fabric
from support.packets import Message
from support.polling import until
from support.verdicts import require, same

VALUE_BYTES = 10_000
MIB = 1024 * 1024


async def retained_values(broker: Broker, agent: str) -> dict[str, bytes]:
    """Returns the values that a new subscriber gets. The value of `end` is the newest, so it comes last."""
    reader = await broker.device(4, agent=agent)
    await reader.publish(Message("end", b"end", 1, retain=True))
    await reader.subscribe("#", 1)
    values = {}
    while (message := await reader.next()).topic != "end":
        values[message.topic] = message.payload
    await reader.leave()
    return values


async def fill_share(broker: Broker, agent: str) -> set[str]:
    """Retains up to 300 values with MQTT 3.1.1. Returns the acknowledged topics."""
    writer = await broker.device(4, agent=agent)
    await writer.publish(Message("end", b"end", 1, retain=True))
    await writer.publish(Message("state", b"ok", 1, retain=True))
    topics = set()
    with contextlib.suppress(Closed):
        for number in range(300):
            await writer.publish(Message(f"large/{number}", bytes(VALUE_BYTES), 1, retain=True))
            topics.add(f"large/{number}")
    return topics


async def retransmit_until_retained(broker: Broker, agent: str, qos: int, is_clean: bool) -> None:
    alarm = b"alarm".ljust(2 * VALUE_BYTES)
    watcher = await broker.device(4, agent=agent)
    await watcher.subscribe("state", 1)
    same((await watcher.next()).payload, b"ok", "the first value")

    connections = []
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, "alarm", clean_session=is_clean)
    client.on_connect = lambda *_: connections.append(True)
    client.reconnect_delay_set(0.2, 0.2)
    client.tls_set(*files_of(agent))
    await asyncio.to_thread(client.connect, "localhost", broker.port)
    sent = client.publish("state", alarm, qos, retain=True)
    client.loop_start()

    async def has_retransmitted() -> bool:
        require(not sent.is_published(), "the value is acknowledged, although it does not fit")
        return len(connections) > 2

    async def is_acknowledged() -> bool:
        return sent.is_published()

    try:
        await until("paho has retransmitted the value", has_retransmitted)
        for number in range(3):
            await watcher.publish(Message(f"large/{number}", b"", 1, retain=True))
        await until("the value is acknowledged", is_acknowledged)
    finally:
        client.disconnect()
        await asyncio.to_thread(client.loop_stop)
    require((await retained_values(broker, agent))["state"] == alarm, "the acknowledged value is not kept")
    await watcher.publish(Message("state", b"mark", 1))
    same([(await watcher.next()).payload for _ in range(2)], [alarm, b"mark"], "the subscriber gets")


async def kept_or_refused(fabric: Fabric) -> None:
    """a retained value of MQTT 3.1.1 is kept or refused, and paho's retransmissions reach no subscriber again"""
    hub = fabric.hub
    for agent, qos, is_clean in (("kept/app", 2, False), ("plain/app", 1, True)):
        topics = await fill_share(hub, agent)
        kept = await retained_values(hub, agent)
        same(len(topics - set(kept)), 0, "the acknowledged values that are not kept")
        require(190 < len(topics) < 300, f"half of the space holds {len(topics)} values")
        await retransmit_until_retained(hub, agent, qos, is_clean)

        # A value with QoS 0 cannot be refused, so it exceeds the share.
        value = bytes(10 * VALUE_BYTES)
        writer = await hub.device(4, agent=agent)
        await writer.publish(Message("state", value, 0, retain=True))
        await writer.publish(Message("end", b"end", 1, retain=True))
        require((await retained_values(hub, agent))["state"] == value, "the value with QoS 0 is not kept")


async def large_backlog(fabric: Fabric) -> None:
    """a sleeping device gets 100 messages of 1 MiB, with the default quota of 1 GiB"""
    hub, agent = fabric.hub, "roomy/app"
    device = await hub.device(4, "sleeper", agent, clean=False)
    await device.subscribe("firmware", 1)
    await device.leave()
    writer = await hub.device(4, agent=agent)
    for number in range(100):
        await writer.publish(Message("firmware", (b"%d" % number).ljust(MIB), 1))
    device = await hub.device(4, "sleeper", agent, clean=False)
    for number in range(100):
        same(int((await device.next()).payload.strip()), number, "the next message")
    await device.leave()


ALL = [kept_or_refused, large_backlog]
