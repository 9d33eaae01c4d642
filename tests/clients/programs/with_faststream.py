"""FastStream: a subscriber of a stream, and a watcher of a key-value bucket."""

import asyncio
import os
import sys

from faststream import FastStream
from faststream.nats import NatsBroker
from faststream.security import BaseSecurity
from settings import TLS, URL

# By default, a publish waits only 0.5 s for its answer. A busy machine breaks this bound.
PUBLISH_TIMEOUT_S = 60 if os.environ.get("CHECK_BOUNDS") == "0" else None

broker = NatsBroker(URL, security=BaseSecurity(ssl_context=TLS))


async def serve():
    app = FastStream(broker)

    @broker.subscriber("faststream.jobs", stream="faststream")
    async def handle(job: str):
        print(f"> stream {job}")

    @broker.subscriber("jobs.*", kv_watch="faststream")
    async def watch(job: str):
        print(f"> bucket {job}")

    @app.after_startup
    async def announce():
        print("> ready")

    await app.run()


async def send():
    async with broker:
        bucket = await broker.key_value("faststream")
        while job := (await asyncio.to_thread(sys.stdin.readline)).strip():
            await broker.publish(job, "faststream.jobs", stream="faststream", timeout=PUBLISH_TIMEOUT_S)
            await bucket.put(f"jobs.{job}", job.encode())
            print(f"> sent {job}")


asyncio.run({"serve": serve, "send": send}[sys.argv[1]]())
