"""A new fabric for each run: one tenant with stored sessions, whose devices `press-*` may use only `dev/{agent}/#`."""

import asyncio
import contextlib
import dataclasses
import functools
import re

from support.broker import Broker
from support.commands import helper, remove, run
from support.directory import DIRECTORY, GLOCAL
from support.fabric import Fabric
from support.packets import Message
from support.polling import until
from support.verdicts import Violation, require, same

KIB = 1024
MIB = 1024 * KIB
SERVER = "acme/app"
GREEDY = "acme/press-9"
# Options of a persistent session of MQTT 5.
LASTING = {"clean": False, "properties": {"session_expiry": 86_400}}
# The domain of a broker without a store.
NO_STORE = None
DOMAINS = {"hub": "home", "plant": "plant", "mill": "mill", "gate": NO_STORE}


@dataclasses.dataclass(frozen=True)
class Plan:
    """Brokers and limits. `tenant` and `mqtt` are further keys of these tables in TOML."""

    brokers: tuple = ("hub",)
    stream_bytes: int = 1024 * MIB
    tenant: str = ""
    mqtt: str = ""
    more_agents: tuple = ()
    variables: tuple = ()
    # An audit reads all rows after each commit, which is too slow for a large store.
    is_audited: bool = True

    def text(self):
        lines = ['fabric = "devices"', 'operator = "operator"', f"mqtt = {{ {self.mqtt} }}", '[[region]]\nname = "site"']
        for name in self.brokers:
            role = "region" if name == "hub" else "agent"
            lines.append(
                f'[[node]]\nname = "site/{name}"\nrole = "{role}"\nnats_port = 0\nhttp_port = 0\nmqtt_port = 0'
            )
        for name in self.brokers[1:]:
            lines.append(f'[[edge]]\nname = "{name}-hub"\ndial = "site/{name}"\naccept = "site/hub"\ntenants = ["*"]')
        # Payloads are padded with spaces. Compressed, they would not fill a slow link.
        lines.append('[[tenant]]\nid = "acme"\nregions = ["site"]\nhome = "site/hub"\ncompress = false')
        lines += [f"stream_bytes = {self.stream_bytes}", self.tenant]
        for name in filter(DOMAINS.get, self.brokers[1:]):
            lines.append(
                f'[[tenant.site]]\nname = "{name}"\nbroker = "site/{name}"\nstream_bytes = {self.stream_bytes}'
            )
        for name in ["app", *(f"press-{number}" for number in range(1, 10)), *self.more_agents]:
            lines.append(f'[[agent]]\nname = "{name}"\nregion = "site"\ntenant = "acme"')
        for access in ("read", "write"):
            lines.append('[[rule]]\ntenant = "acme"\nagent = "press-*"\neffect = "allow"')
            lines.append(f'access = "{access}"\ntopic = "dev/{{agent}}/#"')
        # Without answers, the greedy name could not use HTTP or the commands.
        lines.append('[[rule]]\ntenant = "acme"\nagent = "press-9"\neffect = "allow"')
        lines.append('access = "read"\nfilter = "_INBOX.>"')
        return "\n".join(lines) + "\n"


class ModelBroker(Broker):
    def __init__(self, name, variables):
        super().__init__(name, DOMAINS[name], variables)
        self.is_running = False

    async def start(self):
        self.is_running = True
        await super().start()

    async def kill(self):
        if self.is_running:
            self.is_running = False
            await super().kill()

    async def resume(self, client_id, agent, **properties):
        """Returns a new connection of a persistent session that must exist."""
        device = await self.device(5, client_id, agent, clean=False, properties=LASTING["properties"] | properties)
        require(device.connack.has_session, f"{self.name} has lost the session {client_id} of {agent}")
        return device

    async def sleeper(self, client_id, agent, topic_filter, qos=1):
        """Leaves a persistent session with one subscription."""
        device = await self.device(5, client_id, agent, **LASTING)
        same(
            await device.subscribe(topic_filter, qos), qos, f"the answer to the filter {topic_filter} of {agent}"
        )
        await device.leave()

    async def drops(self):
        """Returns the counted drops by their reasons."""
        counts = {}
        for labels, count in (await self.metrics("dropped_total")).items():
            reason = re.search(r'reason="([^"]*)"', labels)[1]
            counts[reason] = counts.get(reason, 0) + int(count)
        return {reason: count for reason, count in counts.items() if count}

    def panics(self):
        log = DIRECTORY / "run" / f"{self.node}.log"
        return re.findall(r"(?m)^.*panicked.*\n.*", log.read_text(errors="replace")) if log.exists() else []


class Testbed(Fabric):
    async def settle(self):
        """Also waits until the stores read each other's queues."""
        if len(self.brokers) > 1:
            await super().settle()
        for site in self.stores[1:]:

            async def has_peers(site=site):
                counts = [await store.count("mqtt_peer_connected") for store in (site, self.hub)]
                return counts == [1, len(self.stores) - 1]

            await until(f"{site.name} and its home read each other's queues", has_peers)

    async def restart(self, broker):
        await broker.kill()
        await broker.start()
        await self.settle()

    @contextlib.asynccontextmanager
    async def cut_off(self, site):
        site.link.is_cut = True
        await until(f"{site.name} has lost its bridge", site.is_cut_off)
        yield
        site.link.is_cut = False
        await self.settle()

    async def await_crossing(self, source, target):
        """Waits until a message of one broker has reached another, and the stores have each other's messages and filters."""
        reader = await target.device(5, agent=SERVER)
        writer = await source.device(5, agent=SERVER)
        await reader.subscribe("probe", 1)

        async def has_crossed():
            await writer.publish(Message("probe", b"probe", 1))
            return reader.messages

        await until(f"a message of {source.name} reaches {target.name}", has_crossed)
        await asyncio.gather(reader.leave(), writer.leave())

        # The probe may have passed the queues as a live copy. Long ones take as long as they need, if they shrink.
        while lag := await self.lag():

            async def has_shrunk(lag=lag):
                return await self.lag() < lag

            await until(f"the queues between the stores have less than {lag} entries", has_shrunk)

    async def lag(self):
        return sum([int(await store.count("mqtt_peer_lag")) for store in self.stores])


async def audit_variables():
    """Returns the variable that makes a store audit itself. Releases without an audit refuse it."""
    with contextlib.suppress(Violation):
        await run("env", "GLOCAL_AUDIT=1", GLOCAL, "check", "-c", DIRECTORY / "nodes/site-hub/node.toml")
        return ["GLOCAL_AUDIT=1"]
    return []


async def make_fabric(plan):
    # `checks` is the output of this program.
    for path in DIRECTORY.iterdir():
        if path.name not in ("checks", "failed"):
            remove(path)
    (DIRECTORY / "plan.toml").write_text(plan.text())
    (DIRECTORY / "fabric.toml").write_text(await helper("plan_with_free_ports", DIRECTORY / "plan.toml"))
    await helper("make_fabric")
    variables = [*plan.variables, *(await audit_variables() if plan.is_audited else [])]
    return Testbed([ModelBroker(name, variables) for name in plan.brokers])


async def describe(fabric, error):
    for broker in fabric.brokers:
        with contextlib.suppress(OSError, ValueError):
            error.add_note(f"drops at {broker.name} since its start: {await broker.drops()}")
        for panic in broker.panics():
            error.add_note(f"{broker.name}: {panic}")


@contextlib.asynccontextmanager
async def running(plan, name):
    """Starts new brokers. A panic of one is a failure. After a failure, their logs stay in `failed/<name>`."""
    fabric = await make_fabric(plan)
    try:
        await fabric.start()
        await fabric.settle()
        yield fabric
        require(not any(broker.panics() for broker in fabric.brokers), "a broker has panicked")
    except Exception as error:
        await describe(fabric, error)
        (DIRECTORY / "failed").mkdir(exist_ok=True)
        await run("cp", "-r", DIRECTORY / "run", DIRECTORY / "failed" / name)
        raise
    finally:
        for broker in fabric.brokers:
            with contextlib.suppress(ProcessLookupError):
                await broker.kill()
            broker.link.close()


def case(plan):
    """Gives a check its own brokers."""

    def decorate(function):
        @functools.wraps(function)
        async def with_brokers():
            async with running(plan, function.__name__) as fabric:
                return await function(fabric)

        return with_brokers

    return decorate


def numbered(count, size=0):
    return [(b"%d" % number).ljust(size) for number in range(count)]


async def send_all(device, topic, payloads):
    """Publishes messages with QoS 1, which must be acknowledged."""
    for payload in payloads:
        same(await device.publish(Message(topic, payload, 1)), 0, f"the answer to a message on {topic}")


async def payloads_before_mark(reader, broker, topic):
    """Publishes a last message at a broker, and returns all that a reader gets before it."""
    await send_all(await broker.device(5, agent=SERVER), topic, [b"mark"])
    payloads = []
    while (payload := (await reader.next()).payload) != b"mark":
        payloads.append(payload)
    return payloads
