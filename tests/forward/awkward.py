"""Stores messages that are hard on a database, and prints the row that each must become. Part of run/tests/forward_sql_test.sh.

A line has subject, headers and payload in hex, and `t` if the payload is JSON for PostgreSQL.

awkward.py STREAM URL ROOT CERT KEY
"""

import json
import random
import sys

from support.directory import tls_with
from support.raw_nats import Connection, address_of

SQL = b"');DROP/**/TABLE/**/glocal_messages;--"
NOISE = random.Random(0)
# Random letters do not compress.
LONG_TOKEN = "".join(NOISE.choices("abcdefghijklmnopqrstuvwxyz0123456789", k=1000))

TOKENS = [SQL.decode(), '\\x00"{a,b}"NULL', "温度🌡", "$1%s", LONG_TOKEN]
HEADERS = [
    b"A: \x00",
    b"A: \xff\xfe\r\n\xc3: 1",
    b"A: " + SQL,
    b"A:  1 \r\nA:2\r\na: 3",
    b"no colon",
    b"A: " + NOISE.randbytes(15_000).hex().encode(),
]
JSON = [b'{"value": 71}', b"71", b'"\xe6\xb8\xa9"', b"null", b'{"a": 1}\x00', b"\xef\xbb\xbf[]", b"\xef\xbb\xbf1\x00\x00"]
OTHER_PAYLOADS = [
    b"",
    b"\x00",
    b"\xff\xfe\x80",
    SQL,
    b'{"a": 1}\x00x',
    b'{"a": "\\u0000"}',
    b'"\\ud800"',
    b"1e999999",
    b"[" * 200_000 + b"]" * 200_000,
    bytes(range(256)),
    NOISE.randbytes(1_000_000),
]


def messages(stream):
    for token in TOKENS:
        yield f"{stream}.{token}", b"", b"text"
    for lines in HEADERS:
        yield f"{stream}.headers", b"NATS/1.0\r\n" + lines + b"\r\n\r\n", b"text"
    for payload in JSON + OTHER_PAYLOADS + JSON:
        yield f"{stream}.payload", b"", payload


def main(stream, url, *files):
    with Connection.greeted(*address_of(url), tls_with(*files)).log_in() as connection:
        for subject, headers, payload in messages(stream):
            answer = json.loads(connection.request(subject, payload, headers).payload)
            if "error" in answer:
                sys.exit(f"{subject} with {headers[:40]!r} is refused: {answer}")
            print(subject.encode().hex(), headers.hex(), payload.hex(), "t" if payload in JSON else "f", sep="|")


main(*sys.argv[1:])
