"""An unmodified NATS client with the files of `glocal join`. It sends a request to `echo`, and stores a message.

usage: nats_agent.py SERVER ROOT CERTIFICATE KEY
"""

import asyncio
import ssl
import sys

import nats

# A backstop for a busy machine, in seconds.
TIMEOUT_S = 60


async def main(server, root, certificate, key):
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    client = await nats.connect(server, tls=tls, connect_timeout=TIMEOUT_S, max_reconnect_attempts=1)
    reply = await client.request("echo", b"ping", timeout=TIMEOUT_S)
    assert reply.data == b"ping", reply
    stored = await client.jetstream().publish("events.new", b"from nats-py", timeout=TIMEOUT_S)
    assert stored.stream == "events", stored
    await client.close()


if len(sys.argv) != 5:
    sys.exit(__doc__)
asyncio.run(main(*sys.argv[1:]))
