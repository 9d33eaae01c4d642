"""The brokers that a script has planned. Their processes start and end through the shell library."""

import asyncio
import re

from support.commands import helper, run
from support.directory import DIRECTORY, GLOCAL
from support.polling import until

PLAN = DIRECTORY / "fabric.toml"


class Fabric:
    """The `hubs` are the home, or the brokers of its cell. If `has_links`, all others dial through links that a test can cut."""

    def __init__(self, brokers, has_links=True):
        self.brokers = brokers
        self.hubs = [broker for broker in brokers if broker.domain == "home"]
        self.stores = [broker for broker in brokers if broker.domain]
        self.sites = [broker for broker in self.stores if broker not in self.hubs]
        self.linked = [broker for broker in brokers if has_links and broker not in self.hubs]
        self.is_cell = self.hubs[0].is_in_cell
        by_name = {broker.name.removeprefix("site/"): broker for broker in brokers}
        self.hub, self.plant, self.mill, self.gate = map(by_name.get, ("hub", "plant", "mill", "gate"))

    def dial_through_links(self):
        for broker in self.linked:
            broker.dial_through_link()

    async def start(self):
        if self.is_cell:
            # On a busy machine, the database may take longer to answer than the command waits. It can be repeated.
            await helper("wait_for", 60, GLOCAL, "stream", "init", "--config", self.hubs[0].config_file)
        self.dial_through_links()
        await asyncio.gather(*(broker.start() for broker in self.brokers))

    async def stop(self):
        await asyncio.gather(*(broker.stop() for broker in self.brokers))

    async def settle(self):
        """Waits until all bridges are up and all brokers are ready."""
        for broker in self.brokers:
            await until(f"{broker.name} is ready and has its bridges", broker.is_ready)

    async def home(self):
        """Returns the broker that serves the home."""

        async def active():
            found = [hub for hub in self.hubs if not self.is_cell or await hub.is_on("cell_active")]
            return len(found) == 1 and found[0]

        return await until("one broker serves the home", active)

    async def apply(self, plan, brokers=None):
        """Applies a new text of the plan, and gives the bundle to these brokers, or to all. Returns what the apply has printed."""
        PLAN.write_text(plan)
        printed = await run(GLOCAL, "fabric", "apply", PLAN, "--out", DIRECTORY)
        self.dial_through_links()
        for broker in brokers or self.brokers:
            await broker.command("reload")
        return printed

    async def add_to_plan(self, text):
        await self.apply(PLAN.read_text() + text)

    async def set_quota(self, store, size):
        """The plan marks the line of each quota with the domain of its store."""
        plan = re.sub(f'".*" # {store.domain}\n', f'"{size}" # {store.domain}\n', PLAN.read_text())
        await self.apply(plan, [store])
