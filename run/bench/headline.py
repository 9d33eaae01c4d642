#!/usr/bin/env python3
"""Writes the README's table of figures from the manual's tables, so that both always show the same measurements."""

import argparse
import re
import sys
from dataclasses import dataclass
from pathlib import Path

REPO = Path(__file__).resolve().parents[2]
README = REPO / "README.md"
PAGES = ("docs/reference/performance.md", "docs/figures/peers.md", "docs/figures/fairness.md")
BLOCK = re.compile(r"(<!-- headline\.py writes this table from the manual\. -->\n\n\|.*\n\| ---.*\n)(?:\|.*\n)*")


@dataclass(frozen=True)
class Column:
    """A column of the manual. `table` is the heading of its table's first column."""

    table: str
    heading: str

    def cell(self, row: str) -> str:
        """Returns the cell of the first row that begins with this pattern, without the spread or the ratio in brackets."""
        manual = "\n".join((REPO / page).read_text(encoding="utf-8") for page in PAGES)
        for table in re.findall(r"(?m)(?:^\|.*\n)+", manual):
            head, _, *body = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
            found: list[list[str]] = [cells for cells in body if re.match(row, ";".join(cells))]
            if head[0] == self.table and self.heading in head and found:
                return found[0][head.index(self.heading)].partition(" (")[0]
        sys.exit(f"error: the manual has no row '{row}' in {self}")


def fairness_rows() -> list[list[str]]:
    """nats-server gets the figure of its best configuration."""
    share = Column("direction", "weight 3, % of all payload")
    p99 = Column("link", "p99 beside the flood, ms")
    return [
        [
            "Two tenants flood one line that serves five sites, with default settings. Share of the tenant that is entitled to 75 %",
            f"{share.cell('out;Glocal;')} %",
            f"{share.cell('out;nats-server;')} %, as it has no weights",
        ],
        [
            "Latency of a quiet tenant (p99), while another floods their link of 100 Mbit/s",
            f"{p99.cell('100 Mbit/s;glocal;')} ms",
            f"{p99.cell('100 Mbit/s;nats-server .*three connections')} ms",
        ],
    ]


def bridge_rows() -> list[list[str]]:
    """nats-server gets the better figure of its route and its leaf."""

    def cells(row: str) -> list[float]:
        return [float(Column("across one bridge", broker).cell(row)) for broker in ("Glocal", "route", "leaf")]

    rate, *their_rates = cells("1 KiB, thousand messages/s")
    round_trip, *their_round_trips = cells("median round trip of a request, µs")
    return [
        ["Messages of 1 KiB per second, from one broker to another", f"{rate:.0f},000", f"{max(their_rates):.0f},000"],
        ["Round trip of a request across two brokers (median)", f"{round_trip:.0f} µs", f"{min(their_round_trips):.0f} µs"],
    ]


def broker_rows() -> list[list[str]]:
    memory = Column("idle mTLS connections", "KiB each")
    servers = ("Glocal", "nats-server", "nats-server, syncing")
    ours, default, syncing = (Column("load", "messages/s").cell(f"maximum;{server};") for server in servers)
    return [
        ["Memory of an idle connection", f"{memory.cell('glocal, NATS')} KiB", f"{memory.cell('nats-server 2.15')} KiB"],
        ["Jobs per second in a work queue on disk", ours, f"{default}, or {syncing} if it syncs each job as Glocal does"],
    ]


def current_readme() -> str:
    """Returns the text of the README with the manual's figures."""
    rows = "".join(f"| {' | '.join(row)} |\n" for row in fairness_rows() + bridge_rows() + broker_rows())
    text, count = BLOCK.subn(lambda block: block[1] + rows, README.read_text(encoding="utf-8"))
    if count != 1:
        sys.exit("error: README.md has no table behind the comment that names this script")
    return text


def write_readme() -> None:
    README.write_text(current_readme(), encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="writes nothing, and fails if the README has other figures")
    if not parser.parse_args().check:
        write_readme()
    elif current_readme() != README.read_text(encoding="utf-8"):
        sys.exit("error: the README's figures differ from the manual's\nhint: run/bench/headline.py")


if __name__ == "__main__":
    main()
