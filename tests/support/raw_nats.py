"""A NATS client without a library. It blocks, sends only what it is told, and keeps headers and payloads as bytes."""

import collections
import json
import socket
import time

from support.directory import connect, settings, tls_with

LOGIN = {"verbose": False, "pedantic": False, "headers": True, "no_responders": True, "protocol": 1, "lang": "raw"}
# Only a server that has stopped answering takes this long.
SILENCE_S = 60
API = "$JS.API."

Message = collections.namedtuple("Message", "subject reply headers payload")


class Refusal(RuntimeError):
    """The server has sent `-ERR`."""


class Connection:
    """Each method that reads raises OSError when the server has closed the connection, or is silent for the socket's time-out.

    There are two ways to read. `wait` sorts messages into the inboxes of `subscribe`, and raises a `Refusal`. `next` and `round_trip`
    are for subscriptions that were sent as bytes, and only note a refusal in `error`.
    """

    def __init__(self, stream):
        self.socket = stream
        self.unread = b""
        self.info = None
        self.error = None
        self.api_prefix = API
        self.inboxes = []
        self.pongs = []

    @classmethod
    def greeted(cls, host, port, tls=None, patience_s=SILENCE_S, tls_first=False):
        """Returns a connection that has read the server's INFO, and has not logged in."""
        plain = socket.create_connection((host, port), patience_s)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = cls(tls.wrap_socket(plain, server_hostname=host) if tls_first else plain)
        connection.info = json.loads(connection.line().removeprefix("INFO "))
        if tls and not tls_first:
            connection.socket = tls.wrap_socket(plain, server_hostname=host)
        return connection

    @classmethod
    def to_server(cls, server):
        """Logs in at a server of `support.servers`. Requests go to the store of its domain, if it has one."""
        identity = dict(zip(server.identity[::2], server.identity[1::2], strict=True))
        tls = tls_with(identity["--ca"], identity["--cert"], identity["--key"])
        connection = cls.greeted(*address_of(server.url), tls)
        if getattr(server, "domain", None):
            connection.api_prefix = f"$JS.{server.domain}.API."
        return connection.log_in()

    @classmethod
    def of_agent(cls, agent, node, patience_s=None, buffer_bytes=None):
        """Logs in at a broker of the planned fabric, with TLS first, and waits until the broker has answered."""
        connection = cls(connect(agent, settings(node)["nats_port"], patience_s, buffer_bytes))
        connection.line()
        connection.log_in()
        connection.round_trip()
        return connection

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.socket.close()

    def send(self, data):
        self.socket.sendall(data)

    def log_in(self):
        self.send(f"CONNECT {json.dumps(LOGIN)}\r\n".encode())
        return self

    def receive(self):
        data = self.socket.recv(1 << 18)
        if not data:
            raise ConnectionError(f"closed by the server after {self.unread[-200:]!r}")
        self.unread += data

    def line(self):
        while b"\r\n" not in self.unread:
            self.receive()
        line, _, self.unread = self.unread.partition(b"\r\n")
        return line.decode(errors="replace")

    def block(self, size):
        while len(self.unread) < size + 2:
            self.receive()
        block, self.unread = self.unread[:size], self.unread[size + 2 :]
        return block

    def operation(self):
        """Reads one operation, and answers a PING. Returns the sid and the message of a delivery, or None."""
        kind, *words = self.line().split()
        if kind == "PING":
            self.send(b"PONG\r\n")
        elif kind == "PONG":
            self.pongs.append(kind)
        elif kind == "-ERR":
            raise Refusal(" ".join(words))
        elif kind in ("MSG", "HMSG"):
            block = self.block(int(words.pop()))
            split = int(words.pop()) if kind == "HMSG" else 0
            subject, sid, *reply = words
            return sid, Message(subject, "".join(reply), block[:split], block[split:])
        return None

    def operation_or_error(self):
        try:
            return self.operation()
        except Refusal as refusal:
            self.error = f"-ERR {refusal}"
            return None

    def next(self):
        """Returns the next message of any subscription."""
        while not (delivery := self.operation_or_error()):
            pass
        return delivery[1]

    def round_trip(self):
        """Sends a PING and skips everything up to a PONG. Returns the seconds that this took."""
        began = time.perf_counter()
        self.pongs.clear()
        self.send(b"PING\r\n")
        while not self.pongs:
            self.operation_or_error()
        return time.perf_counter() - began

    def read(self):
        if delivery := self.operation():
            sid, message = delivery
            self.inboxes[int(sid)].append(message)

    def wait(self, inbox, count):
        while len(inbox) < count:
            self.read()
        return inbox

    def flush(self):
        """Reads all messages that the server has queued until now."""
        self.send(b"PING\r\n")
        self.wait(self.pongs, len(self.pongs) + 1)

    def subscribe(self, subject, group=""):
        """Returns the list to which `wait` appends the messages of a subject."""
        self.send(f"SUB {subject} {group} {len(self.inboxes)}\r\n".encode())
        self.inboxes.append([])
        return self.inboxes[-1]

    def unsubscribe(self, inbox):
        sid = next(sid for sid, other in enumerate(self.inboxes) if other is inbox)
        self.send(f"UNSUB {sid}\r\n".encode())

    def publish(self, subject, payload=b"", headers=b"", reply=""):
        line = f"HPUB {subject} {reply} {len(headers)}" if headers else f"PUB {subject} {reply}"
        self.send(f"{line} {len(headers) + len(payload)}\r\n".encode() + headers + payload + b"\r\n")

    def start_request(self, subject, payload=b"", headers=b""):
        """Publishes a message, and returns a new inbox for its answers."""
        if subject.startswith(API):
            subject = self.api_prefix + subject.removeprefix(API)
        elif subject.startswith("$KV.") and self.api_prefix != API:
            subject = self.api_prefix + subject
        reply = f"_INBOX.raw.{id(self)}.{len(self.inboxes)}"
        inbox = self.subscribe(reply)
        self.publish(subject, payload, headers, reply)
        return inbox

    def request(self, subject, payload=b"", headers=b""):
        return self.wait(self.start_request(subject, payload, headers), 1)[0]

    def request_within(self, seconds, subject, payload):
        """Returns the answer, or None after this time of silence."""
        patience = self.socket.gettimeout()
        self.socket.settimeout(seconds)
        try:
            return self.request(subject, payload)
        except TimeoutError:
            return None
        finally:
            self.socket.settimeout(patience)

    def request_all(self, requests):
        """Sends pairs of subject and payload, a hundred at a time, and waits for their answers."""
        requests = list(requests)
        for start in range(0, len(requests), 100):
            for inbox in [self.start_request(*request) for request in requests[start : start + 100]]:
                self.wait(inbox, 1)

    def api(self, request, body=None):
        payload = b"" if body is None else json.dumps(body).encode()
        return json.loads(self.request(f"$JS.API.{request}", payload).payload)


def address_of(url):
    host, _, port = url.partition("://")[2].rpartition(":")
    return host, int(port)
