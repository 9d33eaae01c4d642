"""The two brokers that run/tests/mqtt_test.sh has planned, and Mosquitto. It builds on tests/cell and tests/sites."""

import asyncio
import contextlib
import getpass
import http.client
import json
import os
import ssl

import nats
from api import Api
from device import Device
from mesh import DIRECTORY, GLOCAL, Violation, helper, ignore, require, run, until
from stores import Store

IS_STORED = os.environ.get("IS_STORED") == "true"


def files_of(agent):
    """Returns the root, the certificate and the key of `<tenant>/<name>`."""
    stem = DIRECTORY / "agents" / f"{agent}@site"
    return str(stem.with_name("root.pem")), f"{stem}.pem", f"{stem}.key"


def tls_of(agent):
    root, certificate, key = files_of(agent)
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    return tls


class Broker(Store):
    def __init__(self, name, domain):
        super().__init__(name, domain)
        self.port = self.config["mqtt_port"]

    async def start(self, *variables):
        """Only the plant allows TLS 1.2."""
        await super().start(f"GLOCAL_MQTT_TLS12={json.dumps(self.domain == 'plant')}", *variables)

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

    async def count(self, metric, *labels):
        """Returns the sum of the series that have all these labels."""
        series = await self.metrics(metric)
        return sum(value for found, value in series.items() if all(label in found for label in labels))


class Fabric:
    def __init__(self):
        self.hub = Broker("hub", "home")
        self.plant = Broker("plant", "plant")
        self.brokers = [self.hub, self.plant]

    def dial_through_links(self):
        for broker in self.brokers[1:]:
            broker.dial_through_link()

    async def start(self):
        self.dial_through_links()
        await asyncio.gather(*(broker.start() for broker in self.brokers))
        await self.settle()

    async def settle(self):
        for broker in self.brokers:

            async def is_ready(broker=broker):
                return await broker.is_on("edge_up") and (await broker.get("/readyz"))[0] == 200

            await until(f"{broker.name} is ready and has its bridge", is_ready)

    async def stop(self):
        await asyncio.gather(*(broker.stop() for broker in self.brokers))

    async def add_to_plan(self, text):
        plan = DIRECTORY / "fabric.toml"
        plan.write_text(plan.read_text() + text)
        await run(GLOCAL, "fabric", "apply", plan, "--out", DIRECTORY)
        self.dial_through_links()
        for broker in self.brokers:
            await broker.command("reload")


class Mosquitto:
    """Debian's broker with its defaults, on loopback and without TLS."""

    def __init__(self, port):
        self.port = port
        self.log = DIRECTORY / f"mosquitto-{port}.log"

    async def open(self, level, agent=None):
        return await Device.open(self.port, None, level)

    async def device(self, level, client_id="", **options):
        return await (await self.open(level)).connect(client_id, **options)

    async def listens(self):
        with contextlib.suppress(ConnectionError):
            await (await self.device(4)).leave()
            return True


@contextlib.asynccontextmanager
async def mosquitto(more_settings=""):
    port = int(await helper("free_ports", 1))
    config = DIRECTORY / f"mosquitto-{port}.conf"
    # Without `user`, a broker of root changes to a user who cannot read the keys.
    head = f"user {getpass.getuser()}\nlistener {port} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\n"
    config.write_text(head + more_settings)
    broker = Mosquitto(port)
    with broker.log.open("w") as log:
        async with running("mosquitto", "-c", config, stdout=log, stderr=log):
            await until("Mosquitto listens", broker.listens)
            yield broker


@contextlib.asynccontextmanager
async def running(*command, **options):
    process = await asyncio.create_subprocess_exec(*map(str, command), **options)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


def same(found, expected, what):
    require(found == expected, f"{what}: {found!r}, but expected {expected!r}")
