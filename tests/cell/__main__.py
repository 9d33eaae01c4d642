"""Strikes a cell with faults under load, and checks its promises. run/tests/cell_test.sh prepares the mesh and starts this program."""

import argparse
import asyncio
import collections
import logging
import os
import statistics
import sys
import time

import faults
import scenarios
from support.cell import Cell
from support.verdicts import Violation, require
from workload import Workload

FAULTS = faults.OF_BROKERS | faults.OF_DATABASES
CHECKS_BOUNDS = os.environ.get("CHECK_BOUNDS") != "0"
RECOVERY_SECONDS_MAX = 5


async def strike(mesh, load, name):
    """Runs one round. Returns the seconds until publishes succeeded again."""
    active, standby = await mesh.settle()
    await load.recovery(time.monotonic())
    bridges = await standby.metrics("edge_ups_total")
    load.without_responders = 0

    seconds = await (FAULTS | faults.LONG)[name](mesh, load, active)
    await load.resumption()
    load.check()

    # "No responders" is true while the gateway reaches no broker of the cell. A busy machine can break its other bridge, too.
    await mesh.settle()
    reconnected = [edge for edge, count in (await standby.metrics("edge_ups_total")).items() if count != bridges[edge]]
    has_lost_both = any("gateway" in edge for edge in reconnected)
    require(has_lost_both or not load.without_responders, f"{load.without_responders} callers got 'no responders'")
    return seconds


async def run_rounds(mesh, names):
    load = Workload(mesh)
    await mesh.settle()
    await load.start()
    times = collections.defaultdict(list)
    for number, name in enumerate(names, 1):
        print(f"round {number}: {name}: ", end="")
        seconds = await strike(mesh, load, name)
        print(f"publishes succeed after {seconds:.2f} s", flush=True)
        times[name].append(seconds)
    await load.end()

    for name, seconds in times.items():
        print(
            f"{name:12} {len(seconds):3} rounds, median {statistics.median(seconds):.2f} s, longest {max(seconds):.2f} s"
        )
    slow = [
        name
        for name, seconds in times.items()
        if name not in faults.OF_DATABASES and max(seconds) > RECOVERY_SECONDS_MAX
    ]
    require(not (CHECKS_BOUNDS and slow), f"publishes took more than {RECOVERY_SECONDS_MAX} s after {', '.join(slow)}")


async def main(names):
    mesh = Cell()
    await mesh.start()
    if rounds := [name for name in names if name not in scenarios.ALL]:
        await run_rounds(mesh, rounds)
    for name in filter(scenarios.ALL.__contains__, names):
        print(f"scenario {name}: ", end="", flush=True)
        log = await scenarios.ALL[name](mesh, *await mesh.settle())
        await log.connection.close()
        print("ok", flush=True)
    # They hand over through the proxy, which ends with this program.
    await asyncio.gather(*(broker.stop() for broker in mesh.brokers))


def chosen_names():
    known = [*FAULTS, *faults.LONG, *scenarios.ALL]
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--only", type=lambda text: text.split(","), default=known)
    arguments = parser.parse_args()
    if unknown := set(arguments.only) - set(known):
        parser.error(f"unknown names: {', '.join(unknown)}")
    if arguments.rounds:
        return [list(FAULTS)[(arguments.first + number) % len(FAULTS)] for number in range(arguments.rounds)]
    return arguments.only


# Connections end in the middle of TLS on purpose.
logging.getLogger("asyncio").setLevel(logging.ERROR)
try:
    asyncio.new_event_loop().run_until_complete(main(chosen_names()))
except Violation as violation:
    print(f"\nviolation: {violation}")
    status = 1
else:
    status = 0
# The proxy may still hold connections, whose tasks would only add noise.
sys.stdout.flush()
os._exit(status)
