"""Everything that one confined name can do to use up what its tenant's clients share. A broker may refuse any of it."""

import asyncio
import contextlib
import itertools

import nats
from support import packets
from support.device import Closed
from support.packets import Message
from support.verdicts import Violation
from testbed import GREEDY, LASTING

TOPIC = "dev/press-9"
RETAINED = "$MQTT.retained.dev.press-9"
# The broker may leave a request of NATS unanswered.
REQUEST_SECONDS = 10
# Number of publishes that wait for their answers at a time.
WINDOW = 16


def padded(size):
    return b"greedy".ljust(size)


async def publish_all(device, messages):
    """Returns the reason codes."""
    codes = []
    for start in range(0, len(messages), WINDOW):
        codes += await asyncio.gather(*map(device.publish, messages[start : start + WINDOW]))
    return codes


class Greedy:
    """Each verb takes a broker. With its default sizes, it exceeds its limit in the model's plan."""

    def __init__(self):
        self.numbers = itertools.count()
        # Connections that stay open until `leave`.
        self.lingering = []

    def leave(self):
        while self.lingering:
            self.lingering.pop().abort()

    def topics(self, kind, count, size=0):
        """Returns topics that were never used."""
        return [f"{TOPIC}/{kind}/{next(self.numbers)}-".ljust(size, "x") for _ in range(count)]

    @contextlib.asynccontextmanager
    async def connected(self, broker, client_id="", **options):
        """Yields a connection, which is closed already if the broker has refused it."""
        device = await broker.open(5, GREEDY)
        with contextlib.suppress(Closed):
            await device.connect(client_id, **options)
        try:
            with contextlib.suppress(Closed):
                yield device
        finally:
            if device not in self.lingering:
                device.abort()

    async def hoard(self, broker, sessions=14, size=200_000):
        """Many client ids, each with a large message to itself that it never acknowledges. Every fourth stays connected."""
        for number, topic in enumerate(self.topics("hoard", sessions)):
            async with self.connected(broker, f"hoard{number}", **LASTING) as device:
                device.acknowledges = False
                await device.subscribe(topic, 1 + number % 2)
                await device.publish(Message(topic, padded(size), 1 + number % 2))
                await device.ping()
                if number % 4 == 0:
                    self.lingering.append(device)

    async def filters(self, broker, sizes=(900, 0)):
        """One persistent session with as many filters as it gets: long ones, and short ones for the rest."""
        async with self.connected(broker, "filters", **LASTING) as device:
            for size in sizes:
                while max(await device.subscribe_all(self.topics("filter", 100, size), 1)) == 1:
                    pass

    async def client_ids(self, broker):
        """Sessions with long client ids, and with large wills that wait."""
        for size in [60_000] * 8 + [2_000] * 8 + [0] * 8:
            will = Message(f"{TOPIC}/will", padded(size), 1, properties={"will_delay": 3600})
            async with self.connected(broker, f"{next(self.numbers)}".ljust(256, "x"), will=will, **LASTING):
                pass

    async def churn(self, broker, sessions=4, filters=100, size=900):
        """Clean sessions subscribe to reply topics. Some unsubscribe, and the others just leave."""
        for number in range(sessions):
            async with self.connected(broker) as device:
                topics = self.topics("reply", filters, size)
                await device.subscribe_all(topics, 1)
                if number % 2:
                    await asyncio.gather(*map(device.unsubscribe, topics[:20]))

    async def retain(self, broker):
        """Retained values by MQTT."""
        async with self.connected(broker) as device:
            await publish_all(device, [Message(topic, padded(60_000), 1, True) for topic in self.topics("kept", 12)])

    async def retain_by_nats(self, broker, sizes=(100_000,) * 24 + (5_000,) * 20 + (100,) * 40):
        """Retained values by NATS: plain requests, requests that name another writer, and publishes without an answer."""
        # The first value of MQTT makes the stream.
        async with self.connected(broker) as device:
            await device.publish(Message(f"{TOPIC}/first", b"greedy", 1, retain=True))
        headers = {"Glocal-Mqtt-Writer": "1 2 3 4"}
        with contextlib.suppress(nats.errors.Error):
            async with broker.nats(GREEDY, retries=1) as connection:
                for number, size in enumerate(sizes):
                    subject = f"{RETAINED}.nats.{next(self.numbers)}"
                    if number % 3 == 2:
                        await connection.publish(subject, padded(size))
                    elif not await request(connection, subject, padded(size), headers if number % 3 else None):
                        break

    async def retain_by_others(self, broker):
        """Retained values by HTTP and by the native protocol."""
        for _ in range(3):
            with contextlib.suppress(Violation):
                path = f"publish/{RETAINED}.http.{next(self.numbers)}"
                await asyncio.to_thread(broker.call, "POST", path, padded(300_000), GREEDY)
        with contextlib.suppress(Violation):
            subject = f"{RETAINED}.native.{next(self.numbers)}"
            await broker.as_agent(GREEDY, "stream", "put", subject, padded(100_000).decode())

    async def delete(self, broker, count=90):
        """Empty retained messages with large properties."""
        properties = {"user": [("Ballast", "x" * 30_000)]}
        async with self.connected(broker) as device:
            await publish_all(
                device, [Message(topic, b"", 1, True, properties) for topic in self.topics("gone", count)]
            )

    async def wills(self, broker):
        """Large retained wills, on topics that the servers read."""
        for topic in self.topics("up", 10):
            async with self.connected(broker, will=Message(topic, padded(60_000), 1, retain=True)):
                pass

    async def open_ids(self, broker):
        """Messages with QoS 2 that are never released."""
        async with self.connected(broker, f"ids{next(self.numbers) % 4}", **LASTING) as device:
            for packet_id in range(1, 301):
                device.send(packets.publish(5, Message(f"{TOPIC}/open", b"greedy", 2, retain=True), packet_id))
            await device.answer(packets.PUBREC, 300)

    async def subscribe_again(self, broker):
        """A subscription to its own retained values, again and again."""
        async with self.connected(broker, "again", **LASTING) as device:
            await device.publish(Message(f"{TOPIC}/again", padded(60_000), 1, retain=True))
            for _ in range(20):
                await device.subscribe(f"{TOPIC}/again", 1)

    async def flood(self, broker, count=150, size=16_000):
        """A flood of a topic that the servers read."""
        async with self.connected(broker) as device:
            await publish_all(device, [Message(f"{TOPIC}/up/flood", padded(size), 1)] * count)

    async def headers(self, broker):
        """Headers of streams that delete messages, on its log and on its retained values."""
        effects = [{"Nats-Rollup": "sub"}, {"Nats-Rollup": "all"}, {"Nats-TTL": "1s"}]
        with contextlib.suppress(nats.errors.Error):
            async with broker.nats(GREEDY, retries=1) as connection:
                for subject, headers in itertools.product(["dev.press-9.log", f"{RETAINED}.rolled"], effects):
                    if not await request(connection, subject, b"greedy", headers):
                        break


async def request(connection, subject, payload, headers):
    """Returns the answer, or None if there is none."""
    with contextlib.suppress(nats.errors.Error):
        return await connection.request(subject, payload, REQUEST_SECONDS, headers=headers)


VERBS = [
    Greedy.hoard,
    Greedy.filters,
    Greedy.client_ids,
    Greedy.churn,
    Greedy.retain,
    Greedy.retain_by_nats,
    Greedy.retain_by_others,
    Greedy.delete,
    Greedy.wills,
    Greedy.open_ids,
    Greedy.subscribe_again,
    Greedy.flood,
    Greedy.headers,
]
