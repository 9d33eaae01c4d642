"""A fabric directory with its brokers, each run by the binary of any release."""

import json
import os
import signal
import subprocess
import tomllib
import urllib.request
from pathlib import Path

from support.commands import REPO, shell
from support.polling import wait_for

SAMPLES = REPO / "tests" / "samples"
DEADLINE_S = 90

HUB = "global-hub"
EAST = "east-broker"
WEST = "west-broker"
BROKERS = [HUB, EAST, WEST]

# Saved context of each agent: its tenant, its region and its broker.
AGENTS = {
    "alice": ("acme", "east", EAST),
    "anna": ("acme", "west", WEST),
    "nina": ("acme", "east", EAST),
    "bob": ("beta", "east", EAST),
    "lena": ("local", "east", EAST),
    "admin": ("system", "global", HUB),
    "vera": ("vault", "east", EAST),
    "victor": ("vault", "west", WEST),
}


def releases():
    """Returns the released commits, oldest first."""
    return (SAMPLES / "releases.txt").read_text().split()


def copies_of(stream):
    """Returns the sources or the mirror in the information about a stream."""
    return [stream["mirror"]] if "mirror" in stream else stream.get("sources", [])


def plan_with_free_ports(release):
    """Returns the sample plan of a release, with other ports."""
    plan = (SAMPLES / release / "fabric" / "fabric.toml").read_text()
    ports = shell("free_ports 24").split()
    for broker in range(3):
        for listener in range(8):
            plan = plan.replace(f"314{broker}{listener}", ports.pop())
    return plan


class Mesh:
    """The sample fabric in one directory. Leaving the `with` block ends its processes."""

    def __init__(self, directory):
        self.directory = Path(directory)
        self.brokers = {}
        self.children = []
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("GLOCAL_")}
        self.environment["GLOCAL_CONFIG_DIR"] = str(self.directory / "contexts")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for child in self.children:
            child.kill()
            child.wait()

    def run(self, binary, *arguments, check=True, stdin=""):
        """Runs a command to its end."""
        done = subprocess.run(
            [binary, *map(str, arguments)],
            cwd=self.directory,
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )
        if check and done.returncode != 0:
            raise AssertionError(f"{done.args} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done

    def succeeds(self, binary, *arguments):
        """Repeats a command until it succeeds, and returns its output."""

        def attempt():
            done = self.run(binary, *arguments, check=False)
            return done if done.returncode == 0 else None

        return wait_for(f"{arguments} succeeds", attempt).stdout

    def save_output(self, binary, *arguments, file, stdin=b""):
        """Runs a command whose output is not text, and writes that output to a file."""
        with open(file, "wb") as output:
            command = [binary, *map(str, arguments)]
            subprocess.run(command, cwd=self.directory, env=self.environment, input=stdin, stdout=output, check=True)

    def spawn(self, binary, *arguments, log):
        """Starts a command. Its output is appended to the file `log`."""
        with open(self.directory / log, "a") as output:
            child = subprocess.Popen(
                [binary, *map(str, arguments)],
                cwd=self.directory,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.children.append(child)
        return child

    def listen(self, binary, *arguments, log):
        """Starts `sub` or `reply`, and waits until the broker has confirmed the subscription."""
        ready = self.directory / f"{log}.ready"
        ready.unlink(missing_ok=True)
        child = self.spawn(binary, *arguments, "--ready-file", ready, log=log)
        wait_for(f"{log} is subscribed", ready.exists)
        return child

    def apply(self, binary, *arguments):
        return self.run(binary, "fabric", "apply", "fabric.toml", "--out", ".", *arguments)

    def add_contexts(self, binary):
        for agent, (tenant, region, broker) in AGENTS.items():
            stem = f"agents/{tenant}/{agent}@{region}"
            if not (self.directory / f"{stem}.pem").exists():
                continue
            server = f"127.0.0.1:{self.configuration(broker)['broker_port']}"
            files = ["--root", f"agents/{tenant}/root.pem", "--cert", f"{stem}.pem", "--key", f"{stem}.key"]
            self.run(binary, "context", "add", agent, "--server", server, *files)

    def configuration(self, broker):
        return tomllib.loads((self.directory / self.config_file(broker)).read_text())

    def config_file(self, broker):
        return f"nodes/{broker}/node.toml"

    def state_dir(self, broker):
        return f"nodes/{broker}/state"

    def start(self, binary, broker):
        ready = self.directory / f"{broker}.ready.json"
        ready.unlink(missing_ok=True)
        log = f"{broker}.log"
        child = self.spawn(binary, "run", "-c", self.config_file(broker), "-D", f"ready_file={ready}", log=log)
        self.brokers[broker] = child
        wait_for(f"{broker} starts", lambda: ready.exists() or child.poll() is not None)
        assert child.poll() is None, (self.directory / log).read_text()

    def start_all(self, binary):
        for broker in BROKERS:
            self.start(binary, broker)
        self.await_bridges(binary)

    def stop(self, broker):
        child = self.brokers.pop(broker)
        child.send_signal(signal.SIGTERM)
        assert child.wait(DEADLINE_S) == 0, f"{broker} ended with {child.returncode}"

    def kill(self, broker):
        child = self.brokers.pop(broker)
        child.kill()
        child.wait()

    def pack_store(self, broker, archive):
        """Packs the files of a store, because most of its log is zeros."""
        state = self.directory / self.state_dir(broker)
        files = sorted(file.name for file in state.glob("streams.*") if file.suffix != ".reserve")
        self.run("tar", "-czf", archive, "--owner=0", "--group=0", "--numeric-owner", "-C", state, *files)

    def status(self, binary, broker):
        return json.loads(self.run(binary, "status", "--state-dir", self.state_dir(broker), "--json").stdout)

    def edge_states(self, binary, broker):
        """Returns the state of each edge, by its name."""
        return {edge["name"]: edge["state"] for edge in self.status(binary, broker)["edges"]}

    def await_bridges(self, binary):
        def are_up():
            return all(set(self.edge_states(binary, broker).values()) <= {"up"} for broker in self.brokers)

        wait_for("all bridges are up", are_up)

    def http_get(self, broker, route):
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        address = self.configuration(broker)["ops_listen"]
        with without_proxy.open(f"http://{address}{route}", timeout=DEADLINE_S) as answer:
            return answer.read().decode()

    def jetstream(self, binary, request, body="", agent="alice", site=None):
        """Sends a request of the JetStream API, and returns its answer."""
        prefix = f"$JS.{site}.API" if site else "$JS.API"
        arguments = [f"{prefix}.{request}", body, "--raw", "--timeout", "30", "--context", agent]
        return json.loads(self.run(binary, "request", *arguments).stdout)

    def await_copies(self, binary, site, agent="alice"):
        """Waits until a store of `acme` answers, and all its sources and mirrors are current."""

        def are_current():
            done = self.run(binary, "request", f"$JS.{site}.API.STREAM.LIST", "", "--raw", "--context", agent, check=False)
            streams = json.loads(done.stdout or "{}").get("streams")
            return streams and all(copy["state"] == "current" for stream in streams for copy in copies_of(stream))

        wait_for("all copies are current", are_current)
