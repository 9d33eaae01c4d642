"""Links that a test can slow or cut.

A `Link` has the rate, the delay and the faults, which a test may change at any time. The module `packets` carries
datagrams and IP packets over it, and `tcp` carries connections. Scripts start both with `python3 -m support.links`.
"""

import asyncio
import contextlib
import random
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

# The rate changes, or the link stalls, once in this many seconds.
PERIOD_SECONDS = 10.0

Receiver = Callable[[bytes], object]


@dataclass
class Flow:
    """The traffic of one port of a dialler."""

    dialler_port: int
    # The port that the target sees in its place.
    seen_port: int
    # Sum of both directions.
    passed_bytes: int = 0
    # True if the flow silently loses everything, in both directions.
    is_cut: bool = False


class Link:
    """Each direction has a queue in front of its rate, and then a delay. `up` leads from the dialler to its target."""

    def __init__(self, bits_per_second: float = 0, round_trip_seconds: float = 0) -> None:
        # With 0, there is no limit.
        self.bits_per_second = bits_per_second
        # Rate of every second period. With 0, the rate does not change.
        self.other_bits_per_second = 0.0
        self.round_trip_seconds = round_trip_seconds
        # The link carries nothing for this long, at the start of each period.
        self.stall_seconds = 0.0
        # Size of each queue of packets, as a time at `bits_per_second`.
        self.queue_seconds = 1.0
        # Share of the packets that each direction loses at random.
        self.loss = 0.0
        # Share of the packets that later ones overtake, and the time by which they are late.
        self.late_share = 0.0
        self.late_seconds = 0.0
        self.down = Way(self, seed=1)
        self.up = Way(self, seed=2)
        self.flows: list[Flow] = []
        self.is_whole = asyncio.Event()
        self.is_whole.set()
        self.opened = contextlib.ExitStack()

    @property
    def is_cut(self) -> bool:
        """In a cut, packets are lost silently, connections stall, and new connections fail."""
        return not self.is_whole.is_set()

    @is_cut.setter
    def is_cut(self, is_cut: bool) -> None:
        if is_cut:
            self.is_whole.clear()
        else:
            self.is_whole.set()

    def stall(self, seconds: float) -> None:
        """Carries nothing for this long. Packets wait in the queues, as far as they fit."""
        for way in (self.up, self.down):
            way.free_at = max(way.free_at, time.monotonic()) + seconds

    def close(self) -> None:
        """Ends the relays over this link, and their connections."""
        self.opened.close()

    def add_flow(self, dialler_port: int, seen_port: int) -> Flow:
        flow = Flow(dialler_port, seen_port)
        self.flows.append(flow)
        return flow

    def end_of_sending(self, size: int, earliest: float) -> float:
        """Returns the time at which so many bytes have entered the link."""
        begins = earliest + max(0.0, self.stall_seconds - earliest % PERIOD_SECONDS)
        rate = self.bits_per_second
        if self.other_bits_per_second and int(begins / PERIOD_SECONDS) % 2:
            rate = self.other_bits_per_second
        return begins + 8 * size / rate if rate else begins


class Way:
    """One direction of a link. It keeps the order, except for late packets."""

    def __init__(self, link: Link, seed: int) -> None:
        self.link = link
        self.chance = random.Random(seed)
        # True if only this direction loses its packets.
        self.is_cut = False
        self.free_at = 0.0
        # For each packet in the queue, the time at which it has left the queue, and its size.
        self.queued: deque[tuple[float, int]] = deque()
        self.queued_bytes = 0
        # Each entry begins with its time of arrival.
        self.under_way: deque[tuple[float, bytes, Receiver]] = deque()
        self.late: deque[tuple[float, bytes, Receiver]] = deque()
        self.timer: asyncio.TimerHandle | None = None

    def send_packet(self, packet: bytes, receiver: Receiver) -> None:
        """Sends a packet, unless a cut, a full queue or chance loses it."""
        now = time.monotonic()
        if self.is_cut or self.link.is_cut or self.is_full(now):
            return
        arrival = self.occupy(len(packet), now)
        self.queued.append((self.free_at, len(packet)))
        self.queued_bytes += len(packet)
        # A packet that a radio loses has used the link.
        if self.chance.random() < self.link.loss:
            return
        if self.link.late_share and self.chance.random() < self.link.late_share:
            self.late.append((arrival + self.link.late_seconds, packet, receiver))
        else:
            self.under_way.append((arrival, packet, receiver))

    def send_reliably(self, data: bytes, receiver: Receiver) -> None:
        """Sends bytes of a connection. The caller must wait for `backlog_seconds` before it sends more."""
        arrival = self.occupy(len(data), time.monotonic())
        self.under_way.append((arrival, data, receiver))

    def backlog_seconds(self) -> float:
        return max(0.0, self.free_at - time.monotonic())

    def deliver(self) -> float:
        """Calls the receivers of all that has arrived. Returns the seconds until the next arrival, or one period."""
        return min(deliver_due(self.under_way), deliver_due(self.late))

    def keep_delivering(self) -> None:
        """Delivers what has arrived, and lets the loop of asyncio deliver the rest on time."""
        # A new packet can be due before a late one.
        if self.timer and not self.late:
            return
        if self.timer:
            self.timer.cancel()
        self.timer = None
        wait_seconds = self.deliver()
        if self.under_way or self.late:
            self.timer = asyncio.get_running_loop().call_later(wait_seconds, self.on_timer)

    def on_timer(self) -> None:
        self.timer = None
        self.keep_delivering()

    def is_full(self, now: float) -> bool:
        while self.queued and self.queued[0][0] <= now:
            self.queued_bytes -= self.queued.popleft()[1]
        rate = self.link.bits_per_second
        return rate > 0 and 8 * self.queued_bytes > rate * self.link.queue_seconds

    def occupy(self, size: int, now: float) -> float:
        """Takes the link for so many bytes, and returns their time of arrival."""
        self.free_at = self.link.end_of_sending(size, max(now, self.free_at))
        return self.free_at + self.link.round_trip_seconds / 2


def deliver_due(packets: deque[tuple[float, bytes, Receiver]]) -> float:
    """Does the work of `Way.deliver` for packets in the order of their arrival."""
    while packets:
        wait_seconds = packets[0][0] - time.monotonic()
        if wait_seconds > 0:
            return wait_seconds
        _, data, receiver = packets.popleft()
        receiver(data)
    return PERIOD_SECONDS
