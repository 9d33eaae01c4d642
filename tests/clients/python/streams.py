"""Streams with nats-py. tests/clients/README.md lists the steps of the work queue, which are the same for all libraries."""

import asyncio
import sys
import time

from nats.js.api import ConsumerConfig, RetentionPolicy
from nats.js.errors import NotFoundError

import buckets
import copies
import pushes
from harness import SLACK, arguments, run_scenario, watchdog

BURST = 4000
WAIT_S = 30


async def work_queue(s):
    js = (await s.connect()).jetstream(timeout=WAIT_S)
    created = await js.add_stream(name="PY", subjects=["py.>"], retention=RetentionPolicy.WORK_QUEUE)
    s.expect("created", created.config.max_msgs, -1)
    s.expect("streams in the account", (await js.account_info()).streams, 1)
    for name, duplicate in (("published", False), ("duplicate", True)):
        stored = await js.publish("py.retry", b"job", headers={"Nats-Msg-Id": "one"})
        s.expect(name, [stored.stream, stored.seq, bool(stored.duplicate)], ["PY", 1, duplicate])

    retry = await js.pull_subscribe("py.retry", "retry", config=ConsumerConfig(backoff=[0.1, 0.3, 60], max_deliver=5))
    began = time.monotonic()
    for delivery in range(1, 5):
        (m,) = await retry.fetch(1, WAIT_S)
        seen = [m.subject, m.data.decode(), m.headers["Nats-Msg-Id"], m.metadata.sequence.stream, m.metadata.num_delivered]
        s.expect(f"delivery {delivery}", seen, ["py.retry", "job", "one", 1, delivery])
        if delivery == 3:
            s.expect("has backed off", time.monotonic() - began > 0.39, True)
            await m.nak()
    await m.ack_sync(WAIT_S)

    answers = await asyncio.gather(*[await js.publish_async("py.burst", str(n).encode()) for n in range(BURST)])
    s.expect("stored in order", sum(stored.seq == n + 2 for n, stored in enumerate(answers)), BURST)
    workers = await js.pull_subscribe("py.burst", "workers")
    s.expect("pending", (await workers.consumer_info()).num_pending, BURST)
    pulled = in_order = 0
    while pulled < BURST - 100:
        for m in await workers.fetch(min(300, BURST - 100 - pulled), WAIT_S):
            in_order += m.data == str(pulled).encode()
            pulled += 1
            await (m.ack() if pulled % 300 else m.ack_sync(WAIT_S))
    s.expect("pulled in order", in_order, BURST - 100)
    info = await workers.consumer_info()
    s.expect("consumer", [info.num_pending, info.num_ack_pending, info.ack_floor.stream_seq], [100, 0, BURST - 99])
    state = (await js.stream_info("PY")).state
    s.expect("stream", [state.messages, state.last_seq, state.consumer_count], [100, BURST + 1, 2])

    await js.purge_stream("PY")
    s.expect("after the purge", (await js.stream_info("PY")).state.messages, 0)
    await js.delete_stream("PY")
    (error,) = await asyncio.gather(js.stream_info("PY"), return_exceptions=True)
    s.expect("deleted", isinstance(error, NotFoundError), True)


async def run(options):
    # The work queue counts the streams of the account, so it comes first.
    scenarios = [work_queue, *pushes.SCENARIOS, *buckets.SCENARIOS, *copies.SCENARIOS]
    chosen = [one for one in scenarios if options.scenario == "all" or one.__name__ in options.scenario.split(",")]
    return all([await run_scenario(options, one.__name__, one, 2 * WAIT_S * SLACK) for one in chosen])


options = arguments()
watchdog(options.watchdog)
sys.exit(not asyncio.run(run(options)))
