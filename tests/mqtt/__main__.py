"""Tests MQTT on two brokers, and prints a line for each check. run/tests/mqtt_test.sh prepares the mesh."""

import argparse
import asyncio
import logging
import os
import random
import sys

import defaults
import differential
import ending
import fleets
import guards
import limits
import neighbours
import outage
import programs
import small_devices
import stored
import wills
from plan import planned_fabric
from support.checks import check

# These checks run at the same time. The others change the fabric, or need it for themselves.
TOGETHER = [*programs.ALL, *neighbours.ALL, *guards.ALL, *small_devices.ALL]


async def main():
    parser = argparse.ArgumentParser(prog="run/tests/mqtt_test.sh")
    parser.add_argument("--sequences", type=int, default=20)
    parser.add_argument("--only", type=lambda text: text.split(","))
    arguments = parser.parse_args()
    seed = int(os.environ["TEST_SEED"])
    fabric = planned_fabric()
    alone = {
        differential.like_mosquitto: [range(seed, seed + arguments.sequences)],
        small_devices.small_libraries: [],
        **{function: [] for function in fleets.ALL},
        fleets.whole_fleet: [int(os.environ["DEVICES"])],
        **{function: [] for function in wills.ALL},
        guards.revocation: [],
        **{function: [] for function in [*defaults.ALL, *stored.ALL, *ending.ALL, *limits.ALL]},
        outage.cut_and_kill: [random.Random(seed)],
    }
    known = [function.__name__ for function in [*TOGETHER, *alone]]
    wanted = arguments.only or known
    if unknown := set(wanted) - set(known):
        parser.error(f"unknown checks: {', '.join(unknown)}; there are {', '.join(known)}")

    await fabric.start()
    await fabric.settle()
    results = await asyncio.gather(*(check(function, fabric) for function in TOGETHER if function.__name__ in wanted))
    for function, more in alone.items():
        if function.__name__ in wanted:
            results.append(await check(function, fabric, *more, seconds=None))
    # They say goodbye through the link, which ends with this program.
    await fabric.stop()
    return all(results)


# Connections end in the middle of TLS on purpose.
logging.getLogger("asyncio").setLevel(logging.CRITICAL)
sys.exit(0 if asyncio.run(main()) else 1)
