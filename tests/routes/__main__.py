"""Runs each case in a process of its own. See run/tests/routes_test.sh."""

import asyncio
import sys

from routes.cases import CASES, WATCH_SECONDS
from routes.diamond import Diamond
from routes.options import OPTIONS
from slow.processes import run_and_exit, run_apart
from support.checks import check
from support.directory import DIRECTORY

CASES_AT_ONCE = 4


async def run_in_process(name, places):
    async with places:
        printed = await run_apart(name, [sys.executable, "-m", "routes", "--here", name, *sys.argv[1:]])
    print(printed or f"FAIL  {name} is cut short\n{(DIRECTORY / name / 'errors').read_text()}", end="", flush=True)


async def main():
    if OPTIONS.here:
        async with Diamond() as diamond:
            await check(CASES[OPTIONS.here], diamond, seconds=WATCH_SECONDS + 400)
        return
    places = asyncio.Semaphore(CASES_AT_ONCE)
    async with asyncio.TaskGroup() as group:
        for name in OPTIONS.cases or CASES:
            group.create_task(run_in_process(name, places))


run_and_exit(main())
