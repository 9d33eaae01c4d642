#!/usr/bin/env python3
"""Floods of NATS clients, and of unfinished handshakes over TCP."""

import itertools
import os
import random
import signal
import socket
import struct

from flood import (
    BUFFER_BYTES,
    HANDSHAKES,
    PATIENCE_S,
    STRANGER,
    Flood,
    ask,
    create_consumer,
    create_stream,
    main,
    publish,
)
from stream_requests import CREATE, request
from support.directory import connect, dial, settings
from support.raw_nats import Connection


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
        client = Connection(connect(flood.options.agent, port, PATIENCE_S, BUFFER_BYTES))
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


def rounded(flood: Flood) -> None:
    """A few subscribers that do not read messages of a size that the allocator rounds up by almost a quarter."""
    flood.options.sessions = 32
    publisher = flood.client(buffer_bytes=None).socket
    subjects = flood.subscribe(lambda number: b"T.%s.tele.rounded.%d" % (flood.tenant, number)).values()
    flood.pour({publisher: b"".join(publish(subject, bytes(8_200)) for subject in subjects)}, repeats=True)


def bursts(flood: Flood) -> None:
    """A few subscribers that do not read, and one that must get every burst of the same messages."""
    subject = b"T.%s.tele.bursts" % flood.tenant
    publisher, reader = flood.client(buffer_bytes=None), flood.client(buffer_bytes=None)
    reader.send(b"SUB %s 1\r\n" % subject)
    reader.round_trip()
    flood.options.sessions = 16
    flood.subscribe(lambda _: subject)
    while flood.goes_on():
        numbers = [b"%08d" % (flood.sent + at) for at in range(30)]
        burst = b"".join(publish(subject, number * 1_000) for number in numbers)
        publisher.send(burst)
        flood.sent += len(burst)
        # The broker's pings would let the reader wait for ever for a last message that is lost.
        signal.alarm(PATIENCE_S)
        for number in numbers:
            if not reader.next().payload.startswith(number):
                raise OSError("the reader has lost a message")
        signal.alarm(0)


def singles(flood: Flood) -> None:
    """Subscribers that do not read large messages, of which no two are the same."""
    publisher = flood.client(buffer_bytes=None).socket
    for subject in flood.subscribe(lambda number: b"single.%d" % number).values():
        if flood.goes_on():
            flood.pour({publisher: publish(subject, bytes(200_000))})


def largest(flood: Flood) -> None:
    """The same with the largest messages, in all classes, and as fast as the broker reads them."""
    publishers = {kind: flood.client(buffer_bytes=None).socket for kind in (b"live", b"tele", b"ctrl", b"bulk")}
    subjects = itertools.cycle(flood.subscribe(lambda number: b"single.%d" % number).values())
    while flood.goes_on():
        named = {one: b"T.%s.%s.%s" % (flood.tenant, kind, next(subjects)) for kind, one in publishers.items()}
        flood.pour({one: publish(subject, bytes(1 << 20)) for one, subject in named.items()})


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


def configs(flood: Flood) -> None:
    """Requests to the home whose JSON takes far more memory than its text."""
    client = create_stream(flood, "configs")
    flood.sockets.append(client.socket)
    flood.start()
    bodies = [b'{"name":"configs","metadata":[%b0]}' % (b'{"":0},' * count) for count in (9_000, 36_000, 140_000)]
    requests = [request(b"$JS.API.STREAM.UPDATE.configs", body) for body in bodies]
    while flood.goes_on():
        ask(client, requests)
        flood.sent += sum(map(len, requests))


def pages(flood: Flood) -> None:
    """A busy store: writes, and random reads that fill its cache from each thread."""
    client = create_stream(flood, "pages")
    flood.sockets.append(client.socket)
    flood.start()
    publishes = [request(b"pages", bytes(size)) for size in (300,) * 200 + (3_000, 9_000, 30_000, 140_000)]
    stored = 0
    chance = random.Random(os.environ.get("TEST_SEED", "0"))
    for _ in range(flood.options.stored_mib):
        stored += sum(ask(client, publishes) for _ in range(4))
        ask(client, [request(b"$JS.API.STREAM.MSG.GET.pages", {"seq": chance.randint(1, stored)}) for _ in range(50)])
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


main(
    (
        *(idle, subscriptions, beginnings, large, websockets, answers, refusals, readers, tiny, crowd, publishers),
        *(backlogs, rounded, bursts, singles, largest, workers, streams, configs, pages, handshakes),
    )
)
