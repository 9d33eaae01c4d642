"""Starts `glocal dev` with a home and a temporary directory of its own, so that a check sees each file that it leaves."""

import asyncio
import contextlib
import json
import os
import pathlib
import signal
import tempfile
from asyncio.subprocess import PIPE

from support.directory import DIRECTORY, GLOCAL
from support.verdicts import require, same


class Machine:
    """An empty directory, which is the home, the working directory and TMPDIR of the commands."""

    def __init__(self):
        self.path = pathlib.Path(tempfile.mkdtemp(dir=DIRECTORY))
        self.environment = {"HOME": str(self.path), "TMPDIR": str(self.path), "PATH": os.environ["PATH"]}
        # The broker's warnings depend on the machine, such as those of a stall or a full disk. The proxy's remain.
        self.environment["GLOCAL_LOG"] = "error"

    def files(self):
        return sorted(str(file.relative_to(self.path)) for file in self.path.rglob("*"))

    @contextlib.asynccontextmanager
    async def spawn(self, *command, stdout=PIPE):
        process = await asyncio.create_subprocess_exec(
            *map(str, command), stdout=stdout, stderr=PIPE, cwd=self.path, env=self.environment, start_new_session=True
        )
        try:
            yield process
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()

    async def run(self, *command, status=0):
        """Runs a command to its end, and returns all that it has printed."""
        async with self.spawn(*command) as process:
            printed = b"".join(await process.communicate()).decode()
        same(process.returncode, status, f"exit code of {command}, which printed {printed!r}")
        return printed

    async def refuses(self, arguments, status, *texts):
        printed = await self.run(GLOCAL, "dev", *arguments, status=status)
        for text in texts:
            require(text in printed, f"{arguments}: no {text!r} in {printed!r}")

    @contextlib.asynccontextmanager
    async def dev(self, *arguments, stop=signal.SIGTERM, prefix=()):
        """Yields the JSON of a fabric with free ports. Its standard error is in `stderr` after the stop."""
        async with self.spawn(*prefix, GLOCAL, "dev", "--port", "0", "--json", *arguments) as process:
            line = await process.stdout.readline()
            if not line:
                raise RuntimeError((await process.stderr.read()).decode())
            fabric = json.loads(line)
            yield fabric
            process.send_signal(stop)
            rest, errors = await process.communicate()
            fabric["stderr"] = errors.decode()
            same((process.returncode, rest), (0, b""), f"exit code and further output, after {errors!r}")
            require(not has_processes(process.pid), "a process is left")


def has_processes(group):
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True


def port_of(url):
    return int(url.rpartition(":")[2])
