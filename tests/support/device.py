"""A client of MQTT that sends only what it is told, and keeps all that it receives. It acknowledges deliveries by itself."""

import asyncio
import contextlib
import itertools
import socket

from support import packets
from support.packets import (
    CONNACK,
    DISCONNECT,
    PINGREQ,
    PINGRESP,
    PUBACK,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    SUBACK,
    UNSUBACK,
)
from support.polling import PATIENCE_SECONDS
from support.verdicts import Violation


class Closed(Violation):
    """The broker has ended the connection."""


class Device:
    def __init__(self, level, reader, writer):
        self.level = level
        self.writer = writer
        self.messages = []
        # Packets that answer the client, and that no call has taken yet.
        self.answers = []
        self.connack = None
        self.disconnect = None
        self.is_closed = False
        self.acknowledges = True
        self.changed = asyncio.Event()
        self.ids = itertools.cycle(range(1, 65536))
        self.task = asyncio.create_task(self.read(reader))

    @classmethod
    async def open(cls, port, tls, level):
        """Returns a connection on which nothing was sent yet."""
        return cls(level, *await asyncio.open_connection("127.0.0.1", port, ssl=tls))

    async def connect(self, client_id="", **options):
        self.send(packets.connect(self.level, client_id, **options))
        self.connack = await self.answer(CONNACK)
        return self

    def send(self, data):
        if not self.writer.is_closing():
            self.writer.write(data)

    async def read(self, reader):
        try:
            with contextlib.suppress(asyncio.IncompleteReadError, OSError):
                while True:
                    first, byte = await reader.readexactly(2)
                    length, shift = byte & 127, 7
                    while byte & 128:
                        (byte,) = await reader.readexactly(1)
                        length, shift = length | (byte & 127) << shift, shift + 7
                    self.on_packet(packets.decode(self.level, first, await reader.readexactly(length)))
                    self.changed.set()
        finally:
            self.is_closed = True
            self.changed.set()
            self.writer.transport.abort()

    def on_packet(self, packet):
        if packet.kind == PUBLISH:
            self.messages.append(packet.message)
            if packet.message.qos and self.acknowledges:
                self.send(packets.answer(PUBACK if packet.message.qos == 1 else PUBREC, packet.id))
        elif packet.kind == PUBREL:
            self.send(packets.answer(PUBCOMP, packet.id))
        elif packet.kind == DISCONNECT:
            self.disconnect = packet
        else:
            self.answers.append(packet)

    async def until(self, what, condition, seconds=PATIENCE_SECONDS):
        try:
            async with asyncio.timeout(seconds):
                while not (result := condition()):
                    if self.is_closed:
                        # A packet that cannot be decoded has ended the task.
                        await self.task
                        raise Closed(f"the connection has ended before {what}: {self.disconnect}")
                    self.changed.clear()
                    await self.changed.wait()
                return result
        except TimeoutError:
            raise Violation(f"waited in vain until {what}") from None

    async def answer(self, kind, packet_id=0):
        def find():
            return next((one for one in self.answers if (one.kind, one.id) == (kind, packet_id)), None)

        found = await self.until(f"a packet of type {kind} has come", find)
        self.answers.remove(found)
        return found

    async def publish(self, message):
        """Returns the reason code, after the whole exchange."""
        packet_id = next(self.ids)
        self.send(packets.publish(self.level, message, packet_id))
        if message.qos == 0:
            return 0
        (code,) = (await self.answer(PUBACK if message.qos == 1 else PUBREC, packet_id)).codes
        if message.qos == 2 and code < 0x80:
            self.send(packets.answer(PUBREL, packet_id))
            await self.answer(PUBCOMP, packet_id)
        return code

    async def subscribe(self, topic_filter, options=0, properties=None):
        """Returns the granted QoS, or the reason code of a refusal."""
        packet_id = next(self.ids)
        self.send(packets.subscribe(self.level, topic_filter, options, packet_id, properties))
        return (await self.answer(SUBACK, packet_id)).codes[0]

    async def subscribe_all(self, topic_filters, options=0):
        """Subscribes with one packet, and returns the code of each filter."""
        packet_id = next(self.ids)
        self.send(packets.subscribe_all(self.level, topic_filters, options, packet_id))
        return (await self.answer(SUBACK, packet_id)).codes

    async def unsubscribe(self, topic_filter):
        packet_id = next(self.ids)
        self.send(packets.unsubscribe(self.level, topic_filter, packet_id))
        return (await self.answer(UNSUBACK, packet_id)).codes

    async def ping(self):
        self.send(packets.packet(PINGREQ))
        await self.answer(PINGRESP)

    async def next(self):
        await self.until("a message has come", lambda: self.messages)
        return self.messages.pop(0)

    async def closed(self):
        """Waits until the broker ends the connection. Returns the reason code of its last packet, if there is one."""
        await self.until("the broker ends the connection", lambda: self.is_closed)
        await self.task
        return self.disconnect and self.disconnect.codes[0]

    async def leave(self, code=0):
        self.send(packets.packet(DISCONNECT, bytes([code]) if code else b""))
        await self.closed()

    def abort(self):
        """Ends the connection at once. Packets in both directions may be lost."""
        self.writer.transport.abort()

    async def vanish(self):
        """Ends the connection without a packet, and waits until the broker has noticed it."""
        self.writer.get_extra_info("socket").shutdown(socket.SHUT_WR)
        await self.closed()
