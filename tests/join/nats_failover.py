"""nats-py with one server and its default options. It prints the host of each broker to which it connects, and ends at the second.

usage: nats_failover.py SERVER ROOT CERTIFICATE KEY
"""

import asyncio
import ssl
import sys

import nats


async def main(server, root, certificate, key):
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    has_moved = asyncio.Event()

    async def on_reconnect():
        has_moved.set()

    client = await nats.connect(server, tls=tls, reconnected_cb=on_reconnect, connect_timeout=60)
    # The other brokers are announced after the first PONG.
    await client.flush(60)
    print(client.connected_url.hostname, flush=True)
    await has_moved.wait()
    print(client.connected_url.hostname, flush=True)
    await client.close()


if len(sys.argv) != 5:
    sys.exit(__doc__)
asyncio.run(main(*sys.argv[1:]))
