#!/usr/bin/env python3
"""Measures the figures of docs/reference/performance.md, and writes them into it.

The document names its own commands. Each block has this form, and the function NAME of tables.py makes the rows of its table from the
command's output. Several tables can have one command. A block without a table is for a command that writes a page of its own.

    <!-- figures: NAME -->
    `COMMAND`

    | heading |
    | --- |
    | row |
"""

import argparse
import hashlib
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from headline import write_readme
from tables import TABLES, BrokenRun

REPO = Path(__file__).resolve().parents[2]
DOCUMENT = REPO / "docs/reference/performance.md"
BLOCK = re.compile(r"(?P<head><!-- figures: (?P<name>\w+) -->\n`(?P<command>.*)`\n(?:\n\|.*\n\| ---.*\n)?)(?:\|.*\n)*")
# A script also fails if it only misses a goal. Such a figure is published, but none of a broken run.
FAULT = re.compile(r"^(FAIL|error:|Traceback).*", re.MULTILINE)

EXAMPLES = """examples:
  run/bench/figures.py                   everything; needs root and an idle machine, and takes an hour after the builds
  run/bench/figures.py --only mqtt.sh    the commands that have this text
  run/bench/figures.py --saved           writes the last outputs again, after a change of tables.py

MESH_BIN and the other variables of the scripts name binaries that need no build."""


def measure(command: str, log: Path) -> None:
    began = time.monotonic()
    print(f"{command} …", flush=True)
    with log.open("w") as output:
        environment = {"CHECK_BOUNDS": "0", **os.environ}
        subprocess.run(["bash", "-c", command], cwd=REPO, env=environment, stdout=output, stderr=output, check=False)
    print(f"  {time.monotonic() - began:.0f} s", flush=True)


def rows_in(log: Path, name: str) -> str:
    if not log.exists():
        raise BrokenRun("it has no saved output")
    output = log.read_text(errors="replace")
    if fault := FAULT.search(output):
        raise BrokenRun(f"{fault[0]}; see {log}")
    try:
        rows = TABLES[name](output)
    except BrokenRun as error:
        raise BrokenRun(f"{error}; see {log}") from error
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def write(document: Path, command: str, log: Path) -> None:
    """Replaces the figures of one command. The document is read again, because it may be edited during a long run."""

    def fill(block: re.Match[str]) -> str:
        return block["head"] + rows_in(log, block["name"]) if block["command"] == command else block[0]

    document.write_text(BLOCK.sub(fill, document.read_text(encoding="utf-8")), encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(
        description="Measures the figures of the manual, and writes them into it.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", action="append", metavar="TEXT", help="only the commands with this text; may be repeated")
    parser.add_argument("--saved", action="store_true", help="takes the outputs of the last run")
    parser.add_argument("--document", type=Path, default=DOCUMENT, help="another document")
    parser.add_argument("--logs", type=Path, default=REPO / "target/figures", help="directory for the whole outputs")
    options = parser.parse_args()

    blocks = list(BLOCK.finditer(options.document.read_text(encoding="utf-8")))
    if unknown := [block["name"] for block in blocks if block["name"] not in TABLES]:
        sys.exit(f"error: run/bench/tables.py has no table {unknown[0]}")
    commands = [block["command"] for block in blocks]
    wanted = [command for command in dict.fromkeys(commands) if any(text in command for text in options.only or [""])]
    if not wanted:
        sys.exit(f"error: {options.document} has no such command")
    options.logs.mkdir(parents=True, exist_ok=True)
    faults = []
    for command in wanted:
        log = options.logs / f"{hashlib.sha256(command.encode()).hexdigest()[:8]}.log"
        if not options.saved:
            measure(command, log)
        try:
            write(options.document, command, log)
        except BrokenRun as error:
            faults.append(f"error: '{command}' keeps its old figures: {error}")
    if options.document == DOCUMENT:
        write_readme()
    if faults:
        sys.exit("\n".join(faults))


if __name__ == "__main__":
    main()
