"""Makes the keys of nats-server's logins, with openssl.

usage: nats_keys.py DIRECTORY

  user.nk, stranger.nk    seeds of two users
  nkey.conf               configuration that admits the first of them
  user.creds              credentials of that user in an account of an operator
  stranger.creds          its JWT with the other seed
  operator.conf           configuration with that operator
  account                 public key of the account
"""

import base64
import binascii
import json
import os
import subprocess
import sys
from pathlib import Path

# PKCS #8 of an Ed25519 key, up to its seed (RFC 8410).
PKCS8_PREFIX = bytes.fromhex("302e020100300506032b657004220420")
SEED_PREFIX = 18 << 3


def key_text(data: bytes) -> str:
    return base64.b32encode(data + binascii.crc_hqx(data, 0).to_bytes(2, "little")).decode().rstrip("=")


def jwt_text(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def openssl(*arguments: str | Path) -> bytes:
    return subprocess.run(["openssl", *arguments], check=True, stdout=subprocess.PIPE).stdout


class Key:
    """An NKey. `kind` is the first letter of its public key."""

    def __init__(self, file: Path, kind: str) -> None:
        seed, prefix = os.urandom(32), (ord(kind) - ord("A")) << 3
        file.write_bytes(PKCS8_PREFIX + seed)
        self.file = file
        self.seed = key_text(bytes([SEED_PREFIX | prefix >> 5, (prefix & 31) << 3]) + seed)
        public = openssl("pkey", "-inform", "DER", "-in", file, "-pubout", "-outform", "DER")[-32:]
        self.public = key_text(bytes([prefix]) + public)

    def issue(self, subject: "Key", kind: str, **claims: object) -> str:
        """Returns a JWT about another key."""
        header = {"typ": "JWT", "alg": "ed25519-nkey"}
        body = {"iss": self.public, "sub": subject.public, "iat": 1, "nats": {"type": kind, "version": 2, **claims}}
        signed = ".".join(jwt_text(json.dumps(part).encode()) for part in (header, body))
        text = self.file.with_suffix(".signed")
        text.write_text(signed)
        signature = openssl("pkeyutl", "-sign", "-rawin", "-keyform", "DER", "-inkey", self.file, "-in", text)
        return f"{signed}.{jwt_text(signature)}"


def main(directory: Path) -> None:
    operator, system, account, user, stranger = (Key(directory / f"{n}.der", kind) for n, kind in enumerate("OAAUU"))
    unlimited = {"subs": -1, "data": -1, "payload": -1}
    limits = {**unlimited, "conn": -1, "mem_storage": -1, "disk_storage": -1, "streams": -1, "consumer": -1}
    accounts = {
        system.public: operator.issue(system, "account"),
        account.public: operator.issue(account, "account", limits=limits),
    }
    jwt = account.issue(user, "user", **unlimited)
    files = {
        "account": account.public,
        "nkey.conf": f"authorization {{ users: [{{ nkey: {user.public} }}] }}",
        "operator.conf": f'operator: "{operator.issue(operator, "operator")}"\nsystem_account: {system.public}\n'
        f"resolver: MEMORY\nresolver_preload: {json.dumps(accounts)}",
    }
    for name, key in (("user", user), ("stranger", stranger)):
        files[f"{name}.nk"] = key.seed
        files[f"{name}.creds"] = (
            f"-----BEGIN NATS USER JWT-----\n{jwt}\n------END NATS USER JWT------\n\n"
            f"-----BEGIN USER NKEY SEED-----\n{key.seed}\n------END USER NKEY SEED------"
        )
    for name, text in files.items():
        (directory / name).write_text(f"{text}\n")


if len(sys.argv) != 2:
    sys.exit(__doc__)
main(Path(sys.argv[1]))
