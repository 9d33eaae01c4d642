#!/usr/bin/env python3
"""Load for one measurement of run/bench/links.sh --bytes. It prints the bytes of IP packets that have crossed the link, in both
directions: for each second of the loads 'idle' and 'ships', for each byte of the load 'thin', and otherwise for each message.

The brokers run already. The same clients drive Glocal and its peers.
"""

import argparse
import json
import pathlib
import random
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from typing import Any

from support import packets
from support.directory import tls_with
from support.polling import wait_for
from support.raw_nats import Connection

BACKLOG_READINGS = 20_000
# Time after which the setup causes no more traffic, in seconds.
SETTLE_S = 15
PATIENCE_S = 120
MQTT_LEVEL = 4
RANDOM_MESSAGES, RANDOM_BYTES = 5_000, 1_024
THIN_BYTES = 200_000
SHIP_PORTS = range(4222, 4227)


def readings() -> Iterator[tuple[str, bytes]]:
    """Yield the sensor and the payload of readings of 82 bytes."""
    chance = random.Random(1)
    for number in range(10**9):
        sensor = f"press-{number % 20:02}"
        value = f'"temperature":{chance.uniform(20, 90):.3f},"pressure":{chance.uniform(1, 9):.4f}'
        yield sensor, f'{{"machine":"{sensor}","time":{1_800_000_000_000 + number * 1000},{value}}}'.encode()


def tls_of(keys: pathlib.Path | None) -> ssl.SSLContext | None:
    if keys is None:
        return None
    tls: ssl.SSLContext = tls_with(keys / "root.pem", keys / "agent.pem", keys / "agent.key")
    # Clients use another address than the link, so that the link counts none of their bytes.
    tls.check_hostname = False
    return tls


class Store:
    """The streams of one broker, and a client there."""

    def __init__(self, domain: str, host: str, keys: pathlib.Path | None) -> None:
        self.api = f"$JS.{domain}.API"
        self.client = Connection.greeted(host, 4222, tls_of(keys), PATIENCE_S).log_in()
        # One subscription takes all answers. A new one for each request would cross the link.
        self.inbox = f"_INBOX.{host.replace('.', '-')}"
        self.client.subscribe(f"{self.inbox}.*")

    def send(self, subject: str, payload: bytes) -> None:
        self.client.publish(subject, payload, reply=f"{self.inbox}.1")

    def answer(self) -> dict[str, Any]:
        answer: dict[str, Any] = json.loads(self.client.next().payload)
        if "error" in answer:
            raise ConnectionError(answer["error"])
        return answer

    def request(self, subject: str, payload: bytes = b"") -> dict[str, Any]:
        self.send(subject, payload)
        return self.answer()

    def create(self, name: str, **config: object) -> None:
        self.request(f"{self.api}.STREAM.CREATE.{name}", json.dumps({"name": name, **config}).encode())

    def origin(self, name: str) -> dict[str, object]:
        return {"name": name, "external": {"api": self.api}}

    def await_messages(self, name: str, count: int) -> None:
        def has_all() -> bool:
            return bool(self.request(f"{self.api}.STREAM.INFO.{name}")["state"]["messages"] >= count)

        wait_for(f"the stream '{name}' has {count} messages", has_all, PATIENCE_S)


class Mqtt:
    """A client of MQTT with a persistent session."""

    def __init__(self, name: str, host: str, keys: pathlib.Path | None) -> None:
        plain, tls = socket.create_connection((host, 8883), PATIENCE_S), tls_of(keys)
        self.socket = tls.wrap_socket(plain) if tls else plain
        self.stream = self.socket.makefile("rb")
        self.exchange(packets.connect(MQTT_LEVEL, name, clean=False, keep_alive=3600))

    def receive(self) -> packets.Packet:
        # No packet here needs a second byte for its length.
        first, length = self.stream.read(2)
        return packets.decode(MQTT_LEVEL, first, self.stream.read(length))

    def exchange(self, packet: bytes) -> None:
        self.socket.sendall(packet)
        self.receive()

    def take_reading(self) -> None:
        self.socket.sendall(packets.answer(packets.PUBACK, self.receive().id))


def link_bytes(options: argparse.Namespace) -> int:
    lines = options.counters.read_text().splitlines()
    fields = next(line.split(":")[1].split() for line in lines if line.strip().startswith("left:"))
    return int(fields[0]) + int(fields[8])


def each_second(seconds: int, action: Callable[[], object]) -> None:
    began = time.monotonic()
    for second in range(1, seconds + 1):
        action()
        time.sleep(max(0.0, began + second - time.monotonic()))


def steady(options: argparse.Namespace, action: Callable[[], object]) -> float:
    """Return the bytes in each second while an action is repeated."""
    each_second(SETTLE_S, action)
    before = link_bytes(options)
    each_second(options.seconds, action)
    return (link_bytes(options) - before) / int(options.seconds)


def noise(size: int) -> Iterator[tuple[str, bytes]]:
    """Yield a sensor with payloads that do not shrink."""
    chance = random.Random(1)
    while True:
        yield "camera", chance.randbytes(size)


def backlog(options: argparse.Namespace, home: Store, site: Store) -> float:
    source, count = (readings(), BACKLOG_READINGS) if options.load == "backlog" else (noise(RANDOM_BYTES), RANDOM_MESSAGES)
    for _ in range(count // 100):
        for _ in range(100):
            sensor, payload = next(source)
            site.send(f"readings.{sensor}", payload)
        for _ in range(100):
            site.answer()
        home.client.round_trip()
    time.sleep(2)
    before = link_bytes(options)
    home.create("readings", sources=[site.origin("readings")])
    home.await_messages("readings", count)
    return (link_bytes(options) - before) / count


def thin(options: argparse.Namespace, home: Store, site: Store) -> float:
    """Copy one large message. It fails if the copy says that something is wrong."""
    home.create("readings", sources=[site.origin("readings")])
    time.sleep(SETTLE_S)
    before = link_bytes(options)
    sensor, payload = next(noise(THIN_BYTES))
    site.request(f"readings.{sensor}", payload)
    states: set[str] = set()

    def has_arrived() -> bool:
        info = home.request(f"{home.api}.STREAM.INFO.readings")
        if not info["state"]["messages"]:
            states.add(info["sources"][0].get("state", "copying"))
        return bool(info["state"]["messages"])

    wait_for(lambda: f"the message has arrived; its copy has said {states}", has_arrived, PATIENCE_S)
    # A second transmission would follow the first one.
    time.sleep(5)
    ratio = (link_bytes(options) - before) / THIN_BYTES
    if states - {"current", "quiet"} != {"copying"}:
        raise ConnectionError(f"the copy has said {states}, and has needed {ratio:.2f} times its bytes")
    return ratio


def copies(options: argparse.Namespace) -> float:
    home = Store("home", options.home, options.home_keys)
    site = Store("plant", options.site, options.site_keys)
    site.create("readings", subjects=["readings.>"])
    if options.load in ("backlog", "random"):
        return backlog(options, home, site)
    if options.load == "thin":
        return thin(options, home, site)
    source = readings()

    def publish() -> None:
        sensor, payload = next(source)
        site.request(f"readings.{sensor}", payload)

    def publish_and_ping() -> None:
        publish()
        home.client.round_trip()

    home.create("readings", sources=[site.origin("readings")])
    home.create("plans", subjects=["plans.>"])
    site.create("plans", mirror=home.origin("plans"))
    if options.load == "copy":
        figure = steady(options, publish_and_ping)
        home.await_messages("readings", SETTLE_S + options.seconds)
        return figure

    def cross(count: int) -> None:
        publish()
        home.request("plans.today", b"{}")
        home.await_messages("readings", count)
        site.await_messages("plans", count)

    def ping() -> None:
        home.client.round_trip()
        site.client.round_trip()

    # Both publishers stay connected, and both copies must still work afterwards.
    cross(1)
    figure = steady(options, ping)
    cross(2)
    return figure


def ships(options: argparse.Namespace) -> float:
    """Return the bytes of one ship in each second, while all have an idle publisher and subscriber."""
    tls = tls_of(options.site_keys)
    clients = [Connection.greeted(options.site, port, tls, PATIENCE_S).log_in() for port in SHIP_PORTS]

    def cross(subject: str) -> None:
        """A new subscription at each ship gets a message of the next one."""
        for number, client in enumerate(clients):
            inbox = client.subscribe(f"{subject}.{number}")
            client.flush()
            time.sleep(2)
            clients[number - 1].publish(f"{subject}.{number}", b"{}")
            client.wait(inbox, 1)

    def ping() -> None:
        for client in clients:
            client.flush()

    cross("before")
    figure = steady(options, ping)
    cross("after")
    return figure / len(clients)


def mqtt(options: argparse.Namespace) -> float:
    subscriber = Mqtt("office", options.home, options.home_keys)
    subscriber.exchange(packets.subscribe(MQTT_LEVEL, "readings/#", 1))
    time.sleep(3)
    publisher = Mqtt("press", options.site, options.site_keys)
    source = readings()

    def publish() -> None:
        sensor, payload = next(source)
        publisher.exchange(packets.publish(MQTT_LEVEL, packets.Message(f"readings/{sensor}", payload, 1)))

    figure = steady(options, publish)
    for _ in range(SETTLE_S + options.seconds):
        subscriber.take_reading()
    return figure


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("load", choices=["idle", "ships", "backlog", "random", "thin", "copy", "mqtt", "mqtt-site"])
    parser.add_argument("--seconds", type=int, required=True)
    parser.add_argument("--counters", type=pathlib.Path, required=True, help="/proc/PID/net/dev of the home")
    for side in ("home", "site"):
        parser.add_argument(f"--{side}", required=True, help="address of the broker")
        parser.add_argument(f"--{side}-keys", type=pathlib.Path, help="directory of a client's keys, for TLS")
    options = parser.parse_args()
    load = {"mqtt": mqtt, "mqtt-site": mqtt, "ships": ships}.get(options.load, copies)
    print(f"{load(options):.2f}")


if __name__ == "__main__":
    main()
