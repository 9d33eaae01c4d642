"""Tries what a site's enroll_proxy_port must refuse. run/tests/enroll_proxy_test.sh runs it in a network of its own.

usage: enroll_proxy.py PORT CONTROLLER targets|connections|hold|bytes
       enroll_proxy.py PORT CONTROLLER forward FROM_PORT TO    plays a router that forwards a port
"""

import asyncio
import contextlib
import select
import socket
import ssl
import sys
import time

PORT = int(sys.argv[1])
CONTROLLER = sys.argv[2]
HOST, ENROLL_PORT = CONTROLLER.split(":")
ADDRESS_CONNECTIONS_MAX = 16
CONNECTIONS_MAX = 32


def check(what, is_right, found=""):
    print("ok   " if is_right else "FAIL ", what, "" if is_right else f"(found {found})", flush=True)


def dial(source=1):
    return socket.create_connection(("127.0.0.1", PORT), timeout=60, source_address=(f"127.0.0.{source}", 0))


def ask(request, source=1):
    """Returns the status of the response, and the connection."""
    stream = dial(source)
    stream.sendall(request.encode())
    head = b""
    with contextlib.suppress(ConnectionError):
        while not head.endswith(b"\r\n\r\n") and (byte := stream.recv(1)):
            head += byte
    return int(head.split()[1]) if head else None, stream


def connect(target, source=1):
    return ask(f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n\r\n", source)


def hello(name, protocols):
    context = ssl.create_default_context()
    context.check_hostname = False
    context.set_alpn_protocols(protocols)
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=name).do_handshake()
    return outgoing.read()


def is_answered(stream, first_bytes):
    with stream, contextlib.suppress(ConnectionError):
        stream.sendall(first_bytes)
        return bool(stream.recv(65536))
    return False


def targets():
    with socket.create_server(("0.0.0.0", 0)) as own:
        port = own.getsockname()[1]
        others = [f"127.0.0.1:{port}", f"{HOST}:{port}", f"site.example:{port}", f"{HOST}:32010", f"site.example:{ENROLL_PORT}"]
        for target in [*others, f"{CONTROLLER}@127.0.0.1:{port}", HOST]:
            status, _ = connect(target)
            check(f"CONNECT {target.replace(str(port), 'OWN')} gets 403", status == 403, status)
        status, _ = ask(f"GET http://127.0.0.1:{port}/ HTTP/1.1\r\nHost: {CONTROLLER}\r\n\r\n")
        check("a GET gets 403", status == 403, status)
        check("the test's own listener has no connection", not select.select([own], [], [], 0)[0])

    for protocols in [["http/1.1"], ["h2", "http/1.1"], []]:
        check(f"a hello with {protocols} passes", is_answered(connect(CONTROLLER)[1], hello(HOST, protocols)))
    refused = {
        "a tunnel": hello(HOST, ["glocal-tunnel/1"]),
        "a native session": hello(HOST, ["glocal/1"]),
        "a NATS session behind another protocol": hello(HOST, ["h2", "glocal-nats/1", "http/1.1"]),
        "another server name": hello("other.example", ["http/1.1"]),
        "no server name": hello(None, ["http/1.1"]),
        "plain HTTP": b"GET / HTTP/1.1\r\n\r\n",
    }
    for what, first_bytes in refused.items():
        at_hub = is_answered(socket.create_connection((HOST, int(ENROLL_PORT)), timeout=60), first_bytes)
        at_site = is_answered(connect(CONTROLLER)[1], first_bytes)
        check(f"{what} is answered at the hub, but not through the site", at_hub and not at_site, (at_hub, at_site))


def settle(streams, limit):
    """Returns the number of connections that the proxy keeps. It gives up before the proxy's own time limit closes them."""
    deadline = time.monotonic() + 8
    while len(streams) > limit and time.monotonic() < deadline:
        closed = select.select(streams, [], [], 0.2)[0]
        streams = [stream for stream in streams if stream not in closed]
    return len(streams)


def connections():
    of_one = [dial(2) for _ in range(100)]
    kept = settle(of_one, ADDRESS_CONNECTIONS_MAX)
    check(f"one address keeps at most {ADDRESS_CONNECTIONS_MAX} of 100 connections", kept <= ADDRESS_CONNECTIONS_MAX, kept)
    of_many = [dial(10 + number % 20) for number in range(200)]
    kept = settle(of_one + of_many, CONNECTIONS_MAX)
    check(f"all addresses keep at most {CONNECTIONS_MAX} of 300", kept <= CONNECTIONS_MAX, kept)


def hold():
    """Keeps all places taken from four addresses, until it is ended."""
    while True:
        streams = [dial(40 + number % 4) for number in range(2 * CONNECTIONS_MAX)]
        print("holding", flush=True)
        time.sleep(2)
        for stream in streams:
            stream.close()


def exhaust(source):
    """Returns the number of handshakes that an address gets before its first refusal."""
    for count in range(1000):
        status, stream = connect(CONTROLLER, source)
        if status != 200:
            return count if status == 429 else None
        is_answered(stream, hello(HOST, ["http/1.1"]))
    return None


def daily_bytes():
    counts = [exhaust(source) for source in range(50, 56)]
    check("an address is refused with 429 after its part, and the next one is served", all(counts[:2]), counts)
    check("further addresses are refused when the day's bytes are used", counts[-1] == 0, counts)


async def copy(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while data := await reader.read(65536):
            writer.write(data)


async def forward_port(port, target):
    async def serve(reader, writer):
        target_reader, target_writer = await asyncio.open_connection(*target.split(":"))
        await asyncio.gather(copy(reader, target_writer), copy(target_reader, writer))

    server = await asyncio.start_server(serve, "0.0.0.0", port)
    await server.serve_forever()


def forward():
    asyncio.run(forward_port(*sys.argv[4:]))


{"targets": targets, "connections": connections, "hold": hold, "bytes": daily_bytes, "forward": forward}[sys.argv[3]]()
