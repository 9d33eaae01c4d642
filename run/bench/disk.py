#!/usr/bin/env python3
"""Measures the bare disk: a file that is synced after each write. Prints the writes per second, as one line of JSON."""

import argparse
import json
import os
import time

PAGE_BYTES = 4096


def measure(path: str, size: int, batch: int, seconds: float) -> float:
    """Returns the messages per second. A batch within one page overwrites it, as in a log; larger ones are appended."""
    data = os.urandom(max(size * batch, PAGE_BYTES))
    step = 0 if len(data) == PAGE_BYTES else len(data)
    file = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY)
    os.unlink(path)
    began = time.monotonic()
    syncs = 0
    while time.monotonic() - began < seconds:
        os.pwrite(file, data, syncs * step)
        os.fdatasync(file)
        syncs += 1
    rate = syncs * batch / (time.monotonic() - began)
    os.close(file)
    return rate


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("path", help="a new file on the disk")
    parser.add_argument("--size", type=int, default=PAGE_BYTES, help="bytes of a message")
    parser.add_argument("--batch", type=int, default=1, help="messages in each write")
    parser.add_argument("--seconds", type=float, default=1)
    options = parser.parse_args()
    rate = measure(options.path, options.size, options.batch, options.seconds)
    print(json.dumps({"per_s": rate}, separators=(",", ":")))


if __name__ == "__main__":
    main()
