"""A blocking client of MQTT that answers only when it is told to, so that an exchange can stay open."""

import select
import socket
import ssl
import time

from mesh import DEADLINE_S
from support import packets
from support.packets import CONNACK, DISCONNECT, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, SUBACK, Message
from support.polling import wait_for


class Device:
    """A connection of a client of `acme`. With a client id, its session is persistent."""

    def __init__(self, mesh, broker, client_id="", agent="alice", level=4, **options):
        self.level = level
        # Deliveries and releases that have arrived while the client waited for an answer.
        self.early = []
        files = mesh.directory / "agents" / "acme"
        tls = ssl.create_default_context(cafile=files / "root.pem")
        tls.load_cert_chain(files / f"{agent}@east.pem", files / f"{agent}@east.key")
        address = ("127.0.0.1", mesh.configuration(broker)["mqtt_port"])

        # A broker refuses persistent sessions until it has opened its store.
        def connect():
            self.socket = tls.wrap_socket(socket.create_connection(address, DEADLINE_S), server_hostname="localhost")
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.input = self.socket.makefile("rb")
            self.send(packets.connect(level, client_id, clean=not client_id, **options))
            answer = self.expect(CONNACK)
            return answer if answer.codes == (0,) else None

        self.has_session = wait_for(f"{broker} accepts '{client_id}'", connect).has_session

    def send(self, data):
        self.socket.sendall(data)

    def read(self):
        head = self.input.read(2)
        assert len(head) == 2, "the broker has ended the connection"
        first, byte = head
        length, shift = byte & 127, 7
        while byte & 128:
            (byte,) = self.input.read(1)
            length, shift = length | (byte & 127) << shift, shift + 7
        return packets.decode(self.level, first, self.input.read(length))

    def expect(self, kind):
        """Returns the next packet of this kind. Only deliveries and their releases may precede it."""
        found = next((packet for packet in self.early if packet.kind == kind), None)
        if found:
            self.early.remove(found)
            return found
        while (packet := self.read()).kind != kind:
            assert packet.kind in (PUBLISH, PUBREL), f"{packet} in place of a packet of type {kind}"
            self.early.append(packet)
        return packet

    def subscribe(self, topic_filter, qos=2, properties=None):
        self.send(packets.subscribe(self.level, topic_filter, qos, properties=properties))
        assert self.expect(SUBACK).codes == (qos,)
        return self

    def begin_publish(self, topic, payload, qos, packet_id=1, **options):
        """Waits only for the first answer, so the id of a message with QoS 2 stays open."""
        self.send(packets.publish(self.level, Message(topic, payload.encode(), qos, **options), packet_id))
        answer = self.expect(PUBACK if qos == 1 else PUBREC)
        assert answer.codes[0] < 0x80, answer

    def publish(self, topic, payload, qos=1, **options):
        self.begin_publish(topic, payload, qos, **options)
        if qos == 2:
            self.send(packets.answer(PUBREL, 1))
            self.expect(PUBCOMP)

    def begin_receive(self):
        """Returns the next delivery. With QoS 2, the broker then awaits the last answer."""
        packet = self.expect(PUBLISH)
        if packet.message.qos:
            self.send(packets.answer(PUBACK if packet.message.qos == 1 else PUBREC, packet.id))
        if packet.message.qos == 2:
            assert self.expect(PUBREL).id == packet.id
        return packet

    def receive(self):
        """Returns the next message, after its whole exchange."""
        packet = self.begin_receive()
        if packet.message.qos == 2:
            self.send(packets.answer(PUBCOMP, packet.id))
        return packet.message

    def peek(self):
        """Returns the next delivery, and does not answer it."""
        return self.expect(PUBLISH)

    def leave(self):
        """Disconnects, and waits until the broker has ended the connection."""
        self.send(packets.packet(DISCONNECT))
        self.input.read()
        self.input.close()
        self.socket.close()


def await_subscriptions(mesh, subscribed, other):
    """Waits until the store of the broker `other` knows the subscriptions that clients have made at the broker `subscribed`."""
    topic = f"probe/{subscribed}/{time.monotonic_ns()}"
    witness, publisher = Device(mesh, other).subscribe(topic, 1), Device(mesh, subscribed)

    # The message follows the subscriptions in the queue between the stores.
    def has_crossed():
        publisher.publish(topic, "")
        return select.select([witness.socket], [], [], 0.2)[0]

    wait_for(f"a message of {subscribed} reaches {other}", has_crossed)
    for device in [witness, publisher]:
        device.leave()
