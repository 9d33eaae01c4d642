"""Packets of MQTT 3.1.1 (level 4) and MQTT 5 (level 5), written from the standards. Nothing here checks what it encodes."""

import dataclasses
import struct

CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = range(1, 8)
SUBSCRIBE, SUBACK, UNSUBSCRIBE, UNSUBACK, PINGREQ, PINGRESP, DISCONNECT = range(8, 15)

# Number and type of each property. The types are formats of `struct`, or v for a variable integer, s for text, b for bytes, p for a pair.
PROPERTIES = {
    "payload_format": (1, "B"),
    "message_expiry": (2, "I"),
    "content_type": (3, "s"),
    "response_topic": (8, "s"),
    "correlation_data": (9, "b"),
    "subscription_id": (11, "v"),
    "session_expiry": (17, "I"),
    "assigned_client_id": (18, "s"),
    "server_keep_alive": (19, "H"),
    "authentication_method": (21, "s"),
    "will_delay": (24, "I"),
    "response_information": (26, "s"),
    "server_reference": (28, "s"),
    "reason_string": (31, "s"),
    "receive_maximum": (33, "H"),
    "topic_alias_maximum": (34, "H"),
    "topic_alias": (35, "H"),
    "maximum_qos": (36, "B"),
    "retain_available": (37, "B"),
    "user": (38, "p"),
    "maximum_packet_size": (39, "I"),
    "wildcards_available": (40, "B"),
    "subscription_ids_available": (41, "B"),
    "shared_available": (42, "B"),
}
BY_NUMBER = {number: (name, kind) for name, (number, kind) in PROPERTIES.items()}
# The value of a property that may repeat is a list.
REPEATING = ("user", "subscription_id")


@dataclasses.dataclass
class Message:
    topic: str
    payload: bytes = b""
    qos: int = 0
    retain: bool = False
    properties: dict = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Packet:
    """A packet of the broker. `codes` has its return codes or reason codes."""

    kind: int
    id: int = 0
    codes: tuple = ()
    has_session: bool = False
    properties: dict = dataclasses.field(default_factory=dict)
    message: Message | None = None
    is_repeat: bool = False


def variable(number):
    rest, low = divmod(number, 128)
    return bytes([low | 128]) + variable(rest) if rest else bytes([low])


def sized(value):
    data = value.encode() if isinstance(value, str) else value
    return struct.pack(">H", len(data)) + data


def encode_value(kind, value):
    if kind == "v":
        return variable(value)
    if kind == "p":
        return sized(value[0]) + sized(value[1])
    return sized(value) if kind in "sb" else struct.pack(f">{kind}", value)


def encode_properties(level, properties):
    if level != 5:
        return b""
    data = b""
    for name, given in (properties or {}).items():
        number, kind = PROPERTIES[name]
        for value in given if name in REPEATING else [given]:
            data += bytes([number]) + encode_value(kind, value)
    return variable(len(data)) + data


def packet(kind, body=b"", flags=0):
    return bytes([kind << 4 | flags]) + variable(len(body)) + body


def connect(level, client_id, clean=True, keep_alive=0, will=None, properties=None):
    flags = clean << 1
    payload = sized(client_id)
    if will:
        flags |= 4 | will.qos << 3 | will.retain << 5
        payload += encode_properties(level, will.properties) + sized(will.topic) + sized(will.payload)
    head = sized("MQTT") + struct.pack(">BBH", level, flags, keep_alive)
    return packet(CONNECT, head + encode_properties(level, properties) + payload)


def publish(level, message, packet_id=1, is_repeat=False):
    head = sized(message.topic) + (struct.pack(">H", packet_id) if message.qos else b"")
    body = head + encode_properties(level, message.properties) + message.payload
    return packet(PUBLISH, body, is_repeat << 3 | message.qos << 1 | message.retain)


def subscribe(level, topic_filter, options=0, packet_id=1, properties=None):
    return subscribe_all(level, [topic_filter], options, packet_id, properties)


def subscribe_all(level, topic_filters, options=0, packet_id=1, properties=None):
    entries = b"".join(sized(topic_filter) + bytes([options]) for topic_filter in topic_filters)
    return packet(SUBSCRIBE, struct.pack(">H", packet_id) + encode_properties(level, properties) + entries, 2)


def unsubscribe(level, topic_filter, packet_id=1):
    return packet(UNSUBSCRIBE, struct.pack(">H", packet_id) + encode_properties(level, None) + sized(topic_filter), 2)


def answer(kind, packet_id):
    return packet(kind, struct.pack(">H", packet_id), 2 if kind == PUBREL else 0)


class Reader:
    def __init__(self, data):
        self.data = data

    def take(self, count):
        if count > len(self.data):
            raise ValueError("the broker has sent a packet that ends early")
        taken, self.data = self.data[:count], self.data[count:]
        return taken

    def value(self, kind):
        if kind == "v":
            byte = self.value("B")
            return (byte & 127) + 128 * self.value("v") if byte & 128 else byte
        if kind == "p":
            return self.value("s"), self.value("s")
        if kind in "sb":
            data = self.take(self.value("H"))
            return data.decode() if kind == "s" else data
        return struct.unpack(f">{kind}", self.take(struct.calcsize(kind)))[0]

    def properties(self, level):
        found = {}
        block = Reader(self.take(self.value("v")) if level == 5 and self.data else b"")
        while block.data:
            name, kind = BY_NUMBER[block.value("B")]
            value = block.value(kind)
            found[name] = [*found.get(name, []), value] if name in REPEATING else value
        return found


def decode(level, first, body):
    kind = first >> 4
    reader = Reader(body)
    if kind == PUBLISH:
        qos = first >> 1 & 3
        topic = reader.value("s")
        packet_id = reader.value("H") if qos else 0
        properties = reader.properties(level)
        message = Message(topic, reader.data, qos, bool(first & 1), properties)
        return Packet(kind, packet_id, message=message, is_repeat=bool(first & 8))
    if kind == CONNACK:
        has_session, code = reader.take(2)
        return Packet(kind, codes=(code,), has_session=bool(has_session), properties=reader.properties(level))
    packet_id = 0 if kind in (PINGRESP, DISCONNECT) else reader.value("H")
    if kind in (SUBACK, UNSUBACK):
        properties = reader.properties(level)
        return Packet(kind, packet_id, tuple(reader.data), properties=properties)
    code = reader.value("B") if reader.data else 0
    return Packet(kind, packet_id, (code,), properties=reader.properties(level))
