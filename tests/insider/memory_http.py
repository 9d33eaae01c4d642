#!/usr/bin/env python3
"""Floods of HTTP clients."""

import http.client
import json
import socket

from flood import BUFFER_BYTES, PATIENCE_S, Flood, ask, create_consumer, create_stream, main, publish
from stream_requests import request
from support.directory import connect, credentials, settings


def message(method: str, path: str, body: bytes = b"", missing: int = 0) -> bytes:
    head = f"{method} /v1/{path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body) + missing}\r\n\r\n"
    return head.encode() + body


def connections(flood: Flood) -> list[socket.socket]:
    """Opens connections until the broker refuses their sessions. It says so in the answer to the first request."""
    port = settings(flood.options.node)["http_port"]

    def served() -> socket.socket:
        one = connect(flood.options.agent, port, PATIENCE_S, BUFFER_BYTES)
        one.sendall(message("GET", "nothing"))
        answer = http.client.HTTPResponse(one)
        answer.begin()
        text = answer.read()
        if answer.status != 404:
            raise OSError(text.decode())
        return one

    flood.pong = None
    return flood.open(served)


def put(flood: Flood, path: str, body: bytes = b"") -> None:
    port = settings(flood.options.node)["http_port"]
    api = http.client.HTTPSConnection("127.0.0.1", port, timeout=PATIENCE_S, context=credentials(flood.options.agent))
    api.request("PUT", f"/v1/{path}", body)
    answer = api.getresponse()
    if answer.status >= 300:
        raise OSError(f"{path}: {answer.read()!r}")
    api.close()


def send_again(flood: Flood, data: bytes) -> None:
    """Sends a request again and again. Few connections stay, so that the tenant has memory for their bodies."""
    opened = connections(flood)
    for one in opened[8:]:
        one.close()
    flood.pour(dict.fromkeys(opened[:8], data), repeats=True)


def http_heads(flood: Flood) -> None:
    """Nearly all of a long head."""
    head = b"POST /v1/publish/m HTTP/1.1\r\nHost: x\r\n" + b"X: %b\r\n" % (b"x" * 325) * 95
    flood.pour(dict.fromkeys(connections(flood), head))


def http_pipelines(flood: Flood) -> None:
    """Requests one behind the other, whose long answers nobody reads."""
    flood.pour(dict.fromkeys(connections(flood), message("GET", "openapi.json") * 500), repeats=True)


def http_uploads(flood: Flood) -> None:
    """Uploads of objects that stop within a chunk."""
    put(flood, "objects/uploads")
    opened = enumerate(connections(flood))
    flood.pour({one: message("PUT", f"objects/uploads/{number}", bytes(250_000), missing=1 << 20) for number, one in opened})


def http_bodies(flood: Flood) -> None:
    """Nearly all of a body, in sizes that need a reservation and sizes that need none."""
    bodies = [message("POST", "publish/m", bytes(size), missing=1) for size in (5_000, 60_000, 999_999)]
    flood.pour({one: bodies[number % len(bodies)] for number, one in enumerate(connections(flood))})


def http_acks(flood: Flood) -> None:
    """The longest lists of acknowledgements, which a shortage must not stop. Every other one lacks its last byte."""
    acks = json.dumps([{"ack": "$JS.ACK.jobs.workers.1.1.1.1.0", "do": "term", "reason": "x" * 180}] * 1_024).encode()
    flood.pour({one: message("POST", "acks", acks, number % 2) for number, one in enumerate(connections(flood))})


def http_lists(flood: Flood) -> None:
    """Lists of tiny messages and of tiny headers, which take far more memory than their text."""
    headers = {f"{number:x}": "" for number in range(100_000)}
    lists = ([{"subject": "m"}] * 90_000, [{"subject": "m", "headers": headers}])
    send_again(flood, b"".join(message("POST", "publish", json.dumps(one, separators=(",", ":")).encode()) for one in lists))


def http_settings(flood: Flood) -> None:
    """Settings that take far more memory than their text."""
    send_again(flood, message("PUT", "streams/s", b'{"metadata":[%b0]}' % (b'{"":0},' * 37_000)))


def http_subscribers(flood: Flood) -> None:
    """Subscribers that do not read large messages."""
    publisher = flood.client(buffer_bytes=None).socket
    opened = connections(flood)
    # A subscription needs memory, too.
    for one in opened[::3]:
        one.close()
    flood.pour({one: message("GET", "subscribe/m") for one in opened if one.fileno() >= 0})
    flood.pour({publisher: publish(b"m", bytes(900_000))}, repeats=True)


def http_workers(flood: Flood) -> None:
    """Workers that pull the largest batches, and read none."""
    client = create_stream(flood, "tasks")
    for _ in range(flood.options.stored_mib):
        ask(client, [request(b"tasks", bytes(size)) for size in (300,) * 100 + (30_000, 900_000)])
    consumer = create_consumer(client, "tasks").rpartition(b".")[2].decode()
    pull = message("POST", f"streams/tasks/consumers/{consumer}/next?batch=1024&wait_ms=5000")
    listing = message("GET", "streams/tasks/messages?batch=1024")
    flood.pour({one: (pull, listing)[number % 2] for number, one in enumerate(connections(flood))})


def http_downloads(flood: Flood) -> None:
    """Downloads of an object that nobody reads."""
    put(flood, "objects/files")
    put(flood, "objects/files/large", bytes(16 << 20))
    flood.pour(dict.fromkeys(connections(flood), message("GET", "objects/files/large")))


main(
    (
        *(http_heads, http_pipelines, http_uploads, http_bodies, http_acks, http_lists, http_settings),
        *(http_subscribers, http_workers, http_downloads),
    )
)
