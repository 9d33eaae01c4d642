"""Prints src/hot_code.ld, the linker script that puts the functions of a single message next to each other.

It runs the cases of single.py and bridged.py with a release build, and lists each function that callgrind has seen for many of the messages.
"""

import argparse
import collections
import re
import subprocess
import tempfile
from pathlib import Path

import bridged
import counted
import single

CASES = ("mqtt,qos=0", "mqtt,qos=1", "nats", "bridge")
CALLS_MIN = single.MESSAGES // 4
# A pattern matches all instances of a generic function. Patterns with more bytes come last, so that they do not separate the others.
DENSE_BYTES_MAX = 4096
HEAD = """\
/* Puts the functions of a single message on few pages. docs/internals/contributing.md says why, and how tests/bench/hot_code.py writes this file. */
SECTIONS {
  .text.hot : {"""
TAIL = """\
  }
} INSERT BEFORE .text;"""


def profile_of(binary, case):
    with tempfile.TemporaryDirectory(prefix="glocal-hot.") as name:
        profile = Path(name) / "profile"
        options = ("--demangle=no", "--compress-strings=no", "--separate-recs=1")
        wrapper = counted.callgrind(profile, *options)
        if case == "bridge":
            bridged.count_messages(binary, wrapper)
        else:
            single.count_messages(binary, case, wrapper)
        return profile.read_text()


def frequent_functions(profile):
    calls = collections.Counter()
    for symbol, count in re.findall(r"^cfn=(\S+)\ncalls=(\d+)", profile, re.MULTILINE):
        calls[symbol] += int(count)
    return {symbol for symbol, count in calls.items() if count >= CALLS_MIN}


def pattern_of(symbol):
    """Replaces the parts of a symbol that differ between builds: hashes, suffixes of the compiler, and the version of AWS-LC."""
    if symbol.startswith("_ZN"):
        return re.sub(r"17h[0-9a-f]{16}E.*", "17h*", symbol)
    if symbol.startswith("_R"):
        return re.sub(r"Cs[0-9A-Za-z]+_", "Cs*_", symbol.partition(".")[0]) + "*"
    return re.sub(r"^aws_lc_[0-9_]+", "aws_lc_*_", symbol)


def function_sizes(binary):
    """Returns the sizes of the functions that each pattern matches, in bytes."""
    listing = subprocess.run(["nm", "--size-sort", binary], check=True, capture_output=True, text=True).stdout
    sizes = collections.defaultdict(list)
    for size, symbol in re.findall(r"^(\w+) [tT] (\S+)$", listing, re.MULTILINE):
        sizes[pattern_of(symbol)].append(int(size, 16))
    return sizes


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="a release build with its symbols")
    binary = parser.parse_args().binary.resolve()
    sizes = function_sizes(binary)
    patterns = []
    for case in CASES:
        seen = {pattern_of(symbol) for symbol in frequent_functions(profile_of(binary, case))}
        patterns += sorted(seen.intersection(sizes).difference(patterns))
    if not patterns:
        raise SystemExit(f"{binary} has no symbols")
    patterns.sort(key=lambda pattern: sum(sizes[pattern]) - max(sizes[pattern]) > DENSE_BYTES_MAX)
    print(HEAD, *(f"    *(.text.{pattern})" for pattern in patterns), TAIL, sep="\n")


if __name__ == "__main__":
    main()
