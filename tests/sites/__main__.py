"""Strikes a home and its sites with faults under load, and checks their promises. run/tests/sites_test.sh prepares the mesh."""

import argparse
import asyncio
import logging
import os
import random
import sys
import time

import faults
from history import Allowance, Load
from support.broker import Broker
from support.directory import DIRECTORY
from support.fabric import Fabric
from support.verdicts import Violation


def chosen_names(fabric, chance):
    known = [name for name in faults.ALL if fabric.is_cell or name != "handover"]
    parser = argparse.ArgumentParser(prog="run/tests/sites_test.sh")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--only", type=lambda text: text.split(","), default=known)
    arguments = parser.parse_args()
    if unknown := set(arguments.only) - set(known):
        parser.error(f"unknown faults: {', '.join(unknown)}")
    if not arguments.rounds:
        return arguments.only
    # The first two run once. Each other fault comes once before any comes again.
    names = known[:2]
    while len(names) < arguments.rounds:
        names += chance.sample(known[2:], len(known) - 2)
    return names[: arguments.rounds]


async def strike(fabric, load, name, site):
    await asyncio.sleep(load.chance.uniform(0, 0.1))
    allowance = await faults.ALL[name](fabric, load, site)
    await load.change_keys()
    await fabric.settle()
    await load.check_round(allowance or Allowance())


async def main():
    chance = random.Random(os.environ["TEST_SEED"])
    hubs = [Broker(name, "home") for name in ("hub", "standby") if (DIRECTORY / f"nodes/site-{name}").exists()]
    fabric = Fabric([*hubs, Broker("plant", "plant"), Broker("mill", "mill")])
    names = chosen_names(fabric, chance)
    load = Load(fabric, chance)
    await fabric.start()
    await fabric.settle()
    await load.start()
    await load.guarded(load.check_round(Allowance()))
    for number, name in enumerate(names, 1):
        site = chance.choice(fabric.sites)
        began = time.monotonic()
        print(f"round {number}: {name}, {site.domain}: ", end="", flush=True)
        await load.guarded(strike(fabric, load, name, site))
        print(f"{time.monotonic() - began:.1f} s", flush=True)
    await load.end()
    # They say goodbye through the links, which end with this program.
    await fabric.stop()


# Connections end in the middle of TLS on purpose.
logging.getLogger("asyncio").setLevel(logging.ERROR)
try:
    asyncio.run(main())
except Violation as violation:
    sys.exit(f"\nviolation: {violation}")
