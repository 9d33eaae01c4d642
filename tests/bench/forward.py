"""The part 'delay' of run/bench/forward.sh. Prints the median and the 99th percentile of the delay, in milliseconds.

The delay lasts from a subscriber at the source to one at the receiver, so it includes the commit at the source.

forward.py URL ROOT CERT KEY URL ROOT CERT KEY
"""

import asyncio
import ssl
import statistics
import sys
import time

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg

MESSAGES = 1000
PAUSE_S = 0.01
PATIENCE_S = 30


async def listen(url: str, root: str, cert: str, key: str) -> tuple[Client, asyncio.Queue[float]]:
    """Returns a connection, and the times at which it gets the messages."""
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(cert, key)
    connection = await nats.connect(url, tls=tls)
    times: asyncio.Queue[float] = asyncio.Queue()

    async def note(_: Msg) -> None:
        times.put_nowait(time.monotonic())

    await connection.subscribe("ticks.new", cb=note)
    await connection.flush()
    return connection, times


async def main() -> None:
    source, left = await listen(*sys.argv[1:5])
    receiver, arrived = await listen(*sys.argv[5:9])
    delays = []
    for _ in range(MESSAGES):
        await source.jetstream().publish("ticks.new", bytes(256))
        arrival = await asyncio.wait_for(arrived.get(), PATIENCE_S)
        delays.append(1000 * (arrival - await left.get()))
        await asyncio.sleep(PAUSE_S)
    print(f"{statistics.median(delays):.1f} {statistics.quantiles(delays, n=100)[98]:.1f}")
    await source.close()
    await receiver.close()


asyncio.run(main())
