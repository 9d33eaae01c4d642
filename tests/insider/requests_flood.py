#!/usr/bin/env python3
"""Floods the controller that controller.sh has started on this machine with one kind of request.

Prints `ready` when each connection has sent its first request, and the status of each answer when it is seen first. Runs until it
gets SIGTERM.
"""

import argparse
import base64
import pathlib
import socket
import ssl
import threading
import time

# A script that was killed must not leave a flood behind.
SECONDS_MAX = 600
# Pause after a connection that has failed.
PAUSE_S = 0.05
MODES = {
    "repeat": "reads the answer, and sends the next request",
    "leave": "closes the connection without the answer, and sends the next request",
    "once": "sends one request, and waits for its answer",
    "headless": "sends nothing",
    "bodiless": "announces a body, and never sends it",
}


def request_of(options: argparse.Namespace) -> bytes:
    body = options.body.read_bytes() if options.body else b""
    length = 100 if options.mode == "bodiless" else len(body)
    lines = [f"{options.method} {options.path} HTTP/1.1", "Host: 127.0.0.1", f"Content-Length: {length}"]
    if options.secret:
        lines.append("Authorization: Basic " + base64.b64encode(f":{options.secret}".encode()).decode())
    return b"" if options.mode == "headless" else "\r\n".join([*lines, "", ""]).encode() + body


class Flood:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.request = request_of(options)
        self.tls = ssl.create_default_context(cafile=options.root)
        if options.identity:
            self.tls.load_cert_chain(*options.identity)
        self.sent = threading.Semaphore(0)
        self.lock = threading.Lock()
        self.statuses: set[bytes] = set()

    def run_connection(self) -> None:
        is_first = True
        while is_first or self.options.mode != "once":
            try:
                with self.connect() as stream:
                    stream.sendall(self.request)
                    if is_first:
                        self.sent.release()
                    is_first = False
                    self.await_answer(stream)
            except OSError:
                time.sleep(PAUSE_S)

    def connect(self) -> ssl.SSLSocket:
        return self.tls.wrap_socket(socket.create_connection(("127.0.0.1", self.options.port)), server_hostname="127.0.0.1")

    def await_answer(self, stream: ssl.SSLSocket) -> None:
        if self.options.mode == "leave":
            # The controller must have the time to begin with the request.
            stream.settimeout(PAUSE_S)
        status = stream.recv(12)[9:]
        with self.lock:
            if status and status not in self.statuses:
                self.statuses.add(status)
                print(status.decode(), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=MODES, help="; ".join(f"{name} {text}" for name, text in MODES.items()))
    parser.add_argument("connections", type=int)
    parser.add_argument("method")
    parser.add_argument("path")
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--root", required=True)
    parser.add_argument("--identity", nargs=2, metavar=("CERTIFICATE", "KEY"))
    parser.add_argument("--secret")
    parser.add_argument("--body", type=pathlib.Path)
    options = parser.parse_args()

    flood = Flood(options)
    for _ in range(options.connections):
        threading.Thread(target=flood.run_connection, daemon=True).start()
    for _ in range(options.connections):
        flood.sent.acquire()
    with flood.lock:
        print("ready", flush=True)
    time.sleep(SECONDS_MAX)


if __name__ == "__main__":
    main()
