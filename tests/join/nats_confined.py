"""A client of beta whose rules cover `_INBOX.>` and `*.*.*`, but no grant. Arguments: URL, root, certificate and key."""

import asyncio
import ssl
import sys

import nats

WIDE_FILTERS = ["_INBOX.>", "_INBOX.*.>", "_INBOX.*.*", "_INBOX.hq.>", "_INBOX.$grant.>"]


async def main(url: str, root: str, certificate: str, key: str) -> None:
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    refusals: list[str] = []

    async def note_refusal(error: Exception) -> None:
        refusals.append(str(error))

    client = await nats.connect(url, tls=tls, error_cb=note_refusal, allow_reconnect=False)
    refused = [*WIDE_FILTERS, "T.acme.*.news.>"]
    for subject in refused:
        await client.subscribe(subject)
    await client.subscribe("_INBOX.hq.>", queue="group")
    await client.publish("T.acme.bulk.orders.new", b"x")

    # The client replies to itself. Its inbox gets the reply, but its wide filter gets only the next message.
    wide = await client.subscribe("*.*.*")
    service = await client.subscribe("prices.own.service")
    request = asyncio.create_task(client.request("prices.own.service", timeout=30))
    await (await service.next_msg(30)).respond(b"reply")
    assert (await request).data == b"reply"
    await client.publish("prices.own.end")
    seen = [(await wide.next_msg(30)).subject for _ in range(2)]
    assert seen == ["prices.own.service", "prices.own.end"], seen
    assert len(refusals) == len(refused) + 2, refusals
    await client.close()


asyncio.run(main(*sys.argv[1:]))
