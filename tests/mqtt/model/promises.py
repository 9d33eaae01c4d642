"""Cases in which a session could promise more than it keeps."""

import asyncio
import contextlib
import re

from greed import padded, publish_all
from session import Session
from support import packets
from support.commands import REPO, remove, run, running
from support.directory import files_of
from support.packets import PUBCOMP, PUBREC, PUBREL, Message
from support.polling import until
from support.verdicts import require, same
from testbed import LASTING, MIB, SERVER, Plan, case, numbered, payloads_before_mark, send_all

DEVICE = "acme/press-1"
ORDERS = "dev/press-1/orders"
READINGS = "dev/press-1/readings"
STATE = "dev/press-1/state"
OFFLINE = Message(STATE, b"offline", 1, retain=True)
ONLINE = Message(STATE, b"online", 1, retain=True)


async def await_value(store, topic, payload):
    reader = await store.device(5, agent=SERVER)
    await reader.subscribe(topic, 1)
    await reader.until(
        f"{topic} is {payload} at {store.name}", lambda: reader.messages and reader.messages[-1].payload == payload
    )
    await reader.leave()


@case(Plan(("hub", "plant")))
async def repeats_in_a_one_way_cut(fabric):
    """messages of 6 kB with QoS 2 reach a session at the hub once and in order, while their publishers reconnect in a one-way cut"""
    hub, plant = fabric.stores
    # A shared subscription takes live copies, so its broker must acknowledge each one.
    far = await plant.device(5, agent=SERVER)
    await far.subscribe_all(["dev/+/readings", "$share/far/dev/+/readings"], 2)
    await fabric.await_crossing(plant, hub)
    reader = Session(hub, SERVER, 5)
    writers = [Session(hub, f"acme/press-{number}", 4 + number % 2) for number in range(1, 6)]
    sessions = [reader, *writers]
    try:
        reader.subscribe("dev/+/readings", 2)
        for session in sessions:
            session.come()
        await until("all are connected", lambda: all(session.is_idle() for session in sessions))
        plant.link.up.is_cut = True
        for _ in range(13):
            for number, writer in enumerate(writers, 1):
                for _ in range(8):
                    writer.publish(f"dev/press-{number}/readings", 2, size=6_000)
            await asyncio.sleep(0.3)
            for writer in writers:
                writer.drop()
        plant.link.up.is_cut = False
        await until("all have their answers", lambda: all(session.is_idle() for session in sessions))
        mark = reader.publish("dev/app/readings", 2).message
        await until("the last message has come", lambda: mark in reader.received)
    finally:
        for session in sessions:
            session.close()
    for writer in writers:
        got = [int(one.payload.split()[1]) for one in reader.received if one.topic == writer.sent[0].message.topic]
        same(writer.complaints, [], "the refusals")
        same(got, [sent.number for sent in writer.sent], f"the messages of {writer.name}")


@case(Plan())
async def restore_before_release(fabric):
    """after a restore to between PUBREC and PUBREL, only an equal message with DUP is a repeat"""
    hub = fabric.hub
    await hub.sleeper("main", SERVER, READINGS, 2)

    async def send(device, packet_id, payload, is_repeat=False):
        device.send(packets.publish(5, Message(READINGS, payload, 2), packet_id, is_repeat))
        same((await device.answer(PUBREC, packet_id)).codes, (0,), f"the answer to {payload}")

    async def release(device, packet_id):
        device.send(packets.answer(PUBREL, packet_id))
        await device.answer(PUBCOMP, packet_id)

    old = {1: b"first", 2: b"second", 3: b"third", 4: b"fourth".center(2_000)}
    device = await hub.device(5, "main", DEVICE, **LASTING)
    for packet_id, payload in old.items():
        await send(device, packet_id, payload)
    restore = await hub.back_up(by_export=False)
    for packet_id in (1, 2, 4):
        await release(device, packet_id)
    await restore(hub)

    device = await hub.resume("main", DEVICE)
    await send(device, 3, old[3], is_repeat=True)
    # A new message may equal the old one. One with DUP may differ from it only in its middle.
    new = [(1, old[1], False), (2, b"new", False), (4, b"FOURTH".center(2_000), True)]
    for packet_id, payload, is_repeat in new:
        await send(device, packet_id, payload, is_repeat)
        await release(device, packet_id)
    payloads = await payloads_before_mark(await hub.resume("main", SERVER), hub, READINGS)
    wanted = [*old.values(), *(payload for _, payload, _ in new)]
    same([payload.strip() for payload in payloads], [payload.strip() for payload in wanted], "the readings")


@case(Plan(("hub", "plant", "mill")))
async def filter_after_the_backup(fabric):
    """20 messages from one site reach a session at another, although the restored home has never heard of its filter"""
    hub, plant, mill = fabric.stores
    await fabric.await_crossing(plant, mill)
    restore = await hub.back_up(by_export=False)
    await plant.sleeper("main", DEVICE, ORDERS)
    await fabric.await_crossing(plant, mill)
    await hub.kill()
    await send_all(await mill.device(5, agent=SERVER), ORDERS, numbered(20))
    # The orders reach the home before the filter can.
    plant.link.is_cut = True
    await restore(hub)

    async def has_passed_on():
        return await mill.count("mqtt_peer_connected") and not await mill.count("mqtt_peer_lag")

    await until("the home has the orders", has_passed_on)
    plant.link.is_cut = False
    await fabric.settle()
    await fabric.await_crossing(plant, mill)
    same(await payloads_before_mark(await plant.resume("main", DEVICE), mill, ORDERS), numbered(20), "the orders")


@case(Plan())
async def owed_retained_values(fabric):
    """a session that has got five of 900 retained values gets the others after a restart"""
    hub = fabric.hub
    topics = {f"{STATE}/{number}" for number in range(900)}
    values = [Message(topic, padded(1_000), 1, retain=True) for topic in sorted(topics)]
    same(set(await publish_all(await hub.device(5, agent=DEVICE), values)), {0}, "the answers")
    reader = await hub.device(5, "main", SERVER, clean=False, properties=LASTING["properties"] | {"receive_maximum": 5})
    reader.acknowledges = False
    await reader.subscribe(f"{STATE}/#", 1)
    await reader.until("five values have come", lambda: len(reader.messages) == 5)
    await reader.vanish()
    await fabric.restart(hub)
    reader = await hub.resume("main", SERVER)
    await reader.until("all values have come", lambda: {message.topic for message in reader.messages} == topics)


@contextlib.asynccontextmanager
async def small_disk():
    """Yields a file system of 64 MiB. It is mounted in the namespace of a child process, and ends with it."""
    script = "mount -t tmpfs -o size=64m,mode=700 none /tmp && cd /tmp && echo && exec cat"
    pipe = asyncio.subprocess.PIPE
    async with running("unshare", "-Urm", "sh", "-c", script, stdin=pipe, stdout=pipe) as holder:
        require(await holder.stdout.readline(), "this case needs user namespaces: unshare -Urm")
        yield f"/proc/{holder.pid}/cwd"


@case(Plan())
async def will_on_a_full_disk(fabric):
    """the retained will of a device that drops while the disk is full takes effect when the disk has room"""
    hub = fabric.hub
    async with small_disk() as disk:
        await hub.kill()
        remove(hub.state)
        hub.state.symlink_to(disk)
        await fabric.restart(hub)
        device = await hub.device(5, "main", DEVICE, will=OFFLINE, **LASTING)
        same(await device.publish(ONLINE), 0, "the answer")
        other = await hub.device(5, agent=SERVER)
        ballast = hub.state / "ballast"
        with contextlib.suppress(OSError), ballast.open("wb", buffering=0) as file:
            while file.write(bytes(MIB)):
                pass

        async def is_refused():
            return await other.publish(Message("probe", b"probe", 1, retain=True)) and await hub.count(
                "stream_disk_full"
            )

        await until("the store has noticed the full disk", is_refused)
        await device.vanish()
        # This refusal follows that of the will.
        await until("the disk is still full", is_refused)
        ballast.unlink()
        await await_value(hub, STATE, OFFLINE.payload)


@case(Plan(("hub", "plant")))
async def move_out_of_a_cut(fabric):
    """a device that drops at a site in a cut, and connects at the home, is online at both after the cut"""
    hub, plant = fabric.stores
    # Without a subscriber at the home, the will would replace the site's `online` before it leaves.
    for store in fabric.stores:
        await store.sleeper(store.domain, SERVER, STATE)
    await fabric.await_crossing(hub, plant)
    async with fabric.cut_off(plant):
        old = await plant.device(5, "main", DEVICE, will=OFFLINE, **LASTING)
        same(await old.publish(ONLINE), 0, "the answer of the site")
        await old.vanish()
        await await_value(plant, STATE, OFFLINE.payload)
        # The stores compare the ages of two connections, which lack the time on the link.
        await asyncio.sleep(3)
        new = await hub.device(5, "main", DEVICE, will=OFFLINE, **LASTING)
        same(await new.publish(ONLINE), 0, "the answer of the home")
    await fabric.await_crossing(plant, hub)
    for store in fabric.stores:
        await await_value(store, STATE, ONLINE.payload)


@case(Plan(("hub", "gate")))
async def move_from_a_distant_broker(fabric):
    """a device that moves to the home from a broker without a store, 0.6 s away, stays online"""
    hub, gate = fabric.brokers
    gate.link.round_trip_seconds = 1.2
    # Its bridge has measured a fast link.
    await fabric.restart(gate)
    watcher = await hub.device(5, agent=SERVER)
    await watcher.subscribe(STATE, 1)
    await fabric.await_crossing(gate, hub)
    for _ in range(3):
        watcher.messages.clear()
        old = await gate.device(5, "main", DEVICE, will=OFFLINE)
        same(await old.publish(Message(STATE, b"far", 1, retain=True)), 0, "the answer of the distant broker")
        new = await hub.device(5, "main", DEVICE, will=OFFLINE)
        same(await new.publish(ONLINE), 0, "the answer of the home")
        # At the first move, the home may not know the old session yet, and so has not ended it.
        old.abort()
        await watcher.until("the will has come", lambda: OFFLINE.payload in [one.payload for one in watcher.messages])
        await await_value(hub, STATE, ONLINE.payload)
        await new.leave()


@case(Plan(("hub", "gate")))
async def wills_without_a_store(fabric):
    """behind 1 Mbit/s, a will follows its connection's large birth with QoS 0, and precedes the next connection's greeting"""
    hub, gate = fabric.brokers
    gate.link.bits_per_second, gate.link.round_trip_seconds = 1_000_000, 0.08
    # Its bridge has measured a fast link.
    await fabric.restart(gate)
    watcher = await hub.device(5, agent=SERVER)
    await watcher.subscribe(STATE, 1)
    await fabric.await_crossing(gate, hub)

    async def next_two():
        return [(await watcher.next()).payload.strip() for _ in range(2)]

    orders = []
    for qos, size in [(0, 60_000), (1, 60_000), (0, 120_000), (1, 120_000), (2, 120_000)]:
        device = await gate.device(5, "main", DEVICE, will=Message(STATE, b"death", qos))
        await device.publish(Message(STATE, b"birth".ljust(size)))
        await device.vanish()
        orders.append(await next_two())
    for _ in range(5):
        await gate.device(5, "main", DEVICE, will=Message(STATE, b"death".ljust(20_000), 1))
        device = await gate.device(5, "main", DEVICE)
        await device.publish(Message(STATE, b"online"))
        orders.append(await next_two())
        await device.leave()
    same(orders, [[b"birth", b"death"]] * 5 + [[b"death", b"online"]] * 5, "the orders of arrival")


@case(Plan(("hub", "gate"), more_agents=("thief",)))
async def revoked_by_serial(fabric):
    """the waiting orders of a certificate that is revoked by its serial number are dropped, wherever they have entered"""
    hub, gate = fabric.brokers
    await hub.sleeper("main", DEVICE, ORDERS)
    await fabric.await_crossing(gate, hub)
    for broker in fabric.brokers:
        for agent in ("acme/thief", SERVER):
            await send_all(await broker.device(5, agent=agent), ORDERS, [f"{agent} at {broker.name}".encode()])

    async def has_all():
        return await hub.count("mqtt_backlog_messages") == 4

    await until("all orders wait", has_all)
    serial = (await run("openssl", "x509", "-noout", "-serial", "-in", files_of("acme/thief")[1])).strip().split("=")[1]
    await fabric.add_to_plan(f'[[revocation]]\ntenant = "acme"\nregion = "site"\nserial = "{serial}"\n')
    wanted = [f"{SERVER} at {broker.name}".encode() for broker in fabric.brokers]
    same(await payloads_before_mark(await hub.resume("main", DEVICE), hub, ORDERS), wanted, "the orders")


@case(Plan())
async def no_alert_for_qos_0(fabric):
    """messages with QoS 0 for an absent session cause no drop that GlocalAcknowledgedMessagesDropped counts"""
    hub = fabric.hub
    await hub.sleeper("main", DEVICE, ORDERS)
    server = await hub.device(5, agent=SERVER)
    for retain in (False, True):
        await server.publish(Message(ORDERS, b"plain", 0, retain))
    await await_value(hub, ORDERS, b"plain")
    await send_all(server, ORDERS, [b"last"])

    rule = (REPO / "run/package/monitoring/alerts.yml").read_text().split("alert: GlocalAcknowledgedMessagesDropped")[1]
    metric, selector = re.search(r"glocal_(\w+)\{(.*?)\}", rule).groups()

    def is_selected(series):
        labels = dict(re.findall(r'(\w+)="(.*?)"', series))
        matchers = re.findall(r'(\w+)(=~|!~|!=|=)"(.*?)"', selector)
        return all(bool(re.fullmatch(pattern, labels.get(name, ""))) != ("!" in how) for name, how, pattern in matchers)

    counted = [series for series, count in (await hub.metrics(metric)).items() if count and is_selected(series)]
    same(counted, [], "the drops that fire the alert")


ALL = [
    repeats_in_a_one_way_cut,
    restore_before_release,
    filter_after_the_backup,
    owed_retained_values,
    will_on_a_full_disk,
    move_out_of_a_cut,
    move_from_a_distant_broker,
    wills_without_a_store,
    revoked_by_serial,
    no_alert_for_qos_0,
]
