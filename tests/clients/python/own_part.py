"""The client plant/panel of run/tests/purposes_test.sh uses its own keys and its site's readings, at the site and at the home.

usage: own_part.py URL CA CERT KEY
"""

import asyncio
import ssl
import sys
from collections.abc import Awaitable

import nats
from nats.js import JetStreamContext
from nats.js.errors import APIError

TIMEOUT = 60


async def expect_refusal(call: Awaitable[object]) -> None:
    code = None
    try:
        await call
    except APIError as error:
        code = error.code
    assert code == 403, code


async def use_keys(streams: JetStreamContext, store: str) -> None:
    config = await streams.key_value("config")
    key = f"plant.panel.{store}"
    watcher = await config.watch(key)
    assert await watcher.updates(TIMEOUT) is None
    await config.put(key, b"first")
    assert (await watcher.updates(TIMEOUT)).value == b"first"
    # Since nats-py 2.17, a put has this subject. The site has only a mirror.
    await streams.publish(f"$JS.{store}.API.$KV.config.{key}", b"second")
    assert (await watcher.updates(TIMEOUT)).value == b"second"
    assert (await config.get(key)).value == b"second"
    await expect_refusal(config.get("plant.press.speed"))
    await expect_refusal(config.watchall())


async def read_readings(streams: JetStreamContext) -> None:
    for subject in ("readings.>", "readings.hq.>"):
        await expect_refusal(streams.pull_subscribe(subject, "plant", stream="readings"))
    subscription = await streams.pull_subscribe("readings.plant.>", "plant")
    [message] = await subscription.fetch(1, timeout=TIMEOUT)
    assert (message.data, message.metadata.num_pending) == (b"71", 0), message
    await message.ack_sync(timeout=TIMEOUT)


async def main(url: str, root: str, certificate: str, key: str) -> None:
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    async with await nats.connect(url, tls=tls) as connection:
        for store in ("plant", "home"):
            streams = connection.jetstream(domain=store, timeout=TIMEOUT)
            await use_keys(streams, store)
            await read_readings(streams)
        await expect_refusal(streams.get_msg("readings", 2))


asyncio.run(main(*sys.argv[1:]))
