"""A fabric with a controller in the middle of `glocal fabric rekey --root`. tests/it/samples/rekey.rs finishes it.

A rekey makes random keys, and the repository holds none. So the command is killed after each step that makes keys. Its journal then
gets the keys that follow from their paths, and the release continues with these.
"""

import base64
import hashlib
import itertools
import json
import re
import shutil
import ssl
import subprocess
import tempfile
import tomllib
from pathlib import Path

from joined import B1, HQ, WithSampleKeys, keys_of_controller
from sample_keys import key_text, save, write_keys
from support.polling import wait_for

B2 = "b2"
PORTS = {HQ: 31540, B1: 31550, B2: 31560}
JOURNAL = f"{HQ}/fabric/rekey-journal.toml"
OLD_ROOT_KEY, NEW_ROOT_KEY = "root.key", "root-2.key"
REKEY = ["fabric", "rekey", "--root", "--root-key", OLD_ROOT_KEY, "--new-root-key", NEW_ROOT_KEY]
CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----\n(.*?)-----END CERTIFICATE-----\n", re.DOTALL)
SEQUENCE, BIT_STRING = 0x30, 0x03


def openssl(*arguments, stdin):
    return subprocess.run(["openssl", *arguments], input=stdin, stdout=subprocess.PIPE, check=True).stdout


def public_key(private):
    return openssl("pkey", "-pubout", "-outform", "DER", stdin=private.encode())


def der(tag, contents):
    length = len(contents).to_bytes((len(contents).bit_length() + 7) // 8)
    return bytes([tag]) + (length if len(contents) < 128 else bytes([128 + len(length)]) + length) + contents


def split_der(data):
    """Returns the contents of the first element, and the bytes behind it."""
    start = 2 + max(data[1] - 128, 0)
    end = start + (data[1] if start == 2 else int.from_bytes(data[2:start]))
    return data[start:end], data[end:]


def with_key(certificate, new, issuer):
    """Returns a certificate in which only the public key, its identifier and the signature differ."""
    fields, rest = split_der(split_der(certificate)[0])
    algorithm = der(SEQUENCE, split_der(rest)[0])
    old = base64.b64decode(b"".join(openssl("x509", "-inform", "DER", "-noout", "-pubkey", stdin=certificate).splitlines()[1:-1]))
    fields = fields.replace(old, new).replace(*(hashlib.sha256(key).digest()[:20] for key in [old, new]))
    signed = der(SEQUENCE, fields)
    signature = openssl("dgst", "-sha256", "-sign", issuer, stdin=signed)
    return der(SEQUENCE, signed + algorithm + der(BIT_STRING, b"\0" + signature))


def put_sample_keys(fabric, issuers):
    """Replaces each key in the journal. `issuers` has the keys that have signed the first certificates in the file that follows it."""
    file = fabric.directory / JOURNAL
    journal = tomllib.loads(file.read_text())
    entries = journal["file"]
    for key, chain in itertools.pairwise(entries):
        if not key["path"].endswith(".key") or "text" not in key:
            continue
        path = f"{HQ}/fabric/{key['path']}"
        key["text"] = key_text(path, fabric.kinds[path])
        certificates = [base64.b64decode(found) for found in CERTIFICATE.findall(chain["text"])]
        for place, issuer in enumerate(issuers):
            certificates[place] = with_key(certificates[place], public_key(key["text"]), fabric.directory / issuer)
        chain["text"] = "".join(map(ssl.DER_cert_to_PEM_cert, certificates))
    tables = ("".join(f"{name} = {json.dumps(value)}\n" for name, value in entry.items()) for entry in entries)
    file.write_text("[[file]]\n".join([f"format = {journal['format']}\n", *tables]))


def kill_before_end_of_journal(fabric, binary, arguments, number):
    """Runs a command until it wants to delete a journal for the `number`th time."""
    journal = fabric.directory / JOURNAL
    calls = "unlink,unlinkat"
    options = ["-f", "-P", journal, "-e", f"trace={calls}", "-e", f"inject={calls}:signal=KILL:when={number}"]
    done = fabric.run("strace", *options, *without_contexts(binary), *arguments, check=False)
    assert journal.exists(), done


def without_contexts(binary):
    """A rekey would give random keys to the contexts on the controller's machine."""
    return ["env", "GLOCAL_CONFIG_DIR=no-contexts", binary]


def begin_rekey(fabric, binary):
    kill_before_end_of_journal(fabric, binary, REKEY, 1)
    put_sample_keys(fabric, [OLD_ROOT_KEY, NEW_ROOT_KEY])
    kill_before_end_of_journal(fabric, binary, REKEY, 2)
    put_sample_keys(fabric, [f"{HQ}/fabric/regions/{HQ}/ca.key"])
    fabric.run(*without_contexts(binary), *REKEY)


def grow(fabric, binary):
    """Makes the brokers b1 and b2, which is a site, and the clients `press` and `meter`, which has a long life."""
    fabric.init(binary)
    plan = fabric.directory / HQ / "fabric" / "plan.toml"
    plan.write_text("leaf_days_max = 730\n" + plan.read_text())
    fabric.start(binary, HQ)
    fabric.run(binary, "fabric", "apply")
    fabric.join_broker(binary, binary)
    token = fabric.token(binary, "--broker", "plant/b2", "--tenants", "acme", "--site", *fabric.port_flags(B2))
    fabric.before_join(token, f"{B2}/node.key")
    fabric.run(binary, "join", token["token"], "--dir", B2, "--no-start")
    fabric.join_agent(binary, fabric.token(binary, "--agent", "acme/plant/press"), "press")
    fabric.join_agent(binary, fabric.token(binary, "--agent", "acme/plant/meter", "--days", "700"), "meter")
    fabric.succeeds(binary, "stream", "create", "events", "--context", "press")
    fabric.run(binary, "stream", "put", "events.door", "open", "--context", "press")
    (fabric.directory / HQ / "fabric" / "root" / "root.key").rename(fabric.directory / OLD_ROOT_KEY)


def let_some_follow(fabric, binary):
    """b1 and `press` get certificates of the new CAs."""

    def behind():
        return sorted(one["name"] for one in fabric.json(binary, "fabric", "rekey", "--status")["behind"])

    for broker in [HQ, B1]:
        fabric.start(binary, broker)
    fabric.succeeds(binary, "renew", "press")
    wait_for("b1 and press have followed", lambda: not {"plant/b1", "acme/plant/press"} & set(behind()))


def save_interrupted_finish(fabric, binary, sample):
    """Saves the journal of a finish, which has no keys. The directory gets its earlier state back."""
    with tempfile.TemporaryDirectory() as scratch:
        shutil.copytree(fabric.directory / HQ, Path(scratch) / HQ)
        kill_before_end_of_journal(fabric, binary, ["fabric", "rekey", "--finish", "--force"], 1)
        shutil.copy(fabric.directory / JOURNAL, sample / "rekey-journal.toml")
        shutil.rmtree(fabric.directory / HQ)
        shutil.copytree(Path(scratch) / HQ, fabric.directory / HQ)


def save_bundle_after_theft(fabric, binary, sample):
    """Saves a bundle that revokes the retired CAs as a whole."""
    fabric.run(*without_contexts(binary), "fabric", "rekey", "--finish", "--stolen", "--force")
    shutil.copy(fabric.directory / HQ / "fabric" / "bundle" / "bundle.glocal", sample / "rekey-stolen.glocal")


def make_rekey_sample(binary, directory, sample):
    with WithSampleKeys(directory, PORTS) as fabric:
        # The controller's first keys are random, because the rekey must replace each by another one.
        offline = {NEW_ROOT_KEY: "p256", "export.key": "streams"}
        write_keys(directory, offline)
        fabric.kinds = keys_of_controller(binary) | offline
        grow(fabric, binary)
        for broker in [B1, HQ]:
            fabric.stop(broker)
        # A site whose first start does not reach the controller writes the file `unasked-streams`.
        fabric.start(binary, B2)
        fabric.stop(B2)

        begin_rekey(fabric, binary)
        let_some_follow(fabric, binary)
        fabric.save_output(binary, "backup", "-", "--key-file", "export.key", file=sample / "rekey-hq.backup")
        for broker in [B1, HQ]:
            fabric.stop(broker)
        # Only a running controller logs the record of a change.
        fabric.run(binary, "fabric", "add", "tenant", "beta", "--regions", "hq")
        save(directory, fabric.kinds, sample / "rekey", sample / "rekey-keys.txt", ["*admin*", "streams.*", "no-contexts"])
        save_interrupted_finish(fabric, binary, sample)
        save_bundle_after_theft(fabric, binary, sample)
