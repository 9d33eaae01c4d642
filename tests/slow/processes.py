"""Gives each case a process and a directory of its own, so that cases can run in parallel."""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Coroutine, Sequence
from typing import Any, NoReturn

from support.directory import DIRECTORY


def run_and_exit(main: Coroutine[Any, Any, None]) -> NoReturn:
    """Runs a coroutine, and ends the process. A signal cancels the coroutine, which then ends its child processes.

    `asyncio.run` would wait for all other tasks, and those of nats-py can ignore their cancellation.
    """
    loop = asyncio.new_event_loop()
    task = loop.create_task(main)
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, lambda: task.cancelling() or task.cancel())
    with contextlib.suppress(asyncio.CancelledError):
        loop.run_until_complete(task)
    sys.stdout.flush()
    os._exit(130 if task.cancelled() else 0)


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


async def run_case(module: str, name: str) -> None:
    """Runs a module again with the option `--here NAME`, and prints its results."""
    printed = await run_apart(name, [sys.executable, "-m", module, *sys.argv[1:], "--here", name])
    errors = DIRECTORY / name / "errors"
    print(printed or f"FAIL  {name} ends without a result\n{errors.read_text()}", end="", flush=True)
