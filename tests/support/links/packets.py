"""Carries packets over a link: datagrams between ports of loopback, or IP packets through TUN devices."""

import asyncio
import contextlib
import fcntl
import functools
import os
import select
import socket
import struct
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NoReturn

from support.links import Flow, Link, Way

Address = tuple[str, int]

TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
# Most packets that are read in a row, so that a flood does not delay the deliveries.
BATCH_PACKETS = 64
# Address of the device of `reflect_ip`, and the address that leads back to it over the link.
DEVICE_HOST, REFLECTED_HOST = "10.76.0.1", "10.76.0.2"


def relay_udp(link: Link, target_port: int, port: int = 0) -> int:
    """Returns a port that leads to the target. It needs a running loop of asyncio."""
    # Each port of the dialler has a socket of its own towards the target.
    diallers: dict[Address, tuple[socket.socket, Flow]] = {}

    def on_request(datagram: bytes, dialler: Address) -> None:
        if dialler not in diallers:
            back = open_udp(link, 0, lambda answer, _: on_answer(answer, dialler))
            diallers[dialler] = back, link.add_flow(dialler[1], back.getsockname()[1])
        back, flow = diallers[dialler]
        carry(link.up, flow, datagram, back, ("127.0.0.1", target_port))

    def on_answer(datagram: bytes, dialler: Address) -> None:
        _, flow = diallers[dialler]
        carry(link.down, flow, datagram, front, dialler)

    front = open_udp(link, port, on_request)
    return int(front.getsockname()[1])


def open_udp(link: Link, port: int, on_datagram: Callable[[bytes, Address], None]) -> socket.socket:
    udp = link.opened.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    udp.bind(("127.0.0.1", port))
    udp.setblocking(False)

    def read() -> None:
        with contextlib.suppress(BlockingIOError, ConnectionError):
            for _ in range(BATCH_PACKETS):
                on_datagram(*udp.recvfrom(65536))

    loop = asyncio.get_running_loop()
    loop.add_reader(udp, read)
    link.opened.callback(loop.remove_reader, udp)
    return udp


def carry(way: Way, flow: Flow, datagram: bytes, udp: socket.socket, receiver: Address) -> None:
    def arrive(datagram: bytes) -> None:
        flow.passed_bytes += len(datagram)
        with contextlib.suppress(OSError):
            udp.sendto(datagram, receiver)

    if not flow.is_cut:
        way.send_packet(datagram, arrive)
        way.keep_delivering()


@dataclass
class Nat:
    """A NAT in front of 'right'. A flow that it has forgotten passes no more, because it would get another port."""

    idle_seconds: float
    # Time of the last packet from 'right', by protocol, its port and the other port.
    flows: dict[tuple[int, bytes, bytes], float] = field(default_factory=dict)

    def passes(self, packet: bytes, is_outbound: bool, now: float) -> bool:
        if packet[0] >> 4 != 4:
            return False
        ports = packet[4 * (packet[0] & 15) :]
        flow = (packet[9], ports[:2], ports[2:4]) if is_outbound else (packet[9], ports[2:4], ports[:2])
        if flow not in self.flows and not is_outbound:
            return False
        if now - self.flows.get(flow, now) > self.idle_seconds:
            return False
        if is_outbound:
            self.flows[flow] = now
        return True


class Devices:
    """The TUN devices 'left' and 'right' as the ends of a link, for kernels without netem. They need root."""

    def __init__(self, link: Link, nat: Nat | None) -> None:
        self.link = link
        self.nat = nat
        self.left = open_device("left")
        self.right = open_device("right")

    def run(self) -> NoReturn:
        """Benchmarks measure through this loop. That of asyncio costs more, and rounds each wait up to a millisecond."""
        while True:
            wait_seconds = min(self.link.down.deliver(), self.link.up.deliver())
            readable, _, _ = select.select([self.left, self.right], [], [], wait_seconds)
            if self.left in readable:
                self.read(self.left, self.link.down, self.right)
            if self.right in readable:
                self.read(self.right, self.link.up, self.left)

    def read(self, source: int, way: Way, target: int) -> None:
        receiver = functools.partial(os.write, target)
        for _ in range(BATCH_PACKETS):
            try:
                packet = os.read(source, 2048)
            except BlockingIOError:
                return
            if not self.nat or self.nat.passes(packet, source == self.right, time.monotonic()):
                way.send_packet(packet, receiver)


def reflect_ip(link: Link, target_port: int) -> None:
    """Lets REFLECTED_HOST lead over the link to this host, for UDP and TCP. Call it in a new network namespace."""
    device = open_device("reflector")
    link.opened.callback(os.close, device)
    subprocess.run(["ip", "address", "add", f"{DEVICE_HOST}/30", "dev", "reflector"], check=True)
    subprocess.run(["ip", "link", "set", "reflector", "txqueuelen", "10000", "up"], check=True)
    receiver = functools.partial(os.write, device)

    def reflect(packet: bytes) -> None:
        is_plain_ipv4 = packet[0] == 0x45
        if is_plain_ipv4:
            way = link.up if int.from_bytes(packet[22:24]) == target_port else link.down
            # Swapping source and destination keeps all checksums valid.
            way.send_packet(packet[:12] + packet[16:20] + packet[12:16] + packet[20:], receiver)
            way.keep_delivering()

    def read() -> None:
        with contextlib.suppress(BlockingIOError):
            for _ in range(BATCH_PACKETS):
                reflect(os.read(device, 2048))

    loop = asyncio.get_running_loop()
    loop.add_reader(device, read)
    link.opened.callback(loop.remove_reader, device)


def open_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN_NO_PI))
    return device
