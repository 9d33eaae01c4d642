"""Clients with the default settings of nats-py, and the checks of their history.

A publisher sends numbered jobs, each once and without an id, so a job that is stored twice is the mesh's fault. Readers at all brokers ask
for the last job. Two workers pull from a fenced consumer, and answer some jobs only after their lease. A listener has a push consumer.
"""

import asyncio
import collections
import contextlib
import itertools
import time

import nats
from nats.js.api import ConsumerConfig
from nats.js.errors import APIError, NoStreamResponseError, ServiceUnavailableError
from support.polling import until
from support.verdicts import Violation, require

STREAM = "JOBS"
UNAVAILABLE = 10008
PUBLISH_SECONDS = 0.05
READ_SECONDS = 0.2
LEASE_SECONDS = 2
LATE_EVERY = 10
PADDING = b" " * 1000


class Workload:
    def __init__(self, mesh):
        self.mesh = mesh
        self.tasks = set()
        self.loops = []
        self.violations = []
        self.numbers = itertools.count(1)
        # Sequence of each job whose publish was confirmed, and the jobs that were refused.
        self.confirmed = {}
        self.refused = set()
        # Highest confirmed sequence, and the start and end of each confirmed publish.
        self.newest = 0
        self.successes = []
        self.without_responders = 0
        self.reads = 0
        # By sequence: the numbers of the deliveries, and of those whose acknowledgement was confirmed.
        self.deliveries = collections.defaultdict(list)
        self.finished = collections.defaultdict(set)
        self.stale_acknowledgements = 0
        # Highest sequence that each receiver has got.
        self.progress = {"worker of one": 0, "worker of ten": 0, "listener": 0}
        self.pushed = set()

    def spawn(self, coroutine):
        task = asyncio.create_task(coroutine)
        self.tasks.add(task)
        task.add_done_callback(self.on_done)
        return task

    def on_done(self, task):
        self.tasks.discard(task)
        if not task.cancelled() and task.exception():
            self.violations.append(repr(task.exception()))

    async def start(self):
        self.connections = {broker: await broker.connect("shop") for broker in self.mesh.brokers}
        self.connection = self.connections[self.mesh.gateway]
        self.streams = self.connection.jetstream()
        await patiently(lambda: self.streams.add_stream(name=STREAM, subjects=["jobs"], num_replicas=3))
        fenced = {"durable_name": "workers", "ack_wait": LEASE_SECONDS, "metadata": {"glocal.fenced": "true"}}
        await patiently(lambda: self.streams.add_consumer(STREAM, **fenced))
        pushed = {"durable_name": "listener", "ack_wait": LEASE_SECONDS, "deliver_subject": "pushed"}
        config = (await patiently(lambda: self.streams.add_consumer(STREAM, **pushed))).config
        await self.streams.subscribe_bind(STREAM, config, "listener", cb=self.listen)
        self.spawn(self.work("worker of one", 1))
        self.spawn(self.work("worker of ten", 10))
        self.loops.append(self.spawn(self.repeat(PUBLISH_SECONDS, self.publish)))
        await until("a job is stored", lambda: self.newest)
        for broker in self.mesh.brokers:
            self.loops.append(self.spawn(self.repeat(READ_SECONDS, self.read, broker)))

    async def repeat(self, seconds, action, *arguments):
        while True:
            self.spawn(action(*arguments))
            await asyncio.sleep(seconds)

    async def publish(self):
        job = next(self.numbers)
        began = time.monotonic()
        try:
            answer = await self.streams.publish("jobs", b"%d" % job + PADDING)
        except NoStreamResponseError:
            self.without_responders += 1
            self.refused.add(job)
        except APIError as error:
            require(error.err_code == UNAVAILABLE, f"job {job} got {error}")
            self.refused.add(job)
        except TimeoutError:
            pass
        else:
            self.confirmed[job] = answer.seq
            self.newest = max(self.newest, answer.seq)
            self.successes.append((began, time.monotonic()))

    async def read(self, broker):
        """Reads the last job at a broker."""
        connection = self.connections[broker]
        if not connection.is_connected:
            return
        known = self.newest
        try:
            last = await connection.jetstream().get_last_msg(STREAM, "jobs")
        except ServiceUnavailableError as error:
            self.without_responders += error.err_code != UNAVAILABLE
        except TimeoutError:
            pass
        else:
            self.reads += 1
            require(last.seq >= known, f"stale read at {broker.name}: {last.seq} after {known} was confirmed")

    async def work(self, name, batch):
        subscription = await self.streams.pull_subscribe_bind("workers", STREAM)
        while True:
            try:
                jobs = await subscription.fetch(batch)
            except TimeoutError:
                continue
            except ServiceUnavailableError:
                self.without_responders += 1
                await asyncio.sleep(0.2)
                continue
            for job in jobs:
                self.spawn(self.finish(name, job))

    async def finish(self, name, job):
        seq, delivery = job.metadata.sequence.stream, job.metadata.num_delivered
        self.progress[name] = max(self.progress[name], seq)
        self.deliveries[seq].append(delivery)
        if seq % LATE_EVERY == 0 and delivery == 1:
            await asyncio.sleep(2 * LEASE_SECONDS)
        with contextlib.suppress(TimeoutError, nats.errors.NoRespondersError):
            answer = await self.connection.request(job.reply, b"+ACK", timeout=5, headers={"Glocal-Tell": "stale"})
            if answer.headers:
                self.stale_acknowledgements += 1
            else:
                self.finished[seq].add(delivery)

    async def listen(self, job):
        seq = job.metadata.sequence.stream
        self.progress["listener"] = max(self.progress["listener"], seq)
        self.pushed.add(seq)

    async def recovery(self, since):
        """Returns the time from `since` until the first publish that began after it was confirmed."""
        first = await until(
            "a publish succeeds", lambda: [end for began, end in self.successes[-200:] if began > since]
        )
        return min(first) - since

    async def resumption(self):
        """Waits until each receiver has got a job that is not stored yet."""
        newest = self.newest
        for name in self.progress:
            await until(f"the {name} resumes", lambda name=name: self.progress[name] > newest)

    def check(self):
        if self.violations:
            raise Violation("; ".join(self.violations[:5]))

    async def end(self):
        """Stops the clients when all jobs are done, and compares their history with the stream."""
        for loop in self.loops:
            loop.cancel()

        async def is_done():
            consumers = [
                await patiently(lambda name=name: self.streams.consumer_info(STREAM, name))
                for name in ("workers", "listener")
            ]
            return not any(info.num_pending or info.num_ack_pending for info in consumers)

        await until("all jobs are done", is_done)
        stored = await read_all(self.connection, STREAM)
        await until("the jobs that came late are done", is_done)
        for task in self.tasks:
            task.cancel()
        for connection in self.connections.values():
            await connection.close()
        self.check()
        self.compare({seq: int(payload) for seq, payload in stored.items()})

    def compare(self, stored):
        for job, seq in self.confirmed.items():
            require(stored.get(seq) == job, f"job {job} was confirmed as {seq}, where the stream has {stored.get(seq)}")
        for job, count in collections.Counter(stored.values()).items():
            require(count == 1, f"job {job} is stored {count} times")
            require(job not in self.refused, f"job {job} was refused, and is stored")
        for seq in stored:
            numbers, finished = self.deliveries[seq], self.finished[seq]
            require(numbers and seq in self.pushed, f"message {seq} is done, but was not delivered")
            require(len(set(numbers)) == len(numbers), f"message {seq} has the deliveries {numbers}")
            require(
                finished <= {max(numbers)}, f"message {seq} has the deliveries {numbers}, and {finished} were valid"
            )
        print(
            f"{len(self.confirmed)} confirmed publishes are stored once, and none of {len(self.refused)} refused ones;",
            f"none of {self.reads} reads was stale; no message has two valid deliveries",
            f"({self.stale_acknowledgements} late acknowledgements were stale)",
        )


async def patiently(request):
    """Repeats a request while the streams are unavailable. A busy machine can cause a takeover at any time."""

    async def attempt():
        with contextlib.suppress(TimeoutError, ServiceUnavailableError, NoStreamResponseError):
            return [await request()]

    return (await until("the streams are available", attempt))[0]


async def read_all(connection, stream):
    """Returns the payloads of a stream by their sequence."""
    streams = connection.jetstream()
    last = (await patiently(lambda: streams.stream_info(stream))).state.last_seq
    payloads = {}

    async def read_rest():
        start = {"deliver_policy": "by_start_sequence", "opt_start_seq": max(payloads, default=0) + 1}
        config = ConsumerConfig(ack_policy="none", inactive_threshold=10, **start)
        reader = await streams.pull_subscribe(">", stream=stream, config=config)
        while max(payloads, default=0) < last:
            payloads.update((message.metadata.sequence.stream, message.data) for message in await reader.fetch(256))

    await patiently(read_rest)
    return payloads
