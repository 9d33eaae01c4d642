"""The time of all machines. clock.c shows it to their processes.

In the test, it runs much more slowly than the real time, and skips ahead when all processes wait. So idle brokers cost little, and a
busy machine makes nobody miss a deadline. As a program, this module moves the time for the script of a failure.
"""

import asyncio
import calendar
import ctypes
import glob
import math
import mmap
import os
import sys
import time

from support.polling import PATIENCE_SECONDS
from support.verdicts import require

MINUTE, HOUR, DAY = 60, 3600, 86400
# A day's work begins at this time, so that it never crosses midnight by itself.
MORNING = 2 * HOUR
# Longest skip that no bridge takes for a failure.
STRIDE = 5
# QUIC delays an acknowledgement for less than this time.
ACK_DELAY_SECONDS = 0.03
# A sleeping thread notices a skip within this real time.
NAP_SECONDS = 0.045
# A bridge in a tunnel comes up in fewer steps.
REST_ROUNDS_MAX = 20
# Real seconds for one second of the machines. A script has 1.
SLOWDOWN = int(os.environ.get("YEARS_SLOWDOWN", "1"))


def day_of(moment):
    return int(moment // DAY)


def date_of(day):
    return time.strftime("%Y-%m-%d", time.gmtime(day * DAY))


def shared_offset(path):
    """Returns the nanoseconds in a file. One store changes them, so no process reads half a value."""
    with open(path, "r+b") as file:
        return ctypes.c_int64.from_buffer(mmap.mmap(file.fileno(), 8))


def is_running(thread):
    try:
        with open(f"{thread}/stat", "rb", buffering=0) as file:
            return file.read(256).rpartition(b") ")[2][:1] in (b"R", b"D")
    except OSError:
        return False


async def rest():
    """Waits until the other processes in this namespace are idle.

    A thread that falls asleep may have woken another, as in each step of a handshake. On a busy machine, a skip after only one look would
    make such a handshake miss its deadline, again and again. Traffic without a pause ends the wait after some rounds.
    """
    own = f"/proc/{os.getpid()}/"
    threads = [thread for thread in glob.glob("/proc/[0-9]*/task/*") if not thread.startswith(own)]
    deadline = time.monotonic() + PATIENCE_SECONDS
    for _ in range(REST_ROUNDS_MAX):
        running = list(filter(is_running, threads))
        if not running:
            return
        while running:
            require(time.monotonic() < deadline, f"these threads never rest: {running}")
            await asyncio.sleep(0.01)
            running = list(filter(is_running, running))


class Clock:
    def __init__(self):
        self.skipped = shared_offset("skipped")
        self.epoch = shared_offset("epoch")
        self.errors = {os.path.dirname(path): shared_offset(path) for path in glob.glob("*/clock")}

    def now(self, host=None):
        """Returns the right time, or the one that a host shows."""
        error = self.errors[host].value if host else 0
        return time.monotonic() / SLOWDOWN + (self.skipped.value + self.epoch.value + error) / 1e9

    def today(self, host=None):
        return day_of(self.now(host))

    def set_error(self, host, seconds):
        self.errors[host].value = seconds * 10**9

    async def start(self, date):
        # The allocator gives the kernel deadlines that clock.c does not see. If these were in the past, its thread would spin.
        self.skipped.value = time.monotonic_ns() + DAY * 10**9
        await self.jump(date, monotonic_max=0)

    async def jump(self, date, monotonic_max=math.inf):
        """Skips to the morning of a day."""
        seconds = calendar.timegm(time.strptime(date, "%Y-%m-%d")) + MORNING - int(self.now())
        wall_only = max(0, seconds - monotonic_max)
        self.epoch.value += wall_only * 10**9
        await self.skip(seconds - wall_only)

    async def skip(self, seconds):
        """Moves both clocks, and returns when the processes have done the work that has become due."""
        if seconds >= 1:
            # An acknowledgement that waited through the skip would make the skip a round trip of its bridge.
            for _ in range(1 if seconds <= STRIDE else 3):
                await self.advance(ACK_DELAY_SECONDS)
        await self.advance(seconds)

    async def advance(self, seconds):
        self.skipped.value += int(seconds * 1e9)
        await asyncio.sleep(NAP_SECONDS)
        await rest()


async def main(verb, *words):
    clock = Clock()
    if verb == "start":
        await clock.start(words[0])
    elif verb == "set":
        clock.set_error(words[0], int(words[1]))
    elif verb == "jump":
        await clock.jump(words[0], *map(int, words[1:]))
    elif verb == "leap":
        await clock.skip(int(words[0]))
    else:
        for _ in range(0, int(words[0]), STRIDE):
            await clock.skip(STRIDE)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
