"""Counts what a single message costs a real broker. See run/bench/smoke.sh.

A case is `nats`, `mqtt,qos=0` or `mqtt,qos=1`. Twenty devices send 100 bytes in turns to one subscriber, and the broker sleeps between two
messages. Instructions, misses of the first-level caches and system calls come from callgrind, and wake-ups from a run without it.
Under callgrind, each reading of the clock is a system call, too.
"""

import argparse
import socket
import time
from pathlib import Path

import counted
from support import packets
from support.raw_nats import Connection

DEVICES = 20
PAYLOAD = bytes(100)
MESSAGES = 1000
# Under callgrind, a broker needs longer to fall asleep.
PAUSE_S, COUNTED_PAUSE_S = 0.002, 0.006


def nats_sender(broker):
    def client():
        return Connection.greeted("127.0.0.1", broker.ports["nats_port"], broker.tls()).log_in()

    subscriber = client()
    subscriber.subscribe("readings.*")
    subscriber.round_trip()
    devices = [client() for _ in range(DEVICES)]

    def send(device):
        devices[device].publish(f"readings.{device}", PAYLOAD)
        assert subscriber.next().payload == PAYLOAD

    return send


def mqtt_sender(broker, qos):
    def client(name):
        plain = socket.create_connection(("127.0.0.1", broker.ports["mqtt_port"]), counted.PATIENCE_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        secure = broker.tls().wrap_socket(plain, server_hostname="localhost")
        secure.sendall(packets.connect(4, name, keep_alive=600))
        assert secure.recv(4) == b"\x20\2\0\0"
        return secure

    subscriber = client("server")
    subscriber.sendall(packets.subscribe(4, "readings/+", qos))
    assert subscriber.recv(5)[-1] == qos
    devices = [client(f"device{number}") for number in range(DEVICES)]

    def send(device):
        reading = packets.publish(4, packets.Message(f"readings/{device}", PAYLOAD, qos), 1)
        devices[device].sendall(reading)
        delivered = subscriber.recv(len(reading))
        assert delivered.endswith(PAYLOAD)
        if qos:
            subscriber.sendall(b"\x40\2" + delivered[-len(PAYLOAD) - 2 : -len(PAYLOAD)])
            assert devices[device].recv(4) == packets.answer(packets.PUBACK, 1)

    return send


def warm_sender(broker, case, pause_s):
    """Returns a function that sends the messages of a measurement."""
    send = nats_sender(broker) if case == "nats" else mqtt_sender(broker, int(case.removeprefix("mqtt,qos=")))

    def send_all(count=MESSAGES):
        for number in range(count):
            send(number % DEVICES)
            time.sleep(pause_s)

    send_all(5 * DEVICES)
    return send_all


def wake_ups(pid):
    return sum(int(path.read_text().split()[2]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))


def count_messages(binary, case, wrapper):
    with counted.running(binary, wrapper, "runtime_threads=2") as broker:
        send_all = warm_sender(broker, case, COUNTED_PAUSE_S)
        broker.count(True)
        send_all()
        broker.count(False)


def measure(binary, case, profile):
    count_messages(binary, case, counted.callgrind(profile, "--cache-sim=yes", "--collect-systime=yes"))
    with counted.running(binary, [], "runtime_threads=2") as broker:
        send_all = warm_sender(broker, case, PAUSE_S)
        before = wake_ups(broker.pid)
        send_all()
        wakes = wake_ups(broker.pid) - before
    events = counted.totals(profile)
    misses = events["I1mr"] + events["D1mr"] + events["D1mw"]
    return {"instructions": events["Ir"], "misses": misses, "calls": events["sysCount"], "wakes": wakes}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("profiles", type=Path, help="folder that gets the profile of each case, for callgrind_annotate")
    parser.add_argument("cases", nargs="+")
    options = parser.parse_args()
    for case in options.cases:
        for name, count in measure(options.binary.resolve(), case, options.profiles / case).items():
            print(f"single,{case},{name} {count / MESSAGES:.2f}", flush=True)


if __name__ == "__main__":
    main()
