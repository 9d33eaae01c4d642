"""Runs one link for a script, until the program is ended."""

import argparse
import asyncio
import contextlib
import math
import signal
from collections.abc import AsyncIterator
from pathlib import Path

from support.links import Link
from support.links.packets import Devices, Nat, relay_udp
from support.links.tcp import Connection, relay_tcp
from support.polling import until

TUN_HELP = """joins the new TUN devices 'left' and 'right'. It prints a line when they exist, and waits for a line
that says that they are up. SIGUSR1 cuts the link, and SIGUSR2 repairs it"""
FLOWS_HELP = """DIRECTORY/flows has a line for each port of a dialler: this port, the port that the target sees, and
the bytes of both directions. Flows whose second number is in DIRECTORY/cut silently lose everything"""
HOLD_HELP = """makes FILE when it listens. While that exists, it passes at most BYTES to each dialler"""
# Interval at which the files of --flows are read and written.
FLOWS_SECONDS = 0.05


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m support.links", description=__doc__)
    kinds = parser.add_subparsers(dest="kind", required=True)

    tun = kinds.add_parser("tun", help=TUN_HELP)
    tun.add_argument("--rate", type=float, default=10, help="Mbit/s of IP packets")
    tun.add_argument("--other-rate", type=float, default=0, help="Mbit/s in every second period of 10 s")
    tun.add_argument("--rtt", type=float, default=40, help="round trip in milliseconds")
    tun.add_argument("--loss", type=float, default=0, help="percent of the packets of each direction")
    tun.add_argument("--late", type=float, default=0, help="percent of the packets that later ones overtake")
    tun.add_argument("--late-by", type=float, default=20, help="milliseconds by which these are late")
    tun.add_argument("--buffer", type=float, default=333, help="milliseconds of the rate")
    tun.add_argument("--stall", type=float, default=0, help="seconds of each period of 10 s")
    tun.add_argument("--nat", type=float, help="seconds after which a NAT in front of 'right' forgets an idle port")

    udp = kinds.add_parser("udp", help="passes datagrams from one port of loopback to another")
    tcp = kinds.add_parser("tcp", help="passes connections from one port of loopback to another")
    for relay in (udp, tcp):
        relay.add_argument("port", type=int)
        relay.add_argument("target_port", type=int)
        relay.add_argument("--flows", type=Path, metavar="DIRECTORY", help=FLOWS_HELP)
    tcp.add_argument("--hold", nargs=2, metavar=("FILE", "BYTES"), help=HOLD_HELP)
    return parser.parse_args()


def run_devices(options: argparse.Namespace) -> None:
    link = Link(bits_per_second=options.rate * 1e6, round_trip_seconds=options.rtt / 1000)
    link.other_bits_per_second = options.other_rate * 1e6
    link.loss = options.loss / 100
    link.late_share, link.late_seconds = options.late / 100, options.late_by / 1000
    link.queue_seconds = options.buffer / 1000
    link.stall_seconds = options.stall

    def set_cut(number: int, _frame: object) -> None:
        link.is_cut = number == signal.SIGUSR1

    signal.signal(signal.SIGUSR1, set_cut)
    signal.signal(signal.SIGUSR2, set_cut)
    devices = Devices(link, Nat(options.nat) if options.nat else None)
    # A device refuses writes until it is up, so the caller says when both are.
    print("created", flush=True)
    input()
    devices.run()


async def run_relay(options: argparse.Namespace) -> None:
    link = Link()
    if options.kind == "udp":
        relay_udp(link, options.target_port, options.port)
    elif options.hold:
        file, bytes_max = Path(options.hold[0]), int(options.hold[1])
        await relay_tcp(link, options.target_port, options.port, held_by(file, bytes_max))
        file.touch()
    else:
        await relay_tcp(link, options.target_port, options.port)

    if not options.flows:
        await asyncio.Event().wait()
    while True:
        # A connection that has lost bytes cannot go on.
        read_cuts(link, options.flows, are_final=options.kind == "tcp")
        write_flows(link, options.flows)
        await asyncio.sleep(FLOWS_SECONDS)


def held_by(file: Path, bytes_max: int) -> type[Connection]:
    class HeldConnection(Connection):
        # The dialler gets all but one piece of `bytes_max`.
        piece_bytes = 16384

        async def answers(self) -> AsyncIterator[bytes]:
            answered_bytes = 0
            async for piece in super().answers():
                answered_bytes += len(piece)
                if answered_bytes > bytes_max:
                    await until("the script removes the file", lambda: not file.exists(), math.inf)
                yield piece

    return HeldConnection


def read_cuts(link: Link, directory: Path, are_final: bool) -> None:
    with contextlib.suppress(FileNotFoundError):
        cut_ports = (directory / "cut").read_text(encoding="utf-8").split()
        for flow in link.flows:
            stays_cut = flow.is_cut and are_final
            flow.is_cut = stays_cut or str(flow.seen_port) in cut_ports


def write_flows(link: Link, directory: Path) -> None:
    lines = (f"{flow.dialler_port} {flow.seen_port} {flow.passed_bytes}\n" for flow in link.flows)
    draft = directory / "flows.new"
    draft.write_text("".join(lines), encoding="utf-8")
    draft.rename(directory / "flows")


def main() -> None:
    options = read_options()
    if options.kind == "tun":
        run_devices(options)
    else:
        asyncio.run(run_relay(options))


main()
