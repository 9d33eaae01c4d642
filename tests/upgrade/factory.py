"""The fabric of the tutorial: a closed tenant with a confined site, enrolled devices, a proxy, a SQL table, and usage records.

It is saved twice: as `factory`, and as `restored` after the restore of its controller. tests/it/samples/factory.rs continues both.
"""

import json
import shutil
from pathlib import Path

from contents import LARGE
from database import dumped_database
from joined import B1, HQ, WithSampleKeys, keys_of_controller
from sample_keys import key_text, save, write_keys, write_secret
from support.polling import wait_for

PORTS = {HQ: 31570, B1: 31580}
MQTT_PORT = 31587
PROXY_PORT = 31588
DATABASE_PORT = 31589
BOSS = ["--context", "boss"]
EXPORT_KEY = ["--key-file", "export.key"]
ENROL = ["enrol", "acme/plant"]
# The key of the first administrator is random.
UNSAVED = ["admin", "admin.toml", "admin@*", "agent.key.der", "database", "streams.*"]
FURTHER_TABLES = """
[[bucket]]
name = "files"
kind = "object"

[[stream]]
name = "jobs"
subjects = ["jobs.>"]
queue = true

[[consumer]]
stream = "jobs"
name = "workers"

[[stream]]
name = "steps"
subjects = ["steps.>"]

[[consumer]]
stream = "steps"
name = "workers"
lease = "1h"
"""


def start_with_sample_key(fabric: WithSampleKeys, binary: str, broker: str) -> None:
    """The key is older than the store, which looks like a loss."""
    key = {f"{broker}/stream-key": "streams"}
    write_keys(fabric.directory, key)
    fabric.kinds |= key
    fabric.start(binary, broker)
    fabric.succeeds(binary, "stream", "confirm", "--dir", broker)


def grow(fabric: WithSampleKeys, binary: str) -> None:
    """Makes the site, and gives the administrator the context `boss` with a key of the sample."""
    fabric.init(binary)
    start_with_sample_key(fabric, binary, HQ)
    token = fabric.token(binary, "--broker", "plant/b1", "--site", "--mqtt-port", MQTT_PORT, *fabric.port_flags(B1))
    fabric.before_join(token, f"{B1}/node.key")
    fabric.run(binary, "join", token["token"], "--dir", B1, "--no-start")
    start_with_sample_key(fabric, binary, B1)
    fabric.await_bridges(binary)
    fabric.join_agent(binary, fabric.token(binary, "--agent", "acme/hq/admin"), "boss")
    fabric.join_agent(binary, fabric.token(binary, "--agent", "acme/plant/thief"), "thief")
    fabric.run(binary, "revoke", "--agent", "acme/plant/thief", "--wait")
    fabric.succeeds(binary, "stream", "list", "--site", "plant", *BOSS)
    (fabric.directory / "acme.toml").write_text(fabric.run(binary, "tenant", "example").stdout + FURTHER_TABLES)
    fabric.succeeds(binary, "tenant", "apply", "acme.toml", *BOSS)
    fabric.succeeds(binary, "stream", "info", "readings", "--site", "plant", *BOSS)


def enrol_from_request(fabric: WithSampleKeys, binary: str, name: str, key: str) -> None:
    request = f"requests/{name}.csr"
    (fabric.directory / "requests").mkdir(exist_ok=True)
    fabric.kinds[key] = "p256"
    write_secret(fabric.directory / "device.key", key_text(key, "p256"))
    fabric.run("openssl", "req", "-new", "-subj", "/CN=unused", "-key", "device.key", "-out", request)
    (fabric.directory / f"{name}.csv").write_text(f"{name}\n")
    fabric.run(binary, *ENROL, f"{name}.csv", "--out", "devices", "--csr", "requests")
    (fabric.directory / "device.key").rename(fabric.directory / key)


def enrol_devices(fabric: WithSampleKeys, binary: str) -> None:
    """`enrol` makes random keys. So the presses begin with a request, too, and their keys then take its place."""
    enrol_from_request(fabric, binary, "plc-1", "plc-1.key")
    for name in ["press-7", "press-8"]:
        enrol_from_request(fabric, binary, name, f"devices/{name}/agent.key")
        (fabric.directory / "devices" / name / "agent.csr").unlink()
        (fabric.directory / "requests" / f"{name}.csr").unlink()
    forms = ["--form", "pkcs12", "--form", "pkcs12-legacy", "--form", "der"]
    fabric.run(binary, *ENROL, "press-7.csv", "--out", "devices", *forms)


def publish_through_proxy(fabric: WithSampleKeys, binary: str) -> dict[str, str]:
    """Stores and retains a reading of each press. Returns their passwords."""
    added = fabric.run(binary, "proxy", "add-login", "press-7", "press-8", "--logins", "logins", "--json").stdout
    passwords = {login["name"]: login["password"] for login in map(json.loads, added.splitlines())}
    proxy = fabric.spawn(binary, "proxy", "--mqtt", PROXY_PORT, "--logins", "logins", "--devices", "devices", log="proxy.log")
    for name, password in passwords.items():
        login = ["-h", "127.0.0.1", "-p", PROXY_PORT, "-u", name, "-P", password]
        fabric.succeeds("mosquitto_pub", *login, "-q", 1, "-r", "-t", f"readings/plant/{name}", "-m", 71)
    proxy.terminate()
    proxy.wait()
    fabric.run(binary, "stream", "get", "readings", "--follow", "--count", len(passwords), *BOSS)
    return passwords


def forward_to_database(fabric: WithSampleKeys, binary: str, sample: Path) -> None:
    """The client `reader` has its permissions from rules by purpose."""
    fabric.join_agent(binary, fabric.token(binary, "--agent", "acme/hq/reader"), "reader")
    target = ["--to", f"postgresql://glocal@127.0.0.1:{DATABASE_PORT}/glocal"]
    login = ["--database-ca", "database/ca.pem", "--database-password-file", "database/password"]
    with dumped_database(fabric.directory / "database", DATABASE_PORT, sample / "factory.sql.gz"):
        fabric.run(binary, "forward", "--from", "reader", "--stream", "readings", *target, *login, "--until-empty")


def fill_and_export(fabric: WithSampleKeys, binary: str, sample: Path) -> None:
    """Of three jobs, the first is done. Of three steps, the first is unacknowledged, and the second is done."""
    for level in ["info", "debug"]:
        fabric.run(binary, "kv", "put", "config", "level", level, *BOSS)
    (fabric.directory / "numbers").write_text(LARGE)
    fabric.run(binary, "object", "put", "files", "numbers", *BOSS)
    fabric.run(binary, "stream", "put", "jobs.new", "--lines", *BOSS, stdin="first\nsecond\nthird\n")
    fabric.run(binary, "stream", "pull", "jobs", "--count", 1, "--ack", *BOSS)
    fabric.run(binary, "stream", "put", "steps.new", "--lines", *BOSS, stdin="first\nsecond\nthird\n")
    fabric.run(binary, "request", "$JS.API.CONSUMER.MSG.NEXT.steps.workers", 1, "--timeout", 30, *BOSS)
    fabric.run(binary, "stream", "pull", "steps", "--count", 1, "--ack", *BOSS)
    fabric.await_copies(binary, "plant", "boss")
    fabric.run(binary, "export", sample / "factory-export", *BOSS)


def finish_records(fabric: WithSampleKeys, binary: str) -> None:
    """A start finishes the broker's last record of usage. The controller then fetches it."""
    fabric.stop(B1)
    fabric.start(binary, B1)
    copies = fabric.directory / HQ / "usage" / "brokers" / "plant" / "b1"
    wait_for("the controller has a record of b1", lambda: any(file.suffix != ".open" for file in copies.glob("*")))


def restore_controller(fabric: WithSampleKeys, binary: str, sample: Path) -> None:
    """The restored controller revokes `press-8`, and starts and stops before it has heard the site."""
    shutil.rmtree(fabric.directory / HQ)
    fabric.run(binary, "restore", sample / "factory-hq.backups", *EXPORT_KEY)
    fabric.run(binary, "revoke", "--agent", "acme/plant/press-8")
    fabric.start(binary, HQ)
    fabric.succeeds(binary, "stream", "list", *BOSS)
    fabric.stop(HQ)


def save_paused_bundle(fabric: WithSampleKeys, binary: str, sample: Path) -> None:
    """Saves the bundle that pauses the site for its removal."""
    for broker in [HQ, B1]:
        fabric.start(binary, broker)
    fabric.succeeds(binary, "fabric", "apply", "--yes", "--wait")
    fabric.await_copies(binary, "home", "boss")
    bundle = fabric.directory / HQ / "fabric" / "bundle" / "bundle.glocal"
    before = bundle.read_bytes()
    fabric.spawn(binary, "fabric", "remove", "site", "acme", "plant", "--yes", "--force", log="removal.log")
    wait_for("the site is paused", lambda: bundle.read_bytes() != before)
    shutil.copy(bundle, sample / "factory-paused.glocal")


def make_factory_samples(binary: str, directory: Path, sample: Path) -> None:
    with WithSampleKeys(directory, PORTS) as fabric:
        fabric.kinds = keys_of_controller(binary) | {"export.key": "streams"}
        write_keys(directory, fabric.kinds)
        grow(fabric, binary)
        enrol_devices(fabric, binary)
        recorded: dict[str, object] = {"passwords": publish_through_proxy(fabric, binary)}
        readings = fabric.run(binary, "stream", "get", "readings", "--json", *BOSS).stdout
        recorded["readings"] = [json.loads(line) for line in readings.splitlines()]
        forward_to_database(fabric, binary, sample)
        fill_and_export(fabric, binary, sample)
        finish_records(fabric, binary)
        fabric.run(binary, "backup", sample / "factory-hq.backups", *EXPORT_KEY)
        # A backup into a pipe leaves the file `last-backup-unconfirmed`.
        piped = ["-o", "pipefail", "-c", '"$@" | cat', "bash", binary, "backup", "-", *EXPORT_KEY, "--dir", B1]
        fabric.save_output("bash", *piped, file=sample / "factory-b1.backup")
        recorded["tenant"] = fabric.json(binary, "tenant", "show", *BOSS)
        for broker in [B1, HQ]:
            fabric.stop(broker)
            fabric.pack_store(broker, sample / f"factory-{broker}.tar.gz")
        recorded["usage"] = fabric.json(binary, "usage", "--by", "broker")
        (sample / "factory.json").write_text(json.dumps(recorded, indent=1) + "\n")
        save(directory, fabric.kinds, sample / "factory", sample / "factory-keys.txt", UNSAVED)

        restore_controller(fabric, binary, sample)
        # The restore has given the store a random key, so only the other files are saved.
        save(directory, fabric.kinds, sample / "restored", sample / "restored-keys.txt", UNSAVED)
        save_paused_bundle(fabric, binary, sample)
