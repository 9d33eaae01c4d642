"""The clients of run/tests/migrate_test.sh and run/bench/migrate.sh, with unmodified nats-py.

usage: migrate.py COMMAND ARGUMENT…

  fill SERVER LEDGER              makes the streams, buckets and consumers of an account
  traffic SERVER LEDGER ROUNDS    changes some of them while the file ROUNDS exists, and prints a line after each round
  log SERVER STREAM COUNT         adds messages of 100 bytes to a log
  idle SERVER FLAG                makes the file FLAG, and waits at a consumer of UNUSED while that exists
  lease SERVER                    adds a message to LEASES that expires soon
  read SERVER [STREAM…]           prints all that a client can read, one fact in each line
  places SERVER STREAM…           prints the positions of the consumers
  kept SERVER LEDGER              checks that the queues have exactly the unfinished messages
  closed SERVER STREAM SUBJECT    checks that a client can neither find the stream nor store in it
  resume SERVER LEDGER            works on after a move, and prints a line for each check

SERVER is a URL, or URL,ROOT,CERTIFICATE,KEY.
The file LEDGER has the sequences that each consumer has not acknowledged.
"""

import asyncio
import contextlib
import hashlib
import json
import logging
import math
import os
import random
import ssl
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js import errors
from support.polling import until

# A backstop for a busy machine, in seconds.
TIMEOUT_S = 60
HOUR_NS = 3600 * 10**9
# The command reads 4,096 messages at once, so the test can stop it twice within this log.
ARCHIVE_MESSAGES = 10_000
# Number of rounds in which a worker may leave a job open. The open jobs stay below max_ack_pending.
CARELESS_ROUNDS = 500
RANDOM = random.Random(os.environ.get("TEST_SEED", "0"))

Json = dict[str, Any]


def same(found: object, wanted: object) -> None:
    assert found == wanted, f"found {found!r}, should be {wanted!r}"


def digest(data: bytes | None) -> str:
    return f"{len(data or b'')}:{hashlib.sha256(data or b'').hexdigest()[:16]}"


class Account:
    """One connection, with the ledger of its workers."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.js = client.jetstream(timeout=TIMEOUT_S)
        # Sequences by "STREAM.consumer".
        self.unfinished: dict[str, list[int]] = {}

    async def api(self, request: str, **body: object) -> Json:
        """Returns the answer as it is. The types of nats-py lack some settings, and round times."""
        answer = await self.client.request(f"$JS.API.{request}", json.dumps(body).encode() if body else b"", TIMEOUT_S)
        result: Json = json.loads(answer.data)
        assert "error" not in result, f"{request}: {result}"
        return result

    async def add_stream(self, name: str, **config: object) -> None:
        await self.api(f"STREAM.CREATE.{name}", name=name, subjects=[f"{name.lower()}.>"], **config)

    async def add_worker(self, stream: str, name: str, **settings: object) -> None:
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": HOUR_NS, **settings}
        await self.api(f"CONSUMER.CREATE.{stream}.{name}", stream_name=stream, config=config)
        self.unfinished[f"{stream}.{name}"] = []

    async def put(self, subject: str, *workers: str, **headers: str) -> int:
        """Stores a random message for these consumers, and returns its sequence."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        stored = await self.js.publish(subject, RANDOM.randbytes(RANDOM.randrange(200)), headers=headers or None)
        for worker in workers:
            self.unfinished[f"{stored.stream}.{worker}"].append(stored.seq)
        return stored.seq

    async def pull(self, worker: str, count: int, **options: object) -> list[Msg]:
        inbox = await self.client.subscribe(self.client.new_inbox())
        request = json.dumps({"batch": count, **options}).encode()
        await self.client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{worker}", request, reply=inbox.subject)
        messages = []
        while len(messages) < count:
            message = await inbox.next_msg(TIMEOUT_S)
            assert message.reply, f"{worker} sends {message.headers} after {len(messages)} of {count} messages"
            messages.append(message)
        await inbox.unsubscribe()
        return messages

    async def work(self, worker: str, count: int, left_open: tuple[int, ...] = (), **options: object) -> None:
        """Pulls messages, and acknowledges all but those at the indexes `left_open`."""
        for index, message in enumerate(await self.pull(worker, count, **options)):
            if index not in left_open:
                await message.ack_sync(TIMEOUT_S)
                self.unfinished[worker].remove(message.metadata.sequence.stream)

    async def state(self, stream: str) -> Json:
        state: Json = (await self.api(f"STREAM.INFO.{stream}"))["state"]
        return state

    async def by_gets(self, stream: str) -> AsyncIterator[Json]:
        state, seq = await self.state(stream), 0
        for _ in range(state["messages"]):
            message = (await self.api(f"STREAM.MSG.GET.{stream}", seq=seq + 1, next_by_subj=">"))["message"]
            seq = message["seq"]
            yield message

    async def consumers(self, stream: str) -> list[Json]:
        listed = (await self.api(f"CONSUMER.LIST.{stream}"))["consumers"] or []
        return sorted((one for one in listed if one["config"].get("durable_name")), key=lambda one: one["name"])


# ── Before the move ───────────────────────────────────────────────────────────


async def fill(account: Account, ledger: str) -> None:
    for part in (fill_logs, fill_queues, fill_buckets, fill_settings):
        await part(account)
    Path(ledger).write_text(json.dumps(account.unfinished))


async def log(account: Account, stream: str, count: str) -> None:
    await account.add_stream(stream)
    for number in range(1, int(count) + 1):
        subject, payload = f"{stream.lower()}.{number % 16}", RANDOM.randbytes(100)
        # An answer now and then keeps the server's queue of the stream short.
        if number % 2000 == 0 or number == int(count):
            await account.js.publish(subject, payload)
        else:
            await account.client.publish(subject, payload)


async def fill_logs(account: Account) -> None:
    await log(account, "ARCHIVE", str(ARCHIVE_MESSAGES))
    await account.js.purge_stream("ARCHIVE", seq=50)
    await account.js.purge_stream("ARCHIVE", subject="archive.7")
    for seq in (4200, 4201, ARCHIVE_MESSAGES):
        await account.js.delete_msg("ARCHIVE", seq)

    await account.add_stream("EVENTS", duplicate_window=HOUR_NS, max_age=24 * HOUR_NS, description="größe")
    await account.add_worker("EVENTS", "audit", filter_subject="events.audit")
    await account.put("events.once", Nats_Msg_Id="once")
    await account.js.publish("events.empty", b"")
    await account.js.publish("events.largest", RANDOM.randbytes(1024 * 1024))
    for number in range(20):
        await account.put("events.audit", "audit", Trace=f"trace {number}")
    await account.work("EVENTS.audit", 12, left_open=(5, 9))

    await account.add_stream("EMPTIED", storage="memory")
    for _ in range(5):
        await account.put("emptied.x")
    await account.js.purge_stream("EMPTIED")
    await account.add_stream("UNUSED")

    await account.add_stream("LEASES", allow_msg_ttl=True)
    for ttl in ("never", "1s", "2h", "1s", "never"):
        await account.put("leases.x", Nats_TTL=ttl)
    await until_leases_end(account)


async def fill_queues(account: Account) -> None:
    # Traffic changes JOBS and NEWS. The other two stay as they are.
    for stream in ("JOBS", "TASKS"):
        await account.add_stream(stream, retention="workqueue")
        for kind in ("mail", "print"):
            await account.add_worker(stream, kind, filter_subject=f"{stream.lower()}.{kind}")
        for kind in ("mail", "print") * 40:
            await account.put(f"{stream.lower()}.{kind}", kind)
        await account.work(f"{stream}.mail", 30, left_open=(3, 4, 17))
        await account.work(f"{stream}.print", 10)
    for stream in ("NEWS", "NOTICES"):
        await account.add_stream(stream, retention="interest")
        for reader in ("fast", "slow"):
            await account.add_worker(stream, reader)
        for _ in range(30):
            await account.put(f"{stream.lower()}.x", "fast", "slow")
        await account.work(f"{stream}.fast", 30)
        await account.work(f"{stream}.slow", 15, left_open=(6,))


async def fill_buckets(account: Account) -> None:
    for name in ("settings", "sessions"):
        bucket = await account.js.create_key_value(bucket=name, history=3, direct=True)
        for number in range(5):
            for key in ("kept", "deleted", "purged"):
                await bucket.put(key, f"{key} {number}".encode())
        await bucket.update("created", b"second", await bucket.create("created", b"first"))
        await bucket.delete("deleted")
        await bucket.purge("purged")
    files = await account.js.create_object_store("files")
    for name, size in (("replaced", 200_000), ("dir/größe.bin", 400_000), ("deleted", 1000), ("replaced", 150_000)):
        await files.put(name, RANDOM.randbytes(size))
    await files.delete("deleted")


async def fill_settings(account: Account) -> None:
    await account.add_stream("ORDERS", republish={"src": "orders.>", "dest": "seen.>"})
    # A second transformation of a stored subject would show.
    await account.add_stream("RAW", subject_transform={"src": "raw.>", "dest": "raw.cooked.>"})
    await account.add_stream("COUNTS", allow_msg_counter=True)
    await account.add_stream("RANKED", retention="workqueue")
    await account.add_worker("RANKED", "ranked", priority_groups=["near"], priority_policy="overflow")
    for number in range(1, 11):
        await account.put("orders.old")
        await account.put("raw.old")
        await account.js.publish("counts.visits", b"", headers={"Nats-Incr": f"+{number}"})
        await account.put("ranked.x", "ranked")
    await account.work("RANKED.ranked", 5, left_open=(1,), group="near")


async def traffic(account: Account, ledger: str, rounds: str) -> None:
    account.unfinished = json.loads(Path(ledger).read_text())
    sessions = await account.js.key_value("sessions")
    files = await account.js.object_store("files")
    notes: list[int] = []
    number = 0
    while Path(rounds).exists():
        number += 1
        notes.append(await account.put("events.note", Round=str(number)))
        if number % 3 == 0:
            await account.js.delete_msg("EVENTS", notes.pop(RANDOM.randrange(len(notes))))
        await account.put("jobs.mail", "mail")
        await account.work("JOBS.mail", 1, left_open=(0,) if number % 7 == 0 and number < CARELESS_ROUNDS else ())
        await account.put("news.x", "fast", "slow")
        await account.work("NEWS.fast", 1)
        if number % 2 == 0:
            await account.work("NEWS.slow", 1)
        await sessions.put(f"user{RANDOM.randrange(8)}", RANDOM.randbytes(20))
        if number % 5 == 0:
            await RANDOM.choice((sessions.delete, sessions.purge))(f"user{RANDOM.randrange(8)}")
            await files.put("busy", RANDOM.randbytes(3000))
        print(number, flush=True)
        await asyncio.sleep(0.1)
    Path(ledger).write_text(json.dumps(account.unfinished))


async def idle(account: Account, flag: str) -> None:
    await account.add_worker("UNUSED", "idle")
    inbox = await account.client.subscribe(account.client.new_inbox())
    await account.client.publish("$JS.API.CONSUMER.MSG.NEXT.UNUSED.idle", b"1", reply=inbox.subject)
    await account.client.flush()
    Path(flag).touch()
    await until("the script removes the flag", lambda: not Path(flag).exists(), math.inf)
    await account.js.delete_consumer("UNUSED", "idle")


async def lease(account: Account) -> None:
    await account.put("leases.short", Nats_TTL="6s")


async def until_leases_end(account: Account) -> None:
    async def have_ended() -> bool:
        return (await account.state("LEASES"))["messages"] <= 3

    await until("the leases have ended", have_ended, TIMEOUT_S)
    same((await account.state("LEASES"))["messages"], 3)


# ── Reading ───────────────────────────────────────────────────────────────────

STREAM_SETTINGS = (
    *("subjects", "description", "retention", "max_age", "max_msgs_per_subject", "duplicate_window"),
    *("allow_msg_ttl", "allow_msg_counter", "allow_rollup_hdrs", "republish", "subject_transform"),
)
CONSUMER_SETTINGS = ("filter_subject", "deliver_policy", "ack_policy", "ack_wait", "priority_groups", "priority_policy")


async def read(account: Account, *streams: str) -> None:
    for stream in streams or sorted((await account.api("STREAM.NAMES"))["streams"] or []):
        if stream == "LEASES":
            await until_leases_end(account)
        info = await account.api(f"STREAM.INFO.{stream}")
        config, state = info["config"], info["state"]
        for key in STREAM_SETTINGS:
            print(stream, key, json.dumps(config.get(key) or None, sort_keys=True))
        print(stream, "state", [state[key] for key in ("messages", "first_seq", "last_seq", "last_ts")])
        for consumer in await account.consumers(stream):
            print(stream, "consumer", consumer["name"], [consumer["config"].get(key) for key in CONSUMER_SETTINGS])
        if config["retention"] == "limits":
            await read_log(account, stream, state["messages"])
        else:
            async for message in account.by_gets(stream):
                print(stream, [message.get(key) or None for key in ("seq", "time", "subject", "hdrs", "data")])
        if stream.startswith("KV_"):
            await read_keys(account, stream.removeprefix("KV_"))
        if stream.startswith("OBJ_"):
            await read_objects(account, stream.removeprefix("OBJ_"))


async def read_log(account: Account, stream: str, count: int) -> None:
    # By default, the consumer would end after 5 s without a pull. A batch can take longer on a busy machine.
    config = {"ack_policy": "none", "inactive_threshold": HOUR_NS}
    name = (await account.api(f"CONSUMER.CREATE.{stream}", stream_name=stream, config=config))["name"]
    for done in range(0, count, 500):
        for message in await account.pull(f"{stream}.{name}", min(500, count - done)):
            tokens = message.reply.split(".")
            # The long form begins with a domain and an account.
            time_ns = tokens[7 if len(tokens) == 9 else 9]
            seq = message.metadata.sequence.stream
            print(stream, seq, time_ns, message.subject, message.headers, digest(message.data))
    await account.js.delete_consumer(stream, name)


async def read_keys(account: Account, name: str) -> None:
    bucket = await account.js.key_value(name)
    for key in ("kept", "deleted", "purged", "created", *(f"user{number}" for number in range(8))):
        with contextlib.suppress(errors.KeyNotFoundError):
            entry = await bucket.get(key)
            print("key", name, key, entry.revision, entry.value)
    watcher = await bucket.watchall(include_history=True)
    left = (await account.state(f"KV_{name}"))["messages"]
    while left:
        # The mark for the end of the history may come before its last entries.
        if update := await watcher.updates(TIMEOUT_S):
            print("history", name, update.key, update.revision, update.created, update.operation, update.value)
            left -= 1
    await watcher.stop()


async def read_objects(account: Account, name: str) -> None:
    store = await account.js.object_store(name)
    for key in ("replaced", "dir/größe.bin", "deleted", "busy"):
        with contextlib.suppress(errors.ObjectNotFoundError):
            found = await store.get(key)
            print("object", name, key, found.info.nuid, found.info.mtime, found.info.digest, digest(found.data))


async def places(account: Account, *streams: str) -> None:
    for stream in streams:
        for consumer in await account.consumers(stream):
            marks = (consumer["delivered"], consumer["ack_floor"])
            positions = [(mark["consumer_seq"], mark["stream_seq"]) for mark in marks]
            print(stream, consumer["name"], positions, consumer["num_ack_pending"], consumer["num_pending"])


async def kept(account: Account, ledger: str) -> None:
    unfinished = json.loads(Path(ledger).read_text())
    for stream in ("JOBS", "TASKS", "NEWS", "NOTICES", "RANKED"):
        wanted = {seq for worker, seqs in unfinished.items() if worker.startswith(f"{stream}.") for seq in seqs}
        same([message["seq"] async for message in account.by_gets(stream)], sorted(wanted))
    for worker, seqs in unfinished.items():
        info = await account.api(f"CONSUMER.INFO.{worker}")
        same((worker, info["num_pending"] + info["num_ack_pending"]), (worker, len(seqs)))


async def closed(account: Account, stream: str, subject: str) -> None:
    same((await account.api("STREAM.NAMES"))["streams"] or [], [])
    attempts: list[Callable[[], Awaitable[object]]] = [
        lambda: account.js.stream_info(stream),
        lambda: account.js.get_last_msg(stream, subject),
        lambda: account.js.add_consumer(stream, durable_name="early"),
        lambda: account.js.publish(subject, b"early"),
    ]
    for attempt in attempts:
        with contextlib.suppress(errors.APIError, errors.NoStreamResponseError):
            raise AssertionError(f"a client got {await attempt()}")


# ── After the move ────────────────────────────────────────────────────────────


async def resume(account: Account, ledger: str) -> None:
    account.unfinished = json.loads(Path(ledger).read_text())
    for check in (workers_resume, sequences_resume, revisions_resume, ids_are_known, settings_apply):
        try:
            await check(account)
            print(f"ok    {check.__doc__}")
        except (AssertionError, nats.errors.Error) as error:
            print(f"FAIL  {check.__doc__}\n      {error!r}")


async def workers_resume(account: Account) -> None:
    """each consumer gets all its unfinished messages, and none before the first of them"""
    for worker, unfinished in account.unfinished.items():
        count = (await account.api(f"CONSUMER.INFO.{worker}"))["num_pending"]
        options = {"group": "near"} if worker == "RANKED.ranked" else {}
        messages = await account.pull(worker, count, **options) if count else []
        got = [message.metadata.sequence.stream for message in messages]
        same((worker, got[:1], set(unfinished) - set(got)), (worker, unfinished[:1], set()))
        for message in messages:
            await message.ack_sync(TIMEOUT_S)
    for stream in ("JOBS", "TASKS", "NEWS", "NOTICES", "RANKED"):
        same((stream, (await account.state(stream))["messages"]), (stream, 0))


async def sequences_resume(account: Account) -> None:
    """new messages get the next sequence, also after a deleted last one"""
    for subject, seq in (("archive.x", ARCHIVE_MESSAGES + 1), ("emptied.x", 6), ("unused.x", 1)):
        same(await account.put(subject), seq)


async def revisions_resume(account: Account) -> None:
    """a key is updated with its revision from the NATS server, and not with an older one"""
    bucket = await account.js.key_value("settings")
    with contextlib.suppress(errors.KeyWrongLastSequenceError):
        raise AssertionError(f"an old revision gave {await bucket.update('kept', b'stale', 10)}")
    same(await bucket.update("kept", b"new", 13), 20)
    same(await bucket.create("purged", b"new"), 21)


async def ids_are_known(account: Account) -> None:
    """a message that the NATS server has stored is a duplicate"""
    stored = await account.js.publish("events.once", b"", headers={"Nats-Msg-Id": "once"})
    same((stored.seq, stored.duplicate), (1, True))


async def settings_apply(account: Account) -> None:
    """counters, transforms and republish apply to new messages"""
    await account.js.publish("counts.visits", b"", headers={"Nats-Incr": "+5"})
    same(json.loads((await account.js.get_last_msg("COUNTS", "counts.visits")).data or b""), {"val": "60"})
    same((await account.js.get_msg("RAW", await account.put("raw.new"))).subject, "raw.cooked.new")
    seen = await account.client.subscribe("seen.>")
    await account.js.publish("orders.new", b"new")
    same((await seen.next_msg(TIMEOUT_S)).subject, "seen.new")


# ── Connections ───────────────────────────────────────────────────────────────


async def connect(server: str) -> Client:
    url, *files = server.split(",")
    tls = None
    if files:
        tls = ssl.create_default_context(cafile=files[0])
        tls.load_cert_chain(files[1], files[2])
    return await nats.connect(url, tls=tls, connect_timeout=TIMEOUT_S, allow_reconnect=False)


COMMANDS: dict[str, Callable[..., Awaitable[None]]] = {
    command.__name__: command for command in (fill, traffic, idle, log, lease, read, places, kept, closed, resume)
}


async def main(command: str = "", *arguments: str) -> None:
    if command not in COMMANDS or not arguments:
        sys.exit(__doc__)
    client = await connect(arguments[0])
    await COMMANDS[command](Account(client), *arguments[1:])
    await client.close()


# nats-py makes asyncio warn when it closes a connection with TLS.
logging.getLogger("asyncio").setLevel(logging.ERROR)
if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
