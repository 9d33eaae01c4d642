"""A plant of Sparkplug B: nodes with births and deaths, and a host at each broker.

As in the standard, a birth has QoS 0, a death is a will with QoS 1, and neither is retained. Both have the number of their connection,
`bdSeq`, and a host ignores the death of another connection. The payloads are text instead of Protobuf, and no host asks for a rebirth.
"""

from paho_client import Client, Options
from pairs import End, Pair
from support.packets import Message
from verdict import eventually

NODES = 200
BIRTH_BYTES = 10_000
# All births together need 16 s on the link.
SETTLE_SECONDS = 90


class Node:
    def __init__(self, name: str) -> None:
        self.name = name
        self.connection = 0
        self.client: Client | None = None
        self.end: End | None = None

    async def connect(self, end: End) -> None:
        """Connects, and so takes the session over if the old connection is at the same broker."""
        if end is not self.end:
            await self.die()
        self.connection += 1
        number = b"%d " % self.connection
        options = Options(self.name, will=Message(f"spBv1.0/plant/NDEATH/{self.name}", number, 1))
        client = await end.client(f"spBv1.0/plant/NCMD/{self.name}", options=options)
        await client.publish(f"spBv1.0/plant/NBIRTH/{self.name}", number.ljust(BIRTH_BYTES), qos=0)
        await self.die()
        self.client, self.end = client, end

    async def die(self) -> None:
        if self.client and self.end:
            await self.client.vanish()
            self.end.clients.remove(self.client)
        self.client = self.end = None


def online_at(host: Client) -> dict[str, int]:
    """Returns the connection of each node that a host takes for online."""
    online: dict[str, int] = {}
    for message in host.messages[:]:
        _, _, kind, name = message.topic.split("/")
        connection = int(message.payload)
        if kind == "NBIRTH":
            online[name] = connection
        elif online.get(name) == connection:
            del online[name]
    return online


async def sparkplug(pair: Pair) -> None:
    """hosts of Sparkplug B at both brokers end with the true state of 200 nodes, after reconnects, moves and a cut on 1 Mbit/s"""
    await pair.slow_down(1_000_000)
    hosts = [await end.client("spBv1.0/#") for end in (pair.hub, pair.site)]
    await pair.await_crossing()
    nodes = [Node(f"node{number}") for number in range(NODES)]

    async def connect(first: int, last: int, end: End) -> None:
        for node in nodes[first:last]:
            await node.connect(end)

    async def settle(after: str) -> None:
        truth = {node.name: node.connection for node in nodes if node.client}

        def wrong() -> list[int]:
            views = map(online_at, hosts)
            return [sum(view.get(node.name) != truth.get(node.name) for node in nodes) for view in views]

        await eventually(f"wrong nodes at the hub and at the site after {after}", wrong, [0, 0], SETTLE_SECONDS)

    await connect(0, NODES, pair.site)
    await settle("the births")
    await connect(0, 60, pair.site)
    await connect(60, 100, pair.hub)
    await settle("reconnects and moves")

    await pair.cut()
    await connect(30, 70, pair.site)
    await connect(90, 120, pair.hub)
    for node in [*nodes[70:80], *nodes[120:150]]:
        await node.die()
    await pair.join()
    await settle("the cut")
