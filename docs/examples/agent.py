"""A sensor and a worker, with nats-py (pip install nats-py).

usage: python agent.py sensor|worker SERVER ROOT CERTIFICATE KEY
"""

import asyncio
import itertools
import ssl
import sys

import nats


async def sensor(client):
    """Publishes a reading every second. The next reading replaces a lost one, so the class is tele."""
    for count in itertools.count():
        await client.publish("readings.python", str(20 + count % 5).encode(), headers={"Glocal-Class": "tele"})
        await asyncio.sleep(1)


async def worker(client):
    """Prints readings. Each reading goes to one member of the queue group "workers"."""
    readings = await client.subscribe("readings.*", queue="workers")
    async for reading in readings.messages:
        print(reading.subject, reading.data.decode(errors="replace"), flush=True)


async def connect(server, root, certificate, key):
    """Reads the files, and connects. nats-py repeats its attempts with the same certificate, so they must be limited."""
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    return await nats.connect(server, tls=tls, max_reconnect_attempts=3)


async def main(role, server, root, certificate, key):
    """The connection closes at the end of its certificate. The next one reads the file that 'glocal renew' has written."""
    while True:
        try:
            client = await connect(server, root, certificate, key)
            await (sensor if role == "sensor" else worker)(client)
        except (OSError, asyncio.TimeoutError, nats.errors.Error) as error:
            print(f"not connected: {error!r}", file=sys.stderr)
        await asyncio.sleep(1)


if len(sys.argv) != 6 or sys.argv[1] not in ("sensor", "worker"):
    sys.exit(__doc__)
asyncio.run(main(*sys.argv[1:]))
