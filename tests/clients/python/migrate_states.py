"""Further clients of run/tests/migrate_test.sh: unusual states of streams, messages and consumers.

usage: migrate_states.py COMMAND SERVER [ARGUMENT…]

  states SERVER                 makes schedules, half-finished consumers, and streams that meet the server's limits
  events SERVER STREAM CONFIG   makes a stream of advisories with these further settings, in JSON
  large SERVER                  makes streams with messages near 1 MiB, and one with a long list of consumers
  jobs SERVER STREAM            pulls the two messages of such a queue, and prints them. A get cannot carry them
  publish SERVER SUBJECT        stores a message
  schedules SERVER STREAM       prints the subjects of the waiting schedules; only Glocal has this request
"""

import asyncio
import json
import sys

from migrate import RANDOM, TIMEOUT_S, Account, connect, digest, log
from support.polling import until

MEBIBYTE = 1024 * 1024


async def states(account: Account) -> None:
    for part in (fill_schedules, fill_consumers, fill_mirrored):
        await part(account)
    await log(account, "BATCHED", "3000")
    await account.add_stream("BULKY", consumer_limits={"inactive_threshold": 30 * 10**9})
    for _ in range(70):
        await account.js.publish("bulky.x", RANDOM.randbytes(200_000))
    await account.api("STREAM.CREATE.$MQTT_sess", name="$MQTT_sess", subjects=["$MQTT.sess.>"])


async def fill_schedules(account: Account) -> None:
    await account.add_stream("TIMERS", allow_msg_schedules=True, allow_msg_ttl=True)
    for name, pattern in (("ended", "@every 1s"), ("once", "@at 2200-01-01T00:00:00Z"), ("renewed", "@hourly")):
        await account.put(f"timers.{name}", Nats_Schedule=pattern, Nats_Schedule_Target="timers.job")
        await account.put(f"timers.{name}")
    await account.put("timers.renewed", Nats_Schedule="@hourly", Nats_Schedule_Target="timers.job")
    await account.put("timers.brief", Nats_Schedule="@hourly", Nats_Schedule_Target="timers.job", Nats_TTL="2h")
    await account.put("timers.busy", Nats_Schedule="@every 1s", Nats_Schedule_Target="timers.job")


async def fill_consumers(account: Account) -> None:
    await account.add_stream("POSTPONED", retention="workqueue")
    await account.add_worker("POSTPONED", "worker")
    for _ in range(10):
        await account.put("postponed.x")
    for message in await account.pull("POSTPONED.worker", 10):
        await message.nak(delay=3600)

    for stream, retention in (("BEHIND", "limits"), ("WANTED", "interest")):
        await account.add_stream(stream, retention=retention)
        for worker in ("worker", "idle"):
            await account.add_worker(stream, worker)
        for _ in range(1000):
            await account.client.publish(f"{stream.lower()}.x", b"")
        _, *finished, last = await account.pull(f"{stream}.worker", 1000)
        for message in finished:
            await message.ack()
        await last.ack_sync(TIMEOUT_S)

    # The server keeps a message that is given up, although no consumer will get it.
    await account.add_stream("DEAD", retention="interest")
    await account.add_worker("DEAD", "worker", max_deliver=1, ack_wait=10**8)
    await account.put("dead.x")
    await account.pull("DEAD.worker", 1)

    async def is_given_up() -> bool:
        return not (await account.api("CONSUMER.INFO.DEAD.worker"))["num_ack_pending"]

    await until("the consumer gives up its message", is_given_up, TIMEOUT_S)


async def fill_mirrored(account: Account) -> None:
    await account.add_stream("QUEUE", retention="workqueue")
    await account.add_worker("QUEUE", "worker")
    await account.api("STREAM.CREATE.COPY", name="COPY", mirror={"name": "QUEUE"})
    for _ in range(5):
        await account.put("queue.x")

    async def is_copied() -> bool:
        return (await account.state("COPY"))["messages"] >= 5

    await until("the mirror has all messages", is_copied, TIMEOUT_S)


async def events(account: Account, stream: str, config: str) -> None:
    await account.api(f"STREAM.CREATE.{stream}", name=stream, **json.loads(config))


async def large(account: Account) -> None:
    headers = {"Nats-Stream": "forged", "Trace": "7"}
    await account.add_stream("LOG")
    for size in (800_000, 10, MEBIBYTE, 10):
        await account.js.publish("log.x", RANDOM.randbytes(size))
    for stream, retention in (("JOB", "workqueue"), ("DIRECT", "workqueue"), ("NEWS", "interest")):
        await account.add_stream(stream, retention=retention, allow_direct=stream == "DIRECT")
        await account.add_worker(stream, "worker")
        await account.js.publish(f"{stream.lower()}.x", RANDOM.randbytes(800_000), headers=headers)
        await account.put(f"{stream.lower()}.y")
    await account.add_stream("MANY", retention="workqueue")
    for _ in range(100):
        await account.js.publish("many.x", RANDOM.randbytes(20_000))
    await account.add_stream("HUGE")
    await account.js.publish("huge.x", RANDOM.randbytes(MEBIBYTE + 1))
    await account.add_stream("CROWD")
    for number in range(60):
        await account.add_worker("CROWD", f"worker{number}", metadata={"notes": "x" * 20_000})


async def jobs(account: Account, stream: str) -> None:
    for message in await account.pull(f"{stream}.worker", 2):
        facts = message.metadata
        print(facts.sequence.stream, facts.timestamp, message.subject, message.headers, digest(message.data))


async def publish(account: Account, subject: str) -> None:
    await account.put(subject)


async def schedules(account: Account, stream: str) -> None:
    print(*sorted(one["subject"] for one in (await account.api(f"STREAM.SCHEDULES.{stream}"))["schedules"]))


COMMANDS = {command.__name__: command for command in (states, events, large, jobs, publish, schedules)}


async def main(command: str = "", server: str = "", *arguments: str) -> None:
    if command not in COMMANDS or not server:
        sys.exit(__doc__)
    client = await connect(server)
    await COMMANDS[command](Account(client), *arguments)
    await client.flush(TIMEOUT_S)
    await client.close()


asyncio.run(main(*sys.argv[1:]))
