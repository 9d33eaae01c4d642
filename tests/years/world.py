"""Holds the machines, the devices and the books together, and lets the time pass while the test waits."""

import asyncio
import contextlib
import pathlib
import random
import re
import shlex
import subprocess
import urllib.request

from support.directory import GLOCAL
from support.polling import PATIENCE_SECONDS
from support.verdicts import Violation, require

from years.books import Books, Reading
from years.clock import DAY, MINUTE, NAP_SECONDS, STRIDE, Clock, date_of, rest
from years.devices import Devices
from years.machines import HUB, RELAY, Script, address_of, directory_of, execute

OPS_PORT = 32080
CONTEXT_OF = {"acme": "admin", "beta": "beta"}
# An answer must be true after this much skipped time. A broker is silent after two minutes, and the controller looks every 5 s.
SETTLE_SECONDS = 140
WAIT_SECONDS_MAX = 300
# A command that has not ended after this real time waits for something.
PROMPT_SECONDS = 0.1


class World:
    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.clock = Clock()
        self.books = Books(self.clock)
        self.devices = Devices(self.books)
        self.script = Script()
        # That release has faults that each check must find, so it shows that the checks work.
        self.is_release_0_8 = " 0.8." in subprocess.check_output([GLOCAL, "--version"], text=True)

    # ── Commands

    async def attempt(self, line):
        """Runs a line of shell that may fail, and writes it into the script."""
        self.script.add(line)
        result = await self.execute(line)
        if result.code != 0:
            self.script.add(f"# This has exited with {result.code}.")
        return result

    async def do(self, line):
        return (await self.attempt(line)).succeeded()

    async def do_in_real_time(self, line: str) -> None:
        """Runs a command of the database, which skips of the fabric's time would not speed up."""
        self.script.add(line)
        (await execute(line)).succeeded()

    async def ask(self, line):
        """Runs a line that changes nothing."""
        self.script.questions.append(line)
        return await self.execute(line)

    def write(self, path, text):
        pathlib.Path(path).write_text(text)
        self.script.add(f"printf %s {shlex.quote(text)} >{path}")

    async def execute(self, line):
        return await self.result_of(execute(line), f"'{line}'")

    async def result_of(self, coroutine, what):
        task = asyncio.ensure_future(coroutine)
        await self.wait_for([task], what)
        return task.result()

    async def wait_for(self, tasks, what):
        """Lets the time pass in growing skips, because most waits are for short timers."""
        await asyncio.wait(tasks, timeout=PROMPT_SECONDS)
        passed = 0
        while True:
            if not all(task.done() for task in tasks):
                await rest()
                await asyncio.wait(tasks, timeout=NAP_SECONDS)
            if all(task.done() for task in tasks):
                return
            require(passed < WAIT_SECONDS_MAX, f"{what} does not end")
            # Commands have deadlines of a few seconds.
            seconds = min(max(passed / 2, 0.05), 1 if passed < 15 else STRIDE)
            await self.clock.skip(seconds)
            passed += seconds

    async def get(self, host, path, bearer="", method="GET"):
        """Returns a page of a broker's port for operators."""
        url = f"http://{address_of(host)}:{OPS_PORT}{path}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {bearer}"}, method=method)
        direct = urllib.request.OpenerDirector()
        direct.add_handler(urllib.request.HTTPHandler())
        try:
            with await asyncio.to_thread(direct.open, request, timeout=PATIENCE_SECONDS) as answer:
                text = answer.read().decode()
        except OSError as error:
            raise Violation(f"{url}: {error}") from None
        require(answer.status == 200, f"{url}: {answer.status} {text}")
        return text

    # ── Time

    async def pass_time(self, seconds):
        self.script.pass_time(seconds)
        for _ in range(0, seconds, STRIDE):
            await self.clock.skip(STRIDE)

    async def quiet_devices(self):
        """Waits until each device has the answer to its reading, or has given up."""
        while attempts := self.devices.attempts():
            await self.wait_for(attempts, "the attempt of a device")
        self.devices.book_orders()

    async def publish(self, keys=None):
        self.devices.start_readings(keys)
        await self.quiet_devices()

    async def leap(self, seconds):
        """Skips minutes at once, as if all machines stood still."""
        await self.quiet_devices()
        self.script.add(f"clock leap {seconds}")
        await self.clock.skip(seconds)
        self.books.ended["pause", HUB] = self.clock.now()

    async def jump(self, days):
        await self.quiet_devices()
        date = date_of(self.clock.today() + days)
        # The timers of release 0.8.0 repeat each tick that they have missed, which takes minutes after some days.
        limit = [20 * MINUTE] if self.is_release_0_8 else []
        self.script.add(" ".join(map(str, ["clock jump", date, *limit])))
        await self.clock.jump(date, *limit)
        self.books.ended["pause", HUB] = self.clock.now()

    async def eventually(self, condition):
        """Lets the time pass until the condition raises no Violation, for two minutes at most."""
        passed = 0
        while True:
            self.script.questions.clear()
            try:
                return await condition()
            except Violation:
                if passed >= SETTLE_SECONDS:
                    raise
            pause = min(max(STRIDE, passed // (2 * STRIDE) * STRIDE), SETTLE_SECONDS - passed)
            await self.pass_time(pause)
            passed += pause

    # ── Settling

    async def settle(self):
        """Waits until the brokers in reach have their links, rules and renewals. Then each device publishes."""
        if any(fault.error_seconds < 0 and not fault.stops_link() for fault in self.books.faults):
            # A clock that is minutes behind has to reach the start of the hub's new certificate, and then of its own.
            for _ in range(2):
                await self.pass_time(2 * STRIDE)
                await self.leap(11 * MINUTE)
        await self.eventually(self.brokers_are_ready)
        await self.publish()

    async def brokers_are_ready(self):
        books = self.books
        for host in filter(books.runs, books.hosts()):
            self.note_day_of_counts(host)
        hosts = [host for host in books.hosts() if books.is_in_reach(host)]
        versions = set()
        for host, text in zip(
            hosts, await asyncio.gather(*(self.get(host, "/metrics") for host in hosts)), strict=True
        ):
            found = re.findall(r"^glocal_(edge_up|bundle_version|\w+_expires_seconds)\S* (\d+)$", text, re.MULTILINE)
            metrics = {name: int(value) for name, value in found}
            # The relay's other edge is that of the site behind it.
            is_linked = re.search(r"(?m)^glocal_edge_up\S*hq\S* 1$", text) if host == RELAY else metrics.get("edge_up")
            require(host == HUB or is_linked, f"the edge of {host} is down")
            if books.has("disk", host) or books.has("disk", HUB):
                continue
            versions.add(metrics["bundle_version"])
            for part in ("certificate", "bundle"):
                days = (metrics[f"{part}_expires_seconds"] - self.clock.now()) / DAY
                require(days > books.away_days, f"the {part} of {host} is not renewed, and lasts {days:.1f} days")
        require(len(versions) <= 1, f"the brokers in reach have different bundles: {versions}")

    def note_day_of_counts(self, host):
        """Looks whether a broker has begun today's record. On a full disk it cannot show that, so its counts may be of either day."""
        today = self.clock.today(host)
        with contextlib.suppress(FileNotFoundError):
            if f"\n= {date_of(today)} " in pathlib.Path(directory_of(host), "usage/current").read_text():
                self.books.counts.counts_in[host] = today
        is_known = self.books.counts.counts_in.get(host) == today
        require(is_known or self.books.has("disk", host), f"{host} has no record of usage for today")

    async def hub_problems(self) -> dict[str, str]:
        """Returns the highest level of each reason in the hub's status."""
        problems = (await self.ask("on hq status --json")).json()["problems"]
        problems.sort(key=lambda problem: problem["level"] == "critical")
        return {problem["reason"]: problem["level"] for problem in problems}

    async def collect(self, tenant):
        """Reads the readings that have reached the home since the last call."""
        books, mail = self.books, self.books.mail
        result = await self.ask(
            f"on hq stream get readings --from {mail.next_sequence[tenant]} --context {CONTEXT_OF[tenant]}"
        )
        lines = result.out.splitlines()
        books.count(HUB, tenant, fetched_messages=len(lines))
        books.count(HUB, tenant, False, fetched_messages=int(result.code != 0))
        for line in lines:
            sequence, _, *words = line.split()
            payload = words[-1] if words else ""
            reading = Reading(tenant, payload.partition("/")[0], payload)
            mail.next_sequence[tenant] = int(sequence) + 1
            mail.arrive(reading)
            if HUB in books.backups:
                books.backups[HUB].collected.add(reading)
        result.succeeded()
