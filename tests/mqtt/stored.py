"""Checks of the queues of stored sessions."""

import asyncio

from support.commands import run
from support.directory import files_of
from support.packets import Message
from support.polling import until
from support.verdicts import require, same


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


async def other_protocols(fabric):
    """'glocal pub --ack' reaches absent sessions at both stores, although its broker is killed at once"""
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


async def header_of_a_job(fabric):
    """a publisher cannot hide its message from a stored session by marking it as a job of a shared subscription"""
    sleeper = await fabric.hub.device(4, "audit", "late/app", clean=False)
    await sleeper.subscribe("audited", 1)
    await sleeper.leave()
    for text, header in [("forged", "Glocal-Mqtt-Share=1"), ("plain", "Unit=bar")]:
        await fabric.hub.as_agent("late/app", "pub", "audited", text, "--class", "ctrl", "--ack", "--header", header)
    same(await payloads(await resume(fabric.hub, "audit"), 1), [b"forged"], "the first message")


async def has_crossed(writer, witness, topic="native/witness", retain=False):
    await writer.publish(Message(topic, b"", 1, retain=retain))
    await asyncio.sleep(0.05)
    return any(message.topic == topic for message in witness.messages)


async def rights_in_queues(fabric):
    """a waiting message outlasts its publisher's rule, but not a revocation or its reader's rule"""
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


ALL = [other_protocols, header_of_a_job, rights_in_queues]
