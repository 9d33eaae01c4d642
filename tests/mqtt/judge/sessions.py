"""Scenarios about persistent sessions and wills."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from camera import Camera
from paho_client import Options
from pairs import Pair
from retained import await_retained, expect_retained
from support.packets import Message
from support.polling import until
from support.verdicts import require
from verdict import eventually, expect

SLEEPER = Options("sleeper", is_persistent=True)


def numbered(count: int, size: int = 0) -> list[bytes]:
    return [(b"%d " % number).ljust(size) for number in range(count)]


async def check_queue(pair: Pair, payloads: list[bytes], end: Callable[[], Awaitable[None]] | None = None) -> None:
    """Publishes for an absent subscriber at the site, whose broker may then end and start again."""
    await (await pair.site.client("local/queue", options=SLEEPER)).leave()
    writer = await pair.site.client()
    await writer.publish_all([("local/queue", payload) for payload in payloads])
    if end:
        await end()
        await pair.site.start()
    sleeper = await pair.site.client(options=SLEEPER)
    await eventually("messages", lambda: len(sleeper.messages), len(payloads))
    expect(sleeper.payloads() == payloads, "the messages have another order")


async def queue_through_kill(pair: Pair) -> None:
    """20 messages wait for a persistent session through kill -9"""
    await check_queue(pair, numbered(20), pair.site.kill)


async def queue_of_readings(pair: Pair) -> None:
    """3,000 readings wait for an absent subscriber"""
    await check_queue(pair, numbered(3000))


async def queue_of_pictures(pair: Pair) -> None:
    """20 pictures of 200 kB wait for an absent subscriber"""
    await check_queue(pair, numbered(20, 200_000))


async def work_at_the_start_of_a_cut(pair: Pair) -> str:
    """devices at the site get their answers within 3 s, while their broker has not noticed a cut"""
    # A shared subscription is live, so its broker must acknowledge each copy.
    await pair.hub.client("$share/watchers/local/step")
    machine = await pair.site.client("local/step", options=SLEEPER)
    await pair.await_crossing()
    pair.link.is_cut = True
    panel = await pair.site.client()
    steps = numbered(20)
    longest = 0.0
    for step in steps:
        began = time.monotonic()
        expect(await panel.publish("local/step", step) == 0, "a message is refused")
        longest = max(longest, time.monotonic() - began)
        expect(longest < 3, f"an answer takes {longest:.1f} s")
        await asyncio.sleep(0.2)
    await eventually("steps", machine.payloads, steps)
    return f"answers within {1000 * longest:.0f} ms"


async def orders_through_kills(pair: Pair) -> None:
    """600 orders with QoS 2 reach devices at both brokers once and in their order, while each broker is killed three times"""
    ends = [pair.hub, pair.site]
    lasting = {"is_persistent": True, "reconnects": True}
    devices = [
        await end.client("orders/press", qos=2, options=Options(f"press{number}", **lasting))
        for number, end in enumerate(ends)
    ]
    office = await pair.hub.client(options=Options("office", **lasting))
    await pair.await_crossing()
    orders = numbered(600)
    for number, end in enumerate(ends * 3):
        packet_ids = [office.send("orders/press", order, 2) for order in orders[100 * number :][:100]]
        await office.answer(packet_ids[15 * number])
        await end.kill()
        await end.start()
        await pair.join()
        for packet_id in packet_ids:
            require(await office.answer(packet_id) == 0, "an order is refused")
    for device in devices:
        await eventually("orders", lambda device=device: len(set(device.payloads())), len(orders))
        expect(device.payloads() == orders, f"the orders are repeated or in another order: {device.payloads()}")


async def greeting_after_takeover(pair: Pair) -> None:
    """100 devices that take their sessions over end as online at the hub, while a camera uses half of the link"""
    await pair.slow_down(1_000_000)
    topics = [f"plant/state/{number}" for number in range(100)]
    watcher = await pair.hub.client("plant/state/#")
    await pair.hub.client("plant/picture")
    await pair.await_crossing()

    async def greet(topic: str, greeting: bytes) -> None:
        device = await pair.site.client(options=Options(topic, will=Message(topic, b"offline", 1)))
        await device.publish(topic, greeting, qos=0)

    for topic in topics:
        await greet(topic, b"first")
    await until("the hub has all greetings", lambda: len(watcher.messages) == len(topics))
    async with Camera(await pair.site.client(), "plant/picture", 250_000, 0.25).filming():
        for topic in topics:
            await greet(topic, b"online")
            await asyncio.sleep(0.05)
    await eventually("wills and greetings", lambda: len(watcher.messages), 3 * len(topics))
    offline = list(watcher.last_values().values()).count(b"offline")
    expect(not offline, f"{offline} live devices end as offline")


async def will_after_a_move(pair: Pair) -> None:
    """a device that moves from the site to the hub stays online, with a round trip of 1.2 s"""
    topic = "fleet/truck/state"
    options = Options("truck", will=Message(topic, b"offline", 1, retain=True))
    old = await pair.site.client(options=options)
    await old.publish(topic, b"parked", retain=True)
    await await_retained(pair.hub, topic, {topic: b"parked"})
    await pair.await_crossing()
    pair.shape(round_trip_seconds=1.2)
    new = await pair.hub.client(options=options)
    await new.publish(topic, b"online", retain=True)
    await eventually("the old connection has ended", lambda: not old.paho.is_connected(), True)
    # The will has crossed before these probes.
    await pair.await_crossing()
    pair.shape()
    await expect_retained(pair, topic, b"online")


ALL = [
    queue_through_kill,
    queue_of_readings,
    queue_of_pictures,
    work_at_the_start_of_a_cut,
    orders_through_kills,
    greeting_after_takeover,
    will_after_a_move,
]
