"""Attacks over MQTT, for attacks.py. They use the encoder in tests/mqtt."""

import contextlib
import threading
import time

from support import packets
from support.directory import connect, settings
from support.packets import Message
from support.polling import wait_for

A = "region-a-broker-a"
BOB = "tenantB/bob@region-a"
PERSISTENT = {"clean": False, "properties": {"session_expiry": 30}}
PING = packets.packet(packets.PINGREQ)


def device(client_id="", **options):
    """Returns a connection that the broker has accepted."""
    one = connect(BOB, settings(A)["mqtt_port"], 60)
    one.sendall(packets.connect(5, client_id, **options))
    if (connack := one.recv(1024))[3:4] != b"\0":
        raise OSError(f"refused: {connack!r}")
    return one


def repeat(seconds, actions):
    """Repeats each action in a thread of its own. Fails if an action has never succeeded, because it has then caused no load."""
    rounds = [0] * len(actions)

    def run(number):
        with contextlib.suppress(OSError):
            while True:
                actions[number]()
                rounds[number] += 1

    for number in range(len(actions)):
        threading.Thread(target=run, args=(number,), daemon=True).start()
    time.sleep(seconds)
    wait_for("each session of the attack has got an answer", lambda: all(rounds), 60)
    print(f"{sum(rounds)} rounds")


def bursts(data):
    """Returns an action that sends the data in one session, and reads up to the answer to a ping after it."""
    one = device()

    def action():
        one.sendall(data + PING)
        tail = b""
        while b"\xd0\0" not in tail:
            if not (part := one.recv(1 << 16)):
                raise ConnectionError("closed by the broker")
            tail = tail[-1:] + part

    return action


def m1(seconds=3.0, sessions=4):
    """Subscriptions come and go. Each needs two filters, and asks the home for retained messages."""
    data = b"".join(packets.subscribe(5, f"a/{number}/#") + packets.unsubscribe(5, f"a/{number}/#", 1) for number in range(500))
    repeat(seconds, [bursts(data) for _ in range(sessions)])


def m2(seconds=3.0, sessions=8):
    """Connections take one persistent session from each other. Each takeover publishes a large will."""
    will = Message("will", bytes(60_000), 1)

    def take_over():
        # A rival can end the connection before its CONNACK. Only an accepted connection counts as a round.
        while True:
            with contextlib.suppress(OSError):
                return device("one", will=will, **PERSISTENT).close()

    repeat(seconds, [take_over] * sessions)


def m3(seconds=3.0, topics=5_000):
    """Retains messages without a pause, while other sessions subscribe again and again to all of them, and to none."""
    data = b"".join(packets.publish(5, Message(f"kept/{number}", bytes(100), retain=True)) for number in range(topics))
    readers = [bursts(packets.subscribe(5, topic_filter) * 20) for topic_filter in ("kept/#", "kept/+", "+/none", "+/+/none")]
    repeat(seconds, [bursts(data), *readers])


def m4(seconds=3.0, sessions=2_000):
    """Publishes to many parked sessions, each of which has a task and a queue."""
    for number in range(sessions):
        one = device(f"parked{number}", **PERSISTENT)
        one.sendall(packets.subscribe(5, "parked", 1))
        one.recv(1024)
        one.close()
    data = b"".join(packets.publish(5, Message("parked", bytes(100), 1), number) for number in range(1, 51))
    repeat(seconds, [bursts(data)])


def m5(seconds=3.0, sessions=20):
    """Sends the shortest packets that need an answer: pings, and publishes that the broker refuses."""
    refused = b"".join(packets.publish(5, Message("$", qos=1), number) for number in range(1, 101))
    repeat(seconds, [bursts(refused + PING * 1_000) for _ in range(sessions)])
