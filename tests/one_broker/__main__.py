"""Runs the same application script at one broker and on a random mesh. See run/tests/one_broker_test.sh."""

import argparse
import asyncio
import functools
import os
import random
import sys

from one_broker import scenes
from one_broker.clients import Clients
from one_broker.mesh import Layout, Mesh
from slow.processes import run_and_exit, run_apart
from support.directory import DIRECTORY
from support.polling import PATIENCE_SECONDS

SEEDS_AT_ONCE = 3


def read_options():
    parser = argparse.ArgumentParser(prog="run/tests/one_broker_test.sh")
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--seeds", type=int, default=1)
    parser.add_argument("--binary", nargs=2, action="append", default=[], metavar=("BROKER", "PATH"))
    parser.add_argument("--here", type=int, help=argparse.SUPPRESS)
    return parser.parse_args()


OPTIONS = read_options()


def draw_script(chance, layout):
    """Returns each kind of scene once or twice, and then a rolling restart."""
    script = list(scenes.SCENES) * (1 if OPTIONS.short else 2)
    chance.shuffle(script)
    if not OPTIONS.short and chance.random() < 0.2:
        script.append(scenes.late_reply)
    places = chance.sample(layout.places, 1 if OPTIONS.short else len(layout.places))
    for place in places:
        script.append(functools.update_wrapper(functools.partial(scenes.restart, place=place), scenes.restart))
    return script


async def play(scene, mesh, name, is_one_broker):
    """Returns the result and the exception of a scene. An error is a result, too."""
    try:
        async with asyncio.timeout(2 * PATIENCE_SECONDS), Clients(mesh, is_one_broker) as clients:
            return await scene(clients, mesh.layout, random.Random(name), name)
    except Exception as error:  # noqa: BLE001 (the other scenes go on)
        return error, None


async def compare(seed):
    chance = random.Random(seed)
    layout = Layout(chance)
    async with Mesh(layout, dict(OPTIONS.binary)) as mesh:
        await mesh.start()
        for number, scene in enumerate(draw_script(chance, layout)):
            name = f"s{seed}n{number}"
            (expected, _), (found, exception) = await asyncio.gather(
                play(scene, mesh, name, is_one_broker=True), play(scene, mesh, name, is_one_broker=False)
            )
            if expected and found == expected:
                print(f"ok    {name}: {scene.__doc__}", flush=True)
            elif exception and not any(isinstance(result, Exception) for result in (expected, found)):
                print(f"ok    {name}: {scene.__doc__}, apart from {exception}", flush=True)
            else:
                print(f"FAIL  {name}: {scene.__doc__}\n      {found!r}\n      at one broker: {expected!r}")
                print(f"      {layout}", flush=True)


async def run_in_process(seed, places):
    async with places:
        printed = await run_apart(str(seed), [sys.executable, "-m", "one_broker", *sys.argv[1:], "--here", str(seed)])
    errors = (DIRECTORY / str(seed) / "errors").read_text()
    print(printed + (f"FAIL  seed {seed} is cut short\n{errors}" if "done" not in printed else ""), end="", flush=True)


async def main():
    if OPTIONS.here is not None:
        await compare(OPTIONS.here)
        print(f"ok    seed {OPTIONS.here} is done")
        return
    first = int(os.environ.get("TEST_SEED", "0"))
    places = asyncio.Semaphore(SEEDS_AT_ONCE)
    async with asyncio.TaskGroup() as group:
        for seed in range(first, first + OPTIONS.seeds):
            group.create_task(run_in_process(seed, places))


run_and_exit(main())
