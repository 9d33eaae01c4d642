"""The client's half of a persistent session, as the standard has it. It reconnects and repeats, and notes all that the oracle needs."""

import asyncio
import contextlib
import dataclasses
import itertools
import time

from support import packets
from support.device import Closed, Device
from support.directory import tls_of
from support.packets import CONNACK, DISCONNECT, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, SUBACK, UNSUBACK, Message

FAILURE = 0x80
QUOTA_EXCEEDED = 0x97
# A store that has only just started says this, in 3.1.1 and in MQTT 5.
UNAVAILABLE = (3, 0x88)
RECONNECT_SECONDS = 0.2
NEVER = float("inf")
WILL_PAYLOAD = b"offline"


@dataclasses.dataclass(eq=False)
class Sent:
    """A message with its fate at the publisher. Times are those of `time.monotonic`."""

    publisher: "Session"
    number: int
    message: Message
    sent_at: float = NEVER
    acknowledged_at: float = NEVER
    is_resent: bool = False

    def __repr__(self):
        fate = f"sent {self.sent_at:.3f}{' and again' * self.is_resent}, acknowledged {self.acknowledged_at:.3f}"
        return f"{self.publisher.name}#{self.number} ({self.message.topic}, QoS {self.message.qos}, {fate})"


@dataclasses.dataclass
class Subscription:
    qos: int
    granted_at: float = NEVER
    # Time from which the other stores are sure to know it.
    known_at: float = NEVER


class Connection(Device):
    session = None

    def on_packet(self, packet):
        if packet.kind in (CONNACK, DISCONNECT):
            super().on_packet(packet)
        if self.session.connection is self:
            self.session.on_packet(packet)


class Session:
    def __init__(self, broker, agent, level, client_id="main", will_topic=None, **properties):
        self.broker, self.agent, self.level, self.client_id = broker, agent, level, client_id
        self.name = f"{agent.split('/')[1]}/{client_id}@{broker.domain}"
        self.properties = {"session_expiry": 86_400, **properties}
        self.will_topic = will_topic
        self.tls = tls_of(agent)
        self.sent = []
        # Messages that the application has got.
        self.received = []
        self.subscriptions = {}
        # Broken promises that need no other session to be seen.
        self.complaints = []
        # True while its broker may have been restarted, and so may refuse a publish for another reason than a limit.
        self.expects_outage = False

        # Unfinished exchanges by their packet ids: a `Sent`, or a filter with its `Subscription` or None.
        self.unfinished = {}
        # Payloads of the deliveries with QoS 2 that the broker has not released, by their packet ids.
        self.unreleased = {}
        # Ids among these that a restored broker cannot know.
        self.forgotten = set()
        # Answers that a slow client has not sent yet, or None if it is not slow.
        self.withheld = None
        self.connection = None
        self.is_connected = False
        self.has_session = False
        self.is_wanted = asyncio.Event()
        self.is_moving = asyncio.Event()
        self.task = asyncio.create_task(self.stay_connected())

    def publish(self, topic, qos, retain=False, size=0, **properties):
        number = len(self.sent)
        payload = f"{self.name} {number} ".encode().ljust(size)
        sent = Sent(self, number, Message(topic, payload, qos, retain, properties))
        self.sent.append(sent)
        self.begin(sent)
        return sent

    def subscribe(self, topic_filter, qos):
        self.subscriptions[topic_filter] = Subscription(qos)
        self.begin((topic_filter, self.subscriptions[topic_filter]))

    def unsubscribe(self, topic_filter):
        self.subscriptions.pop(topic_filter, None)
        self.begin((topic_filter, None))

    def is_idle(self):
        return self.is_connected and not self.unfinished

    def come(self):
        self.is_wanted.set()

    def go(self):
        self.is_wanted.clear()
        self.drop()

    def drop(self):
        """Loses the connection."""
        if self.connection:
            self.connection.abort()
        self.move()

    def move(self):
        """Ignores the connection from now on, so that the next one must take the session over."""
        self.connection = None
        self.is_connected = False
        self.is_moving.set()

    def slow_down(self):
        if self.withheld is None:
            self.withheld = []

    def catch_up(self):
        withheld, self.withheld = self.withheld or [], None
        for kind, packet_id in withheld:
            self.answer(kind, packet_id)

    def close(self):
        self.task.cancel()
        self.go()

    async def stay_connected(self):
        while await self.is_wanted.wait():
            self.is_moving.clear()
            with contextlib.suppress(OSError, Closed):
                await self.hold_connection()
            self.connection, self.is_connected = None, False
            if not self.is_moving.is_set():
                await asyncio.sleep(RECONNECT_SECONDS)

    async def hold_connection(self):
        connection = await Connection.open(self.broker.port, self.tls, self.level)
        connection.session = self
        if self.is_moving.is_set():
            return connection.abort()
        self.connection = connection
        will = self.will_topic and Message(self.will_topic, WILL_PAYLOAD, 1, retain=True)
        connection.send(packets.connect(self.level, self.client_id, False, will=will, properties=self.properties))
        moved = asyncio.create_task(self.is_moving.wait())
        await asyncio.wait([connection.task, moved], return_when=asyncio.FIRST_COMPLETED)
        moved.cancel()

    def begin(self, exchange):
        # The lowest free id is used again soonest, which shows an id that the broker has not freed.
        packet_id = next(free for free in itertools.count(1) if free not in self.unfinished)
        self.unfinished[packet_id] = exchange
        if self.is_connected:
            self.transmit(packet_id, exchange)

    def transmit(self, packet_id, exchange):
        match exchange:
            case Sent(acknowledged_at=at) if at < NEVER:
                self.answer(PUBREL, packet_id)
            case Sent():
                exchange.is_resent = exchange.sent_at < NEVER
                exchange.sent_at = min(exchange.sent_at, time.monotonic())
                self.connection.send(packets.publish(self.level, exchange.message, packet_id, exchange.is_resent))
            case (topic_filter, None):
                self.connection.send(packets.unsubscribe(self.level, topic_filter, packet_id))
            case (topic_filter, subscription):
                self.connection.send(packets.subscribe(self.level, topic_filter, subscription.qos, packet_id))

    def answer(self, kind, packet_id):
        if self.withheld is not None:
            self.withheld.append((kind, packet_id))
        elif self.is_connected:
            self.connection.send(packets.answer(kind, packet_id))

    def on_packet(self, packet):
        if packet.kind == CONNACK:
            self.on_connack(packet)
        elif packet.kind == PUBLISH:
            self.on_delivery(packet)
        elif packet.kind == PUBREL:
            self.unreleased.pop(packet.id, None)
            self.answer(PUBCOMP, packet.id)
        elif packet.kind in (PUBACK, PUBREC):
            self.on_acknowledgement(packet)
        elif packet.kind in (PUBCOMP, UNSUBACK):
            del self.unfinished[packet.id]
        elif packet.kind == SUBACK:
            topic_filter, subscription = self.unfinished.pop(packet.id)
            subscription.granted_at = time.monotonic()
            if packet.codes != (subscription.qos,):
                self.complain(f"its filter {topic_filter} is refused", packet)
        elif packet.kind == DISCONNECT and packet.codes == (QUOTA_EXCEEDED,):
            self.complain("a limit ends its connection", packet)

    def on_connack(self, packet):
        if packet.codes != (0,):
            if packet.codes[0] not in UNAVAILABLE:
                self.complain("its connection is refused", packet)
            return
        if packet.has_session != self.has_session or packet.properties.get("session_expiry") == 0:
            self.complain("its session is not kept", packet)
        self.has_session = self.is_connected = True
        if self.withheld:
            self.withheld.clear()
        for packet_id, exchange in self.unfinished.items():
            self.transmit(packet_id, exchange)
        if self.will_topic:
            self.publish(self.will_topic, 1, retain=True)

    def on_delivery(self, packet):
        message = packet.message
        held = self.unreleased.get(packet.id) if message.qos == 2 else None
        if held != message.payload:
            self.received.append(message)
            if held is not None and packet.id not in self.forgotten:
                self.complain(f"{message.payload!r:.60} has the unreleased packet id of {held!r:.60}", packet)
        if message.qos == 2:
            self.unreleased[packet.id] = message.payload
            self.forgotten.discard(packet.id)
        if message.qos:
            self.answer(PUBACK if message.qos == 1 else PUBREC, packet.id)

    def on_acknowledgement(self, packet):
        sent = self.unfinished[packet.id]
        (code,) = packet.codes
        if code < FAILURE:
            sent.acknowledged_at = time.monotonic()
        elif code != FAILURE or not self.expects_outage:
            self.complain(f"{sent} is refused", packet)
        if packet.kind == PUBREC and code < FAILURE:
            self.answer(PUBREL, packet.id)
        else:
            del self.unfinished[packet.id]

    def complain(self, text, packet):
        codes = " ".join(f"{code:#x}" for code in packet.codes)
        self.complaints.append(f"{self.name}: {text} ({codes} {packet.properties.get('reason_string', '')})")
