"""A broker from before the last release gets no bridge, and is told why. Behind a relay, nothing of it is misread.

usage: too_old.py TOO_OLD_BINARY LAST_BINARY NEW_BINARY
"""

import shutil
import sys
import tempfile
from pathlib import Path

from joined import B1, HQ, Joined, free_broker_ports
from mesh import EAST, HUB, WEST, Mesh
from mixed_stores import Stores
from support.commands import shell
from support.polling import wait_for

# The broker in the west is the only path between the home and its site.
PLAN = """
fabric = "relayed"
operator = "operator"
mqtt = { stored = true }
region = [{ name = "global" }, { name = "east" }, { name = "west" }]
edge = [
    { name = "hub-west", dial = "west/broker", accept = "global/hub", tenants = ["*"] },
    { name = "west-east", dial = "east/broker", accept = "west/broker", tenants = ["*"] },
]
agent = [{ name = "alice", region = "east", tenant = "acme" }]

[[node]]
name = "global/hub"
role = "global"
mqtt_port = 0

[[node]]
name = "west/broker"
role = "region"

[[node]]
name = "east/broker"
role = "region"
mqtt_port = 0

[[tenant]]
id = "acme"
regions = ["global", "west", "east"]
home = "global/hub"
site = [{ name = "plant", broker = "east/broker" }]
"""


def advice(last: str) -> str:
    version = shell('"$1" --version', last).split()[1]
    return f"needs release {version} first"


def is_refused(directory: Path, binaries: dict[str, str], old: str, text: str) -> None:
    """`b1` dials the controller, which has run the old release until now."""
    directory.mkdir()
    with Joined(directory, free_broker_ports()) as joined:
        joined.grow(old)
        for broker, binary in binaries.items():
            joined.stop(broker)
            joined.start(binary, broker)
        for broker, binary in binaries.items():
            log = directory / f"{broker}.log"
            wait_for(f"{broker} logs '{text}'", lambda log=log: text in log.read_text())
            status = [binary, "status", "--dir", broker]
            wait_for(f"{broker} shows '{text}'", lambda status=status: text in joined.run(*status, check=False).stdout)
            assert "up" not in joined.edge_states(binary, broker).values()
        if binaries[B1] == old:
            assert "plant/b1 is too old" in joined.run(binaries[HQ], "status", check=False).stdout
            joined.run(binaries[HQ], "revoke", "--agent", "acme/plant/press")
            whoami = [old, "whoami", "--context", "press", "--server", f"127.0.0.1:{joined.ports[B1]}"]
            wait_for("b1 has the revocation", lambda: "revoked" in joined.run(*whoami, check=False).stderr)
    print(f"with the old release at {B1 if binaries[B1] == old else HQ}, both logs and status say: {text}")


def is_read_behind_relay(directory: Path, binaries: dict[str, str], old: str, last: str) -> None:
    directory.mkdir()
    with Mesh(directory) as mesh:
        plan = directory / "fabric.toml"
        plan.write_text(PLAN)
        plan.write_text(shell('plan_with_free_ports "$1"', plan))
        mesh.apply(old)
        mesh.add_contexts(old)
        mesh.start(last, WEST)
        Stores(mesh, binaries).verify(f"with the old release at {HUB if binaries[HUB] == old else EAST}")

        def stream(*arguments: str) -> str:
            return mesh.succeeds(old, "stream", *arguments, "--context", "alice")

        stream("create", "meters", "--site", "plant")
        stream("put", "meters.value", "71", "--site", "plant")
        stream("create", "collected", "--source", "meters@plant")
        stream("create", "mirrored", "--site", "plant", "--mirror", "collected@home")
        assert stream("get", "mirrored", "--site", "plant", "--follow", "--count", "1") == "1 meters.value 71\n"


def main(old: str, last: str, new: str) -> None:
    directory = Path(tempfile.mkdtemp(prefix="glocal-upgrade."))
    print(f"after a failure, the logs stay in {directory}")
    for name, (center, leaf) in {"old-leaf": (new, old), "old-center": (old, new)}.items():
        is_refused(directory / name, {HQ: center, B1: leaf}, old, advice(last))
        is_read_behind_relay(directory / f"{name}-relayed", {HUB: center, EAST: leaf}, old, last)
    shutil.rmtree(directory)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(*(str(Path(binary).resolve()) for binary in sys.argv[1:]))
