"""One measurement of run/bench/tiers.sh, in a new network namespace. It prints its `Figures` as JSON."""

import asyncio
import json
import sys
import time
from dataclasses import asdict, dataclass
from typing import NamedTuple

import nats.errors
from support.commands import run
from support.verdicts import Violation

from slow.chain import Chain, Layout
from slow.leaves import LEAF_LOADS, Leaves
from slow.loads import LOADS, Bulk, Load
from slow.processes import run_and_exit
from slow.traffic import ENDLESS, MESSAGE_BYTES, Flow, payload_rate, start_flood

EDGES = {"first": ("a", "g1"), "middle": ("g1", "g2"), "last": ("g2", "b")}
RATES = {"64k": 64_000, "1M": 1_000_000, "20M": 20_000_000}
FAULTS = ("stall", "drop")
STALL_SECONDS = 3
# Time for which the flood runs alone, and time from the end of a fault to the measurement.
WARM_UP_SECONDS, RECOVERY_SECONDS = 1, 4
# A transfer ends after this many times the time that its share needs, and counts as far as it came.
PATIENCE = 1.6
# Time for the rest of a case: its start, its checks and its end.
SETUP_SECONDS_MAX = 120


class Case(NamedTuple):
    rate: str
    load: str
    # "rate" and "link" are those of `Layout`. "nats" is "link" with nats-server.
    method: str
    edge: str


@dataclass
class Figures:
    # Goodputs, as parts of the fair share.
    share: float = 0
    flood_share: float = 0
    # Bytes that origin brokers have sent again.
    retransmitted_bytes: float | None = None
    # Part of the payload that was sent again, by brokers, stores or clients.
    repeated: float | None = None
    interruptions: float = 0
    is_complete: bool = True
    error: str = ""


async def measure_transfer(chain: Chain, kind: type[Load], seconds: float) -> Figures:
    half = chain.layout.bits_per_second / 2
    load = kind(chain, kind.goodput_at(half) * seconds)
    await load.prepare()
    flood = await start_flood(chain)
    await asyncio.sleep(WARM_UP_SECONDS)

    figures = Figures()
    flooded_before, began = len(flood.numbers), time.monotonic()
    try:
        async with asyncio.timeout(PATIENCE * seconds) as deadline:
            await load.transfer()
    except (Violation, TimeoutError, nats.errors.Error) as error:
        figures.is_complete = False
        figures.error = "" if deadline.expired() else str(error)
    elapsed = time.monotonic() - began
    figures.flood_share = (
        (len(flood.numbers) - flooded_before) * MESSAGE_BYTES / elapsed / LOADS["tele"].goodput_at(half)
    )
    figures.share = await load.delivered_bytes() / elapsed / kind.goodput_at(half)

    if figures.is_complete:
        await load.verify()
    elif chain.errors and not figures.error:
        figures.error = chain.errors[0]
    if not isinstance(chain, Leaves):
        await read_counters(chain, figures)
        figures.repeated = await repeated_part(chain, load)
    return figures


async def read_counters(chain: Chain, figures: Figures) -> None:
    figures.retransmitted_bytes = await chain.retransmitted_bytes()
    figures.interruptions = await chain.interruptions()
    await chain.save_metrics()


async def repeated_part(chain: Chain, load: Load) -> float:
    """Repeated batches, chunks and jobs are new messages to a broker. They show as excess bytes on its edge."""
    payload_bytes = load.count * MESSAGE_BYTES * load.copies
    framed_bytes = load.setup_bytes + payload_bytes * (1 + load.frame_bytes / load.message_bytes)
    retransmitted_bytes = await chain.retransmitted_bytes()
    excess_bytes = await chain.stop_origin() - framed_bytes
    return max(retransmitted_bytes, excess_bytes) / payload_bytes


async def measure_recovery(chain: Chain, fault: str, seconds: float) -> Figures:
    """Measures `bulk` after a fault. Its publisher offers twice its first share throughout."""
    flow = await Flow.open(chain, "bulk")
    flood = await start_flood(chain)
    chain.in_background(flow.send(ENDLESS, payload_rate(chain.layout.bits_per_second)))
    await asyncio.sleep(seconds / 3)
    if fault == "stall":
        chain.link.stall(STALL_SECONDS)
        await asyncio.sleep(STALL_SECONDS)
    else:
        await chain.change_rate(chain.layout.bits_per_second // 10)
    await asyncio.sleep(RECOVERY_SECONDS)

    goodput, flooded = await asyncio.gather(*(one.bytes_per_second(seconds * 2 / 3) for one in (flow, flood)))
    half = chain.layout.bits_per_second / 2
    figures = Figures(goodput / Bulk.goodput_at(half), flooded / LOADS["tele"].goodput_at(half))
    await read_counters(chain, figures)
    return figures


async def measure(case: Case, seconds: float) -> Figures:
    await run("ip", "link", "set", "lo", "up")
    is_glocal = case.method != "nats"
    kind = LOADS.get(case.load, Bulk) if is_glocal else LEAF_LOADS[case.load]
    layout = Layout(
        RATES[case.rate],
        edges=tuple(EDGES.values()),
        slow_edge=EDGES[case.edge],
        method=case.method if is_glocal else "link",
        home=kind.home,
        sites=kind.sites,
        has_namespace=True,
    )
    async with Chain(layout) if is_glocal else Leaves(layout) as chain:
        await chain.start()
        if case.load in FAULTS:
            return await measure_recovery(chain, case.load, seconds)
        return await measure_transfer(chain, kind, seconds)


async def main(*arguments: str) -> None:
    *words, seconds = arguments
    try:
        async with asyncio.timeout(PATIENCE * float(seconds) + SETUP_SECONDS_MAX):
            figures = await measure(Case(*words), float(seconds))
    except (Violation, OSError, nats.errors.Error) as error:
        figures = Figures(is_complete=False, error=repr(error))
    print(json.dumps(asdict(figures)), flush=True)


if __name__ == "__main__":
    run_and_exit(main(*sys.argv[1:]))
