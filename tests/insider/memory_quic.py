#!/usr/bin/env python3
"""Floods over QUIC. Needs aioquic (requirements.txt)."""

import itertools
import socket
import ssl
import struct
import time
from collections.abc import Callable

import aioquic.quic.connection
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import ConnectionTerminated, StreamDataReceived
from aioquic.quic.rangeset import RangeSet
from flood import HANDSHAKES, PATIENCE_S, STRANGER, Flood, main, publish
from support.directory import DIRECTORY, settings

# Frames of the native protocol (docs/reference/protocol.md).
HELLO = bytes.fromhex("0e000000 01000000 020102 05 03636c69 01 01")
SUBSCRIBE_M = bytes.fromhex("09000000 03000000 01 016d 00 00")
SUBSCRIBED = bytes.fromhex("05000000 04000000 01")
# Type bits of a long header that mark a Retry packet (RFC 9000, section 17.2.5).
RETRY = 0xF0
# Option of Linux that cuts one write into datagrams (udp(7)).
UDP_SEGMENT = 103


class Connection:
    """A connection that does nothing between calls. So it acknowledges nothing, and the broker must keep what it has sent."""

    def __init__(self, flood: Flood, source: str) -> None:
        options = QuicConfiguration(alpn_protocols=["glocal/1"], verify_mode=ssl.CERT_NONE)
        if source != STRANGER:
            certificate = f"{DIRECTORY}/agents/{flood.options.agent}"
            options.load_cert_chain(f"{certificate}.pem", f"{certificate}.key")
        self.flood = flood
        self.broker = ("127.0.0.1", settings(flood.options.node)["quic_port"])
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((source, 0))
        self.socket.connect(self.broker)
        self.socket.settimeout(0.05)
        self.received = b""
        self.send: Callable[[socket.socket, bytes], int] = socket.socket.send
        self.quic = QuicConnection(configuration=options)
        self.quic.connect(self.broker, time.monotonic())

    def flush(self) -> None:
        for datagram, _ in self.quic.datagrams_to_send(time.monotonic()):
            self.flood.sent += self.send(self.socket, datagram)

    def step(self) -> bytes:
        """Sends what is due, and returns the next datagram if there is one soon."""
        self.flush()
        try:
            datagram = self.socket.recv(1 << 16)
        except TimeoutError:
            self.quic.handle_timer(time.monotonic())
            return b""
        self.quic.receive_datagram(datagram, self.broker, time.monotonic())
        while event := self.quic.next_event():
            if isinstance(event, StreamDataReceived):
                self.received += event.data
            elif isinstance(event, ConnectionTerminated):
                raise OSError(f"closed: {event.reason_phrase}")
        return datagram

    def send_only(self, choose: Callable[[range], list[range]]) -> None:
        """Sends the chosen parts of the stream's window, and waits for no acknowledgement. aioquic has no calls for this."""
        stream = self.quic._streams[0]
        window = range(stream.sender.highest_offset, min(stream.max_stream_data_remote, self.quic._remote_max_data))
        self.quic.send_stream_data(0, bytes(len(window)))
        stream.sender._pending = RangeSet(choose(window))
        self.quic._loss._cc.congestion_window = 1 << 30
        self.quic._loss._pacer.packet_time = None
        self.flush()

    def close(self) -> None:
        self.quic.close()
        self.flush()

    def until_subscribed(self) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while SUBSCRIBED not in self.received:
            if time.monotonic() > deadline or b"no memory" in self.received:
                raise OSError(f"no session: {self.received[-70:]!r}")
            self.step()


def subscribers(flood: Flood) -> list[Connection]:
    """Opens sessions until the broker refuses them."""
    sessions = []

    def subscribed() -> socket.socket:
        session = Connection(flood, "127.0.0.1")
        session.quic.send_stream_data(0, HELLO + SUBSCRIBE_M)
        session.until_subscribed()
        sessions.append(session)
        flood.goodbyes.append(session.close)
        return session.socket

    flood.pong = None
    flood.open(subscribed)
    return sessions


def quic_readers(flood: Flood) -> None:
    """Subscribers that acknowledge nothing, and that have sent the beginning of a large message."""
    publisher = flood.client().socket
    beginning = struct.pack("<IBBBBHHHH", 999_999, 0x40, 0, 255, 0, 1, 0, 0, 0) + b"m" + bytes(10_000)
    for session in subscribers(flood):
        session.quic.send_stream_data(0, beginning)
        session.flush()
    flood.pour({publisher: publish(b"m", bytes(2_000)) * 100}, repeats=True)


def quic_holes(flood: Flood) -> None:
    """Sessions that fill their window, except for its first byte. The broker can read none of it."""
    for session in subscribers(flood):
        session.send_only(lambda window: [window[1:]])


def in_batch(one: socket.socket, datagram: bytes) -> int:
    """Sends a datagram and many invalid ones, which the broker's kernel reads as one batch."""
    return one.sendmsg([datagram, b"\xff" * 50 * len(datagram)], [(socket.SOL_UDP, UDP_SEGMENT, struct.pack("H", len(datagram)))])


def behind_filler(one: socket.socket, datagram: bytes) -> int:
    """Sends a packet in one datagram with a packet of the handshake that cannot be decrypted."""
    header = b"\xe0\x00\x00\x00\x01\x08" + datagram[1:9] + b"\x00" + struct.pack(">H", 0x4000 | 1_200)
    return one.send(header + bytes(1_200) + datagram)


def quic_crumbs(flood: Flood) -> None:
    """Sessions that send tiny pieces of their stream with gaps between them. Each piece arrives with many useless bytes."""
    for session, send in zip(subscribers(flood), itertools.cycle((in_batch, behind_filler))):
        session.send = send
        session.send_only(lambda window: [range(at, at + 4) for at in window[1:2_500:5]])
        session.send = socket.socket.send


def quic_handshakes(flood: Flood) -> None:
    """Connections without a certificate that prove their address, get the broker's answer, and say no more."""
    flood.start()
    while flood.goes_on() and len(flood.sockets) < HANDSHAKES:
        stranger = Connection(flood, STRANGER)
        flood.sockets.append(stranger.socket)
        try:
            first = stranger.step()
            if first and first[0] & RETRY == RETRY:
                stranger.flush()
        except OSError as error:
            flood.refuse("handshake", str(error))


def quic_closers(flood: Flood) -> None:
    """Sessions that end at once. They have asked for so much patience that QUIC would keep them for most of a minute."""
    # aioquic has no setting for this.
    parameters = aioquic.quic.connection.QuicTransportParameters
    aioquic.quic.connection.QuicTransportParameters = lambda **given: parameters(**given | {"max_ack_delay": 16_000})
    flood.start()
    while flood.goes_on():
        session = Connection(flood, "127.0.0.1")
        flood.sockets.append(session.socket)
        # A refusal fails the flood: closed sessions must keep nobody out.
        session.quic.send_stream_data(0, HELLO + SUBSCRIBE_M)
        session.until_subscribed()
        session.close()


main((quic_readers, quic_holes, quic_crumbs, quic_handshakes, quic_closers))
