"""Saves the samples of a release in tests/samples/<commit>, with the binary of this release.

usage: make_samples.py COMMIT BINARY

Write fabric.toml in its folders fabric, cell, sites, devices and relay first. The program needs `faketime`, `openssl`, `strace`,
`mosquitto_pub`, PostgreSQL, and the ports from 31400 to 31750.
"""

import json
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from contents import (
    LARGE,
    QUESTIONS,
    QUESTIONS_OF_BUCKETS,
    QUESTIONS_OF_READINGS,
    fill_buckets,
    fill_readings,
    fill_streams,
)
from database import dumped_database
from dev import make_dev_sample
from factory import make_factory_samples
from features import SITE, fill_features, fill_site, record_features, steady
from joined import make_joined_sample
from mesh import BROKERS, EAST, HUB, SAMPLES, WEST, Mesh
from rekeyed import make_rekey_sample
from relay import make_relay_sample
from remote import make_remote_sample
from sample_keys import keys_of_plan, save, write_keys
from sessions import Sessions, publish_in_cut, subscribe_for_cut
from support.commands import REPO, shell
from support.polling import wait_for

# Contexts contain absolute paths, so the directory has a plain name.
DIRECTORY = Path("/tmp/glocal-sample")
STORE = ["streams.redb", "streams.log", "streams.values", "streams.copies"]
EXPORT_KEY = ["--key-file", "export.key"]
HUB_STATE = ["--state-dir", f"nodes/{HUB}/state"]
DATABASE_PORT = 31456


@contextmanager
def empty_directory():
    DIRECTORY.mkdir()
    yield DIRECTORY
    shutil.rmtree(DIRECTORY)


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


def restart(mesh, binary, broker):
    """Starts a stopped home, and waits until it answers."""
    mesh.start(binary, broker)
    mesh.await_bridges(binary)
    for agent in ["alice", "bob"]:
        listing = ["stream", "list", "--context", agent]
        wait_for("the home answers", lambda listing=listing: mesh.run(binary, *listing, check=False).returncode == 0)


def delete_store(mesh, broker):
    shell('cd "$1" && rm -rf "${@:2}"', DIRECTORY / mesh.state_dir(broker), *STORE)


def store_readings(mesh, binary, export):
    """Moves the readings into a new store, because the free pages of the first one would make a large sample."""
    fill_readings(mesh, binary)
    mesh.run(binary, "stream", "export", "acme", export, *EXPORT_KEY, *HUB_STATE)
    mesh.stop(HUB)
    delete_store(mesh, HUB)
    restart(mesh, binary, HUB)
    mesh.run(binary, "stream", "import", "acme", export, "--replace", "--yes", *EXPORT_KEY, *HUB_STATE)


def record_answers(mesh, binary, lease, file):
    answers = [
        {"request": request, "body": body, "answer": steady(mesh.jetstream(binary, request, body))}
        for request, body in QUESTIONS + QUESTIONS_OF_READINGS + QUESTIONS_OF_BUCKETS
    ]
    file.write_text(json.dumps({"lease": lease, "answers": answers}, indent=1) + "\n")


def hold_checkpoints(mesh):
    """Makes the hub's next checkpoint wait before its first write. Returns a function that tells if it waits, and the tracer."""
    threads = Path(f"/proc/{mesh.brokers[HUB].pid}/task").iterdir()
    (thread,) = [thread for thread in threads if (thread / "comm").read_text() == "store-move\n"]
    writes = "pwrite64,pwritev,fdatasync"
    options = ["-e", f"trace={writes}", "-e", f"inject={writes}:delay_enter=600s"]
    tracer = mesh.spawn("strace", "-p", thread.name, *options, log="strace.log")
    log = DIRECTORY / "strace.log"
    wait_for("strace has the thread", lambda: "attached" in log.read_text())
    return lambda: "(" in log.read_text(), tracer


def kill_in_checkpoint(mesh, binary, sample):
    """Fills the streams, and kills the hub while its log has two generations. tests/it/samples checks that it has both."""
    is_held, tracer = hold_checkpoints(mesh)
    mesh.run(binary, "stream", "put", "events.older", "first generation", "--context", "bob")
    record_answers(mesh, binary, fill_streams(mesh, binary), sample / "streams.json")
    # A quiet store delays its checkpoint. After a write to a segment, the checkpoint begins within 30 s.
    mesh.run(binary, "stream", "put", "events.filler", "x" * 70_000, "--context", "bob")
    wait_for("a checkpoint begins", is_held)
    mesh.run(binary, "stream", "put", "events.last", LARGE, "--context", "bob")
    # The hub ends only when the tracer has released its thread.
    mesh.brokers[HUB].kill()
    tracer.kill()
    mesh.kill(HUB)


def save_stores(mesh, binary, sample, readings):
    """Saves the store after a kill and after a stop. After the kill, the newest changes are only in the log."""
    store_readings(mesh, binary, readings)
    fill_buckets(mesh, binary)
    # A tenant's first stream is a checkpoint.
    mesh.run(binary, "stream", "create", "events", "--context", "bob")
    mesh.stop(HUB)
    restart(mesh, binary, HUB)
    kill_in_checkpoint(mesh, binary, sample)
    mesh.pack_store(HUB, sample / "killed.tar.gz")
    restart(mesh, binary, HUB)
    mesh.run(binary, "stream", "export", "acme", sample / "acme.streams", *EXPORT_KEY, *HUB_STATE)
    for broker in BROKERS:
        mesh.stop(broker)
    mesh.pack_store(HUB, sample / "stopped.tar.gz")


def save_envelope(mesh, binary, sample):
    recipients = ["--to", "agents/acme/anna@west.pem", "--to", "agents/beta/bob@east.pem"]
    arguments = ["seal", "reports.may", *recipients, "--context", "alice"]
    mesh.save_output(binary, *arguments, file=sample / "may.sealed", stdin=b"the figures of May")


def make_fabric_sample(binary, sample, readings):
    with empty_directory(), Mesh(DIRECTORY) as mesh:
        shutil.copy(sample / "fabric" / "fabric.toml", DIRECTORY)
        kinds = keys_of_plan(mesh, binary) | {f"{mesh.state_dir(HUB)}/stream-key": "streams", "export.key": "streams"}
        write_keys(DIRECTORY, kinds)
        # The bundle is past half of its validity, so the re-signer renews it.
        mesh.run(str(REPO / "run/faketime.sh"), "-f", "-20d", binary, "fabric", "apply", "fabric.toml", "--out", ".")
        mesh.add_contexts(binary)
        mesh.run(binary, "context", "use", "alice")
        mesh.start_all(binary)
        version = await_version(mesh, binary, mesh.status(binary, EAST)["bundle"]["version"])
        change_own_rules(mesh, binary, version)
        save_envelope(mesh, binary, sample)
        save_stores(mesh, binary, sample, readings)
        save(DIRECTORY, kinds, sample / "fabric", sample / "keys.txt", STORE)


def apply_after_removed_site(mesh, binary):
    """Leaves a site of `beta` that only bundle/stores remembers."""
    file = DIRECTORY / "fabric.toml"
    plan = file.read_text()
    # The last table 'tenant' is that of beta.
    file.write_text(plan + '[[tenant.site]]\nname = "gone"\nbroker = "east/broker"\n')
    mesh.apply(binary)
    file.write_text(plan)
    mesh.apply(binary)


def start_home_and_site(mesh, binary):
    mesh.start(binary, HUB)
    restart(mesh, binary, EAST)
    # The keys are older than the stores, which looks like a loss.
    for broker in [HUB, EAST]:
        mesh.run(binary, "stream", "confirm", "--state-dir", mesh.state_dir(broker))


def save_home_and_site(mesh, binary, sample):
    """Saves an export and the store of each. The home is killed, and the site is stopped."""
    for broker, name in [(HUB, "home"), (EAST, SITE)]:
        state = ["--state-dir", mesh.state_dir(broker)]
        mesh.run(binary, "stream", "export", "acme", sample / f"sites-{name}.streams", *EXPORT_KEY, *state)
    subjects = DIRECTORY / mesh.state_dir(EAST) / "stream-subjects"
    wait_for("the site has stored the subjects of the home", lambda: "plans.>" in subjects.read_text())
    mesh.kill(HUB)
    mesh.stop(EAST)
    mesh.pack_store(HUB, sample / "sites-home.tar.gz")
    mesh.pack_store(EAST, sample / f"sites-{SITE}.tar.gz")


def lose_store(mesh, binary):
    """Starts the hub without its store, and confirms the loss only for `beta`."""
    # Until its next start, the hub takes the earlier confirmation for that of any loss.
    mesh.start(binary, HUB)
    mesh.stop(HUB)
    delete_store(mesh, HUB)
    mesh.start(binary, HUB)
    mesh.run(binary, "stream", "confirm", "beta", *HUB_STATE)
    mesh.stop(HUB)


def make_sites_sample(binary, sample):
    with empty_directory(), Mesh(DIRECTORY) as mesh:
        shutil.copy(sample / "sites" / "fabric.toml", DIRECTORY)
        stream_keys = [f"{mesh.state_dir(broker)}/stream-key" for broker in [HUB, EAST]]
        kinds = keys_of_plan(mesh, binary) | dict.fromkeys([*stream_keys, "export.key"], "streams")
        write_keys(DIRECTORY, kinds)
        apply_after_removed_site(mesh, binary)
        mesh.add_contexts(binary)
        start_home_and_site(mesh, binary)
        fill_buckets(mesh, binary)
        created = fill_features(mesh, binary) + fill_site(mesh, binary)
        record_features(mesh, binary, created, ["home", SITE], sample / "sites-features.json")
        save_home_and_site(mesh, binary, sample)
        lose_store(mesh, binary)
        save(DIRECTORY, kinds, sample / "sites", sample / "sites-keys.txt", STORE)


def apply_after_removed_tenant(mesh, binary):
    """Makes `gamma`, the last table of the plan, the successor of a removed tenant."""
    file = DIRECTORY / "fabric.toml"
    plan = file.read_text()
    for text, flags in [(plan, []), (plan.rpartition("[[tenant]]")[0], []), (plan, ["--restore", "gamma"])]:
        file.write_text(text)
        mesh.apply(binary, *flags)


def leave_forward(mesh, binary):
    """Forwards two readings to `beta`, and stores a third one."""
    mesh.run(binary, "stream", "create", "readings", "--duplicate-window", "1d", "--context", "bob")
    mesh.run(binary, "stream", "create", "readings", "--context", "alice")
    mesh.run(binary, "stream", "put", "readings.press", "--lines", "--context", "alice", stdin="71\n72\n")
    mesh.run(binary, "forward", "--from", "alice", "--into", "beta", "--stream", "readings", "--until-empty")
    mesh.run(binary, "stream", "put", "readings.press", "73", "--context", "alice")


def save_devices(mesh, binary, sample):
    """Saves the store, an export and a backup of a home and a site, which have each taken messages while the other was off."""
    home, site = Sessions(mesh, HUB, "home"), Sessions(mesh, EAST, SITE)
    subscribe_for_cut(home, site)
    at_home, at_site = (["--state-dir", mesh.state_dir(broker)] for broker in [HUB, EAST])

    mesh.stop(EAST)
    publish_in_cut(home, site)
    home.leave_owed_values()
    open_ids = {"home": home.fill()}
    mesh.run(binary, "stream", "export", "acme", sample / "devices-home.streams", *EXPORT_KEY, *at_home)
    mesh.run(binary, "backup", sample / "devices-home.backups", *EXPORT_KEY, *at_home)
    mesh.kill(HUB)
    mesh.pack_store(HUB, sample / "devices-home.tar.gz")

    mesh.start(binary, EAST)
    publish_in_cut(site, home)
    open_ids[SITE] = site.fill()
    mesh.run(binary, "stream", "export", "acme", sample / f"devices-{SITE}.streams", *EXPORT_KEY, *at_site)
    mesh.save_output(binary, "backup", "-", *EXPORT_KEY, *at_site, file=sample / f"devices-{SITE}.backup")
    mesh.stop(EAST)
    mesh.pack_store(EAST, sample / f"devices-{SITE}.tar.gz")
    (sample / "devices.json").write_text(json.dumps(open_ids, indent=1) + "\n")


def make_devices_sample(binary, sample):
    with empty_directory(), Mesh(DIRECTORY) as mesh:
        shutil.copy(sample / "devices" / "fabric.toml", DIRECTORY)
        stream_keys = [f"{mesh.state_dir(broker)}/stream-key" for broker in [HUB, EAST]]
        kinds = keys_of_plan(mesh, binary) | dict.fromkeys([*stream_keys, "export.key"], "streams")
        write_keys(DIRECTORY, kinds)
        apply_after_removed_tenant(mesh, binary)
        mesh.add_contexts(binary)
        start_home_and_site(mesh, binary)
        leave_forward(mesh, binary)
        save_devices(mesh, binary, sample)
        save(DIRECTORY, kinds, sample / "devices", sample / "devices-keys.txt", STORE)


def make_own_ca(mesh):
    """Makes the CA of a tenant, and its agent `olga`. Returns the kinds of their keys."""
    kinds = {"own-ca.key": "p256", "olga.key": "p256"}
    write_keys(DIRECTORY, kinds)
    new = ["openssl", "req", "-x509", "-days", "365"]
    mesh.run(*new, "-key", "own-ca.key", "-subj", "/CN=own CA", "-out", "own-ca.pem")
    leaf = ["-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=clientAuth"]
    issuer = ["-CA", "own-ca.pem", "-CAkey", "own-ca.key"]
    mesh.run(*new, "-key", "olga.key", "-subj", "/O=acme/OU=east/CN=olga", *issuer, *leaf, "-out", "olga.pem")
    return kinds


def fill_cell(mesh, binary, sample, readings):
    """Ends with a kill, so that the database has rows and a log."""
    mesh.run(binary, "stream", "init", "--config", f"nodes/{EAST}/node.toml")
    restart(mesh, binary, EAST)
    state = ["--state-dir", mesh.state_dir(EAST)]
    mesh.run(binary, "stream", "import", "acme", readings, "--replace", "--yes", *EXPORT_KEY, *state)
    fill_buckets(mesh, binary)
    lease = fill_streams(mesh, binary)
    created = fill_features(mesh, binary)
    sessions = Sessions(mesh, EAST, "home")
    (sample / "cell-devices.json").write_text(json.dumps({"home": sessions.fill()}, indent=1) + "\n")
    record_features(mesh, binary, created, ["home"], sample / "cell-features.json")
    record_answers(mesh, binary, lease, sample / "cell.json")
    mesh.run(binary, "stream", "put", "events.last", LARGE, "--context", "bob")
    mesh.kill(EAST)


def make_cell_sample(binary, sample, readings):
    with empty_directory(), Mesh(DIRECTORY) as mesh:
        shutil.copy(sample / "cell" / "fabric.toml", DIRECTORY)
        kinds = make_own_ca(mesh) | keys_of_plan(mesh, binary) | {"master.key": "streams", "export.key": "streams"}
        write_keys(DIRECTORY, kinds)
        mesh.apply(binary)
        mesh.add_contexts(binary)
        with dumped_database(DIRECTORY / "database", DATABASE_PORT, sample / "cell.sql.gz"):
            fill_cell(mesh, binary, sample, readings)
        save(DIRECTORY, kinds, sample / "cell", sample / "cell-keys.txt", ["database"])


def save_frames(commit, sample):
    """Copies the example bytes, which the tests of the release compared with its encoders."""
    for name, source in [("frames.txt", "src/logic/wire/golden/v1.txt"), ("nats.txt", "src/logic/wire/nats/golden.txt")]:
        shown = subprocess.run(["git", "show", f"{commit}:{source}"], cwd=REPO, capture_output=True, check=True)
        (sample / name).write_bytes(shown.stdout)


def main(commit, binary):
    sample = SAMPLES / commit
    assert not (sample / "clock.txt").exists(), "samples are never made again"
    with empty_directory():
        make_remote_sample(binary, DIRECTORY, sample)
    with tempfile.TemporaryDirectory() as scratch:
        readings = Path(scratch) / "readings.streams"
        make_fabric_sample(binary, sample, readings)
        make_cell_sample(binary, sample, readings)
    make_sites_sample(binary, sample)
    make_devices_sample(binary, sample)
    for make in [make_joined_sample, make_rekey_sample, make_relay_sample, make_dev_sample, make_factory_samples]:
        with empty_directory():
            make(binary, DIRECTORY, sample)
    save_frames(commit, sample)
    (sample / "clock.txt").write_text(f"{int(time.time()) + 1}\n")


if __name__ == "__main__":
    main(sys.argv[1], str(Path(sys.argv[2]).resolve()))
