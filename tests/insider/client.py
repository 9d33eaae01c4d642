"""A small client of the NATS protocol over mutual TLS, and what the tests need to know of the mesh in MESH_DIR.

A node is named as its directory, `region-a-broker-a`; an agent as its certificate, `tenantA/alice@region-a`.
"""

import functools
import json
import os
import pathlib
import socket
import ssl
import time
import tomllib

MESH = pathlib.Path(os.environ.get("MESH_DIR", "."))
CONNECT = {"verbose": False, "pedantic": False, "headers": True, "no_responders": True}


@functools.cache
def settings(node):
    """The configuration of a broker."""
    return tomllib.loads((MESH / "nodes" / node / "node.toml").read_text())


def process(node):
    """The process number of a broker."""
    return int((MESH / "run" / f"{node}.pid").read_text())


@functools.cache
def credentials(agent, alpn=None):
    """The TLS settings of an agent."""
    context = ssl.create_default_context(cafile=MESH / "agents" / agent.partition("/")[0] / "root.pem")
    certificate = f"{MESH}/agents/{agent}"
    context.load_cert_chain(f"{certificate}.pem", f"{certificate}.key")
    if alpn:
        context.set_alpn_protocols([alpn])
    return context


def dial(port: int, patience_s: float | None = None, buffer_bytes: int | None = None, source: str = "") -> socket.socket:
    """A TCP connection to a port of this machine. With `buffer_bytes`, the kernel holds little of its data."""
    plain = socket.socket()
    plain.settimeout(patience_s)
    if buffer_bytes:
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
    if source:
        plain.bind((source, 0))
    plain.connect(("127.0.0.1", port))
    return plain


def connect(agent, port, patience_s=None, buffer_bytes=None, alpn=None):
    """A TLS connection to a port of this machine."""
    plain = dial(port, patience_s, buffer_bytes)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return credentials(agent, alpn).wrap_socket(plain, server_hostname="127.0.0.1")


class Client:
    """A session. Every method raises OSError when the broker has closed it, or answers nothing for `patience_s`."""

    def __init__(self, agent, node, patience_s=None, buffer_bytes=None):
        self.socket = connect(agent, settings(node)["nats_port"], patience_s, buffer_bytes)
        self.unread = b""
        # The last error that the broker has sent.
        self.error = None
        self.line()  # INFO
        self.send(b"CONNECT " + json.dumps(CONNECT).encode() + b"\r\n")
        self.round_trip()

    def send(self, data):
        self.socket.sendall(data)

    def receive(self):
        data = self.socket.recv(1 << 18)
        if not data:
            raise ConnectionError(f"closed by the broker after {self.unread[-200:]!r}")
        self.unread += data

    def line(self):
        while b"\r\n" not in self.unread:
            self.receive()
        line, _, self.unread = self.unread.partition(b"\r\n")
        return line

    def next(self):
        """Returns the next message or PONG as (words of its line, payload). Answers a PING, keeps an error."""
        while True:
            line = self.line()
            if line == b"PONG":
                return [line], b""
            if line == b"PING":
                self.send(b"PONG\r\n")
            elif line.startswith(b"-ERR"):
                self.error = line.decode()
            elif line.startswith((b"MSG", b"HMSG")):
                words = line.split()
                size = int(words[-1])
                while len(self.unread) < size + 2:
                    self.receive()
                payload, self.unread = self.unread[:size], self.unread[size + 2 :]
                return words, payload

    def round_trip(self):
        """Sends a PING and skips everything up to its PONG. Returns the seconds that this took."""
        began = time.perf_counter()
        self.send(b"PING\r\n")
        while self.next()[0] != [b"PONG"]:
            pass
        return time.perf_counter() - began

    def close(self):
        self.socket.close()


def request(subject, body=b""):
    """Returns a publish with the reply subject `_INBOX.r`. `body` is bytes, or a value for JSON."""
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    return b"PUB %b _INBOX.r %d\r\n%b\r\n" % (subject, len(body), body)


CREATE = request(b"$JS.API.STREAM.CREATE.flood", {"name": "flood", "subjects": ["flood"], "max_bytes": 64 << 20})
PULL = request(b"$JS.API.CONSUMER.MSG.NEXT.flood.all", 1_000_000)
INBOX = b"SUB _INBOX.r r\r\n"


def ask(client: Client, name: bytes, body: object) -> None:
    """Sends a request of the JetStream API, and awaits its answer. Raises OSError if the home refuses."""
    client.send(INBOX + request(b"$JS.API." + name, body))
    answer = client.next()[1]
    if b'"created"' not in answer:
        raise OSError(f"{name.decode()} has failed: {answer!r}")


def create_stream(client):
    """Creates the stream `flood` and its consumer `all`. Raises OSError if the home refuses."""
    consumer = {"stream_name": "flood", "config": {"durable_name": "all", "ack_policy": "none"}}
    client.send(INBOX + CREATE + request(b"$JS.API.CONSUMER.CREATE.flood.all", consumer))
    answers = b""
    while answers.count(b'"created"') < 2:
        part = client.socket.recv(1 << 16)
        answers += part
        if not part or b'"error"' in answers:
            raise OSError(f"no stream: {answers!r}")
