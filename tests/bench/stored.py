"""Counts the instructions that a stored message costs a real broker, with callgrind. See run/bench/smoke.sh.

A case is a list of words separated by commas: `publish` or `job`, and `bytes=`, `subjects=` and `messages=` with a number.
Each case has a new broker. The count has all its threads, from the client's bytes to the last checkpoint, but not the kernel.
The client sends a fixed number of requests and then awaits all answers, so that the commits have about the same size in each run.
"""

import argparse
import json
import os
import signal
import socket
import ssl
import subprocess
import tempfile
import time
from pathlib import Path

WINDOW = 500
WARM_UP = 2000
PATIENCE_S = 300
INBOX = b"_INBOX.Zx8Qm3kT0bWc5RfYh2LnVd"
PORTS = ("broker_port", "quic_port", "bridge_port", "enroll_port")


class Client:
    """NATS client that gives each request its own reply subject, as the libraries do."""

    def __init__(self, port, keys):
        tls = ssl.create_default_context(cafile=keys / "root.pem")
        tls.load_cert_chain(keys / "agent.pem", keys / "agent.key")
        plain = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
        plain.recv(4096)
        self.socket = tls.wrap_socket(plain, server_hostname="localhost")
        self.input = self.socket.makefile("rb")
        self.requests = 0
        self.socket.sendall(b'CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\nSUB %b.* 1\r\n' % INBOX)

    def send(self, requests):
        packets = []
        for subject, payload in requests:
            self.requests += 1
            packets.append(b"PUB %b %b.%x %d\r\n%b\r\n" % (subject, INBOX, self.requests, len(payload), payload))
        self.socket.sendall(b"".join(packets))

    def receive(self):
        """Returns the reply subject and the payload of the next message."""
        while (words := self.input.readline().split()) == [b"PING"]:
            self.socket.sendall(b"PONG\r\n")
        assert words[:1] == [b"MSG"], f"the broker has sent {words}"
        return words[-2], self.input.read(int(words[-1]) + 2)[:-2]

    def ask(self, verb, body):
        self.send([(b"$JS.API." + verb, json.dumps(body).encode())])
        answer = json.loads(self.receive()[1])
        assert "error" not in answer, answer
        return answer


def publish(client, numbers, case):
    payload = b"x" * case["bytes"]
    for start in numbers[::WINDOW]:
        client.send((b"orders.%d" % (number % case["subjects"]), payload) for number in range(start, start + WINDOW))
        for number in range(start, start + WINDOW):
            answer = client.receive()[1]
            assert json.loads(answer).get("seq") == number + 1, answer


def work(client, numbers, case):
    for _ in numbers[::WINDOW]:
        client.send([(b"$JS.API.CONSUMER.MSG.NEXT.ORDERS.worker", b'{"batch":%d}' % WINDOW)])
        jobs = [client.receive() for _ in range(WINDOW)]
        assert all(len(payload) == case["bytes"] for _, payload in jobs)
        client.send((acknowledge_at, b"+ACK") for acknowledge_at, _ in jobs)
        for _ in jobs:
            client.receive()


def carry(client, case, begin_to_count):
    numbers = range(WARM_UP + case["messages"])
    retention = "workqueue" if "job" in case else "limits"
    client.ask(b"STREAM.CREATE.ORDERS", {"name": "ORDERS", "subjects": ["orders.>"], "retention": retention})
    load = publish
    if "job" in case:
        publish(client, numbers, case)
        config = {"durable_name": "worker", "ack_policy": "explicit", "ack_wait": PATIENCE_S * 10**9}
        client.ask(b"CONSUMER.CREATE.ORDERS.worker", {"stream_name": "ORDERS", "config": config})
        load = work
    load(client, numbers[:WARM_UP], case)
    begin_to_count()
    load(client, numbers[WARM_UP:], case)
    left = client.ask(b"STREAM.INFO.ORDERS", {})["state"]["messages"]
    assert left == (0 if "job" in case else len(numbers)), f"the stream has {left} messages"


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def count(binary, case, profile):
    with tempfile.TemporaryDirectory(prefix="glocal-stored.") as name:
        home = Path(name)
        environment = {"PATH": os.environ["PATH"], "HOME": name}
        subprocess.run([binary, "init", "--dir", home, "--no-start"], env=environment, check=True, capture_output=True)
        port = free_port()
        settings = [f"nats_port={port}", f"ready_file={home}/ready", "ops_listen=127.0.0.1:0", "runtime_threads=1", "busy_poll_us=0"]
        settings += [f"{key}={free_port()}" for key in PORTS]
        # A broker executes itself again, with the settings of its allocator.
        command = ["valgrind", "--tool=callgrind", "--trace-children=yes", "--instr-atstart=no", f"--callgrind-out-file={profile}"]
        command += [binary, "run", "-c", home / "node.toml", *(f"-D{setting}" for setting in settings)]
        # Counted byte by byte, large copies would weigh more than they cost.
        environment["GLIBC_TUNABLES"] = "glibc.cpu.x86_rep_movsb_threshold=1073741824:glibc.cpu.x86_rep_stosb_threshold=1073741824"
        log = home / "broker.log"
        with log.open("w") as output, subprocess.Popen(command, env=environment, stderr=output) as broker:
            try:
                while not (home / "ready").exists():
                    assert broker.poll() is None, log.read_text()
                    time.sleep(0.1)
                switch = ["vgdb", f"--pid={broker.pid}", "instrumentation", "on"]
                client = Client(port, home / ".config/glocal/keys/admin")
                carry(client, case, lambda: subprocess.run(switch, env=environment, check=True, capture_output=True))
                # A broker that stops makes its last checkpoint.
                broker.send_signal(signal.SIGTERM)
                assert broker.wait(PATIENCE_S) == 0, log.read_text()
            finally:
                broker.kill()
    total = next(line for line in profile.read_text().splitlines() if line.startswith("totals:"))
    return int(total.split()[1]) / case["messages"]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("profiles", type=Path, help="folder that gets the profile of each case, for callgrind_annotate")
    parser.add_argument("cases", nargs="+")
    options = parser.parse_args()
    for text in options.cases:
        case = {"bytes": 100, "subjects": 100, "messages": 50_000}
        case |= {key: int(value or 0) for key, _, value in (word.partition("=") for word in text.split(","))}
        print(f"{text} {count(options.binary.resolve(), case, options.profiles / text):.1f}", flush=True)


if __name__ == "__main__":
    main()
