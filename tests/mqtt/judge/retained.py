"""Scenarios about retained values."""

import asyncio
import os
import time

from camera import Camera
from paho_client import Options
from pairs import End, Glocals, Pair
from support.polling import until
from support.verdicts import require
from verdict import RESULT_SECONDS, eventually, expect


async def await_retained(end: End, topic_filter: str, values: dict[str, bytes]) -> None:
    async def has_all() -> bool:
        return await end.retained(topic_filter, len(values), 10) == values

    await until(f"{topic_filter} is retained", has_all)


async def expect_retained(pair: Pair, topic: str, value: bytes) -> None:
    for name, end in [("hub", pair.hub), ("site", pair.site)]:
        await eventually(f"the value at the {name}", lambda end=end: end.retained(topic), {topic: value})


async def faults(pair: Pair) -> None:
    """messages cross the link, and a retained value stays, after a cut, a restart and a kill"""
    pair.shape(round_trip_seconds=0.04)
    await (await pair.hub.client()).publish("orders/plan", b"7", retain=True)
    await pair.await_crossing()
    await pair.cut()
    await pair.hub.stop()
    await pair.site.kill()
    for end in (pair.hub, pair.site):
        await end.start()
    await pair.join()
    await pair.await_crossing()
    for end in (pair.hub, pair.site):
        await await_retained(end, "orders/plan", {"orders/plan": b"7"})


async def retained_in_a_cut(pair: Pair) -> None:
    """in a cut, a site serves its 3,000 values and retains a new one, which both brokers have afterwards"""
    values = {f"plant/state/{number}": b"%d" % number for number in range(3000)} | {"plant/state/valve": b"open"}
    device = await pair.site.client()
    await device.publish_all(list(values.items()), retain=True)
    await await_retained(pair.hub, "plant/state/valve", {"plant/state/valve": b"open"})
    await pair.cut()
    await device.publish("plant/state/valve", b"closed", retain=True)
    found = await pair.site.retained("plant/state/#", len(values), RESULT_SECONDS)
    wanted = values | {"plant/state/valve": b"closed"}
    expect(found == wanted, f"in the cut, the site has {len(found)} values, and {found.get('plant/state/valve')!r}")
    await pair.join()
    await expect_retained(pair, "plant/state/valve", b"closed")


async def retained_beside_a_subscription(pair: Pair) -> None:
    """21 subscriptions at the hub, each within 40 ms after a site has retained a value, end with that value"""
    old = {f"plant/state/{number}": b"offline" for number in range(21)}
    device, reader = await pair.site.client(), await pair.hub.client()
    await device.publish_all(list(old.items()), retain=True)
    await await_retained(pair.hub, "plant/state/#", old)
    await pair.await_crossing()
    pair.shape(round_trip_seconds=0.08)
    for number, topic in enumerate(old):
        packet_id = device.send(topic, b"online", retain=True)
        await asyncio.sleep(0.002 * number)
        await reader.subscribe(topic)
        await device.answer(packet_id)
    await eventually("values that are online", lambda: list(reader.last_values().values()).count(b"online"), len(old))


async def plain_before_retained(pair: Pair) -> None:
    """a new subscription gets the retained message, also if a plain one on its topic comes first"""
    await (await pair.hub.client()).publish("orders/valve", b"open", retain=True)
    await pair.await_crossing()
    writer = await pair.site.client()
    await writer.publish("local/first", b"")
    pair.shape(round_trip_seconds=0.6)
    reader = await pair.site.client("orders/valve")
    await writer.publish("orders/valve", b"plain", qos=0)
    await eventually("the messages", lambda: sorted(reader.payloads()), [b"open", b"plain"])


async def many_filters(pair: Pair) -> str:
    """500 single filters, 80 ms from the hub, get their retained messages together"""
    values = {f"orders/state/{number}": b"%d" % number for number in range(500)}
    await (await pair.hub.client()).publish_all(list(values.items()), retain=True)
    await pair.await_crossing()
    pair.shape(round_trip_seconds=0.08)
    reader = await pair.site.client()
    began = time.monotonic()
    await reader.subscribe(*values)
    # A round trip for each filter would take 40 s.
    seconds = RESULT_SECONDS if os.environ.get("CHECK_BOUNDS") == "0" else 1
    await eventually(f"messages after {seconds} s", lambda: len(reader.messages), len(values), seconds)
    expect(reader.last_values() == values, "the values are wrong")
    return f"{1000 * (reader.messages[-1].timestamp - began):.0f} ms"


async def retained_flood(pair: Pair) -> str:
    """a site that retains 100 kB/s behind 256 kbit/s answers a publish and a local read at once"""
    await pair.slow_down(256_000)
    device = await pair.site.client()
    await device.publish("plant/valve", b"open", retain=True)
    camera = Camera(await pair.site.client(), "plant/picture", 10_000, 10, retain=True)
    async with camera.filming():
        await asyncio.sleep(10)
        found = await pair.site.retained("plant/valve", seconds=1)
    expect(found == {"plant/valve": b"open"}, "a local read takes more than 1 s")
    waited = camera.longest_wait_seconds()
    expect(waited < 1, f"an answer takes {waited:.1f} s")
    return f"answers within {1000 * waited:.0f} ms"


async def retained_timestamps(pair: Glocals) -> None:
    """a sensor that retains ever new topics is refused, and neither a stream nor another device is"""
    async with pair.hub.broker.api("tight/app") as home:
        await home.create("orders", subjects=["orders.>"])
    sensor = await pair.hub.client(options=Options(is_v5=True, agent="tight/sensor"))
    # Twice the tenant's quota.
    codes = await sensor.publish_all([(f"plant/sensor/{second}", bytes(10_000)) for second in range(840)], retain=True)
    require(codes[0] < 0x80, "the sensor's first value is refused")
    expect(codes[-1] >= 0x80, "the sensor is never refused")
    other = await pair.hub.client(options=Options(is_v5=True, agent="tight/app"))
    expect(await other.publish("orders/1", bytes(20_000)) < 0x80, "the stream refuses an order")
    expect(await other.publish("plant/other", bytes(20_000), retain=True) < 0x80, "another device cannot retain")


ALL = [
    faults,
    retained_in_a_cut,
    retained_beside_a_subscription,
    plain_before_retained,
    many_filters,
    retained_flood,
    retained_timestamps,
]
