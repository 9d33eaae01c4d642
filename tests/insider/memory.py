#!/usr/bin/env python3
"""Floods that take as much memory of a broker as it gives, and hold it until the time is over.

Each flood prints what it got, and the first refusal of each kind.
"""

import argparse
import os
import random
import struct
import time

from client import CREATE, INBOX, PULL, Client, connect, create_stream, request, settings

# More than any tenant gets where memory is short.
SESSIONS = 2_000
# Refused sessions after which a flood keeps what it has.
REFUSALS = 20
# For one operation, in seconds: a broker that has no room does not read.
PATIENCE_S = 0.3


class Flood:
    def __init__(self, options):
        self.node, self.agent, self.until = options.node, options.agent, time.monotonic() + options.seconds
        self.sessions, self.sent, self.refused = [], 0, {}

    def goes_on(self):
        return time.monotonic() < self.until

    def refuse(self, what, why):
        count, first = self.refused.get(what, (0, why))
        self.refused[what] = (count + 1, first)

    def open(self, most=SESSIONS, new=None):
        """Yields new sessions until the broker refuses them."""
        new = new or (lambda node: Client(self.agent, node, 5))
        while len(self.sessions) < most and self.goes_on() and self.refused.get("session", (0,))[0] < REFUSALS:
            try:
                session = new(self.node)
            except OSError as error:
                self.refuse("session", str(error))
                continue
            session.socket.settimeout(PATIENCE_S)
            self.sessions.append(session)
            yield session

    def send(self, session, data):
        """Returns false if the broker does not take all of it."""
        try:
            session.send(data)
        except OSError:
            return False
        self.sent += len(data)
        return True

    def to_each(self, data, most=SESSIONS):
        for session in self.open(most):
            self.send(session, data)


def publish(subject, payload, missing=0):
    return b"PUB %s %d\r\n" % (subject, len(payload) + missing) + payload + b"\r\n" * (missing == 0)


def idle(flood):
    """Sessions that do nothing."""
    flood.to_each(b"")


def subscriptions(flood):
    """Subscriptions with the longest names and ids. Memory that becomes free is taken, too."""
    while flood.goes_on():
        flood.refused.pop("session", None)
        for session in flood.open():
            subscribe_until_refused(flood, session)
        time.sleep(PATIENCE_S)


def subscribe_until_refused(flood, session):
    # The broker answers every subscription, so a late answer only means that the machine is busy.
    session.socket.settimeout(None)
    for first in range(0, 100_000, 100):
        lines = (b"SUB m%d.%s %07d%s\r\n" % (n, b"n" * 900, n, b"s" * 3_000) for n in range(first, first + 100))
        if not (flood.goes_on() and flood.send(session, b"".join(lines))):
            return
        session.round_trip()
        if session.error:
            flood.refuse("subscription", session.error[:60])
            return


def beginnings(flood):
    """Many small messages, and nearly all of one more."""
    flood.to_each(publish(b"m", b"x" * 1_000) * 200 + publish(b"m", b"x" * 16_000, missing=1))


def large(flood):
    """Nearly all of a large message."""
    flood.to_each(publish(b"m", b"x" * 999_999, missing=1))


def websockets(flood):
    """WebSocket messages without an end, in fragments."""

    def upgraded(node):
        session = Client.__new__(Client)
        session.socket, session.unread = connect(flood.agent, settings(node)["nats_ws_port"], 5), b""
        session.send(
            b"GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
        )
        session.receive()
        return session

    def fragment(opcode, data):
        return struct.pack(">BBH", opcode, 0x80 | 126, len(data)) + bytes(4) + data

    begin = fragment(2, b"CONNECT {}\r\n" + publish(b"m", b"x" * 40_000, missing=900_000))
    for session in flood.open(new=upgraded):
        flood.send(session, begin + fragment(0, b"x" * 60_000) * 14)


def answers(flood):
    """Pings whose answers nobody reads."""
    flood.to_each(b"PING\r\n" * 200_000, 300)


def readers(flood):
    """Subscribers that do not read."""
    flood.to_each(b"SUB m 1\r\n", 300)
    while flood.goes_on() and flood.send(flood.sessions[0], publish(b"m", b"x" * 2_000) * 100):
        pass


def tiny(flood):
    """Subscribers that do not read thousands of tiny messages."""
    flood.to_each(b"SUB m 1\r\n", 300)
    while flood.goes_on() and flood.send(flood.sessions[0], publish(b"m", b"") * 1_000):
        pass


def refusals(flood):
    """Publishes that are refused, with reasons that nobody reads."""
    flood.to_each(publish(b"a..b", b"") * 100_000, 300)


def publishers(flood):
    """Publishers of an acknowledged class whose subscribers do not read."""
    subject = b"T.tenantA.bulk.m"
    flood.to_each(b"SUB " + subject + b" 1\r\n", 10)
    flood.to_each(publish(subject, b"x" * 2_000) * 500, 500)


def streams(flood):
    """Messages to store, pulls and requests, whose answers nobody reads."""
    create_stream(Client(flood.agent, flood.node, 5))
    flood.to_each(INBOX + PULL, 10)
    get = request(b"$JS.API.STREAM.MSG.GET.flood", {"last_by_subj": "flood"})
    burst = (request(b"flood", b"x" * 10_000) + get + CREATE) * 20
    writing = flood.sessions
    while writing:
        writing = [session for session in writing if flood.goes_on() and flood.send(session, burst)]


def pages(flood):
    """Writes and random reads that fill the store's cache from each thread. Stores 140 MiB, even if the time is over."""
    session = Client(flood.agent, flood.node, 30)
    flood.sessions.append(session)
    session.send(INBOX)

    def ask(requests):
        """Returns the number of requests that have succeeded."""
        flood.send(session, b"".join(requests))
        return sum(b'"error"' not in session.next()[1] for _ in requests)

    ask([request(b"$JS.API.STREAM.CREATE.pages", {"name": "pages"})])
    publishes = [request(b"pages", bytes(size)) for size in (300, 3_000, 9_000, 30_000, 70_000, 140_000)]
    stored = 0
    for _ in range(6):
        stored += sum(ask(publishes) for _ in range(100))
        for _ in range(400):
            ask([request(b"$JS.API.STREAM.MSG.GET.pages", {"seq": random.randint(1, stored)}) for _ in range(4)])


FLOODS = (idle, subscriptions, beginnings, large, websockets, answers, refusals, readers, tiny, publishers, streams, pages)


def main():
    parser = argparse.ArgumentParser(description=__doc__, epilog="; ".join(f"{f.__name__}: {f.__doc__}" for f in FLOODS))
    parser.add_argument("flood", choices=[flood.__name__ for flood in FLOODS])
    parser.add_argument("seconds", type=float)
    parser.add_argument("--node", default="region-a-broker-a")
    parser.add_argument("--agent", default="tenantA/alice@region-a")
    options = parser.parse_args()
    flood = Flood(options)
    try:
        globals()[options.flood](flood)
    except OSError as error:
        flood.refuse("more", str(error))
    time.sleep(max(0, flood.until - time.monotonic()))
    refused = "; ".join(f"{count} times no {what}: {why}" for what, (count, why) in flood.refused.items())
    print(f"{options.flood}: {len(flood.sessions)} sessions, {flood.sent >> 20} MiB sent; {refused or 'nothing refused'}", flush=True)
    # Thousands of sessions end at once, without a goodbye.
    os._exit(0)


main()
