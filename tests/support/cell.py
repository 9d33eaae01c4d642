"""The cell that run/tests/cell_test.sh has planned: two brokers, a gateway, and two clusters of PostgreSQL."""

import json
import re

from support.broker import Broker
from support.database_proxy import Proxy
from support.directory import DIRECTORY
from support.fabric import PLAN, Fabric
from support.polling import until
from support.verdicts import Violation


class Cell(Fabric):
    def __init__(self):
        self.gateway = Broker("gateway")
        super().__init__([Broker("a", "home"), Broker("b", "home"), self.gateway], has_links=False)
        # The primary comes first. The other cluster runs only as a standby.
        self.clusters = [DIRECTORY / "db0", DIRECTORY / "db1"]

    async def start(self):
        for broker in self.hubs:
            broker.proxy = Proxy(self.clusters[0])
            ports = re.findall(r":(\d+)", broker.config["stream_store"])
            for port, cluster in zip(ports, self.clusters, strict=True):
                await broker.proxy.listen(int(port), int((cluster / "port").read_text()))
        await super().start()

    async def settle(self):
        """Waits until all bridges are up and both brokers of the cell are ready. Returns the active one and the standby."""

        async def roles():
            for broker in self.brokers:
                if not await broker.is_ready():
                    return None
            active = [broker for broker in self.hubs if await broker.is_on("cell_active")]
            return len(active) == 1 and (active[0], next(broker for broker in self.hubs if broker not in active))

        try:
            return await until("one broker is active and the other stands by", roles)
        except Violation as violation:
            pages = {broker.name: await broker.get("/readyz") for broker in self.brokers}
            raise Violation(f"{violation}: {pages}") from None

    async def set_home(self, tenants, home):
        """Changes the home of the tenants that a pattern matches, and gives all brokers the bundle. Returns what the apply has printed."""
        key = rf'(id = "(?:{tenants})"\n.*\nhome = ).*'
        return await self.apply(re.sub(key, lambda found: found[1] + json.dumps(home), PLAN.read_text()))
