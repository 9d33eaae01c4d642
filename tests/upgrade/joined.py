"""A fabric with a controller: `glocal init` on the host hq, and a broker and agents that have joined."""

import json
import tempfile
from pathlib import Path

from mesh import Mesh
from sample_keys import key_text, kinds_of_keys, save, write_keys, write_secret
from support.commands import shell

HQ = "hq"
B1 = "b1"
# First port of each broker in the samples.
SAMPLE_PORTS = {HQ: 31430, B1: 31440}


def free_broker_ports():
    return {host: int(shell("free_broker_port")) for host in [HQ, B1]}


class Joined(Mesh):
    """Each host has a directory of its name. All agents share one folder of contexts."""

    def __init__(self, directory, ports):
        super().__init__(directory)
        self.ports = ports
        self.environment["GLOCAL_DIR"] = str(self.directory / HQ)

    def state_dir(self, broker):
        return broker

    def config_file(self, broker):
        return f"{broker}/node.toml"

    def json(self, binary, *arguments):
        return json.loads(self.run(binary, *arguments, "--json").stdout)

    def port_flags(self, host):
        return ["--host", "127.0.0.1", "--port", self.ports[host], "--nats-port", self.ports[host] + 2]

    def enroll_port(self):
        return self.ports[HQ] + 3

    def init(self, binary):
        flags = ["--tenant", "acme", *self.port_flags(HQ), "--enroll-port", self.enroll_port()]
        return self.json(binary, "init", *flags, "--no-start")

    def token(self, binary, *arguments):
        return self.json(binary, "token", "create", *arguments)

    def before_join(self, token, key):
        """Called before a token is used. `key` is the path at which its key will be."""

    def join_broker(self, binary, tool):
        """Adds plant/b1, with a token of the binary `tool`."""
        token = self.token(tool, "--broker", "plant/b1", "--tenants", "acme", *self.port_flags(B1))
        self.before_join(token, f"{B1}/node.key")
        joined = self.json(binary, "join", token["token"], "--dir", B1, "--no-start")
        self.start(binary, B1)
        self.await_bridges(binary)
        return joined

    def join_agent(self, binary, token, context):
        self.before_join(token, f"contexts/keys/{context}/agent.key")
        return self.json(binary, "join", token["token"], "--name", context)

    def grow(self, binary):
        """Makes the fabric: the agent `press` of acme at b1, and the tenant beta with its administrator `boss`."""
        self.init(binary)
        self.start(binary, HQ)
        self.join_broker(binary, binary)
        self.join_agent(binary, self.token(binary, "--agent", "acme/plant/press"), "press")
        self.run(binary, "fabric", "add", "tenant", "beta", "--regions", "hq", "--administrators", "hq/boss")
        self.join_agent(binary, self.token(binary, "--agent", "beta/hq/boss"), "boss")


class WithSampleKeys(Joined):
    """A `join` takes the key that an interrupted one has left. So each gets the key that follows from its path."""

    def __init__(self, directory, ports=SAMPLE_PORTS):
        super().__init__(directory, ports)
        self.kinds = {}

    def before_join(self, token, key):
        left = f"{Path(key).parent}/joining-{token['id']}.key" if token["broker"] else f"contexts/keys/.{token['id']}/agent.key"
        write_secret(self.directory / left, key_text(key, "p256"))
        self.kinds[key] = "p256"


def keys_of_controller(binary):
    """Returns the kinds of the keys in a controller's directory, except the root's, which operators take offline."""
    with tempfile.TemporaryDirectory() as trial, Joined(trial, SAMPLE_PORTS) as joined:
        joined.init(binary)
        joined.token(binary, "--broker", "plant/b1", "--tenants", "acme", *joined.port_flags(B1))
        kinds = kinds_of_keys(Path(trial))
    return {path: kind for path, kind in kinds.items() if path.startswith(HQ) and not path.endswith("root.key")}


def make_tokens(joined, binary):
    """Leaves a token in each state, a revoked agent and a removed tenant. Returns the tokens by their names."""
    tokens = {
        "open": joined.token(binary, "--agent", "acme/plant/new", "--ttl", "7d"),
        "half used": joined.token(binary, "--agent", "acme/plant/sensor-*", "--uses", "2", "--ttl", "7d"),
        "used": joined.token(binary, "--agent", "acme/plant/thief", "--ttl", "7d"),
        "of an administrator": joined.token(binary, "--agent", "beta/hq/worker", "--ttl", "7d", "--context", "boss"),
        "of a broker": joined.token(
            binary, "--broker", "plant/b2", "--tenants", "acme", "--host", "127.0.0.1", "--port", 31460, "--ttl", "7d"
        ),
    }
    joined.join_agent(binary, tokens["half used"], "sensor")
    joined.join_agent(binary, tokens["used"], "thief")
    joined.run(binary, "revoke", "--agent", "acme/plant/thief")
    joined.run(binary, "fabric", "add", "tenant", "gone", "--regions", "hq")
    joined.run(binary, "fabric", "remove", "tenant", "gone", "--yes")
    return {name: token["token"] for name, token in tokens.items()}


def make_joined_sample(binary, directory, sample):
    with WithSampleKeys(directory) as joined:
        joined.kinds = keys_of_controller(binary)
        write_keys(directory, joined.kinds)
        joined.grow(binary)
        recorded = {"tokens": make_tokens(joined, binary), "list": joined.run(binary, "token", "list", "--json").stdout}
        recorded["list"] = [json.loads(line) for line in recorded["list"].splitlines()]
        for broker in [B1, HQ]:
            joined.stop(broker)
    (sample / "joined.json").write_text(json.dumps(recorded, indent=1) + "\n")
    # The key of the first administrator is random.
    save(directory, joined.kinds, sample / "joined", sample / "joined-keys.txt", ["*admin*", "streams.*"])
