"""Prints how often a text occurs in the writable memory of a process. Standard input is its open file `mem`.

usage: search_memory.py MAPS TEXT
"""

import os
import sys
from pathlib import Path

if len(sys.argv) != 3:
    sys.exit(__doc__)
found = 0
for line in Path(sys.argv[1]).read_text().splitlines():
    span, rights = line.split()[:2]
    start, end = (int(address, 16) for address in span.split("-"))
    if not rights.startswith("rw"):
        continue
    try:
        found += os.pread(0, end - start, start).count(sys.argv[2].encode())
    except OSError:
        # The process runs, and may have given this memory back, as it does with the stack of a thread that ends.
        if line in Path(sys.argv[1]).read_text().splitlines():
            raise
print(found)
