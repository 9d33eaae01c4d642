"""Runs one seed in the namespaces of run/lib/years.sh. run/tests/years_test.sh starts it."""

import argparse
import asyncio
import pathlib
import sys
import time
import traceback

from support.verdicts import Violation

from years.actions import ACTIONS
from years.actions.forward import set_up_forward
from years.actions.sites import found_fabric
from years.checks import CHECKS
from years.machines import HOSTS, directory_of
from years.story import Story
from years.world import World


def options():
    parser = argparse.ArgumentParser()
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--keep", type=pathlib.Path, required=True, help="directory for the script and the logs")
    parser.add_argument("--years", type=float, default=1)
    parser.add_argument("--actions", type=lambda text: text.split(","))
    parser.add_argument("--checks", type=lambda text: text.split(","), default=list(CHECKS))
    parser.add_argument("--story", action="store_true")
    return parser.parse_args()


def steps(story, wanted):
    if wanted.actions:
        yield from map(story.wish, wanted.actions)
        return
    while story.day() < wanted.years * 365.25:
        yield story.next()
    # At the end, all must be as good as new.
    while story.world.books.faults:
        yield story.repair(story.world.books.faults[0])
    yield "jump", 1


async def settle_and_check(world, names):
    await world.settle()
    for name in names:
        try:
            await world.eventually(lambda name=name: CHECKS[name](world))
        except Violation as violation:
            raise Violation(f"the check '{name}' fails: {violation}") from None


async def live(world, wanted):
    """Returns a summary of the run."""
    world.script.comment("The tutorial")
    await found_fabric(world)
    if "table" in wanted.checks and not world.is_release_0_8:
        await set_up_forward(world)
    await settle_and_check(world, wanted.checks)
    story = Story(world)
    began, number = time.monotonic(), 0
    for number, (name, target) in enumerate(steps(story, wanted), 1):
        title = f"Step {number}, day {story.day()}: {name} {target}"
        world.script.comment(title)
        if wanted.story:
            print(f"      {time.monotonic() - began:4.0f} s  {title}", flush=True)
        # These readings are under way during the action.
        world.devices.start_readings()
        await ACTIONS[name].run(world, target)
        await settle_and_check(world, wanted.checks)
    return f"{story.day()} days, {number} steps, {world.books.mail.arrived} readings; {world.books.table.summary()}"


def keep_files(world, wanted, title):
    wanted.keep.mkdir(parents=True, exist_ok=True)
    for host in HOSTS:
        logs = [pathlib.Path(host, "earlier.log"), pathlib.Path(directory_of(host), "broker.log")]
        (wanted.keep / f"{host}.log").write_bytes(b"".join(log.read_bytes() for log in logs if log.exists()))
    for log in pathlib.Path().glob("*.log"):
        (wanted.keep / log.name).write_bytes(log.read_bytes())
    script = wanted.keep / "script.sh"
    script.write_text(world.script.text(title))
    return script


async def main():
    wanted = options()
    world = World(wanted.seed)
    began = time.monotonic()
    try:
        summary = await live(world, wanted)
    except Exception as error:  # noqa: BLE001 (a fault of the test needs the script, too)
        reason = str(error) if isinstance(error, Violation) else traceback.format_exc()
        world.script.comment(reason)
        script = keep_files(world, wanted, f"Seed {wanted.seed} of the test of years, up to its failure.")
        print(f"FAIL  seed {wanted.seed}: {reason.strip()}".replace("\n", "\n      "))
        print(f"      The commands follow. They are also in {script}, beside the logs.")
        print(script.read_text())
        return 1
    keep_files(world, wanted, f"Seed {wanted.seed} of the test of years.")
    print(f"ok    seed {wanted.seed}: each answer is true ({summary}; {time.monotonic() - began:.0f} s)")
    return 0


sys.exit(asyncio.run(main()))
