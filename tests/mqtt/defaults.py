"""Checks of the tenant `bare`, whose plan names no home, no site and no MQTT setting."""

from stored import has_crossed, kill_and_start, payloads, resume
from support.packets import Message
from support.polling import until
from support.verdicts import same

AGENT = "bare/app"
NUMBERS = [b"%d" % number for number in range(100)]


async def sleep_at(broker, client_id, topic_filter):
    device = await broker.device(4, client_id, AGENT, clean=False)
    await device.subscribe(topic_filter, 1)
    await device.leave()


async def await_filters(writer, broker):
    """Waits until the writer's store knows all earlier filters of another broker's store."""
    witness = await broker.device(4, agent=AGENT)
    await witness.subscribe("witness", 1)
    await until("the filters have crossed", lambda: has_crossed(writer, witness, "witness", retain=True))
    await witness.leave()


async def outage_of_the_hub(fabric):
    """readings and a retained value that a plain broker acknowledges while the hub is stopped arrive later"""
    hub, plant = fabric.brokers
    await sleep_at(hub, "server", "readings")
    sensor = await plant.device(4, agent=AGENT)
    await sensor.publish(Message("state", b"old", 1, retain=True))
    await await_filters(sensor, hub)
    await hub.stop()
    for number in NUMBERS:
        await sensor.publish(Message("readings", number, 1))
    await sensor.publish(Message("state", b"new", 1, retain=True))
    await sensor.publish(Message("readings", b"last", 1))
    await plant.kill()
    await plant.start()
    await hub.start()
    await fabric.settle()
    server = await resume(hub, "server", AGENT)
    same(await payloads(server, 101), [*NUMBERS, b"last"], "the readings")
    await server.subscribe("state", 1)
    same((await server.next()).payload, b"new", "the retained value")


async def sleeping_device(fabric):
    """a sleeping device at a plain broker gets 300 messages of 10 KiB after a kill of that broker"""
    plant = fabric.plant
    await sleep_at(plant, "valve", "commands")
    writer = await plant.device(4, agent=AGENT)
    commands = [(b"%d" % number).ljust(10 * 1024) for number in range(300)]
    for command in commands:
        await writer.publish(Message("commands", command, 1))
    await kill_and_start(fabric, plant)
    same(await payloads(await resume(plant, "valve", AGENT), 300), commands, "the commands")


async def sleeping_worker(fabric):
    """a sleeping member of a shared subscription gets the jobs from before and during a restart of its broker"""
    hub, plant = fabric.brokers
    await sleep_at(hub, "worker", "$share/crew/jobs/#")
    boss = await plant.device(4, agent=AGENT)
    await await_filters(boss, hub)
    for number in NUMBERS:
        if number == b"50":
            await hub.kill()
        await boss.publish(Message("jobs/a", number, 1))
    await hub.start()
    await fabric.settle()
    same(await payloads(await resume(hub, "worker", AGENT), 100), NUMBERS, "the jobs")


ALL = [outage_of_the_hub, sleeping_device, sleeping_worker]
