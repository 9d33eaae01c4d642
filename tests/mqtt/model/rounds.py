"""The model test. Each round has one fault, random steps of the clients and some greed, and ends with a check of all promises.

A seed decides the steps and their order. It cannot decide their timing.
"""

import asyncio
import contextlib
import functools
import random
import time

import testbed
from greed import VERBS, Greedy
from oracle import Restore
from session import NEVER
from testbed import MIB, Plan
from workload import Workload, topic_of

EXPIRY_SECONDS = 1
# Brokers count the age of a message in whole seconds.
EXPIRY_MARGIN_SECONDS = 1.5
# Parts that can be left out, beside single faults and verbs.
PARTS = ("greed", "expiry", "roaming", "open-ids")


class Model:
    def __init__(self, fabric, seed, without):
        self.fabric, self.without = fabric, without
        self.chance = random.Random(seed)
        self.load = Workload(fabric, self.chance, "roaming" not in without)
        self.greedy = Greedy()
        self.verbs = [verb for verb in VERBS if not {"greed", verb.__name__} & without]

    async def work(self, steps=25):
        await self.load.work(steps)

    async def be_greedy(self, broker, count):
        """Runs some verbs, each beside steps of the other clients."""
        for verb in self.chance.sample(self.verbs, min(count, len(self.verbs))):
            await asyncio.gather(verb(self.greedy, broker), self.work(4))

    async def siege(self, broker):
        """The greedy name uses every verb, while the servers read nothing."""
        await self.work()
        for server in self.load.servers:
            server.slow_down()
        await self.be_greedy(broker, len(self.verbs))
        await self.work()

    @contextlib.asynccontextmanager
    async def expiring(self, server, device, allowed):
        """Sends a device orders that expire. The block ends when they have expired, and at most `allowed` may then ever arrive."""
        if "expiry" in self.without:
            yield
            return
        await self.load.flush([server])
        topic = topic_of(device, "down/0")
        orders = [server.publish(topic, qos, message_expiry=EXPIRY_SECONDS) for qos in (1, 2, 1, 2)]
        self.load.oracle.expired.append((orders, allowed))
        await self.load.flush([server])
        expired_at = time.monotonic() + EXPIRY_SECONDS + EXPIRY_MARGIN_SECONDS
        yield
        await asyncio.sleep(expired_at - time.monotonic())

    def expect_outage(self, store):
        for session in self.load.at(store):
            session.expects_outage = True


async def siege_home(model):
    await model.siege(model.fabric.hub)


async def siege_gate(model):
    await model.siege(model.fabric.gate)


async def siege_site(model):
    """The site is in a cut, in which orders for it expire."""
    load = model.load
    async with model.fabric.cut_off(model.fabric.plant), model.expiring(load.servers[0], load.narrow[1], 0):
        await model.siege(model.fabric.plant)


async def lapse(model):
    """Devices with a Receive Maximum of 1 answer only after their orders have expired. One of them is away meanwhile."""
    load = model.load
    await load.flush(load.narrow)
    for device in load.narrow:
        device.slow_down()
    async with model.expiring(load.servers[0], load.narrow[0], 1), model.expiring(load.servers[1], load.narrow[1], 1):
        leaving, other = model.chance.sample(load.narrow, 2)
        leaving.go()
        model.chance.choice([other.drop, other.move, other.come])()
    await model.work()


async def kill(model):
    """The home, the site or both die in a cut. The simulator's seeds have the other orders of cuts and kills."""
    fabric = model.fabric
    victims = model.chance.choice([[fabric.hub], [fabric.plant], [fabric.hub, fabric.plant]])
    async with fabric.cut_off(fabric.plant):
        await model.be_greedy(fabric.plant, 2)
        await model.work()
        for victim in victims:
            model.expect_outage(victim)
        await asyncio.gather(*(victim.kill() for victim in victims), model.work(5))
        await model.work()
        await asyncio.gather(*(victim.start() for victim in victims))
        await model.work()


async def restore(model, name):
    """The backup has open exchanges of QoS 2, whose packet ids new messages use after the restore."""
    load, store = model.load, getattr(model.fabric, name)
    device = load.narrow[model.fabric.stores.index(store)]
    has_open_ids = "open-ids" not in model.without

    def report():
        return [device.publish(topic_of(device, "up/0"), 2) for _ in range(4 * has_open_ids)]

    await model.work()
    await load.flush([device] if has_open_ids else None)
    if has_open_ids:
        device.slow_down()
    reports = report()
    await load.until("the reports are received", lambda: all(sent.acknowledged_at < NEVER for sent in reports))
    lost = Restore(store, load.settled_at, time.monotonic())
    load.oracle.restores.append(lost)
    put_back = await store.back_up(by_export=False)
    await load.flush([device])
    await model.work()

    model.expect_outage(store)
    await store.kill()
    for session in load.at(store):
        session.drop()
        session.forgotten = set(session.unreleased)
    lost.ended_at = time.monotonic()
    await model.work()
    # The store has the filters of its backup again. The clients do not know which these are.
    for session in load.at(store):
        for topic_filter in load.changing_filters(session):
            session.unsubscribe(topic_filter)
    await put_back(store)
    await load.flush([device])
    report()
    await model.work()


FAULTS = {
    "siege-home": siege_home,
    "siege-site": siege_site,
    "siege-gate": siege_gate,
    "lapse": lapse,
    "kill": kill,
    "restore-home": functools.partial(restore, name="hub"),
    "restore-site": functools.partial(restore, name="plant"),
}


def plan_of(seed, faults):
    """The queues may have 2 MiB, all retained values as much, and the sessions of a store 4 MiB of memory."""
    return Plan(
        brokers=("hub", "plant", "gate") if "siege-gate" in faults else ("hub", "plant"),
        stream_bytes=8 * MIB,
        tenant=f"memory_bytes = {8 * MIB}\nbytes_per_s = {4 * MIB}",
        # With an odd seed, a queue reaches its own limit before that of all queues.
        mqtt=f"backlog_bytes = {MIB}" if seed % 2 else "",
    )


async def model_test(seed, faults, without):
    """names within their shares lose nothing and are not refused, and sessions keep their promises"""
    faults = faults or random.Random(seed).sample(list(FAULTS), len(FAULTS))
    faults = [fault for fault in faults if fault not in without]
    async with testbed.running(plan_of(seed, faults), f"seed-{seed}") as fabric:
        model = Model(fabric, seed, without)
        with contextlib.closing(model.load):
            await model.load.start()
            for number, fault in enumerate(faults):
                try:
                    await one_round(model, fault)
                except Exception as error:
                    error.add_note(f"in the last of these rounds: {', '.join(faults[: number + 1])}")
                    error.add_note(f"restores: {model.load.oracle.restores}")
                    raise
    return f"seed {seed}, {len(faults)} rounds, {len(model.load.oracle.owed)} owed deliveries"


async def one_round(model, fault):
    if not fault.startswith("siege"):
        await model.be_greedy(model.chance.choice(model.fabric.stores), 1)
    await FAULTS[fault](model)
    await model.fabric.settle()
    await model.load.check()
    model.greedy.leave()
