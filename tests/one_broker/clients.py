"""Unmodified clients, nats-py and Paho, at the brokers of a mesh or all at one broker."""

import asyncio
import contextlib
import itertools

import nats
import nats.errors
import paho.mqtt.client as paho
from one_broker.mesh import SOLO
from support.broker import ignore
from support.directory import tls_of
from support.polling import PATIENCE_SECONDS, until

# Time after which a message counts as lost where the manual allows that.
EXCUSED_SECONDS = 2
CLIENT_IDS = (f"c{number}" for number in itertools.count())


class Inbox(list):
    """Messages in the order of their arrival."""

    async def take(self, message):
        self.append(message)

    async def wait(self, count, exception=None):
        """Returns when so many messages are there, or when they count as lost."""
        with contextlib.suppress(AssertionError):
            await until("", lambda: len(self) >= count, EXCUSED_SECONDS if exception else PATIENCE_SECONDS / 3)

    def texts(self):
        return [message.data.decode().strip() for message in self]


class Mqtt:
    """Paho runs in a thread of its own. `on_message` runs there, too, so that it can answer at once."""

    def __init__(self, port, tls):
        self.payloads = []
        self.subscribed = set()
        self.on_message = lambda message: self.payloads.append(message.payload.decode())
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, next(CLIENT_IDS))
        self.client.on_message = lambda _client, _data, message: self.on_message(message)
        self.client.on_subscribe = lambda _client, _data, number, *_: self.subscribed.add(number)
        self.client.tls_set_context(tls)
        self.client.connect_async("127.0.0.1", port)
        self.client.loop_start()

    async def subscribe(self, topic):
        _, number = self.client.subscribe(topic, qos=1)
        await until(f"{topic} is subscribed", lambda: number in self.subscribed)

    async def publish(self, topic, payload, qos=1, retain=False):
        await until(f"{topic} is published", self.client.publish(topic, payload, qos, retain).is_published)

    async def close(self):
        self.client.disconnect()
        await asyncio.to_thread(self.client.loop_stop)


class Clients(contextlib.AsyncExitStack):
    """The clients of one scene."""

    def __init__(self, mesh, is_one_broker):
        super().__init__()
        self.mesh = mesh
        self.is_one_broker = is_one_broker

    def access(self, place):
        if self.is_one_broker:
            return self.mesh.brokers[SOLO], tls_of("solo/app@solo")
        return self.mesh.brokers[place], tls_of(f"acme/app@{place.region}")

    async def nats(self, place):
        broker, tls = self.access(place)
        options = {"max_reconnect_attempts": -1, "reconnect_time_wait": 0.1, "connect_timeout": PATIENCE_SECONDS}
        connection = await nats.connect(broker.url, tls=tls, tls_hostname="localhost", error_cb=ignore, **options)
        self.push_async_callback(connection.close)
        return connection

    async def mqtt(self, place):
        broker, tls = self.access(place)
        client = Mqtt(broker.port, tls)
        self.push_async_callback(client.close)
        await until(f"{place} has accepted a client", client.client.is_connected)
        return client

    async def restart(self, place):
        if not self.is_one_broker:
            await self.mesh.restart(place)

    def set_rate(self, bits_per_second):
        if not self.is_one_broker:
            self.mesh.set_rate(bits_per_second)

    def region_of(self, connection, default):
        ports = {broker.config["nats_port"]: place for place, broker in self.mesh.brokers.items()}
        return default if self.is_one_broker else ports[connection.connected_url.port].region


async def flush(connection):
    """Waits until the broker has all earlier commands. In nats-py, the PING of one flush overtakes those in its buffer."""
    for _ in range(2):
        await connection.flush(PATIENCE_SECONDS)


async def listen(connection, subject, queue=""):
    inbox = Inbox()
    await connection.subscribe(subject, queue, cb=inbox.take)
    await flush(connection)
    return inbox


async def serve(service, subject, callback, *callers):
    """Starts a service, and waits until these clients reach it, as if it had been running for a while."""
    async def on_message(message):
        if message.data.startswith(b"probe"):
            await message.respond(b"")
        else:
            await callback(message)

    await service.subscribe(subject, cb=on_message)
    for caller in callers:
        # A probe may arrive as a speculative copy. Only its reply shows that the subscription has gone ahead.
        async def is_reached(caller=caller):
            with contextlib.suppress(nats.errors.NoRespondersError, nats.errors.TimeoutError):
                return await caller.request(subject, b"probe", timeout=2)

        await until(f"a client reaches {subject}", is_reached)
