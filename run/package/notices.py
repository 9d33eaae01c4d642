#!/usr/bin/env python3
"""Prints the licences and notices of all that the program is built from, for the packages.

The crates come from Cargo.lock. Their files are searched in depth, because crates of C code carry further licences in their folders.
"""

import argparse
import json
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

REPO = Path(__file__).resolve().parents[2]
NOTICE_NAME = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)([-_.].*)?", re.IGNORECASE)
CODE_SUFFIXES = {".rs", ".py", ".c", ".h", ".go"}
# The static binary also contains these. Each has the file of its terms on Debian.
SYSTEM_PARTS = {
    "The GNU C Library (LGPL-2.1-or-later), https://sourceware.org/glibc": "/usr/share/common-licenses/LGPL-2.1",
}
INTRODUCTION = """\
Glocal is built from the following works. Each text stands once, below the works that it applies to.
The Rust standard library (MIT OR Apache-2.0) is used under the Apache licence, which is also Glocal's.
run/package.sh in Glocal's sources links the program again, for example with another C library."""


@dataclass(frozen=True)
class Crate:
    name: str
    version: str
    licence: str
    authors: tuple[str, ...]
    directory: Path


def linked_crates(target: str) -> list[Crate]:
    """Returns the crates of others that the program depends on, except those that only tests and build scripts use."""
    command = ["cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}"]
    metadata: dict[str, Any] = json.loads(subprocess.run(command, cwd=REPO, check=True, stdout=subprocess.PIPE).stdout)
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    reached: set[str] = set()
    waiting: list[str] = [metadata["resolve"]["root"]]
    while waiting:
        crate = waiting.pop()
        if crate not in reached:
            reached.add(crate)
            normal = (dep for dep in nodes[crate]["deps"] if any(kind["kind"] is None for kind in dep["dep_kinds"]))
            waiting.extend(dep["pkg"] for dep in normal)
    packages = (one for one in metadata["packages"] if one["id"] in reached and one["source"])
    return [
        Crate(one["name"], one["version"], one["license"], tuple(one["authors"]), Path(one["manifest_path"]).parent)
        for one in packages
    ]


def texts_of(crate: Crate) -> list[str]:
    files = sorted(path for path in crate.directory.rglob("*") if NOTICE_NAME.fullmatch(path.name) and path.is_file())
    texts = [path.read_text(errors="replace").strip() for path in files if path.suffix not in CODE_SUFFIXES]
    if texts:
        return texts
    if "Apache-2.0" not in crate.licence and "MIT" not in crate.licence:
        sys.exit(f"{crate.name} {crate.version} has no file with its licence, {crate.licence}")
    holders = ", ".join(crate.authors) or f"the authors of {crate.name}"
    return [f"Copyright {holders}. The crate has no file with its terms: {crate.licence}, as printed for others here."]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", help="such as x86_64-unknown-linux-gnu")
    works_by_text: dict[str, list[str]] = {}
    for crate in linked_crates(parser.parse_args().target):
        for text in dict.fromkeys(texts_of(crate)):
            works_by_text.setdefault(text, []).append(f"{crate.name} {crate.version} ({crate.licence})")
    for work, file in SYSTEM_PARTS.items():
        works_by_text.setdefault(Path(file).read_text().strip(), []).append(work)

    print(INTRODUCTION)
    for text, works in works_by_text.items():
        print("", "=" * 100, *works, "-" * 100, text, sep="\n")


if __name__ == "__main__":
    main()
