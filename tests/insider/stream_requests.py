"""Requests of the JetStream API as bytes, for attacks and floods."""

import json

from support.raw_nats import Connection


def request(subject, body=b""):
    """Returns a publish with the reply subject `_INBOX.r`. `body` is bytes, or a value for JSON."""
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    return b"PUB %b _INBOX.r %d\r\n%b\r\n" % (subject, len(body), body)


CREATE = request(b"$JS.API.STREAM.CREATE.flood", {"name": "flood", "subjects": ["flood"], "max_bytes": 64 << 20})
PULL = request(b"$JS.API.CONSUMER.MSG.NEXT.flood.all", 1_000_000)
INBOX = b"SUB _INBOX.r r\r\n"


def ask(client: Connection, name: bytes, body: object) -> None:
    """Sends a request of the JetStream API, and awaits its answer. Raises OSError if the home refuses."""
    client.send(INBOX + request(b"$JS.API." + name, body))
    answer = client.next().payload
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
