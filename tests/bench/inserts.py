"""The plain program of the part 'sql' of run/bench/forward.sh. Prints the milliseconds that its inserts take.

It reads the rows that a forward has written, empties the table, and inserts them again: over one connection with TLS, with the forward's
statement and its largest batches, and with one synchronous commit each. The values are encoded before the clock starts, so the database
alone limits the rate. It calls libpq, which comes with psql.

inserts.py URL DIRECTORY-OF-THE-CLUSTER
"""

import ctypes
import os
import sys
import time
from pathlib import Path

BATCH_ROWS = 4096
COLUMNS = {
    "time": "timestamptz",
    "id": "bytea",
    "time_ns": "bigint",
    "stream": "text",
    "seq": "bigint",
    "site": "text",
    "sender": "text",
    "subject": "text",
    "headers": "bytea",
    "payload": "bytea",
}
BINARY = 1
COMMAND_OK, TUPLES_OK = 1, 2

libpq = ctypes.CDLL("libpq.so.5")
libpq.PQconnectdb.restype = libpq.PQexecParams.restype = libpq.PQgetvalue.restype = ctypes.c_void_p
libpq.PQerrorMessage.restype = ctypes.c_char_p


def run(connection: ctypes.c_void_p, statement: str, values: list[bytes]) -> list[list[bytes]]:
    """Runs one statement. Its values and its rows have PostgreSQL's binary form."""
    count = len(values)
    pointers = (ctypes.c_char_p * count)(*values)
    lengths = (ctypes.c_int * count)(*map(len, values))
    formats = (ctypes.c_int * count)(*[BINARY] * count)
    result = ctypes.c_void_p(libpq.PQexecParams(connection, statement.encode(), count, None, pointers, lengths, formats, BINARY))
    if libpq.PQresultStatus(result) not in (COMMAND_OK, TUPLES_OK):
        sys.exit(libpq.PQerrorMessage(connection).decode())

    def field(row: int, column: int) -> bytes:
        return ctypes.string_at(libpq.PQgetvalue(result, row, column), libpq.PQgetlength(result, row, column))

    rows = [[field(row, column) for column in range(libpq.PQnfields(result))] for row in range(libpq.PQntuples(result))]
    libpq.PQclear(result)
    return rows


def main(url: str, cluster: Path) -> None:
    os.environ.update(PGPASSWORD=(cluster / "password").read_text().strip(), PGSSLROOTCERT=str(cluster / "ca.pem"))
    connection = ctypes.c_void_p(libpq.PQconnectdb(f"{url}?sslmode=verify-full".encode()))
    superuser = ctypes.c_void_p(libpq.PQconnectdb(url.replace("//glocal@", "//postgres@").encode()))
    arrays = ", ".join(f"array_agg({name})" for name in COLUMNS)
    ordered = "(SELECT * FROM glocal_messages ORDER BY seq) AS ordered"
    batches = run(connection, f"SELECT {arrays} FROM {ordered} GROUP BY seq / {BATCH_ROWS} ORDER BY seq / {BATCH_ROWS}", [])
    run(connection, "TRUNCATE glocal_messages", [])
    run(superuser, "CHECKPOINT", [])

    values = ", ".join(f"unnest(${number}::{kind}[])" for number, kind in enumerate(COLUMNS.values(), 1))
    insert = f"INSERT INTO glocal_messages ({', '.join(COLUMNS)}) SELECT {values} ON CONFLICT (time, id) DO NOTHING"
    began = time.monotonic()
    for batch in batches:
        run(connection, insert, batch)
    print(round(1000 * (time.monotonic() - began)))


main(sys.argv[1], Path(sys.argv[2]))
