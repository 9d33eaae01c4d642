#!/usr/bin/env python3
"""What a hostile tenant or a stranger can do to a broker. Each attack is bounded in count and time.

The hostile sessions are those of tenantB. An attack that has a result of its own fails when the broker gives another one.
"""

import argparse
import contextlib
import inspect
import itertools
import os
import resource
import selectors
import socket
import struct
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable

from device_attacks import m1, m2, m3, m4, m5

from stream_requests import CREATE, INBOX, PULL, ask, create_stream, request
from support.directory import connect, process, settings
from support.polling import Late, wait_for
from support.raw_nats import Connection

A, B, HOME = "region-a-broker-a", "region-b-broker-b", "global-broker-g"
BOB, BERTA = "tenantB/bob@region-a", "tenantB/berta@region-b"
ALICE, ADMIN = "tenantA/alice@region-a", "cresco-system/admin@global"
# Longest wait for the next message of a burst.
BURST_PATIENCE_S = 60


# ── Common parts ──────────────────────────────────────────────────────────────


def in_background(function, *arguments):
    """Runs the function until it returns, its session is closed, or the program ends."""

    def run():
        try:
            function(*arguments)
        except OSError as error:
            print(f"a session has ended: {error}")

    threading.Thread(target=run, daemon=True).start()


def flood(seconds, sessions):
    """Each session sends its bursts, and a PING after each whose answer it awaits. `sessions` are pairs of client and bursts."""
    answers_ms = []

    def one(client, bursts):
        for burst in bursts:
            client.send(burst)
            answers_ms.append(client.round_trip() * 1000)

    for session in sessions:
        in_background(one, *session)
    time.sleep(seconds)
    print(f"{len(answers_ms)} bursts, the slowest took {max(answers_ms, default=0):.0f} ms")


def always(burst):
    return itertools.repeat(burst)


def discard(client):
    """Reads and forgets whatever comes."""
    while client.socket.recv(1 << 20):
        pass


def with_inboxes(count):
    """A session that waits for answers on many subjects."""
    client = Connection.of_agent(BOB, A)
    client.send(b"".join(b"SUB _INBOX.%d.%d i%d\r\n" % (id(client), i, i) for i in range(count)))
    client.round_trip()
    return client


def arrived(client, payload, wanted, patience_s):
    """Reads until so many messages with this payload have come. Returns how many came in time."""
    client.socket.settimeout(patience_s)
    count = 0
    try:
        while count < wanted:
            count += client.next().payload == payload
    except TimeoutError:
        pass
    return count


def resident_mib(node):
    """The memory of a broker."""
    with open(f"/proc/{process(node)}/status") as status:
        return next(int(line.split()[1]) // 1024 for line in status if line.startswith("VmRSS"))


# ── Processor time ────────────────────────────────────────────────────────────


def a1(seconds=3.0, sessions=2, inboxes=50_000):
    """Subscribes and unsubscribes in sessions that have many inboxes."""
    burst = b"SUB z q\r\nUNSUB q\r\n" * 3500
    flood(seconds, [(with_inboxes(inboxes), always(burst)) for _ in range(sessions)])


def a2(seconds=3.0, sessions=2, inboxes=8_000):
    """Sends requests that nobody answers from sessions that have many inboxes."""
    burst = b"PUB nobody r 0\r\n\r\n" * 3500
    flood(seconds, [(with_inboxes(inboxes), always(burst)) for _ in range(sessions)])


def a3(seconds=3.0, sessions=2, subscriptions=20_000, burst=5_000, node=A):
    """Publishes empty messages to one session that has subscribed to their subject many times."""
    subscriber = Connection.of_agent(BERTA if node == B else BOB, node)
    subscriber.send(b"".join(b"SUB fanout %d\r\n" % i for i in range(subscriptions)))
    subscriber.round_trip()
    in_background(discard, subscriber)
    # In `live`, the broker would soon close the subscriber, and so end the load.
    publishes = b"PUB T.tenantB.tele.fanout 0\r\n\r\n" * burst
    flood(seconds, [(Connection.of_agent(BOB, A), always(publishes)) for _ in range(sessions)])


def a5(seconds=3.0, sessions=40, depth=12):
    """Subscribes and unsubscribes in many sessions, to a different filter each time."""
    deep = b".*" * depth

    def burst(session):
        return b"".join(b"SUB k%d.%d%b s\r\nUNSUB s\r\n" % (session, i, deep) for i in range(2000))

    flood(seconds, [(Connection.of_agent(BOB, A), always(burst(i))) for i in range(sessions)])


def a9(seconds=3.0, sessions=40):
    """Sends nothing but PING in many sessions, and waits for no answer."""

    def ping(client):
        while True:
            client.send(b"PING\r\n" * 10_000)

    for client in [Connection.of_agent(BOB, A) for _ in range(sessions)]:
        in_background(discard, client)
        in_background(ping, client)
    time.sleep(seconds)


def a10(seconds=3.0):
    """The only subscriber of a tenant comes and goes, of which every other broker is told."""
    flood(seconds, [(Connection.of_agent(BOB, A), always(b"SUB p s\r\nUNSUB s\r\n" * 3500))])


def a12(seconds=3.0, sessions=2, depth=16, burst=700):
    """Publishes what no filter matches, beside filters that have every combination of a word and a wildcard."""
    subscriber = Connection.of_agent(BOB, A)
    filters = (b".".join(words) for words in itertools.product((b"a", b"*"), repeat=depth))
    subscriber.send(b"".join(b"SUB %b.z %d\r\n" % (words, i) for i, words in enumerate(filters)))
    subscriber.round_trip()
    name = b"a." * depth

    def bursts():
        # Each name is new, so that no earlier search helps.
        for first in itertools.count(step=burst):
            yield b"".join(b"PUB %b%d 0\r\n\r\n" % (name, i) for i in range(first, first + burst))

    flood(seconds, [(Connection.of_agent(BOB, A), bursts()) for _ in range(sessions)])


# ── Memory and connections ────────────────────────────────────────────────────


def a4(sessions=3, subscriptions=20_000):
    """Subscribes with long names and long ids, until the broker ends the session for want of memory."""
    name, sid, kept = b"n" * 900, b"s" * 3100, []
    for _ in range(sessions):
        try:
            kept.append(Connection.of_agent(BOB, A))
            for i in range(0, subscriptions, 200):
                kept[-1].send(b"".join(b"SUB _INBOX.%d.%b %07d%b\r\n" % (j, name, j, sid) for j in range(i, i + 200)))
            kept[-1].round_trip()
        except OSError as error:
            print(f"the broker ended session {len(kept)}: {error}")
        print(f"RSS {resident_mib(A)} MiB")


def w1(sessions=150):
    """Leaves a large message over WebSocket unfinished in many sessions."""
    upgrade = "GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    upgrade += "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"

    def frame(head, data):
        # A frame with the mask 0, which changes nothing.
        return struct.pack(">BBHI", head, 0x80 | 126, len(data), 0) + data

    begin, go_on, last = 0x02, 0x00, 0x82
    message = frame(begin, b"PUB large 1000000\r\n") + frame(go_on, b"x" * 60_000) * 16
    kept = []
    for _ in range(sessions):
        stream = connect(BOB, settings(A)["nats_ws_port"], 10)
        kept.append(stream)
        stream.sendall(upgrade.encode())
        if b" 101 " not in stream.recv(4096):
            sys.exit("the WebSocket was refused")
        stream.sendall(frame(last, b'CONNECT {"verbose":false}\r\n') + message)
    print(f"{sessions} unfinished messages, RSS {resident_mib(A)} MiB")


def a6(seconds=3.0, connections=4_300):
    """A stranger without a certificate opens connections from one address, says nothing, and replaces those that are closed."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    port, opened, until = settings(A)["nats_port"], 0, time.monotonic() + seconds
    selector = selectors.DefaultSelector()
    while time.monotonic() < until:
        for _ in range(min(200, connections - len(selector.get_map()))):
            stranger = socket.socket()
            stranger.setblocking(False)
            stranger.bind(("127.0.0.66", 0))
            stranger.connect_ex(("127.0.0.1", port))
            selector.register(stranger, selectors.EVENT_READ)
            opened += 1
        for key, _ in selector.select(0.02):
            selector.unregister(key.fileobj)
            key.fileobj.close()
    print(f"{len(selector.get_map())} connections are open of {opened}")


def a7(seconds=3.0, sessions=260, descriptors=200):
    """Idle sessions take every file descriptor that the broker has left. Operators must still reach it."""
    broker = process(A)
    soft, hard = resource.prlimit(broker, resource.RLIMIT_NOFILE)
    limit = len(os.listdir(f"/proc/{broker}/fd")) + descriptors
    # A lower limit keeps the attack short.
    resource.prlimit(broker, resource.RLIMIT_NOFILE, (limit, hard))
    kept = []
    try:
        for _ in range(sessions):
            kept.append(Connection.of_agent(BOB, A, 3))
    except OSError as error:
        print(f"after {len(kept)} sessions: {error}")
    time.sleep(seconds)
    urllib.request.urlopen(f"http://{settings(A)['ops_listen']}/healthz", timeout=2)
    resource.prlimit(broker, resource.RLIMIT_NOFILE, (soft, hard))
    if len(kept) == sessions:
        sys.exit("the limit of file descriptors was not reached")


def a8(subscriptions=98_000, requests=4_000):
    """An honest client with many subscriptions makes requests in the old way, by a subscription that ends with its first message.
    Such a subscription counts no more when it has ended, so none is refused."""
    client = Connection.of_agent(BOB, A)
    client.send(b"".join(b"SUB topic.%d t%d\r\n" % (i, i) for i in range(subscriptions)))
    client.round_trip()
    client.send(b"".join(b"SUB _INBOX.r.%d %d\r\nUNSUB %d 1\r\nPUB _INBOX.r.%d 0\r\n\r\n" % (i, i, i, i) for i in range(requests)))
    answers = arrived(client, b"", requests, 20)
    print(f"{answers} of {requests} requests were answered")
    if client.error or answers < requests:
        sys.exit(f"after {answers} requests: {client.error}")


# ── Answers that must be right ────────────────────────────────────────────────


def g1(groups=300, letters=120, messages=20):
    """Many queue groups want one subject behind a bridge. Each must get every message, and so must a plain subscriber."""
    publisher, plain, members = Connection.of_agent(BOB, A), Connection.of_agent(BERTA, B), Connection.of_agent(BERTA, B)
    plain.send(b"SUB work 1\r\n")
    plain.round_trip()
    members.send(b"".join(b"SUB work g%0*d %d\r\n" % (letters, i, i) for i in range(groups)))
    members.round_trip()

    def publish(payload, times):
        publisher.send(b"PUB work %d\r\n%b\r\n" % (len(payload), payload) * times)
        return arrived(plain, payload, times, 1), arrived(members, payload, times * groups, 1)

    # Interest takes a moment to cross the bridge.
    probes = (publish(b"probe %d" % i, 1) for i in range(10))
    if (1, groups) not in probes:
        sys.exit(f"no message reaches a plain subscriber and {groups} groups")
    found = publish(b"work", messages)
    print(f"{messages} messages: the plain subscriber got {found[0]}, the groups got {found[1]}")
    if found != (messages, messages * groups):
        sys.exit("messages are missing")


def g3(groups=256):
    """Messages of an acknowledged class go on while there are many queue groups behind a bridge, and after that."""
    plain, members = Connection.of_agent(BERTA, B), Connection.of_agent(BERTA, B)
    plain.send(b"SUB T.tenantB.ctrl.orders 1\r\n")
    plain.round_trip()

    def publish(payload):
        command = [os.environ["MESH_BIN"], "pub", "--context", "bob", "orders", payload, "--class", "ctrl", "--ack"]
        began = time.monotonic()
        result = subprocess.run(command, capture_output=True, text=True, timeout=20)
        print(f"{payload}: {time.monotonic() - began:.1f} s, {(result.stdout + result.stderr).strip()}")
        if result.returncode or not arrived(plain, payload.encode(), 1, 5):
            sys.exit(f"the message '{payload}' did not arrive")

    publish("before")
    members.send(b"".join(b"SUB > g%d %d\r\n" % (i, i) for i in range(groups)))
    members.round_trip()
    publish("during")
    publish("still")
    members.close()
    publish("after")


def s1(seconds=3.0, sessions=2):
    """Floods the subjects that a superuser watches. It must still see every message of another tenant."""
    watcher, honest = Connection.of_agent(ADMIN, A), Connection.of_agent(ALICE, A)
    watcher.send(b"SUB T.*.live.> 1\r\n")
    watcher.round_trip()
    burst = (b"PUB x 1000\r\n" + b"y" * 1000 + b"\r\n") * 300
    for _ in range(sessions):
        client = Connection.of_agent(BOB, A)
        in_background(lambda client=client: [client.send(burst) for _ in itertools.count()])
    seen = []

    def watch():
        rest = b""
        while True:
            data = rest + watcher.socket.recv(1 << 20)
            lines, _, rest = data.rpartition(b"\r\n")
            seen.append(lines.count(b"MSG T.tenantA.live.watched "))

    in_background(watch)
    sent, until = 0, time.monotonic() + seconds
    while time.monotonic() < until:
        honest.send(b"PUB watched 0\r\n\r\n")
        sent += 1
        time.sleep(0.005)
    with contextlib.suppress(Late):
        wait_for("the superuser has all messages", lambda: sum(seen) >= sent, until + 2 - time.monotonic())
    print(f"the superuser saw {sum(seen)} of {sent} messages")
    if sum(seen) < sent:
        sys.exit("the flood hides messages of another tenant")


def j1(seconds=3.0, sessions=4):
    """Stores messages at a home behind a bridge, and pulls them without reading."""
    puller = Connection.of_agent(BOB, A)
    create_stream(puller)
    puller.send(PULL)
    flood(seconds, [(Connection.of_agent(BOB, A), always(request(b"flood", b"x" * 1_000) * 500)) for _ in range(sessions)])


def j2(seconds=3.0, sessions=4):
    """Creates, describes and deletes streams, whose subjects every broker with a publisher must learn."""
    create_stream(Connection.of_agent(BOB, A))
    burst = (request(b"$JS.API.STREAM.DELETE.flood") + CREATE + request(b"$JS.API.STREAM.INFO.flood")) * 200
    flood(seconds, [(Connection.of_agent(BOB, A), always(INBOX + burst)) for _ in range(sessions)])


def with_crowd(subject: bytes, subscriptions: int) -> Connection:
    """Subscribes many times at the home's broker. Returns another session, which has one subscription."""
    crowd, witness = Connection.of_agent(BOB, HOME), Connection.of_agent(BOB, HOME)
    for client, count in ((crowd, subscriptions), (witness, 1)):
        client.send(b"".join(b"SUB %b %d\r\n" % (subject, i) for i in range(count)))
        client.round_trip()
    in_background(discard, crowd)
    return witness


def repeat_burst(seconds: float, send: Callable[[], None], witness: Connection, messages: int) -> None:
    """Sends bursts, at least one. The witness must get each message that a burst causes."""
    witness.socket.settimeout(BURST_PATIENCE_S)
    until, bursts = time.monotonic() + seconds, 0
    while not bursts or time.monotonic() < until:
        send()
        for count in range(messages):
            try:
                witness.next()
            except TimeoutError:
                sys.exit(f"only {count} of the store's {messages} messages have come")
        bursts += 1
    print(f"{bursts} bursts")


def j3(seconds: float = 3.0, subscriptions: int = 2_000, messages: int = 1_000) -> None:
    """Stores messages of one byte, which the stream republishes to many subscriptions."""
    client = Connection.of_agent(BOB, HOME)
    republish = {"src": "echo", "dest": "echoed"}
    ask(client, b"STREAM.CREATE.echo", {"name": "echo", "subjects": ["echo"], "max_msgs": 10_000, "republish": republish})
    witness = with_crowd(b"echoed", subscriptions)
    repeat_burst(seconds, lambda: client.send(b"PUB echo 1\r\nx\r\n" * messages), witness, messages)


def j4(seconds: float = 3.0, subscriptions: int = 2_000, messages: int = 1_000) -> None:
    """Ends jobs with +TERM, whose advisories have many subscriptions."""
    client = Connection.of_agent(BOB, HOME, BURST_PATIENCE_S)
    ask(client, b"STREAM.CREATE.jobs", {"name": "jobs", "subjects": ["jobs"], "retention": "workqueue"})
    worker = {"durable_name": "worker", "ack_policy": "explicit", "max_ack_pending": messages}
    ask(client, b"CONSUMER.CREATE.jobs.worker", {"stream_name": "jobs", "config": worker})
    witness = with_crowd(b"$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED.>", subscriptions)

    def terminate() -> None:
        client.send(INBOX + b"PUB jobs 1\r\nx\r\n" * messages + request(b"$JS.API.CONSUMER.MSG.NEXT.jobs.worker", messages))
        replies = [client.next().reply.encode() for _ in range(messages)]
        client.send(b"".join(b"PUB %b 5\r\n+TERM\r\n" % reply for reply in replies))

    repeat_burst(seconds, terminate, witness, messages)


def l1(seconds=3.0):
    """Opens and closes sessions, of which the broker writes into its log. The test has stopped the reader of the log."""
    opened, until = 0, time.monotonic() + seconds
    while time.monotonic() < until:
        Connection.of_agent(BOB, A, 3).close()
        opened += 1
    print(f"{opened} sessions opened and closed")


ATTACKS = (a1, a2, a3, a4, a5, a6, a7, a8, a9, a10, a12, g1, g3, j1, j2, j3, j4, l1, m1, m2, m3, m4, m5, s1, w1)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = parser.add_subparsers(metavar="NAME", required=True)
    for attack in ATTACKS:
        one = names.add_parser(attack.__name__, help=attack.__doc__, description=attack.__doc__)
        one.set_defaults(attack=attack)
        for name, parameter in inspect.signature(attack).parameters.items():
            one.add_argument(f"--{name}", type=type(parameter.default), default=parameter.default, help="%(default)s")
    arguments = vars(parser.parse_args())
    arguments.pop("attack")(**arguments)


if __name__ == "__main__":
    main()
