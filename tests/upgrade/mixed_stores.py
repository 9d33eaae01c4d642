"""A home and a site of two releases carry the messages of stored MQTT sessions, whichever of them has the earlier release.

usage: mixed_stores.py OLD_BINARY NEW_BINARY
"""

import shutil
import sys
import tempfile
from pathlib import Path

from mesh import EAST, HUB, Mesh
from mqtt_client import Device, await_subscriptions
from support.commands import shell
from support.polling import wait_for

OTHER = {HUB: EAST, EAST: HUB}
# Messages of each store in each step. They compress well, so the stores also read each other's compressed batches.
COUNT = 40
FILLER = "." * 300
PLAN = """
fabric = "mixed"
operator = "operator"
mqtt = { stored = true }
region = [{ name = "global" }, { name = "east" }]
edge = [{ name = "hub-east", dial = "east/broker", accept = "global/hub", tenants = ["*"] }]
tenant = [{ id = "acme", regions = ["global", "east"], home = "global/hub", site = [{ name = "plant", broker = "east/broker" }] }]
agent = [{ name = "alice", region = "east", tenant = "acme" }]

[[node]]
name = "global/hub"
role = "global"
mqtt_port = 0

[[node]]
name = "east/broker"
role = "region"
mqtt_port = 0
"""


class Stores:
    """Each store has a persistent publisher, and a persistent session that wants the messages of both."""

    def __init__(self, mesh, binaries):
        self.mesh = mesh
        self.binaries = binaries
        self.step = 0
        # The messages that each session has yet to get, by its broker and by the publisher's.
        self.owed = {reader: {writer: [] for writer in OTHER} for reader in OTHER}
        self.values = {}
        self.delivered = 0
        for broker in OTHER:
            self.start(broker)
        for broker, other in OTHER.items():
            Device(mesh, broker, "reader").subscribe("orders/#").leave()
            Device(mesh, broker, "display").subscribe("state/#", 1).leave()
            await_subscriptions(mesh, broker, other)

    def start(self, broker):
        self.mesh.start(self.binaries[broker], broker)

    def publish(self, *brokers):
        """Publishes with QoS 1 and 2 in turn, and replaces the store's retained value."""
        for broker in brokers:
            self.step += 1
            writer = Device(self.mesh, broker, "writer")
            for number in range(COUNT):
                message = (f"{self.step}-{number}{FILLER}", 1 + number % 2)
                writer.publish(f"orders/{broker}", *message)
                for owed in self.owed.values():
                    owed[broker].append(message)
            self.values[f"state/{broker}"] = str(self.step)
            writer.publish(f"state/{broker}", str(self.step), retain=True)
            writer.leave()

    def verify(self, what):
        self.mesh.await_bridges(self.binaries[HUB])
        # A repeat of an earlier message would precede these.
        self.publish(HUB, EAST)
        for broker in OTHER:
            self.read_queue(broker)
            wait_for(f"{broker} retains {self.values}", lambda broker=broker: self.retained(broker) == self.values)
        print(f"  {what}: {self.delivered} deliveries so far are in order and once, and the retained values are equal")

    def read_queue(self, broker):
        reader = Device(self.mesh, broker, "reader")
        assert reader.has_session, f"{broker} has lost its session"
        owed = self.owed[broker]
        while any(owed.values()):
            message = reader.receive()
            expected = owed[message.topic.removeprefix("orders/")]
            got = (message.payload.decode(), message.qos)
            assert [got] == expected[:1], f"{broker} has delivered {got} in place of {expected[:1]}"
            del expected[0]
            self.delivered += 1
        # The answer comes after the commit, which also has the acknowledgements. So a kill repeats no delivery.
        reader.publish("state/read", "")
        reader.leave()

    def retained(self, broker):
        device = Device(self.mesh, broker).subscribe("state/#", 1)
        messages = [device.receive() for _ in self.values]
        device.leave()
        return {message.topic: message.payload.decode() for message in messages if message.retain}

    def cut(self, first):
        """Each store takes messages while the other is off, and is killed with them in its queue."""
        second = OTHER[first]
        self.mesh.stop(second)
        self.publish(first)
        self.mesh.kill(first)
        self.start(second)
        self.publish(second)
        self.mesh.kill(second)
        for broker in [first, second]:
            self.start(broker)


def work_together(mesh, binaries, old, new):
    plan = mesh.directory / "fabric.toml"
    plan.write_text(PLAN)
    plan.write_text(shell('plan_with_free_ports "$1"', plan))
    mesh.apply(old)
    stores = Stores(mesh, binaries)
    stores.verify("with their link")
    for broker, other in OTHER.items():
        stores.cut(broker)
        stores.verify(f"after a cut that began at {broker}")
        # The last messages may still be on their way.
        stores.publish(broker, other)
        mesh.kill(broker)
        stores.start(broker)
        stores.verify(f"after a kill of {broker}")

    earlier = HUB if binaries[HUB] == old else EAST
    mesh.stop(OTHER[earlier])
    stores.publish(earlier)
    mesh.stop(earlier)
    binaries[earlier] = new
    for broker in OTHER:
        stores.start(broker)
    stores.verify(f"after the upgrade of {earlier} with full queues")


def main(old, new):
    for what, home, site in [("home", old, new), ("site", new, old)]:
        directory = tempfile.mkdtemp(prefix="glocal-upgrade.")
        print(f"the {what} has the earlier release; after a failure, the logs stay in {directory}")
        with Mesh(directory) as mesh:
            work_together(mesh, {HUB: home, EAST: site}, old, new)
        shutil.rmtree(directory)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*(str(Path(binary).resolve()) for binary in sys.argv[1:]))
