"""Checks of a tenant whose sessions begin in memory, and are stored from some moment on."""

import asyncio

from support.commands import run
from support.directory import DIRECTORY, files_of
from support.packets import Message
from support.polling import until
from support.verdicts import require, same

# Lines in the plan of the tenants `late` and `busy`.
IN_MEMORY = 'mqtt = { stored = false, session_expiry = "1 day" }'
BUSY_IN_MEMORY = 'mqtt = { stored = false, session_expiry = "2 days" }'


async def payloads(device, count):
    return [(await device.next()).payload for _ in range(count)]


async def resume(broker, client_id, agent="late/app"):
    device = await broker.device(4, client_id, agent, clean=False)
    require(device.connack.has_session, f"the session {client_id} is lost")
    return device


async def kill_and_start(fabric, broker):
    await broker.kill()
    await broker.start()
    await fabric.settle()


async def store_sessions(fabric, line=IN_MEMORY):
    plan = DIRECTORY / "fabric.toml"
    if line in plan.read_text():
        plan.write_text(plan.read_text().replace(line, "mqtt = { stored = true }"))
        await fabric.add_to_plan("")


async def await_stored(broker, count, tenant="late"):
    async def has_them():
        return await broker.count("mqtt_stored_sessions", tenant) == count

    await until(f"{broker.name} stores {count} sessions", has_them)


async def switching_on(fabric):
    """a store takes over parked and idle sessions, with a delivery that is unanswered, and then keeps their messages through a kill"""
    hub = fabric.hub
    devices = {name: await hub.device(4, name, "late/app", clean=False) for name in ("parked", "unanswered", "idle")}
    for name, device in devices.items():
        await device.subscribe(f"switch/{name}", 2)
    await devices["parked"].leave()
    devices["unanswered"].send = lambda _data: None
    writer = await hub.device(5, agent="late/app")
    await writer.publish(Message("switch/unanswered", b"before", 1))
    await devices["unanswered"].next()
    await devices["unanswered"].vanish()

    await store_sessions(fabric)
    await await_stored(hub, len(devices))
    await writer.publish(Message("switch/unanswered", b"after", 1))
    returned = await resume(hub, "unanswered")
    same(await payloads(returned, 2), [b"before", b"after"], "the messages from memory and from the store")
    await devices["idle"].vanish()
    for name in ("parked", "idle"):
        await writer.publish(Message(f"switch/{name}", b"after", 2))
    await kill_and_start(fabric, hub)
    for name in ("parked", "idle"):
        same(await payloads(await resume(hub, name), 1), [b"after"], f"the messages of the {name} session")


async def switching_under_traffic(fabric):
    """sessions at both stores get each message of QoS 2 once and in order, while one store after the other takes them over"""
    readers = [await broker.device(4, broker.domain, "busy/app", clean=False) for broker in fabric.brokers]
    writers = [await broker.device(5, agent="busy/app") for broker in fabric.brokers]
    for reader in readers:
        await reader.subscribe("busy/#", 2)
    for number, (writer, reader) in enumerate(zip(writers, reversed(readers), strict=True)):
        await until("the subscription has crossed", lambda writer=writer, reader=reader, number=number: has_crossed(writer, reader, f"busy/probe{number}"))
    sent = 0

    async def write_until(is_done):
        nonlocal sent
        while not is_done():
            # A retained message is marked at once, before any filter is known.
            answers = (one.publish(Message(f"busy/{number}", b"%d" % sent, 2, retain=True)) for number, one in enumerate(writers))
            same(await asyncio.gather(*answers), [0, 0], "the answers")
            sent += 1

    switch = asyncio.create_task(store_sessions(fabric, BUSY_IN_MEMORY))
    await write_until(switch.done)
    await switch
    stored = asyncio.gather(*(await_stored(broker, 1, "busy") for broker in fabric.brokers))
    await write_until(stored.done)
    await stored
    last = sent + 20
    await write_until(lambda: sent == last)
    for reader in readers:
        for number in range(len(writers)):

            def got(reader=reader, topic=f"busy/{number}"):
                return [int(message.payload) for message in reader.messages if message.topic == topic and not message.retain]

            await reader.until("the last message has come", lambda got=got: sent - 1 in got())
            same(got(), list(range(sent)), f"the messages of writer {number}")
    return f"{sent} messages of each writer"


async def other_protocols(fabric):
    """'glocal pub --ack' reaches absent sessions at both stores, although its broker is killed at once"""
    await store_sessions(fabric)
    for broker in fabric.brokers:
        sleeper = await broker.device(4, f"at-{broker.domain}", "late/app", clean=False)
        await sleeper.subscribe(f"native/{broker.domain}", 1)
        # This message follows the subscription to the other store.
        witness = await fabric.hub.device(4, agent="late/app")
        await witness.subscribe("native/witness", 1)
        await until("the hub knows the subscription", lambda sleeper=sleeper, witness=witness: has_crossed(sleeper, witness))
        await sleeper.leave()

    for subject, text in [("native.plant", "far"), ("native.home", "near")]:
        await fabric.hub.as_agent("late/app", "pub", subject, text, "--class", "ctrl", "--ack")
    await kill_and_start(fabric, fabric.hub)
    same(await payloads(await resume(fabric.hub, "at-home"), 1), [b"near"], "the messages at the hub")
    same(await payloads(await resume(fabric.plant, "at-plant"), 1), [b"far"], "the messages at the site")


async def has_crossed(writer, witness, topic="native/witness"):
    await writer.publish(Message(topic, b"", 1))
    await asyncio.sleep(0.05)
    return any(message.topic == topic for message in witness.messages)


async def rights_in_queues(fabric):
    """a waiting message outlasts its publisher's rule, but not a revocation or its reader's rule"""
    await store_sessions(fabric)
    hub = fabric.hub
    sleeper = await hub.device(4, "guarded", "late/reader", clean=False)
    await sleeper.subscribe("guarded/#", 1)
    await sleeper.leave()
    for agent, topic in [("thief", "stolen"), ("app", "unwritable"), ("app", "unreadable"), ("app", "open")]:
        writer = await hub.device(5, agent=f"late/{agent}")
        same(await writer.publish(Message(f"guarded/{topic}", topic.encode(), 1)), 0, "the answer")
    serial = (await run("openssl", "x509", "-noout", "-serial", "-in", files_of("late/thief")[1])).strip().split("=")[1]
    deny = '[[rule]]\ntenant = "late"\nagent = "{}"\neffect = "deny"\naccess = "{}"\nfilter = "guarded.{}"\n'.format
    revocation = f'[[revocation]]\ntenant = "late"\nregion = "site"\nserial = "{serial}"\n'
    await fabric.add_to_plan(revocation + deny("app", "write", "unwritable") + deny("reader", "read", "unreadable"))
    same(await payloads(await resume(hub, "guarded", "late/reader"), 2), [b"unwritable", b"open"], "the messages")


ALL = [switching_on, switching_under_traffic, other_protocols, rights_in_queues]
