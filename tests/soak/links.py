"""The two ways of the soak test to a broker. Both give answers in the form of the JetStream API.

Each link counts what it has sent and got in `usage`, with the names of `glocal usage`.
"""

import asyncio
import base64
import collections
import contextlib
import json

import nats

# Longest wait for a condition.
PATIENCE_S = 60
UNAVAILABLE = 10008

Message = collections.namedtuple("Message", "subject data reply")


def note(usage, figure, payloads):
    usage[f"{figure}_messages"] += len(payloads)
    usage[f"{figure}_bytes"] += sum(map(len, payloads))


class Nats:
    """One connection of nats-py."""

    @classmethod
    async def connect(cls, port, tls, on_error):
        link = cls()
        link.usage = collections.Counter()
        link.connection = await nats.connect(
            f"tls://127.0.0.1:{port}", tls=tls, allow_reconnect=False, connect_timeout=PATIENCE_S, error_cb=on_error
        )
        link.inbox = await link.connection.subscribe(link.connection.new_inbox())
        return link

    async def close(self):
        await self.connection.close()

    async def api(self, request, body):
        reply = await self.connection.request(f"$JS.API.{request}", json.dumps(body).encode(), PATIENCE_S)
        return json.loads(reply.data)

    async def publish(self, subject, payload, headers):
        """Returns the answer, and true if an earlier attempt had an unknown outcome."""
        reply = await self.connection.request(subject, payload, PATIENCE_S, headers=headers)
        note(self.usage, "accepted", [payload])
        return json.loads(reply.data), False

    async def pull(self, stream, count, lease_s):
        """Reads the pull to its end, so that no delivery escapes the count."""
        request = json.dumps({"batch": count, "no_wait": True, "expires": 10**9}).encode()
        await self.connection.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.workers", request, reply=self.inbox.subject)
        batch = []
        # A home with a slow disk drops pulls.
        with contextlib.suppress(TimeoutError):
            while len(batch) < count and (message := await self.inbox.next_msg(lease_s)).reply:
                batch.append(message)
        note(self.usage, "delivered", [message.data for message in batch])
        return batch

    async def acknowledge(self, message, word, lease_s):
        """Returns true if the lease was valid, and true if an earlier attempt had an unknown outcome."""
        body = {"ack": b"+ACK", "nak": b"-NAK"}[word]
        async with asyncio.timeout(PATIENCE_S):
            while True:
                with contextlib.suppress(nats.errors.TimeoutError):
                    reply = await self.connection.request(message.reply, body, lease_s / 3, headers={"Glocal-Tell": "stale"})
                    # The same home answers the repetition as it has answered the first attempt.
                    return not reply.headers, False


class Http:
    """A few connections that are kept alive. It repeats requests as docs/develop/http.md says, and does nothing else about a takeover."""

    CONNECTIONS = 8

    @classmethod
    async def connect(cls, port, tls, _on_error):
        link = cls()
        link.usage = collections.Counter()
        link.port, link.tls, link.idle, link.places = port, tls, [], asyncio.Semaphore(cls.CONNECTIONS)
        return link

    async def close(self):
        for _, writer in self.idle:
            writer.close()

    async def open(self):
        """Returns a connection that the broker has answered. On a busy machine, this process can miss the time limit of a handshake."""
        while True:
            try:
                reader, writer = await asyncio.open_connection("127.0.0.1", self.port, ssl=self.tls)
                writer.write(b"HEAD /v1/openapi.json HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
                await reader.readuntil(b"\r\n\r\n")
            except (BrokenPipeError, ConnectionResetError, asyncio.IncompleteReadError):
                continue
            return reader, writer

    async def exchange(self, request):
        """Returns the status, the headers and the body of one answer."""
        async with self.places:
            # The broker closes idle connections.
            self.idle = [(reader, writer) for reader, writer in self.idle if not reader.at_eof()]
            reader, writer = self.idle.pop() if self.idle else await self.open()
            writer.write(request)
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = dict(line.lower().split(": ", 1) for line in lines)
            body = await reader.readexactly(int(headers.get("content-length", 0)))
            self.idle.append((reader, writer))
            return int(first.split()[1]), headers, body

    async def request(self, method, path, body=b"", headers=None):
        """Returns the JSON of the final answer, and true if an earlier attempt had an unknown outcome."""
        headers = {"Host": "127.0.0.1", "Content-Length": len(body), **(headers or {})}
        head = f"{method} /v1{path} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        was_unknown = False
        async with asyncio.timeout(2 * PATIENCE_S):
            while True:
                status, answered, content = await self.exchange(f"{head}\r\n".encode() + body)
                if status == 429:
                    self.usage["refused"] += 1
                elif path.startswith("/publish/"):
                    note(self.usage, "accepted", [body])
                if status not in (429, 503, 504):
                    return json.loads(content or b"[]"), was_unknown
                was_unknown |= status == 504
                await asyncio.sleep(float(answered.get("retry-after", 0.1)))

    async def api(self, request, body):
        match request.split("."):
            case ["USAGE"]:
                method, path = "GET", "/usage"
            case ["STREAM", "CREATE", stream]:
                method, path = "PUT", f"/streams/{stream}"
            case ["STREAM", "INFO", stream]:
                method, path = "GET", f"/streams/{stream}"
            case ["STREAM", "PURGE", stream]:
                method, path = "POST", f"/streams/{stream}/purge"
            case ["STREAM", "MSG", method, stream]:
                path, body = f"/streams/{stream}/messages/{body['seq']}", {}
            case ["CONSUMER", "CREATE", stream, consumer]:
                method, path, body = "PUT", f"/streams/{stream}/consumers/{consumer}", body["config"]
        answer, _ = await self.request(method, path, json.dumps(body).encode() if body else b"")
        return {"message": answer} if "data" in answer else answer

    async def publish(self, subject, payload, headers):
        return await self.request("POST", f"/publish/{subject}?timeout_ms=3000", payload, headers)

    async def pull(self, stream, count, _lease_s):
        jobs, _ = await self.request("POST", f"/streams/{stream}/consumers/workers/next?batch={count}&wait_ms=1000")
        if "error" in jobs:
            raise RuntimeError(f"a pull of {stream}: {jobs}")
        batch = [Message(job["subject"], base64.b64decode(job["data"]), job["ack"]) for job in jobs]
        note(self.usage, "delivered", [message.data for message in batch])
        return batch

    async def acknowledge(self, message, word, _lease_s):
        [answer], was_unknown = await self.request("POST", "/acks", json.dumps([{"ack": message.reply, "do": word}]).encode())
        return {"ok": True, "stale": False}[answer], was_unknown
