"""Carries connections of TCP over a link, between ports of loopback.

A test that must read or hold back the bytes of a connection gives `relay_tcp` a subclass of `Connection`.
"""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

from support.links import Flow, Link, Way


class Connection:
    """One connection of a dialler, and the relay's own connection to the target."""

    # Most bytes that pass in one piece.
    piece_bytes = 65536
    # Receive buffer of both sockets. With 0, the system chooses it.
    buffer_bytes = 0

    def __init__(self, link: Link, from_dialler: asyncio.StreamReader, to_dialler: asyncio.StreamWriter) -> None:
        self.link = link
        self.from_dialler = from_dialler
        self.to_dialler = to_dialler
        self.opened = contextlib.ExitStack()

    async def open(self, target_port: int) -> None:
        """Connects to the target. An `OSError` ends the dialler's connection."""
        if self.link.is_cut:
            raise ConnectionRefusedError("the link is cut")
        tcp = self.opened.enter_context(self.new_socket())
        await asyncio.get_running_loop().sock_connect(tcp, ("127.0.0.1", target_port))
        # The writer takes the socket over, and closes it only after it has sent the rest.
        owned = socket.socket(fileno=tcp.detach())
        self.from_target, self.to_target = await asyncio.open_connection(sock=owned, limit=self.piece_bytes)
        self.opened.callback(self.to_target.close)
        dialler_port = self.to_dialler.get_extra_info("peername")[1]
        seen_port = self.to_target.get_extra_info("sockname")[1]
        self.flow = self.link.add_flow(dialler_port, seen_port)

    def requests(self) -> AsyncIterator[bytes]:
        """Yields the bytes for the target. The target's connection is closed after the last piece."""
        return self.pieces_of(self.from_dialler)

    def answers(self) -> AsyncIterator[bytes]:
        """Yields the bytes for the dialler. The dialler's connection is closed after the last piece."""
        return self.pieces_of(self.from_target)

    @classmethod
    def new_socket(cls) -> socket.socket:
        tcp = socket.socket()
        if cls.buffer_bytes:
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, cls.buffer_bytes)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tcp.setblocking(False)
        return tcp

    async def run(self, target_port: int) -> None:
        with contextlib.closing(self.to_dialler), self.opened:
            await self.open(target_port)
            await asyncio.gather(
                pump(self.link.up, self.flow, self.requests(), self.to_target),
                pump(self.link.down, self.flow, self.answers(), self.to_dialler),
            )

    async def pieces_of(self, reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
        with contextlib.suppress(OSError):
            while piece := await reader.read(self.piece_bytes):
                yield piece


class NarrowConnection(Connection):
    """A connection for a link with a rate. The buffers of loopback would hide a slow link for minutes."""

    piece_bytes = 4096
    buffer_bytes = 32 * 1024


async def relay_tcp(link: Link, target_port: int, port: int = 0, kind: type[Connection] = Connection) -> int:
    """Returns a port that leads to the target."""

    async def serve(from_dialler: asyncio.StreamReader, to_dialler: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task
        # This reference also keeps the task alive after the dialler has gone.
        link.opened.callback(task.cancel)
        with contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            await kind(link, from_dialler, to_dialler).run(target_port)

    front = kind.new_socket()
    # A relay that was killed starts again at its port.
    front.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    front.bind(("127.0.0.1", port))
    server = await asyncio.start_server(serve, sock=front, limit=kind.piece_bytes)
    link.opened.callback(server.close)
    return int(front.getsockname()[1])


async def pump(way: Way, flow: Flow, pieces: AsyncIterator[bytes], writer: asyncio.StreamWriter) -> None:
    """Passes one direction until it ends. A flow that is cut passes nothing, not even its end."""

    def arrive(piece: bytes) -> None:
        flow.passed_bytes += len(piece)
        if not writer.is_closing():
            writer.write(piece)

    async for piece in pieces:
        await way.link.is_whole.wait()
        if flow.is_cut:
            continue
        way.send_reliably(piece, arrive)
        way.keep_delivering()
        await asyncio.sleep(way.backlog_seconds())
        # If the receiver has gone, the other direction tells the sender.
        with contextlib.suppress(OSError):
            await writer.drain()
    if not flow.is_cut:
        way.send_reliably(b"", lambda _: writer.close())
        way.keep_delivering()
