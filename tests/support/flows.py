"""Publishes steady flows of messages between the brokers in MESH_DIR, and receives them, until the process is ended.

It speaks NATS, so it also loads nats-server. `start_flows` in run/lib/flows.sh starts it.

A flow is one argument, with these words:

  who=TENANT/NAME@REGION   the publisher
  from=NODE                its broker
  to=NODE[,NODE…]          the brokers of the subscribers
  rate=N                   messages per second. Those that long backpressure keeps out count as missing
  bytes=N                  size of a payload, 1000 by default. Payloads cannot be compressed
  class=CLASS              live, ctrl, tele or bulk; bulk by default
  reader=WHO               the subscribers' identity; that of the publisher by default
  subject=SUBJECT          by default, each flow has a subject of its own

The output has a line for each event: flow|sent|got, milliseconds, tenant, from, to, flow, number, bytes, and a dot.
"""

import argparse
import asyncio
import contextlib
import ctypes
import itertools
import json
import os
import random
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from support.directory import credentials, settings
from support.polling import until
from support.verdicts import Violation

CLASSES = ("live", "ctrl", "tele", "bulk")
NUMBER_BYTES = 8
# A publisher wakes at most this often, which keeps it cheap.
TICK_SECONDS = 0.01
# Interval of the empty messages that test a route. They must not fill a slow line.
PROBE_SECONDS = 0.5
# A publisher skips messages while its connection has this much unsent.
BACKLOG_BYTES_MAX = 1 << 20
CLONE_NEWNET = 0x40000000


@dataclass
class Flow:
    index: int
    publisher: str
    reader: str
    origin: str
    targets: list[str]
    subject: str
    messages_per_second: float
    payload_bytes: int
    # Targets at which a probe has arrived.
    reached: set[str] = field(default_factory=set)

    @classmethod
    def parse(cls, name: str, index: int, text: str) -> "Flow":
        """Raises KeyError for a missing word, and ValueError for a wrong one."""
        words = {key: value for key, _, value in (word.partition("=") for word in text.split())}
        publisher, traffic_class = words.pop("who"), words.pop("class", "bulk")
        subject = words.pop("subject", f"{name}{index}")
        flow = cls(
            index=index,
            publisher=publisher,
            reader=words.pop("reader", publisher),
            origin=words.pop("from"),
            targets=words.pop("to").split(","),
            subject=f"T.{publisher.partition('/')[0]}.{traffic_class}.{subject}",
            messages_per_second=float(words.pop("rate")),
            payload_bytes=int(words.pop("bytes", 1000)),
        )
        if words:
            raise ValueError(f"unknown word '{min(words)}'")
        if traffic_class not in CLASSES:
            raise ValueError(f"unknown class '{traffic_class}'")
        if flow.messages_per_second <= 0 or flow.payload_bytes < NUMBER_BYTES:
            raise ValueError(f"the rate must be positive, and a payload needs at least {NUMBER_BYTES} bytes")
        for node in (flow.origin, *flow.targets):
            if "nats_port" not in settings(node):
                raise ValueError(f"{node} has no nats_port")
        return flow

    def log(self, event: str, target: str, number: int) -> None:
        now_ms, tenant = time.time_ns() // 1_000_000, self.publisher.partition("/")[0]
        sys.stdout.write(
            f"{event} {now_ms} {tenant} {self.origin} {target} {self.index} {number} {self.payload_bytes} .\n"
        )

    def receive(self, target: str, payload: bytes) -> None:
        self.reached.add(target)
        if payload:
            self.log("got", target, int.from_bytes(payload[:NUMBER_BYTES]))


class Connection:
    """A NATS connection. It reports refusals and its own end on standard error, and never reconnects."""

    def __init__(self, node: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.node = node
        self.writer = writer
        # The position in this list is the id of the subscription.
        self.subscriptions: list[Flow] = []
        self.reading = asyncio.create_task(self.read(reader))

    @classmethod
    async def open(cls, who: str, node: str, netns: str | None) -> "Connection":
        if netns:
            enter_netns(netns)
        # A socket stays in the namespace in which it was made.
        reader, writer = await asyncio.open_connection("127.0.0.1", settings(node)["nats_port"])
        # TLS starts after INFO. On a busy machine, a client misses the short time in which it may begin with TLS.
        await reader.readline()
        await writer.start_tls(credentials(who), server_hostname="127.0.0.1")
        writer.write(f"CONNECT {json.dumps({'verbose': False, 'protocol': 1})}\r\n".encode())
        return cls(node, reader, writer)

    def subscribe(self, flow: Flow) -> None:
        self.writer.write(f"SUB {flow.subject} {len(self.subscriptions)}\r\n".encode())
        self.subscriptions.append(flow)

    def publish(self, subject: str, payload: bytes) -> None:
        self.writer.write(f"PUB {subject} {len(payload)}\r\n".encode() + payload + b"\r\n")

    async def read(self, reader: asyncio.StreamReader) -> None:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while line := await reader.readline():
                kind, *words = line.split()
                if kind == b"MSG":
                    block = await reader.readexactly(int(words[-1]) + 2)
                    self.subscriptions[int(words[1])].receive(self.node, block[:-2])
                elif kind == b"PING":
                    self.writer.write(b"PONG\r\n")
                elif kind == b"-ERR":
                    print(f"{self.node}: {line.decode().strip()}", file=sys.stderr)
        print(f"{self.node} has closed a connection", file=sys.stderr)


def enter_netns(name: str) -> None:
    with open(f"/run/netns/{name}") as namespace:
        # os.setns needs Python 3.12.
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), name)


async def await_route(flow: Flow, publisher: Connection) -> None:
    async def probe() -> bool:
        publisher.publish(flow.subject, b"")
        await asyncio.sleep(PROBE_SECONDS)
        return flow.reached == set(flow.targets)

    await until(f"{flow.subject} from {flow.origin} reaches {', '.join(flow.targets)}", probe)


async def publish_steadily(flow: Flow, publisher: Connection, began: float) -> None:
    """A message counts as sent when it is due, so that backpressure and a closed connection show in the figures."""
    for number in itertools.count():
        early_seconds = began + number / flow.messages_per_second - time.monotonic()
        if early_seconds > 0:
            await asyncio.sleep(max(early_seconds, TICK_SECONDS))
        elif number % 64 == 63:
            # The subscribers run in the same loop.
            await asyncio.sleep(0)
        for target in flow.targets:
            flow.log("sent", target, number)
        is_blocked = publisher.writer.transport.get_write_buffer_size() > BACKLOG_BYTES_MAX
        if not (is_blocked or publisher.reading.done()):
            payload = number.to_bytes(NUMBER_BYTES) + random.randbytes(flow.payload_bytes - NUMBER_BYTES)
            publisher.publish(flow.subject, payload)


async def run(flows: list[Flow], netns_of: Callable[[str], str | None], ready_file: Path) -> None:
    subscribers: dict[tuple[str, str], Connection] = {}
    for flow in flows:
        for target in flow.targets:
            if (flow.reader, target) not in subscribers:
                subscribers[flow.reader, target] = await Connection.open(flow.reader, target, netns_of(target))
            subscribers[flow.reader, target].subscribe(flow)
    # Backpressure stops a whole connection, so each flow has its own.
    publishers = [await Connection.open(flow.publisher, flow.origin, netns_of(flow.origin)) for flow in flows]
    await asyncio.gather(*map(await_route, flows, publishers))

    async with asyncio.TaskGroup() as tasks:
        for flow, publisher in zip(flows, publishers, strict=True):
            for target in flow.targets:
                flow.log("flow", target, 0)
            # Flows of the same rate take turns, instead of publishing in bursts.
            began = time.monotonic() + flow.index / len(flows) / flow.messages_per_second
            tasks.create_task(publish_steadily(flow, publisher, began))
        ready_file.touch()


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python3 -m support.flows", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ready-file", type=Path, required=True, help="is made when all flows have their routes")
    parser.add_argument("--netns", help="network namespace of the brokers")
    parser.add_argument("--node-netns", nargs=2, action="append", default=[], help="a broker, and its own namespace")
    parser.add_argument("name", help="first part of the default subjects")
    parser.add_argument("flows", nargs="+", metavar="flow")
    options = parser.parse_args()

    flows = []
    for index, text in enumerate(options.flows):
        try:
            flows.append(Flow.parse(options.name, index, text))
        except KeyError as key:
            sys.exit(f"the flow '{text}' lacks {key}")
        except (ValueError, OSError) as error:
            sys.exit(f"the flow '{text}' is wrong: {error}")
    sys.stdout.reconfigure(line_buffering=True, write_through=False)
    try:
        asyncio.run(run(flows, lambda node: dict(options.node_netns).get(node, options.netns), options.ready_file))
    except (Violation, OSError) as error:
        sys.exit(f"the flows do not start: {error}")


if __name__ == "__main__":
    main()
