"""Key-value buckets and object stores with nats-py. Each call's result or error is a fact, so both servers give a transcript."""

import asyncio
import hashlib
import os
import random

import nats.errors
from harness import SLACK
from nats.js import JetStreamContext
from nats.js.api import ObjectMeta, ObjectMetaOptions
from nats.js.kv import KeyValue
from support.polling import until

WAIT_S = 6 * SLACK
IS_LONG = os.environ.get("ALL_CLIENTS") != "0"
RANDOM_CALLS = 600 if IS_LONG else 32
WATCHERS = 1000 if IS_LONG else 20
KEYS = ["a", "a", "b", "c.x", "c.y"]


async def info_after_deliveries(subscription, ask=JetStreamContext.PushSubscription.consumer_info):
    """Holds back nats-server's information about a consumer until the deliveries that it counts have arrived.

    On a busy machine it can overtake them, and a watcher then takes the bucket for empty. Glocal must keep the order by itself.
    """
    info = await ask(subscription)
    if subscription._conn._server_info["server_name"] == "reference":
        await until("the deliveries have arrived", lambda: subscription.delivered >= info.delivered.consumer_seq)
    return info


JetStreamContext.PushSubscription.consumer_info = info_after_deliveries


def shown(value):
    """Returns a result without times and random names."""
    if isinstance(value, list):
        return list(map(shown, value))
    if isinstance(value, bytes):
        return value.decode("latin-1") if len(value) < 20 else hashlib.sha256(value).hexdigest()
    if isinstance(value, KeyValue.Entry):
        return [value.key, shown(value.value), value.revision, value.delta, value.operation]
    if hasattr(value, "stream_info"):
        state = value.stream_info.state
        return [state.messages, state.first_seq, state.last_seq, value.ttl]
    if hasattr(value, "digest"):
        return [value.name, value.description, value.size, value.chunks, value.digest, value.deleted]
    if hasattr(value, "info"):
        return [*shown(value.info), shown(value.data)]
    return value


async def outcome(call):
    try:
        return shown(await call)
    except nats.errors.TimeoutError:
        raise
    except nats.errors.Error as error:
        return f"{type(error).__name__} {getattr(error, 'err_code', None)}"


async def jetstream(s):
    return (await s.connect()).jetstream(timeout=WAIT_S)


async def current(watcher):
    """Returns the entries up to the mark that ends the stored ones."""
    entries = []
    while entry := await watcher.updates(WAIT_S):
        entries.append(entry)
    return entries


async def watch_once(bucket, *keys, **options):
    watcher = await bucket.watch(*keys, **options)
    entries = await current(watcher)
    await watcher.stop()
    return entries


async def key_values(s):
    js = await jetstream(s)
    s.expect("no bucket", await outcome(js.key_value(s.prefix)), "BucketNotFoundError None")
    kv = await js.create_key_value(bucket=s.prefix, history=2, max_value_size=200)
    s.expect("no keys", await outcome(kv.keys()), "NoKeysError None")
    watcher = await kv.watchall()
    s.expect("empty", await current(watcher), [])
    s.expect("create", await kv.create("a", b"one"), 1)
    s.expect("watched", shown(await watcher.updates(WAIT_S)), ["a", "one", 1, 0, None])
    await watcher.stop()
    s.expect("create again", await outcome(kv.create("a", b"two")), "KeyWrongLastSequenceError None")
    s.expect("update", await kv.update("a", b"two", last=1), 2)
    s.expect("put", [await kv.put("a", b"three"), await kv.put("b", b"")], [3, 4])
    s.expect("history", [entry.value.decode() for entry in await kv.history("a")], ["two", "three"])
    s.expect("keys", await kv.keys(), ["a", "b"])
    s.fact("too large", await outcome(kv.put("a", bytes(201))))
    s.fact("other settings", await outcome(js.create_key_value(bucket=s.prefix, history=3)))
    await kv.delete("a")
    await kv.purge("b")
    s.fact("markers", shown(await watch_once(kv, ">", include_history=True)))
    await kv.purge_deletes(olderthan=0)
    s.expect("without markers", (await kv.status()).values, 0)
    await js.delete_key_value(s.prefix)
    s.expect("deleted", await outcome(js.key_value(s.prefix)), "BucketNotFoundError None")


def key_call(chance, kv, last):
    key = chance.choice(KEYS)
    value = chance.randbytes(chance.choice([0, 3, 3, 3000]))
    revision = max(1, last - chance.randrange(4))
    pattern = chance.choice([">", "*", "c.*", key])
    options = {name: chance.random() < 0.3 for name in ("include_history", "ignore_deletes", "meta_only")}
    calls = {
        f"put {key}": lambda: kv.put(key, value),
        f"create {key}": lambda: kv.create(key, value),
        f"update {key} {revision}": lambda: kv.update(key, value, last=revision),
        f"delete {key}": lambda: kv.delete(key),
        f"delete {key} {revision}": lambda: kv.delete(key, last=revision),
        f"purge {key}": lambda: kv.purge(key),
        f"get {key}": lambda: kv.get(key),
        f"get {key} {revision}": lambda: kv.get(key, revision),
        f"history {key}": lambda: kv.history(key),
        f"watch {pattern} {options}": lambda: watch_once(kv, pattern, **options),
        "keys": kv.keys,
    }
    return chance.choices(list(calls.items()), [5, *[1] * (len(calls) - 1)])[0]


async def random_keys(s):
    """The same random calls on both servers. A watcher on another connection sees each change."""
    js = await jetstream(s)
    for history, direct in ((1, True), (3, False)):
        chance = random.Random(history)
        kv = await js.create_key_value(bucket=s.prefix, history=history, direct=direct)
        watcher = await (await (await jetstream(s)).key_value(s.prefix)).watchall()
        await current(watcher)
        last = 0
        for number in range(RANDOM_CALLS // 2):
            name, call = key_call(chance, kv, last)
            facts = [await outcome(call()), shown(status := await kv.status())]
            if status.stream_info.state.last_seq > last:
                last += 1
                facts.append(shown(await watcher.updates(WAIT_S)))
            s.fact(f"history {history}, {number}: {name}", facts)
        await watcher.stop()
        await js.delete_key_value(s.prefix)


async def many_watchers(s):
    js = await jetstream(s)
    kv = await js.create_key_value(bucket=s.prefix)
    await kv.put("a", b"old")
    watchers = []
    while len(watchers) < WATCHERS:
        watchers += await asyncio.gather(*(kv.watchall() for _ in range(20)))
    stored = [shown(await current(watcher)) for watcher in watchers]
    s.expect("have the old value", stored.count([["a", "old", 1, 0, None]]), WATCHERS)
    await kv.put("a", b"new")
    updates = [shown(await watcher.updates(WAIT_S)) for watcher in watchers]
    s.expect("have the new value", updates.count(["a", "new", 2, 0, None]), WATCHERS)
    await js.delete_key_value(s.prefix)


async def time_to_live(s):
    js = await jetstream(s)
    # The marker outlives the scenario, so a watcher finds it however late it is.
    kv = await js.create_key_value(bucket=s.prefix, limit_marker_ttl=3600)
    s.expect("marker's time", (await kv.status()).marker_ttl, 3600)
    await kv.create("long", b"stays", msg_ttl=3600)
    watcher = await kv.watch("short")
    await current(watcher)
    await kv.create("short", b"goes", msg_ttl=1)
    while (entry := await watcher.updates(WAIT_S)).operation is None:
        pass
    s.expect("marker", shown(entry), ["short", "", 3, 0, "PURGE"])
    s.fact("marker's headers", (await js.get_msg(f"KV_{s.prefix}", 3)).headers)
    s.expect("keys", await kv.keys(), ["long"])
    await js.delete_key_value(s.prefix)


async def objects(s):
    js = await jetstream(s)
    store = await js.create_object_store(s.prefix)
    s.expect("no objects", await outcome(store.list()), "NotFoundError None")
    # The long form needs answers to flow control.
    large = random.Random(0).randbytes(12 << 20 if IS_LONG else 300 << 10)
    s.fact("put", await outcome(store.put("large", large)))
    s.expect("is equal", (await store.get("large")).data == large, True)
    watcher = await store.watch()
    s.fact("stored", shown(await current(watcher)))
    await store.put("large", b"small")
    s.fact("watched", shown(await watcher.updates(WAIT_S)))
    s.expect("messages after replacing", (await store.status()).stream_info.state.messages, 2)
    await store.seal()
    s.expect("sealed", (await store.get("large")).data.decode(), "small")
    s.fact("put after sealing", await outcome(store.put("late", b"no")))
    await js.delete_object_store(s.prefix)
    s.expect("deleted", await outcome(js.object_store(s.prefix)), "BucketNotFoundError None")


def object_call(chance, store):
    name = chance.choice(["a", "a", "b/c d.txt", "ü"])
    data = chance.randbytes(chance.choice([0, 1, 1000, 3500]))
    meta = ObjectMeta(name=name, description=str(chance.random()), options=ObjectMetaOptions(max_chunk_size=1000))
    calls = {
        f"put {name} {len(data)}": lambda: store.put(name, data, meta),
        f"get {name}": lambda: store.get(name),
        f"info {name}": lambda: store.get_info(name, show_deleted=True),
        f"describe {name}": lambda: store.update_meta(name, meta),
        f"delete {name}": lambda: store.delete(name),
        "list": store.list,
    }
    return chance.choices(list(calls.items()), [3, 3, 1, 1, 1, 1])[0]


async def random_objects(s):
    js = await jetstream(s)
    store = await js.create_object_store(s.prefix)
    chance = random.Random(0)
    for number in range(RANDOM_CALLS // 2):
        name, call = object_call(chance, store)
        s.fact(f"{number}: {name}", [await outcome(call()), shown(await store.status())])
    await js.delete_object_store(s.prefix)


SCENARIOS = [key_values, random_keys, many_watchers, time_to_live, objects, random_objects]
