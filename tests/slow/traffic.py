"""Numbered messages that cannot be compressed, their publishers and subscribers, and their fair share."""

import asyncio
import math
import random
import sys
import time
from dataclasses import dataclass, field

from nats.aio.client import Client
from nats.aio.msg import Msg
from support.polling import until

from slow.chain import Chain

MESSAGE_BYTES = 1000
NUMBER_BYTES = 8
# Bytes that an edge adds to each message, with the names that are used here.
LOSSY_FRAME_BYTES, RELIABLE_FRAME_BYTES = 61, 79
# Part of a link that the headers of full packets leave.
PACKET_EFFICIENCY = 0.94
# A paced publisher wakes at most this often, which keeps it cheap.
TICK_SECONDS = 0.02
ENDLESS = sys.maxsize


def payload_rate(bits_per_second: float, size: int = MESSAGE_BYTES, frame_bytes: int = RELIABLE_FRAME_BYTES) -> float:
    """Returns the bytes of payload per second that fit this rate after framing."""
    return bits_per_second / 8 * PACKET_EFFICIENCY * size / (size + frame_bytes)


def numbered(number: int, size: int = MESSAGE_BYTES) -> bytes:
    return number.to_bytes(NUMBER_BYTES) + random.randbytes(size - NUMBER_BYTES)


@dataclass
class Receipts:
    """The numbers of the messages that a receiver has got."""

    numbers: list[int] = field(default_factory=list)

    def add(self, payload: bytes) -> None:
        self.numbers.append(int.from_bytes(payload[:NUMBER_BYTES]))

    async def await_number(self, number: int) -> None:
        while not self.numbers or self.numbers[-1] < number:
            await asyncio.sleep(TICK_SECONDS)

    async def bytes_per_second(self, seconds: float) -> float:
        """Measures the goodput from now on."""
        before, began = len(self.numbers), time.monotonic()
        await asyncio.sleep(seconds)
        return (len(self.numbers) - before) * MESSAGE_BYTES / (time.monotonic() - began)


class Flow(Receipts):
    """A publisher and a subscriber of one subject."""

    def __init__(self, publisher: Client, subscriber: Client, subject: str) -> None:
        super().__init__()
        self.publisher = publisher
        self.subscriber = subscriber
        self.subject = subject
        self.sent = 0
        self.has_route = False

    @classmethod
    async def open(
        cls,
        chain: Chain,
        traffic_class: str,
        origin: str = "a",
        target: str = "b",
        *,
        name: str = "data",
        tenant: str = "acme",
    ) -> "Flow":
        """Returns when an empty message has arrived."""
        publisher, subscriber = await chain.connect(origin, tenant), await chain.connect(target, tenant)
        flow = cls(publisher, subscriber, f"T.{tenant}.{traffic_class}.{name}")
        await subscriber.subscribe(flow.subject, cb=flow.on_message)
        await subscriber.flush(60)
        await until(f"{flow.subject} reaches {target}", flow.probe)
        return flow

    async def probe(self) -> bool:
        await self.publisher.publish(self.subject)
        await asyncio.sleep(0.2)
        return self.has_route

    async def on_message(self, message: Msg) -> None:
        self.has_route = True
        if message.data:
            self.add(message.data)

    async def send(self, count: int, bytes_per_second: float = math.inf, size: int = MESSAGE_BYTES) -> None:
        began = time.monotonic()
        for index in range(count):
            early_seconds = began + index * size / bytes_per_second - time.monotonic()
            if early_seconds > 0:
                await asyncio.sleep(max(early_seconds, TICK_SECONDS))
            elif index % 64 == 63:
                # The link runs in the same loop.
                await asyncio.sleep(0)
            await self.publisher.publish(self.subject, numbered(self.sent, size))
            self.sent += 1


async def start_flood(chain: Chain) -> Flow:
    """Lets the other tenant publish the whole rate of the slow edge in `tele`. With framing, that overloads it."""
    flood = await Flow.open(chain, "tele", *chain.layout.slow_edge, tenant="flood")
    chain.in_background(flood.send(ENDLESS, chain.layout.bits_per_second / 8))
    return flood
