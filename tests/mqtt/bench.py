"""Load for one broker of MQTT 3.1.1 over mutual TLS. run/bench/mqtt.sh starts the broker, and reads the one line that this prints.

All packets of a run have one size, so a few slices answer thousands of them, and Python is fast enough to load a broker.
"""

import argparse
import concurrent.futures
import multiprocessing
import os
import pathlib
import resource
import selectors
import socket
import ssl
import struct
import time

from support import packets

PAYLOAD_BYTES = 256
SENSORS, READING_BYTES, READINGS_PER_SECOND = 100, 100, 500
# Messages of all pairs that may be on their way. No broker drops any then.
WINDOW = 2000
PATIENCE_SECONDS = 60
# Time without any message or answer after which a round has failed.
SILENCE_SECONDS = 10


def cpu_seconds(pid):
    """Returns the processor time of all threads of a process, also of those that have ended."""
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def scheduled(pid):
    """Returns the nanoseconds that the threads of a process have run, and how often they got a core."""
    threads = [path.read_text().split() for path in pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return sum(int(fields[0]) for fields in threads), sum(int(fields[2]) for fields in threads)


def resident_kib(pid):
    lines = pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:"))


def tls_of(options):
    tls = ssl.create_default_context(cafile=options.root)
    tls.load_cert_chain(options.cert, options.key)
    # X25519 is OpenSSL's default. If the system prefers P-384, the clients' handshakes take most of the time.
    tls.set_ecdh_curve("X25519")
    return tls


def exchange(connection, request, expected):
    connection.sendall(request)
    answer = b""
    while len(answer) < len(expected) and (part := connection.recv(len(expected) - len(answer))):
        answer += part
    if answer != expected:
        raise ConnectionError(f"the broker answers {answer!r} to {request!r}")


def connected(options, tls, name, topic_filter=None, qos=0):
    port = options.port if topic_filter else options.publishers_port or options.port
    plain = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection = tls.wrap_socket(plain, server_hostname="localhost")
    is_clean = not (options.persistent and topic_filter)
    exchange(connection, packets.connect(4, name, clean=is_clean, keep_alive=600), b"\x20\2\0\0")
    if topic_filter:
        exchange(connection, packets.subscribe(4, topic_filter, qos), b"\x90\3\0\1" + bytes([qos]))
    return connection


class Pair:
    """A publisher that goes through its share of the topics, and the subscriber of them."""

    def __init__(self, options, tls, number):
        self.options = options
        self.subscriber = connected(options, tls, f"sub{os.getpid()}x{number}", f"bench/{number}/+", options.qos)
        self.publisher = connected(options, tls, f"pub{os.getpid()}x{number}")
        topics = [f"bench/{number}/{topic:05}" for topic in range(options.topics // options.pairs)]
        messages = [packets.Message(topic, bytes(PAYLOAD_BYTES), options.qos) for topic in topics]
        encoded = [packets.publish(4, message, at) for at, message in enumerate(messages, 1)]
        self.size = len(encoded[0])
        self.writes = [b"".join(encoded[at : at + options.batch]) for at in range(0, len(encoded), options.batch)]
        self.turn = self.sent = self.received = self.answer_bytes = 0
        self.unread = b""

    def done(self):
        return min(self.received, self.answer_bytes // 4) if self.options.qos else self.received

    def send(self):
        # A device that writes one message at a time does not write the next one at once.
        window = WINDOW // self.options.pairs if self.options.batch > 1 else 1
        while self.sent - self.done() + self.options.batch <= window:
            data = self.writes[self.turn % len(self.writes)]
            self.publisher.sendall(data)
            self.turn += 1
            self.sent += len(data) // self.size

    def on_answers(self, data):
        self.answer_bytes += len(data)

    def on_messages(self, data):
        data = self.unread + data
        count = len(data) // self.size
        whole, self.unread = data[: count * self.size], data[count * self.size :]
        if whole[:: self.size] != self.writes[0][:1] * count:
            raise ValueError("the broker has sent another packet than the expected messages")
        self.received += count
        if self.options.qos and count:
            answers = bytearray(struct.pack(">BBH", packets.PUBACK << 4, 2, 0) * count)
            at = self.size - PAYLOAD_BYTES - 2
            answers[2::4], answers[3::4] = whole[at :: self.size], whole[at + 1 :: self.size]
            self.subscriber.sendall(answers)


def pump(pairs, seconds):
    """Sends for this time, and waits until all has arrived."""
    with selectors.DefaultSelector() as selector:
        for pair in pairs:
            selector.register(pair.subscriber, selectors.EVENT_READ, pair.on_messages)
            selector.register(pair.publisher, selectors.EVENT_READ, pair.on_answers)
        until = time.monotonic() + seconds
        while (is_sending := time.monotonic() < until) or any(pair.done() < pair.sent for pair in pairs):
            for pair in pairs if is_sending else ():
                pair.send()
            if not (events := selector.select(SILENCE_SECONDS)):
                raise SystemExit("the broker has stalled, or has lost messages")
            for key, _ in events:
                key.data(read_waiting(key.fileobj))


def read_waiting(connection):
    """Returns all data that has arrived. With one record at a time, the size of a broker's records would decide the size of the bursts."""
    records = []
    while data := read_record(connection):
        records.append(data)
    if data is not None:
        raise ConnectionError("closed by the broker")
    return b"".join(records)


def read_record(connection):
    """Returns None if the record has no data for the client, as a session ticket."""
    connection.settimeout(0)
    try:
        return connection.recv(1 << 16)
    except ssl.SSLWantReadError:
        return None
    finally:
        connection.settimeout(PATIENCE_SECONDS)


def messages(options):
    """Prints the microseconds of processor time for each message, and the messages per second."""
    tls = tls_of(options)
    pairs = [Pair(options, tls, number) for number in range(options.pairs)]
    if options.publishers_port:
        # The subscriptions must reach the other broker first.
        time.sleep(2)
    pump(pairs, 1)
    before, cpu, began = sum(pair.sent for pair in pairs), cpu_seconds(options.pid), time.monotonic()
    pump(pairs, options.seconds)
    count = sum(pair.sent for pair in pairs) - before
    print(f"{(cpu_seconds(options.pid) - cpu) * 1e6 / count:.3f} {count / (time.monotonic() - began):.0f}")


def singles(options):
    """Devices send one message each, in turns and at a steady rate. Prints the microseconds and the wake-ups of a message."""
    tls = tls_of(options)
    subscriber = connected(options, tls, "server", "readings/+", options.qos)
    sensors = [connected(options, tls, f"sensor{number}") for number in range(SENSORS)]
    messages = [packets.Message(f"readings/{number:03}", bytes(READING_BYTES), options.qos) for number in range(SENSORS)]
    readings = [packets.publish(4, message, 1) for message in messages]

    def send(count):
        began = time.monotonic()
        for number in range(count):
            time.sleep(max(0, began + number / READINGS_PER_SECOND - time.monotonic()))
            sensor, reading = sensors[number % SENSORS], readings[number % SENSORS]
            exchange(sensor, reading, packets.answer(packets.PUBACK, 1) if options.qos else b"")
            delivered = subscriber.recv(len(reading))
            if len(delivered) != len(reading):
                raise ConnectionError(f"the broker has sent {delivered!r}")
            if options.qos:
                subscriber.sendall(b"\x40\2" + delivered[-READING_BYTES - 2 : -READING_BYTES])

    send(READINGS_PER_SECOND)
    count = options.seconds * READINGS_PER_SECOND
    nanos_before, wakes_before = scheduled(options.pid)
    send(count)
    nanos, wakes = scheduled(options.pid)
    print(f"{(nanos - nanos_before) / 1000 / count:.1f} {(wakes - wakes_before) / count:.2f}")


def crowd(options, numbers, barrier):
    """Connects these devices, each with a subscription; then drops all and connects them again."""
    tls = tls_of(options)

    def device(number):
        return connected(options, tls, f"device{number}", f"orders/{number}")

    try:
        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            devices = list(pool.map(device, numbers))
            barrier.wait()
            barrier.wait()
            for one in devices:
                one.close()
            devices = list(pool.map(device, numbers))
            barrier.wait()
    except BaseException:
        barrier.abort()
        raise


def devices(options):
    """Prints the KiB of an idle connection, the seconds in which all reconnect, and the broker's processor seconds for that."""
    exchange(connected(options, tls_of(options), "warm", "warm"), packets.packet(packets.PINGREQ), b"\xd0\0")
    empty_kib = resident_kib(options.pid)
    workers = len(os.sched_getaffinity(0))
    barrier = multiprocessing.Barrier(workers + 1)
    for first in range(workers):
        multiprocessing.Process(target=crowd, args=(options, range(first, options.devices, workers), barrier)).start()
    barrier.wait()
    time.sleep(options.seconds)
    idle_kib = (resident_kib(options.pid) - empty_kib) / options.devices
    cpu, began = cpu_seconds(options.pid), time.monotonic()
    barrier.wait()
    barrier.wait()
    print(f"{idle_kib:.1f} {time.monotonic() - began:.1f} {cpu_seconds(options.pid) - cpu:.1f}")


def leave_sessions(options, numbers):
    tls = tls_of(options)
    with concurrent.futures.ThreadPoolExecutor(32) as pool:
        list(
            pool.map(lambda number: connected(options, tls, f"device{number}", f"orders/{number}", 1).close(), numbers)
        )


def absent(options):
    """Leaves a persistent session with one subscription for each device. Prints the broker's memory in MiB."""
    workers = len(os.sched_getaffinity(0))
    with multiprocessing.Pool(workers) as pool:
        pool.starmap(leave_sessions, [(options, range(first, options.devices, workers)) for first in range(workers)])
    time.sleep(options.seconds)
    print(resident_kib(options.pid) // 1024)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=["messages", "singles", "devices", "absent"])
    for name in ("root", "cert", "key"):
        parser.add_argument(f"--{name}", required=True)
    for name in ("port", "pid", "seconds", "devices", "topics"):
        parser.add_argument(f"--{name}", type=int, required=True)
    parser.add_argument("--publishers-port", type=int, help="port of another broker for the publishers")
    parser.add_argument("--qos", type=int, default=0)
    parser.add_argument("--batch", type=int, default=1, help="messages in one write")
    parser.add_argument("--pairs", type=int, default=4, help="publishers, each with its subscriber")
    parser.add_argument("--persistent", action="store_true", help="the subscribers have persistent sessions")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    {"messages": messages, "singles": singles, "devices": devices, "absent": absent}[options.part](options)


if __name__ == "__main__":
    main()
