"""A random mesh of real brokers for the tenant `acme`, and one broker without edges for the tenant `solo`."""

import contextlib
import pathlib
import re
from dataclasses import dataclass

from support.broker import Broker
from support.commands import run, running, shell
from support.directory import DIRECTORY, GLOCAL
from support.links import Link
from support.links.packets import relay_udp
from support.polling import until

MANUAL = pathlib.Path(__file__).parents[2] / "docs/concepts/mesh.md"
PORT_SETTINGS = ("broker_port", "quic_port", "bridge_port", "nats_port", "mqtt_port")
# Cost of an edge whose round trip is not measured yet.
HOP_COST = 1


def documented(row):
    """Returns a row of the manual's table of differences."""
    if f"\n| {row} |" not in MANUAL.read_text():
        raise LookupError(f"{MANUAL} lacks the difference '{row}'")
    return row


AT_SITE = documented("a reply at a site or behind a metered edge")
ACROSS_BORDER = documented("a reply across the border of a confined region")


@dataclass(frozen=True, order=True)
class Place:
    region: str
    name: str

    def __str__(self):
        return f"{self.region}/{self.name}"


SOLO = Place("solo", "a")


class Layout:
    """The hub's region, a second one behind it, and a site behind either. One of the first two regions has two brokers."""

    def __init__(self, chance):
        self.home, region, self.site = Place("hub", "a"), Place("north", "a"), Place("plant", "a")
        twin = Place(chance.choice(["hub", "north"]), "b")
        self.places = [self.home, region, twin, self.site]
        # Each edge is written with its dialler first.
        self.edges = [(region, self.home), (self.site, chance.choice([self.home, region]))]
        self.edges += [(twin, self.mate(twin)), (twin, self.home) if twin.region == "north" else (region, twin)]
        self.round_trip_seconds = {edge: chance.choice([0, 0.01, 0.05]) for edge in self.edges}
        self.confines = chance.random() < 0.3
        self.stores_sessions = chance.random() < 0.7

    def __str__(self):
        edges = ", ".join(f"{dial} > {accept}" for dial, accept in self.edges)
        return f"{edges}; confined: {self.confines}; stored sessions: {self.stores_sessions}"

    def edges_between_regions(self):
        """Returns these edges by their names in the plan."""
        return {f"e{number}": edge for number, edge in enumerate(self.edges) if edge[0].region != edge[1].region}

    def mate(self, place):
        return next((other for other in self.places if other != place and other.region == place.region), place)

    def exception_of_forwarding(self, *path):
        return ACROSS_BORDER if self.confines and self.site in path and len(set(path)) > 1 else None

    def exception_without_route(self, replier, caller):
        is_thin = replier == self.site and caller != self.site
        return self.exception_of_forwarding(replier, caller) or (AT_SITE if is_thin else None)

    def plan(self):
        places = [*self.places, SOLO]
        ports = iter(shell(f"free_ports {len(places) * (len(PORT_SETTINGS) + 1)}").split())
        regions = sorted({place.region for place in self.places})
        lines = ['fabric = "mesh"', 'operator = "operator"', f"mqtt = {{ stored = {self.stores_sessions} }}".lower()]
        for region in [*regions, SOLO.region]:
            tenant = "solo" if region == SOLO.region else "acme"
            lines += ["[[region]]", f'name = "{region}"']
            lines += ["[[agent]]", 'name = "app"', f'region = "{region}"', f'tenant = "{tenant}"']
        for place in places:
            role = "global" if place.region == "hub" else "region"
            lines += ["[[node]]", f'name = "{place}"', f'role = "{role}"', f'ops_listen = "127.0.0.1:{next(ports)}"']
            lines += [f"{setting} = {next(ports)}" for setting in PORT_SETTINGS]
        for number, (dial, accept) in enumerate(self.edges):
            lines += ["[[edge]]", f'name = "e{number}"', f'dial = "{dial}"', f'accept = "{accept}"', 'tenants = ["acme"]']
        lines += ["[[tenant]]", 'id = "solo"', f'regions = ["{SOLO.region}"]', f'home = "{SOLO}"']
        lines += ["[[tenant]]", 'id = "acme"', f"regions = {regions}", f'home = "{self.home}"']
        lines += [f"confine_sites = {self.confines}".lower()]
        lines += ["[[tenant.site]]", 'name = "plant"', f'broker = "{self.site}"']
        return "\n".join(lines) + "\n"


class Mesh(contextlib.AsyncExitStack):
    """Leaving its context ends all brokers. `binaries` names those that run another program than MESH_BIN."""

    def __init__(self, layout, binaries):
        super().__init__()
        self.layout = layout
        self.binaries = binaries
        self.brokers = {}
        self.processes = {}
        # Links of the edges between regions.
        self.links = []

    async def start(self):
        plan = DIRECTORY / "fabric.toml"
        plan.write_text(self.layout.plan())
        await run(GLOCAL, "fabric", "apply", plan, "--out", DIRECTORY)
        (DIRECTORY / "run").mkdir()
        self.brokers = {place: Broker(place.name, region=place.region) for place in [*self.layout.places, SOLO]}
        for name, edge in self.layout.edges_between_regions().items():
            self.lead_over_link(name, edge)
        for place in self.brokers:
            await self.spawn(place)
        await self.settle()
        await until("the brokers have measured their edges", self.has_distances)

    async def has_distances(self):
        """Returns true if the cost of each delayed edge includes its round trip, at both ends.

        Routes can move until then. A message can overtake a subscription during such a move, as the manual says.
        """
        for name, edge in self.layout.edges_between_regions().items():
            if self.layout.round_trip_seconds[edge] == 0:
                continue
            costs = [await self.brokers[end].count("edge_cost", f'edge="{name}"') for end in edge]
            if min(costs) <= HOP_COST:
                return False
        return True

    def lead_over_link(self, name, edge):
        dial, accept = (self.brokers[end] for end in edge)
        link = Link(round_trip_seconds=self.layout.round_trip_seconds[edge])
        self.callback(link.close)
        self.links.append(link)
        address = f"127.0.0.1:{relay_udp(link, accept.config['bridge_port'])}"
        table = rf'(?s)(\[\[edges\]\]\nname = "{name}"\n.*?addresses = )\[.*?\]'
        dial.config_file.write_text(re.sub(table, rf'\1["{address}"]', dial.config_file.read_text(), count=1))

    async def spawn(self, place):
        broker = self.brokers[place]
        ready = DIRECTORY / "run" / f"{broker.node}.ready.json"
        ready.unlink(missing_ok=True)
        command = (self.binaries.get(str(place), GLOCAL), "run", "-c", broker.config_file, "-D", f"ready_file={ready}")
        with (DIRECTORY / "run" / f"{broker.node}.log").open("a") as log:
            started = running(*command, stdout=log, stderr=log, start_new_session=True)
            self.processes[place] = await self.enter_async_context(started)
        await until(f"{place} has started", ready.exists)

    async def settle(self):
        for place in self.layout.places:
            await until(f"{place} has its bridges", self.brokers[place].is_ready)

    async def restart(self, place):
        self.processes[place].terminate()
        await self.processes[place].wait()
        self.set_rate(0)
        await self.spawn(place)
        await self.settle()

    def set_rate(self, bits_per_second):
        for link in self.links:
            link.bits_per_second = bits_per_second
