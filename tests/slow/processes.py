"""Gives each case a process and a directory of its own, so that cases can run in parallel."""

import asyncio
import os
import signal
import sys
from collections.abc import Coroutine, Sequence
from typing import Any, TypeVar

from support.directory import DIRECTORY

Result = TypeVar("Result")


def run_until_signal(main: Coroutine[Any, Any, Result]) -> Result:
    """Like `asyncio.run`, but SIGTERM also cancels the coroutine, which then ends its child processes."""

    async def cancellable() -> Result:
        task = asyncio.create_task(main)
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, lambda: task.cancelling() or task.cancel())
        return await task

    try:
        return asyncio.run(cancellable())
    except asyncio.CancelledError:
        sys.exit(130)


async def run_apart(name: str, command: Sequence[str]) -> str:
    """Returns the output of a command whose MESH_DIR is the new directory `name`. Its errors go to `errors` there."""
    directory = DIRECTORY / name
    directory.mkdir()
    variables = {**os.environ, "MESH_DIR": str(directory), "GLOCAL_CONFIG_DIR": str(directory / "contexts")}
    with (directory / "errors").open("w") as errors:
        pipe = asyncio.subprocess.PIPE
        # The process runs the link. In a session of its own, Linux wakes it in time on a busy machine.
        process = await asyncio.create_subprocess_exec(
            *command, env=variables, stdout=pipe, stderr=errors, start_new_session=True
        )
    try:
        printed, _ = await process.communicate()
    finally:
        if process.returncode is None:
            process.terminate()
            await process.wait()
    return printed.decode()
