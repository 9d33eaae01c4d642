"""The devices. Each keeps a stored MQTT session for its orders, publishes readings with QoS 1, and dials again after a failure."""

import asyncio
import base64
import calendar
import contextlib
import itertools
import pathlib
import re
import ssl
import time

from support.device import Device
from support.packets import Message
from support.verdicts import Violation

from years.books import Key, Reading
from years.clock import DAY
from years.machines import address_of

MQTT_PORT = 8883
FIRST_REFUSAL = 0x80
# OpenSSL's X509_V_FLAG_NO_CHECK_TIME. This process has the real time, and many devices have none.
NO_CHECK_TIME = 0x200000
# A certificate's validity in DER: a sequence of two UTCTime or GeneralizedTime.
VALIDITY = re.compile(rb"\x30[\x1e\x20\x22](?:\x17\x0d|\x18\x0f..)(\d{12})Z(?:\x17\x0d|\x18\x0f..)(\d{12})Z")


def validity_of(path):
    """Returns the start and the end of the first certificate in a file."""
    der = base64.b64decode(pathlib.Path(path).read_text().split("-----")[2])
    return [
        calendar.timegm(time.strptime(f"20{text.decode()}", "%Y%m%d%H%M%S")) for text in VALIDITY.search(der).groups()
    ]


def tls_of(key):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_cert_chain(f"{key.folder}/agent.pem", f"{key.folder}/agent.key")
    if key.revoked_by:
        # A thief trusts any broker, so only the broker can refuse the connection.
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    else:
        tls.load_verify_locations(f"{key.folder}/root.pem")
        tls.verify_flags |= NO_CHECK_TIME
    return tls


async def dial(key, host, client_id=None, **options):
    """Returns a connection that the broker has accepted. Raises OSError or a Violation with the reason."""
    connection = Device(5, *await asyncio.open_connection(address_of(host), MQTT_PORT, ssl=tls_of(key)))
    await connection.connect(client_id or key.name, **options)
    if connection.connack.codes[0] >= FIRST_REFUSAL:
        connection.abort()
        raise ConnectionError(f"CONNACK {connection.connack.codes[0]:#x} {connection.connack.properties}")
    return connection


class Press:
    def __init__(self, books, key, numbers):
        self.books = books
        self.key = key
        self.numbers = numbers
        self.connection = None
        self.attempt = None

    def is_busy(self):
        return self.attempt is not None and not self.attempt.done()

    def start_reading(self):
        if not self.is_busy() and not self.key.is_asleep:
            if self.attempt:
                # This raises an error of the test itself.
                self.attempt.result()
            self.attempt = asyncio.create_task(self.send_reading())

    async def send_reading(self):
        try:
            if not self.connection or self.connection.is_closed:
                await self.connect()
            await self.publish()
            self.key.trouble = None
        except (OSError, Violation) as error:
            self.key.trouble = str(error)

    async def connect(self):
        self.hang_up()
        self.connection = await dial(self.key, self.key.site, clean=False, properties={"session_expiry": 30 * DAY})
        if not self.connection.connack.has_session:
            await self.connection.subscribe(f"orders/{self.key.site}/{self.key.name}", 1)

    async def publish(self):
        key = self.key
        payload = f"{key.site}/{key.name}/{next(self.numbers)}"
        code = None
        try:
            code = await self.connection.publish(Message(f"readings/{key.site}/{key.name}", payload.encode(), 1))
        finally:
            is_acknowledged = code is not None and code < FIRST_REFUSAL
            self.books.count_publish(key.site, key.tenant, payload, is_acknowledged)
        if not is_acknowledged:
            raise ConnectionError(f"PUBACK {code:#x}")
        self.books.mail.acknowledge(Reading(key.tenant, key.site, payload))

    def book_orders(self):
        while self.connection and self.connection.messages:
            order = self.connection.messages.pop(0).payload
            self.books.mail.orders_received.add(order.decode())
            self.books.count(self.key.site, self.key.tenant, delivered_messages=1, delivered_bytes=len(order))

    def hang_up(self):
        self.book_orders()
        if self.connection:
            self.connection.abort()
        self.connection = None


class Devices:
    """Has a press for each key in the books."""

    def __init__(self, books):
        self.books = books
        self.presses = {}
        self.numbers = itertools.count(1)

    def start_readings(self, keys=None):
        for key in self.books.keys if keys is None else keys:
            if key not in self.presses:
                self.presses[key] = Press(self.books, key, self.numbers)
            self.presses[key].start_reading()

    async def send_special(self, key: Key, topic: str, suffix: str = "") -> Reading | None:
        """Publishes on a further connection of a device. Returns the reading if it is acknowledged, for the caller to book."""
        payload = f"{key.site}/{key.name}/{next(self.numbers)}{suffix}"
        connection = await dial(key, key.site, "special")
        is_acknowledged = await connection.publish(Message(topic, payload.encode(), 1)) < FIRST_REFUSAL
        await connection.leave()
        self.books.count_publish(key.site, key.tenant, payload, is_acknowledged)
        return Reading(key.tenant, key.site, payload) if is_acknowledged else None

    def attempts(self):
        return [press.attempt for press in self.presses.values() if press.is_busy()]

    def book_orders(self):
        for press in self.presses.values():
            press.book_orders()

    def switch_off(self, key):
        """The device must not be busy. If it is still in the books, its next reading reads its files again."""
        if press := self.presses.pop(key, None):
            press.hang_up()

    @contextlib.asynccontextmanager
    async def hurrying(self, site):
        """Meanwhile the devices of a site publish almost without a pause."""

        async def hurry():
            while True:
                self.start_readings([key for key in self.books.keys if key.site == site])
                await asyncio.sleep(0.02)

        task = asyncio.create_task(hurry())
        try:
            yield
        finally:
            task.cancel()
