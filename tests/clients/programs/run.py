"""Runs programs of frameworks, with their default settings, on nats-server and on Glocal in another region than the home's.

Each program has two roles. `serve` handles jobs, and `send` stores a job for each line of its input. Both report what they do
in lines that begin with `> `. All other output goes to a log. run/tests/nats_programs_test.sh starts the mesh without its home,
and this program.
"""

import argparse
import asyncio
import collections
import contextlib
import dataclasses
import os
import pathlib
import signal
import ssl
import sys
import time

import nats
from support import servers
from support.polling import Late, until

HERE = pathlib.Path(__file__).resolve().parent
PATIENCE_S = 120
JOBS = 10


@dataclasses.dataclass
class Program:
    serve: list
    send: list
    # Words that the two roles report for each job, besides `sent`.
    words: tuple
    # Number of times that `serve` reports `ready`.
    processes: int = 1
    # True if the consumers are durable and shared. Otherwise a new service reads all jobs again.
    is_shared: bool = True


def roles(*command):
    return [*command, "serve"], [*command, "send"]


PROGRAMS = {
    "faststream": Program(*roles(sys.executable, "with_faststream.py"), ("stream", "bucket"), is_shared=False),
    "taskiq": Program(
        [sys.executable, "-m", "taskiq", "worker", "with_taskiq:broker"],
        [sys.executable, "with_taskiq.py"],
        ("task", "result"),
        processes=2,
    ),
    "moleculer": Program(*roles("node", "with_moleculer.js"), ("failed", "retried")),
    "nestjs": Program(*roles("node", "with_nestjs.js"), ("event",)),
}


class Failure(Exception):
    pass


class Place:
    """A server, and the files of its client."""

    def __init__(self, name, url, ca, cert, key):
        self.name = name
        self.url = url
        self.environment = {"NATS_URL": url, "NATS_CA": ca, "NATS_CERT": cert, "NATS_KEY": key}
        self.tls = ssl.create_default_context(cafile=ca)
        self.tls.load_cert_chain(cert, key)
        self.streams = None

    async def connect(self):
        connection = await nats.connect(self.url, tls=self.tls, connect_timeout=PATIENCE_S)
        self.streams = connection.jetstream()

    async def unfinished(self):
        """Returns the consumers that have open messages, or the error if the streams are unavailable."""
        try:
            names = [stream.config.name for stream in await self.streams.streams_info()]
            consumers = [consumer for name in names for consumer in await self.streams.consumers_info(name)]
        except nats.errors.Error as error:
            return [repr(error)]
        return [f"{consumer.stream_name}/{consumer.name}" for consumer in consumers if consumer.num_ack_pending]

    async def settle(self):
        async def has_finished():
            return not await self.unfinished()

        try:
            await until("all work is finished", has_finished, PATIENCE_S)
        except Late:
            raise Failure(f"{self.name} has unfinished work: {', '.join(await self.unfinished())}") from None


class Deployment:
    """The processes of one program on one server. They must report exactly the expected lines."""

    def __init__(self, name, place, directory):
        self.name = f"{name} on {place.name}"
        self.program = PROGRAMS[name]
        self.place = place
        self.log = directory / f"{name}-{place.name}.log"
        # The task that reads the output of each running process.
        self.readers = {}
        self.sender = None
        self.jobs = []
        self.expected = collections.Counter()
        self.reported = collections.Counter()

    async def start(self, command):
        environment = {**os.environ, **self.place.environment, "PYTHONUNBUFFERED": "1", "PYTHONDONTWRITEBYTECODE": "1"}
        pipe = asyncio.subprocess.PIPE
        with self.log.open("ab") as log:
            # taskiq's workers are children of the process, so each process gets a group of its own.
            process = await asyncio.create_subprocess_exec(
                *command, cwd=HERE, env=environment, stdin=pipe, stdout=pipe, stderr=log, start_new_session=True
            )
        self.readers[process] = asyncio.create_task(self.read(process))
        return process

    async def read(self, process):
        with self.log.open("ab", buffering=0) as log:
            async for line in process.stdout:
                log.write(line)
                if line.startswith(b"> "):
                    self.reported[line[2:].decode().strip()] += 1

    async def stop(self, processes):
        for process in list(processes):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await self.readers.pop(process)
            await process.wait()

    def expect(self, words, jobs):
        self.expected.update(f"{word} {job}" for word in words for job in jobs)

    async def await_reports(self):
        def has_ended():
            return any(reader.done() for reader in self.readers.values())

        def is_decided():
            return self.reported == self.expected or self.reported - self.expected or has_ended()

        with contextlib.suppress(Late):
            await until("all reports have come", is_decided, PATIENCE_S)
        if self.reported != self.expected:
            missing, surplus = list(self.expected - self.reported), list(self.reported - self.expected)
            ending = "; a process has ended" if has_ended() else ""
            raise Failure(f"{self.name}: lacks {missing}, has too many {surplus}{ending}; see {self.log}")

    async def start_service(self):
        await self.start(self.program.serve)
        self.expected["ready"] += self.program.processes
        await self.await_reports()

    def send(self):
        jobs = [f"job-{len(self.jobs) + number}" for number in range(JOBS)]
        self.jobs += jobs
        self.sender.stdin.write("".join(f"{job}\n" for job in jobs).encode())
        self.expect(["sent"], jobs)
        return jobs

    async def work(self):
        self.expect(self.program.words, self.send())
        await self.await_reports()

    async def begin(self):
        await self.start_service()
        self.sender = await self.start(self.program.send)
        await self.work()

    async def replace_service(self):
        """Kills the service, and stores jobs for the next one."""
        await self.stop(process for process in self.readers if process is not self.sender)
        jobs = self.send()
        await self.await_reports()
        self.expect(self.program.words, jobs if self.program.is_shared else self.jobs)
        await self.start_service()

    async def add_service(self):
        if not self.program.is_shared:
            self.expect(self.program.words, self.jobs)
        await self.start_service()
        jobs = self.send()
        self.expect(self.program.words, jobs if self.program.is_shared else 2 * jobs)
        await self.await_reports()


async def run_stage(what, deployments, action):
    """Runs an action of all deployments at once, and waits until their servers have all acknowledgements."""

    async def run(deployment):
        began = time.monotonic()
        await action(deployment)
        print(f"ok    {deployment.name} {what} ({time.monotonic() - began:.1f} s)", flush=True)

    outcomes = await asyncio.gather(*map(run, deployments), return_exceptions=True)
    if errors := [outcome for outcome in outcomes if outcome]:
        raise ExceptionGroup(what, errors)
    for place in {deployment.place for deployment in deployments}:
        await place.settle()
    for deployment in deployments:
        await deployment.await_reports()


async def restart(home, stop, pause_s):
    home.process.send_signal(stop)
    await asyncio.to_thread(home.process.wait, PATIENCE_S)
    await asyncio.sleep(pause_s)
    await asyncio.to_thread(home.start, PATIENCE_S)


async def run_stages(deployments, home, far, is_short):
    await far.settle()
    await run_stage("handles each job once", deployments, Deployment.begin)
    # The pause is longer than the life of a consumer without a listener, and than two heartbeats of a watcher.
    for stop, pause_s in [(signal.SIGKILL, 0)] if is_short else [(signal.SIGKILL, 0), (signal.SIGTERM, 20)]:
        await restart(home, stop, pause_s)
        await far.settle()
        affected = [deployment for deployment in deployments if deployment.place is far]
        await run_stage(f"goes on after {stop.name} of the home and {pause_s} s", affected, Deployment.work)
    if not is_short:
        await run_stage("gets the jobs that were stored while it was down", deployments, Deployment.replace_service)
        await run_stage("runs in two copies", deployments, Deployment.add_service)


async def run_programs(options, home, reference):
    far = Place("Glocal", *options.far)
    places = [Place("nats-server", reference.url, *reference.identity[1:6:2]), far]
    deployments = [Deployment(name, place, options.directory) for place in places for name in options.program]
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    for place in places:
        await place.connect()
    try:
        await run_stages(deployments, home, far, options.short)
    finally:
        for deployment in deployments:
            await deployment.stop(deployment.readers)


def main():
    parser = argparse.ArgumentParser(prog="run/tests/nats_programs_test.sh", description=__doc__.splitlines()[0])
    parser.add_argument("--program", nargs="+", choices=PROGRAMS, default=list(PROGRAMS), help="only these programs")
    parser.add_argument("--short", action="store_true", help="end after the first restart of the home")
    parser.add_argument("--home", nargs=3, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--far", nargs=4, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--nats-server", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--directory", type=pathlib.Path, required=True, help=argparse.SUPPRESS)
    options = parser.parse_args()
    binary, configuration, url = options.home
    command = [binary, "run", "-c", configuration]
    home = servers.Server("the home", url, [], command, log=str(options.directory / "home.log"))
    reference = servers.reference(options.nats_server, options.directory, 1 << 20, streams=True)
    status = 0
    try:
        home.start(PATIENCE_S)
        reference.start(PATIENCE_S)
        asyncio.run(run_programs(options, home, reference))
    except* Failure as failures:
        for failure in failures.exceptions:
            print(f"FAIL  {failure}")
        status = 1
    finally:
        home.kill()
        reference.kill()
    return status


sys.exit(main())
