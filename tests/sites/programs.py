"""Runs a program of nats-py and one of nats.js at a site. Each repeats a turn of calls, and ends at its first error.

After each turn a program prints what it has read of the mirrored key `mode`: by a get, by a new watch, and by its first watch.
"""

import asyncio
import contextlib
import itertools
import json
import os
import sys
import time

import nats
from support.api import origin
from support.commands import REPO
from support.directory import files_of
from support.polling import until
from support.verdicts import require

COMMANDS = {
    "nats-py": [sys.executable, "-B", REPO / "tests/clients/python/at_site.py"],
    "nats.js": ["node", REPO / "tests/clients/javascript/at_site.js"],
}
OBJECTS = "OBJ_manuals"
CHECKS_BOUNDS = os.environ.get("CHECK_BOUNDS") != "0"
TURN_SECONDS_MAX = 2


class Program:
    def __init__(self, name, process):
        self.name = name
        self.process = process
        # Time and values of each turn.
        self.turns = []
        self.reader = asyncio.create_task(self.read())

    async def read(self):
        async for line in self.process.stdout:
            self.turns.append((time.monotonic(), json.loads(line)))

    async def await_turns(self, count, mode):
        """Waits for further turns, in all of which each read gives this value."""
        first = len(self.turns)

        def has_them():
            require(self.process.returncode is None, f"{self.name} has ended after {len(self.turns)} turns")
            return sum(values == [mode] * 3 for _, values in self.turns[first:]) >= count

        await until(f"{self.name} has read '{mode}' in {count} turns", has_them)


class Programs:
    def __init__(self, load, api, programs):
        self.load = load
        self.api = api
        self.programs = programs

    async def await_turns(self, count, mode):
        for program in self.programs:
            await program.await_turns(count, mode)

    async def work_in_cut(self):
        await self.load.put("mode", b"after")
        # nats-py purges the chunks even if it could not mark the object as deleted. The programs go on reading it.
        objects = await self.api.connection.jetstream(domain=self.api.domain, timeout=30).object_store("manuals")
        with contextlib.suppress(nats.errors.Error):
            await objects.delete("pump")
        await self.await_turns(3, "before")

    async def work_after_cut(self):
        await self.await_turns(1, "after")
        for name in ("KV_own", "OBJ_own"):
            require(not (await self.load.home.info(name))["state"]["messages"], f"the home has got the site's {name}")
        # These are the chunks of "pump", and three descriptions.
        for api in (self.load.home, self.api):

            async def has_no_old_chunks(api=api):
                return (await api.info(OBJECTS))["state"]["messages"] == 6

            await until(f"{api.domain} has only the chunks of present objects", has_no_old_chunks)
        for program in self.programs:
            times = [at for at, _ in program.turns]
            longest = max(later - earlier for earlier, later in itertools.pairwise(times))
            print(f"{program.name} {len(times)} turns of at most {longest:.2f} s, ", end="")
            require(not CHECKS_BOUNDS or longest <= TURN_SECONDS_MAX, f"the cut has held up {program.name}")


async def mirror_objects(load, api):
    """Stores an object of three chunks at the home, and waits until the site has it."""
    streams = load.home.connection.jetstream(timeout=30)
    await (await streams.create_object_store("manuals")).put("pump", b"pump" * 70_000)
    await api.create(OBJECTS, mirror=origin(OBJECTS, "home"), allow_rollup_hdrs=True, discard="new")
    last = (await load.home.info(OBJECTS))["state"]["last_seq"]

    async def has_object():
        return (await api.info(OBJECTS))["state"]["last_seq"] == last

    await until("the site has the object", has_object)


@contextlib.asynccontextmanager
async def running(load, site):
    await mirror_objects(load, load.sites[site])
    for api in (load.home, load.sites[site]):
        streams = api.connection.jetstream(domain=api.domain, timeout=30)
        await streams.create_key_value(bucket="own")
        await streams.create_object_store("own")
    await load.put("mode", b"before")
    await load.check_mirrors()
    arguments = [site.url, *files_of("acme/app"), site.domain]
    programs = []
    try:
        for name, command in COMMANDS.items():
            process = await asyncio.create_subprocess_exec(*command, *arguments, stdout=asyncio.subprocess.PIPE)
            programs.append(Program(name, process))
        group = Programs(load, load.sites[site], programs)
        await group.await_turns(1, "before")
        yield group
    finally:
        for program in programs:
            with contextlib.suppress(ProcessLookupError):
                program.process.kill()
            await program.process.wait()
