"""The brokers and databases that run/tests/cell_test.sh has planned. Processes start and end through the scripts' helpers."""

import asyncio
import json
import os
import pathlib
import re
import signal
import ssl
import time
import tomllib

import nats
from proxy import Proxy

REPO = pathlib.Path(__file__).resolve().parents[2]
DIRECTORY = pathlib.Path(os.environ["MESH_DIR"])
GLOCAL = os.environ["MESH_BIN"]
PATIENCE_SECONDS = 90


class Violation(Exception):
    """A promise of the cell does not hold."""


def require(holds, text):
    if not holds:
        raise Violation(text)


async def until(what, condition):
    """Returns the first true result of a function, which may be asynchronous."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        result = condition()
        if asyncio.iscoroutine(result):
            result = await result
        if result:
            return result
        require(time.monotonic() < deadline, f"waited in vain until {what}")
        await asyncio.sleep(0.1)


async def run(*command):
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*map(str, command), stdout=pipe, stderr=pipe)
    printed, errors = await process.communicate()
    require(process.returncode == 0, f"{' '.join(map(str, command))}: {errors.decode()}")
    return printed.decode() + errors.decode()


async def helper(*command):
    """Runs a function of run/lib.sh or run/postgres-lib.sh."""
    return await run("bash", "-c", 'source "$0/lib.sh" && source "$0/postgres-lib.sh" && "$@"', REPO / "run", *command)


async def ignore(_error):
    pass


class Broker:
    def __init__(self, name):
        self.name = f"site/{name}"
        self.node = f"site-{name}"
        self.config_file = DIRECTORY / "nodes" / self.node / "node.toml"
        self.config = tomllib.loads(self.config_file.read_text())
        self.state = self.config_file.with_name("state")
        self.proxy = None

    async def start(self, *variables):
        await helper("start_node", self.node, *variables)
        await helper("await_node", self.node)

    async def stop(self):
        await helper("stop_node", self.node)

    def signal(self, number):
        os.kill(int((DIRECTORY / "run" / f"{self.node}.pid").read_text()), number)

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

    async def connect(self, tenant):
        """Returns a connection of nats-py with its default settings."""
        agents = DIRECTORY / "agents" / tenant
        tls = ssl.create_default_context(cafile=agents / "root.pem")
        tls.load_cert_chain(agents / "app@site.pem", agents / "app@site.key")
        return await nats.connect(f"tls://127.0.0.1:{self.config['nats_port']}", tls=tls, error_cb=ignore)


class Mesh:
    def __init__(self):
        self.cell = [Broker("a"), Broker("b")]
        self.gateway = Broker("gateway")
        self.brokers = [*self.cell, self.gateway]
        # The primary comes first. The other cluster runs only as a standby.
        self.clusters = [DIRECTORY / "db0", DIRECTORY / "db1"]

    async def start(self):
        for broker in self.cell:
            broker.proxy = Proxy(self.clusters[0])
            ports = re.findall(r":(\d+)", broker.config["stream_store"])
            for port, cluster in zip(ports, self.clusters, strict=True):
                await broker.proxy.listen(int(port), int((cluster / "port").read_text()))
        # On a busy machine, the database may take longer to answer than the command waits. It can be repeated.
        await helper("wait_for", 60, GLOCAL, "stream", "init", "--config", self.cell[0].config_file)
        await asyncio.gather(*(broker.start() for broker in self.brokers))

    async def settle(self):
        """Waits until all bridges are up and both brokers of the cell are ready. Returns the active one and the standby."""

        async def roles():
            for broker in self.brokers:
                if not await broker.is_on("edge_up") or (await broker.get("/readyz"))[0] != 200:
                    return None
            active = [broker for broker in self.cell if await broker.is_on("cell_active")]
            return len(active) == 1 and (active[0], next(broker for broker in self.cell if broker not in active))

        try:
            return await until("one broker is active and the other stands by", roles)
        except Violation as violation:
            pages = {broker.name: await broker.get("/readyz") for broker in self.brokers}
            raise Violation(f"{violation}: {pages}") from None

    async def set_home(self, tenants, home):
        """Changes the home of the tenants that a pattern matches, and gives all brokers the bundle. Returns what the apply has printed."""
        plan = DIRECTORY / "fabric.toml"
        key = rf'(id = "(?:{tenants})"\n.*\nhome = ).*'
        plan.write_text(re.sub(key, lambda found: found[1] + json.dumps(home), plan.read_text()))
        printed = await run(GLOCAL, "fabric", "apply", plan, "--out", DIRECTORY)
        for broker in self.brokers:
            await broker.command("reload")
        return printed
