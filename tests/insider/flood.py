"""The course of a flood that takes as much memory of a broker as it gives. The files `memory*.py` have the floods.

A flood connects, prints `connected`, and waits for the file of `--after`. It then sends for its time, prints `full`, and holds its
connections until that file is removed. Its last line has what it got, and the first refusal of each kind. The exit code is 1 if it
did not connect, if the broker took none of its data, or if a session of the same tenant that behaves well is not served.
"""

import argparse
import math
import os
import pathlib
import resource
import signal
import socket
import ssl
import time
from collections.abc import Callable, Sequence

from stream_requests import INBOX, request
from support.polling import wait_for
from support.raw_nats import Connection

# Refused sessions after which a flood keeps what it has.
REFUSALS = 5
# For an answer of the broker, in seconds. A late answer only means that the machine is busy.
PATIENCE_S = 60
# Time after which waiting sessions tell the broker that they are alive, in seconds.
SILENCE_S = 15
# Size of the kernel's buffers for each connection. Small ones are full soon, so the broker must hold the rest.
BUFFER_BYTES = 16 * 1024
# Size of one write: a full TLS record.
RECORD_BYTES = 16 * 1024
# More unfinished handshakes than a broker allows.
HANDSHAKES = 2_200
# Address of connections without a certificate. A broker cannot tell them from other clients of the same address.
STRANGER = "127.0.0.2"


class Flood:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.tenant = options.agent.partition("/")[0].encode()
        self.sockets: list[socket.socket] = []
        self.refused: dict[str, tuple[int, str]] = {}
        self.sent = 0
        self.until = 0.0
        # Sign of life of a waiting session, if its protocol has one.
        self.pong: bytes | None = b"PONG\r\n"
        self.pongs_at = time.monotonic() + SILENCE_S
        # Session of the same tenant that behaves well.
        self.witness: Connection | None = None
        # Ends the connections that the end of this process does not end.
        self.goodbyes: list[Callable[[], None]] = []

    def goes_on(self) -> bool:
        return time.monotonic() < self.until

    def refuse(self, what: str, why: str) -> None:
        count, first = self.refused.get(what, (0, why))
        self.refused[what] = (count + 1, first)

    def client(self, buffer_bytes: int | None = BUFFER_BYTES) -> Connection:
        return Connection.of_agent(self.options.agent, self.options.node, PATIENCE_S, buffer_bytes)

    def open(self, new: Callable[[], socket.socket] | None = None) -> list[socket.socket]:
        """Opens sessions until the broker refuses them, and waits for the start."""
        self.witness = self.witness or self.listen()
        while len(self.sockets) < self.options.sessions and self.refused.get("session", (0,))[0] < REFUSALS:
            try:
                self.sockets.append(new() if new else self.client().socket)
            except OSError as error:
                self.refuse("session", str(error)[-80:])
            self.keep_alive()
        self.start()
        return self.sockets

    def listen(self) -> Connection:
        client = self.client()
        client.send(b"SUB witness.%d 1\r\n" % os.getpid())
        client.round_trip()
        return client

    def check_witness(self) -> None:
        """Raises OSError unless the broker still reads the ping of this tenant's session, and delivers its message."""
        if self.witness:
            self.witness.send(publish(b"witness.%d" % os.getpid(), b"still here"))
            # The broker's pings would let the session wait for ever for a message that is lost.
            signal.alarm(PATIENCE_S)
            while self.witness.next().payload != b"still here":
                pass
            signal.alarm(0)
            self.witness.round_trip()

    def subscribe(self, subject: Callable[[int], bytes]) -> dict[socket.socket, bytes]:
        """Like `open`, and each session subscribes to the subject for its number. Returns the subjects."""

        def subscribed() -> socket.socket:
            client = self.client()
            client.send(b"SUB %s 1\r\n" % subject(len(self.sockets)))
            client.round_trip()
            return client.socket

        return {one: subject(number) for number, one in enumerate(self.open(subscribed))}

    def start(self) -> None:
        print("connected", flush=True)

        def may_start() -> bool:
            self.keep_alive()
            return self.options.after.exists()

        wait_for("the script starts the flood", may_start, math.inf)
        self.until = time.monotonic() + self.options.seconds

    def keep_alive(self) -> None:
        """On a busy machine, all floods together need longer to connect than a session may be silent."""
        if time.monotonic() < self.pongs_at:
            return
        self.pongs_at = time.monotonic() + SILENCE_S
        for one in self.sockets if self.pong else ():
            one.sendall(self.pong)
        if self.witness:
            self.witness.send(b"PONG\r\n")

    def pour(self, data: dict[socket.socket, bytes], repeats: bool = False) -> None:
        """Sends each socket its data in turns, until all is sent or the time is over."""
        left = {one: memoryview(whole) for one, whole in data.items()}
        for one in left:
            one.setblocking(False)
        while left:
            before = self.sent
            for one, rest in list(left.items()):
                try:
                    taken = one.send(rest[:RECORD_BYTES])
                except (ssl.SSLWantWriteError, BlockingIOError):
                    continue
                except OSError as error:
                    self.refuse("more", str(error))
                    del left[one]
                    continue
                self.sent += taken
                left[one] = rest[taken:] or memoryview(data[one] if repeats else b"")
                if not left[one]:
                    del left[one]
            if not self.goes_on():
                return
            if self.sent == before:
                time.sleep(0.1)

    def to_each(self, data: bytes) -> None:
        self.pour(dict.fromkeys(self.open(), data))


def publish(subject: bytes, payload: bytes, missing: int = 0) -> bytes:
    return b"PUB %s %d\r\n" % (subject, len(payload) + missing) + payload + b"\r\n" * (missing == 0)


def ask(client: Connection, requests: list[bytes]) -> int:
    """Returns the number of requests that have succeeded."""
    client.send(b"".join(requests))
    return sum(b'"error"' not in client.next().payload for _ in requests)


def create_stream(flood: Flood, name: str) -> Connection:
    """Creates a stream for the subject of its name. Returns a session that gets answers."""
    client = flood.client(buffer_bytes=None)
    client.send(INBOX)
    if not ask(client, [request(b"$JS.API.STREAM.CREATE." + name.encode(), {"name": name, "max_bytes": 1 << 27})]):
        raise OSError(f"no stream {name}")
    return client


def create_consumer(client: Connection, stream: str) -> bytes:
    """Creates a consumer that starts at the first message. Returns the subject of its pulls."""
    name = f"c{os.getpid()}"
    config = {"stream_name": stream, "config": {"durable_name": name, "ack_policy": "none"}}
    if not ask(client, [request(f"$JS.API.CONSUMER.CREATE.{stream}.{name}".encode(), config)]):
        raise OSError(f"no consumer of {stream}")
    return f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}".encode()


def main(floods: Sequence[Callable[[Flood], None]]) -> None:
    """Runs the flood that the command line names."""
    by_name = {flood.__name__: flood for flood in floods}
    parser = argparse.ArgumentParser(description=__doc__, epilog="; ".join(f"{f.__name__}: {f.__doc__}" for f in floods))
    parser.add_argument("flood", choices=by_name)
    parser.add_argument("seconds", type=float)
    parser.add_argument("--after", type=pathlib.Path, required=True, help="file that exists while the flood runs")
    parser.add_argument("--node", default="region-a-broker-a")
    parser.add_argument("--agent", default="tenantA/alice@region-a")
    parser.add_argument("--sessions", type=int, default=2_000, help="maximum number of sessions")
    parser.add_argument("--stored-mib", type=int, default=64, help="size of the messages that a flood stores first")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    flood = Flood(options)
    by_name[options.flood](flood)
    time.sleep(max(0, flood.until - time.monotonic()))
    flood.check_witness()
    print("full", flush=True)
    wait_for("the script ends the flood", lambda: not options.after.exists(), math.inf)
    refused = "; ".join(f"{count} times no {what}: {why}" for what, (count, why) in flood.refused.items())
    print(f"{len(flood.sockets)} connections, {flood.sent >> 20} MiB sent; {refused or 'nothing refused'}", flush=True)
    for goodbye in flood.goodbyes:
        goodbye()
    # Thousands of sessions end at once, without a goodbye.
    os._exit(0 if flood.sockets and flood.sent else 1)
