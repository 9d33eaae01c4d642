"""Transfers of a fixed size from `a` to `b`. Commands and clients have their default options."""

import asyncio
import contextlib
import json
import math
import random
from typing import Any

import nats.errors
from nats.aio.client import Client
from support import packets
from support.directory import DIRECTORY
from support.polling import until
from support.verdicts import require, same

from slow.chain import Chain
from slow.traffic import LOSSY_FRAME_BYTES, MESSAGE_BYTES, RELIABLE_FRAME_BYTES, Flow, Receipts, numbered, payload_rate

CHUNK_BYTES = 128 * 1024
# Number of publishes to a local store that wait for their acknowledgement at a time.
IN_FLIGHT = 64


async def api(connection: Client, domain: str, request: str, body: object = None) -> dict[str, Any]:
    payload = json.dumps(body).encode() if body else b""
    response = json.loads((await connection.request(f"$JS.{domain}.API.{request}", payload, 60)).data)
    require("error" not in response, f"{request}: {response.get('error')}")
    return response


async def connect_to_store(chain: Chain, name: str, domain: str) -> Client:
    """Returns a connection to the broker `name`, as soon as that reaches the store."""
    connection = await chain.connect(name)

    async def responds() -> bool:
        with contextlib.suppress(TimeoutError, nats.errors.NoRespondersError):
            return "error" not in json.loads((await connection.request(f"$JS.{domain}.API.INFO", timeout=5)).data)
        return False

    await until(f"{name} reaches the store {domain}", responds)
    return connection


async def fill_stream(connection: Client, domain: str, count: int) -> None:
    """Creates the stream `data`, and stores `count` messages in it.

    First call `connect_to_store` for the broker at the other end of the chain. A broker whose subscriptions are still
    unknown gets every publish, and the benchmark would count those bytes as repeated.
    """
    await api(connection, domain, "STREAM.CREATE.data", {"name": "data", "subjects": ["data"]})
    for first in range(0, count, IN_FLIGHT):
        numbers = range(first, min(count, first + IN_FLIGHT))
        await asyncio.gather(*(connection.request("data", numbered(number), 60) for number in numbers))


async def succeeds(command: asyncio.subprocess.Process) -> None:
    _, errors = await command.communicate()
    require(command.returncode == 0, f"exit code {command.returncode}: {' '.join(errors.decode().split())}")


class Load:
    """`prepare` runs on an idle chain. `transfer` returns when all has arrived. `verify` checks the contents."""

    home: str | None = None
    sites: tuple[str, ...] = ()
    message_bytes = MESSAGE_BYTES
    # Bytes beside the payload that `a` sends, for each message and once. They are measured on an idle, fast path.
    frame_bytes, setup_bytes = RELIABLE_FRAME_BYTES, 0
    # Number of times that each payload crosses the edges by design.
    copies = 1

    def __init__(self, chain: Chain, total_bytes: float) -> None:
        self.chain = chain
        self.count = round(total_bytes / MESSAGE_BYTES)
        self.receipts = Receipts()

    @classmethod
    def goodput_at(cls, bits_per_second: float) -> float:
        """Returns the bytes per second that this load can deliver with such a share."""
        return payload_rate(bits_per_second, cls.message_bytes, cls.frame_bytes) / cls.copies

    async def prepare(self) -> None:
        raise NotImplementedError

    async def transfer(self) -> None:
        raise NotImplementedError

    async def delivered_bytes(self) -> int:
        return len(set(self.receipts.numbers)) * MESSAGE_BYTES

    async def verify(self) -> None:
        require(self.receipts.numbers == list(range(self.count)), "messages are lost, repeated or out of order")


class Bulk(Load):
    """Publishes as fast as the broker accepts."""

    traffic_class = "bulk"

    async def prepare(self) -> None:
        self.flow = await Flow.open(self.chain, self.traffic_class)
        self.receipts = self.flow

    async def transfer(self) -> None:
        await self.flow.send(self.count)
        await self.flow.await_number(self.count - 1)


class Ctrl(Bulk):
    traffic_class = "ctrl"


class Tele(Bulk):
    """Publishes a little more than half of the edge carries, because this class drops what does not fit."""

    traffic_class = "tele"
    frame_bytes = LOSSY_FRAME_BYTES

    async def transfer(self) -> None:
        """Returns after the last publish, since that message may never arrive."""
        await self.flow.send(self.count, 1.1 * self.goodput_at(self.chain.layout.bits_per_second / 2))

    async def verify(self) -> None:
        require(self.flow.numbers == sorted(set(self.flow.numbers)), "messages are repeated or out of order")


class Live(Tele):
    traffic_class = "live"


class Mqtt(Load):
    """A device at a site publishes with QoS 1 to a stored session at the home."""

    home, sites = "b", ("a",)
    frame_bytes, setup_bytes = 140, 2500
    copies = 2

    async def prepare(self) -> None:
        await connect_to_store(self.chain, "b", "a")
        stored = {"clean": False, "properties": {"session_expiry": 3600}}
        self.server = await self.chain.brokers["b"].device(5, "server", "acme/app@a", **stored)
        same(await self.server.subscribe("data", 1), 1, "granted QoS")
        self.device = await self.chain.brokers["a"].device(5, "device", "acme/app@a")
        await until("the site knows the subscription", self.probe)

    async def probe(self) -> bool:
        await self.device.publish(packets.Message("data", qos=1))
        await asyncio.sleep(0.3)
        return bool(self.server.messages)

    async def transfer(self) -> None:
        await asyncio.gather(self.publish(), self.receive())

    async def publish(self) -> None:
        window = self.device.connack.properties.get("receive_maximum", IN_FLIGHT)
        acknowledged = 0
        sent = 0
        while acknowledged < self.count:
            numbers = range(sent, min(self.count, acknowledged + window))
            messages = (packets.Message("data", numbered(number), qos=1) for number in numbers)
            self.device.send(b"".join(packets.publish(5, message, next(self.device.ids)) for message in messages))
            sent += len(numbers)
            for answer in await self.device.until("a PUBACK has come", lambda: self.device.answers):
                require(answer.codes[0] < 0x80, f"publish {acknowledged} is refused with {answer.codes[0]:#x}")
                acknowledged += 1
            self.device.answers.clear()

    async def receive(self) -> None:
        while len(self.receipts.numbers) < self.count:
            if payload := (await self.server.next()).payload:
                self.receipts.add(payload)


class Replication(Load):
    """The home catches up with the backlog of a site."""

    home, sites = "b", ("a",)
    frame_bytes, setup_bytes = 24, 2200

    async def prepare(self) -> None:
        self.at_home = await connect_to_store(self.chain, "b", "a")
        await fill_stream(await connect_to_store(self.chain, "a", "a"), "a", self.count)

    async def transfer(self) -> None:
        source = {"name": "data", "external": {"api": "$JS.a.API"}}
        await api(self.at_home, "home", "STREAM.CREATE.data", {"name": "data", "sources": [source]})
        await until("the home has the backlog", self.is_complete, math.inf)

    async def is_complete(self) -> bool:
        return await self.delivered_bytes() >= self.count * MESSAGE_BYTES

    async def delivered_bytes(self) -> int:
        return (await api(self.at_home, "home", "STREAM.INFO.data"))["state"]["messages"] * MESSAGE_BYTES

    async def verify(self) -> None:
        same(await self.delivered_bytes(), self.count * MESSAGE_BYTES, "replicated bytes")


class Pull(Load):
    """`glocal stream pull` takes and acknowledges jobs."""

    home = "a"
    # A job has a long reply subject, and the home confirms its acknowledgement.
    frame_bytes, setup_bytes = 334, 1400

    async def prepare(self) -> None:
        self.remote = await connect_to_store(self.chain, "b", "home")
        at_home = await connect_to_store(self.chain, "a", "home")
        await fill_stream(at_home, "home", self.count)
        consumer = {"stream_name": "data", "config": {"durable_name": "worker", "ack_policy": "explicit"}}
        await api(at_home, "home", "CONSUMER.CREATE.data.worker", consumer)

    async def transfer(self) -> None:
        worker = await self.chain.command("b", "stream", "pull", "data", "--ack", "--raw", "--count", self.count)
        assert worker.stdout
        with contextlib.suppress(asyncio.IncompleteReadError):
            while True:
                self.receipts.add(await worker.stdout.readexactly(MESSAGE_BYTES + len(b"\n")))
        await succeeds(worker)


class Put(Load):
    """`glocal object put` stores a file at a distant home."""

    home = "b"
    message_bytes = CHUNK_BYTES
    frame_bytes, setup_bytes = 230, 1200
    file = DIRECTORY / "object"

    async def prepare(self) -> None:
        self.contents = random.randbytes(self.count * MESSAGE_BYTES)
        self.file.write_bytes(self.contents)
        self.received = bytearray()
        self.at = {name: await connect_to_store(self.chain, name, "home") for name in ("a", "b")}
        await self.create_bucket()

    async def create_bucket(self) -> None:
        await succeeds(await self.chain.command(self.home, "object", "create", "files"))

    async def put(self) -> None:
        await succeeds(await self.chain.command("a", "object", "put", "files", self.file))

    async def get(self) -> None:
        reader = await self.chain.command("b", "object", "get", "files", self.file.name, "--output", "-")
        assert reader.stdout
        while piece := await reader.stdout.read(CHUNK_BYTES):
            self.received += piece
        await succeeds(reader)

    async def transfer(self) -> None:
        await self.put()

    async def delivered_bytes(self) -> int:
        state = (await api(self.at["b"], "home", "STREAM.INFO.OBJ_files"))["state"]
        return min(state["bytes"], len(self.contents))

    async def verify(self) -> None:
        if not self.received:
            await self.get()
        require(self.received == self.contents, "the object has other contents")


class Get(Put):
    """`glocal object get` reads a file from a distant home."""

    home = "a"
    setup_bytes = 4200

    async def prepare(self) -> None:
        await super().prepare()
        await self.put()

    async def transfer(self) -> None:
        await self.get()

    async def delivered_bytes(self) -> int:
        return len(self.received)


LOADS = {load.__name__.lower(): load for load in (Live, Tele, Ctrl, Bulk, Mqtt, Replication, Pull, Put, Get)}
