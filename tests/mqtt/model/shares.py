"""Cases in which one client tries to use up what its tenant's clients share, and cases of large honest fleets."""

import asyncio
import base64
import json
import time

from greed import RETAINED, TOPIC, Greedy, padded, publish_all, request
from support.packets import Message
from support.polling import until
from support.verdicts import require, same
from testbed import GREEDY, KIB, LASTING, MIB, SERVER, Plan, case, numbered, payloads_before_mark, send_all

NEIGHBOUR = "acme/press-1"
ORDERS = "dev/press-1/orders"
READINGS = "dev/press-1/readings"
GATEWAY_IDS = 1_000
SLEEPERS = [f"sleeper-{number}" for number in range(10_000)]
# Number of devices that connect at a time.
AT_ONCE = 50


async def fill_retained(device, stem, size):
    """Retains values until one is refused. Returns their topics."""
    topics = []
    while await device.publish(Message(topic := f"{stem}/{len(topics)}", padded(size), 1, retain=True)) == 0:
        topics.append(topic)
    return topics


async def require_stream_stores(store):
    async with store.api() as api:
        await api.create("log", subjects=["dev.*.log"])
    await send_all(await store.device(5, agent=NEIGHBOUR), "dev/press-1/log", numbered(5, 500_000))


async def for_each(function, items):
    for start in range(0, len(items), AT_ONCE):
        await asyncio.gather(*map(function, items[start : start + AT_ONCE]))


@case(Plan(stream_bytes=32 * MIB))
async def hoarded_deliveries(fabric):
    """40 client ids of one name leave 1 MB unacknowledged each; another device gets its 20 orders, and streams store"""
    hub = fabric.hub
    await hub.sleeper("main", NEIGHBOUR, ORDERS)
    await Greedy().hoard(hub, 40, 1_000_000)
    await send_all(await hub.device(5, agent=SERVER), ORDERS, numbered(20, 50_000))
    orders = await payloads_before_mark(await hub.resume("main", NEIGHBOUR), hub, ORDERS)
    same([order.strip() for order in orders], numbered(20), "the orders")
    await require_stream_stores(hub)


@case(Plan(("hub", "plant"), stream_bytes=16 * MIB))
async def deletions_in_a_cut(fabric):
    """600 empty retained messages with 30 kB of properties at a site in a cut displace none of another device's 20 readings"""
    hub, plant = fabric.stores
    await hub.sleeper("main", SERVER, READINGS)
    await fabric.await_crossing(hub, plant)
    async with fabric.cut_off(plant):
        device = await plant.device(5, agent=NEIGHBOUR)
        await send_all(device, READINGS, numbered(20)[:10])
        await Greedy().delete(plant, 600)
        await send_all(device, READINGS, numbered(20)[10:])
    same(await payloads_before_mark(await hub.resume("main", SERVER), plant, READINGS), numbered(20), "the readings")


@case(Plan(("hub", "plant", "gate"), stream_bytes=16 * MIB))
async def retained_by_other_protocols(fabric):
    """a device's retained values have one limit in NATS, HTTP and the native protocol, at each kind of broker"""
    greedy = Greedy()
    for broker in fabric.brokers:
        await greedy.retain_by_nats(broker, [100_000] * 60)
        await greedy.retain_by_others(broker)
    for store in fabric.stores:
        async with store.api() as api:
            streams = (await api.request("STREAM.LIST"))["streams"] or []
        size = sum(stream["state"]["bytes"] for stream in streams)
        # The home cannot refuse the values that a site has acknowledged, so they may exceed the share of 2 MiB.
        limit = (3 if store is fabric.hub else 2) * MIB
        require(size <= limit, f"the device has {size} bytes at {store.name}, and its limit is {limit}")
        device = await store.device(5, agent=NEIGHBOUR)
        same(await device.publish(Message("dev/press-1/state", padded(500_000), 1, retain=True)), 0, "a neighbour gets")


@case(Plan(tenant=f"memory_bytes = {16 * MIB}"))
async def many_filters(fabric):
    """one session with all the filters that it gets leaves room for the sessions of others, also after a restart"""
    hub = fabric.hub
    await Greedy().filters(hub, sizes=(256, 0))
    for name in ("press-1", "press-2"):
        topic = f"dev/{name}/orders"
        for number in range(10):
            await hub.sleeper(f"id{number}", f"acme/{name}", f"{topic}/{number}")
        await fabric.restart(hub)
        await send_all(await hub.device(5, agent=SERVER), f"{topic}/9", [b"order"])
        same((await (await hub.resume("id9", f"acme/{name}")).next()).payload, b"order", "the order")


@case(Plan(tenant=f"memory_bytes = {8 * MIB}"))
async def open_connections(fabric):
    """one name with all the connections that it gets leaves room for those of others"""
    greedy = Greedy()
    for number in range(200):
        async with greedy.connected(fabric.hub, f"idle{number}") as device:
            greedy.lingering.append(device)
    for number in range(1, 6):
        device = await fabric.hub.device(5, "main", f"acme/press-{number}", **LASTING)
        same(await device.subscribe(f"dev/press-{number}/orders", 1), 1, "the answer to a neighbour's filter")


@case(Plan(tenant=f"bytes_per_s = {100 * KIB}"))
async def subscribing_again(fabric):
    """a device that subscribes to its retained value of 500 kB again and again gets it at the tenant's rate"""
    size, count = 500_000, 4
    device = await fabric.hub.device(5, "main", GREEDY, **LASTING)
    same(await device.publish(Message(f"{TOPIC}/value", padded(size), 1, retain=True)), 0, "the answer")
    began = time.monotonic()
    for _ in range(count):
        await device.subscribe(f"{TOPIC}/value", 1)
        await device.next()
    # A busy machine only lowers the rate. The burst pays for one value, and the last one is not paid for yet.
    rate = (count - 2) * size / (time.monotonic() - began)
    require(rate <= 100 * KIB, f"the device gets at least {rate / KIB:.0f} KiB/s")


@case(Plan(("hub", "plant", "mill"), variables=("GLOCAL_MEMORY_BYTES=256MiB",), is_audited=False))
async def past_filters(fabric):
    """18,000 reply topics of past clean sessions at each of two sites give way to new filters, also after a restart of the home"""
    hub, plant, mill = fabric.stores
    greedy = Greedy()
    for site in (plant, mill):
        await greedy.churn(site, sessions=36, filters=500, size=256)
        await fabric.await_crossing(site, hub)
    for name in ("press-1", "press-2"):
        for store in (hub, plant):
            topics = [f"dev/{name}/{store.domain}/{number}".ljust(300, "x") for number in range(5)]
            for number, topic in enumerate(topics):
                await store.sleeper(f"{store.domain}{number}", f"acme/{name}", topic)
            await fabric.await_crossing(store, hub)
            await send_all(await hub.device(5, agent=SERVER), topics[-1], [b"order"])
            device = await store.resume(f"{store.domain}4", f"acme/{name}")
            same((await device.next()).payload, b"order", f"the order at {store.name}")
        await fabric.restart(hub)


@case(Plan(mqtt=f"backlog_bytes = {MIB}"))
async def flood_of_a_server(fabric):
    """a flood of a topic that an absent server reads displaces only its own messages, which are counted"""
    hub = fabric.hub
    await hub.sleeper("main", SERVER, "dev/#")
    await send_all(await hub.device(5, agent=NEIGHBOUR), READINGS, numbered(20))
    await Greedy().flood(hub, 300, 10_000)
    payloads = await payloads_before_mark(await hub.resume("main", SERVER), hub, READINGS)
    flood = payloads.count(padded(10_000))
    same([payload for payload in payloads if payload != padded(10_000)], numbered(20), "the readings")
    same((await hub.drops()).get("parked-full"), 300 - flood, "the counted drops")


@case(Plan(stream_bytes=16 * MIB, mqtt="retained_agent_percent = 25"))
async def replaced_values(fabric):
    """a retained value that another client replaces or deletes is credited to its old writer"""
    device, server = [await fabric.hub.device(5, agent=agent) for agent in (NEIGHBOUR, SERVER)]
    theirs = await fill_retained(device, "dev/press-1/first", 100_000)
    await fill_retained(server, "office/first", 100_000)
    for number, topic in enumerate(theirs):
        same(await server.publish(Message(topic, b"small" * (number % 2), 1, retain=True)), 0, "the answer")
    same(await fill_retained(server, "office/second", 100_000), [], "further values of the new writer")
    same(
        len(await fill_retained(device, "dev/press-1/again", 100_000)), len(theirs), "further values of the old writer"
    )


@case(Plan())
async def rollup_behind_a_mapping(fabric):
    """a device cannot roll up the subject to which a stream maps its own one and those of others"""
    hub = fabric.hub
    async with hub.api() as api, hub.nats(GREEDY) as connection:
        mapping = {"src": "dev.*.log", "dest": "joined"}
        await api.create("log", subjects=["dev.*.log"], subject_transform=mapping, allow_rollup_hdrs=True)
        await send_all(await hub.device(5, agent=NEIGHBOUR), "dev/press-1/log", numbered(3))
        await until("the device may store", lambda: request(connection, "dev.press-9.log", b"plain", None))
        answer = await until("an answer", lambda: request(connection, "dev.press-9.log", b"", {"Nats-Rollup": "sub"}))
        same([message.data for message in await api.read("log")][:3], numbered(3), "the stream begins with")
        require("error" in json.loads(answer.data), f"the answer is {answer.data}")


@case(Plan(stream_bytes=16 * MIB, mqtt="retained_agent_percent = 25"))
async def forged_writer(fabric):
    """a device cannot charge its retained values to a neighbour with the neighbour's header"""
    hub = fabric.hub
    device = await hub.device(5, agent=NEIGHBOUR)
    await publish_all(device, [Message("dev/press-1/state", b"on", 1, retain=True)])
    async with hub.nats(GREEDY) as connection, hub.api() as api:
        stored = await api.request("STREAM.MSG.GET.MQTT_retained", {"last_by_subj": "$MQTT.retained.dev.press-1.state"})
        lines = base64.b64decode(stored["message"]["hdrs"]).decode().splitlines()
        headers = dict(line.split(": ", 1) for line in lines if line.startswith("Glocal-"))
        for number in range(12):
            await request(connection, f"{RETAINED}.{number}", padded(100_000), headers)
    await fabric.restart(hub)
    same(len(await fill_retained(await hub.device(5, agent=NEIGHBOUR), "dev/press-1/v", 100_000)), 10, "its values")


# One name gets an eighth of this memory, and each of these sessions takes 2.4 kB.
@case(Plan(more_agents=("gateway",), tenant=f"memory_bytes = {20 * MIB}", is_audited=False))
async def gateway(fabric):
    """a gateway with one certificate has 1,000 sessions, and each gets its own order and a common one after a restart"""
    hub = fabric.hub
    names = [f"meter-{number}" for number in range(GATEWAY_IDS)]

    async def enrol(name):
        device = await hub.device(5, name, "acme/gateway", **LASTING)
        same(await device.subscribe_all([f"orders/{name}", "orders/all"], 1), (1, 1), f"the answers to {name}")
        same(await device.publish(Message(f"state/{name}", b"asleep", 1, retain=True)), 0, f"the answer to {name}")
        await device.leave()

    async def wake(name):
        device = await hub.resume(name, "acme/gateway")
        same([(await device.next()).payload for _ in range(2)], [name.encode(), b"all"], f"{name} gets")
        await device.leave()

    await for_each(enrol, names)
    server = await hub.device(5, agent=SERVER)
    orders = [Message(f"orders/{name}", name.encode(), 1) for name in [*names, "all"]]
    same(set(await publish_all(server, orders)), {0}, "the answers to the orders")
    await fabric.restart(hub)
    await for_each(wake, names)


@case(Plan(more_agents=tuple(SLEEPERS), is_audited=False))
async def sleeping_fleet(fabric):
    """an order of 10 kB reaches 10,000 sleeping devices with their own certificates, although the broker is killed at once"""
    hub = fabric.hub
    order = numbered(1, 10_000)

    async def wake(name):
        device = await hub.resume("main", f"acme/{name}")
        same([(await device.next()).payload], order, f"{name} gets")
        await device.leave()

    await for_each(lambda name: hub.sleeper("main", f"acme/{name}", "orders/all"), SLEEPERS)
    await send_all(await hub.device(5, agent=SERVER), "orders/all", order)
    await fabric.restart(hub)
    await for_each(wake, SLEEPERS)


ALL = [
    hoarded_deliveries,
    deletions_in_a_cut,
    retained_by_other_protocols,
    many_filters,
    open_connections,
    subscribing_again,
    past_filters,
    flood_of_a_server,
    replaced_values,
    rollup_behind_a_mapping,
    forged_writer,
    gateway,
    sleeping_fleet,
]
