"""A fabric with remote sites, in the middle of a move of its hub. tests/it/samples/remote.rs finishes the move.

The site `b1` has followed the hub, and two of its readings are in the home's quarantine. The broker `b2` is
away in its grace period.
"""

import json
from pathlib import Path

from factory import BOSS, ENROL, EXPORT_KEY, UNSAVED, enrol_from_request, start_with_sample_key
from joined import B1, HQ, WithSampleKeys, keys_of_controller
from sample_keys import save, write_keys
from support.polling import wait_for

B2 = "b2"
PORTS = {HQ: 31660, B1: 31670, B2: 31680}
PROXY_PORT = 31678
PROXY = f"http://127.0.0.1:{PROXY_PORT}"
OLD_HOST, NEW_HOST = "127.0.0.1", "localhost"
RULE = '\n[[rule]]\nregion = "plant"\neffect = "allow"\naccess = "{}"\nfilter = "{}"\n'


def append(file: Path, text: str) -> None:
    file.write_text(file.read_text() + text)


def join_broker(fabric: WithSampleKeys, binary: str, broker: str, token: dict[str, str], *flags: str) -> None:
    fabric.before_join(token, f"{broker}/node.key")
    fabric.run(binary, "join", token["token"], "--dir", broker, "--no-start", *flags)


def grow(fabric: WithSampleKeys, binary: str) -> None:
    fabric.init(binary)
    start_with_sample_key(fabric, binary, HQ)
    site = fabric.token(
        binary, "--broker", "plant/b1", "--site", "--enroll-proxy-port", PROXY_PORT, *fabric.port_flags(B1)
    )
    join_broker(fabric, binary, B1, site, "--remote-status")
    append(fabric.directory / B1 / "node.toml", 'enroll_proxy_daily_bytes = "32 MiB"\n')
    start_with_sample_key(fabric, binary, B1)
    join_broker(
        fabric, binary, B2, fabric.token(binary, "--broker", "plant/b2", "--tenants", "acme", *fabric.port_flags(B2))
    )
    fabric.start(binary, B2)
    fabric.await_bridges(binary)
    fabric.run(
        binary, "fabric", "add", "edge", "plant/b1", "hq/broker", "--rate", "20Mbit/s", "--dial-rate", "10Mbit/s"
    )
    fabric.run(binary, "fabric", "away", "30", "--grace-period", "3 weeks", "--broker", "plant/b2")


def add_clients(fabric: WithSampleKeys, binary: str) -> None:
    """The client `press` and the device `meter` reach the controller through the proxy of their site."""
    fabric.join_agent(binary, fabric.token(binary, "--agent", "acme/hq/admin"), "boss")
    token = fabric.token(binary, "--agent", "acme/plant/press")
    fabric.before_join(token, "contexts/keys/press/agent.key")
    fabric.succeeds(binary, "join", token["token"], "--name", "press", "--proxy", PROXY)
    enrol_from_request(fabric, binary, "meter", "devices/meter/agent.key")
    (fabric.directory / "devices" / "meter" / "agent.csr").unlink()
    fabric.run(binary, *ENROL, "meter.csv", "--out", "devices", "--device-proxy", PROXY)


def fill_quarantine(fabric: WithSampleKeys, binary: str) -> None:
    """The site stores three readings while the home is off. The home then loses the rule for two of them."""
    narrow = fabric.run(binary, "tenant", "example").stdout + RULE.format("read", "_INBOX.>")
    (fabric.directory / "narrow.toml").write_text(narrow)
    (fabric.directory / "wide.toml").write_text(narrow + RULE.format("write", "readings.old"))
    fabric.succeeds(binary, "stream", "list", "--site", "plant", *BOSS)
    fabric.succeeds(binary, "tenant", "apply", "wide.toml", "--yes", "--wait", "60s", *BOSS)
    fabric.succeeds(binary, "stream", "info", "readings", "--site", "plant", *BOSS)
    fabric.await_copies(binary, "home", "boss")
    fabric.stop(HQ)
    for subject, value in [("readings.old", 71), ("readings.old", 72), ("readings.plant.press", 73)]:
        fabric.run(binary, "stream", "put", subject, value, "--context", "press", "--server", f"127.0.0.1:{PORTS[B1]}")
    fabric.stop(B1)
    fabric.start(binary, HQ)
    fabric.succeeds(binary, "tenant", "apply", "narrow.toml", "--yes", *BOSS)
    fabric.start(binary, B1)
    fabric.run(binary, "stream", "get", "readings", "--follow", "--count", 1, *BOSS)


def move_hub(fabric: WithSampleKeys, binary: str) -> None:
    """Only `b1` and the administrator follow. `b2` stays off, and gets `hub_address` for its next start."""
    fabric.stop(B2)
    plan = fabric.directory / HQ / "fabric" / "plan.toml"
    address = f"{NEW_HOST}:{fabric.enroll_port()}"
    # A broker on a loopback address announces that address, unless the plan names others.
    addresses = f'enroll_address = "{address}"\nbridge_address = "{NEW_HOST}:{PORTS[HQ]}"'
    moved = f'hosts = ["{NEW_HOST}", "{OLD_HOST}"]\n{addresses}'
    plan.write_text(plan.read_text().replace(f'hosts = ["{OLD_HOST}"]', moved, 1))
    fabric.run(binary, "fabric", "apply", "--yes")
    wait_for(
        "b1 has followed", lambda: address in fabric.run("openssl", "x509", "-in", f"{B1}/node.pem", "-text").stdout
    )
    for context in ["admin", "boss"]:
        fabric.run(binary, "renew", context)
    append(fabric.directory / B2 / "node.toml", f'hub_address = "{address}"\n')
    absences = fabric.directory / HQ / "absences"
    wait_for("the hub has saved the absence", lambda: absences.exists() and "plant/b2" in absences.read_text())


def make_remote_sample(binary: str, directory: Path, sample: Path) -> None:
    with WithSampleKeys(directory, PORTS) as fabric:
        fabric.kinds = keys_of_controller(binary) | {"export.key": "streams"}
        write_keys(directory, fabric.kinds)
        grow(fabric, binary)
        add_clients(fabric, binary)
        fill_quarantine(fabric, binary)
        move_hub(fabric, binary)
        listed = fabric.run(binary, "stream", "dead", "readings", "--quarantine", "--json", *BOSS).stdout
        recorded = {"quarantine": [json.loads(line) for line in listed.splitlines()]}
        (sample / "remote.json").write_text(json.dumps(recorded, indent=1) + "\n")
        fabric.run(binary, "stream", "export", "acme", sample / "remote-hq.streams", *EXPORT_KEY)
        for broker in [HQ, B1]:
            fabric.stop(broker)
            fabric.pack_store(broker, sample / f"remote-{broker}.tar.gz")
        save(directory, fabric.kinds, sample / "remote", sample / "remote-keys.txt", UNSAVED)
