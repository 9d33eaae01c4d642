"""A program of nats-py, with its defaults, that awaits each answer. It prints one line of JSON, as raw-load does."""

import argparse
import asyncio
import json
import ssl
import time

import nats

PAYLOAD = b"x" * 100
# Messages that are stored for the worker, and how many of them are in flight meanwhile.
JOBS = 30_000
FILL_WINDOW = 1000


async def publisher(js):
    async def publish():
        await js.publish("awaits", PAYLOAD)

    return publish


async def worker(js):
    for _ in range(JOBS // FILL_WINDOW):
        await asyncio.gather(*(js.publish("awaits", PAYLOAD) for _ in range(FILL_WINDOW)))
    subscription = await js.pull_subscribe("awaits", "worker")

    async def work():
        (job,) = await subscription.fetch(1)
        await job.ack_sync()

    return work


LOADS = {"publish": publisher, "work": worker}


async def main(options):
    tls = ssl.create_default_context(cafile=options.root)
    tls.load_cert_chain(options.cert, options.key)
    connection = await nats.connect(f"tls://{options.server}", tls=tls, tls_hostname="localhost")
    js = connection.jetstream()
    await js.add_stream(name="AWAITS", subjects=["awaits"])
    step = await LOADS[options.load](js)

    began = time.monotonic()
    count = 0
    while time.monotonic() - began < options.seconds and count < JOBS:
        await step()
        count += 1
    print(json.dumps({"count": count, "per_s": count / (time.monotonic() - began)}, separators=(",", ":")))

    await js.delete_stream("AWAITS")
    await connection.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("load", choices=LOADS)
    for name in ("--server", "--root", "--cert", "--key"):
        parser.add_argument(name, required=True)
    parser.add_argument("--seconds", type=float, default=4)
    asyncio.run(main(parser.parse_args()))
