"""A proxy between one broker and PostgreSQL, which can cut the broker off at a chosen byte of a commit.

It ends TLS with the cluster's own certificate. Otherwise it could hold back only whole records, and never the last message alone.
"""

import asyncio
import contextlib
import ssl
import struct

SSL_REQUEST = struct.pack("!II", 8, 80877103)
# The message that ends a request. Until it arrives, the server keeps the transaction open, with its locks.
SYNC = b"S\0\0\0\4"
# Parts of answers: the severity of an error, and the end.
ERROR = b"SERROR\0"
READY = b"Z\0\0\0\5"
# A commit of this size has a message in it.
COMMIT_BYTES_MIN = 1700


class Proxy:
    def __init__(self, cluster):
        self.as_server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.as_server.load_cert_chain(cluster / "data/server.crt", cluster / "data/server.key")
        self.as_client = ssl.create_default_context(cafile=cluster / "ca.pem")
        self.is_open = asyncio.Event()
        self.is_open.set()
        self.passed_bytes = None
        self.has_cut = asyncio.Event()
        self.outcome = None
        self.servers = []
        self.tasks = set()

    async def listen(self, port, target):
        def accept(reader, writer):
            task = asyncio.create_task(self.serve(reader, writer, target))
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)

        self.servers.append(await asyncio.start_server(accept, "127.0.0.1", port))

    def block(self):
        """Holds back all bytes in both directions. No connection is closed, as when a cable is pulled."""
        self.is_open.clear()

    async def cut_commit(self, passed_bytes):
        """Passes a part of the next commit, and blocks. `passed_bytes` gets the size of the commit."""
        self.has_cut.clear()
        self.outcome = asyncio.get_running_loop().create_future()
        self.passed_bytes = passed_bytes
        await self.has_cut.wait()

    def heal(self):
        """Passes everything on. `outcome` then says if the database has stored the commit that was cut."""
        self.is_open.set()

    async def serve(self, from_broker, to_broker, target):
        with contextlib.suppress(OSError, EOFError), contextlib.closing(to_broker):
            await self.is_open.wait()
            from_server, to_server = await asyncio.open_connection("127.0.0.1", target)
            with contextlib.closing(to_server):
                assert await from_broker.readexactly(len(SSL_REQUEST)) == SSL_REQUEST, "a broker speaks without TLS"
                to_server.write(SSL_REQUEST)
                answer = await from_server.readexactly(1)
                await to_server.start_tls(self.as_client, server_hostname="localhost")
                to_broker.write(answer)
                await to_broker.start_tls(self.as_server)
                await Connection(self, to_broker, to_server).run(from_broker, from_server)


class Connection:
    def __init__(self, proxy, to_broker, to_server):
        self.proxy = proxy
        self.to_broker = to_broker
        self.to_server = to_server
        # The proxy's `outcome`, if the commit that was cut is on this connection.
        self.outcome = None

    async def run(self, from_broker, from_server):
        await asyncio.gather(self.pass_requests(from_broker), self.pass_answers(from_server))

    async def pass_requests(self, reader):
        proxy = self.proxy
        with contextlib.suppress(OSError, EOFError):
            while data := await reader.read(1 << 20):
                if proxy.passed_bytes and b"glocal_commit" in data and len(data) >= COMMIT_BYTES_MIN:
                    data = await self.cut(data, reader)
                await proxy.is_open.wait()
                self.to_server.write(data)
        await proxy.is_open.wait()
        # The rest of a commit arrives even if its broker has given up the connection.
        if self.outcome:
            await self.outcome
        self.to_server.close()

    async def cut(self, commit, reader):
        """Sends the first part of a commit, and returns the rest."""
        proxy = self.proxy
        passed_bytes, proxy.passed_bytes = proxy.passed_bytes, None
        while not commit.endswith(SYNC):
            commit += await reader.readuntil(SYNC[-1:])
        passed = passed_bytes(len(commit))
        self.outcome = proxy.outcome
        proxy.block()
        self.to_server.write(commit[:passed])
        proxy.has_cut.set()
        return commit[passed:]

    async def pass_answers(self, reader):
        answer = b""
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 20):
                if self.outcome and not self.outcome.done():
                    answer += data
                    if READY in answer:
                        self.outcome.set_result(ERROR not in answer)
                await self.proxy.is_open.wait()
                if not self.to_broker.is_closing():
                    self.to_broker.write(data)
        if self.outcome and not self.outcome.done():
            self.outcome.set_result(False)
        await self.proxy.is_open.wait()
        self.to_broker.close()
