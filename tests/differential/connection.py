"""A NATS connection that keeps headers and payloads as bytes, and gives each request an inbox of its own."""

import collections
import json
import socket
import types

from suite import LOGIN, connect

# Only a server that has stopped answering takes this long.
SILENCE_S = 60
API = "$JS.API."

Message = collections.namedtuple("Message", "subject reply headers payload")


class Connection:
    def __init__(self, server):
        identity = dict(zip(server.identity[::2], server.identity[1::2], strict=True))
        options = types.SimpleNamespace(
            url=server.url, ca=identity["--ca"], cert=identity["--cert"], key=identity["--key"], tls_first=False
        )
        self.socket, self.lines, _ = connect(options)
        self.socket.settimeout(SILENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(f"CONNECT {json.dumps(LOGIN)}\r\n".encode())
        # Requests go to the store of this domain.
        self.api_prefix = f"$JS.{server.domain}.API." if getattr(server, "domain", None) else API
        self.inboxes = []
        self.pongs = []

    def close(self):
        self.socket.close()

    def subscribe(self, subject, group=""):
        """Returns the list to which `wait` appends the messages of a subject."""
        self.socket.sendall(f"SUB {subject} {group} {len(self.inboxes)}\r\n".encode())
        self.inboxes.append([])
        return self.inboxes[-1]

    def unsubscribe(self, inbox):
        sid = next(sid for sid, other in enumerate(self.inboxes) if other is inbox)
        self.socket.sendall(f"UNSUB {sid}\r\n".encode())

    def flush(self):
        """Reads all messages that the server has queued until now."""
        self.socket.sendall(b"PING\r\n")
        self.wait(self.pongs, len(self.pongs) + 1)

    def publish(self, subject, payload=b"", headers=b"", reply=""):
        line = f"HPUB {subject} {reply} {len(headers)}" if headers else f"PUB {subject} {reply}"
        self.socket.sendall(f"{line} {len(headers) + len(payload)}\r\n".encode() + headers + payload + b"\r\n")

    def send(self, subject, payload=b"", headers=b""):
        """Publishes a message, and returns the inbox for its answers."""
        if subject.startswith(API):
            subject = self.api_prefix + subject.removeprefix(API)
        elif subject.startswith("$KV.") and self.api_prefix != API:
            subject = self.api_prefix + subject
        reply = f"_INBOX.differential.{id(self)}.{len(self.inboxes)}"
        inbox = self.subscribe(reply)
        self.publish(subject, payload, headers, reply)
        return inbox

    def request(self, subject, payload=b"", headers=b""):
        return self.wait(self.send(subject, payload, headers), 1)[0]

    def request_within(self, seconds, subject, payload):
        """Returns the answer, or None after this time of silence."""
        self.socket.settimeout(seconds)
        try:
            return self.request(subject, payload)
        except TimeoutError:
            return None
        finally:
            self.socket.settimeout(SILENCE_S)

    def request_all(self, requests):
        """Sends pairs of subject and payload, a hundred at a time, and waits for their answers."""
        requests = list(requests)
        for start in range(0, len(requests), 100):
            for inbox in [self.send(*request) for request in requests[start : start + 100]]:
                self.wait(inbox, 1)

    def api(self, request, body=None):
        payload = b"" if body is None else json.dumps(body).encode()
        return json.loads(self.request(f"$JS.API.{request}", payload).payload)

    def wait(self, inbox, count):
        while len(inbox) < count:
            self.read()
        return inbox

    def read(self):
        kind, *words = self.lines.line().split()
        if kind == "PING":
            self.socket.sendall(b"PONG\r\n")
        elif kind == "PONG":
            self.pongs.append(kind)
        elif kind == "-ERR":
            raise RuntimeError(" ".join(words))
        elif kind in ("MSG", "HMSG"):
            block = self.block(int(words.pop()))
            split = int(words.pop()) if kind == "HMSG" else 0
            subject, sid, *reply = words
            self.inboxes[int(sid)].append(Message(subject, "".join(reply), block[:split], block[split:]))

    def block(self, size):
        while len(self.lines.buffer) < size + 2:
            self.lines.more()
        block = self.lines.buffer[:size]
        self.lines.buffer = self.lines.buffer[size + 2 :]
        return block
