"""Steady publishers at the sites, and the checks of what the home and the mirrors have.

Each site has a log and a work queue, and the home has a stream that collects each. A publisher sends numbered messages, each once and
without an id, so a number that the home has twice is the mesh's fault. The home's streams have the sites' subjects, too: a publish that
went to the wrong store would be answered.
"""

import asyncio
import collections
import contextlib
import dataclasses
import itertools
import json

from support.api import OUTAGES, REQUEST_SECONDS, UNAVAILABLE, Api, origin, seq_of
from support.broker import connect
from support.polling import until
from support.verdicts import Violation, require

LOG, QUEUE, BUCKET = "readings", "jobs", "KV_config"
QUOTA_FULL = 10002
PUBLISH_SECONDS = 0.08
# Some messages are larger than a batch of a copy.
LARGE_EVERY, LARGE_BYTES = 150, 70_000
BUCKET_CONFIG = {"max_msgs_per_subject": 3, "discard": "new", "allow_rollup_hdrs": True, "deny_delete": True}
KEY_CHANGES = [None, None, None, {"KV-Operation": "DEL"}, {"KV-Operation": "PURGE", "Nats-Rollup": "sub"}]


class Publisher:
    """Publishes to one stream of one site."""

    def __init__(self, api, stream):
        self.api = api
        self.stream = stream
        self.subject = f"{stream}.{api.domain}"
        # Held during a publish, and by whoever needs a pause.
        self.turn = asyncio.Lock()
        self.sent = 0
        # Sequence at the site by number, of the answered publishes; the highest such number; and the refused numbers.
        self.confirmed = {}
        self.newest = 0
        self.refused = set()
        self.may_be_full = False
        # Confirmed numbers that need not reach the home: a restore of the site has undone them, or the source has counted them.
        self.excused = set()
        # Numbers at the home, and the highest of them.
        self.arrived = set()
        self.highest = 0
        self.repeats = 0
        # The source's counters after the last round.
        self.counters = {"missed": 0, "restarts": 0}

    async def run(self):
        while True:
            async with self.turn:
                await self.publish()
            await asyncio.sleep(PUBLISH_SECONDS)

    async def publish(self):
        self.sent += 1
        number = self.sent
        try:
            reply = await self.api.connection.request(self.subject, payload_of(number), REQUEST_SECONDS)
        except OUTAGES:
            return
        answer = json.loads(reply.data)
        if "error" in answer:
            code = answer["error"].get("err_code")
            require(code == UNAVAILABLE or (code == QUOTA_FULL and self.may_be_full), f"{self.subject} got {answer}")
            self.refused.add(number)
            return
        require(answer.get("domain") == self.api.domain, f"{self.subject} was stored elsewhere: {answer}")
        self.confirmed[number] = answer["seq"]
        self.newest = number

    async def progress(self, count=1):
        """Waits until so many further publishes are confirmed. Returns the number of the last."""
        for _ in range(count):
            sent = self.sent
            await until(f"{self.subject} is stored", lambda sent=sent: self.newest > sent)
        return self.newest

    def note(self, message):
        """Checks the next message of this publisher at the home."""
        number = int(message.data.split()[0])
        name = f"{self.subject} {number}"
        require(message.data == payload_of(number), f"{name} has changed")
        require("Nats-Stream-Source" in message.headers, f"{name} is at the home, but is no copy")
        require(number not in self.refused, f"{name} was refused, and is at the home")
        if number in self.arrived:
            self.repeats += 1
            return
        require(number > self.highest, f"{name} is at the home after {self.highest}")
        self.arrived.add(number)
        self.highest = number

    def gaps(self):
        return {number for number in self.confirmed if number < self.highest} - self.arrived - self.excused


def payload_of(number):
    return (b"%d " % number).ljust(LARGE_BYTES if number % LARGE_EVERY == 0 else 200, b".")


@dataclasses.dataclass
class Allowance:
    """The effects that a round's restore may have, by publisher. Other rounds allow nothing."""

    may_repeat: tuple = ()
    must_restart: tuple = ()
    must_miss: tuple = ()


class Load:
    def __init__(self, fabric, chance):
        self.fabric = fabric
        self.chance = chance
        self.publishers = []
        self.tasks = []
        # Messages that were read at the home, by stream.
        self.logs = {LOG: [], QUEUE: []}
        self.revisions = itertools.count(1)
        self.totals = collections.Counter()

    async def start(self):
        self.home = Api(await connect(self.fabric.hubs), "home")
        self.sites = {site: Api(await connect([site]), site.domain) for site in self.fabric.sites}
        await self.home.create(BUCKET, subjects=["$KV.config.>"], **BUCKET_CONFIG)
        for api in self.sites.values():
            await api.create(LOG, subjects=[f"{LOG}.>"])
            await api.create(QUEUE, subjects=[f"{QUEUE}.>"], retention="workqueue")
            await api.create(BUCKET, mirror=origin(BUCKET, "home"), **BUCKET_CONFIG)
            self.publishers += [Publisher(api, LOG), Publisher(api, QUEUE)]
        await self.home.create(LOG, subjects=[f"{LOG}.>"], sources=[origin(LOG, "*")])
        sources = [origin(QUEUE, site.domain) for site in self.sites]
        await self.home.create(QUEUE, subjects=[f"{QUEUE}.>"], sources=sources)
        self.tasks = [asyncio.create_task(publisher.run()) for publisher in self.publishers]

    def at(self, site):
        """Returns the publishers of a site: that of the log, and that of the queue."""
        return tuple(publisher for publisher in self.publishers if publisher.api is self.sites[site])

    async def progress(self, publishers, count=1):
        return await asyncio.gather(*(publisher.progress(count) for publisher in publishers))

    @contextlib.asynccontextmanager
    async def paused(self, publishers):
        async with contextlib.AsyncExitStack() as stack:
            for publisher in publishers:
                await stack.enter_async_context(publisher.turn)
            yield

    async def guarded(self, work):
        """Awaits work, unless a publisher finds a violation first."""
        task = asyncio.ensure_future(work)
        done, _ = await asyncio.wait([task, *self.tasks], return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result()

    # ── The home

    async def read_home(self):
        for stream, log in self.logs.items():
            for message in await self.home.read(stream, seq_of(log[-1]) + 1 if log else 1):
                log.append(message)
                self.publisher_of(message).note(message)

    def publisher_of(self, message):
        return next(one for one in self.publishers if one.subject == message.headers["Nats-Subject"])

    def rewind(self, lengths):
        """Forgets the messages that were read after the logs had these lengths."""
        for publisher in self.publishers:
            publisher.arrived.clear()
            publisher.highest = 0
        for stream, log in self.logs.items():
            del log[lengths[stream] :]
            for message in log:
                self.publisher_of(message).note(message)
        for publisher in self.publishers:
            publisher.repeats = 0

    async def source_of(self, publisher):
        sources = (await self.home.info(publisher.stream))["sources"]
        return next(source for source in sources if source["site"] == publisher.api.domain)

    async def await_state(self, publishers, state):
        for publisher in publishers:

            async def has_state(publisher=publisher):
                return (await self.source_of(publisher))["state"] == state

            await until(f"the source of {publisher.subject} is {state}", has_state)

    async def catch_up(self, publishers):
        """Waits until the home has a new message of each publisher, and the queues have deleted it."""
        marks = dict(zip(publishers, await self.progress(publishers), strict=True))

        async def has_all():
            await self.read_home()
            return all(publisher.highest >= number for publisher, number in marks.items())

        try:
            await until("the home has caught up", has_all)
        except Violation as violation:
            sources = {one.subject: (one.highest, marks[one], await self.source_of(one)) for one in publishers}
            raise Violation(f"{violation}: {sources}") from None
        for publisher in (one for one in publishers if one.stream == QUEUE):

            async def is_deleted(one=publisher):
                return (await one.api.info(QUEUE))["state"]["first_seq"] > one.confirmed[marks[one]]

            await until(f"the queue has deleted what was copied of {publisher.subject}", is_deleted)

    async def check_round(self, allowance):
        await self.catch_up(self.publishers)
        for publisher in self.publishers:
            self.check_source(publisher, await self.source_of(publisher), allowance)
        await self.check_mirrors()

    def check_source(self, publisher, source, allowance):
        name = publisher.subject
        counters = {key: source.get(key, 0) for key in publisher.counters}
        missed, restarts = (counters[key] - publisher.counters[key] for key in ("missed", "restarts"))
        gaps = publisher.gaps()
        if publisher in allowance.must_miss:
            require(0 < len(gaps) <= missed, f"{len(gaps)} of {name} are lost, and {missed} count as missed: {source}")
        else:
            require(not gaps, f"{name} {sorted(gaps)} were confirmed, and are not at the home: {source}")
            require(not missed, f"nothing of {name} is lost, but {missed} count as missed: {source}")
        if publisher not in allowance.may_repeat:
            require(not publisher.repeats, f"{publisher.repeats} of {name} are at the home twice: {source}")
            require(not restarts, f"the source of {name} counts a restart without a restore: {source}")
        if publisher.repeats or publisher in allowance.must_restart:
            require(restarts > 0, f"{publisher.repeats} of {name} were repeated, and no restart is counted: {source}")
        self.totals.update(repeated=publisher.repeats, lost=len(gaps), missed=missed, restarts=restarts)
        publisher.counters = counters
        publisher.excused |= gaps
        publisher.repeats = 0

    # ── The mirrors

    async def put(self, key, value, headers=None):
        async def attempt():
            with contextlib.suppress(*OUTAGES):
                reply = await self.home.connection.request(f"$KV.config.{key}", value, REQUEST_SECONDS, headers=headers)
                return "error" not in json.loads(reply.data)

        await until(f"the home stores the key {key}", attempt)

    async def change_keys(self, count=3):
        for _ in range(count):
            headers = self.chance.choice(KEY_CHANGES)
            await self.put(self.chance.choice("abcd"), b"" if headers else b"%d" % next(self.revisions), headers)

    async def check_mirrors(self):
        async def contents(api):
            facts = ("Nats-Sequence", "Nats-Subject", "Nats-Time-Stamp", "KV-Operation")
            return [(*map(message.headers.get, facts), message.data) for message in await api.read(BUCKET)]

        for api in self.sites.values():

            async def is_equal(api=api):
                return await contents(api) == await contents(self.home)

            try:
                await until(f"the mirror at {api.domain} equals the bucket", is_equal)
            except Violation as violation:
                mirror = (await api.info(BUCKET))["mirror"]
                raise Violation(f"{violation}: {mirror}\n{await contents(api)}\n{await contents(self.home)}") from None

    # ── The end

    async def end(self):
        """Stops the publishers, and reads the home again: later faults must not have changed what earlier rounds have read."""
        async with self.paused(self.publishers):
            for task in self.tasks:
                task.cancel()
        for stream, log in self.logs.items():
            stored = (await self.home.read(stream))[: len(log)]
            before, now = ([(seq_of(message), message.data) for message in one] for one in (log, stored))
            require(before == now, f"{stream} has changed at the home")
        for api in (self.home, *self.sites.values()):
            await api.connection.close()
        checked = sum(len(one.arrived & one.confirmed.keys()) for one in self.publishers)
        refused = sum(len(one.refused) for one in self.publishers)
        print(
            f"{checked} confirmed publishes are at the home in order, and none of {refused} refused ones.",
            "Restores: {restarts} restarts, {repeated} repeats, {lost} lost jobs, {missed} counted as missed".format_map(
                self.totals
            ),
        )
