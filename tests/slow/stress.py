"""The class `live` with default settings under stress, beside leaves of nats-server. All clients are nats-py.

A scenario runs once on each kind of server, in the chain a – relay – b whose last link is slow. It publishes numbered
messages at `a`. Glocal must deliver all of them in order, and so at least what nats-server delivers.
"""

import argparse
import asyncio
import json
import os
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from support.checks import check
from support.directory import DIRECTORY, tls_of
from support.links.tcp import NarrowConnection, relay_tcp
from support.polling import until
from support.verdicts import require

from slow.chain import Chain, Edge, Layout, dialler_first
from slow.leaves import Leaves
from slow.processes import run_and_exit, run_apart

MBIT = 1_000_000
SUBJECT = "data"
GREETING = b"hello"
# Time without a message after which the remaining ones count as lost.
SILENCE_SECONDS = 30


class RelayedLeaves(Leaves):
    """Leaves whose slow edge passes a relay for TCP, which needs no network namespace."""

    async def start_brokers(self, addresses: dict[Edge, str]) -> None:
        edge = self.layout.slow_edge
        _, accept = dialler_first(edge)
        port = await relay_tcp(self.link, self.brokers[accept].config["bridge_port"], kind=NarrowConnection)
        await super().start_brokers({**addresses, edge: f"127.0.0.1:{port}"})


SERVERS = {"glocal": Chain, "nats-server": RelayedLeaves}


async def connect(chain: Chain, broker: str, **callbacks: Any) -> Client:
    login: dict[str, Any] = {"user": "acme", "password": "acme"} if isinstance(chain, Leaves) else {}
    return await nats.connect(chain.brokers[broker].url, tls=tls_of("acme/app@a"), **login, **callbacks)


class Subscriber:
    """A client with an event loop of its own, which the scenario can block."""

    def __init__(self) -> None:
        self.numbers: list[int] = []
        self.greetings = 0
        self.active_at = time.monotonic()
        self.disconnects = 0
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    async def subscribe(self, chain: Chain, broker: str) -> None:
        self.client = await connect(chain, broker, disconnected_cb=self.on_disconnect)
        await self.client.subscribe(SUBJECT, cb=self.on_message)

    async def on_message(self, message: Msg) -> None:
        self.active_at = time.monotonic()
        if message.data == GREETING:
            self.greetings += 1
        else:
            self.numbers.append(int.from_bytes(message.data[:4]))

    async def on_disconnect(self) -> None:
        self.disconnects += 1

    def block(self, work: Callable[..., object], *arguments: object) -> None:
        self.loop.call_soon_threadsafe(work, *arguments)

    def unbroken_count(self) -> int:
        """Returns the number of messages before the first gap."""
        return next((at for at, number in enumerate(self.numbers) if at != number), len(self.numbers))


class Run:
    """The publisher and the subscribers of one scenario."""

    def __init__(self, chain: Chain, publisher: Client) -> None:
        self.chain = chain
        self.publisher = publisher
        self.subscribers: list[Subscriber] = []
        self.sent = 0

    async def subscriber(self, broker: str) -> Subscriber:
        subscriber = Subscriber()
        subscribing = asyncio.run_coroutine_threadsafe(subscriber.subscribe(self.chain, broker), subscriber.loop)
        await asyncio.wrap_future(subscribing)
        await self.greet(subscriber)
        self.subscribers.append(subscriber)
        return subscriber

    async def greet(self, subscriber: Subscriber) -> None:
        """Waits until new messages reach the subscriber."""
        before = subscriber.greetings

        async def is_reached() -> bool:
            await self.publisher.publish(SUBJECT, GREETING)
            return subscriber.greetings > before

        await until("a message reaches the subscriber", is_reached)

    async def publish(self, count: int, size: int) -> None:
        for _ in range(count):
            await self.publisher.publish(SUBJECT, self.sent.to_bytes(4).ljust(size))
            self.sent += 1
        await self.publisher.flush(60)

    async def results(self) -> dict[str, Any]:
        published_at = time.monotonic()

        def has_ended(subscriber: Subscriber) -> bool:
            is_silent = time.monotonic() > max(published_at, subscriber.active_at) + SILENCE_SECONDS
            return subscriber.numbers[-1:] == [self.sent - 1] or subscriber.disconnects > 0 or is_silent

        await until("no further message arrives", lambda: all(map(has_ended, self.subscribers)), 240)
        return {
            "sent": self.sent,
            "received": [len(subscriber.numbers) for subscriber in self.subscribers],
            "unbroken": [subscriber.unbroken_count() for subscriber in self.subscribers],
            "disconnects": sum(subscriber.disconnects for subscriber in self.subscribers),
        }


async def pause(run: Run) -> None:
    """subscribers that pause for 3 s get all of 30,000 messages of 1 kB"""
    has_ended = threading.Event()
    for subscriber in [await run.subscriber(broker) for broker in ("a", "relay")]:
        subscriber.block(has_ended.wait)
    # On a busy machine, the pause lasts as long as the publisher needs.
    await asyncio.gather(run.publish(30_000, 1_000), asyncio.sleep(3))
    has_ended.set()


async def burst(run: Run) -> None:
    """a burst of 3,000 messages of 1 kB crosses a link of 1 Mbit/s behind a relay"""
    await run.subscriber("b")
    await run.chain.change_rate(MBIT)
    await run.publish(3_000, 1_000)


async def mixed(run: Run) -> None:
    """subscribers at all brokers get everything through random pauses and bursts"""
    chance = random.Random(int(os.environ.get("TEST_SEED", "0")))
    subscribers = [await run.subscriber(broker) for broker in ("a", "relay", "b")]
    for _ in range(6):
        chance.choice(subscribers).block(time.sleep, chance.uniform(0.1, 1.5))
        size = chance.choice([16, 300, 5_000, 200_000])
        await run.publish(min(chance.randint(1_000_000, 4_000_000) // size, 10_000), size)
        await asyncio.sleep(chance.uniform(0, 0.3))


async def busy(run: Run) -> None:
    """a client whose event loop is busy for 80 s stays connected and gets everything"""
    (await run.subscriber("a")).block(time.sleep, 80)
    for _ in range(80):
        await run.publish(1, 100)
        await asyncio.sleep(1)


async def clogged(run: Run) -> None:
    """the same holds for a client whose receive buffer is full in that time"""
    (await run.subscriber("a")).block(time.sleep, 80)
    for _ in range(80):
        await run.publish(1, 10_000)
        await asyncio.sleep(1)


async def overflow(run: Run) -> None:
    """a subscriber that misses a message is disconnected at the gap, and reconnects"""
    subscriber = await run.subscriber("a")
    is_published = threading.Event()
    subscriber.block(is_published.wait)
    await run.publish(1_000, 100_000)
    is_published.set()
    await until("the subscriber is disconnected", lambda: subscriber.disconnects or run.sent - 1 in subscriber.numbers)
    await run.greet(subscriber)


Scenario = Callable[[Run], Awaitable[None]]
SHORT_SCENARIOS: list[Scenario] = [pause, burst, mixed, overflow]
SCENARIOS: dict[str, Scenario] = {scenario.__name__: scenario for scenario in [*SHORT_SCENARIOS, busy, clogged]}


async def play(server: str, scenario: Scenario) -> None:
    async with SERVERS[server](Layout(20 * MBIT, method="link")) as chain:
        await chain.start()
        run = Run(chain, await connect(chain, "a"))
        await scenario(run)
        print(json.dumps(await run.results()))


async def results_of(server: str, name: str) -> Any:
    folder = f"{name}-{server}"
    printed = await run_apart(folder, [sys.executable, "-m", "slow.stress", "--here", server, name])
    require(printed, f"{server} ends without a result\n{(DIRECTORY / folder / 'errors').read_text()}")
    return json.loads(printed)


async def compare(name: str) -> None:
    async def on_both_servers() -> str:
        ours, theirs = await asyncio.gather(*(results_of(server, name) for server in SERVERS))
        figures = f"Glocal: {ours}; nats-server: {theirs}"
        require(ours["received"] == ours["unbroken"], f"a subscriber has a silent gap. {figures}")
        if SCENARIOS[name] is overflow:
            require(ours["disconnects"] == 1, figures)
        else:
            require(set(ours["received"]) == {ours["sent"]} and not ours["disconnects"], figures)
        return f"Glocal delivers {ours['received']}, and nats-server {theirs['received']}"

    on_both_servers.__name__, on_both_servers.__doc__ = name, SCENARIOS[name].__doc__
    await check(on_both_servers)


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--here", choices=SERVERS)
    parser.add_argument("names", nargs="*")
    options = parser.parse_args()
    if unknown := set(options.names) - set(SCENARIOS):
        sys.exit(f"error: there is no case {', '.join(unknown)}; there are {', '.join(SCENARIOS)}")
    if options.here:
        await play(options.here, SCENARIOS[options.names[0]])
        return
    names = options.names or [name for name, case in SCENARIOS.items() if case in SHORT_SCENARIOS or not options.short]
    await asyncio.gather(*map(compare, dict.fromkeys(names)))


if __name__ == "__main__":
    run_and_exit(main())
