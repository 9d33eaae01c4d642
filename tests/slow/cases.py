"""The cases of run/tests/slow_paths_test.sh. Brokers form the chain a – relay – b, and `rate` slows the last edge.

With `--short`, the transfers are smaller. Bounds on speed are then left out, as they are with CHECK_BOUNDS=0.
"""

import argparse
import asyncio
import contextlib
import json
import os
import sys
import time
from collections.abc import AsyncIterator
from typing import Any

from support.checks import check
from support.polling import PATIENCE_SECONDS, until
from support.verdicts import require, same

from slow.chain import Chain, Edge, Layout
from slow.loads import Get, Load, Mqtt, Pull, Replication, api, connect_to_store
from slow.processes import run_and_exit, run_case
from slow.traffic import ENDLESS, MESSAGE_BYTES, Flow, numbered, payload_rate, start_flood

KBIT = 1000
MEGABYTE = 1_000_000
SHARE_MIN = 0.8
# A message that needs no slow edge, or that overtakes on one, arrives within this time.
PROMPT_SECONDS = 3


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="run/tests/slow_paths_test.sh")
    parser.add_argument("cases", nargs="*")
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--here", help=argparse.SUPPRESS)
    return parser.parse_args()


OPTIONS = read_options()


def sized(full: int, short: int) -> int:
    return short if OPTIONS.short else full


def bound(holds: bool, figure: str) -> str:
    """Checks a figure that depends on the machine's speed, and returns it."""
    is_checked = os.environ.get("CHECK_BOUNDS") != "0" and not OPTIONS.short
    require(holds or not is_checked, figure)
    return figure


def bound_share(goodput: float, fair_goodput: float, share_min: float = SHARE_MIN) -> str:
    return bound(goodput >= share_min * fair_goodput, f"{goodput / fair_goodput:.0%} of the fair share")


@contextlib.asynccontextmanager
async def chain_of(bits_per_second: int, *, has_fault: bool = False, **layout: Any) -> AsyncIterator[Chain]:
    """Starts the brokers. Without a fault, they must have refused and retransmitted nothing at the end."""
    async with Chain(Layout(bits_per_second, **layout)) as chain:
        await chain.start()
        try:
            yield chain
        finally:
            await chain.save_metrics()
        if has_fault:
            return
        same(chain.errors[:3], [], "first errors of clients")
        # A busy machine can make an edge fall silent. That is a fault, after which an origin must retransmit.
        if not await chain.interruptions():
            same(await chain.retransmitted_bytes(), 0, "retransmitted bytes")
            same(await chain.total("dropped_total", 'reason="repeat"'), 0, "duplicates at the targets")


def edges_from(origins: list[str]) -> tuple[Edge, ...]:
    return (*((origin, "relay") for origin in origins), ("relay", "b"))


async def arrive(flow: Flow) -> None:
    """Waits for all messages that were sent, which must come once and in order."""
    await until(
        lambda: f"{flow.sent} messages arrive, not {len(flow.numbers)}",
        lambda: len(flow.numbers) >= flow.sent,
        2 * PATIENCE_SECONDS,
    )
    require(flow.numbers == list(range(flow.sent)), f"{flow.subject}: messages are lost, repeated or out of order")


async def deliver(flow: Flow, count: int, size: int = MESSAGE_BYTES) -> float:
    """Returns the seconds that so many messages take."""
    began = time.monotonic()
    await flow.send(count, size=size)
    await arrive(flow)
    return time.monotonic() - began


async def stay_prompt(flow: Flow, rounds: int, count: int, size: int = MESSAGE_BYTES) -> str:
    """Delivers `count` messages once a second."""
    slowest = 0.0
    for _ in range(rounds):
        seconds, _ = await asyncio.gather(deliver(flow, count, size), asyncio.sleep(1))
        slowest = max(slowest, seconds)
        figure = bound(slowest < PROMPT_SECONDS, f"{count * size // 1000} kB took up to {slowest:.1f} s")
    return figure


async def transfer(kind: type[Load], total_bytes: int, bits_per_second: int, flood_weight: int = 0) -> str:
    async with chain_of(bits_per_second, home=kind.home, sites=kind.sites, flood_weight=flood_weight or 1) as chain:
        load = kind(chain, total_bytes)
        await load.prepare()
        if flood_weight:
            await start_flood(chain)
        began = time.monotonic()
        await load.transfer()
        goodput = total_bytes / (time.monotonic() - began)
        await load.verify()
        return bound_share(goodput, kind.goodput_at(bits_per_second / (1 + flood_weight)))


async def compete(chain: Chain, origins: list[str]) -> list[Flow]:
    """Starts a publisher at each of these brokers. Each offers twice the rate of the edge, after a burst."""

    async def publish(flow: Flow) -> None:
        await flow.send(300)
        await flow.send(ENDLESS, 2 * chain.layout.bits_per_second / 8)

    flows = [await Flow.open(chain, "bulk", origin, name=f"data{index}") for index, origin in enumerate(origins)]
    for flow in flows:
        chain.in_background(publish(flow))
    return flows


async def share_evenly(chain: Chain, flows: list[Flow]) -> str:
    """The flows must fill the edge, and each must get half of an equal part."""
    goodputs = await asyncio.gather(*(flow.bytes_per_second(sized(30, 4)) for flow in flows))
    for flow in flows:
        await until(f"a message of {flow.subject} arrives", lambda flow=flow: flow.numbers)
        require(flow.numbers == sorted(set(flow.numbers)), f"{flow.subject}: messages are repeated or out of order")
    total = bound_share(sum(goodputs), payload_rate(chain.layout.bits_per_second))
    parts = ", ".join(f"{goodput / 1000:.1f}" for goodput in goodputs)
    return bound(min(goodputs) >= sum(goodputs) / len(flows) / 2, f"{total}, as {parts} kB/s")


async def share() -> str:
    """bulk gets its fifth of 256 kbit/s behind a relay, beside a flood"""
    async with chain_of(256 * KBIT, flood_weight=4) as chain:
        flow = await Flow.open(chain, "bulk")
        await start_flood(chain)
        # The full form exceeds any first window, so that later messages would wait behind retransmissions.
        count = sized(400, 30)
        return bound_share(count * MESSAGE_BYTES / await deliver(flow, count), payload_rate(256 * KBIT / 5))


async def origins() -> str:
    """four origins fill 1 Mbit/s, and none starves"""
    names = ["a", "a2", "a3", "a4"]
    async with chain_of(1000 * KBIT, edges=edges_from(names)) as chain:
        return await share_evenly(chain, await compete(chain, names))


async def stall() -> str:
    """three origins fill 256 kbit/s again after a stall of 3 s"""
    names = ["a", "a2", "a3"]
    async with chain_of(256 * KBIT, edges=edges_from(names), has_fault=True) as chain:
        flows = await compete(chain, names)
        await until("the edge is busy", lambda: sum(len(flow.numbers) for flow in flows) > 250)
        chain.link.stall(3)
        await asyncio.sleep(3 + PROMPT_SECONDS)
        return await share_evenly(chain, flows)


async def large() -> str:
    """a large message crosses 200 kbit/s once, and the next one does not wait"""
    async with chain_of(200 * KBIT) as chain:
        flow = await Flow.open(chain, "bulk")
        await deliver(flow, 1, sized(MEGABYTE, 250_000))
        seconds = await deliver(flow, 1)
        return bound(seconds < PROMPT_SECONDS, f"the next one took {seconds:.1f} s")


async def mqtt() -> str:
    """MQTT messages of QoS 1 from a site behind the relay fill 64 kbit/s"""
    return await transfer(Mqtt, sized(300, 25) * MESSAGE_BYTES, 64 * KBIT)


async def pull() -> str:
    """a pull consumer behind 64 kbit/s gets all its jobs"""
    return await transfer(Pull, sized(266, 50) * MESSAGE_BYTES, 64 * KBIT)


async def local() -> str:
    """a burst towards 64 kbit/s does not slow two clients of one broker"""
    async with chain_of(64 * KBIT) as chain:
        nearby = await Flow.open(chain, "ctrl", "a", "a", name="nearby")
        distant = await Flow.open(chain, "ctrl")
        await distant.send(sized(110, 50))
        # The rounds outlast several renewals of interest, which wait behind the burst.
        figure = await stay_prompt(nearby, rounds=sized(60, 5), count=100)
        await arrive(distant)
        return figure


async def get() -> str:
    """'object get' reads a file over an idle 1 Mbit/s"""
    return await transfer(Get, sized(5, 1) * MEGABYTE, 1000 * KBIT)


async def reverse() -> str:
    """while ctrl fills 64 kbit/s in one direction, the fast direction keeps half of its rate"""
    offered_bytes_per_second = 500 * MESSAGE_BYTES
    async with chain_of(64 * KBIT, is_one_way=True) as chain:
        fast = await Flow.open(chain, "bulk", "b", "a", name="fast")
        slow = await Flow.open(chain, "ctrl")
        await slow.send(200)
        chain.in_background(slow.send(ENDLESS, 64 * KBIT / 8))
        chain.in_background(fast.send(ENDLESS, offered_bytes_per_second))
        part = await fast.bytes_per_second(sized(20, 4)) / offered_bytes_per_second
        return bound(part >= 0.5, f"{part:.0%} of 500 messages/s")


async def backlog() -> str:
    """a site's backlog is replicated with a share of 13 kbit/s"""
    return await transfer(Replication, sized(140, 20) * MESSAGE_BYTES, 64 * KBIT, flood_weight=4)


async def publishers() -> str:
    """three publishers at one broker get similar parts of 256 kbit/s"""
    async with chain_of(256 * KBIT) as chain:
        flows = await compete(chain, ["a"] * 3)
        await until("the first bursts have passed", lambda: sum(len(flow.numbers) for flow in flows) > sized(900, 100))
        return await share_evenly(chain, flows)


async def overtake() -> str:
    """ctrl overtakes 1 MB of bulk of the same NATS connection, at 256 kbit/s"""
    async with chain_of(256 * KBIT) as chain:
        bulk = await Flow.open(chain, "bulk")
        ctrl = await Flow.open(chain, "ctrl", name="urgent")
        ctrl.publisher = bulk.publisher
        await bulk.send(MEGABYTE // MESSAGE_BYTES)
        seconds = await deliver(ctrl, 1)
        return bound(seconds < PROMPT_SECONDS, f"it took {seconds:.1f} s, behind {len(bulk.numbers)} messages")


async def frozen() -> str:
    """80 MB that a stream stores, with a subscriber at a frozen site, do not delay a healthy site"""
    edges = (("a", "relay"), ("relay", "b"), ("relay", "c"))
    async with chain_of(1000 * KBIT, edges=edges, home="a", sites=("b", "c"), has_fault=True) as chain:
        at_home = await connect_to_store(chain, "a", "home")
        await api(at_home, "home", "STREAM.CREATE.data", {"name": "data", "subjects": ["data"]})
        stored = await Flow.open(chain, "bulk")
        healthy = await Flow.open(chain, "bulk", "a", "c", name="healthy")
        writers = [await chain.connect("a") for _ in range(80)]
        payload = numbered(0, MEGABYTE)
        async with chain.brokers["b"].frozen():
            # The writers must still be waiting for the site when it counts as cut off.
            await until("the site is silent", lambda: chain.brokers["relay"].count("edge_silent", "relay-b"))
            await asyncio.sleep(1)
            for writer in writers:
                await writer.publish(stored.subject, payload, reply=writer.new_inbox())
            return await stay_prompt(healthy, rounds=10, count=1, size=200_000)


async def status() -> str:
    """'status' names the congested edge"""
    async with chain_of(64 * KBIT) as chain:
        flow = await Flow.open(chain, "bulk")
        await flow.send(200)
        chain.in_background(flow.send(ENDLESS, 64 * KBIT / 8))

        async def names_edge() -> bool:
            await asyncio.sleep(1)
            problems = map(json.dumps, (await chain.brokers["relay"].status())["problems"])
            return any("congested" in problem and "relay-b" in problem for problem in problems)

        await until("the relay lists its edge as congested", names_edge)
        same(await chain.total("dropped_total", 'reason="target-gone"'), 0, "messages lost as target-gone")
        return ""


SHORT_CASES = (share, large, mqtt, pull, local, get)
LONG_CASES = (origins, stall, reverse, backlog, publishers, overtake, frozen, status)
CASES = {case.__name__: case for case in SHORT_CASES + LONG_CASES}


async def main() -> None:
    if OPTIONS.here:
        await check(CASES[OPTIONS.here])
        return
    names = OPTIONS.cases or [name for name, case in CASES.items() if case in SHORT_CASES or not OPTIONS.short]
    await asyncio.gather(*(run_case("slow.cases", name) for name in dict.fromkeys(names)))


if __name__ == "__main__":
    if unknown := set(OPTIONS.cases) - set(CASES):
        sys.exit(f"error: there is no case {', '.join(unknown)}; there are {', '.join(CASES)}")
    run_and_exit(main())
