"""Unmodified NATS clients at a broker that will only relay their tenant. They know the other brokers only from `connect_urls`.

Prints "ready", and ends when all clients exchange messages at other brokers.

usage: nats_at_relay.py SERVER ROOT CERTIFICATE KEY
"""

import asyncio
import ssl
import sys

import nats
from support.polling import until

CLIENTS = 10
# A backstop for a busy machine, in seconds.
TIMEOUT_S = 60


async def ignore(_error):
    """A client reports each broker that refuses it."""


async def main(server, root, certificate, key):
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    options = {"tls": tls, "connect_timeout": TIMEOUT_S, "reconnect_time_wait": 0.1, "error_cb": ignore}
    clients = [await nats.connect(server, **options) for _ in range(CLIENTS)]
    subscriptions = [await client.subscribe(f"moved.{number}") for number, client in enumerate(clients)]
    relay = clients[0].connected_url.port
    await until("all clients know other brokers", lambda: all(client.discovered_servers for client in clients), TIMEOUT_S)
    print("ready", flush=True)

    def has_left(client):
        return client.is_closed or (client.is_connected and client.connected_url.port != relay)

    await until("all clients have left", lambda: all(map(has_left, clients)), TIMEOUT_S)
    errors = [client.last_error for client in clients if client.is_closed]
    assert not errors, f"{len(errors)} of {CLIENTS} clients gave up: {errors[0]}"
    for client, subscription in zip(clients, subscriptions, strict=True):
        await client.publish(subscription.subject, b"here")
        assert (await subscription.next_msg(TIMEOUT_S)).data == b"here"
        await client.close()


asyncio.run(main(*sys.argv[1:]))
