"""Interruptions of a chain of brokers, and the traffic that must outlast them."""

import asyncio
import contextlib
import json
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any

from nats.aio.msg import Msg
from support import packets
from support.polling import until
from support.verdicts import require, same

from slow.chain import Chain, Layout
from slow.loads import api, connect_to_store
from slow.traffic import Flow, Receipts, numbered

FAST_BITS_PER_SECOND = 100_000_000
# Size and rate of the messages of each sender.
SMALL_BYTES, MESSAGES_PER_SECOND = 100, 50
# These reasons count duplicates, and frames that are sent again.
HARMLESS = ("repeat", "early", "unsaid")
# Beside the tenant's only path, a second one carries only the other tenant.
DIAMOND: dict[str, Any] = {
    "edges": (("a", "relay"), ("relay", "b"), ("a", "g1"), ("g1", "b")),
    "foreign_edges": (("a", "g1"), ("g1", "b")),
}


@contextlib.asynccontextmanager
async def chain_of(bits_per_second: int = FAST_BITS_PER_SECOND, **layout: Any) -> AsyncIterator[Chain]:
    async with Chain(Layout(bits_per_second, **{"method": "link", **layout})) as chain:
        await chain.start()
        yield chain


async def freeze(chain: Chain, name: str, seconds: float) -> None:
    async with chain.brokers[name].frozen():
        await asyncio.sleep(seconds)


async def cut(chain: Chain, seconds: float) -> None:
    """The link between the relay and `b` drops all packets."""
    chain.link.is_cut = True
    await asyncio.sleep(seconds)
    chain.link.is_cut = False


async def hold(chain: Chain, seconds: float) -> None:
    """The link between the relay and `b` keeps its packets in its queues."""
    chain.link.stall(seconds)
    await asyncio.sleep(seconds)


async def restart(chain: Chain, name: str, seconds: float) -> None:
    await chain.stop_broker(name)
    await asyncio.sleep(seconds)
    await chain.start_broker(name)


async def counted_losses(chain: Chain, *labels: str) -> dict[str, float]:
    """Returns the series in which the running brokers count lost copies, if they have all these labels."""
    return {
        f"{name} {metric}{found}": count
        for name, broker in chain.brokers.items()
        for metric in ("lost_total", "dropped_total")
        for found, count in (await broker.metrics(metric)).items()
        if count
        and all(label in found for label in ('tenant="acme"', *labels))
        and not any(f'reason="{reason}"' in found for reason in HARMLESS)
    }


class Sender(Receipts):
    """Sends numbered messages from `a` to `b` at a steady rate."""

    def __init__(self, name: str, publish: Callable[[bytes], Awaitable[object]]) -> None:
        super().__init__()
        self.name = name
        self.publish = publish
        self.sent = 0

    async def run(self, ends: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            while not ends.is_set():
                group.create_task(self.send(numbered(self.sent, SMALL_BYTES)))
                self.sent += 1
                await asyncio.sleep(1 / MESSAGES_PER_SECOND)

    async def send(self, payload: bytes) -> None:
        await self.publish(payload)

    async def verify(self) -> None:
        """Checks that each message has arrived once, and in order."""
        await until(f"the last message of {self.name} has arrived", lambda: self.numbers[-1:] == [self.sent - 1], 40)
        missing = self.sent - len(set(self.numbers))
        require(self.numbers == list(range(self.sent)), f"{self.name}: {missing} of {self.sent} lost, or not in order")


class LossySender(Sender):
    async def verify(self) -> None:
        """Checks that no message has arrived twice or out of order."""
        await self.publish(numbered(self.sent, SMALL_BYTES))
        await until(f"a last message of {self.name} has arrived", lambda: self.numbers[-1:] == [self.sent], 40)
        require(self.numbers == sorted(set(self.numbers)), f"{self.name}: messages are repeated or not in order")
        self.sent += 1


async def of_class(chain: Chain, traffic_class: str, kind: type[Sender] = Sender) -> Sender:
    flow = await Flow.open(chain, traffic_class, name=traffic_class)
    sender = kind(traffic_class, lambda payload: flow.publisher.publish(flow.subject, payload))
    sender.numbers = flow.numbers
    return sender


async def with_qos_1(chain: Chain) -> Sender:
    reader = await chain.brokers["b"].device(5, "reader", "acme/app@a")
    same(await reader.subscribe("readings", 1), 1, "granted QoS")
    device = await chain.brokers["a"].device(5, "device", "acme/app@a")

    async def probe() -> bool:
        await device.publish(packets.Message("readings", qos=1))
        await asyncio.sleep(0.2)
        return bool(reader.messages)

    # A client may have only some publishes without their acknowledgement.
    in_turn = asyncio.Lock()

    async def publish(payload: bytes) -> None:
        async with in_turn:
            same(await device.publish(packets.Message("readings", payload, qos=1)), 0, "reason code of a publish")

    async def read() -> None:
        while True:
            if payload := (await reader.next()).payload:
                sender.add(payload)

    await until("a reading reaches b", probe)
    sender = Sender("QoS 1", publish)
    chain.in_background(read())
    return sender


async def to_stream(chain: Chain) -> Sender:
    """The home must be `b`. A message counts as arrived with its acknowledgement, whose sequence gives its number."""
    connection = await connect_to_store(chain, "a", "home")
    await api(connection, "home", "STREAM.CREATE.orders", {"name": "orders", "subjects": ["orders"]})
    first = json.loads((await connection.request("orders", b"", 60)).data)["seq"] + 1

    async def on_answer(answer: Msg) -> None:
        sender.numbers.append(json.loads(answer.data or "{}").get("seq", -1) - first)

    inbox = connection.new_inbox()
    await connection.subscribe(inbox, cb=on_answer)
    sender = Sender("the stream", lambda payload: connection.publish("orders", payload, reply=inbox))
    return sender


async def send_through(senders: Sequence[Sender], *interruptions: Awaitable[None]) -> int:
    """Sends from before the interruptions until after them. Checks the messages, and returns their number."""
    ends = asyncio.Event()
    async with asyncio.TaskGroup() as group:
        for sender in senders:
            group.create_task(sender.run(ends))
        await asyncio.sleep(1)
        await asyncio.gather(*interruptions)
        await asyncio.sleep(2)
        ends.set()
    for sender in senders:
        await sender.verify()
    return sum(sender.sent for sender in senders)


async def after(seconds: float, interruption: Awaitable[None]) -> None:
    await asyncio.sleep(seconds)
    await interruption


async def verify_counts(chain: Chain, missed: int) -> None:
    """Checks that the brokers have counted the `missed` messages of `live`, and nothing if there are none."""

    async def is_covered() -> bool:
        return sum((await counted_losses(chain, 'class="live"')).values()) >= missed

    await until(f"the brokers have counted {missed} messages", is_covered, 40)
    counted = await counted_losses(chain)
    wrong = {series: count for series, count in counted.items() if not missed or 'class="live"' not in series}
    same(wrong, {}, "copies that count as lost")


async def at_random(seed: int) -> str:
    """random interruptions only delay reliable messages"""
    chance = random.Random(seed)
    async with chain_of(home="b", **DIAMOND) as chain:
        senders = [await of_class(chain, "ctrl"), await of_class(chain, "bulk")]
        live = await of_class(chain, "live", LossySender)
        senders += [await with_qos_1(chain), await to_stream(chain), live]
        kinds: dict[str, Callable[[float], Awaitable[None]]] = {
            "a freezes": lambda seconds: freeze(chain, "a", seconds),
            "b freezes": lambda seconds: freeze(chain, "b", seconds),
            **chance.choice(
                [
                    {"the relay freezes": lambda seconds: freeze(chain, "relay", seconds)},
                    {"the relay restarts": lambda seconds: restart(chain, "relay", seconds / 2)},
                ]
            ),
            "the link is cut": lambda seconds: cut(chain, seconds),
            "the link holds": lambda seconds: hold(chain, seconds),
        }
        # Two interruptions end within 20 s. The bridges then have 10 s to reconnect on a busy machine.
        story = {
            kind: chance.uniform(0.2, chance.choice([3, 8, 18]))
            for kind in chance.sample(sorted(kinds), chance.randint(1, 2))
        }
        told = f"seed {seed}: " + ", ".join(f"{kind} for {seconds:.1f} s" for kind, seconds in story.items())
        try:
            starts = [after(chance.uniform(0, 2), kinds[kind](seconds)) for kind, seconds in story.items()]
            count = await send_through(senders, *starts)
            missed = live.sent - len(live.numbers)
            await verify_counts(chain, missed)
        except Exception as error:
            error.add_note(told)
            raise
        return f"{told}; {count} messages, of which {missed} in live are lost"
