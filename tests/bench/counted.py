"""Starts a new broker whose work is counted by callgrind."""

import contextlib
import dataclasses
import os
import signal
import subprocess
import tempfile
from pathlib import Path

from support.commands import free_port
from support.directory import tls_with
from support.polling import wait_for

PATIENCE_S = 300
PORTS = ("nats_port", "mqtt_port", "broker_port", "quic_port", "bridge_port", "enroll_port")
# Counted byte by byte, large copies would weigh more than they cost.
TUNABLES = "glibc.cpu.x86_rep_movsb_threshold=1073741824:glibc.cpu.x86_rep_stosb_threshold=1073741824"


@dataclasses.dataclass
class CountedBroker:
    pid: int
    ports: dict
    keys: Path
    environment: dict

    def tls(self):
        return tls_with(self.keys / "root.pem", self.keys / "agent.pem", self.keys / "agent.key")

    def count(self, is_on):
        command = ["vgdb", f"--pid={self.pid}", "instrumentation", "on" if is_on else "off"]
        subprocess.run(command, env=self.environment, check=True, capture_output=True)


def callgrind(profile, *options):
    """Returns the command that counts from `CountedBroker.count` on. A broker executes itself again, so children count, too."""
    command = ["valgrind", "--tool=callgrind", "--trace-children=yes", "--instr-atstart=no"]
    return [*command, f"--callgrind-out-file={profile}", *options]


def totals(profile):
    """Returns the count of each event in a profile."""
    lines = profile.read_text().splitlines()
    events, counts = (next(line for line in lines if line.startswith(key)).split()[1:] for key in ("events:", "totals:"))
    # Zeros at the end are left out.
    return dict.fromkeys(events, 0) | dict(zip(events, map(int, counts), strict=False))


@contextlib.contextmanager
def running(binary, wrapper, *settings):
    """Runs a broker of `glocal init` under a command. At the end, it stops in order and makes its last checkpoint."""
    with tempfile.TemporaryDirectory(prefix="glocal-counted.") as name:
        home = Path(name)
        environment = environment_of(home)
        subprocess.run([binary, "init", "--dir", home, "--no-start"], env=environment, check=True, capture_output=True)
        with running_in(binary, home, PORTS, wrapper, *settings) as broker:
            yield broker


def environment_of(home):
    return {"PATH": os.environ["PATH"], "HOME": str(home), "GLIBC_TUNABLES": TUNABLES}


@contextlib.contextmanager
def running_in(binary, home, port_keys, wrapper, *settings):
    """Runs the broker whose `node.toml` is in `home`. The settings in `port_keys` get free ports."""
    environment = environment_of(home)
    ports = {key: free_port() for key in port_keys}
    settings = [*settings, f"ready_file={home}/ready", "ops_listen=127.0.0.1:0", "busy_poll_us=0", "lame_duck_ms=0"]
    settings += [f"{key}={port}" for key, port in ports.items()]
    command = [*wrapper, binary, "run", "-c", home / "node.toml", *(f"-D{setting}" for setting in settings)]
    log = home / "broker.log"
    with log.open("w") as output, subprocess.Popen(command, env=environment, stderr=output) as broker:
        try:
            wait_for("the broker starts", lambda: (home / "ready").exists() or broker.poll() is not None, PATIENCE_S)
            assert broker.poll() is None, log.read_text()
            yield CountedBroker(broker.pid, ports, home / ".config/glocal/keys/admin", environment)
            broker.send_signal(signal.SIGTERM)
            assert broker.wait(PATIENCE_S) == 0, log.read_text()
        finally:
            broker.kill()
