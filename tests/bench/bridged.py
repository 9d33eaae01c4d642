"""Sends requests across a bridge in both directions, while callgrind counts the work of one of the two brokers."""

import re
import subprocess
import tempfile
import time
from pathlib import Path

import counted
import single
from support.commands import free_port
from support.directory import tls_with
from support.raw_nats import Connection

PLAN = Path(__file__).resolve().parents[2] / "mesh-configs/two-region/fabric.toml"


def make_fabric(binary, home):
    plan = re.sub(r"(?m)^(\w+_port = )\d+", lambda setting: f"{setting[1]}{free_port()}", PLAN.read_text())
    (home / "fabric.toml").write_text(plan)
    subprocess.run([binary, "fabric", "apply", home / "fabric.toml", "--out", home], check=True, capture_output=True)


def client(home, port, name):
    keys = home / "agents/tenantA"
    tls = tls_with(keys / "root.pem", keys / "alice@region-a.pem", keys / "alice@region-a.key")
    connection = Connection.greeted("127.0.0.1", port, tls).log_in()
    connection.subscribe(f"service.{name}")
    connection.subscribe(f"_INBOX.{name}.*")
    connection.round_trip()
    return connection


def await_path(sender, receiver, subject):
    """Publishes until a message has crossed the bridge, and then takes the rest of them."""
    inbox = receiver.inboxes[0]
    while not inbox:
        sender.publish(subject)
        time.sleep(1)
        receiver.flush()
    sender.publish(subject, b"last")
    while receiver.next().payload != b"last":
        pass


def count_messages(binary, wrapper):
    with tempfile.TemporaryDirectory(prefix="glocal-bridged.") as name:
        home = Path(name)
        make_fabric(binary, home)
        with (
            counted.running_in(binary, home / "nodes/global-broker-g", ["nats_port"], wrapper) as near,
            counted.running_in(binary, home / "nodes/region-a-broker-a", ["nats_port"], []) as far,
        ):
            clients = [client(home, broker.ports["nats_port"], side) for side, broker in enumerate((near, far))]
            for side in (0, 1):
                await_path(clients[1 - side], clients[side], f"service.{side}")
            near.count(True)
            for number in range(single.MESSAGES):
                side = number % 2
                requester, responder = clients[side], clients[1 - side]
                requester.publish(f"service.{1 - side}", single.PAYLOAD, reply=f"_INBOX.{side}.{number}")
                responder.publish(responder.next().reply, single.PAYLOAD)
                assert requester.next().payload == single.PAYLOAD
                time.sleep(single.COUNTED_PAUSE_S)
            near.count(False)
