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
    shares = []
    for rate in ("64 kbit/s", "1 Mbit/s"):
        _, ours, theirs = Column("load", rate).cell("replication;").split(" / ")
        shares.append([f"replication beside a flood, across four brokers with an edge of {rate}: % of its fair share", ours, theirs, ""])
    p99 = Column("link", "p99 beside the flood, ms")
    shared = p99.cell("100 Mbit/s;nats-server .*a route,")
    separate = p99.cell("100 Mbit/s;nats-server .*three connections")
    name = "p99 latency beside a flood on a link of 100 Mbit/s, ms"
    return [*shares, [name, p99.cell("100 Mbit/s;glocal;"), f"{shared} on a shared connection, {separate} on separate ones", ""]]


def bridge_rows() -> list[list[str]]:
    """nats-server gets the better figure of its route and its leaf."""
    rows = []
    for name, best in (("256 B, thousand messages/s", max), ("1 KiB, thousand messages/s", max), ("median round trip of a request, µs", min)):
        ours, *theirs = (Column("across one bridge", broker).cell(name) for broker in ("Glocal", "route", "leaf"))
        rows.append([f"across a bridge: {name}", ours, best(theirs, key=float), ""])
    return rows


def broker_rows() -> list[list[str]]:
    columns = {
        "at one broker: 1 KiB, thousand messages/s": Column("1→1, 1 KiB", "thousand messages/s"),
        "memory of an idle connection, KiB": Column("idle mTLS connections", "KiB each"),
    }
    return [[name, column.cell("glocal, NATS"), column.cell("nats-server 2.15"), ""] for name, column in columns.items()]


def stream_rows() -> list[list[str]]:
    servers = ("Glocal", "nats-server", "nats-server, syncing")
    queue = [Column("load", "messages/s").cell(f"maximum;{server};") for server in servers]
    pipelined = [Column("load", server).cell("pipelined, 4 KiB;") for server in servers]
    awaited = [Column("load", server).cell("each fetch and acknowledgement awaited;") for server in servers]
    return [
        ["work queue, 256 B: messages/s", *queue],
        ["log, pipelined publishes of 4 KiB: messages/s", *pipelined],
        ["a client awaits each fetch and acknowledgement: messages/s", *awaited],
    ]


def current_readme() -> str:
    """Returns the text of the README with the manual's figures."""
    rows = "".join(f"| {' | '.join(row).rstrip()} |\n" for row in fairness_rows() + bridge_rows() + broker_rows() + stream_rows())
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
