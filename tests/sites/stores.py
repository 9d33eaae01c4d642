"""The brokers that run/tests/sites_test.sh has planned, their links, quotas and backups. It builds on the brokers of tests/cell."""

import asyncio
import contextlib
import pathlib
import re
import shutil
import signal
import socket
import ssl

import nats
from mesh import DIRECTORY, GLOCAL, Broker, helper, ignore, run, until

TENANT = "acme"
AGENT = DIRECTORY / "agents" / TENANT / "app@site"
ROOT = AGENT.with_name("root.pem")
STORE_FILES = ("streams.redb", "streams.log", "streams.values")


class Link:
    """Passes the datagrams of a site. While it is cut, it drops them without a word."""

    def __init__(self):
        self.is_cut = False
        # Rate of each direction, or None for no limit.
        self.bytes_per_second = None

    def relay_to(self, port):
        """Returns a port that leads to this one."""
        # Each port of the dialler has a socket of its own towards the other end.
        flows = {}

        def forward(data, dialler):
            if dialler not in flows:
                flows[dialler] = self.listen(lambda answer, _: front.sendto(answer, dialler))
            flows[dialler].sendto(data, ("127.0.0.1", port))

        front = self.listen(forward)
        return front.getsockname()[1]

    def listen(self, on_datagram):
        udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        udp.bind(("127.0.0.1", 0))
        udp.setblocking(False)

        loop = asyncio.get_running_loop()
        free_at = 0

        def read():
            nonlocal free_at
            with contextlib.suppress(BlockingIOError, ConnectionError):
                while True:
                    data, sender = udp.recvfrom(65536)
                    if self.is_cut:
                        continue
                    if self.bytes_per_second:
                        free_at = max(free_at, loop.time()) + len(data) / self.bytes_per_second
                        loop.call_at(free_at, on_datagram, data, sender)
                    else:
                        on_datagram(data, sender)

        loop.add_reader(udp, read)
        return udp


class Store(Broker):
    """A broker with streams: a site, the home, or a broker of the home's cell."""

    def __init__(self, name, domain):
        super().__init__(name)
        self.domain = domain
        self.url = f"tls://127.0.0.1:{self.config['nats_port']}"
        self.is_in_cell = "stream_store" in self.config
        self.link = Link()
        # Address of the relay for each address in the plan.
        self.relays = {}

    def dial_through_link(self):
        """Points the edges to the relays. Each apply writes the planned addresses again."""

        def relayed(found):
            port = int(found[2])
            if port not in self.relays and port not in self.relays.values():
                self.relays[port] = self.link.relay_to(port)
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
            return lambda store: store.command("stream", "import", TENANT, backup, "--replace")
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
        threads = pathlib.Path("/proc", (DIRECTORY / "run" / f"{self.node}.pid").read_text().strip(), "task")
        self.signal(signal.SIGSTOP)
        try:
            await until("all threads stand", lambda: all(") T " in path.read_text() for path in threads.glob("*/stat")))
            yield
        finally:
            self.signal(signal.SIGCONT)


def remove(path):
    if path.is_dir():
        shutil.rmtree(path)
    path.unlink(missing_ok=True)


def copy_store(source, target):
    for name in STORE_FILES:
        remove(target / name)
        if (source / name).is_dir():
            shutil.copytree(source / name, target / name)
        elif (source / name).exists():
            shutil.copy(source / name, target / name)


async def connect(stores):
    """Returns a connection of nats-py that never gives up, and returns soon after a restart."""
    tls = ssl.create_default_context(cafile=ROOT)
    tls.load_cert_chain(f"{AGENT}.pem", f"{AGENT}.key")
    urls = [store.url for store in stores]
    return await nats.connect(urls, tls=tls, error_cb=ignore, max_reconnect_attempts=-1, reconnect_time_wait=0.1)


class Fabric:
    def __init__(self):
        self.hubs = [Store(name, "home") for name in ("hub", "standby") if (DIRECTORY / f"nodes/site-{name}").exists()]
        self.sites = [Store(name, name) for name in ("plant", "mill")]
        self.brokers = [*self.hubs, *self.sites]
        self.is_cell = self.hubs[0].is_in_cell

    async def start(self):
        if self.is_cell:
            await helper("wait_for", 60, GLOCAL, "stream", "init", "--config", self.hubs[0].config_file)
        for site in self.sites:
            site.dial_through_link()
        await asyncio.gather(*(broker.start() for broker in self.brokers))

    async def stop(self):
        await asyncio.gather(*(broker.stop() for broker in self.brokers))

    async def home(self):
        """Returns the broker that serves the home."""

        async def active():
            found = [hub for hub in self.hubs if not self.is_cell or await hub.is_on("cell_active")]
            return len(found) == 1 and found[0]

        return await until("one broker serves the home", active)

    async def settle(self):
        """Waits until all bridges are up and all brokers are ready."""
        for broker in self.brokers:

            async def is_ready(broker=broker):
                return await broker.is_on("edge_up") and (await broker.get("/readyz"))[0] == 200

            await until(f"{broker.name} is ready and has its bridges", is_ready)

    async def set_quota(self, store, size):
        plan = DIRECTORY / "fabric.toml"
        plan.write_text(re.sub(f'".*" # {store.domain}\n', f'"{size}" # {store.domain}\n', plan.read_text()))
        await run(GLOCAL, "fabric", "apply", plan, "--out", DIRECTORY)
        for site in self.sites:
            site.dial_through_link()
        await store.command("reload")
