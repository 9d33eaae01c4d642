"""Two unmodified NATS clients at different brokers. They publish, request and pull, with a canary in payloads and headers.

usage: nats_across.py CANARY (SERVER ROOT CERTIFICATE KEY){2}
"""

import asyncio
import ssl
import sys

import nats

# A backstop for a busy machine, in seconds.
TIMEOUT_S = 60


async def connect(server, root, certificate, key):
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    return await nats.connect(server, tls=tls, connect_timeout=TIMEOUT_S, max_reconnect_attempts=1)


async def ask(client, payload, headers):
    """Sends a request, once the client's broker knows the responder."""
    while True:
        try:
            return await client.request("across.echo", payload, headers=headers, timeout=TIMEOUT_S)
        except nats.errors.NoRespondersError:
            await asyncio.sleep(0.05)


async def main(canary, *files):
    near, far = await connect(*files[:4]), await connect(*files[4:])
    headers = {"Secret": canary}
    payloads = [canary.encode() * count for count in (1, 100, 5000)]

    def check(message, payload):
        assert (message.data, message.headers["Secret"]) == (payload, canary), message

    async def echo(message):
        await far.publish(message.reply, message.data, headers=message.headers)

    events = await far.subscribe("across.event")
    await far.subscribe("across.echo", cb=echo)
    for payload in payloads:
        check(await ask(near, payload, headers), payload)
        await near.publish("across.event", payload, headers=headers)
        check(await events.next_msg(TIMEOUT_S), payload)

    # The home is the other client's broker, so every request and every stored message crosses the relay.
    streams = near.jetstream(timeout=TIMEOUT_S)
    await streams.add_stream(name="jobs", subjects=["jobs.new"])
    worker = await streams.pull_subscribe("jobs.new", "workers")
    for payload in payloads:
        await streams.publish("jobs.new", payload, headers=headers)
        (job,) = await worker.fetch(1, TIMEOUT_S)
        check(job, payload)
        await job.ack_sync(TIMEOUT_S)
    pushed = await streams.subscribe("jobs.new", ordered_consumer=True)
    check(await pushed.next_msg(TIMEOUT_S), payloads[0])
    await streams.delete_stream("jobs")
    await near.close()
    await far.close()


if len(sys.argv) != 10:
    sys.exit(__doc__)
asyncio.run(main(*sys.argv[1:]))
