"""A client of paho-mqtt, with its own thread, that keeps what it receives."""

import asyncio
import contextlib
import dataclasses
import os
import socket
import time

import paho.mqtt.client as paho
from paho.mqtt.reasoncodes import ReasonCode
from support.packets import Message
from support.polling import PATIENCE_SECONDS, until
from support.verdicts import require


@dataclasses.dataclass
class Options:
    client_id: str = ""
    is_persistent: bool = False
    is_v5: bool = False
    will: Message | None = None
    reconnects: bool = False
    acknowledges: bool = True
    # Its certificate, where the broker wants one.
    agent: str = "acme/press"


class Paho(paho.Client):
    """After two attempts to reconnect, paho 2.2 publishes a message of QoS 2 again that it has released. No broker can know the repeat."""

    def _messages_reconnect_reset_out(self) -> None:
        with self._out_message_mutex:
            for message in self._out_messages.values():
                if message.state == paho.mqtt_ms_resend_pubrel:
                    message.state = paho.mqtt_ms_wait_for_pubcomp
            super()._messages_reconnect_reset_out()


class Client:
    def __init__(self, options: Options, files: tuple[str, str, str] | None) -> None:
        self.messages: list[paho.MQTTMessage] = []
        self.connections = 0
        # Reason code and time of each answer, by packet id.
        self.answers: dict[int, tuple[int, float]] = {}
        version = {"protocol": paho.MQTTv5} if options.is_v5 else {"clean_session": not options.is_persistent}
        self.paho = Paho(
            paho.CallbackAPIVersion.VERSION2,
            options.client_id,
            reconnect_on_failure=options.reconnects,
            manual_ack=not options.acknowledges,
            **version,
        )
        self.paho.reconnect_delay_set(1, 1)
        self.paho.connect_timeout = PATIENCE_SECONDS
        self.paho.on_connect = self.on_connect
        self.paho.on_message = lambda _client, _data, message: self.messages.append(message)
        self.paho.on_publish = lambda _client, _data, packet_id, code, _properties: self.note(packet_id, [code])
        self.paho.on_subscribe = lambda _client, _data, packet_id, codes, _properties: self.note(packet_id, codes)
        if files:
            self.paho.tls_set(*files)
        if will := options.will:
            self.paho.will_set(will.topic, will.payload, will.qos, will.retain)

    def on_connect(self, client: paho.Client, _data: object, _flags: object, code: ReasonCode, _more: object) -> None:
        client.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connections += not code.is_failure

    def note(self, packet_id: int, codes: list[ReasonCode]) -> None:
        self.answers[packet_id] = max(code.value for code in codes), time.monotonic()

    async def connect(self, port: int) -> None:
        await asyncio.to_thread(self.paho.connect, "localhost", port, keepalive=600)
        self.paho.loop_start()
        await until("the broker has accepted a client", lambda: self.connections)

    async def answer(self, packet_id: int) -> int:
        """Returns the reason code."""
        await until(f"the packet {packet_id} has an answer", lambda: packet_id in self.answers)
        return self.answers[packet_id][0]

    def send(self, topic: str, payload: bytes, qos: int = 1, retain: bool = False) -> int:
        """Returns the packet id."""
        return self.paho.publish(topic, payload, qos, retain).mid

    async def publish(self, topic: str, payload: bytes, qos: int = 1, retain: bool = False) -> int:
        """Returns the reason code."""
        return await self.answer(self.send(topic, payload, qos, retain))

    async def publish_all(self, messages: list[tuple[str, bytes]], retain: bool = False) -> list[int]:
        """Returns the reason codes of messages with QoS 1."""
        packet_ids = [self.send(topic, payload, 1, retain) for topic, payload in messages]
        return [await self.answer(packet_id) for packet_id in packet_ids]

    async def subscribe(self, *filters: str, qos: int = 1) -> None:
        _, packet_id = self.paho.subscribe([(one, qos) for one in filters])
        require(await self.answer(packet_id) == qos, f"the broker refuses a subscription to {filters[0]}")

    def payloads(self, prefix: str = "") -> list[bytes]:
        return [message.payload for message in self.messages[:] if message.topic.startswith(prefix)]

    def last_values(self) -> dict[str, bytes]:
        return {message.topic: message.payload for message in self.messages[:]}

    async def leave(self) -> None:
        self.paho.disconnect()
        # The thread may take long to read what a slow link still has.
        await asyncio.sleep(0.05)
        await self.vanish()

    async def vanish(self) -> None:
        """Ends the connection without a packet."""
        if connection := self.paho.socket():
            # A copy, because paho's thread uses the state of TLS.
            with contextlib.suppress(OSError), socket.socket(fileno=os.dup(connection.fileno())) as copy:
                copy.shutdown(socket.SHUT_RDWR)
        await asyncio.to_thread(self.paho.loop_stop)
        # Closes paho's own sockets now. Its select() fails beyond 1,024 descriptors.
        self.paho.reinitialise()
