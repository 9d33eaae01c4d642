"""Checks of the place of a will among the messages of its client, across a slow link and a cut."""

import asyncio
import os

from support.packets import Message
from support.verdicts import same

ROUNDS = 5


async def words(device, count):
    return [(await device.next()).payload[:4] for _ in range(count)]


async def wills_on_a_slow_link(fabric):
    """behind 1 Mbit/s, a will follows a large birth with QoS 0, and precedes the next connection"""
    plant, agent = fabric.plant, "beta/app"
    watcher = await fabric.hub.device(4, "watcher", agent)
    await watcher.subscribe("slow/#", 1)
    await plant.await_route("slow.state", agent)
    plant.link.bits_per_second = 1_000_000
    try:
        for _ in range(ROUNDS):
            will = Message("slow/state", b"gone" + os.urandom(10_000), 1)
            first = await plant.device(4, "press", agent, will=will)
            await first.publish(Message("slow/state", b"born" + os.urandom(60_000)))
            await first.vanish()
            second = await plant.device(4, "press", agent)
            await second.publish(Message("slow/state", b"back"))
            same(await words(watcher, 3), [b"born", b"gone", b"back"], "the order of the client")
            await second.leave()
    finally:
        plant.link.bits_per_second = 0
    await watcher.leave()


async def await_payload(device, payload):
    await device.until(f"{payload} has come", lambda: any(message.payload == payload for message in device.messages))


async def retained_at(broker, topic):
    reader = await broker.device(4)
    await reader.subscribe(topic, 1)
    payload = (await reader.next()).payload
    await reader.leave()
    return payload


async def device_moves_in_a_cut(fabric):
    """a device that leaves a site in a cut for the home stays online at both stores"""
    hub, plant = fabric.brokers
    watchers = [await broker.device(4, f"watcher-{broker.name}", "acme/app") for broker in fabric.brokers]
    for watcher in watchers:
        await watcher.subscribe("moved/#", 1)
    await asyncio.gather(*(broker.await_route("moved.state") for broker in fabric.brokers))
    online = Message("moved/state", b"online", 1, retain=True)
    will = Message("moved/state", b"offline", 1, retain=True)

    # The brokers do not notice so short a cut, and the link brings the site's messages late.
    plant.link.is_cut = True
    first = await plant.device(4, "mover", will=will)
    await first.publish(online)
    await first.vanish()
    await await_payload(watchers[1], will.payload)
    second = await hub.device(4, "mover", will=will)
    await second.publish(online)
    plant.link.is_cut = False

    # A message in each direction follows all that the cut has held back.
    for broker, watcher in zip([plant, hub], watchers, strict=True):
        sender = await broker.device(4)
        await sender.publish(Message("moved/end", broker.name.encode(), 1, retain=True))
        await await_payload(watcher, broker.name.encode())
        await sender.leave()
    for broker, watcher in zip(fabric.brokers, watchers, strict=True):
        states = [message.payload for message in watcher.messages if message.topic == online.topic]
        same([await retained_at(broker, online.topic), states[-1]], [b"online"] * 2, f"the state at {broker.name}")
    await asyncio.gather(*(device.leave() for device in [second, *watchers]))


ALL = [wills_on_a_slow_link, device_moves_in_a_cut]
