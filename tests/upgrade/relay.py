"""A fabric with a drained relay, which is also a home above its quota. tests/it/samples/relay.rs continues it.

The log `readings` has rolled. Of two schedules, one has an author who is revoked. The last backup went to another disk.
"""

import json
import shutil
from pathlib import Path

from mesh import HUB, Mesh
from sample_keys import keys_of_plan, save, write_keys
from support.polling import wait_for

ALICE = ["--context", "alice"]
HUB_STATE = ["--state-dir", f"nodes/{HUB}/state"]
# The mount point of the backup's disk, which exists only for the backup.
DISK = Path("/tmp/glocal-sample-disk")
VALUE = "x" * 10_000


def put(mesh: Mesh, binary: str, subject: str, count: int) -> None:
    for _ in range(count):
        mesh.run(binary, "stream", "put", subject, VALUE, *ALICE)


def leave_schedules(mesh: Mesh, binary: str) -> None:
    config = {"name": "ticks", "subjects": ["ticks.>"], "allow_msg_schedules": True, "max_msgs_per_subject": 1}
    assert "error" not in mesh.jetstream(binary, "STREAM.CREATE.ticks", json.dumps(config))
    for agent in ["alice", "nina"]:
        schedule = ["--every", "1s", "--schedule", f"ticks.plan.{agent}"]
        mesh.run(binary, "stream", "put", f"ticks.{agent}", "tick", *schedule, "--context", agent)
    shown = mesh.run(binary, "pki", "show", "agents/acme/nina@east.pem", "--json").stdout
    serial = json.loads(shown.splitlines()[0])["serial"]
    with open(mesh.directory / "fabric.toml", "a") as plan:
        plan.write(f'\n[[revocation]]\ntenant = "acme"\nregion = "east"\nserial = "{serial}"\n')
    mesh.apply(binary)
    whoami = ["whoami", "--context", "nina"]
    wait_for("nina is refused", lambda: "revoked" in mesh.run(binary, *whoami, check=False).stderr)


def roll_log(mesh: Mesh, binary: str) -> None:
    """`scratch` takes most of the quota, so the log deletes messages below its own limit."""
    mesh.run(binary, "stream", "create", "readings", "--max-bytes", "800KiB", *ALICE)
    mesh.run(binary, "stream", "create", "scratch", "--max-bytes", "800KiB", *ALICE)
    put(mesh, binary, "scratch.old", 50)
    put(mesh, binary, "readings.press", 70)
    assert mesh.jetstream(binary, "STREAM.INFO.readings")["state"]["first_seq"] > 1


def shrink_below_peak(mesh: Mesh, binary: str) -> None:
    """The home writes `usage/sizes` once a tenant stores less than the peak of the day."""
    usage = mesh.directory / mesh.state_dir(HUB) / "usage"
    wait_for("the peak is recorded", lambda: "home=10" in (usage / "current").read_text())
    mesh.run(binary, "stream", "purge", "scratch", "--yes", *ALICE)
    mesh.stop(HUB)
    assert (usage / "sizes").exists()


def back_up_to_other_disk(mesh: Mesh, binary: str) -> None:
    DISK.mkdir()
    backup = [binary, "backup", DISK / "backups", "--key-file", "export.key", *HUB_STATE]
    mesh.run("unshare", "-Urm", "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', DISK, *backup)
    DISK.rmdir()


def make_relay_sample(binary: str, directory: Path, sample: Path) -> None:
    with Mesh(directory) as mesh:
        shutil.copy(sample / "relay" / "fabric.toml", directory)
        stream_keys = dict.fromkeys([f"{mesh.state_dir(HUB)}/stream-key", "export.key"], "streams")
        kinds = keys_of_plan(mesh, binary) | stream_keys
        write_keys(directory, kinds)
        mesh.apply(binary)
        mesh.add_contexts(binary)
        mesh.start_all(binary)
        # The key is older than the store, which looks like a loss.
        mesh.succeeds(binary, "stream", "confirm", *HUB_STATE)
        mesh.succeeds(binary, "stream", "list", *ALICE)
        leave_schedules(mesh, binary)
        roll_log(mesh, binary)
        back_up_to_other_disk(mesh, binary)
        recorded = mesh.jetstream(binary, "STREAM.INFO.readings")
        (sample / "relay.json").write_text(json.dumps(recorded, indent=1) + "\n")
        shrink_below_peak(mesh, binary)
        for broker in list(mesh.brokers):
            mesh.stop(broker)
        mesh.pack_store(HUB, sample / "relay-hub.tar.gz")
        save(directory, kinds, sample / "relay", sample / "relay-keys.txt", ["streams.*"])
