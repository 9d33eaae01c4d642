"""A session in each protocol. All of them send a `Message`, and keep whatever the broker answers. Texts are Latin-1."""

import base64
import collections
import dataclasses
import http.client
import itertools
import json
import re
import struct
import time
import urllib.parse

from support import packets
from support.directory import DIRECTORY, connect, settings
from support.raw_nats import Connection, Refusal
from support.servers import Server
from world import BROKERS

# Only a broker that has stopped answering takes this long.
PATIENCE_S = 60
# The broker closes a session that is silent for a minute. On a busy machine, a round can take as long.
IDLE_S = 10
REQUEST = re.compile(r"\$JS\.(?:(home|plant)\.)?API\.(?!\$)(.*)")


@dataclasses.dataclass
class Message:
    subject: str
    payload: str = ""
    headers: dict = dataclasses.field(default_factory=dict)
    # A message to send may have the end of its reply subject here, after a dot, or a whole one.
    reply: str = ""
    # Filter of the subscription, and the sender, if the protocol tells it.
    filter: str = ""
    sender: str = ""


def encode_headers(headers):
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"NATS/1.0\r\n{lines}\r\n".encode("latin-1") if headers else b""


def decode_headers(block):
    """A status becomes the header `Status`. A repeated name gets all its values."""
    first, *lines = block.decode("latin-1").split("\r\n")
    headers = {"Status": first[9:]} if first[9:] else {}
    for name, _, value in (line.partition(": ") for line in lines if line):
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers


def json_of(text):
    """Returns the object in a text, or an empty one."""
    try:
        value = json.loads(text)
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}


class Messaging:
    """The part that NATS and the native protocol share. A subclass has `write_message`, `write_filter`, `ping` and `read`."""

    def __init__(self, label):
        self.inbox = f"_INBOX.{label}"
        self.numbers = itertools.count()
        self.filters = []
        # Answers by the number of their request, and the messages of all other subscriptions.
        self.answers = collections.defaultdict(list)
        self.heard = []
        self.refusals = []
        self.subscribe(f"{self.inbox}.>")

    def subscribe(self, pattern):
        """Returns the refusals."""
        self.filters.append(pattern)
        self.write_filter(len(self.filters) - 1, pattern)
        return self.flush()

    def flush(self):
        """Waits until the broker has taken all that was sent. Returns its refusals."""
        self.flushed_at = time.monotonic()
        self.ping()
        while not self.read():
            pass
        refusals, self.refusals = self.refusals, []
        return refusals

    def stay_alive(self):
        if time.monotonic() > self.flushed_at + IDLE_S:
            self.flush()

    def wait(self, condition):
        while not condition():
            self.read()

    def start(self, message):
        """Sends a message, and returns the list that gets its answers."""
        number = str(next(self.numbers))
        own = f"{self.inbox}.{number}{message.reply}"
        reply = own if message.reply[:1] in ("", ".") else message.reply
        self.write_message(message.subject, reply, encode_headers(message.headers), message.payload.encode("latin-1"))
        return self.answers[number]

    def request(self, message, is_complete=bool):
        answers = self.start(message)
        self.wait(lambda: is_complete(answers) or self.refusals)
        if self.refusals:
            raise RuntimeError(f"{message}: {self.refusals}")
        return answers

    def deliver(self, sid, name, message):
        """`name` is the subject as the subscription has matched it."""
        if sid != 0:
            self.heard.append(dataclasses.replace(message, filter=self.filters[sid]))
        elif name.startswith(f"{self.inbox}."):
            subject = "" if message.subject == name else message.subject
            self.answers[name.split(".")[2]].append(dataclasses.replace(message, subject=subject))


class Nats(Messaging):
    def __init__(self, agent, store, label):
        stem = DIRECTORY / "agents" / agent
        identity = ["--ca", stem.with_name("root.pem"), "--cert", f"{stem}.pem", "--key", f"{stem}.key"]
        self.connection = Connection.to_server(
            Server(store, f"tls://127.0.0.1:{settings(BROKERS[store])['nats_port']}", identity)
        )
        self.socket = self.connection.socket
        super().__init__(label)

    def write_filter(self, sid, pattern):
        self.connection.subscribe(pattern)

    def write_message(self, subject, reply, block, payload):
        self.connection.publish(subject, payload, block, reply)

    def start(self, message):
        """A delivery shows its stored subject, so only a subscription of its own tells the pull that it answers."""
        if "MSG.NEXT." not in message.subject and not message.payload.startswith("+NXT"):
            return super().start(message)
        number = str(next(self.numbers))
        self.filters.append(number)
        self.connection.subscribe(f"{self.inbox}-pull.{number}")
        super().start(dataclasses.replace(message, reply=f"{self.inbox}-pull.{number}"))
        return self.answers[number]

    def deliver(self, sid, name, message):
        if self.filters[sid].isdigit():
            subject = "" if name.startswith(self.inbox) else name
            self.answers[self.filters[sid]].append(dataclasses.replace(message, subject=subject))
        else:
            super().deliver(sid, name, message)

    def ping(self):
        self.socket.sendall(b"PING\r\n")

    def read(self):
        """Reads one line with its message. Returns true for a pong."""
        try:
            self.connection.read()
        except Refusal as refusal:
            self.refusals.append(str(refusal))
        for sid, inbox in enumerate(self.connection.inboxes):
            if inbox:
                subject, reply, block, payload = inbox.pop()
                self.deliver(sid, subject, Message(subject, payload.decode("latin-1"), decode_headers(block), reply))
        return bool(self.connection.pongs and self.connection.pongs.pop())


class Native(Messaging):
    """The protocol of docs/reference/protocol.md."""

    HELLO, SUBSCRIBE, DENIED, NO_RESPONDERS, PING, PONG, PUBLISH, DELIVER = 1, 3, 6, 8, 9, 10, 0x40, 0x41
    SUBSCRIPTIONS, SENDER, SHOWN = 9, 10, 66

    def __init__(self, agent, store, label):
        self.socket = connect(agent, settings(BROKERS[store])["broker_port"], PATIENCE_S, alpn="glocal/1")
        self.file = self.socket.makefile("rb")
        # Version 1, no features, no name, the class `live`, with echo.
        self.control(self.HELLO, bytes([1, 1, 0, 0, 0, 1]))
        super().__init__(label)

    def control(self, kind, body):
        self.socket.sendall(struct.pack("<IB3x", 4 + len(body), kind) + body)

    def write_filter(self, sid, pattern):
        self.control(self.SUBSCRIBE, bytes([sid, len(pattern)]) + pattern.encode() + bytes([0, 0]))

    def write_message(self, subject, reply, block, payload):
        body = subject.encode() + reply.encode() + block + payload
        head = struct.pack("<I4B4H", 12 + len(body), self.PUBLISH, 0, 255, 0, len(subject), len(reply), len(block), 0)
        self.socket.sendall(head + body)

    def ping(self):
        self.control(self.PING, b"\0")

    def read(self):
        """Reads one frame. Returns true for a pong."""
        frame = self.file.read(int.from_bytes(self.file.read(4), "little"))
        if not frame:
            raise ConnectionError("the broker has closed a native session")
        if frame[0] == self.PING:
            self.control(self.PONG, frame[4:])
        elif frame[0] == self.DENIED:
            self.refusals.append(re.sub(rb"[^ -~]+", b" ", frame[4:]).decode())
        elif frame[0] == self.NO_RESPONDERS:
            number = re.search(rf"{self.inbox}\.(\d+)".encode(), frame)
            self.answers[number and number[1].decode()].append(Message("", headers={"Status": "503"}))
        elif frame[0] == self.DELIVER:
            self.read_delivery(frame)
        return frame[0] == self.PONG

    def read_delivery(self, frame):
        flags, *sizes, extension_bytes = struct.unpack_from("<xB2x4H", frame)
        reader = packets.Reader(frame[12 + 8 * (flags & 1) + 2 * (flags & 2) :])
        listed, extensions = packets.Reader(reader.take(extension_bytes)), {}
        while listed.data:
            kind, size = struct.unpack("<BH", listed.take(3))
            extensions[kind] = listed.take(size)
        name, reply, block = (reader.take(size) for size in sizes)
        subject, sender = extensions.get(self.SHOWN, name).decode(), extensions.get(self.SENDER, b"").decode()
        message = Message(subject, reader.data.decode("latin-1"), decode_headers(block), reply.decode(), sender=sender)
        for (sid,) in struct.iter_unpack("<I", extensions[self.SUBSCRIPTIONS]):
            self.deliver(sid, name.decode(), message)


# Method and path for each request that HTTP has. `{0}` and `{1}` are the names in its subject.
ROUTES = {
    "USAGE": "GET usage",
    "METRICS": "GET metrics",
    "STREAM.LIST": "GET streams",
    "STREAM.CREATE": "PUT streams/{0}",
    "STREAM.UPDATE": "PATCH streams/{0}",
    "STREAM.INFO": "GET streams/{0}",
    "STREAM.DELETE": "DELETE streams/{0}",
    "STREAM.PURGE": "POST streams/{0}/purge",
    "STREAM.REDRIVE": "POST streams/{0}/redrive",
    "STREAM.MSG.GET": "GET streams/{0}/messages/{seq}",
    "STREAM.MSG.DELETE": "DELETE streams/{0}/messages/{seq}",
    "DIRECT.GET": "GET streams/{0}/messages?seq={seq}&subject={subject}&batch=9",
    "CONSUMER.LIST": "GET streams/{0}/consumers",
    "CONSUMER.CREATE": "PUT streams/{0}/consumers/{1}",
    "CONSUMER.INFO": "GET streams/{0}/consumers/{1}",
    "CONSUMER.DELETE": "DELETE streams/{0}/consumers/{1}",
    "CONSUMER.RESET": "POST streams/{0}/consumers/{1}/seek",
    "CONSUMER.PAUSE": "POST streams/{0}/consumers/{1}/pause",
    "CONSUMER.REDRIVE": "POST streams/{0}/consumers/{1}/redrive",
    "CONSUMER.DEAD": "GET streams/{0}/consumers/{1}/dead",
    "CONSUMER.MSG.NEXT": "POST streams/{0}/consumers/{1}/next?batch=2",
}
ACKNOWLEDGEMENTS = {"-NAK": "nak", "+WPI": "progress", "+TER": "term"}


def quoted(text):
    return urllib.parse.quote(text, safe="")


class Http:
    def __init__(self, agent, store, _label):
        self.agent, self.port = agent, settings(BROKERS[store])["http_port"]
        self.connection = http.client.HTTPConnection("127.0.0.1", self.port)
        self.socket, self.used_at = None, 0

    def call(self, method, path, body="", headers=None):
        if self.connection.sock is None or time.monotonic() > self.used_at + IDLE_S:
            self.connection.close()
            self.connection.sock = self.socket = connect(self.agent, self.port, 2 * PATIENCE_S)
        self.connection.putrequest(method, f"/v1/{path}{'&' if '?' in path else '?'}timeout_ms={1000 * PATIENCE_S}")
        for name, value in (headers or {}).items():
            self.connection.putheader("Glocal-Header", f"{name}: {value}")
        self.connection.putheader("Content-Length", len(body))
        self.connection.endheaders(body.encode("latin-1"))
        answer = self.connection.getresponse()
        message = Message("", answer.read().decode("latin-1"), {"Http": str(answer.status)})
        self.used_at = time.monotonic()
        return message

    def request(self, message):
        """Sends a request of the API or an acknowledgement by its route. The broker refuses all other ones."""
        if message.subject.startswith("$JS.ACK."):
            do = ACKNOWLEDGEMENTS.get(message.payload[:4], "ack")
            return self.call("POST", "acks", json.dumps([{"ack": message.subject, "do": do}]))
        store, name = found.groups() if (found := REQUEST.fullmatch(message.subject)) else (None, "")
        verb = next((verb for verb in ROUTES if f"{name}.".startswith(f"{verb}.")), None)
        if verb is None:
            return self.call("POST", f"request/{quoted(message.subject)}", message.payload, message.headers)
        body = json_of(message.payload)
        subject = quoted(body.get("last_by_subj") or body.get("next_by_subj") or ">")
        names = map(quoted, [*name[len(verb) + 1 :].split("."), "unnamed"])
        method, path = ROUTES[verb].format(*names, seq=body.get("seq", 1), subject=subject).split()
        path += f"{'&' if '?' in path else '?'}site={store}" if store else ""
        has_body = body and method in ("PUT", "PATCH", "POST") and "NEXT" not in verb
        return self.call(method, path, json.dumps(body.get("config", body)) if has_body else "")

    def publish(self, message, is_confirmed):
        route = "publish" if is_confirmed else "send"
        return self.call("POST", f"{route}/{quoted(message.subject)}", message.payload, message.headers)

    def publish_atomically(self, messages):
        def item(message):
            headers = {name: value for name, value in message.headers.items() if not name.startswith("Nats-Batch-")}
            return {
                "subject": message.subject,
                "data": base64.b64encode(message.payload.encode()).decode(),
                "headers": headers,
            }

        return self.call("POST", "publish?atomic=true", json.dumps([item(message) for message in messages]))


class Mqtt:
    """MQTT 5, which tells the reason of a refusal. Publishes have QoS 1, and subscriptions QoS 0."""

    NO_SUBSCRIBERS, FAILED = 0x10, 0x80
    FENCE = "fence/retained"
    # Rules may narrow a filter to so many parts that the home answers in several pages. Each fence comes behind one more of them.
    FENCES = 16

    def __init__(self, agent, store, label):
        self.socket = connect(agent, settings(BROKERS[store])["mqtt_port"], PATIENCE_S)
        self.file = self.socket.makefile("rb")
        self.messages = []
        self.exchange(packets.connect(5, label), packets.CONNACK)

    def read(self):
        head = self.file.read(2)
        if not head:
            raise ConnectionError("the broker has closed a session of MQTT")
        while head[-1] & 128:
            head += self.file.read(1)
        packet = packets.decode(5, head[0], self.file.read(packets.Reader(head[1:]).value("v")))
        if packet.kind == packets.PUBLISH:
            self.messages.append(packet.message)
        return packet

    def exchange(self, data, kind):
        """Returns the reason code of the answer, with its text."""
        self.socket.sendall(data)
        while (packet := self.read()).kind != kind:
            pass
        code = 0 if packet.codes[0] == self.NO_SUBSCRIBERS else packet.codes[0]
        return Message("", packet.properties.get("reason_string", "") if code else "", {"Code": str(code)})

    def publish(self, message, retain):
        properties = {"user": list(message.headers.items())}
        if message.reply[:1] not in ("", "."):
            properties["response_topic"] = topic_of(message.reply)
        sent = packets.Message(topic_of(message.subject), message.payload.encode(), 1, retain, properties)
        return self.exchange(packets.publish(5, sent), packets.PUBACK)

    def read_retained(self, pattern):
        """Returns the answer to a subscription, and its retained messages."""
        marked = self.publish(Message(self.FENCE, "fence"), retain=True)
        if marked.headers["Code"] != "0":
            return [marked]
        topics = [topic_of(pattern), self.FENCE]
        answer = self.exchange(packets.subscribe(5, topics[0]), packets.SUBACK)
        for _ in range(self.FENCES):
            self.messages = [message for message in self.messages if message.topic != self.FENCE]
            self.exchange(packets.subscribe(5, self.FENCE), packets.SUBACK)
            while not any(message.topic == self.FENCE for message in self.messages):
                self.read()
        for topic in topics:
            self.exchange(packets.unsubscribe(5, topic), packets.UNSUBACK)
        found, self.messages = [message for message in self.messages if message.topic != self.FENCE], []
        return [
            answer,
            *(Message(one.topic, one.payload.decode("latin-1"), dict(one.properties.get("user", []))) for one in found),
        ]


def topic_of(name):
    return name.translate(str.maketrans(".*>", "/+#"))


PROTOCOLS = {"nats": Nats, "native": Native, "http": Http, "mqtt": Mqtt}
