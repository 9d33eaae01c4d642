"""An unmodified NATS client calls another tenant's service, which answers with the sender, and stores a message in its stream.

usage: nats_service.py (SERVER ROOT CERTIFICATE KEY){2}      first the caller, then the owner
"""

import asyncio
import ssl
import sys

import nats

# A backstop for a busy machine, in seconds.
TIMEOUT_S = 60
CALLER = "beta/plant/buyer"
FORGED = {"Glocal-Sender": "acme/lab/anna", "glocal-sender": "acme/lab/anna"}


async def connect(server, root, certificate, key):
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    return await nats.connect(server, tls=tls, connect_timeout=TIMEOUT_S, max_reconnect_attempts=1)


async def await_responder(caller):
    """A caller is never told that its broker does not know the responder yet."""
    for _ in range(2 * TIMEOUT_S):
        try:
            return await caller.request("T.acme.ctrl.prices.python", b"", timeout=0.5)
        except nats.errors.TimeoutError:
            pass
    sys.exit("no answer")


async def main(*files):
    caller, owner = await connect(*files[:4]), await connect(*files[4:])

    async def answer(request):
        await request.respond(f"{request.headers} {len(request.data)}".encode())

    await owner.subscribe("$SENDER.prices.python", queue="pricing", cb=answer)
    await await_responder(caller)
    for size in (1, 100_000):
        reply = await caller.request("T.acme.ctrl.prices.python", b"x" * size, headers=FORGED, timeout=TIMEOUT_S)
        assert reply.data.decode() == f"{ {'Glocal-Sender': CALLER} } {size}", reply
        assert not reply.headers and not reply.reply, reply

    stored = await caller.jetstream(timeout=TIMEOUT_S).publish("T.acme.bulk.orders.new", b"python", headers=FORGED)
    message = await owner.jetstream(timeout=TIMEOUT_S).get_msg(stored.stream, stored.seq)
    assert (message.data, message.headers) == (b"python", {"Glocal-Sender": CALLER}), message
    await caller.close()
    await owner.close()


if len(sys.argv) != 9:
    sys.exit(__doc__)
asyncio.run(main(*sys.argv[1:]))
