"""A program of nats-py at a site, with default settings but for the domain. tests/sites/programs.py explains its output.

usage: at_site.py URL CA CERT KEY SITE
"""

import asyncio
import itertools
import json
import os
import ssl
import sys

import nats
from support.polling import until

TIMEOUT = 5 if os.environ.get("CHECK_BOUNDS") != "0" else 60


async def next_value(watcher):
    # An entry of None marks the end of the stored values.
    while (entry := await watcher.updates(TIMEOUT)) is None:
        pass
    return entry.value.decode()


async def follow(watcher, seen):
    async for entry in watcher:
        if entry:
            seen.append(entry.value.decode())


async def change_through_mirror(objects):
    """Stores, replaces and deletes an object. The mirror shows each change a moment later."""

    async def has_size(size):
        return size in [info.size for info in await objects.list() if info.name == "python"]

    for size in (300_000, 200_000):
        await objects.put("python", b"x" * size)
        await until("the mirror has the object", lambda size=size: has_size(size))
    await objects.delete("python")


async def main(url, ca, cert, key, site):
    tls = ssl.create_default_context(cafile=ca)
    tls.load_cert_chain(cert, key)
    connection = await nats.connect(url, tls=tls)
    streams = connection.jetstream(domain=site, timeout=TIMEOUT)
    assert (await streams.account_info()).domain == site
    await streams.add_stream(name="python", subjects=["python"])
    await streams.purge_stream("python")
    pulled = await streams.pull_subscribe("python", "pulled")
    pushed = await streams.subscribe("python", durable="pushed", manual_ack=True)
    ordered = await streams.subscribe("python", ordered_consumer=True)
    bucket = await streams.key_value("config")
    objects = await streams.object_store("manuals")
    await change_through_mirror(objects)
    # The home has buckets of these names, too. Without a domain, a program at the site must read what it writes.
    stores = [streams, connection.jetstream(timeout=TIMEOUT)]
    own = [(await store.key_value("own"), await store.object_store("own")) for store in stores]
    seen = [None]
    follower = asyncio.create_task(follow(await bucket.watch("mode"), seen))

    for turn in itertools.count():
        payload = b"%d" % turn
        assert (await streams.publish("python", payload)).domain == site
        for message in (*await pulled.fetch(1, TIMEOUT), await pushed.next_msg(TIMEOUT)):
            assert message.data == payload, message
            await message.ack_sync(TIMEOUT)
        assert (await ordered.next_msg(TIMEOUT)).data == payload
        assert (await objects.get("pump")).data == b"pump" * 70_000
        keys, files = own[turn % 2]
        await keys.put("python", payload)
        await files.put("python", payload)
        for keys, files in own:
            assert [(await keys.get("python")).value, (await files.get("python")).data] == [payload] * 2
        assert not follower.done()
        watcher = await bucket.watch("mode")
        values = [(await bucket.get("mode")).value.decode(), await next_value(watcher), seen[-1]]
        await watcher.stop()
        print(json.dumps(values), flush=True)
        await asyncio.sleep(0.2)


asyncio.run(main(*sys.argv[1:]))
