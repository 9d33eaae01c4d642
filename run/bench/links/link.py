#!/usr/bin/env python3
"""A bad link between two TUN devices, 'left' and 'right', for kernels without netem.

Each direction has a buffer in front of its rate, then a delay, and loses packets at random. The program needs root, and
runs until it is ended. SIGUSR1 cuts the link, and SIGUSR2 repairs it.
"""

import argparse
import fcntl
import os
import random
import select
import signal
import struct
import time
from collections import deque
from dataclasses import dataclass, field

TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
# The rate changes, or the link stalls, once in this many seconds.
PERIOD_S = 10.0


@dataclass
class Shape:
    """Properties of each direction."""

    bytes_per_s: float
    other_bytes_per_s: float
    delay_s: float
    loss: float
    buffer_s: float
    stall_s: float
    nat: "Nat | None"
    is_cut: bool = False

    def rate_at(self, now: float) -> float:
        return self.other_bytes_per_s if int(now / PERIOD_S) % 2 else self.bytes_per_s

    def after_stall(self, now: float) -> float:
        """Return the first time from now on at which the link carries packets."""
        return now + max(0.0, self.stall_s - now % PERIOD_S)


@dataclass
class Nat:
    """A NAT in front of 'right'. A flow that it has forgotten passes no more, because it would get another port."""

    idle_s: float
    # Time of the last packet from 'right', by protocol, its port and the other port.
    flows: dict[tuple[int, bytes, bytes], float] = field(default_factory=dict)

    def passes(self, packet: bytes, is_outbound: bool, now: float) -> bool:
        if packet[0] >> 4 != 4:
            return False
        ports = packet[4 * (packet[0] & 15) :]
        flow = (packet[9], ports[:2], ports[2:4]) if is_outbound else (packet[9], ports[2:4], ports[:2])
        if flow not in self.flows and not is_outbound:
            return False
        if now - self.flows.get(flow, now) > self.idle_s:
            return False
        if is_outbound:
            self.flows[flow] = now
        return True


@dataclass
class Direction:
    source: int
    target: int
    shape: Shape
    chance: random.Random
    is_outbound: bool
    free_at: float = 0.0
    # Packets in the buffer, as the time at which each has left it, and its size.
    buffered: deque[tuple[float, int]] = field(default_factory=deque)
    buffered_bytes: int = 0
    on_the_way: deque[tuple[float, bytes]] = field(default_factory=deque)

    def read(self) -> None:
        for _ in range(64):
            try:
                packet = os.read(self.source, 2048)
            except BlockingIOError:
                return
            self.offer(packet, time.monotonic())

    def offer(self, packet: bytes, now: float) -> None:
        if self.shape.nat and not self.shape.nat.passes(packet, self.is_outbound, now):
            return
        while self.buffered and self.buffered[0][0] <= now:
            self.buffered_bytes -= self.buffered.popleft()[1]
        if self.buffered_bytes > self.shape.buffer_s * self.shape.bytes_per_s:
            return
        begins = self.shape.after_stall(max(now, self.free_at))
        self.free_at = begins + len(packet) / self.shape.rate_at(begins)
        self.buffered.append((self.free_at, len(packet)))
        self.buffered_bytes += len(packet)
        # A packet that a radio loses has used the link.
        if self.chance.random() >= self.shape.loss and not self.shape.is_cut:
            self.on_the_way.append((self.free_at + self.shape.delay_s, packet))

    def deliver(self) -> float:
        """Write the packets that have arrived. Return the seconds until the next one does."""
        while self.on_the_way:
            wait_s = self.on_the_way[0][0] - time.monotonic()
            if wait_s > 0:
                return wait_s
            os.write(self.target, self.on_the_way.popleft()[1])
        return PERIOD_S


def open_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN_NO_PI))
    return device


def parse_shape() -> Shape:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=float, default=10, help="Mbit/s of IP packets")
    parser.add_argument("--other-rate", type=float, help="Mbit/s in every second period of 10 s")
    parser.add_argument("--rtt", type=float, default=40, help="round trip in milliseconds")
    parser.add_argument("--loss", type=float, default=0, help="percent of the packets of each direction")
    parser.add_argument("--buffer", type=float, default=333, help="milliseconds of the rate")
    parser.add_argument("--stall", type=float, default=0, help="seconds of each period of 10 s")
    parser.add_argument("--nat", type=float, help="seconds after which a NAT in front of 'right' forgets an idle port")
    options = parser.parse_args()
    return Shape(
        bytes_per_s=options.rate * 125_000,
        other_bytes_per_s=(options.other_rate or options.rate) * 125_000,
        delay_s=options.rtt / 2000,
        loss=options.loss / 100,
        buffer_s=options.buffer / 1000,
        stall_s=options.stall,
        nat=Nat(options.nat) if options.nat else None,
    )


def main() -> None:
    shape = parse_shape()

    def set_cut(number: int, _frame: object) -> None:
        shape.is_cut = number == signal.SIGUSR1

    signal.signal(signal.SIGUSR1, set_cut)
    signal.signal(signal.SIGUSR2, set_cut)
    left = open_device("left")
    right = open_device("right")
    directions = {
        left: Direction(left, right, shape, random.Random(1), is_outbound=False),
        right: Direction(right, left, shape, random.Random(2), is_outbound=True),
    }
    # A device refuses writes until it is up, so the caller says when both are.
    print("created", flush=True)
    input()
    while True:
        wait_s = min(direction.deliver() for direction in directions.values())
        readable, _, _ = select.select(list(directions), [], [], wait_s)
        for device in readable:
            directions[device].read()


if __name__ == "__main__":
    main()
