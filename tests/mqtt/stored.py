"""Checks of a tenant whose sessions begin in memory, and are stored from some moment on."""

import asyncio

from brokers import files_of, same
from mesh import DIRECTORY, require, run, until
from packets import Message

IN_MEMORY = 'mqtt = { stored = false, session_expiry = "1 day" }'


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


async def store_sessions(fabric):
    plan = DIRECTORY / "fabric.toml"
    if IN_MEMORY in plan.read_text():
        plan.write_text(plan.read_text().replace(IN_MEMORY, "mqtt = { stored = true }"))
        await fabric.add_to_plan("")


async def await_stored(broker, count):
    async def has_them():
        return await broker.count("mqtt_stored_sessions", "late") == count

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


async def has_crossed(writer, witness):
    await writer.publish(Message("native/witness", b"", 1))
    await asyncio.sleep(0.05)
    return witness.messages


async def rights_in_queues(fabric):
    """a waiting message is not delivered after its publisher is revoked or denied, or its reader is denied"""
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
    same(await payloads(await resume(hub, "guarded", "late/reader"), 1), [b"open"], "the first message")


ALL = [switching_on, other_protocols, rights_in_queues]
