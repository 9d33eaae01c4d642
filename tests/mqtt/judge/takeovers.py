"""Stored sessions in a cell, through takeovers. run/tests/cell_test.sh --mqtt prepares the mesh."""

import asyncio
import contextlib
import os
import sys

from paho_client import Client, Options
from support.broker import Broker
from support.cell import Cell
from support.directory import files_of
from support.links import Link
from support.links.tcp import Connection, relay_tcp
from support.polling import until
from support.verdicts import Violation, require

BATCH = 100


async def start_balancer(link: Link, cell: list[Broker]) -> int:
    """Returns a port of TCP that leads to the active broker."""

    class ToActiveBroker(Connection):
        async def open(self, _target_port: int) -> None:
            for broker in cell:
                with contextlib.suppress(OSError, ValueError):
                    if await broker.is_on("cell_active"):
                        return await super().open(broker.config["mqtt_port"])
            raise ConnectionRefusedError("no broker is active")

    return await relay_tcp(link, target_port=0, kind=ToActiveBroker)


async def connect(client_id: str, port: int) -> Client:
    client = Client(Options(client_id, is_persistent=True, reconnects=True), files_of("quiet/app"))
    await client.connect(port)
    return client


async def kill(active: Broker) -> None:
    await active.kill()
    await active.start()


async def hand_over(active: Broker) -> None:
    await active.command("stream", "handover")


async def stop(active: Broker) -> None:
    await active.stop()
    await active.start()


async def main() -> None:
    mesh = Cell()
    await mesh.start()
    await mesh.settle()
    port = await start_balancer(Link(), mesh.hubs)
    present, absent, office = [await connect(name, port) for name in ("present", "absent", "office")]
    for device in (present, absent):
        await device.subscribe("orders/press", qos=2)
    await absent.leave()

    orders: list[bytes] = []
    for fault in (kill, hand_over, stop, kill):
        active, _ = await mesh.settle()
        batch = [b"%d" % number for number in range(len(orders), len(orders) + BATCH)]
        orders += batch
        packet_ids = [office.send("orders/press", order, 2) for order in batch]
        await office.answer(packet_ids[BATCH // 4])
        await fault(active)
        for packet_id in packet_ids:
            require(await office.answer(packet_id) == 0, "an order is refused")
        print(f"{fault.__name__}: {len(orders)} orders are acknowledged", flush=True)

    # The last answers can come before the kill, and then no broker is active yet.
    await mesh.settle()
    for device in (present, await connect("absent", port)):
        await until("a device has the last order", lambda device=device: orders[-1] in device.payloads())
        require(device.payloads() == orders, f"orders are lost, repeated or in another order: {device.payloads()}")
    await asyncio.gather(*(broker.stop() for broker in mesh.brokers))


try:
    asyncio.new_event_loop().run_until_complete(main())
except Violation as violation:
    print(f"violation: {violation}")
    status = 1
else:
    status = 0
# The threads of paho and the tasks of the proxy would only add noise.
sys.stdout.flush()
os._exit(status)
