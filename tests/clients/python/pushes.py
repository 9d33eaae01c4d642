"""Push consumers with nats-py, for the cases that tests/differential cannot run in lockstep."""

import asyncio

from buckets import WAIT_S, jetstream, outcome
from nats.js.api import ConsumerConfig
from support.polling import until


async def make_stream(s, js, payloads):
    await js.add_stream(name=s.prefix, subjects=[s.subject("job")])
    await asyncio.gather(*(js.publish(s.subject("job"), payload) for payload in payloads))


async def await_consumer(js, s, is_ready):
    async def ready():
        info = await js.consumer_info(s.prefix, "push")
        return is_ready(info) and info

    return await until("the consumer has its state", ready)


async def exclusive_listener(s):
    """The library reads `push_bound` to keep a second program from a durable consumer."""
    js = await jetstream(s)
    await make_stream(s, js, [b"one"])
    first = await js.subscribe(s.subject("job"), durable="push")
    await (await first.next_msg(WAIT_S)).ack_sync(WAIT_S)
    other = await jetstream(s)
    s.expect("second", await outcome(other.subscribe(s.subject("job"), durable="push")), "Error None")
    await first.unsubscribe()
    await await_consumer(js, s, lambda info: not info.push_bound)
    await js.publish(s.subject("job"), b"two")
    second = await other.subscribe(s.subject("job"), durable="push")
    s.expect("late listener", (await second.next_msg(WAIT_S)).data.decode(), "two")
    await js.delete_stream(s.prefix)


async def lost_member(s):
    """A member of a group disconnects with open messages. The other member gets them when their leases end."""
    js = await jetstream(s)
    await make_stream(s, js, [b"%d" % number for number in range(10)])
    lost = await s.connect()
    config = ConsumerConfig(ack_wait=0.5)
    member = await lost.jetstream(timeout=WAIT_S).subscribe(s.subject("job"), queue="push", config=config)
    await member.next_msg(WAIT_S)
    heir = await js.subscribe(s.subject("job"), queue="push")
    await lost.close()
    done = set()
    while len(done) < 10:
        message = await heir.next_msg(WAIT_S)
        await message.ack_sync(WAIT_S)
        done.add(int(message.data))
    s.expect("done", sorted(done), list(range(10)))
    info = await await_consumer(js, s, lambda info: not info.num_ack_pending)
    s.expect("floor", info.ack_floor.stream_seq, 10)
    await js.delete_stream(s.prefix)


async def forbidden_listener(s):
    """The client may not subscribe to the deliver subject, so the consumer keeps its messages."""
    client = await s.connect()
    js = client.jetstream(timeout=WAIT_S)
    await make_stream(s, js, [b"secret"])
    await js.add_consumer(s.prefix, durable_name="push", deliver_subject=s.options.denied)
    forbidden = await client.subscribe(s.options.denied)
    s.expect("refused", "permissions violation" in str(await s.event(client, "error")), True)
    # A consumer with a permitted listener delivers meanwhile.
    permitted = await js.subscribe(s.subject("job"))
    s.expect("permitted", (await permitted.next_msg(WAIT_S)).data.decode(), "secret")
    info = await js.consumer_info(s.prefix, "push")
    s.expect("consumer", [bool(info.push_bound), info.num_pending, info.num_ack_pending], [False, 1, 0])
    s.expect("received", await s.rest(client, forbidden), [])
    await js.delete_stream(s.prefix)


SCENARIOS = [exclusive_listener, lost_member, forbidden_listener]
