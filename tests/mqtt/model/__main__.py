"""Runs the model test of stored sessions, or named cases. run/tests/mqtt_model_test.sh has the usage."""

import argparse
import asyncio
import itertools
import logging
import os
import sys
import time

import promises
import shares
from greed import VERBS
from rounds import FAULTS, PARTS, model_test
from support.checks import check

SCRIPT = "run/tests/mqtt_model_test.sh"
CASES = {case.__name__: case for case in [*shares.ALL, *promises.ALL]}


def names_among(known):
    def parse(text):
        if unknown := set(text.split(",")) - set(known):
            raise argparse.ArgumentTypeError(f"unknown: {', '.join(unknown)}; there are {', '.join(known)}")
        return text.split(",")

    return parse


async def run_seeds(arguments):
    """Stops at the first seed that fails."""
    ends_at = time.monotonic() + 60 * arguments.minutes
    for seed in itertools.count(int(os.environ["TEST_SEED"])):
        if not await check(model_test, seed, arguments.faults, set(arguments.without), seconds=None):
            lists = {"--faults": arguments.faults, "--without": arguments.without}
            options = "".join(f" {option} {','.join(names)}" for option, names in lists.items() if names)
            print(f"      repeat with: TEST_SEED={seed} {SCRIPT}{options}", flush=True)
            return False
        if time.monotonic() >= ends_at:
            return True


async def run_cases(names):
    results = []
    for name in names:
        results.append(await check(CASES[name], seconds=None))
        if not results[-1]:
            print(f"      repeat with: {SCRIPT} --only {name}", flush=True)
    return all(results)


async def main():
    parser = argparse.ArgumentParser(prog=SCRIPT)
    parser.add_argument("--minutes", type=float, default=0)
    parser.add_argument("--faults", type=names_among(FAULTS), default=[])
    parser.add_argument(
        "--without", type=names_among([*PARTS, *FAULTS, *(verb.__name__ for verb in VERBS)]), default=[]
    )
    parser.add_argument("--cases", action="store_const", const=list(CASES), dest="only")
    parser.add_argument("--only", type=names_among(CASES))
    arguments = parser.parse_args()
    return await (run_cases(arguments.only) if arguments.only else run_seeds(arguments))


# Connections end in the middle of TLS on purpose.
logging.getLogger("asyncio").setLevel(logging.CRITICAL)
sys.exit(0 if asyncio.run(main()) else 1)
