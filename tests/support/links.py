"""Links that a test can cut. A `Link` carries the datagrams of Glocal. A `Wire` also has a delay, and carries connections of TCP."""

import asyncio
import collections
import contextlib
import math
import socket
from collections.abc import Callable

from support.polling import until

# A router drops a datagram that would wait longer than this.
QUEUE_SECONDS = 1
SEGMENT_BYTES = 4096
# The buffers of loopback would hide a slow link for minutes.
BUFFER_BYTES = 32 * 1024


class Link:
    """Passes the datagrams of a site. While it is cut, it drops them without a word."""

    def __init__(self):
        self.is_cut = False
        # Rate of each direction, or None for no limit.
        self.bytes_per_second = None

    def relay_to(self, port):
        """Returns a port that leads to this one."""
        # Each port of the dialler has a socket of its own towards the other end.
        flows = {}

        def forward(data, dialler):
            if dialler not in flows:
                flows[dialler] = self.listen(lambda answer, _: front.sendto(answer, dialler))
            flows[dialler].sendto(data, ("127.0.0.1", port))

        front = self.listen(forward)
        return front.getsockname()[1]

    def listen(self, on_datagram):
        udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        udp.bind(("127.0.0.1", 0))
        udp.setblocking(False)

        loop = asyncio.get_running_loop()
        free_at = 0

        def read():
            nonlocal free_at
            with contextlib.suppress(BlockingIOError, ConnectionError):
                while True:
                    data, sender = udp.recvfrom(65536)
                    if self.is_cut:
                        continue
                    if self.bytes_per_second:
                        free_at = max(free_at, loop.time()) + len(data) / self.bytes_per_second
                        loop.call_at(free_at, on_datagram, data, sender)
                    else:
                        on_datagram(data, sender)

        loop.add_reader(udp, read)
        return udp


class Way:
    """One direction of a link. It keeps the order."""

    def __init__(self, wire: "Wire") -> None:
        self.wire = wire
        self.loop = asyncio.get_running_loop()
        self.free_at = 0.0
        # True if only this direction drops its datagrams.
        self.is_cut = False
        self.under_way: collections.deque[Callable[[], object]] = collections.deque()

    def backlog_seconds(self) -> float:
        return max(0.0, self.free_at - self.loop.time())

    def send(self, size: int, arrive: Callable[[], object]) -> None:
        seconds = 8 * size / self.wire.bits_per_second if self.wire.bits_per_second else 0
        self.free_at = max(self.free_at, self.loop.time()) + seconds
        self.under_way.append(arrive)
        # Timers of one moment fire in any order, so each takes the oldest packet.
        self.loop.call_at(self.free_at + self.wire.round_trip_seconds / 2, self.arrive)

    def arrive(self) -> None:
        with contextlib.suppress(OSError):
            self.under_way.popleft()()


class Wire(Link):
    def __init__(self, round_trip_seconds: float = 0, bits_per_second: int = 0) -> None:
        super().__init__()
        self.round_trip_seconds = round_trip_seconds
        # Each direction has this rate. With 0, there is no limit.
        self.bits_per_second = bits_per_second
        self.up, self.down = Way(self), Way(self)
        self.opened = contextlib.ExitStack()

    def close(self) -> None:
        self.opened.close()

    def relay_to(self, port: int) -> int:
        """Returns a port of UDP that leads to this one."""
        flows: dict[object, socket.socket] = {}

        def carry(way: Way, udp: socket.socket, data: bytes, target: tuple[str, int]) -> None:
            if not way.is_cut and way.backlog_seconds() < QUEUE_SECONDS:
                way.send(len(data), lambda: udp.sendto(data, target))

        def forward(data: bytes, dialler: tuple[str, int]) -> None:
            if dialler not in flows:
                flows[dialler] = self.open_udp(lambda answer, _: carry(self.down, front, answer, dialler))
            carry(self.up, flows[dialler], data, ("127.0.0.1", port))

        front = self.open_udp(forward)
        return front.getsockname()[1]

    def open_udp(self, on_datagram: Callable[[bytes, tuple[str, int]], None]) -> socket.socket:
        udp = self.opened.enter_context(self.listen(on_datagram))
        self.opened.callback(asyncio.get_running_loop().remove_reader, udp)
        return udp

    async def relay_tcp_to(self, port: int) -> int:
        """Returns a port of TCP that leads to this one. In a cut, connections stall, and new ones fail."""

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError), narrow() as far:
                if not self.is_cut:
                    self.opened.callback(asyncio.current_task().cancel)
                    await asyncio.get_running_loop().sock_connect(far, ("127.0.0.1", port))
                    far_reader, far_writer = await asyncio.open_connection(sock=far.dup(), limit=SEGMENT_BYTES)
                    with contextlib.closing(far_writer):
                        await asyncio.gather(
                            self.pump(self.up, reader, far_writer), self.pump(self.down, far_reader, writer)
                        )

        front = narrow()
        front.bind(("127.0.0.1", 0))
        server = await asyncio.start_server(serve, sock=front, limit=SEGMENT_BYTES)
        self.opened.callback(server.close)
        return front.getsockname()[1]

    async def pump(self, way: Way, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def write(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        with contextlib.suppress(OSError):
            while data := await reader.read(SEGMENT_BYTES):
                await until("the cut ends", lambda: not self.is_cut or writer.is_closing(), math.inf)
                way.send(len(data), lambda data=data: write(data))
                await asyncio.sleep(way.backlog_seconds())
        way.send(0, writer.close)


def narrow() -> socket.socket:
    tcp = socket.socket()
    tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    tcp.setblocking(False)
    return tcp
