"""Devices with passwords at 'glocal proxy': the checks that need paho or raw sockets, and the benchmark.

    proxy.py check PASSWORDS URL...       prints 'ok' or 'FAIL' for each check; the first two logins have rules for fleets
    proxy.py flood PASSWORDS URL PID      a connected device works beside wrong passwords and silent connections
    proxy.py hold PASSWORDS URL PID       connects all logins, and measures memory and their return after a restart of the proxy
    proxy.py delay PASSWORDS URL FOLDER PORT    compares round trips through the proxy and at the broker's own port

PROXY_CA names the certificate of the TLS ports.
"""

import asyncio
import os
import pathlib
import queue
import resource
import socket
import ssl
import statistics
import sys
import time
from urllib.parse import urlsplit

import paho.mqtt.client as paho
from support.polling import until

PATIENCE = 30
CHECKS_BOUNDS = os.environ.get("CHECK_BOUNDS") != "0"
ACCEPTED = b"\x20\x02\0\0"


def report(what, holds, detail=""):
    print(f"ok    {what}" if holds else f"FAIL  {what}\n      {detail}", flush=True)


def same(what, found, wanted):
    report(what, found == wanted, f"{found!r} instead of {wanted!r}")


def bound(what, figure, most):
    print(f"      {what}: {figure:.3f}", flush=True)
    if CHECKS_BOUNDS:
        report(f"{what} is at most {most}", figure <= most)


class Device:
    """A client of paho with its defaults. Its events are CONNACK codes, payloads, and codes of DISCONNECT."""

    def __init__(self, url, login, version=paho.MQTTv5, client_id="", will=None):
        url = urlsplit(url)
        self.events = queue.Queue()
        transport = "websockets" if url.scheme.startswith("ws") else "tcp"
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, protocol=version, transport=transport, reconnect_on_failure=False)
        self.client.username_pw_set(*login)
        if url.scheme in ("mqtts", "wss"):
            self.client.tls_set(os.environ["PROXY_CA"])
        if will:
            self.client.will_set(*will, qos=1)
        self.client.on_connect = lambda _client, _data, _flags, code, _properties: self.events.put(code.value)
        self.client.on_disconnect = lambda _client, _data, _flags, code, _properties: self.events.put(("end", code.value))
        self.client.on_subscribe = lambda _client, _data, _id, codes, _properties: self.events.put(codes[0].value)
        self.client.on_message = lambda _client, _data, message: self.events.put(message.payload)
        self.client.connect(url.hostname, url.port)
        self.client.loop_start()
        self.code = self.next()

    def next(self):
        return self.events.get(timeout=PATIENCE)

    def subscribe(self, topic):
        self.client.subscribe(topic, 1)
        return self.next()

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()


def text(value):
    return len(value).to_bytes(2, "big") + value.encode()


def packet(first, body):
    assert len(body) < 16384
    return bytes([first, len(body)] if len(body) < 128 else [first, len(body) % 128 + 128, len(body) // 128]) + body


def connect_packet(login, keep_alive=0, will=None):
    flags = 0xC2 | (0x0C if will else 0)
    fields = [login[0], *(will or ()), *login]
    return packet(0x10, text("MQTT") + bytes([4, flags, 0, keep_alive]) + b"".join(map(text, fields)))


def read_exactly(connection, count):
    data = b""
    while len(data) < count and (more := connection.recv(count - len(data))):
        data += more
    return data


def dial(url):
    url = urlsplit(url)
    connection = socket.create_connection((url.hostname, url.port), PATIENCE)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def check_port(url, login, other):
    own = f"own/{login[0]}"
    for version in (paho.MQTTv31, paho.MQTTv311, paho.MQTTv5):
        name = f"{urlsplit(url).scheme}, level {int(version)}"
        device = Device(url, login, version, "paho")
        same(f"{name}: the password works", (device.code, device.subscribe(own)), (0, 1))
        payload = os.urandom(300_000)
        device.client.publish(own, payload, 1)
        report(f"{name}: a large message returns whole", device.next() == payload)
        report(f"{name}: the rule refuses another login's topic", device.subscribe(f"own/{other[0]}") >= 128)
        device.close()
    for version in (paho.MQTTv311, paho.MQTTv5):
        refused = Device(url, (login[0], other[1]), version)
        same(f"{urlsplit(url).scheme}, level {int(version)}: another login's password is refused", refused.code, 134)
        refused.close()


def check(logins, *urls):
    login, other = logins[:2]
    for url in urls:
        check_port(url, login, other)
    plain, own = urls[0], f"own/{login[0]}"
    watcher = Device(plain, login, client_id="watcher")
    watcher.subscribe(own)
    Device(plain, login, will=(own, "withdrawn")).close()
    first = Device(plain, login, client_id="twice", will=(own, "taken over"))
    stranger = Device(plain, other, client_id="twice")
    second = Device(urls[-1], login, client_id="twice")
    same("a takeover ends the first connection with its code", first.next(), ("end", 142))
    same("and publishes its will, unlike DISCONNECT", watcher.next(), b"taken over")
    same("another login with that client id stays", stranger.subscribe(f"own/{other[0]}"), 1)
    with dial(plain) as silent:
        silent.sendall(connect_packet(login, keep_alive=1, will=(own, "silent")))
        same("the keep-alive ends a silent device", read_exactly(silent, 5), ACCEPTED)
        same("and publishes its will", watcher.next(), b"silent")
    with dial(plain) as lost:
        lost.sendall(connect_packet(login, will=(own, "lost")))
        read_exactly(lost, 4)
    same("a lost connection publishes its will", watcher.next(), b"lost")
    with dial(plain) as hasty:
        hasty.sendall(connect_packet(login) + packet(0x30, text(own) + b"hasty") + b"\xe0\0")
    same("a device that sends all at once and closes loses nothing", watcher.next(), b"hasty")
    for device in (watcher, stranger, second):
        device.close()


def memory_mib(pid, field="VmRSS"):
    return int(pathlib.Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) / 1024


def round_trips(connection, topic, count):
    """Returns the times in which a device gets its own messages of 100 B, in milliseconds."""
    message = packet(0x30, text(topic) + bytes(100))
    times = []
    for _ in range(count):
        began = time.perf_counter()
        connection.sendall(message)
        assert read_exactly(connection, len(message)) == message
        times.append((time.perf_counter() - began) * 1000)
        time.sleep(0.002)
    return times


def echo(connection, login):
    connection.sendall(connect_packet(login) + packet(0x82, b"\0\1" + text(f"own/{login[0]}") + b"\0"))
    assert read_exactly(connection, 9) == ACCEPTED + b"\x90\x03\0\1\0"
    return lambda count: round_trips(connection, f"own/{login[0]}", count)


async def attempt(url, data, source="127.0.0.1"):
    reader, writer = await asyncio.open_connection(urlsplit(url).hostname, urlsplit(url).port, local_addr=(source, 0))
    writer.write(data)
    return reader, writer


async def keep_trying(url, data):
    while True:
        try:
            reader, writer = await attempt(url, data, "127.0.9.9")
            try:
                await reader.read()
            finally:
                writer.close()
        except OSError:
            pass
        await asyncio.sleep(0.2)


async def flood(logins, url, pid):
    with dial(url) as connection:
        measure = echo(connection, logins[0])
        alone = statistics.median(measure(300))
        # Silent ones, wrong passwords, unknown names, and the largest CONNECT without its last byte.
        kinds = [b"", connect_packet((logins[0][0], "guess")), connect_packet(("nobody", "guess")), b"\x10\xfc\xff\x07" + bytes(131_067)]
        strangers = [asyncio.create_task(keep_trying(url, data)) for data in kinds * 200]
        await asyncio.sleep(1)
        beside = statistics.median(await asyncio.to_thread(measure, 300))
        late = await asyncio.to_thread(Device, url, logins[-1])
        same("a device of another network logs in during the flood", late.code, 0)
        late.close()
        for task in strangers:
            task.cancel()
    bound("milliseconds that the flood adds to the median round trip", beside - alone, 1)
    bound("highest memory of the proxy in MiB", memory_mib(pid, "VmHWM"), 200)


async def stay(url, login, connected):
    """Connects again a second after each end, as devices do."""
    while True:
        try:
            reader, writer = await attempt(url, connect_packet(login))
            try:
                if await reader.readexactly(4) == ACCEPTED:
                    connected.add(login[0])
                    await reader.read()
            finally:
                connected.discard(login[0])
                writer.close()
        except (OSError, asyncio.IncompleteReadError):
            pass
        await asyncio.sleep(1)


async def hold(logins, url, pid):
    """Ends the proxy once. The caller starts it again."""
    connected = set()

    async def count_becomes(count):
        await until(f"{count} devices are connected", lambda: len(connected) == count, 300)

    devices = [asyncio.create_task(stay(url, login, connected)) for login in logins]
    await count_becomes(len(logins))
    bound(f"memory of the proxy with {len(logins)} devices in MiB", memory_mib(pid), 200)
    os.kill(int(pid), 9)
    began = time.monotonic()
    await count_becomes(0)
    await count_becomes(len(logins))
    report("all devices return after a kill of the proxy", not any(device.done() for device in devices))
    bound("seconds until all are back", time.monotonic() - began, 30)


def delay(logins, url, folder, port):
    tls = ssl.create_default_context(cafile=f"{folder}/root.pem")
    tls.load_cert_chain(f"{folder}/agent.pem", f"{folder}/agent.key")
    direct, relayed = [], []
    for _ in range(5):
        with tls.wrap_socket(dial(f"mqtts://127.0.0.1:{port}"), server_hostname="127.0.0.1") as connection:
            direct += echo(connection, logins[0])(200)
        with dial(url) as connection:
            relayed += echo(connection, logins[0])(200)
    direct, relayed = statistics.median(direct), statistics.median(relayed)
    report(f"median round trip: {direct:.3f} ms at the broker, {relayed:.3f} ms through the proxy", True)
    bound("milliseconds that the proxy adds", relayed - direct, 1)


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    command = {"check": check, "flood": flood, "hold": hold, "delay": delay}[sys.argv[1]]
    result = command([tuple(line.split(",")) for line in pathlib.Path(sys.argv[2]).read_text().split()], *sys.argv[3:])
    if asyncio.iscoroutine(result):
        asyncio.run(result)
