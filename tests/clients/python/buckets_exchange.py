"""The side of nats-py in run/tests/buckets_test.sh. It checks what glocal has stored, and stores what glocal checks.

usage: buckets_exchange.py URL CA CERT KEY FILE
"""

import asyncio
import ssl
import sys
from pathlib import Path

import nats
from nats.js import api


async def read_keys(js, contents):
    store = await js.key_value("ours")
    assert (await store.get("a.b")).value == b"two"
    assert (await store.get("bytes")).value == contents[:1000]
    assert sorted(await store.keys()) == ["a.b", "bytes"]
    assert [entry.value for entry in await store.history("a.b")] == [b"one", b"two"]
    assert [entry.operation for entry in await store.history("deleted")] == [None, "DEL"]
    assert [entry.operation for entry in await store.history("purged")] == ["PURGE"]
    await store.create("deleted", b"again")


async def read_objects(js, contents):
    store = await js.object_store("ours")
    result = await store.get("dir/größe?.bin")
    assert result.data == contents
    assert (result.info.description, result.info.headers) == ("a file", {"Kind": ["test"]})
    assert (await store.get("empty")).data == b""
    assert sorted(info.name for info in await store.list() if not info.deleted) == ["dir/größe?.bin", "empty"]
    assert (await store.get_info("deleted", show_deleted=True)).deleted


async def write_keys(js, contents):
    store = await js.create_key_value(bucket="theirs", history=3)
    await store.update("a.b", b"two", await store.put("a.b", b"one"))
    await store.put("bytes", contents[:1000])
    for key in ("deleted", "purged"):
        await store.put(key, b"x")
    await store.delete("deleted")
    await store.purge("purged")


async def write_objects(js, contents):
    store = await js.create_object_store("theirs")
    await store.put("../../größe?.bin", contents, api.ObjectMeta(headers={"Kind": "test"}))
    await store.put("deleted", b"x")
    await store.delete("deleted")
    link = api.ObjectMetaOptions(link=api.ObjectLink("ours", "dir/größe?.bin"), max_chunk_size=1)
    await store.put("link", b"", api.ObjectMeta(options=link))


async def main(url, ca, cert, key, contents):
    tls = ssl.create_default_context(cafile=ca)
    tls.load_cert_chain(cert, key)
    async with await nats.connect(url, tls=tls, connect_timeout=30) as connection:
        for step in (read_keys, read_objects, write_keys, write_objects):
            await asyncio.wait_for(step(connection.jetstream(timeout=30), contents), 60)


asyncio.run(main(*sys.argv[1:5], Path(sys.argv[5]).read_bytes()))
