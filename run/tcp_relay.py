#!/usr/bin/env python3
"""Passes tunnels between brokers. It has the arguments and files of udp_relay.py, and each TCP connection is one flow.

tcp_relay.py PORT UPSTREAM_PORT DIRECTORY
"""

import asyncio
import contextlib
import sys
from dataclasses import dataclass
from pathlib import Path


@dataclass
class Flow:
    """One connection, with the ports that the dialler uses and that the other end sees."""

    dialler_port: int
    seen_port: int
    passed_bytes: int = 0
    is_cut: bool = False


async def pass_on(flow: Flow, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    """Passes one direction until it ends. A flow that is cut passes nothing, not even its end."""
    with contextlib.suppress(ConnectionError):
        while data := await source.read(65536):
            if not flow.is_cut:
                flow.passed_bytes += len(data)
                sink.write(data)
                await sink.drain()
    if not flow.is_cut:
        sink.close()


async def serve(port: int, upstream_port: int, directory: Path) -> None:
    """Accepts connections, and keeps the files up to date."""
    flows: list[Flow] = []

    async def relay(near_in: asyncio.StreamReader, near_out: asyncio.StreamWriter) -> None:
        try:
            far_in, far_out = await asyncio.open_connection("127.0.0.1", upstream_port)
        except ConnectionError:
            near_out.close()
            return
        flow = Flow(near_out.get_extra_info("peername")[1], far_out.get_extra_info("sockname")[1])
        flows.append(flow)
        await asyncio.gather(pass_on(flow, near_in, far_out), pass_on(flow, far_in, near_out))

    async with await asyncio.start_server(relay, "127.0.0.1", port):
        while True:
            update_files(flows, directory)
            await asyncio.sleep(0.05)


def update_files(flows: list[Flow], directory: Path) -> None:
    """Reads the flows to cut, and writes the counts."""
    with contextlib.suppress(FileNotFoundError):
        cut = (directory / "cut").read_text(encoding="utf-8").split()
        for flow in flows:
            # A stream that has lost bytes cannot go on.
            flow.is_cut |= str(flow.seen_port) in cut
    draft = directory / "flows.new"
    lines = (f"{flow.dialler_port} {flow.seen_port} {flow.passed_bytes}\n" for flow in flows)
    draft.write_text("".join(lines), encoding="utf-8")
    draft.rename(directory / "flows")


asyncio.run(serve(int(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3])))
