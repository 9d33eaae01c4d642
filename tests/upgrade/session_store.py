"""A broker that is no site gets its session store by the upgrade steps. The home keeps its sessions and retained values.

usage: session_store.py OLD_BINARY NEW_BINARY
"""

import shutil
import sys
import tempfile
from pathlib import Path

from mesh import EAST, HUB, Mesh
from mixed_stores import PLAN
from mqtt_client import Device, await_subscriptions
from support.commands import shell

SITE = ', site = [{ name = "plant", broker = "east/broker" }]'


def upgrade(mesh, old, new):
    plan = mesh.directory / "fabric.toml"
    plan.write_text(PLAN.replace(SITE, ""))
    plan.write_text(shell('plan_with_free_ports "$1"', plan))
    mesh.apply(old)
    for broker in [HUB, EAST]:
        mesh.start(old, broker)
    mesh.await_bridges(old)
    Device(mesh, HUB, "reader").subscribe("orders/#", 1).leave()
    await_subscriptions(mesh, EAST, HUB)
    Device(mesh, EAST).publish("state", "old", retain=True)
    sent = []

    def publish(step):
        mesh.await_bridges(new if sent else old)
        await_subscriptions(mesh, EAST, HUB)
        Device(mesh, EAST).publish("orders/east", step)
        sent.append(step)

    publish("before the upgrade")
    mesh.stop(HUB)
    mesh.start(new, HUB)
    publish("after the upgrade of the home")
    mesh.apply(new)
    for broker in [HUB, EAST]:
        mesh.run(new if broker == HUB else old, "reload", "--state-dir", mesh.state_dir(broker))
    publish("after the apply")
    mesh.stop(EAST)
    mesh.start(new, EAST)
    publish("after the upgrade of the other broker")

    reader = Device(mesh, HUB, "reader")
    received = [reader.receive().payload.decode() for _ in sent]
    assert reader.has_session and received == sent, received
    value = Device(mesh, EAST, "display").subscribe("state", 1).receive()
    assert (value.payload, value.retain) == (b"old", True), value
    mesh.kill(EAST)
    mesh.start(new, EAST)
    assert Device(mesh, EAST, "display").has_session, "the upgraded broker has not stored its session"
    print(f"  the session at the home has the messages of all {len(sent)} steps, and the retained value is kept")


def main(old, new):
    directory = tempfile.mkdtemp(prefix="glocal-upgrade.")
    print(f"after a failure, the logs stay in {directory}")
    with Mesh(directory) as mesh:
        upgrade(mesh, old, new)
    shutil.rmtree(directory)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*(str(Path(binary).resolve()) for binary in sys.argv[1:]))
