#!/usr/bin/env python3
"""Floods of MQTT clients. They use the encoder in tests/mqtt."""

import os
import socket

from flood import BUFFER_BYTES, PATIENCE_S, Flood, main
from support import packets
from support.directory import connect, settings
from support.packets import Message

# Time for which the sessions of a flood stay parked, in seconds. Nobody comes back for them.
EXPIRY = {"session_expiry": 20}


def answer(one: socket.socket) -> packets.Packet:
    """Reads a packet that is shorter than 128 bytes, or at least its beginning."""
    head = one.recv(2)
    if len(head) < 2:
        raise OSError("closed by the broker")
    body = one.recv(head[1])
    if head[1] >= 128:
        raise OSError(repr(body))
    return packets.decode(5, head[0], body)


def device(flood: Flood, topic_filter: str | None = None, qos: int = 0, **options) -> socket.socket:
    flood.pong = None
    one = connect(flood.options.agent, settings(flood.options.node)["mqtt_port"], PATIENCE_S, BUFFER_BYTES)
    one.sendall(packets.connect(5, f"{os.getpid()}-{one.getsockname()[1]}", **options))
    if (connack := answer(one)).codes != (0,):
        raise OSError(str(connack.properties))
    if topic_filter:
        one.sendall(packets.subscribe(5, topic_filter, qos))
        if (suback := answer(one)).codes != (qos,):
            raise OSError(str(suback))
    return one


def publishes(topic: str, size: int, qos: int, count: int, retain: bool = False) -> bytes:
    """Each packet has its own id, and its number replaces {} in the topic."""
    messages = (Message(topic.format(number), bytes(size), qos, retain) for number in range(count))
    return b"".join(packets.publish(5, message, number) for number, message in enumerate(messages, 1))


def mqtt_beginnings(flood: Flood) -> None:
    """Nearly all of a packet, in sizes that need a reservation and sizes that need none."""
    beginnings = [publishes("m", size, 0, 1)[:-1] for size in (31_000, 120_000, 999_999)]
    flood.pour({one: beginnings[number % 3] for number, one in enumerate(flood.open(lambda: device(flood)))})


def mqtt_answers(flood: Flood) -> None:
    """Pings and refused publishes, whose answers nobody reads."""
    data = packets.packet(packets.PINGREQ) * 20_000 + publishes("$SYS", 0, 1, 1_000)
    flood.pour(dict.fromkeys(flood.open(lambda: device(flood)), data), repeats=True)


def mqtt_readers(flood: Flood) -> None:
    """Subscribers that do not read small and large messages."""
    publisher = device(flood)
    flood.open(lambda: device(flood, "m"))
    flood.pour({publisher: publishes("m", 2_000, 0, 100) + publishes("m", 900_000, 0, 1)}, repeats=True)


def mqtt_unanswered(flood: Flood) -> None:
    """Persistent sessions that publish to themselves with QoS 1, and acknowledge nothing."""
    topic = f"own/{os.getpid()}/{{}}".format
    opened = flood.open(lambda: device(flood, topic(len(flood.sockets)), 1, properties=EXPIRY))
    flood.pour({one: publishes(topic(number), 2_000, 1, 100) for number, one in enumerate(opened)}, repeats=True)


def mqtt_wills(flood: Flood) -> None:
    """The largest wills, which stay after their connections."""
    will = Message("m", bytes(65_000), 1, properties={"will_delay": 20, "user": [("k", "v" * 8_000)]})
    opened = flood.open(lambda: device(flood, will=will, properties=EXPIRY))
    flood.pour(dict.fromkeys(opened, packets.packet(packets.PINGREQ)))


def mqtt_parked(flood: Flood) -> None:
    """As many parked sessions as the broker keeps, whose queues then fill."""
    flood.witness = flood.listen()
    flood.sockets.append(publisher := device(flood))
    for _ in range(flood.options.sessions):
        try:
            device(flood, "parked", 1, properties={"session_expiry": 30}).close()
        except OSError as error:
            flood.refuse("session", str(error)[-80:])
        flood.keep_alive()
    flood.start()
    flood.pour({publisher: publishes("parked", 2_000, 1, 500)}, repeats=True)


def mqtt_filters(flood: Flood) -> None:
    """Persistent sessions that leave as many long filters behind as the broker takes."""
    flood.witness = flood.listen()
    flood.sockets.append(publisher := device(flood))
    for session in range(flood.options.sessions // 8):
        try:
            with device(flood, properties={"session_expiry": 30}) as one:
                for number in range(100):
                    one.sendall(packets.subscribe(5, f"{session}/{number}/{'long' * 200}/#", 1))
                    answer(one)
        except OSError as error:
            flood.refuse("session", str(error)[-80:])
        flood.keep_alive()
    flood.start()
    flood.pour({publisher: publishes("{}/0/" + "long" * 200, 2_000, 1, 100)}, repeats=True)


def mqtt_exchanges(flood: Flood) -> None:
    """Publishes with QoS 2 that are never released, under the longest aliases."""
    aliased = (Message("a" * 1_000, properties={"topic_alias": number}) for number in range(1, 11))
    data = b"".join(packets.publish(5, message) for message in aliased) + publishes("m", 0, 2, 1_000)
    flood.pour(dict.fromkeys(flood.open(lambda: device(flood)), data))


def mqtt_retained(flood: Flood) -> None:
    """Subscriptions to many large retained messages, which nobody reads."""
    publisher = device(flood)
    for number, size in enumerate((2_000,) * 100 + (60_000, 900_000) * 4):
        publisher.sendall(publishes(f"retained/{number}", size, 1, 1, retain=True))
        answer(publisher)
    flood.pour(dict.fromkeys(flood.open(lambda: device(flood)), packets.subscribe(5, "retained/#", 1) * 20))


main((mqtt_beginnings, mqtt_answers, mqtt_readers, mqtt_unanswered, mqtt_wills, mqtt_parked, mqtt_filters, mqtt_exchanges, mqtt_retained))
