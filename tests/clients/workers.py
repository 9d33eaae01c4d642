"""Runs workers with the default settings of their libraries: through a backlog beside nats-server, and through restarts of the home.

run/tests/nats_workers_test.sh starts the mesh without its home, and this program with the Python of nats-py.
"""

import argparse
import asyncio
import contextlib
import os
import pathlib
import signal
import ssl
import sys
import time

import nats
from support import servers
from support.polling import until

HERE = pathlib.Path(__file__).parent
WORKERS = {
    "nats.js": ["node", HERE / "javascript/worker.js"],
    "nats-py": [sys.executable, HERE / "python/worker.py"],
    "async-nats": [HERE / "rust/target/debug/nats-client-rust", "worker"],
}
CHECKS_BOUNDS = os.environ.get("CHECK_BOUNDS") != "0"
PATIENCE_SECONDS = 120
# The backlog takes five times the lease.
JOBS, WORK_MS, LEASE_SECONDS = 50, 100, 1
RUNS_RATIO_MAX = 1.2
RESUME_SECONDS_MAX = 2
# Without bounds, a worker must still be faster than two missed heartbeats.
RESUME_SECONDS_GENEROUS = 20


class Place:
    """A server with the files of a client: URL, root, certificate and key."""

    def __init__(self, name, *arguments):
        self.name = name
        self.arguments = arguments

    @contextlib.asynccontextmanager
    async def streams(self):
        url, ca, cert, key = self.arguments
        tls = ssl.create_default_context(cafile=ca)
        tls.load_cert_chain(cert, key)
        async with await nats.connect(url, tls=tls) as connection:
            yield connection.jetstream(timeout=PATIENCE_SECONDS)

    async def is_served(self):
        with contextlib.suppress(nats.errors.Error):
            async with self.streams() as streams:
                return await streams.account_info()

    @contextlib.asynccontextmanager
    async def worker(self, library, stream, work_ms):
        command = [*WORKERS[library], *self.arguments, stream, work_ms]
        process = await asyncio.create_subprocess_exec(*map(str, command), stdout=asyncio.subprocess.PIPE)
        try:
            yield process
        finally:
            process.kill()
            await process.wait()


async def make_queue(streams, name, **consumer):
    await streams.add_stream(name=name, subjects=[name], retention="workqueue")
    await streams.add_consumer(name, durable_name="workers", **consumer)


async def count_runs(place, library, name):
    """Returns the runs that one worker needs until the queue is empty."""
    async with place.streams() as streams:
        await make_queue(streams, name, ack_wait=LEASE_SECONDS)
        await asyncio.gather(*(streams.publish(name, str(job).encode()) for job in range(JOBS)))

        async def is_empty():
            return (await streams.stream_info(name)).state.messages == 0

        async with place.worker(library, name, WORK_MS) as worker:
            await until(f"{library} to empty the queue on {place.name}", is_empty)
        runs = (await worker.stdout.read()).split()
    assert len(set(runs)) == JOBS, f"{library} has run {len(set(runs))} different jobs"
    return len(runs)


async def check_backlog(library, reference, places):
    names = [f"backlog-{list(WORKERS).index(library)}-{number}" for number in range(1 + len(places))]
    pairs = zip([reference, *places], names, strict=True)
    expected, *counts = await asyncio.gather(*(count_runs(place, library, name) for place, name in pairs))
    for place, runs in zip(places, counts, strict=True):
        is_fine = runs <= (RUNS_RATIO_MAX if CHECKS_BOUNDS else 2) * expected
        yield is_fine, f"{library} {place.name}: {JOBS} jobs in {runs} runs; {expected} on nats-server"


async def time_of_run(worker, payload):
    while await asyncio.wait_for(worker.stdout.readline(), PATIENCE_SECONDS) != payload + b"\n":
        assert not worker.stdout.at_eof(), "the worker has ended"
    return time.monotonic()


async def check_restarts(libraries, home, near, far, restarts, is_cell):
    """Restarts the home while workers in another region wait, and stores a job for each as soon as it is back."""
    names = [f"waiting-{number}" for number in range(len(libraries))]
    async with contextlib.AsyncExitStack() as stack:
        async with near.streams() as streams:
            for name in names:
                await make_queue(streams, name)
        pairs = zip(libraries, names, strict=True)
        workers = [await stack.enter_async_context(far.worker(library, name, 0)) for library, name in pairs]
        for stop, pause_seconds in restarts:
            async with near.streams() as streams:
                for name in names:

                    async def waits(streams=streams, name=name):
                        return (await streams.consumer_info(name, "workers")).num_waiting

                    await until("a pull", waits)
            home.process.send_signal(stop)
            await asyncio.to_thread(home.process.wait, PATIENCE_SECONDS)
            await asyncio.sleep(pause_seconds)
            await asyncio.to_thread(home.start, PATIENCE_SECONDS)
            if is_cell:
                # After a kill, a cell refuses requests until the old lease has ended.
                await until("the cell answers", near.is_served)
            began = time.monotonic()
            payload = f"{stop.name}-{pause_seconds}".encode()
            async with near.streams() as streams:
                await asyncio.gather(*(streams.publish(name, payload) for name in names))
            ends = await asyncio.gather(*(time_of_run(worker, payload) for worker in workers))
            for library, end in zip(libraries, ends, strict=True):
                is_fine = end - began <= (RESUME_SECONDS_MAX if CHECKS_BOUNDS else RESUME_SECONDS_GENEROUS)
                yield is_fine, f"{library} resumes {end - began:.2f} s after the home is back from {stop.name} and {pause_seconds} s"


async def check_all(options, home, reference):
    near = Place("at the home", *options.near)
    far = Place("in another region", *options.far)
    restarts = [(signal.SIGKILL, 3)]
    if CHECKS_BOUNDS:
        restarts += [(signal.SIGKILL, 0), (signal.SIGTERM, 0), (signal.SIGTERM, 3), (signal.SIGTERM, 40)]

    await until("a route to the home", far.is_served)
    checks = [check_backlog(library, reference, [near, far]) for library in options.library]
    failures = 0
    for check in [*checks, check_restarts(options.library, home, near, far, restarts, options.cell)]:
        async for is_fine, line in check:
            print("ok   " if is_fine else "FAIL ", line, flush=True)
            failures += not is_fine
    return failures


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cell", action="store_true", help="the home is the only running broker of a cell")
    parser.add_argument("--home", nargs=2, required=True, metavar=("BINARY", "CONFIGURATION"))
    parser.add_argument("--near", nargs=4, required=True, metavar=("URL", "CA", "CERT", "KEY"))
    parser.add_argument("--far", nargs=4, required=True, metavar=("URL", "CA", "CERT", "KEY"))
    parser.add_argument("--nats-server", required=True)
    parser.add_argument("--directory", type=pathlib.Path, required=True)
    parser.add_argument("--library", nargs="+", choices=WORKERS, required=True)
    options = parser.parse_args()
    binary, configuration = options.home
    command = [binary, "run", "-c", configuration]
    home = servers.Server("the home", options.near[0], [], command, log=str(options.directory / "home.log"))
    reference = servers.reference(options.nats_server, options.directory, 1 << 20, streams=True)
    try:
        home.start(PATIENCE_SECONDS)
        reference.start(PATIENCE_SECONDS)
        files = reference.identity[1:6:2]
        return asyncio.run(check_all(options, home, Place("nats-server", reference.url, *files)))
    finally:
        home.kill()
        reference.kill()


sys.exit(main())
