"""The same chain as leaf nodes of nats-server, and the loads that it can carry. Its client is nats-py.

Each tenant is an account, and so has a TCP connection of its own on each edge.
"""

import contextlib
import json
import os
from types import SimpleNamespace
from typing import Any

from nats.aio.client import Client
from support.directory import DIRECTORY
from support.polling import until

from slow.chain import Chain, Edge, dialler_first
from slow.loads import Get, Live, Pull, Put, Replication

TENANTS = ("acme", "flood")
# Jobs in one pull request.
BATCH = 128


class Leaves(Chain):
    async def start_brokers(self, addresses: dict[Edge, str]) -> None:
        for name, broker in reversed(self.brokers.items()):
            file = broker.config_file.with_name("nats.json")
            file.write_text(json.dumps(self.config_of(name, addresses), indent=2))
            await self.spawn(name, os.environ["NATS_SERVER_BIN"], "--config", file)
            log = DIRECTORY / "run" / f"{broker.node}.log"
            await until(f"{name} has started", lambda log=log: "Server is ready" in log.read_text())

    def config_of(self, name: str, addresses: dict[Edge, str]) -> dict[str, Any]:
        broker = self.brokers[name]
        folder = broker.config_file.parent
        tls = {"cert_file": f"{folder}/node.pem", "key_file": f"{folder}/node.key", "ca_file": f"{folder}/root.pem"}
        # Two handshakes at once outlast the default timeouts at 64 kbit/s.
        leaf = {"compression": "off", "tls": {**tls, "timeout": 30}}
        remotes = []
        for edge, address in addresses.items():
            dial, _ = dialler_first(edge)
            if dial == name:
                remotes += [{**leaf, "account": who, "url": f"tls://{who}:{who}@{address}"} for who in TENANTS]
        listener = {"port": broker.config["bridge_port"], "no_advertise": True, "authorization": {"timeout": 30}}
        config = {
            "server_name": name,
            "listen": f"127.0.0.1:{broker.config['nats_port']}",
            "tls": {**tls, "verify": True},
            "accounts": {who: {"jetstream": "enabled", "users": [{"user": who, "password": who}]} for who in TENANTS},
            "leafnodes": {**leaf, **listener, "remotes": remotes},
        }
        if name in (self.layout.home, *self.layout.sites):
            config["jetstream"] = {"domain": "home" if name == self.layout.home else name, "store_dir": str(folder)}
        return config

    async def connect(self, name: str, tenant: str = "acme", **options: Any) -> Client:
        return await super().connect(name, tenant, user=tenant, password=tenant, **options)


class LeafPull(Pull):
    async def transfer(self) -> None:
        worker = await self.remote.jetstream(domain="home").pull_subscribe_bind("worker", "data")
        while len(set(self.receipts.numbers)) < self.count:
            with contextlib.suppress(TimeoutError):
                for job in await worker.fetch(min(BATCH, self.count - len(set(self.receipts.numbers)))):
                    self.receipts.add(job.data)
                    await job.ack()

    async def verify(self) -> None:
        """Redeliveries only lower the goodput."""


class LeafPut(Put):
    async def create_bucket(self) -> None:
        await self.at[self.home].jetstream(domain="home").create_object_store("files")

    async def put(self) -> None:
        bucket = await self.at["a"].jetstream(domain="home").object_store("files")
        await bucket.put(self.file.name, self.contents)

    async def get(self) -> None:
        bucket = await self.at["b"].jetstream(domain="home").object_store("files")
        await bucket.get(self.file.name, writeinto=SimpleNamespace(write=self.received.extend))


class LeafGet(LeafPut, Get):
    """The steps of `Get`, with the client of `LeafPut`."""


LEAF_LOADS = {"live": Live, "replication": Replication, "pull": LeafPull, "put": LeafPut, "get": LeafGet}
