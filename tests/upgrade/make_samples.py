"""Saves the samples of a release in tests/samples/<commit>, with the binary of this release.

usage: make_samples.py COMMIT BINARY

Write tests/samples/<commit>/fabric/fabric.toml first. The program needs `faketime` and the ports of this plan.
"""

import base64
import hashlib
import json
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from mesh import BROKERS, EAST, HUB, REPOSITORY, SAMPLES, WEST, Mesh, wait_for

# Contexts contain absolute paths, so the directory has a plain name.
DIRECTORY = Path("/tmp/glocal-sample")

# PKCS #8 up to the 32 secret bytes.
KEY_PREFIXES = {
    "ed25519": "302e020100300506032b657004220420",
    "p256": "3041020100301306072a8648ce3d020106082a8648ce3d030107042730250201010420",
}
ED25519_OID = bytes.fromhex("06032b6570")

# Requests whose answers show the contents of the stored streams.
QUESTIONS = [
    ("STREAM.LIST", ""),
    ("STREAM.INFO.events", '{"subjects_filter":">"}'),
    ("CONSUMER.LIST.orders", ""),
    ("CONSUMER.LIST.events", ""),
    ("CONSUMER.DEAD.events.fragile", ""),
    ("STREAM.MSG.GET.events", '{"last_by_subj":"events.door"}'),
    *(("STREAM.MSG.GET.events", json.dumps({"seq": seq})) for seq in range(1, 6)),
    *(("STREAM.MSG.GET.orders", json.dumps({"seq": seq})) for seq in range(1, 7)),
    ("STREAM.MSG.GET.orders-dead", '{"seq":1}'),
]


def secret(path):
    """Returns the secret of a key file. It follows from the file's name, so that the repository holds no key."""
    return hashlib.sha256(f"glocal sample {path}".encode()).digest()


def write_key(path, kind):
    if kind == "streams":
        text = secret(path).hex() + "\n"
    else:
        body = base64.encodebytes(bytes.fromhex(KEY_PREFIXES[kind]) + secret(path)).decode()
        text = f"-----BEGIN PRIVATE KEY-----\n{body}-----END PRIVATE KEY-----\n"
    file = DIRECTORY / path
    file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    file.touch(mode=0o600)
    file.write_text(text)


def kinds_of_keys(mesh, binary):
    """Returns the kind of each key that the plan needs, by its path."""
    kinds = {}
    with tempfile.TemporaryDirectory() as trial:
        mesh.run(binary, "fabric", "apply", "fabric.toml", "--out", trial)
        for file in sorted(Path(trial).rglob("*.key")):
            der = base64.b64decode("".join(file.read_text().splitlines()[1:-1]))
            kinds[str(file.relative_to(trial))] = "ed25519" if ED25519_OID in der[:16] else "p256"
    if mesh.has_streams(binary):
        kinds[f"{mesh.state_dir(HUB)}/stream-key"] = "streams"
        kinds["export.key"] = "streams"
    return kinds


def await_version(mesh, binary, above):
    """Waits until all brokers have a bundle above this version."""

    def versions():
        return [mesh.status(binary, broker)["bundle"]["version"] for broker in BROKERS]

    wait_for(f"a bundle above version {above}", lambda: min(versions()) > above)
    return min(versions())


def change_own_rules(mesh, binary, version):
    """Changes a section that no edge carries to the west, whose broker then stores the earlier one."""
    rules = mesh.run(binary, "tenant", "show", "--context", "lena").stdout
    rules += '[[rule]]\neffect = "deny"\naccess = "write"\nfilter = "vault.>"\n'
    (DIRECTORY / "rules.toml").write_text(rules)
    mesh.run(binary, "tenant", "apply", "rules.toml", "--context", "lena")
    await_version(mesh, binary, version)
    assert mesh.status(binary, WEST)["bundle"]["awaited"]


def fill_streams(mesh, binary):
    """Stores a row of every kind. Returns the reply subject of a delivery that stays open."""

    def stream(*arguments, stdin=""):
        return mesh.run(binary, "stream", *arguments, "--context", "alice", stdin=stdin).stdout

    stream("create", "orders", "--queue", "--lease", "1h")
    stream("put", "orders.new", "--lines", stdin="done\ndead\nleased\ndelayed\nwaiting\n")
    stream("put", "orders.remind", "scheduled", "--in", "1h", "--schedule", "orders-scheduled.once")
    stream("pull", "orders", "--ack")
    stream("pull", "orders", "--term", "no milk")
    lease = json.loads(stream("pull", "orders", "--json"))["reply"]
    stream("pull", "orders", "--nak", "--delay", "30m")

    stream("create", "events", "--max-age", "7d", "--duplicate-window", "1h")
    stream("put", "events.door", "open", "--id", "4711", "--header", "Trace=7")
    stream("put", "events.bell", "deleted")
    stream("put", "events.door", "closed")
    stream("put", "events.bell", "rung")
    stream("put", "events.tick", "repeated", "--every", "2h", "--schedule", "events-scheduled.tick")
    assert mesh.jetstream(binary, "STREAM.MSG.DELETE.events", '{"seq":2}')["success"]
    stream("create", "events", "--consumer", "fragile", "--deliveries", "1")
    stream("pull", "events", "--consumer", "fragile", "--nak")
    stream("create", "events", "--consumer", "paused", "--ordered")
    stream("pause", "events", "--consumer", "paused")

    # The condition makes the home store a row for each subject.
    headers = ["--header", "Nats-Expected-Last-Subject-Sequence=0"]
    config = {"name": "latest", "subjects": ["latest.>"], "max_msgs_per_subject": 1}
    assert "error" not in mesh.jetstream(binary, "STREAM.CREATE.latest", json.dumps(config))
    stream("put", "latest.price", "41", *headers)
    stream("put", "latest.price", "42")

    mesh.run(binary, "stream", "create", "events", "--context", "bob")
    mesh.run(binary, "stream", "put", "events.door", "of beta", "--context", "bob")
    return lease


def save_streams(mesh, binary, sample):
    lease = fill_streams(mesh, binary)
    answers = [
        {"request": request, "body": body, "answer": mesh.jetstream(binary, request, body)}
        for request, body in QUESTIONS
    ]
    (sample / "streams.json").write_text(json.dumps({"lease": lease, "answers": answers}, indent=1) + "\n")
    state = ["--state-dir", mesh.state_dir(HUB)]
    mesh.run(binary, "stream", "export", "acme", sample / "acme.streams", "--key-file", "export.key", *state)


def save_frames(commit, sample):
    """Copies the example bytes, which the tests of the release compared with its encoders."""
    for name, source in [("frames.txt", "src/wire/golden/v1.txt"), ("nats.txt", "src/wire/nats/golden.txt")]:
        shown = subprocess.run(["git", "show", f"{commit}:{source}"], cwd=REPOSITORY, capture_output=True, check=True)
        (sample / name).write_bytes(shown.stdout)


def main(commit, binary):
    sample = SAMPLES / commit
    assert not (sample / "keys.txt").exists(), "samples are never made again"
    DIRECTORY.mkdir()
    shutil.copy(sample / "fabric" / "fabric.toml", DIRECTORY)
    with Mesh(DIRECTORY) as mesh:
        kinds = kinds_of_keys(mesh, binary)
        for path, kind in kinds.items():
            write_key(path, kind)
        # The bundle is past half of its validity, so the re-signer renews it.
        mesh.run("faketime", "-f", "-20d", binary, "fabric", "apply", "fabric.toml", "--out", ".")
        mesh.add_contexts(binary)
        mesh.run(binary, "context", "use", "alice")
        mesh.start_all(binary)
        version = await_version(mesh, binary, mesh.status(binary, EAST)["bundle"]["version"])
        if mesh.has_streams(binary):
            change_own_rules(mesh, binary, version)
            save_streams(mesh, binary, sample)
        for broker in BROKERS:
            mesh.stop(broker)
    (sample / "clock.txt").write_text(f"{int(time.time()) + 1}\n")
    (sample / "keys.txt").write_text("".join(f"{kind} {path}\n" for path, kind in kinds.items()))
    save_frames(commit, sample)
    transient = shutil.ignore_patterns("*.key", "stream-key", "*.log", "*.ready.json", "*.reserve", "*.sock", "*lock")
    shutil.copytree(DIRECTORY, sample / "fabric", ignore=transient, dirs_exist_ok=True)
    shutil.rmtree(DIRECTORY)


if __name__ == "__main__":
    main(sys.argv[1], str(Path(sys.argv[2]).resolve()))
