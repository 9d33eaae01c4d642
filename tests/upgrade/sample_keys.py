"""Keys of the samples. Each follows from the name of its file, so that the repository holds no key."""

import base64
import hashlib
import shutil
import tempfile
from pathlib import Path

# PKCS #8 up to the 32 secret bytes.
KEY_PREFIXES = {
    "ed25519": "302e020100300506032b657004220420",
    "p256": "3041020100301306072a8648ce3d020106082a8648ce3d030107042730250201010420",
}
ED25519_OID = bytes.fromhex("06032b6570")
# Files that no sample keeps: keys, and those that a broker makes at each start.
UNSAVED = ["*.key", "stream-key", "*.log", "*.ready.json", "*.reserve", "*.sock", "*lock"]


def key_text(path, kind):
    secret = hashlib.sha256(f"glocal sample {path}".encode()).digest()
    if kind == "streams":
        return secret.hex() + "\n"
    body = base64.encodebytes(bytes.fromhex(KEY_PREFIXES[kind]) + secret).decode()
    return f"-----BEGIN PRIVATE KEY-----\n{body}-----END PRIVATE KEY-----\n"


def write_secret(file, text):
    file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    file.touch(mode=0o600)
    file.write_text(text)


def write_keys(directory, kinds):
    for path, kind in kinds.items():
        write_secret(directory / path, key_text(path, kind))


def kinds_of_keys(directory):
    """Returns the kind of each key in a directory, by its path."""
    kinds = {}
    for file in sorted(directory.rglob("*.key")):
        der = base64.b64decode("".join(file.read_text().splitlines()[1:-1]))
        kinds[str(file.relative_to(directory))] = "ed25519" if ED25519_OID in der[:16] else "p256"
    return kinds


def keys_of_plan(mesh, binary):
    """Returns the kind of each key that the plan needs, by its path."""
    with tempfile.TemporaryDirectory() as trial:
        mesh.run(binary, "fabric", "apply", "fabric.toml", "--out", trial)
        return kinds_of_keys(Path(trial))


def save(directory, kinds, target, list_of_keys, unsaved=()):
    """Copies a directory into a sample, with a list in place of its keys."""
    for path, kind in kinds.items():
        is_kept = kind == "streams" or (directory / path).read_text() == key_text(path, kind)
        assert is_kept, f"the release has replaced {path}, so its certificate would not fit the sample's key"
    list_of_keys.write_text("".join(f"{kind} {path}\n" for path, kind in kinds.items()))
    shutil.copytree(directory, target, ignore=shutil.ignore_patterns(*UNSAVED, *unsaved), dirs_exist_ok=True)
