"""taskiq: tasks in a stream, and their results in an object store. `taskiq worker with_taskiq:broker` runs the workers."""

import asyncio
import sys

from settings import TLS, URL
from taskiq import TaskiqEvents
from taskiq_nats import PullBasedJetStreamBroker
from taskiq_nats.result_backend import NATSObjectStoreResultBackend

# A result has several chunks.
COPIES = 30_000

results = NATSObjectStoreResultBackend(URL, tls=TLS)
broker = PullBasedJetStreamBroker(URL, tls=TLS).with_result_backend(results)


def say(line):
    """Writes the line in one piece, because the workers share their output."""
    sys.stdout.write(f"> {line}\n")


@broker.on_event(TaskiqEvents.WORKER_STARTUP)
async def announce(_state):
    say("ready")


@broker.task("repeat")
async def repeat(job: str) -> str:
    say(f"task {job}")
    return job * COPIES


async def await_result(job, task):
    result = await task.wait_result()
    say(f"result {job}" if result.return_value == job * COPIES else f"wrong result {job}")


async def send():
    await broker.startup()
    async with asyncio.TaskGroup() as waiting:
        while job := (await asyncio.to_thread(sys.stdin.readline)).strip():
            waiting.create_task(await_result(job, await repeat.kiq(job)))
            say(f"sent {job}")
    await broker.shutdown()


if __name__ == "__main__":
    asyncio.run(send())
