"""Runs programs, and the functions of the shell library."""

import asyncio
import contextlib
import pathlib
import shutil
import subprocess

from support.verdicts import require

REPO = pathlib.Path(__file__).resolve().parents[2]
LIBRARY = 'source "$0/lib.sh" && source "$0/lib/join.sh" && source "$0/lib/postgres.sh"'


async def run(*command):
    """Returns the output and the errors of a command, which must succeed."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*map(str, command), stdout=pipe, stderr=pipe)
    printed, errors = await process.communicate()
    require(process.returncode == 0, f"{' '.join(map(str, command))}: {errors.decode()}")
    return printed.decode() + errors.decode()


async def helper(*command):
    """Runs a function of the shell library."""
    return await run("bash", "-c", f'{LIBRARY} && "$@"', REPO / "run", *command)


def shell(script, *arguments):
    """Runs a script with the shell library, and returns its output."""
    command = ["bash", "-c", f"set -eo pipefail; {LIBRARY}; {script}", REPO / "run", *map(str, arguments)]
    return subprocess.run(command, cwd=REPO, stdout=subprocess.PIPE, text=True, check=True).stdout


def free_port():
    """Returns a port that no other test gets, also while its server restarts."""
    return int(shell("free_ports 1"))


@contextlib.asynccontextmanager
async def running(*command, **options):
    process = await asyncio.create_subprocess_exec(*map(str, command), **options)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


def remove(path):
    if path.is_dir():
        shutil.rmtree(path)
    path.unlink(missing_ok=True)
