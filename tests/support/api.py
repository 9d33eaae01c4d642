"""Requests to one store of a tenant, in the JSON of JetStream."""

import asyncio
import contextlib
import json

import nats

from support.polling import until
from support.verdicts import require

UNAVAILABLE = 10008
REQUEST_SECONDS = 2
# Failures of a request while a broker or a link is away.
OUTAGES = (TimeoutError, nats.errors.NoRespondersError, nats.errors.OutboundBufferLimitError)


class Api:
    def __init__(self, connection, domain):
        self.connection = connection
        self.domain = domain
        self.prefix = f"$JS.{domain}.API"

    async def request(self, name, body=None):
        """Repeats a request while the store is away. Returns its answer, which must be no error."""
        payload = b"" if body is None else json.dumps(body).encode()

        async def attempt():
            with contextlib.suppress(*OUTAGES):
                answer = json.loads(
                    (await self.connection.request(f"{self.prefix}.{name}", payload, REQUEST_SECONDS)).data
                )
                return answer.get("error", {}).get("err_code") != UNAVAILABLE and answer

        answer = await until(f"{self.domain} answers {name}", attempt)
        require("error" not in answer, f"{self.domain} refuses {name}: {answer.get('error')}")
        return answer

    async def create(self, name, **config):
        await self.request(f"STREAM.CREATE.{name}", {"name": name, "allow_direct": True, **config})

    async def info(self, name):
        return await self.request(f"STREAM.INFO.{name}")

    async def read(self, name, first=1):
        """Returns the messages of a stream from a sequence on."""
        messages = []

        async def read_rest():
            with contextlib.suppress(*OUTAGES):
                while batch := await self.read_batch(name, seq_of(messages[-1]) + 1 if messages else first):
                    messages.extend(batch)
                return True

        await until(f"{name} is read at {self.domain}", read_rest)
        return messages

    async def read_batch(self, name, first):
        inbox = await self.connection.subscribe(self.connection.new_inbox())
        try:
            body = json.dumps({"seq": first, "batch": 500, "next_by_subj": ">"}).encode()
            await self.connection.publish(f"{self.prefix}.DIRECT.GET.{name}", body, reply=inbox.subject)
            batch = []
            while "Nats-Subject" in ((message := await inbox.next_msg(REQUEST_SECONDS)).headers or {}):
                batch.append(message)
        finally:
            await inbox.unsubscribe()
        if (message.headers or {}).get("Status") not in ("204", "404"):
            await asyncio.sleep(0.1)
            raise TimeoutError
        return batch


def seq_of(message):
    return int(message.headers["Nats-Sequence"])


def origin(name, domain):
    """Returns the entry of `sources` or `mirror` for a stream of another store."""
    return {"name": name, "external": {"api": f"$JS.{domain}.API"}}
