"""A link between one broker and PostgreSQL, which can cut the broker off at a chosen byte of a commit.

It ends TLS with the cluster's own certificate. Otherwise it could hold back only whole records, and never the last message alone.
"""

import asyncio
import contextlib
import ssl
import struct

from support.links import Link
from support.links.tcp import Connection, relay_tcp

SSL_REQUEST = struct.pack("!II", 8, 80877103)
# The message that ends a request. Until it arrives, the server keeps the transaction open, with its locks.
SYNC = b"S\0\0\0\4"
# Parts of answers: the severity of an error, and the end.
ERROR = b"SERROR\0"
READY = b"Z\0\0\0\5"
# A commit of this size has a message in it.
COMMIT_BYTES_MIN = 1700


class Proxy(Link):
    """In a cut, it holds back all bytes. No connection is closed or refused, as when a cable is pulled."""

    def __init__(self, cluster):
        super().__init__()
        self.as_server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.as_server.load_cert_chain(cluster / "data/server.crt", cluster / "data/server.key")
        self.as_client = ssl.create_default_context(cafile=cluster / "ca.pem")
        self.passed_bytes = None
        self.has_cut = asyncio.Event()
        self.outcome = None

    async def listen(self, port, target):
        await relay_tcp(self, target, port, DatabaseConnection)

    async def cut_commit(self, passed_bytes):
        """Passes a part of the next commit, and cuts the link. `passed_bytes` gets the size of the commit.

        After the cut has ended, `outcome` says if the database has stored the commit.
        """
        self.has_cut.clear()
        self.outcome = asyncio.get_running_loop().create_future()
        self.passed_bytes = passed_bytes
        await self.has_cut.wait()


class DatabaseConnection(Connection):
    # A commit is recognised by its first piece.
    piece_bytes = 1 << 20
    # The proxy's `outcome`, if the commit that was cut is on this connection.
    outcome = None

    async def open(self, target_port):
        await self.link.is_whole.wait()
        await super().open(target_port)
        assert await self.from_dialler.readexactly(len(SSL_REQUEST)) == SSL_REQUEST, "a broker speaks without TLS"
        self.to_target.write(SSL_REQUEST)
        answer = await self.from_target.readexactly(1)
        await self.to_target.start_tls(self.link.as_client, server_hostname="localhost")
        self.to_dialler.write(answer)
        await self.to_dialler.start_tls(self.link.as_server)

    async def requests(self):
        with contextlib.suppress(OSError, EOFError):
            async for piece in super().requests():
                if self.link.passed_bytes and b"glocal_commit" in piece and len(piece) >= COMMIT_BYTES_MIN:
                    piece = await self.cut(piece)
                yield piece
        await self.link.is_whole.wait()
        # The rest of a commit arrives even if its broker has given up the connection.
        if self.outcome:
            await self.outcome

    async def cut(self, commit):
        """Sends the first part of a commit, and returns the rest."""
        proxy = self.link
        passed_bytes, proxy.passed_bytes = proxy.passed_bytes, None
        while not commit.endswith(SYNC):
            commit += await self.from_dialler.readuntil(SYNC[-1:])
        passed = passed_bytes(len(commit))
        self.outcome = proxy.outcome
        proxy.is_cut = True
        self.to_target.write(commit[:passed])
        proxy.has_cut.set()
        return commit[passed:]

    async def answers(self):
        answer = b""
        async for piece in super().answers():
            if self.outcome and not self.outcome.done():
                answer += piece
                if READY in answer:
                    self.outcome.set_result(ERROR not in answer)
            yield piece
        if self.outcome and not self.outcome.done():
            self.outcome.set_result(False)
        await self.link.is_whole.wait()
