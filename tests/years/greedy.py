"""A device that sends all that the example's rules allow, as much as it can: each verb, header and protocol."""

import asyncio
import contextlib
import http.client
import itertools

from support.packets import Message
from support.raw_nats import Connection

from years.books import Reading
from years.clock import DAY
from years.devices import FIRST_REFUSAL, dial, tls_of
from years.machines import address_of

NATS_PORT, HTTP_PORT, NATIVE_PORT = 4222, 8443, 32010
NUMBERS = itertools.count(1)


def headers_for(subject):
    """Returns the headers of one message each. All have an effect on a stream, or ask for one."""
    schedule = {"Nats-Schedule": "@every 1s", "Nats-Schedule-Target": f"{subject}.tick"}
    return [
        {"Nats-Rollup": "sub"},
        {"Nats-Rollup": "all"},
        schedule,
        schedule | {"Nats-Rollup": "sub", "Nats-Schedule-TTL": "1s"},
        {"Nats-Schedule-Next": "purge", "Nats-Scheduler": f"{subject}.tick"},
        {"Nats-TTL": "1s"},
        {"Nats-Msg-Id": str(next(NUMBERS))},
        {"Nats-Expected-Last-Subject-Sequence": "0"},
        {"Nats-Batch-Id": "all", "Nats-Batch-Sequence": "1"},
        {"Nats-Incr": "+1"},
        {"Glocal-Acks": "$JS.ACK.readings.copy.1.1.1.1.1"},
        {"Nats-Stream-Source": "readings 999999", "Glocal-Sender": "hq/admin"},
    ]


class Greedy:
    def __init__(self, world, key):
        self.world = world
        self.key = key
        self.topic = f"readings/{key.site}/{key.name}"
        self.subject = self.topic.replace("/", ".")
        self.connection = None

    def payload(self, padding=0):
        """Returns a reading. The books allow that it is counted, or refused."""
        payload = f"{self.key.site}/{self.key.name}/g{next(NUMBERS)}{'x' * padding}"
        self.world.books.count_publish(self.key.site, self.key.tenant, payload, is_sure=False)
        return payload

    async def send(self, padding, topic="", qos=1, **options):
        """Returns true if the site has acknowledged a reading."""
        if not self.connection or self.connection.is_closed:
            self.connection = await dial(self.key, self.key.site, "flood")
        payload = self.payload(padding)
        code = await self.connection.publish(Message(self.topic + topic, payload.encode(), qos, **options))
        if qos and code < FIRST_REFUSAL:
            self.world.books.mail.acknowledge(Reading(self.key.tenant, self.key.site, payload))
        return code < FIRST_REFUSAL

    async def flood(self, padding, count_max):
        """Publishes until the first refusal. Returns the number of acknowledged readings."""
        self.world.script.add(f"# {self.key} publishes up to {count_max} readings of {padding} bytes.")

        async def publish():
            for count in range(count_max):
                if not await self.send(padding, qos=1 + count % 2):
                    return count
            return count_max

        return await self.world.result_of(publish(), "a flood")

    async def try_everything(self):
        self.world.script.add(f"# {self.key} tries each verb and header, see tests/years/greedy.py.")
        await self.world.result_of(self.use_mqtt(), "the use of MQTT")
        await self.world.result_of(asyncio.to_thread(self.use_nats), "the use of NATS")
        await self.world.result_of(asyncio.to_thread(self.use_http), "the use of HTTP")
        await self.use_native()

    async def use_mqtt(self):
        for headers in headers_for(self.subject):
            # An acknowledgement does not say which of the headers have had an effect, so the books take none for a reading.
            message = Message(self.topic, self.payload().encode(), 1, properties={"user": list(headers.items())})
            connection = await dial(self.key, self.key.site, "headers")
            await connection.publish(message)
            await connection.leave()
        for index in range(12):
            await self.send(8000, f"/value/{index}", retain=True)
            await self.send(8000, qos=0)
        for index in range(5):
            will = Message(f"{self.topic}/will", self.payload(2000).encode(), 1, retain=True)
            lasting = {"clean": False, "properties": {"session_expiry": DAY}}
            connection = await dial(self.key, self.key.site, f"left-{index}", will=will, **lasting)
            await connection.subscribe_all([f"orders/{self.key.site}/{self.key.name}/{one}/#" for one in range(50)], 1)
            connection.abort()

    def use_nats(self):
        with Connection.greeted(address_of(self.key.site), NATS_PORT, tls_of(self.key)).log_in() as connection:
            for headers in headers_for(self.subject):
                lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
                connection.publish(self.subject, self.payload().encode(), f"NATS/1.0\r\n{lines}\r\n".encode())
            for request in ("STREAM.PURGE.readings", "STREAM.DELETE.readings", "CONSUMER.CREATE.readings"):
                connection.publish(f"$JS.{self.key.site}.API.{request}")
            connection.round_trip()

    def use_http(self):
        connection = http.client.HTTPSConnection(address_of(self.key.site), HTTP_PORT, context=tls_of(self.key))
        with contextlib.closing(connection):
            for headers in headers_for(self.subject):
                connection.request("POST", f"/v1/publish/{self.subject}", self.payload(), headers)
                connection.getresponse().read()

    async def use_native(self):
        folder = self.key.folder
        identity = f"--root {folder}/root.pem --cert {folder}/agent.pem --key {folder}/agent.key"
        server = f"--server {address_of(self.key.site)}:{NATIVE_PORT}"
        # The rules give the device no inbox, so it gets no answer of a stream.
        for headers in headers_for(self.subject)[:3]:
            flags = " ".join(f"-H '{name}={value}'" for name, value in headers.items())
            await self.world.do(f"on {self.key.site} pub {self.subject} {self.payload()} {flags} {identity} {server}")

    def hang_up(self):
        if self.connection:
            self.connection.abort()
        self.connection = None
