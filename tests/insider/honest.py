#!/usr/bin/env python3
"""Measures what an honest tenant feels before and while a command runs.

    honest.py [--at NODE] [--beyond NODE] [--stored] COMMAND…

tenantA publishes 200 messages/s at one broker to a subscriber there and to one behind a bridge, and opens a new session with a
subscription four times a second. The command starts after a second. Prints one line: for each subscriber the 99th percentile of the
latency before the command, then the median, the 99th percentile and the maximum from its start on; then the slowest new session, all
in ms, with `inf` for a session that failed; the numbers of messages sent and of copies lost.
With --stored, a stream stores each message first, and republishes it. The exit code is the command's.
"""

import argparse
import math
import os
import struct
import subprocess
import sys
import threading
import time

from stream_requests import ask
from support.raw_nats import Connection
from support.polling import Late, wait_for

RATE_PER_S = 200
BEFORE_S = 1
# How long the measurement goes on after the end of the command: a broker has work with sessions that end, too.
AFTER_S = 0.7
# How long a message or a new session may take before it counts as lost or failed.
PATIENCE_S = 60 if os.environ.get("CHECK_BOUNDS") == "0" else 5
# A message is its number and the time when it was due.
MESSAGE = struct.Struct("<Qd")
PROBE = 0
STREAM = {"name": "honest", "subjects": ["honest.stored"], "republish": {"src": "honest.stored", "dest": "honest.news"}}


class Subscriber:
    """Notes when each message arrives."""

    def __init__(self, agent, node):
        self.latency_ms = {}
        self.connected = False
        self.client = Connection.of_agent(agent, node)
        self.client.send(b"SUB honest.news 1\r\n")
        self.client.round_trip()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        try:
            while True:
                number, due = MESSAGE.unpack(self.client.next().payload[-MESSAGE.size :])
                if number == PROBE:
                    self.connected = True
                else:
                    self.latency_ms[number] = (time.perf_counter() - due) * 1000
        except OSError as error:
            print(f"an honest subscriber was closed: {error}", file=sys.stderr)

    def figures(self, first):
        """The 99th percentile before the first message of the attack; the median, the 99th percentile and the maximum from there on."""
        before = [ms for number, ms in self.latency_ms.items() if number < first]
        during = [ms for number, ms in self.latency_ms.items() if number >= first]
        return part(before, 0.99), part(during, 0.5), part(during, 0.99), part(during, 1)


def part(latencies_ms, share):
    ordered = sorted(latencies_ms) or [PATIENCE_S * 1000]
    return ordered[int(share * (len(ordered) - 1))]


class Newcomer:
    """Opens one session after the other and subscribes."""

    def __init__(self, agent, node):
        self.slowest_ms = 0
        self.over = threading.Event()
        self.thread = threading.Thread(target=self.come, args=(agent, node))
        self.thread.start()

    def come(self, agent, node):
        while not self.over.wait(0.25):
            began = time.perf_counter()
            try:
                client = Connection.of_agent(agent, node, PATIENCE_S)
                client.send(b"SUB honest.other 1\r\n")
                client.round_trip()
                client.close()
                if client.error:
                    raise ConnectionError(client.error)
                taken = time.perf_counter() - began
            except OSError as error:
                print(f"a new honest session failed: {error}", file=sys.stderr)
                taken = math.inf
            self.slowest_ms = max(self.slowest_ms, taken * 1000)

    def end(self):
        self.over.set()
        self.thread.join()


class Publisher:
    """Publishes to the subscribers, directly or through a stream."""

    def __init__(self, agent: str, node: str, is_stored: bool) -> None:
        self.client = Connection.of_agent(agent, node)
        self.subject = b"honest.stored" if is_stored else b"honest.news"
        if is_stored:
            ask(self.client, b"STREAM.CREATE.honest", STREAM)

    def publish(self, number: int, due: float) -> None:
        self.client.send(b"PUB %b %d\r\n%b\r\n" % (self.subject, MESSAGE.size, MESSAGE.pack(number, due)))


def comes_true(condition, seconds):
    try:
        return wait_for("the condition holds", condition, seconds)
    except Late:
        return False


def connected(publisher, subscribers):
    """True once a message has reached both subscribers: interest takes a moment to cross a bridge."""
    publisher.publish(PROBE, 0)
    return comes_true(lambda: all(subscriber.connected for subscriber in subscribers), 0.1)


def publish_while(goes_on, publisher, first):
    """Publishes each message when it is due, whatever the broker does. Returns the number after the last one."""
    start, number = time.perf_counter(), first
    while goes_on():
        due = start + (number - first) / RATE_PER_S
        time.sleep(max(0, due - time.perf_counter()))
        publisher.publish(number, due)
        number += 1
    return number


def measure(options):
    near, far = Subscriber("tenantA/alice@region-a", options.at), Subscriber("tenantA/anna@region-b", options.beyond)
    publisher = Publisher("tenantA/alice@region-a", options.at, options.stored)
    if not comes_true(lambda: connected(publisher, (near, far)), 2 * PATIENCE_S):
        sys.exit("no message crosses the bridge")
    began = time.monotonic()
    first = publish_while(lambda: time.monotonic() < began + BEFORE_S, publisher, PROBE + 1)
    newcomer = Newcomer("tenantA/alice@region-a", options.at)
    # What the command prints is not part of the result.
    command = subprocess.Popen(options.command, stdout=sys.stderr)
    end = publish_while(lambda: command.poll() is None, publisher, first)
    ended = time.monotonic()
    end = publish_while(lambda: time.monotonic() < ended + AFTER_S, publisher, end)
    newcomer.end()
    sent = end - PROBE - 1
    comes_true(lambda: len(near.latency_ms) + len(far.latency_ms) == 2 * sent, PATIENCE_S)
    lost = 2 * sent - len(near.latency_ms) - len(far.latency_ms)
    print(*(f"{ms:.1f}" for ms in (*near.figures(first), *far.figures(first), newcomer.slowest_ms)), sent, lost)
    return command.returncode


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--at", default="region-a-broker-a", metavar="NODE", help="broker of the publisher (%(default)s)")
    parser.add_argument("--beyond", default="region-b-broker-b", metavar="NODE", help="broker behind the bridge (%(default)s)")
    parser.add_argument("--stored", action="store_true", help="publish through a stream at the home")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="the attack")
    # A short turn for each thread: this measures the broker, not the interpreter.
    sys.setswitchinterval(0.0005)
    sys.exit(measure(parser.parse_args()))


if __name__ == "__main__":
    main()
