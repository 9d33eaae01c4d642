"""Counts the instructions that a stored message costs a real broker, with callgrind. See run/bench/smoke.sh.

A case is a list of words separated by commas: `publish` or `job`, and `bytes=`, `subjects=` and `messages=` with a number.
Each case has a new broker. The count has all its threads, from the client's bytes to the last checkpoint, but not the kernel.
The client sends a fixed number of requests and then awaits all answers, so that the commits have about the same size in each run.
"""

import argparse
import json
from pathlib import Path

import counted
from counted import PATIENCE_S
from support.raw_nats import Connection

WINDOW = 500
WARM_UP = 2000
INBOX = b"_INBOX.Zx8Qm3kT0bWc5RfYh2LnVd"


class Requester:
    """Gives each request its own reply subject, as the libraries do, and writes many requests at once."""

    def __init__(self, broker):
        self.connection = Connection.greeted("127.0.0.1", broker.ports["nats_port"], broker.tls(), PATIENCE_S).log_in()
        self.connection.subscribe(f"{INBOX.decode()}.*")
        self.requests = 0

    def send(self, requests):
        packets = []
        for subject, payload in requests:
            self.requests += 1
            packets.append(b"PUB %b %b.%x %d\r\n%b\r\n" % (subject, INBOX, self.requests, len(payload), payload))
        self.connection.send(b"".join(packets))

    def receive(self):
        """Returns the reply subject and the payload of the next message."""
        message = self.connection.next()
        return message.reply.encode(), message.payload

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


def count(binary, case, profile):
    with counted.running(binary, counted.callgrind(profile), "runtime_threads=1") as broker:
        carry(Requester(broker), case, lambda: broker.count(True))
    return counted.totals(profile)["Ir"] / case["messages"]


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
