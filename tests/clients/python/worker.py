"""A worker with the default settings of nats-py. It prints the payload of each job that it has run.

usage: worker.py URL CA CERT KEY STREAM MILLISECONDS
"""

import asyncio
import ssl
import sys

import nats


async def work(url, ca, cert, key, stream, milliseconds):
    tls = ssl.create_default_context(cafile=ca)
    tls.load_cert_chain(cert, key)
    connection = await nats.connect(url, tls=tls)
    subscription = await connection.jetstream().pull_subscribe_bind("workers", stream)
    while True:
        try:
            jobs = await subscription.fetch()
        except TimeoutError:
            continue
        except nats.errors.Error:
            await asyncio.sleep(0.2)
            continue
        for job in jobs:
            await asyncio.sleep(int(milliseconds) / 1000)
            print(job.data.decode(), flush=True)
            await job.ack()


asyncio.run(work(*sys.argv[1:]))
