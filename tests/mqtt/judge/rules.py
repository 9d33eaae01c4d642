"""Scenarios about slow subscribers, repeats and shared subscriptions."""

import asyncio
import contextlib

from camera import Camera
from paho_client import Client, Options
from pairs import Glocals, Pair
from sessions import numbered
from support.links import Link
from support.links.tcp import NarrowConnection, relay_tcp
from support.polling import until
from support.verdicts import require
from verdict import eventually, expect

# Clients that repeat their unanswered messages. The second has the defaults of paho.
REPEATERS = [Options("kept", is_persistent=True, reconnects=True), Options(reconnects=True)]


async def create_stream(pair: Glocals, name: str, subject: str, **config: object) -> None:
    """Creates a stream at the home, which the site then knows."""
    await pair.await_crossing()
    async with pair.hub.broker.api() as home:
        await home.create(name, subjects=[subject], **config)
    await pair.await_crossing()


async def film_beside(pair: Pair, viewer: Client) -> str:
    """Checks that a camera at the site, its other subscriber and its stream keep 25 pictures a second."""
    if isinstance(pair, Glocals):
        async with pair.site.broker.api() as site:
            await site.create("pictures", subjects=["plant.picture"])
    recorder = await pair.site.client("plant/picture")
    camera = Camera(await pair.site.client(), "plant/picture", 50_000, 25)
    # More than the queues and the buffers on the way hold.
    async with camera.filming():
        await asyncio.sleep(15)
    waited = camera.longest_wait_seconds()
    expect(waited < 2, f"the camera has waited {waited:.1f} s for an answer")
    await eventually("recorded pictures", lambda: len(recorder.messages), len(camera.sent), seconds=2)
    seen = len(viewer.payloads("plant/picture"))
    expect(0 < seen < len(camera.sent) / 4, f"the viewer has seen {seen} pictures")
    if isinstance(pair, Glocals):
        async with pair.site.broker.api() as site:
            stored = (await site.info("pictures"))["state"]["messages"]
        expect(stored == len(camera.sent), f"the stream has {stored} of {len(camera.sent)} pictures")
        expect(await pair.site.broker.count("dropped_total"), "no loss is counted")
    return f"answers within {1000 * waited:.0f} ms, and the viewer has {seen} of {len(camera.sent)} pictures"


async def slow_viewer(pair: Pair) -> str:
    """a viewer of # with QoS 0, whose connection has 256 kbit/s, slows nobody"""
    with contextlib.closing(Link(bits_per_second=256_000)) as link:
        port = await relay_tcp(link, pair.site.port, kind=NarrowConnection)
        viewer = await pair.site.client("#", qos=0, port=port)
        return await film_beside(pair, viewer)


async def slow_viewer_at_the_hub(pair: Pair) -> str:
    """a viewer of # with QoS 0, at a hub behind 256 kbit/s, slows nobody"""
    await pair.slow_down(256_000)
    viewer = await pair.hub.client("#", qos=0)
    await pair.await_crossing()
    return await film_beside(pair, viewer)


async def order_for_a_far_stream(pair: Glocals) -> None:
    """an order of QoS 2 that paho repeats through a cut reaches the local machine once, and then the stream of the home once"""
    await create_stream(pair, "orders", "orders.press")
    machine = await pair.site.client("orders/press", "local/alarm", qos=2)
    panels = [await pair.site.client(options=options) for options in REPEATERS]
    await pair.cut()
    orders = numbered(len(panels))
    for panel, order in zip(panels, orders, strict=True):
        panel.send("orders/press", order, qos=2)
        for alarm in numbered(20):
            panel.send("local/alarm", order + alarm)
    await until("paho has tried five times", lambda: all(panel.connections >= 5 for panel in panels))
    await pair.join()
    await eventually("answers", lambda: [len(panel.answers) for panel in panels], [21] * len(panels))
    await eventually("alarms", lambda: len(set(machine.payloads("local/"))), 20 * len(panels))
    expect(sorted(machine.payloads("orders/")) == orders, f"the machine has got {machine.payloads('orders/')}")
    async with pair.hub.broker.api() as home:
        stored = sorted(message.data for message in await home.read("orders"))
    expect(stored == orders, f"the stream has {stored}")


async def warnings_of_far_streams(pair: Glocals) -> None:
    """'stream create' and 'status' warn of a stream of the home for the devices of a site, until the site has one"""
    await pair.await_crossing()
    printed = await pair.hub.broker.as_agent("acme/app", "stream", "create", "orders")
    expect("warning: if MQTT devices at the site plant" in printed and "--at-sites --update" in printed, printed)
    await pair.await_crossing()
    site = pair.site.broker
    expect("devices of" not in await site.command("status"), "the site warns without a device")
    await (await pair.site.client()).publish("orders/press", b"1")
    status = await site.command("status")
    expect("devices of acme publish to orders.>" in status and "--at-sites --update" in status, status)

    for name in ("orders", "alarms"):
        await site.as_agent("acme/app", "stream", "create", name, "--site", "plant")
    expect("devices of" not in await site.command("status"), "the site still warns")
    printed = await pair.hub.broker.as_agent("acme/app", "stream", "create", "alarms")
    expect("warning" not in printed, printed)


async def refusal_before_five(pair: Glocals) -> None:
    """five messages behind a refused one of MQTT 3.1.1 are stored once"""
    await create_stream(pair, "readings", "plant.readings", max_msg_size=500)
    pair.shape(round_trip_seconds=0.08)
    devices = [await pair.site.client(options=options) for options in REPEATERS]
    sent = []
    for number, device in enumerate(devices):
        for payload in [bytes(1000), *numbered(5)]:
            sent.append(b"%d: %s" % (number, payload))
            device.send("plant/readings", sent[-1])
    await until("paho has tried five times", lambda: all(device.connections >= 5 for device in devices))
    require(not any(device.answers for device in devices), "a message behind the refused one is answered")
    async with pair.hub.broker.api() as home:
        config = (await home.info("readings"))["config"]
        await home.request("STREAM.UPDATE.readings", config | {"max_msg_size": -1})
        await eventually("answers", lambda: [len(device.answers) for device in devices], [6] * len(devices))
        stored = [message.data for message in await home.read("readings")]
    expect(sorted(stored) == sorted(sent), f"the stream has {len(stored)} messages instead of {len(sent)}")


async def member_that_hangs(pair: Pair) -> None:
    """a member of a shared subscription that hangs and then drops gives its jobs to the other"""
    hung = await pair.site.client("$share/crew/local/jobs/#", options=Options(acknowledges=False))
    other = await pair.site.client("$share/crew/local/jobs/#")
    jobs = numbered(200)
    await (await pair.site.client()).publish_all([("local/jobs/new", job) for job in jobs])
    await until("the member has jobs", lambda: hung.messages)
    await hung.vanish()
    await eventually("jobs of the other member", lambda: len(other.messages), len(jobs))
    expect(set(other.payloads()) == set(jobs), "a job has come twice")


async def shares_of_one_name(pair: Pair) -> None:
    """two shared subscriptions with one name and different filters each get all messages, at both brokers"""
    sensor = await pair.site.client()
    for end in (pair.site, pair.hub):
        members = [await end.client(f"$share/app/plant/{rest}") for rest in ("#", "+/alarm")]
        await pair.await_crossing()
        await sensor.publish_all([("plant/7/alarm", alarm) for alarm in numbered(100)])
        await eventually("alarms", lambda ones=members: [len(one.payloads("plant/7")) for one in ones], [100, 100])
        await asyncio.gather(*(member.leave() for member in members))


ALL = [
    slow_viewer,
    slow_viewer_at_the_hub,
    order_for_a_far_stream,
    warnings_of_far_streams,
    refusal_before_five,
    member_that_hangs,
    shares_of_one_name,
]
