"""Runs each scenario on two Mosquittos and on two brokers of Glocal. run/tests/mqtt_judge_test.sh prepares the mesh."""

import argparse
import asyncio
import logging
import sys
import time
import traceback
from collections.abc import Awaitable, Callable

import plant
import retained
import rules
import sessions
from known import BEYOND_MOSQUITTO, DIFFERENCES
from pairs import Glocals, Mosquittos, Pair
from verdict import Differs

Scenario = Callable[..., Awaitable[str | None]]

SCENARIOS: dict[str, Scenario] = {
    scenario.__name__: scenario for scenario in [*retained.ALL, *sessions.ALL, *rules.ALL, plant.sparkplug]
}


async def judge(name: str, product: str, pair: Pair, known: str | None) -> bool:
    """Prints the line of one scenario on one product. `known` is the reason for which it must differ."""
    scenario = SCENARIOS[name]
    began = time.monotonic()
    try:
        async with pair.running():
            note = await scenario(pair)
        is_fine = not known
        detail = note if is_fine else "it passes now: remove it from DIFFERENCES in tests/mqtt/judge/known.py"
    except Differs as difference:
        is_fine = bool(known)
        detail = f"known difference, because {known}; {difference}" if known else str(difference)
    except Exception as error:  # noqa: BLE001 (the other scenarios go on)
        is_fine = False
        detail = "".join(traceback.format_exception(error)).rstrip()
    print(
        f"{'ok  ' if is_fine else 'FAIL'}  {name} on {product}: {scenario.__doc__} ({time.monotonic() - began:.0f} s)"
    )
    if detail:
        print("      " + detail.replace("\n", "\n      "))
    sys.stdout.flush()
    return is_fine


async def main() -> bool:
    parser = argparse.ArgumentParser(prog="run/tests/mqtt_judge_test.sh")
    parser.add_argument("--on", choices=["glocal", "mosquitto"])
    parser.add_argument("names", nargs="*")
    arguments = parser.parse_args()
    if unknown := {*arguments.names, *DIFFERENCES, *BEYOND_MOSQUITTO} - set(SCENARIOS):
        parser.error(f"unknown scenarios: {', '.join(unknown)}; there are {', '.join(SCENARIOS)}")

    results = []
    for name in arguments.names or SCENARIOS:
        if arguments.on != "glocal" and name not in BEYOND_MOSQUITTO:
            results.append(await judge(name, "Mosquitto", Mosquittos(), None))
        if arguments.on != "mosquitto":
            results.append(await judge(name, "Glocal", Glocals(), DIFFERENCES.get(name)))
    return all(results)


# Connections end in the middle of a packet on purpose.
logging.getLogger("asyncio").setLevel(logging.CRITICAL)
sys.exit(0 if asyncio.run(main()) else 1)
