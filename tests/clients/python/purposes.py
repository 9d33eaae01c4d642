"""A program of nats-py with default settings, and with only the rules of run/tests/purposes_test.sh.

usage: purposes.py URL CA CERT KEY
"""

import asyncio
import ssl
import sys

import nats
from nats.js.errors import APIError, NotFoundError

TIMEOUT = 60

# Requests that the rules for the consumers 'python' and 'own', and for the buckets, must not allow.
FORBIDDEN = [
    *(f"$JS.API.CONSUMER.{action}.readings.forward-sql" for action in ["INFO", "MSG.NEXT", "RESET", "DELETE", "PAUSE", "CREATE"]),
    *(f"$JS.API.CONSUMER.{action}.readings.python" for action in ["DELETE", "PAUSE", "CREATE", "DURABLE.CREATE"]),
    *(f"$JS.API.STREAM.{action}.{name}" for action in ["PURGE", "DELETE", "UPDATE", "MSG.DELETE"] for name in ["readings", "KV_config"]),
    "$JS.ACK.readings.forward-sql.1.1.1.1.0",
    "$JS.API.CONSUMER.CREATE.readings",
    "$JS.API.CONSUMER.LIST.readings",
    "$JS.API.CONSUMER.NAMES.KV_config",
    "$JS.API.CONSUMER.RESET.KV_config.theirs",
    "$JS.API.STREAM.LIST",
    "$JS.API.STREAM.INFO.secrets",
    "$JS.plant.API.STREAM.PURGE.readings",
    "$KV.config.speed",
    "readings.plant.press",
    "orders.plant.press",
]


async def read_stream(streams):
    # Without the name of the stream, the library looks it up. It creates the consumer 'own', which the file lacks.
    for consumer in ["python", "own"]:
        subscription = await streams.pull_subscribe("readings.>", consumer)
        [message] = await subscription.fetch(1, timeout=TIMEOUT)
        assert (message.data, message.headers["Glocal-Sender"]) == (b"71", "acme/plant/press"), message
        await message.ack_sync(timeout=TIMEOUT)
        assert (await subscription.consumer_info()).num_ack_pending == 0
    await streams.delete_consumer("readings", "own")
    pushed = await streams.subscribe("readings.>", durable="own", stream="readings")
    assert (await pushed.next_msg(TIMEOUT)).data == b"71"
    await streams.delete_consumer("readings", "own")


async def use_buckets(streams):
    config = await streams.key_value("config")
    assert (await config.get("speed")).value == b"7"
    assert await config.keys() == ["speed"]
    assert (await (await config.watchall()).updates(TIMEOUT)).value == b"7"

    state = await streams.key_value("state")
    watcher = await state.watch("python")
    assert await watcher.updates(TIMEOUT) is None
    await state.put("python", b"new")
    assert (await watcher.updates(TIMEOUT)).value == b"new"

    files = await streams.object_store("files")
    for size in (300_000, 5_000_000):
        await files.put("python", b"x" * size)
        assert len((await files.get("python")).data) == size
    assert (await streams.publish("results", b"done")).stream == "results"


async def fails(kind, call):
    try:
        await call
    except kind:
        return
    raise AssertionError(f"no {kind.__name__}")


async def try_the_rest(connection, streams, errors):
    await fails(NotFoundError, streams.consumer_info("KV_config", "theirs"))
    await fails(NotFoundError, streams.delete_consumer("KV_config", "theirs"))
    await fails(APIError, streams.add_consumer("KV_config", name="theirs", inactive_threshold=1))
    await fails(NotFoundError, streams.find_stream_name_by_subject("secrets"))
    await fails(nats.errors.NoRespondersError, connection.request("$JS.API.CONSUMER.MSG.NEXT.KV_config.theirs", b"1", TIMEOUT))
    assert errors.empty(), errors.get_nowait()

    for subject in FORBIDDEN:
        await connection.publish(subject, reply=connection.new_inbox())
        assert f'publish to "{subject.lower()}"' in await asyncio.wait_for(errors.get(), TIMEOUT), subject
    for subject in [">", "_INBOX.>", "_INBOX.*.*", "_INBOX.hq.admin.>", "orders.>", "secrets"]:
        await connection.subscribe(subject)
        assert f'subscription to "{subject.lower()}"' in await asyncio.wait_for(errors.get(), TIMEOUT), subject


async def main(url, root, certificate, key):
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    errors = asyncio.Queue()

    async def on_error(error):
        errors.put_nowait(str(error).lower())

    async with await nats.connect(url, tls=tls, error_cb=on_error) as connection:
        streams = connection.jetstream(timeout=TIMEOUT)
        await read_stream(streams)
        await use_buckets(streams)
        await try_the_rest(connection, streams, errors)


asyncio.run(main(*sys.argv[1:]))
