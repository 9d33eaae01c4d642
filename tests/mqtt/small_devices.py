"""Devices as they are: small libraries of TLS, slow handshakes, and MQTT 3.1. The folder `small` has the programs."""

import asyncio
import base64
import contextlib
import pathlib
import re

from programs import options_of
from support import packets
from support.commands import run
from support.device import Device
from support.directory import DIRECTORY, files_of, tls_of
from support.links import Link
from support.links.tcp import Connection, relay_tcp
from support.packets import CONNACK, Message, packet, sized
from support.polling import until
from support.verdicts import Violation, require, same

SOURCES = pathlib.Path(__file__).with_name("small")
BUILT = DIRECTORY / "small"
LIBRARIES = {"bearssl": ["bearssl"], "mbedtls": ["mbedtls", "mbedx509", "mbedcrypto"], "wolfssl": ["wolfssl"]}
# Some values need several records, and most share one.
SIZES = [20_000 if number % 25 == 0 else 100 + number for number in range(100)]
APPLICATION_DATA = 23
# Longer than the time of a handshake on the other ports.
PAUSE_SECONDS = 12


@contextlib.asynccontextmanager
async def relay(broker, pause_seconds=0):
    """Yields a port, and the kind and size of each record of the broker. The broker's first record waits for `pause_seconds`."""
    records = []

    class RecordingConnection(Connection):
        async def answers(self):
            await asyncio.sleep(pause_seconds)
            with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                while True:
                    header = await self.from_target.readexactly(5)
                    record = header + await self.from_target.readexactly(int.from_bytes(header[3:]))
                    records.append((record[0], len(record)))
                    yield record

    with contextlib.closing(Link()) as link:
        yield await relay_tcp(link, broker.port, kind=RecordingConnection), records


async def build():
    """Builds the programs. Returns the root, the leaf without its CA, and the key as files in DER."""
    BUILT.mkdir(exist_ok=True)
    for name, libraries in LIBRARIES.items():
        await run(
            "cc", "-o", BUILT / name, SOURCES / "device.c", SOURCES / f"{name}.c", *(f"-l{one}" for one in libraries)
        )
    files = [BUILT / f"{name}.der" for name in ("root", "leaf", "key")]
    for der, pem in zip(files, files_of("acme/press"), strict=True):
        first_block = re.search(r"-----\n([^-]+)-----END", pathlib.Path(pem).read_text())[1]
        der.write_bytes(base64.b64decode(first_block))
    return files


async def small_libraries(fabric):
    """BearSSL, mbedTLS and wolfSSL send only their own certificate, publish, and get 100 retained values in small records"""
    hub, plant = fabric.brokers
    files = await build()
    owner = await hub.device(5)
    for number, size in enumerate(SIZES):
        await owner.publish(Message(f"small/state/{number}", bytes(size), 1, retain=True))
    await owner.subscribe("small/reading", 1)
    await plant.await_route("small.reading")

    async def serves(broker, library, record_bytes):
        async with relay(broker) as (port, records):
            printed = await run(
                BUILT / library, port, *files, record_bytes, "small/reading", "small/state/#", len(SIZES)
            )
        same(sorted(map(int, printed.split())), sorted(SIZES), f"the values that {library} gets")
        same((await owner.next()).payload, b"42", f"the reading of {library}")
        require(max(size for _, size in records) <= 4096, f"{library} gets a record above 4 KiB")
        # In TLS 1.3, the handshake looks like data.
        data = [size for kind, size in records if kind == APPLICATION_DATA][1 if library == "wolfssl" else 0 :]
        require(max(data) <= record_bytes, f"{library} asks for {record_bytes} bytes, and gets {max(data)}")

    async def refuses(broker, library, advice):
        with contextlib.suppress(Violation):
            await run(BUILT / library, broker.port, *files, 4096, "small/reading", "small/none", 0)
            raise AssertionError(f"{broker.name} takes {library}")

        async def has_advice():
            return advice in (DIRECTORY / "run" / f"{broker.node}.log").read_text()

        await until(f"the log of {broker.name} says '{advice}'", has_advice)

    await refuses(hub, "bearssl", "mqtt_tls12 allows TLS 1.2")
    await refuses(plant, "bearssl", "mqtt_tls12_without_ems allows")
    for record_bytes in (4096, 512):
        await serves(hub, "wolfssl", record_bytes)
        await serves(plant, "mbedtls", record_bytes)
    await plant.stop()
    # A device that asks for small records gets them, whatever the port's size is.
    await plant.start("GLOCAL_MQTT_TLS12_WITHOUT_EMS=true", "GLOCAL_MQTT_RECORD_BYTES=16KiB")
    await fabric.settle()
    await plant.await_route("small.reading")
    for record_bytes in (4096, 512):
        await serves(plant, "bearssl", record_bytes)
    async with relay(plant) as (port, records):
        reader = await (await Device.open(port, tls_of("acme/press"), 4)).connect()
        await reader.subscribe("small/state/0", 1)
        await reader.next()
        await reader.leave()
    require(16000 < max(size for _, size in records) <= 16384, f"records with mqtt_record_bytes: {records}")
    await owner.leave()


async def slow_handshake(fabric):
    """a device may pause for 12 s in its handshake, or before its CONNECT"""

    async def pauses(in_handshake, before_connect):
        async with relay(fabric.hub, in_handshake) as (port, _):
            device = await Device.open(port, tls_of("acme/press"), 4)
            await asyncio.sleep(before_connect)
            same((await device.connect()).connack.codes, (0,), "the answer to a slow device")
            await device.leave()

    await asyncio.gather(pauses(PAUSE_SECONDS, 0), pauses(0, PAUSE_SECONDS))


async def mqtt_3_1(fabric):
    """clients of MQTT 3.1 publish with each QoS, and return to their sessions"""
    options = [*options_of(fabric.hub), "-V", "31"]
    subscribe = ["mosquitto_sub", *options, "-i", "old", "-c", "-q", 2, "-t", "v31/#"]
    await run(*subscribe, "-E")
    for qos in range(3):
        await run("mosquitto_pub", *options, "-t", "v31/a", "-m", qos, "-q", qos)
    same((await run(*subscribe, "-C", 2)).split(), ["1", "2"], "the messages that have waited")

    device = await fabric.hub.open(4)
    device.send(packet(packets.CONNECT, sized("MQIsdp") + b"\x03\0\0\0" + sized("old")))
    connack = await device.answer(CONNACK)
    same((connack.codes, connack.has_session), ((0,), False), "the code and the reserved flag")
    await device.leave()


ALL = [slow_handshake, mqtt_3_1]
