"""A hub and a site with a link between them: two brokers of Glocal, or two Mosquittos with persistence and a bridge.

Each scenario gets new brokers without any state. Its topics begin with a level that tells Mosquitto's bridge their direction.
"""

import abc
import asyncio
import contextlib
import getpass
import os
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator

from paho_client import Client, Options
from support.broker import Broker
from support.commands import REPO, helper, run
from support.directory import DIRECTORY, files_of
from support.links import Link
from support.links.tcp import NarrowConnection, relay_tcp
from support.mosquitto import Mosquitto
from support.polling import Late, until

BRIDGED = {"plant/#": "out", "orders/#": "in", "fleet/#": "both", "spBv1.0/#": "both"}


class End(abc.ABC):
    """One broker of a pair."""

    port: int

    def __init__(self) -> None:
        self.clients: list[Client] = []

    @abc.abstractmethod
    async def start(self) -> None: ...

    @abc.abstractmethod
    async def stop(self) -> None: ...

    @abc.abstractmethod
    async def kill(self) -> None: ...

    def files_of(self, _agent: str) -> tuple[str, str, str] | None:
        return None

    async def client(self, *filters: str, qos: int = 1, options: Options | None = None, port: int = 0) -> Client:
        """Returns a client that has subscribed to some filters. `port` is that of a relay."""
        options = options or Options()
        client = Client(options, self.files_of(options.agent))
        self.clients.append(client)
        await client.connect(port or self.port)
        if filters:
            await client.subscribe(*filters, qos=qos)
        return client

    async def retained(self, topic_filter: str, count: int = 1, seconds: float = 2) -> dict[str, bytes]:
        """Returns the values that a new subscription gets, as soon as there are `count`."""
        reader = await self.client(topic_filter)
        with contextlib.suppress(Late):
            await until("the values have come", lambda: len(reader.messages) >= count, seconds)
        await reader.leave()
        self.clients.remove(reader)
        return reader.last_values()


class GlocalEnd(End):
    def __init__(self, name: str, domain: str, variable: str) -> None:
        super().__init__()
        self.broker = Broker(name, domain)
        self.port = self.broker.port
        self.binary = os.environ.get(variable, "")

    def files_of(self, agent: str) -> tuple[str, str, str]:
        return files_of(agent)

    async def start(self) -> None:
        script = 'source "$0" && NODE_BIN=$1 start_node "$2" && await_node "$2"'
        await run("bash", "-c", script, REPO / "run/lib.sh", self.binary, self.broker.node)

    async def stop(self) -> None:
        await self.broker.stop()

    async def kill(self) -> None:
        await self.broker.kill()


class MosquittoEnd(End):
    def __init__(self, name: str, port: int, more_settings: str = "") -> None:
        super().__init__()
        self.port = port
        self.process: asyncio.subprocess.Process | None = None
        directory = DIRECTORY / f"mosquitto-{name}"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        self.config = directory / "mosquitto.conf"
        self.config.write_text(
            f"user {getpass.getuser()}\nlistener {port} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\n"
            f"persistence true\npersistence_location {directory}/\nlog_dest file {directory}.log\n"
            f"max_queued_messages 100000\nmax_inflight_messages 1000\nqueue_qos0_messages true\n{more_settings}"
        )

    async def start(self) -> None:
        self.process = await asyncio.create_subprocess_exec("mosquitto", "-c", self.config, stderr=subprocess.DEVNULL)
        await until("Mosquitto listens", Mosquitto(self.port).listens)

    async def stop(self) -> None:
        await self.end(signal.SIGTERM)

    async def kill(self) -> None:
        await self.end(signal.SIGKILL)

    async def end(self, number: signal.Signals) -> None:
        if self.process and self.process.returncode is None:
            self.process.send_signal(number)
            await self.process.wait()


class Pair(abc.ABC):
    hub: End
    site: End

    def __init__(self) -> None:
        self.link = Link()

    @abc.abstractmethod
    async def prepare(self) -> None:
        """Makes the two ends."""

    @abc.abstractmethod
    async def is_joined(self) -> bool: ...

    @abc.abstractmethod
    async def is_apart(self) -> bool: ...

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator["Pair"]:
        await self.prepare()
        ends = [self.hub, self.site]
        try:
            for end in ends:
                await end.start()
            await self.join()
            yield self
        finally:
            await asyncio.gather(*(client.leave() for end in ends for client in end.clients))
            self.link.is_cut = False
            self.shape()
            await asyncio.gather(*(end.stop() for end in ends))
            self.link.close()

    def shape(self, round_trip_seconds: float = 0, bits_per_second: int = 0) -> None:
        self.link.round_trip_seconds, self.link.bits_per_second = round_trip_seconds, bits_per_second

    async def slow_down(self, bits_per_second: int) -> None:
        """Gives the link a rate and 80 ms. The site starts again, because its bridge has measured a fast link."""
        await self.site.stop()
        self.shape(0.08, bits_per_second)
        await self.site.start()
        await self.join()

    async def cut(self) -> None:
        """Cuts the link without a word, and waits until the site has noticed it."""
        self.link.is_cut = True
        await until("the site has lost its bridge", self.is_apart)

    async def join(self) -> None:
        """Ends a cut, and waits for the bridge."""
        self.link.is_cut = False
        await until("the bridge is up", self.is_joined)

    async def await_crossing(self) -> None:
        """Waits until a new subscription at each broker gets a message from the other. So the earlier ones are known there, too."""
        for source, target, topic in [(self.site, self.hub, "plant/probe"), (self.hub, self.site, "orders/probe")]:
            writer, reader = await source.client(), await target.client(topic)

            async def has_crossed(writer: Client = writer, reader: Client = reader, topic: str = topic) -> bool:
                await writer.publish(topic, b"probe")
                return bool(reader.messages)

            await until(f"{topic} crosses the link", has_crossed)
            await asyncio.gather(writer.leave(), reader.leave())


class Glocals(Pair):
    hub: GlocalEnd
    site: GlocalEnd

    async def prepare(self) -> None:
        planned = DIRECTORY / "planned-nodes"
        if not planned.exists():
            shutil.copytree(DIRECTORY / "nodes", planned)
        shutil.rmtree(DIRECTORY / "nodes")
        shutil.copytree(planned, DIRECTORY / "nodes")
        self.hub = GlocalEnd("hub", "home", "HUB_BIN")
        self.site = GlocalEnd("plant", "plant", "SITE_BIN")
        self.site.broker.link = self.link
        self.site.broker.dial_through_link()

    async def is_joined(self) -> bool:
        ends = [self.hub.broker, self.site.broker]
        return all([await one.is_on("edge_up") and (await one.get("/readyz"))[0] == 200 for one in ends])

    async def is_apart(self) -> bool:
        return await self.site.broker.is_cut_off()


class Mosquittos(Pair):
    async def prepare(self) -> None:
        hub_port, site_port = map(int, (await helper("free_ports", 2)).split())
        relay_port = await relay_tcp(self.link, hub_port, kind=NarrowConnection)
        topics = "".join(f"topic {topic} {direction} 2\n" for topic, direction in BRIDGED.items())
        bridge = (
            f"connection hub\naddress 127.0.0.1:{relay_port}\n{topics}"
            "keepalive_interval 10\nrestart_timeout 1\nnotification_topic bridge/state\nnotifications_local_only true\n"
        )
        self.hub = MosquittoEnd("hub", hub_port)
        self.site = MosquittoEnd("site", site_port, bridge)

    async def is_joined(self) -> bool:
        return await self.site.retained("bridge/state") == {"bridge/state": b"1"}

    async def is_apart(self) -> bool:
        return await self.site.retained("bridge/state") == {"bridge/state": b"0"}
