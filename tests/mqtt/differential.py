"""Random sequences on Mosquitto and on two brokers of Glocal. After each step, all clients must have got the same packets.

Mosquitto runs each step first. It has one thread, so a ping shows that it is done. Glocal's clients then wait for as many messages.
One that comes later, or twice, shows in a later step, because each payload is used once.
"""

import asyncio
import base64
import contextlib
import dataclasses
import json
import random

from paho.mqtt.client import topic_matches_sub
from support.mosquitto import mosquitto
from support.packets import Message
from support.polling import PATIENCE_SECONDS, until
from support.verdicts import Violation, require

STEPS = 80
CLIENTS = 4
LEVELS = ["a", "b", "", "v1.0", "*", "x y"]
TOKENS = {"": "/", "v1.0": "v1//0", "*": "%2A", "x y": "x%20y"}
NO_LOCAL, RETAIN_AS_PUBLISHED = 4, 8


@dataclasses.dataclass
class Step:
    client: int
    action: str
    arguments: dict = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Client:
    """What the generator must know of a client."""

    level: int = 0
    broker: int = 0
    is_connected: bool = False
    is_persistent: bool = False
    # Filters of the session, each with its No Local and Retain As Published.
    filters: dict = dataclasses.field(default_factory=dict)


class Generator:
    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.prefix = f"seed{seed}"
        self.topics = ["/".join([self.prefix, *self.chance.choices(LEVELS, k=depth)]) for depth in (0, 1, 1, 2, 2, 3)]
        self.clients = [Client() for _ in range(CLIENTS)]
        self.payloads = 0

    def step(self):
        number = self.chance.randrange(CLIENTS)
        client = self.clients[number]
        weights = {self.connect: 2, self.subscribe: 5, self.unsubscribe: 1, self.publish: 9, self.end: 2}
        (choose,) = (
            self.chance.choices(list(weights), list(weights.values())) if client.is_connected else [self.connect]
        )
        # A client that stays away lets messages queue.
        if not client.is_connected and client.is_persistent and self.chance.random() < 0.7:
            return self.step()
        return Step(number, *choose(client))

    def connect(self, client):
        clean = self.chance.random() < 0.4
        takes_over = client.is_connected and client.is_persistent and not clean
        # A persistent session stays at its broker, which is a documented difference.
        if clean or not client.is_persistent:
            # A clean start ends no stored session at another store.
            if not client.is_persistent:
                client.broker = self.chance.randrange(2)
            client.filters.clear()
        client.level = self.chance.choice([4, 5])
        client.is_connected = True
        client.is_persistent = not clean if client.level == 4 else self.chance.random() < 0.6
        will = self.message(client) if self.chance.random() < 0.6 else None
        options = {"clean": clean, "will": will, "properties": {"session_expiry": 600} if client.is_persistent else {}}
        return "connect", {"broker": client.broker, "level": client.level, "takes_over": takes_over, **options}

    def subscribe(self, client):
        first, *levels = self.chance.choice(self.topics).split("/")
        levels = ["+" if self.chance.random() < 0.3 else level for level in levels]
        if self.chance.random() < 0.4:
            levels = [*levels[: self.chance.randint(0, len(levels))], "#"]
        topic_filter = "/".join([first, *levels])
        # Copies for overlapping subscriptions are a documented difference.
        for other in client.filters:
            if other != topic_filter and self.matched(other) & self.matched(topic_filter):
                return self.unsubscribe(client, other)
        # Mosquitto keeps these two options when a subscription is replaced.
        flags = self.chance.choice([0, 0, NO_LOCAL]) | self.chance.choice([0, RETAIN_AS_PUBLISHED])
        flags = client.filters.setdefault(topic_filter, flags if client.level == 5 else 0)
        if flags and client.level == 4:
            return self.unsubscribe(client, topic_filter)
        options = self.chance.randrange(3) | flags
        properties = {}
        if client.level == 5:
            options |= self.chance.choice([0, 0, 1, 2]) << 4
            properties = self.chance.choice([{}, {"subscription_id": [self.chance.randint(1, 300)]}])
        return "subscribe", {"topic_filter": topic_filter, "options": options, "properties": properties}

    def matched(self, topic_filter):
        return {topic for topic in self.topics if topic_matches_sub(topic_filter, topic)}

    def unsubscribe(self, client, topic_filter=None):
        topic_filter = topic_filter or self.chance.choice([*client.filters, f"{self.prefix}/never"])
        client.filters.pop(topic_filter, None)
        return "unsubscribe", {"topic_filter": topic_filter}

    def publish(self, client):
        return "publish", {"message": self.message(client)}

    def end(self, client):
        client.is_connected = False
        # The code 4 asks for the will.
        return self.chance.choice([("vanish", {}), ("leave", {}), ("leave", {"code": 4 if client.level == 5 else 0})])

    def message(self, client):
        self.payloads += 1
        retain = self.chance.random() < 0.35
        payload = b"" if retain and self.chance.random() < 0.25 else b"%d" % self.payloads
        properties = {
            "user": [("k", "50%41"), ("Other: key", " ü "), ("k", "")],
            "content_type": "text/plain",
            "response_topic": self.chance.choice(self.topics),
            "correlation_data": self.chance.randbytes(6),
            "payload_format": 1,
        }
        chosen = {name: value for name, value in properties.items() if client.level == 5 and self.chance.random() < 0.2}
        return Message(self.chance.choice(self.topics), payload, self.chance.randrange(3), retain, chosen)


class Side:
    """The clients of one product. Each broker also has an observer of all topics, which shows that a message has reached it."""

    def __init__(self, brokers, prefix, is_judge):
        self.brokers = brokers
        self.is_judge = is_judge
        self.prefix = prefix
        self.devices = {}

    async def start(self):
        for number, broker in enumerate(self.brokers):
            observer = self.devices[f"observer {number}"] = await broker.device(5)
            await observer.subscribe(f"{self.prefix}/#", 2 | RETAIN_AS_PUBLISHED)
        # A subscription reaches the other broker some time after its answer.
        observers = list(self.devices.values())
        for number, (sender, receiver) in enumerate([observers, observers[::-1]]):
            probe = Message(self.prefix, b"probe %d" % number, 1)

            async def has_arrived(sender=sender, receiver=receiver, probe=probe):
                await sender.publish(probe)
                return probe in receiver.messages

            await until("the observers hear each other", has_arrived)
        for number, sender in enumerate(observers):
            last = Message(self.prefix, b"last %d" % number, 1)
            await sender.publish(last)
            for receiver in observers:
                await receiver.until("the probes end", lambda receiver=receiver, last=last: last in receiver.messages)
        await self.take()

    async def run(self, step):
        """Returns the broker's answer."""
        name = f"client {step.client}"
        if step.action != "connect":
            answer = await getattr(self.devices[name], step.action)(**step.arguments)
            if step.action in ("leave", "vanish"):
                del self.devices[name]
            return answer
        options = dict(step.arguments)
        broker = self.brokers[options.pop("broker")]
        older = self.devices.get(name)
        # Mosquitto drops the will when a connection takes a persistent session over. The standard and Glocal treat it as a lost connection.
        if options.pop("takes_over") and self.is_judge:
            await older.vanish()
        self.devices[name] = await broker.device(options.pop("level"), f"{self.prefix}-{step.client}", **options)
        if older:
            await older.closed()
        return self.devices[name].connack.has_session

    async def take(self, expected=None):
        """Returns the new messages of each client, after at least as many as are `expected`."""
        for name, messages in (expected or {}).items():
            device = self.devices[name]
            with contextlib.suppress(Violation):
                await device.until(
                    "messages come", lambda d=device, m=messages: len(d.messages) >= len(m), PATIENCE_SECONDS / 3
                )
        # Further rounds complete each exchange of QoS 2. An unfinished one would be repeated after a reconnect.
        for _ in range(3):
            await asyncio.gather(*(device.ping() for device in self.devices.values()))
        taken = {name: device.messages[:] for name, device in self.devices.items()}
        for device in self.devices.values():
            device.messages.clear()
        return taken

    async def stop(self):
        """Ends all sessions, also the parked ones."""
        for number in range(CLIENTS):
            await (await self.brokers[0].device(4, f"{self.prefix}-{number}")).leave()
        for device in self.devices.values():
            await device.leave()


def comparable(messages):
    """Removes what the standard leaves open: the order of the copies and of the retained messages that one step causes."""
    return sorted(repr(dataclasses.replace(one, properties=sorted(one.properties.items()))) for one in messages)


def order_of(messages):
    return list(dict.fromkeys(message.payload for message in messages if message.payload))


async def await_retained(home, message):
    """Waits until the home has a retained message. Only a publish with QoS 1 or 2 is answered after that."""
    name = ".".join(TOKENS.get(level, level) for level in message.topic.split("/"))
    body = json.dumps({"last_by_subj": f"$MQTT.retained.{name}"}).encode()

    async def is_stored():
        answer = json.loads((await home.request("$JS.API.STREAM.MSG.GET.MQTT_retained", body, 60)).data)
        return base64.b64decode(answer.get("message", {}).get("data", "")) == message.payload

    await until(f"the home has retained {message}", is_stored)


async def compare(step, judge, tested, home):
    answer = await judge.run(step)
    expected = await judge.take()
    found_answer = await tested.run(step)
    require(found_answer == answer, f"the answer is {found_answer}, but {answer} on Mosquitto")
    found = await tested.take(expected)
    if step.arguments.get("takes_over"):
        # The judge publishes the will while the session is parked, and so keeps no copy with QoS 0 for it. Glocal may deliver one.
        own = f"client {step.client}"
        wills = [message.payload for message in expected["observer 0"]]
        found[own] = [message for message in found[own] if message.qos > 0 or message.payload not in wills]
    for name, messages in expected.items():
        is_same = comparable(found[name]) == comparable(messages)
        if step.action == "connect":
            is_same = is_same and order_of(found[name]) == order_of(messages)
        require(is_same, f"{name} gets\n  {found[name]}\nbut on Mosquitto\n  {messages}")
    for message in expected["observer 0"]:
        if message.retain and not (step.action == "publish" and message.qos > 0):
            await await_retained(home, message)
    return sum(map(len, expected.values()))


async def run_sequence(seed, fabric, reference, home):
    generator = Generator(seed)
    judge = Side([reference, reference], generator.prefix, is_judge=True)
    tested = Side(fabric.brokers, generator.prefix, is_judge=False)
    await asyncio.gather(judge.start(), tested.start())
    steps = []
    messages = 0
    try:
        for _ in range(STEPS):
            steps.append(generator.step())
            messages += await compare(steps[-1], judge, tested, home)
    except Violation as violation:
        history = "\n".join(f"  {step.client} {step.action} {step.arguments}" for step in steps)
        raise Violation(f"TEST_SEED={seed}, after\n{history}\n{violation}") from None
    await asyncio.gather(judge.stop(), tested.stop())
    return messages


async def like_mosquitto(fabric, seeds):
    """random connects, subscriptions, retained messages and wills give the same packets as on Mosquitto"""
    async with mosquitto() as reference, fabric.hub.nats() as home:
        messages = sum([await run_sequence(seed, fabric, reference, home) for seed in seeds])
    return f"{len(seeds)} sequences, {len(seeds) * STEPS} steps, {messages} messages"
