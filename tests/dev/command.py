"""Checks the start and the stop of `glocal dev`, its directory, and its refusals."""

import asyncio
import contextlib
import json
import os
import signal
import socket
import sys
import time
import urllib.parse
import urllib.request

import nats
from dev.instance import Machine, port_of
from support.checks import check
from support.commands import REPO
from support.directory import GLOCAL
from support.polling import until
from support.verdicts import require, same


async def signals():
    """SIGINT, SIGTERM and SIGHUP leave no process and no file, even with a connected client"""
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        machine = Machine()
        async with machine.dev(stop=stop) as fabric:
            url = fabric["tenants"]["main"]["nats"]
            client = await nats.connect(url, connect_timeout=60, allow_reconnect=False, error_cb=ignore)
            await client.jetstream(timeout=60).add_stream(name="orders")
        await client.close()
        same((machine.files(), fabric["stderr"]), ([], ""), f"files and warnings after {stop.name}")


async def ignore(_):
    pass


async def early_signal():
    """a signal during the start leaves no file"""
    machine = Machine()
    async with machine.spawn(GLOCAL, "dev", "--port", "0") as process:
        await until("the directory exists", lambda: os.listdir(machine.path))
        process.terminate()
        same(await process.wait(), 0, "exit code")
    same(machine.files(), [], "files")


async def start_time():
    """the fabric is ready within a second, if bounds are checked"""
    began = time.monotonic()
    async with Machine().dev():
        seconds = time.monotonic() - began
    require(seconds < 1 or os.environ.get("CHECK_BOUNDS") == "0", f"it took {seconds:.2f} s")
    return f"ready after {seconds:.2f} s"


async def side_by_side():
    """twenty fabrics run side by side, each with its own streams"""
    machine = Machine()
    all_ready = asyncio.Barrier(20)

    async def run_one():
        async with machine.dev() as fabric:
            await all_ready.wait()
            async with await nats.connect(fabric["tenants"]["main"]["nats"], connect_timeout=60) as client:
                streams = client.jetstream(timeout=60)
                await streams.add_stream(name="orders")
                same((await streams.publish("orders", b"")).seq, 1, "sequence")
            await all_ready.wait()

    async with asyncio.TaskGroup() as group:
        for _ in range(all_ready.parties):
            group.create_task(run_one())
    same(machine.files(), [], "files")


async def closed_output():
    """it stops without a trace if nobody reads its line, and goes on if the reader leaves afterwards"""
    machine = Machine()
    reader, writer = os.pipe()
    os.close(reader)
    async with machine.spawn(GLOCAL, "dev", "--port", "0", stdout=writer) as process:
        os.close(writer)
        same((await process.wait(), machine.files()), (0, []), "exit code and files")

    reader, writer = os.pipe()
    async with machine.spawn(GLOCAL, "dev", "--port", "0", "--json", stdout=writer) as process:
        os.close(writer)
        with os.fdopen(reader) as output:
            fabric = json.loads(await asyncio.to_thread(output.readline))
        async with await nats.connect(fabric["tenants"]["main"]["nats"], connect_timeout=60) as client:
            await client.flush(60)
        process.terminate()
        same((await process.wait(), machine.files()), (0, []), "exit code and files")


async def taken_port():
    """a port that is taken is named with its flag, and no file is left"""
    machine = Machine()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        await machine.refuses(["--port", port, "--mqtt-port", 0], 1, f"127.0.0.1:{port}", "another --port")
        await machine.refuses(["--port", 0, "--mqtt-port", port], 1, f"127.0.0.1:{port}", "another --mqtt-port")
    same(machine.files(), [], "files")


async def wrong_arguments():
    """invalid or repeated tenants, and ports that cannot work, are usage errors"""
    machine = Machine()
    for name in ("a.b", "", "tn-shared", "x" * 64, 'a"b'):
        await machine.refuses(["--port", 0, f"--tenant={name}"], 2, "--tenant")
    await machine.refuses(["--port", 0, "--tenant", "a,b,a"], 2, "'a' is named twice")
    await machine.refuses(["--port", 65535, "--tenant", "a,b"], 2, "too few ports for 2 tenants")
    await machine.refuses(["--port", 5000, "--mqtt-port", 5001, "--tenant", "a,b"], 2, "port 5001 would serve both")
    same(machine.files(), [], "files")


async def real_fabric():
    """it refuses the directory of a real fabric or of anything else, and ignores that fabric's context and variables"""
    machine = Machine()
    await machine.run(GLOCAL, "init", "--dir", "hub", "--no-start")
    machine.environment |= {"GLOCAL_DIR": "hub", "GLOCAL_BROKER_PORT": "no number", "GLOCAL_CONTEXT": "missing"}

    def contents():
        return {name: (machine.path / name).stat().st_mtime_ns for name in machine.files()}

    before = contents()
    for directory in ("hub", "hub/fabric", "."):
        await machine.refuses(["--port", 0, "--dir", directory], 2, "has files that 'glocal dev' has not written")
    await machine.refuses(["--port", 0, "--dir", "hub/node.toml"], 1, "cannot use the directory")
    async with machine.dev():
        pass
    same(contents(), before, "files")
    (machine.path / "hub/dev-fabric").mkdir()
    await machine.refuses(["--port", 0, "--dir", "hub"], 2, "has files that 'glocal dev' has not written")


async def stored_count(fabric, tenant):
    """Stores one more message, and returns the number of messages."""
    async with await nats.connect(fabric["tenants"][tenant]["nats"], connect_timeout=60) as client:
        streams = client.jetstream(timeout=60)
        await streams.add_stream(name="orders")
        return (await streams.publish("orders", b"")).seq


async def kept_directory():
    """--dir keeps each tenant's streams through runs with the same tenants, with others, and at another address"""
    machine = Machine()
    runs = [
        (["--tenant", "acme"], {"acme": 1}),
        (["--tenant", "acme"], {"acme": 2}),
        (["--tenant", "beta", "--listen", "127.0.0.2"], {"beta": 1}),
        ([], {"acme": 3, "beta": 2}),
    ]
    for arguments, expected in runs:
        async with machine.dev("--dir", "my data", *arguments) as fabric:
            same({name: await stored_count(fabric, name) for name in fabric["tenants"]}, expected, f"after {arguments}")
            await machine.refuses(["--port", 0, "--dir", "my data"], 1, "another 'glocal dev' runs in")
        same(fabric["stderr"], "", "warnings")


async def old_directory():
    """a directory works after a kill, and after its certificates have expired"""
    machine = Machine()
    async with machine.spawn(GLOCAL, "dev", "--port", "0", "--json", "--dir", "data") as process:
        same(await stored_count(json.loads(await process.stdout.readline()), "main"), 1, "messages")
    # The faketime command forks, and would keep signals from the fabric.
    library = (await machine.run(REPO / "run/faketime.sh", "-m", "-f", "+0", "printenv", "LD_PRELOAD")).strip()
    later = ("env", f"LD_PRELOAD={library}", "FAKETIME=+900d", "FAKETIME_DONT_FAKE_MONOTONIC=1")
    async with machine.dev("--dir", "data", prefix=later) as fabric:
        same(await stored_count(fabric, "main"), 2, "messages")


def listening_addresses(fabric):
    """Returns the local addresses of the fabric's TCP ports, as the kernel writes them."""
    tenant = fabric["tenants"]["main"]
    ports = {port_of(url) for url in (tenant["nats"], tenant["mqtt"], *fabric["tls"].values())}
    ports.add(urllib.parse.urlsplit(fabric["dashboard"]).port)
    with open("/proc/net/tcp") as table:
        listeners = [row[1].split(":") for row in map(str.split, table) if row[3] == "0A"]
    found = [address for address, port in listeners if int(port, 16) in ports]
    same(len(found), len(ports), "listeners")
    return {socket.inet_ntoa(int(address, 16).to_bytes(4, sys.byteorder)) for address in found}


async def loopback():
    """all ports are on loopback, unless --listen says otherwise and warns"""
    async with Machine().dev() as fabric:
        same(listening_addresses(fabric), {"127.0.0.1"}, "addresses")
    async with Machine().dev("--listen", "0.0.0.0") as fabric:
        same(listening_addresses(fabric), {"0.0.0.0"}, "addresses")
        same(await stored_count(fabric, "main"), 1, "messages")
    require("warning: anyone who can reach 0.0.0.0" in fabric["stderr"], fabric["stderr"])


async def operators():
    """the dashboard opens, and 'status' and 'page' find the broker by its directory"""
    machine = Machine()
    async with machine.dev() as fabric:
        address = fabric["dashboard"].partition("#key=")[0]
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with contextlib.closing(direct.open(address)) as page:
            require(b"<html" in page.read(), "the dashboard is no web page")
        require(f"{address}#key=" in await machine.run(GLOCAL, "page", "--dir", fabric["dir"]), "another address")
        require("dev/broker" in await machine.run(GLOCAL, "status", "--dir", fabric["dir"]), "another broker")


async def client_commands():
    """client commands find each tenant through the fabric's directory, and the first one by default"""
    machine = Machine()
    async with machine.dev("--tenant", "beta", "--tenant", "acme") as fabric:
        command = ("env", f"GLOCAL_CONFIG_DIR={fabric['dir']}", GLOCAL)
        await machine.run(*command, "stream", "create", "first")
        await machine.run(*command, "stream", "create", "second", "--context", "acme")
        for tenant, stream in {"beta": "first", "acme": "second"}.items():
            async with await nats.connect(fabric["tenants"][tenant]["nats"], connect_timeout=60) as client:
                same([info.config.name for info in await client.jetstream(timeout=60).streams_info()], [stream], tenant)
    same(machine.files(), [], "files")


async def main():
    for function in (
        start_time,
        signals,
        early_signal,
        side_by_side,
        closed_output,
        taken_port,
        wrong_arguments,
        real_fabric,
        kept_directory,
        old_directory,
        loopback,
        operators,
        client_commands,
    ):
        await check(function)


asyncio.run(main())
