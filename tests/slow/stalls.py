"""The cases of run/tests/stalls_test.sh. Brokers form the chain a – relay – b, with default settings."""

import argparse
import asyncio
import contextlib
import os
import random
import socket
import ssl
import sys
import time

from nats.aio.msg import Msg
from nats.js.api import ConsumerConfig
from support.checks import check
from support.directory import DIRECTORY, tls_of
from support.polling import until
from support.raw_nats import Connection
from support.verdicts import require, same

from slow import interruptions
from slow.chain import Chain
from slow.interruptions import DIAMOND, chain_of, counted_losses, of_class, send_through, to_stream, with_qos_1
from slow.loads import api, connect_to_store, fill_stream
from slow.processes import run_and_exit, run_case
from slow.traffic import Flow, Receipts, numbered, payload_rate

KBIT = 1000
SEEDS_AT_A_TIME = 4
# Default of the setting `drain_ms`, in seconds.
DRAIN_SECONDS = 20
# Most bytes that a session has taken from its queue and not written: one write, its encrypted copy, and a run of frames.
IN_ONE_WRITE_BYTES = 3 * 64 * 1024


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="run/tests/stalls_test.sh")
    parser.add_argument("cases", nargs="*")
    parser.add_argument("--seeds")
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--here", help=argparse.SUPPRESS)
    return parser.parse_args()


OPTIONS = read_options()


async def freeze() -> str:
    """a relay that freezes beside the path of another tenant loses nothing"""
    async with chain_of(**DIAMOND) as chain:
        senders = [await of_class(chain, "ctrl"), await of_class(chain, "bulk"), await with_qos_1(chain)]

        async def freeze_twice() -> None:
            """The bridges outlast only the first freeze."""
            await interruptions.freeze(chain, "relay", 4.5)
            await asyncio.sleep(1)
            await interruptions.freeze(chain, "relay", 12)

        count = await send_through(senders, freeze_twice())
        same(await counted_losses(chain), {}, "copies that count as lost")
        return f"{count} messages"


async def cut() -> str:
    """a cut of 2 s delays live messages and publishes to a stream"""
    async with chain_of(home="b", **DIAMOND) as chain:
        senders = [await of_class(chain, "live"), await to_stream(chain)]
        count = await send_through(senders, interruptions.cut(chain, 2))
        same(await counted_losses(chain), {}, "copies that count as lost")
        return f"{count} messages"


async def first_jobs() -> str:
    """a tenant's first jobs at a broker reach the workers behind a cut"""
    count = 20
    async with chain_of() as chain:
        receipts = Receipts()

        async def on_job(job: Msg) -> None:
            receipts.add(job.data)

        worker = await chain.connect("b")
        await worker.subscribe("jobs", "workers", cb=on_job)
        await worker.flush(60)
        # A trace at the relay does not make `a` ask for filters.
        await chain.brokers["relay"].await_route("jobs", "acme/app@a")
        chain.in_background(interruptions.cut(chain, 12))
        await until("b has lost the relay", chain.brokers["b"].is_cut_off)
        producer = await chain.connect("a")
        for number in range(count):
            await producer.publish("T.acme.ctrl.jobs", numbered(number))
        await until("all jobs have arrived", lambda: len(receipts.numbers) >= count, 40)
        same(receipts.numbers, list(range(count)), "numbers")
        return ""


async def acknowledgements() -> str:
    """a worker's acknowledgements outlast 12 s of silence"""
    jobs = 18
    async with chain_of(home="a") as chain:
        worker = await connect_to_store(chain, "b", "home")
        near = await chain.connect("a")
        await fill_stream(near, "home", jobs)
        pull = await worker.jetstream(timeout=30).pull_subscribe("data", "worker", config=ConsumerConfig(ack_wait=60))
        fetched = await pull.fetch(jobs, timeout=30)
        same(len(fetched), jobs, "fetched jobs")
        chain.in_background(interruptions.after(2, interruptions.cut(chain, 12)))
        for job in fetched:
            await job.ack()
            await asyncio.sleep(1)

        async def is_done() -> bool:
            return bool((await api(near, "home", "CONSUMER.INFO.data.worker"))["num_ack_pending"] == 0)

        await until("all jobs are acknowledged", is_done, 25)
        return ""


def read_steadily(reader: Connection, receipts: Receipts, bytes_per_second: int = 500_000) -> None:
    """Reads until the broker closes the connection."""
    with reader, contextlib.suppress(OSError):
        while True:
            if payload := reader.next().payload:
                receipts.add(payload)
                time.sleep(len(payload) / bytes_per_second)


async def subscriber() -> str:
    """a broker that stops first delivers the queue of a steady reader"""
    count = 300
    async with chain_of() as chain:
        port = chain.brokers["b"].config["nats_port"]
        reader = await asyncio.to_thread(Connection.greeted, "127.0.0.1", port, tls_of("acme/app@a"))
        reader.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        reader.log_in()
        reader.subscribe("T.acme.bulk.data")
        await asyncio.to_thread(reader.flush)
        flow = await Flow.open(chain, "bulk")
        receipts = Receipts()
        await flow.send(count, size=10_000)
        await flow.await_number(count - 1)
        _, seconds = await asyncio.gather(asyncio.to_thread(read_steadily, reader, receipts), chain.stop_broker("b"))
        require(receipts.numbers == list(range(count)), f"{len(receipts.numbers)} of {count} messages have arrived")
        return f"stopped after {seconds:.1f} s"


async def origin() -> str:
    """a broker that stops waits for its relay to restart"""
    count = 200
    async with chain_of() as chain:
        flow = await Flow.open(chain, "bulk")
        await chain.stop_broker("relay")
        await flow.send(count)
        await flow.publisher.flush(60)
        seconds, _ = await asyncio.gather(chain.stop_broker("a"), interruptions.after(3, chain.start_broker("relay")))
        await until("all messages have arrived", lambda: len(flow.numbers) >= count, 10)
        same(flow.numbers, list(range(count)), "numbers")
        return f"stopped after {seconds:.1f} s"


async def tele() -> str:
    """a backlog of tele does not delay a stop"""
    async with chain_of(64 * KBIT, method="rate", slow_edge=("a", "relay")) as chain:
        flow = await Flow.open(chain, "tele")
        await flow.send(500)
        await flow.publisher.flush(60)
        seconds = await chain.stop_broker("a")
        require(seconds < DRAIN_SECONDS / 2, f"the stop takes {seconds:.1f} s")
        return f"stopped after {seconds:.1f} s"


async def restarts() -> str:
    """clean restarts of a target count no loss"""
    async with chain_of() as chain:
        for _ in range(3):
            flow = await Flow.open(chain, "live")
            await flow.send(300, 300_000)
            await flow.await_number(299)
            same(flow.numbers, list(range(300)), "numbers")
            # Without a subscriber, the broker stops before the origin's next query.
            await flow.subscriber.close()
            await interruptions.restart(chain, "b", 0)
            await chain.settle()
        # An origin counts a copy as lost after two responses, which it requests every 5 s.
        await asyncio.sleep(12)
        same(await chain.total("lost_total"), 0, "lost_total")
        return ""


async def home() -> str:
    """a home that restarts gets each publish once"""
    async with chain_of(home="b") as chain:

        async def restart_twice() -> None:
            for _ in range(2):
                await interruptions.restart(chain, "b", 1)
                await asyncio.sleep(2)

        count = await send_through([await to_stream(chain)], restart_twice())
        same(await chain.total("dropped_total", 'reason="target-gone"'), 0, "copies that were given up")
        return f"{count} messages"


async def unseen_restart() -> str:
    """a home that restarts behind a cut stores each publish once"""
    async with chain_of(home="b") as chain:
        sender = await to_stream(chain)

        async def store_count() -> int:
            return int((await api(await connect_to_store(chain, "b", "home"), "home", "STREAM.INFO.orders"))["state"]["messages"])

        before = await store_count()
        ends = asyncio.Event()
        sending = asyncio.create_task(sender.run(ends))
        await asyncio.sleep(1)
        # The cut loses publishes, and also the acknowledgements of some that are stored.
        chain.link.is_cut = True
        await interruptions.restart(chain, "b", 0)
        chain.link.is_cut = False
        await asyncio.sleep(2)
        ends.set()
        await sending
        await until("the last publish is stored", lambda: sender.numbers[-1:] >= [sender.sent - 1], 40)
        same(await store_count() - before, sender.sent, "stored messages")
        same(await chain.total("dropped_total", 'reason="target-gone"'), 0, "copies that were given up")
        return f"{sender.sent} messages"


async def stuck_member() -> str:
    """a broker that stops passes the queued jobs of a member to another one"""
    count, size = 400, 10_000
    async with chain_of() as chain:
        port = chain.brokers["b"].config["nats_port"]
        stuck = await asyncio.to_thread(Connection.greeted, "127.0.0.1", port, tls_of("acme/app@a"))
        stuck.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        stuck.log_in().send(b"SUB jobs workers 1\r\n")
        await asyncio.to_thread(stuck.round_trip)
        await chain.brokers["a"].await_route("jobs", "acme/app@a")
        producer = await chain.connect("a")
        for number in range(count):
            await producer.publish(f"T.acme.{'live' if number % 2 else 'bulk'}.jobs", numbered(number, size))

        async def has_all_jobs() -> bool:
            queued = [await chain.brokers["b"].count("copies_total", "acme", kind) for kind in ("live", "bulk")]
            return sum(queued) >= count

        await until("b has queued all jobs", has_all_jobs)
        passed_on, written = Receipts(), Receipts()

        async def on_job(job: Msg) -> None:
            passed_on.add(job.data)

        worker = await chain.connect("a")
        await worker.subscribe("jobs", "workers", cb=on_job)
        await worker.flush(60)
        await chain.stop_broker("b")
        await asyncio.to_thread(read_steadily, stuck, written, 10**9)
        # One write was under way when the connection closed, and nobody knows how much of it has arrived.
        at_least = count - len(written.numbers) - IN_ONE_WRITE_BYTES // size
        await until("the other member has the jobs", lambda: len(passed_on.numbers) >= max(at_least, 1), 20)
        require(len(set(written.numbers + passed_on.numbers)) == len(written.numbers + passed_on.numbers), "a job ran twice")
        return f"{len(written.numbers)} jobs were written, and {len(passed_on.numbers)} of {count} passed on"


async def slowest_job(chain: Chain, until_done: asyncio.Future[object]) -> float:
    """Stores jobs and changes at the home while `b` pulls and watches them. Returns the longest delay, in seconds."""
    near = (await chain.connect("a")).jetstream()
    far = (await chain.connect("b")).jetstream(timeout=30)
    await near.add_stream(name="jobs", subjects=["jobs"])
    bucket = await near.create_key_value(bucket="settings")
    pull = await far.pull_subscribe("jobs", "worker")
    watcher = await (await far.key_value("settings")).watchall()
    await watcher.updates(30)
    slowest = 0.0
    while not until_done.done():
        began = time.monotonic()
        await near.publish("jobs", b"job")
        await bucket.put("mode", b"on")
        (job,), _ = await asyncio.gather(pull.fetch(1, timeout=80), watcher.updates(80))
        slowest = max(slowest, time.monotonic() - began)
        await job.ack()
        await asyncio.sleep(1)
    return slowest


async def download() -> str:
    """jobs, watches and heartbeats continue beside a download"""
    rate, size = 1000 * KBIT, 2_000_000 if OPTIONS.short else 5_000_000
    async with chain_of(rate, home="a") as chain:
        far = (await connect_to_store(chain, "b", "home")).jetstream(timeout=30)
        near = (await chain.connect("a")).jetstream()
        content = random.randbytes(size)
        await (await near.create_object_store("files")).put("image", content)
        await near.add_stream(name="quiet", subjects=["quiet"])
        heartbeats: list[Msg] = []

        async def on_heartbeat(message: Msg) -> None:
            heartbeats.append(message)

        listener = await chain.connect("b")
        await listener.subscribe("heartbeats", cb=on_heartbeat)
        config = {"durable_name": "idle", "deliver_subject": "heartbeats", "idle_heartbeat": 10**9}
        await api(listener, "home", "CONSUMER.DURABLE.CREATE.quiet.idle", {"stream_name": "quiet", "config": config})
        files = await far.object_store("files")

        done: asyncio.Future[object] = asyncio.Future()
        jobs = asyncio.create_task(slowest_job(chain, done))
        await asyncio.sleep(3)
        heartbeats.clear()
        began = time.monotonic()
        require((await files.get("image")).data == content, "the object differs")
        seconds, beats = time.monotonic() - began, len(heartbeats)
        done.set_result(None)
        slowest = await jobs

        share = size / seconds / payload_rate(rate, 128 * 1024)
        figures = f"slowest job {slowest:.1f} s, {share:.0%} of the line, {beats} heartbeats in {seconds:.0f} s"
        require(slowest < seconds / 2 and beats >= seconds / 4, figures)
        is_bounded = os.environ.get("CHECK_BOUNDS") != "0" and not OPTIONS.short
        require(not is_bounded or (slowest <= 3 and share >= 0.85), figures)
        return figures


def greet_late(port: int) -> None:
    """Begins with TLS, as a client does whose first packet has needed long."""
    with socket.create_connection(("127.0.0.1", port), 60) as plain, contextlib.suppress(ssl.SSLError):
        plain.recv(1, socket.MSG_PEEK)
        tls_of("acme/app@a").wrap_socket(plain, server_hostname="127.0.0.1").close()


async def tls_first() -> str:
    """the log names the setting that lets a slow client begin with TLS"""
    async with chain_of(edges=(("relay", "a"),), slow_edge=("relay", "a")) as chain:
        await asyncio.to_thread(greet_late, chain.brokers["a"].config["nats_port"])
        log = DIRECTORY / "run" / "a-broker.log"
        await until("the log names the setting", lambda: "nats_tls_first_ms" in log.read_text(), 20)
        return ""


STOPS = (subscriber, stuck_member, origin, tele, restarts, home, unseen_restart)
CASES = {case.__name__: case for case in (freeze, cut, first_jobs, acknowledgements, *STOPS, download, tls_first)}


async def run_seeds(first: int, last: int) -> None:
    slots = asyncio.Semaphore(SEEDS_AT_A_TIME)

    async def run_seed(seed: int) -> None:
        async with slots:
            await run_case("slow.stalls", str(seed))

    await asyncio.gather(*map(run_seed, range(first, last + 1)))


async def main() -> None:
    if OPTIONS.here in CASES:
        await check(CASES[OPTIONS.here])
    elif OPTIONS.here:
        await check(interruptions.at_random, int(OPTIONS.here))
    elif OPTIONS.seeds:
        await run_seeds(*map(int, OPTIONS.seeds.split("..")))
    else:
        await asyncio.gather(*(run_case("slow.stalls", name) for name in dict.fromkeys(OPTIONS.cases or CASES)))


if __name__ == "__main__":
    if unknown := set(OPTIONS.cases) - set(CASES):
        sys.exit(f"error: there is no case {', '.join(unknown)}; there are {', '.join(CASES)}")
    run_and_exit(main())
