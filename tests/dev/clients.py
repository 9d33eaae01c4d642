"""Checks unmodified clients at the ports of `glocal dev`, and runs the examples of docs/develop/testing.md."""

import asyncio
import importlib.metadata
import pathlib
import re
import ssl
import sys
import urllib.request

import nats
from dev.instance import Machine, port_of
from support.checks import check
from support.device import Device
from support.directory import GLOCAL
from support.packets import Message
from support.verdicts import require, same

REPOSITORY = pathlib.Path(__file__).parents[2]
NODE_MODULES = REPOSITORY / "tests/clients/javascript/node_modules"
TRACE = {
    "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    "tracestate": "a=1,b=2",
    "baggage": "user=anna%20b;x=1",
}


def code_blocks(markdown, languages):
    return re.findall(rf"^```(?:{languages})\n(.*?)^```", markdown, re.MULTILINE | re.DOTALL)


def with_address(example, url):
    """Replaces the address of NATS's public server, which a test must never dial."""
    changed = re.sub(r"(\w+://)?demo\.nats\.io:\d+", url, example)
    require(changed != example and "nats.io:" not in changed, f"the example has another address: {example}")
    return changed


async def connect(fabric, tenant="main"):
    return await nats.connect(fabric["tenants"][tenant]["nats"], connect_timeout=60)


async def device(fabric, level, client_id="", **options):
    opened = await Device.open(port_of(fabric["tenants"]["main"]["mqtt"]), None, level)
    await opened.connect(client_id, **options)
    same(opened.connack.codes, (0,), "CONNACK")
    return opened


async def page_examples():
    """the pytest fixture and the Node.js test of the manual pass, and leave no file"""
    machine, temporary = Machine(), Machine()
    for block in code_blocks((REPOSITORY / "docs/develop/testing.md").read_text(), "python|javascript"):
        # The first line is a comment with the name of the file.
        (machine.path / block.split()[1]).write_text(block)
    (machine.path / "node_modules").symlink_to(NODE_MODULES)
    (machine.path / "glocal").symlink_to(pathlib.Path(GLOCAL).absolute())
    machine.environment |= {"PATH": f"{machine.path}:{machine.environment['PATH']}", "TMPDIR": str(temporary.path)}
    printed = await machine.run(sys.executable, "-m", "pytest")
    require("3 passed" in printed, printed)
    printed = await machine.run("node", "--test", "orders.test.mjs")
    require("pass 1" in printed, printed)
    same(temporary.files(), [], "files")


async def first_examples():
    """the first examples of nats-py, nats.js and mosquitto_pub work with only the address changed"""
    machine = Machine()
    (machine.path / "node_modules").symlink_to(NODE_MODULES)
    python = code_blocks(importlib.metadata.distribution("nats-py").read_text("METADATA"), "python")[0]
    package = NODE_MODULES / "@nats-io/nats-core"
    readme = (package / "README.md").read_text().partition("### Publish and Subscribe")[2]
    # The README is written for Deno, and tells users of Node.js to import their own transport.
    javascript = code_blocks(readme, "typescript")[0].replace("transport-deno", "transport-node")
    async with machine.dev() as fabric:
        urls = fabric["tenants"]["main"]
        printed = await machine.run(sys.executable, "-c", with_address(python, urls["nats"]))
        # The example's request may time out on a busy machine.
        require("'foo ': World" in printed and "'bar ': First" in printed and "!!!" not in printed, printed)
        printed = await machine.run("node", "--input-type=module", "-e", with_address(javascript, urls["nats"]))
        require("[1]: world\n[2]: again\n" in printed, printed)

        async with await connect(fabric) as client:
            readings = await client.subscribe("sensors.>")
            await client.flush(60)
            publish = ["mosquitto_pub", "-p", port_of(urls["mqtt"]), "-t", "sensors/temperature", "-m", "32"]
            for more in ([], ["-q", "1", "-V", "31"], ["-q", "2", "-V", "5"], ["-u", "any", "-P", "thing"]):
                await machine.run(*publish, *more)
                same((await readings.next_msg(60)).data, b"32", f"payload with {more}")


async def stored_data():
    """buckets, retained messages and persistent MQTT sessions work, and outlast a restart with --dir"""
    machine = Machine()
    large = bytes(range(256)) * 8192
    async with machine.dev("--dir", "data") as fabric, await connect(fabric) as client:
        streams = client.jetstream(timeout=60)
        await (await streams.create_key_value(bucket="settings")).put("colour", b"blue")
        await (await streams.create_object_store("files")).put("large", large)
        sleeper = await device(fabric, 4, "press-7", clean=False)
        same(await sleeper.subscribe("orders/#", 1), 1, "QoS")
        await sleeper.leave()
        sender = await device(fabric, 5)
        same(await sender.publish(Message("orders/press-7", b"stop", qos=1)), 0, "PUBACK")
        await sender.publish(Message("state/press-7", b"on", qos=1, retain=True))
        await sender.leave()
    async with machine.dev("--dir", "data") as fabric, await connect(fabric) as client:
        streams = client.jetstream(timeout=60)
        same((await (await streams.key_value("settings")).get("colour")).value, b"blue", "value")
        require((await (await streams.object_store("files")).get("large")).data == large, "the object has changed")
        sleeper = await device(fabric, 4, "press-7", clean=False)
        same((sleeper.connack.has_session, (await sleeper.next()).payload), (True, b"stop"), "session and message")
        await sleeper.subscribe("state/#")
        same((await sleeper.next()).payload, b"on", "retained message")
        await sleeper.leave()


async def many_devices():
    """a hundred MQTT clients connect at once, and a client that vanishes leaves its will"""
    async with Machine().dev() as fabric:
        watcher, *others = await asyncio.gather(*(device(fabric, 4) for _ in range(100)))
        await watcher.subscribe("gone")
        (await device(fabric, 4, will=Message("gone", b"press-7"))).abort()
        same((await watcher.next()).payload, b"press-7", "will")
        await asyncio.gather(*(each.leave() for each in (watcher, *others)))


def tls_of(files, has_certificate=True):
    tls = ssl.create_default_context(cafile=files["root"])
    if has_certificate:
        tls.load_cert_chain(files["cert"], files["key"])
    return tls


def http_publish(fabric, tls, headers):
    request = urllib.request.Request(f"{fabric['tls']['http']}/v1/send/orders", b"x", headers)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    direct.open(request).close()


async def trace_headers():
    """OpenTelemetry's headers pass between NATS, MQTT 5 and HTTP, and through a stream"""
    async with Machine().dev() as fabric, await connect(fabric) as client:
        streams = client.jetstream(timeout=60)
        await streams.add_stream(name="jobs")
        await streams.publish("jobs", b"", headers=TRACE)
        same((await streams.get_msg("jobs", 1)).headers, TRACE, "stored headers")

        sensor = await device(fabric, 5)
        await sensor.subscribe("commands")
        await client.publish("commands", b"", headers=TRACE)
        same(dict((await sensor.next()).properties["user"]), TRACE, "user properties")

        orders = await client.subscribe("orders")
        await client.flush(60)
        await sensor.subscribe("orders")
        await sensor.publish(Message("orders", properties={"user": list(TRACE.items())}))
        same(dict((await sensor.next()).properties["user"]), TRACE, "user properties from MQTT")
        same((await orders.next_msg(60)).headers, TRACE | {"baggage": "user=anna%2520b;x=1"}, "headers from MQTT")
        await sensor.leave()

        headers = {"Glocal-Header": f"traceparent: {TRACE['traceparent']}", "tracestate": "own=1"}
        await asyncio.to_thread(http_publish, fabric, tls_of(fabric["tenants"]["main"]), headers)
        same((await orders.next_msg(60)).headers, {"traceparent": TRACE["traceparent"]}, "headers from HTTP")


async def certificates():
    """the broker's own ports admit a tenant's files, and no client without a certificate"""
    machine = Machine()
    async with machine.dev("--tenant", "acme,beta") as fabric:
        files, urls = fabric["tenants"]["beta"], fabric["tls"]
        whoami = [GLOCAL, "whoami", "--server", urls["native"], "--root", files["root"]]
        identity = ["--cert", files["cert"], "--key", files["key"]]
        require("beta" in await machine.run(*whoami, *identity), "another tenant")
        require("certificate" in await machine.run(*whoami, status=1), "another reason")

        tls = tls_of(files)
        await (await (await Device.open(port_of(urls["mqtt"]), tls, 4)).connect()).leave()
        anonymous = tls_of(files, has_certificate=False)

        async def over_mqtt():
            await (await Device.open(port_of(urls["mqtt"]), anonymous, 4)).connect()

        async def over_nats():
            reader, writer = await asyncio.open_connection("127.0.0.1", port_of(urls["nats"]))
            await reader.readline()
            await writer.start_tls(anonymous, server_hostname="127.0.0.1")
            writer.write(b'CONNECT {"verbose":false}\r\nPING\r\n')
            require(await reader.readline() == b"PONG\r\n", "refused")

        for attempt in (over_mqtt(), over_nats(), asyncio.to_thread(http_publish, fabric, anonymous, {})):
            (result,) = await asyncio.gather(attempt, return_exceptions=True)
            require(isinstance(result, OSError | AssertionError), f"{attempt.__name__}: {result!r}")


async def wrong_protocol():
    """a client with TLS at the MQTT port is refused with a warning, and a health check causes none"""
    async with Machine().dev() as fabric:
        files = fabric["tenants"]["main"]
        _, writer = await asyncio.open_connection("127.0.0.1", port_of(files["mqtt"]))
        writer.close()
        (result,) = await asyncio.gather(Device.open(port_of(files["mqtt"]), tls_of(files), 4), return_exceptions=True)
        require(isinstance(result, OSError), repr(result))
        await (await device(fabric, 4)).leave()
    (warning,) = fabric["stderr"].splitlines()
    require("speaks TLS, but this port is for mqtt://" in warning, warning)


async def main():
    for function in (
        page_examples,
        first_examples,
        stored_data,
        many_devices,
        trace_headers,
        certificates,
        wrong_protocol,
    ):
        await check(function)


asyncio.run(main())
