"""Four brokers with two paths between a and d. The one over b is the shorter."""

import asyncio
import contextlib
import json

import nats
from routes.options import OPTIONS
from support.broker import Broker, ignore
from support.commands import run, running, shell
from support.directory import DIRECTORY, GLOCAL, tls_of
from support.links import Link
from support.links.packets import relay_udp
from support.polling import PATIENCE_SECONDS, until

NAMES = "abcd"
# Each edge is named by its dialler and its accepter. The metrics keep a busy machine from changing the choice.
METRICS = {"ab": 0, "bd": 0, "ac": 20, "cd": 20}
PORT_SETTINGS = ("broker_port", "quic_port", "bridge_port", "nats_port")
ROUND_TRIP_SECONDS = 0.02


class Diamond(contextlib.AsyncExitStack):
    """A case may change `settings`, the further lines of the plan's table for each broker and edge."""

    def __init__(self):
        super().__init__()
        ports = iter(map(int, shell(f"free_ports {len(NAMES) * (len(PORT_SETTINGS) + 1)}").split()))
        self.ports = {name: {setting: next(ports) for setting in (*PORT_SETTINGS, "ops")} for name in NAMES}
        self.settings = {name: [] for name in NAMES} | {edge: [f"metric = {metric}"] for edge, metric in METRICS.items()}
        self.brokers, self.processes, self.links, self.addresses = {}, {}, {}, {}
        for edge in METRICS:
            self.new_link(edge)

    def new_link(self, edge):
        """Gives an edge another link, with another address."""
        link = self.links[edge] = Link(round_trip_seconds=ROUND_TRIP_SECONDS)
        self.callback(link.close)
        self.addresses[edge] = f"127.0.0.1:{relay_udp(link, self.ports[edge[1]]['bridge_port'])}"
        return link

    def plan(self):
        lines = ['fabric = "diamond"', 'operator = "operator"', "[[region]]", 'name = "site"']
        for name, ports in self.ports.items():
            lines += ["[[node]]", f'name = "site/{name}"', 'role = "region"', f'ops_listen = "127.0.0.1:{ports["ops"]}"']
            lines += [f"{setting} = {ports[setting]}" for setting in PORT_SETTINGS] + self.settings[name]
        for edge, address in self.addresses.items():
            lines += ["[[edge]]", f'name = "{edge}"', f'dial = "site/{edge[0]}"', f'accept = "site/{edge[1]}"']
            lines += [f'address = "{address}"', 'tenants = ["acme", "beta"]', *self.settings[edge]]
        for tenant in ("acme", "beta"):
            lines += ["[[tenant]]", f'id = "{tenant}"', 'regions = ["site"]']
            lines += ["[[agent]]", 'name = "app"', 'region = "site"', f'tenant = "{tenant}"']
        return "\n".join(lines) + "\n"

    async def apply(self):
        """Applies the plan, and returns what the command has printed."""
        plan = DIRECTORY / "fabric.toml"
        plan.write_text(self.plan())
        printed = await run(GLOCAL, "fabric", "apply", plan, "--out", DIRECTORY)
        for broker in self.brokers.values():
            await broker.command("reload")
        return printed

    async def start(self):
        printed = await self.apply()
        (DIRECTORY / "run").mkdir()
        self.brokers = {name: Broker(name) for name in NAMES}
        for name in reversed(NAMES):
            await self.spawn(name)
        for name, broker in self.brokers.items():
            await until(f"{name} has its bridges", broker.is_ready)
        return printed

    async def spawn(self, name):
        ready = DIRECTORY / "run" / f"{name}.ready.json"
        ready.unlink(missing_ok=True)
        binary = dict(OPTIONS.binary).get(name, GLOCAL)
        command = (binary, "run", "-c", self.brokers[name].config_file, "-D", f"ready_file={ready}")
        with (DIRECTORY / "run" / f"{name}.log").open("a") as log:
            started = running(*command, stdout=log, stderr=log, start_new_session=True)
            self.processes[name] = await self.enter_async_context(started)
        await until(f"{name} has started", ready.exists)

    async def stop(self, name):
        self.processes[name].terminate()
        await self.processes[name].wait()

    async def report(self, name, command):
        return json.loads(await self.brokers[name].command(command, "--json"))

    async def route(self, start="a", target="d"):
        """Returns the first edge of acme's route."""
        tenants = (await self.report(start, "routes"))["tenants"]
        routes = next(tenant["brokers"] for tenant in tenants if tenant["tenant"] == "acme")
        return next(route["edge"] for route in routes if route["broker"] == f"site/{target}")

    async def await_route(self, edge, start="a", target="d"):
        async def is_taken():
            await asyncio.sleep(0.3)
            return await self.route(start, target) == edge

        await until(f"the route from {start} to {target} takes {edge}", is_taken, 2 * PATIENCE_SECONDS)

    async def await_problem(self, name, reason):
        async def find():
            await asyncio.sleep(0.3)
            problems = (await self.report(name, "status"))["problems"]
            return next((problem for problem in problems if problem["reason"] == reason), None)

        return await until(f"{name} reports {reason}", find, 2 * PATIENCE_SECONDS)

    async def connect(self, name, tenant):
        tls = tls_of(f"{tenant}/app")
        connection = await nats.connect(self.brokers[name].url, tls=tls, error_cb=ignore, connect_timeout=PATIENCE_SECONDS)
        self.push_async_callback(connection.close)
        return connection


class Traffic:
    """Numbered messages from one end of the diamond to the other."""

    def __init__(self, class_name, per_second, size=100):
        self.headers = {"Glocal-Class": class_name}
        self.pause_seconds = 1 / per_second
        self.size = size
        self.sent = 0
        self.received = []
        self.task = None

    async def start(self, diamond, tenant="acme", ends="ad"):
        publisher, subscriber = [await diamond.connect(name, tenant) for name in ends]
        subject = f"traffic.{id(self)}"
        probes = []

        async def take(message):
            (self.received if message.data else probes).append(int(message.data or 0))

        async def is_heard():
            await publisher.publish(subject)
            return probes

        await subscriber.subscribe(subject, cb=take)
        await until("a message crosses", is_heard)
        self.task = asyncio.create_task(self.publish(publisher, subject))
        diamond.callback(self.task.cancel)
        return self

    async def publish(self, publisher, subject):
        while True:
            await publisher.publish(subject, (b"%d" % self.sent).ljust(self.size), headers=self.headers)
            self.sent += 1
            await asyncio.sleep(self.pause_seconds)

    async def finish(self):
        """Returns true if all messages have arrived, once and in order."""
        self.task.cancel()
        await until("all messages have arrived", lambda: len(self.received) >= self.sent)
        return self.received == list(range(len(self.received)))
