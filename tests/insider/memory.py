#!/usr/bin/env python3
"""Floods that take as much memory of a broker as it gives.

A flood connects, prints `connected`, and waits for the file of `--after`. It then sends for its time, prints `full`, and holds its
connections until that file is removed. Its last line has what it got, and the first refusal of each kind. The exit code is 1 if it
did not connect, if the broker took none of its data, or if a session of the same tenant that behaves well is not served.
"""

import argparse
import os
import pathlib
import random
import resource
import socket
import ssl
import struct
import time
from collections.abc import Callable

from client import CREATE, INBOX, Client, connect, dial, request, settings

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
        self.pong = b"PONG\r\n"
        self.pongs_at = time.monotonic() + SILENCE_S
        # Session of the same tenant that behaves well.
        self.witness: Client | None = None

    def goes_on(self) -> bool:
        return time.monotonic() < self.until

    def refuse(self, what: str, why: str) -> None:
        count, first = self.refused.get(what, (0, why))
        self.refused[what] = (count + 1, first)

    def client(self, buffer_bytes: int | None = BUFFER_BYTES) -> Client:
        return Client(self.options.agent, self.options.node, PATIENCE_S, buffer_bytes)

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

    def listen(self) -> Client:
        client = self.client()
        client.send(b"SUB witness.%d 1\r\n" % os.getpid())
        client.round_trip()
        return client

    def check_witness(self) -> None:
        """Raises OSError unless the broker still reads the ping of this tenant's session, and delivers its message."""
        if self.witness:
            self.witness.send(publish(b"witness.%d" % os.getpid(), b"still here"))
            while self.witness.next()[1] != b"still here":
                pass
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
        while not self.options.after.exists():
            self.keep_alive()
            time.sleep(0.05)
        self.until = time.monotonic() + self.options.seconds

    def keep_alive(self) -> None:
        """On a busy machine, all floods together need longer to connect than a session may be silent."""
        if time.monotonic() < self.pongs_at:
            return
        self.pongs_at = time.monotonic() + SILENCE_S
        for one in self.sockets:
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


def ask(client: Client, requests: list[bytes]) -> int:
    """Returns the number of requests that have succeeded."""
    client.send(b"".join(requests))
    return sum(b'"error"' not in client.next()[1] for _ in requests)


def create_stream(flood: Flood, name: str) -> Client:
    """Creates a stream for the subject of its name. Returns a session that gets answers."""
    client = flood.client(buffer_bytes=None)
    client.send(INBOX)
    if not ask(client, [request(b"$JS.API.STREAM.CREATE." + name.encode(), {"name": name, "max_bytes": 1 << 27})]):
        raise OSError(f"no stream {name}")
    return client


def create_consumer(client: Client, stream: str) -> bytes:
    """Creates a consumer that starts at the first message. Returns the subject of its pulls."""
    name = f"c{os.getpid()}"
    config = {"stream_name": stream, "config": {"durable_name": name, "ack_policy": "none"}}
    if not ask(client, [request(f"$JS.API.CONSUMER.CREATE.{stream}.{name}".encode(), config)]):
        raise OSError(f"no consumer of {stream}")
    return f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}".encode()


def idle(flood: Flood) -> None:
    """Sessions that do nothing."""
    flood.to_each(b"PONG\r\n")


def subscriptions(flood: Flood) -> None:
    """Subscriptions with the longest names and ids."""
    flood.witness = flood.listen()
    client = flood.client()
    flood.sockets.append(client.socket)
    for first in range(0, 100_000, 100):
        lines = b"".join(b"SUB m%d.%s %07d%s\r\n" % (n, b"n" * 900, n, b"s" * 3_000) for n in range(first, first + 100))
        client.send(lines)
        client.round_trip()
        flood.sent += len(lines)
        if client.error:
            flood.refuse("subscription", client.error[:60])
            break
    flood.open()


def beginnings(flood: Flood) -> None:
    """Many small messages, and nearly all of one more."""
    flood.to_each(publish(b"m", b"x" * 1_000) * 70 + publish(b"m", b"x" * 31_000, missing=1))


def large(flood: Flood) -> None:
    """Nearly all of a large message."""
    flood.to_each(publish(b"m", b"x" * 999_999, missing=1))


def websockets(flood: Flood) -> None:
    """WebSocket messages without an end, in fragments."""
    port = settings(flood.options.node)["nats_ws_port"]

    def fragment(first: int, data: bytes) -> bytes:
        length = struct.pack(">BH", 0x80 | 126, len(data)) if len(data) > 125 else bytes([0x80 | len(data)])
        return bytes([first]) + length + bytes(4) + data

    def upgraded() -> socket.socket:
        client = Client.__new__(Client)
        client.socket, client.unread = connect(flood.options.agent, port, PATIENCE_S, BUFFER_BYTES), b""
        client.send(
            b"GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
        )
        client.receive()
        client.send(fragment(0x82, b"CONNECT {}\r\nPING\r\n"))
        while b"PONG" not in client.unread:
            client.receive()
        return client.socket

    flood.pong = fragment(0x82, flood.pong)
    data = fragment(2, publish(b"m", b"x" * 40_000, missing=900_000)) + fragment(0, b"x" * 60_000) * 14
    flood.pour(dict.fromkeys(flood.open(upgraded), data))


def answers(flood: Flood) -> None:
    """Pings whose answers nobody reads."""
    flood.to_each(b"PING\r\n" * 200_000)


def refusals(flood: Flood) -> None:
    """Publishes that are refused, with reasons that nobody reads."""
    flood.to_each(publish(b"a..b", b"") * 100_000)


def to_readers(flood: Flood, data: bytes) -> None:
    """One session publishes again and again, and all others do not read."""
    publisher = flood.client().socket
    flood.subscribe(lambda _: b"m")
    flood.pour({publisher: data}, repeats=True)


def readers(flood: Flood) -> None:
    """Subscribers that do not read."""
    to_readers(flood, publish(b"m", b"x" * 2_000) * 100)


def tiny(flood: Flood) -> None:
    """Subscribers that do not read thousands of tiny messages."""
    to_readers(flood, publish(b"m", b"") * 1_000)


def crowd(flood: Flood) -> None:
    """Subscribers that do not read, each of which publishes one message to all."""
    flood.pour(dict.fromkeys(flood.subscribe(lambda _: b"crowd"), publish(b"crowd", b"")))


def to_themselves(flood: Flood, kind: bytes) -> None:
    """Each session publishes to a subject of its own in the class `kind`, and does not read."""
    subjects = flood.subscribe(lambda number: b"T.%s.%s.own.%d.%d" % (flood.tenant, kind, os.getpid(), number))
    flood.pour({one: publish(subject, b"x" * 2_000) * 100 for one, subject in subjects.items()}, repeats=True)


def publishers(flood: Flood) -> None:
    """Publishers of an acknowledged class whose subscribers do not read. All buffers are full in both directions."""
    to_themselves(flood, b"bulk")


def backlogs(flood: Flood) -> None:
    """A few subscribers that do not read, so that messages take all memory."""
    flood.options.sessions = 16
    to_themselves(flood, b"live")


def singles(flood: Flood) -> None:
    """Subscribers that do not read large messages, of which no two are the same."""
    publisher = flood.client(buffer_bytes=None).socket
    for subject in flood.subscribe(lambda number: b"single.%d" % number).values():
        if flood.goes_on():
            flood.pour({publisher: publish(subject, bytes(200_000))})


def workers(flood: Flood) -> None:
    """Workers that pull messages of many sizes, and read none."""
    client = create_stream(flood, "jobs")
    jobs = [request(b"jobs", bytes(size)) for size in (300, 3_000, 9_000, 30_000, 70_000, 140_000)]
    for _ in range(flood.options.stored_mib * 4):
        ask(client, jobs)
    pulls = create_consumer(client, "jobs")
    flood.pour(dict.fromkeys(flood.subscribe(lambda _: b"_INBOX.r"), request(pulls, 1_000)))


def streams(flood: Flood) -> None:
    """Messages to store, pulls and requests, whose answers nobody reads."""
    client = create_stream(flood, "flood")
    pulls = create_consumer(client, "flood")
    get = request(b"$JS.API.STREAM.MSG.GET.flood", {"last_by_subj": "flood"})
    sessions = flood.subscribe(lambda _: b"_INBOX.r")
    flood.pour(dict.fromkeys(sessions, request(pulls, 1_000_000)))
    flood.pour(dict.fromkeys(sessions, request(b"flood", b"x" * 10_000) + get + CREATE), repeats=True)


def pages(flood: Flood) -> None:
    """A busy store: writes, and random reads that fill its cache from each thread."""
    client = create_stream(flood, "pages")
    flood.sockets.append(client.socket)
    flood.start()
    publishes = [request(b"pages", bytes(size)) for size in (300,) * 200 + (3_000, 9_000, 30_000, 140_000)]
    stored = 0
    for _ in range(flood.options.stored_mib):
        stored += sum(ask(client, publishes) for _ in range(4))
        ask(client, [request(b"$JS.API.STREAM.MSG.GET.pages", {"seq": random.randint(1, stored)}) for _ in range(50)])
    flood.sent += stored * sum(map(len, publishes)) // len(publishes)


def handshakes(flood: Flood) -> None:
    """Connections without a certificate that send nearly all of the longest first message of TLS."""
    port = settings(flood.options.node)["broker_port"]
    hello = b"\x01\x00\xff\x00" + bytes(63_996)
    records = b"".join(b"\x16\x03\x01\x3e\x80" + hello[at : at + 16_000] for at in range(0, len(hello), 16_000))
    flood.start()
    for _ in range(HANDSHAKES):
        try:
            flood.sockets.append(dial(port, PATIENCE_S, source=STRANGER))
            flood.sockets[-1].sendall(records)
            flood.sent += len(records)
        except OSError as error:
            flood.refuse("handshake", str(error))


FLOODS = (
    *(idle, subscriptions, beginnings, large, websockets, answers, refusals, readers, tiny, crowd, publishers),
    *(backlogs, singles, workers, streams, pages, handshakes),
)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="; ".join(f"{f.__name__}: {f.__doc__}" for f in FLOODS))
    parser.add_argument("flood", choices=[flood.__name__ for flood in FLOODS])
    parser.add_argument("seconds", type=float)
    parser.add_argument("--after", type=pathlib.Path, required=True, help="file that exists while the flood runs")
    parser.add_argument("--node", default="region-a-broker-a")
    parser.add_argument("--agent", default="tenantA/alice@region-a")
    parser.add_argument("--sessions", type=int, default=2_000, help="maximum number of sessions")
    parser.add_argument("--stored-mib", type=int, default=64, help="size of the messages that a flood stores first")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    flood = Flood(options)
    globals()[options.flood](flood)
    time.sleep(max(0, flood.until - time.monotonic()))
    flood.check_witness()
    print("full", flush=True)
    while options.after.exists():
        time.sleep(0.05)
    refused = "; ".join(f"{count} times no {what}: {why}" for what, (count, why) in flood.refused.items())
    print(f"{len(flood.sockets)} connections, {flood.sent >> 20} MiB sent; {refused or 'nothing refused'}", flush=True)
    # Thousands of sessions end at once, without a goodbye.
    os._exit(0 if flood.sockets and flood.sent else 1)


main()
