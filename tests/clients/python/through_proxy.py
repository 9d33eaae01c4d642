"""The clients of run/tests/proxy_test.sh: unmodified nats-py without TLS.

usage: through_proxy.py work URL ROUNDS | login URL

  work     publishes, requests and pulls while the file ROUNDS exists, and prints a line after each round. A round
           may fail only if the connection is lost in it. The line has the number of reconnections so far
  login    makes one request, or prints the refusal and fails
"""

import asyncio
import sys
from pathlib import Path

import nats
from nats.aio.client import Client

# A backstop for a busy machine, in seconds.
TIMEOUT_S = 60


async def ask(client: Client, payload: bytes) -> None:
    """Sends a request to the responder of another agent, once the client's broker knows of it."""
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            try:
                answer = await client.request("echo", payload, timeout=TIMEOUT_S)
                break
            except nats.errors.NoRespondersError:
                await asyncio.sleep(0.05)
    assert answer.data == payload, answer


async def work(url: str, rounds: str) -> None:
    lost = asyncio.Event()
    back = asyncio.Event()

    async def on_lost() -> None:
        back.clear()
        lost.set()

    async def on_back() -> None:
        back.set()

    client = await nats.connect(
        url, connect_timeout=TIMEOUT_S, reconnect_time_wait=0.2, disconnected_cb=on_lost, reconnected_cb=on_back
    )
    # Both subscriptions are made once, so they must survive each reconnection.
    events = await client.subscribe("event")
    streams = client.jetstream(timeout=TIMEOUT_S)
    await ask(client, b"first")
    await streams.add_stream(name="jobs", subjects=["jobs.new"], retention="workqueue")
    # A job or its acknowledgement may be lost with the connection. The job then comes again after this time.
    worker = await streams.pull_subscribe("jobs.new", "workers", config=nats.js.api.ConsumerConfig(ack_wait=2))
    unfinished: set[int] = set()

    async def finish_jobs() -> None:
        while unfinished:
            try:
                (job,) = await worker.fetch(1, 1)
            except TimeoutError:
                continue
            unfinished.discard(job.metadata.sequence.stream)
            await job.ack_sync(TIMEOUT_S)

    async def one_round(number: int) -> None:
        # The larger payloads fill several of the proxy's buffers.
        payload = f"{number} ".encode() * (50_000 if number % 4 == 0 else 1)
        await client.publish("event", payload, headers={"Round": str(number)})
        while (event := await events.next_msg(TIMEOUT_S)).headers != {"Round": str(number)}:
            pass
        assert event.data == payload, event
        await ask(client, payload)
        unfinished.add((await streams.publish("jobs.new", payload)).seq)
        await asyncio.wait_for(finish_jobs(), TIMEOUT_S)

    number = 0
    while Path(rounds).exists():
        number += 1
        running, losing = asyncio.create_task(one_round(number)), asyncio.create_task(lost.wait())
        await asyncio.wait((running, losing), return_when=asyncio.FIRST_COMPLETED)
        losing.cancel()
        if lost.is_set():
            running.cancel()
            await asyncio.wait_for(back.wait(), TIMEOUT_S)
            lost.clear()
            continue
        running.result()
        print("reconnections", client.stats["reconnects"], flush=True)
        await asyncio.sleep(0.1)
    print("unfinished", len(unfinished))
    await client.close()


async def login(url: str) -> None:
    try:
        client = await nats.connect(url, connect_timeout=TIMEOUT_S, allow_reconnect=False)
    except nats.errors.Error as error:
        sys.exit(str(error))
    await ask(client, b"ping")
    await client.close()


match sys.argv[1:]:
    case ["work", url, rounds]:
        asyncio.run(work(url, rounds))
    case ["login", url]:
        asyncio.run(login(url))
    case _:
        sys.exit(__doc__)
