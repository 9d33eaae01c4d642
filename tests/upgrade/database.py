"""A PostgreSQL server for the samples."""

import gzip
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.commands import shell


@contextmanager
def dumped_database(directory: Path, port: int, dump: Path) -> Iterator[None]:
    """Runs a server during the `with` block, and then saves its database in `dump`."""
    shell(f'free_ports() {{ say {port}; }}; postgres_create "$1"', directory)
    try:
        yield
        text = shell(f"postgres_run pg_dump --host 127.0.0.1 --port {port} --username postgres glocal")
    finally:
        shell('postgres_stop "$1"', directory)
    dump.write_bytes(gzip.compress(text.encode()))
