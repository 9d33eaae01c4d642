"""Brokers with one slow edge. The tenant `acme` is measured, and the tenant `flood` competes with it.

Each broker has a region of its own name. Data flows from `a` to `b`.
"""

import asyncio
import contextlib
import re
import time
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any

import nats
from nats.aio.client import Client
from support.broker import Broker
from support.commands import run, running, shell
from support.directory import DIRECTORY, GLOCAL, files_of, tls_of
from support.links import Link
from support.links.packets import REFLECTED_HOST, reflect_ip, relay_udp
from support.polling import until

Edge = tuple[str, str]

GLOBALS = ("relay", "g1", "g2")
ROUND_TRIP_SECONDS = 0.04
# The link's queue holds this time of its rate, and at least a few packets.
QUEUE_SECONDS, QUEUE_BYTES_MIN = 1 / 3, 8000
PORT_SETTINGS = ("broker_port", "quic_port", "bridge_port", "nats_port", "mqtt_port")


@dataclass
class Layout:
    bits_per_second: int
    # Each edge is written in the direction of the data.
    edges: tuple[Edge, ...] = (("a", "relay"), ("relay", "b"))
    slow_edge: Edge = ("relay", "b")
    # With "rate", the brokers shape the edge. With "link", only the link is slow, and no broker knows its rate.
    method: str = "rate"
    # True if `rate` slows only the direction of the data.
    is_one_way: bool = False
    # The weight of `acme` is 1.
    flood_weight: int = 1
    home: str | None = None
    # These edges carry only `flood`.
    foreign_edges: tuple[Edge, ...] = ()
    # Each site is named as its broker.
    sites: tuple[str, ...] = ()
    # True if the process has a network namespace of its own. The link then carries IP packets, and not only UDP.
    has_namespace: bool = False

    @property
    def names(self) -> list[str]:
        return sorted({name for edge in self.edges for name in edge})


def dialler_first(edge: Edge) -> Edge:
    near, far = edge
    return (near, far) if far in GLOBALS else (far, near)


def plan_of(layout: Layout) -> str:
    count = len(layout.names) * (len(PORT_SETTINGS) + 1)
    ports = iter(range(20000, 20000 + count) if layout.has_namespace else shell(f"free_ports {count}").split())
    lines = ['fabric = "slow"', 'operator = "operator"']
    for name in layout.names:
        role = "global" if name in GLOBALS else "region"
        lines += ["[[region]]", f'name = "{name}"', "[[node]]", f'name = "{name}/broker"', f'role = "{role}"']
        lines += [f"{setting} = {next(ports)}" for setting in PORT_SETTINGS]
        lines += [f'ops_listen = "127.0.0.1:{next(ports)}"']
        if layout.has_namespace:
            lines += ['listen = "0.0.0.0"', f'hosts = ["127.0.0.1", "{REFLECTED_HOST}"]']
    for edge in layout.edges:
        dial, accept = dialler_first(edge)
        lines += ["[[edge]]", f'name = "{"-".join(edge)}"']
        lines += ['tenants = ["flood"]' if edge in layout.foreign_edges else 'tenants = ["*"]']
        lines += [f'dial = "{dial}/broker"', f'accept = "{accept}/broker"']
    for tenant, weight in (("flood", layout.flood_weight), ("acme", 1)):
        lines += ["[[agent]]", 'name = "app"', 'region = "a"', f'tenant = "{tenant}"']
        lines += ["[[tenant]]", f'id = "{tenant}"', f"regions = {layout.names}", f"weight = {weight}"]
    if layout.home:
        lines += [f'home = "{layout.home}/broker"']
    for site in layout.sites:
        lines += ["[[tenant.site]]", f'name = "{site}"', f'broker = "{site}/broker"']
    return "\n".join(lines) + "\n"


async def end_command(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        process.kill()
    # With much unread output, `wait` would never return.
    await process.communicate()


class Chain(contextlib.AsyncExitStack):
    """Leaving its context ends all brokers, commands and background tasks."""

    def __init__(self, layout: Layout) -> None:
        super().__init__()
        self.layout = layout
        self.link = Link(round_trip_seconds=ROUND_TRIP_SECONDS)
        self.callback(self.link.close)
        self.brokers: dict[str, Broker] = {}
        self.processes: dict[str, asyncio.subprocess.Process] = {}
        # Errors that the NATS connections of `acme` have got.
        self.errors: list[str] = []

    async def start(self) -> None:
        plan = DIRECTORY / "fabric.toml"
        plan.write_text(plan_of(self.layout))
        await run(GLOCAL, "fabric", "apply", plan, "--out", DIRECTORY)
        (DIRECTORY / "run").mkdir()
        self.brokers = {name: Broker("broker", region=name) for name in self.layout.names}
        self.configure_rate()
        await self.start_brokers({edge: self.open_path(edge) for edge in self.layout.edges})

    def open_path(self, edge: Edge) -> str:
        """Returns the address for the dialler of an edge. That of the slow edge leads over the link."""
        _, accept = dialler_first(edge)
        port = self.brokers[accept].config["bridge_port"]
        if edge != self.layout.slow_edge:
            return f"127.0.0.1:{port}"
        if not self.layout.has_namespace:
            return f"127.0.0.1:{relay_udp(self.link, port)}"
        reflect_ip(self.link, port)
        return f"{REFLECTED_HOST}:{port}"

    async def start_brokers(self, addresses: dict[Edge, str]) -> None:
        for edge, address in addresses.items():
            dial, _ = dialler_first(edge)
            self.configure(dial, edge, "addresses", f'["{address}"]')
        # Brokers that accept start first, so that no dialler backs off.
        for name in reversed(self.brokers):
            await self.start_broker(name)
        await self.settle()

    async def start_broker(self, name: str) -> None:
        ready = DIRECTORY / "run" / f"{name}.ready.json"
        ready.unlink(missing_ok=True)
        await self.spawn(name, GLOCAL, "run", "-c", self.brokers[name].config_file, "-D", f"ready_file={ready}")
        await until(f"{name} has started", ready.exists)

    async def stop_broker(self, name: str) -> float:
        """Sends SIGTERM. Returns the seconds until the broker has ended."""
        began = time.monotonic()
        self.processes[name].terminate()
        await self.processes[name].wait()
        return time.monotonic() - began

    async def settle(self) -> None:
        for broker in self.brokers.values():
            await until(f"{broker.name} has its bridges", broker.is_ready)

    async def spawn(self, name: str, *command: object) -> None:
        stem = DIRECTORY / "run" / self.brokers[name].node
        with stem.with_suffix(".log").open("a") as log:
            # As in `start_node`, a broker has its own session. Linux shares the processor between sessions.
            started = running(*command, stdout=log, stderr=log, start_new_session=True)
            self.processes[name] = await self.enter_async_context(started)
        stem.with_suffix(".pid").write_text(str(self.processes[name].pid))

    def configure(self, name: str, edge: Edge, setting: str, value: object) -> None:
        file = self.brokers[name].config_file
        head = f'[[edges]]\nname = "{"-".join(edge)}"\n'
        before, after = file.read_text().split(head)
        table, separator, later_tables = after.partition("[[edges]]")
        table = re.sub(rf"(?m)^{setting} = .*\n", "", table)
        file.write_text(f"{before}{head}{setting} = {value}\n{table}{separator}{later_tables}")

    def configure_rate(self) -> None:
        rate = self.layout.bits_per_second
        if self.layout.method == "link":
            self.link.bits_per_second = rate
            self.link.queue_seconds = max(QUEUE_SECONDS, 8 * QUEUE_BYTES_MIN / rate)
            return
        near, far = self.layout.slow_edge
        self.configure(near, (near, far), "rate", rate)
        if not self.layout.is_one_way:
            self.configure(far, (near, far), "rate", rate)

    async def change_rate(self, bits_per_second: int) -> None:
        self.layout.bits_per_second = bits_per_second
        self.configure_rate()
        if self.layout.method == "rate":
            for name in self.layout.slow_edge:
                await self.brokers[name].command("reload")

    def in_background(self, work: Coroutine[Any, Any, object]) -> None:
        self.callback(asyncio.create_task(work).cancel)

    async def connect(self, name: str, tenant: str = "acme", **options: Any) -> Client:
        async def on_error(error: Exception) -> None:
            if tenant == "acme":
                self.errors.append(str(error))

        options.update(tls=tls_of(f"{tenant}/app@a"), error_cb=on_error, allow_reconnect=False, connect_timeout=60)
        return await nats.connect(self.brokers[name].url, **options)

    async def command(self, name: str, *arguments: object) -> asyncio.subprocess.Process:
        """Starts a command of `acme` at a broker, with pipes for its output and its errors."""
        root, certificate, key = files_of("acme/app@a")
        server = f"127.0.0.1:{self.brokers[name].config['broker_port']}"
        command = (GLOCAL, *arguments, "--server", server, "--root", root, "--cert", certificate, "--key", key)
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*map(str, command), stdout=pipe, stderr=pipe)
        self.push_async_callback(end_command, process)
        return process

    async def total(self, metric: str, *labels: str) -> float:
        """Returns the sum of a metric over all brokers."""
        return sum([await broker.count(metric, *labels) for broker in self.brokers.values()])

    async def retransmitted_bytes(self) -> float:
        return await self.total("retransmitted_bytes_total", 'tenant="acme"')

    async def stop_origin(self) -> int:
        """Stops the broker `a`, which completes its usage record. Returns the bytes that it sent for `acme`."""
        await self.stop_broker("a")
        record = (self.brokers["a"].state / "usage" / "current").read_text()
        return int(re.findall(r"(?m)^acme .* a-\w+=(\d+)", record)[-1])

    async def interruptions(self) -> float:
        """Returns how often an end of an edge has found its peer silent, or has connected again."""
        reconnects = await self.total("edge_ups_total") - 2 * len(self.layout.edges)
        return reconnects + await self.total("edge_silences_total")

    async def save_metrics(self) -> None:
        """Writes the metrics of each broker beside its log."""
        for broker in self.brokers.values():
            _, metrics = await broker.get("/metrics")
            (DIRECTORY / "run" / f"{broker.node}.metrics").write_text(metrics)
