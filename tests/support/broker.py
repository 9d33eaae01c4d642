"""A broker that a script has planned: its process, its reports, its backups, and clients of it."""

import asyncio
import contextlib
import http.client
import json
import os
import pathlib
import re
import shutil
import signal
import tomllib

import nats

from support.api import Api
from support.commands import helper, remove, run
from support.device import Device
from support.directory import DIRECTORY, GLOCAL, files_of, process, tls_of
from support.links import Link
from support.links.packets import relay_udp
from support.polling import until
from support.verdicts import Violation, require

TENANT = "acme"
STORE_FILES = ("streams.redb", "streams.log", "streams.values")


async def ignore(_error):
    pass


class Broker:
    """`domain` names its store: `home`, a site, or None without one. `variables` are settings for each start."""

    def __init__(self, name, domain=None, variables=(), region="site"):
        self.name = f"{region}/{name}"
        self.node = f"{region}-{name}"
        self.domain = domain
        self.variables = variables
        self.config_file = DIRECTORY / "nodes" / self.node / "node.toml"
        self.config = tomllib.loads(self.config_file.read_text())
        self.state = self.config_file.with_name("state")
        self.url = f"tls://127.0.0.1:{self.config.get('nats_port')}"
        self.port = self.config.get("mqtt_port")
        self.is_in_cell = "stream_store" in self.config
        # The way to the database of its cell.
        self.proxy = None
        self.link = Link()
        # Address of the relay for each address in the plan.
        self.relays = {}

    async def start(self, *variables):
        await helper("start_node", self.node, *self.variables, *variables)
        await helper("await_node", self.node)

    async def stop(self):
        await helper("stop_node", self.node)

    def signal(self, number):
        os.kill(process(self.node), number)

    async def kill(self):
        self.signal(signal.SIGKILL)
        await helper("wait_for", 10, "not_alive", DIRECTORY / "run" / f"{self.node}.pid")

    async def command(self, *arguments):
        return await run(GLOCAL, *arguments, "--state-dir", self.state)

    async def status(self):
        return json.loads(await self.command("status", "--json"))

    async def get(self, path):
        """Returns the status code and the body of a page of the port for operations."""
        reader, writer = await asyncio.open_connection(*self.config["ops_listen"].split(":"))
        writer.write(f"GET {path} HTTP/1.0\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
        head, body = (await reader.read()).decode().split("\r\n\r\n", 1)
        writer.close()
        return int(head.split()[1]), body

    async def metrics(self, name):
        """Returns the series of a metric, by their labels."""
        _, body = await self.get("/metrics")
        return {
            labels: float(value)
            for labels, value in re.findall(rf"^glocal_{name}(\S*?) (\S+)$", body, re.MULTILINE)
            if labels[:1] in ("", "{")
        }

    async def is_on(self, name):
        return all((await self.metrics(name) or {"": 0}).values())

    async def count(self, metric, *labels):
        """Returns the sum of the series that have all these labels."""
        series = await self.metrics(metric)
        return sum(value for found, value in series.items() if all(label in found for label in labels))

    async def is_ready(self):
        """Returns true if it serves, and has all its bridges."""
        return await self.is_on("edge_up") and (await self.get("/readyz"))[0] == 200

    def dial_through_link(self):
        """Points the edges to the relays. Each apply writes the planned addresses again."""

        def relayed(found):
            port = int(found[2])
            if port not in self.relays and port not in self.relays.values():
                self.relays[port] = relay_udp(self.link, port)
            return f'{found[1]}127.0.0.1:{self.relays.get(port, port)}"'

        text = re.sub(r'(?m)^(addresses = \[")[^"]*:(\d+)"', relayed, self.config_file.read_text())
        self.config_file.write_text(text)

    async def is_cut_off(self):
        return not any((await self.metrics("edge_up")).values())

    async def back_up(self, by_export):
        """Saves the streams while the broker runs. Returns a function that restores them."""
        backup = DIRECTORY / f"{self.node}.backup"
        remove(backup)
        if by_export or self.is_in_cell:
            await self.command("stream", "export", TENANT, backup)
            return lambda store: store.command("stream", "import", TENANT, backup, "--replace", "--yes")
        backup.mkdir()
        async with self.frozen():
            copy_store(self.state, backup)

        async def restore(store):
            await store.kill()
            copy_store(backup, store.state)
            await store.start()

        return restore

    @contextlib.asynccontextmanager
    async def frozen(self):
        """The files of a frozen broker are like a snapshot of its disk."""
        threads = pathlib.Path("/proc", str(process(self.node)), "task")
        self.signal(signal.SIGSTOP)
        try:
            await until("all threads stand", lambda: all(") T " in path.read_text() for path in threads.glob("*/stat")))
            yield
        finally:
            self.signal(signal.SIGCONT)

    async def connect(self, tenant):
        """Returns a connection of nats-py with its default settings."""
        return await nats.connect(self.url, tls=tls_of(f"{tenant}/app"), error_cb=ignore)

    async def open(self, level, agent="acme/press"):
        return await Device.open(self.port, tls_of(agent), level)

    async def device(self, level, client_id="", agent="acme/press", **options):
        """Returns a client that the broker has accepted."""
        device = await (await self.open(level, agent)).connect(client_id, **options)
        require(device.connack.codes == (0,), f"{self.name} refuses {agent}: {device.connack}")
        return device

    @contextlib.asynccontextmanager
    async def nats(self, agent="acme/app", retries=-1):
        options = {"error_cb": ignore, "max_reconnect_attempts": retries, "reconnect_time_wait": 0.1}
        connection = await nats.connect(self.url, tls=tls_of(agent), **options)
        try:
            yield connection
        finally:
            await connection.close()

    @contextlib.asynccontextmanager
    async def api(self, agent="acme/app"):
        async with self.nats(agent) as connection:
            yield Api(connection, self.domain)

    def call(self, method, path, body=None, agent="acme/app"):
        """Makes a request of HTTP. It blocks, so it needs a thread."""
        api = http.client.HTTPSConnection("localhost", self.config["http_port"], context=tls_of(agent))
        with contextlib.closing(api):
            api.request(method, f"/v1/{path}", body)
            answer = api.getresponse()
            text = answer.read()
        require(answer.status < 300, f"{method} {path}: {text}")
        return text and json.loads(text)

    async def as_agent(self, agent, *arguments):
        """Runs a command as a client of this broker."""
        root, certificate, key = files_of(agent)
        server = f"127.0.0.1:{self.config['broker_port']}"
        return await run(GLOCAL, *arguments, "--server", server, "--root", root, "--cert", certificate, "--key", key)

    async def await_route(self, subject, agent="acme/app"):
        """Waits until `glocal trace` finds a receiver. A subscription reaches other brokers some time after its answer."""

        async def trace():
            with contextlib.suppress(Violation):
                return await self.as_agent(agent, "trace", subject)

        return await until(f"{self.name} has a route for {subject}", trace)

    async def sessions(self):
        rows = json.loads(await self.command("sessions", "--json", "--limit", "100"))["sessions"]
        return [{**row, **row["session"]} for row in rows]

    async def agents(self):
        """Returns the agents with a session, in memory or in the store."""
        report = json.loads(await self.command("sessions", "--json", "--limit", "100"))
        return [row["agent"] for row in report["sessions"] + report.get("stored", []) if row["agent"]]


def copy_store(source, target):
    for name in STORE_FILES:
        remove(target / name)
        if (source / name).is_dir():
            shutil.copytree(source / name, target / name)
        elif (source / name).exists():
            shutil.copy(source / name, target / name)


async def connect(brokers):
    """Returns a connection of nats-py that never gives up, and returns soon after a restart."""
    urls = [broker.url for broker in brokers]
    tls = tls_of(f"{TENANT}/app")
    return await nats.connect(urls, tls=tls, error_cb=ignore, max_reconnect_attempts=-1, reconnect_time_wait=0.1)
