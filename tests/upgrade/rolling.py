"""Upgrades a fabric of the last release, one broker after the other, under traffic from old and new clients.

usage: rolling.py OLD_BINARY NEW_BINARY
"""

import json
import shutil
import sys
import tempfile
import time
from pathlib import Path

from contents import LARGE, QUESTIONS, QUESTIONS_OF_BUCKETS, fill_buckets, fill_streams
from joined import B1, HQ
from mesh import BROKERS, EAST, HUB, WEST, Mesh, plan_with_free_ports, releases
from rolling_cell import upgrade_cell
from rolling_joined import upgrade_joined
from support.polling import wait_for
from traffic import Copies, Jobs, Messages

# The first step makes a new broker dial an old one, and the second step an old broker dial a new one.
ORDER = [EAST, HUB, WEST]
# Fields of answers that depend on the time of the question.
VOLATILE = {"ts", "pause_remaining"}
# Long enough for the schedule to outlive the restart of the home, and short enough to wait for.
SCHEDULE_S = 60


def keeps(old, new):
    """Returns true if the new answer has every field of the old one."""
    if isinstance(old, dict):
        return isinstance(new, dict) and all(keeps(old[name], new.get(name)) for name in old.keys() - VOLATILE)
    if isinstance(old, list):
        return isinstance(new, list) and len(old) == len(new) and all(map(keeps, old, new))
    return old == new


class Stored:
    """Messages, leases, schedules and dead letters that the old release stores before the upgrade."""

    def __init__(self, mesh, old):
        self.mesh = mesh
        fill_buckets(mesh, old)
        self.lease = fill_streams(mesh, old)
        questions = QUESTIONS + QUESTIONS_OF_BUCKETS
        self.answers = [(request, body, mesh.jetstream(old, request, body)) for request, body in questions]
        mesh.run(old, "stream", "create", "alarms", "--queue", "--context", "alice")

    def schedule(self, old):
        self.mesh.run(old, "stream", "put", "alarms.wake", "ring", "--in", f"{SCHEDULE_S}s", "--context", "alice")

    def verify_buckets(self, binary):
        def run(*arguments):
            return self.mesh.run(binary, *arguments, "--context", "anna").stdout

        assert run("kv", "get", "config", "level").strip() == "debug"
        assert run("kv", "keys", "config").split() == ["level", "lock"]
        assert run("object", "get", "files", "numbers", "--output", "-") == LARGE

    def verify(self, old, new):
        for binary in [old, new]:
            self.verify_buckets(binary)
        # The traffic adds streams to the list.
        for request, body, answer in [exchange for exchange in self.answers if exchange[0] != "STREAM.LIST"]:
            today = self.mesh.jetstream(new, request, body)
            assert keeps(answer, today), f"{request} {body}:\n{answer}\n{today}"
        self.mesh.run(new, "request", self.lease, "+ACK", "--timeout", "30", "--context", "alice")
        assert "error" in self.mesh.jetstream(new, "STREAM.MSG.GET.orders", '{"seq":3}'), "the leased job is left"
        pulled = self.mesh.run(new, "stream", "pull", "alarms", "--wait", f"{SCHEDULE_S + 10}s", "--context", "anna")
        assert pulled.stdout.endswith("alarms.wake ring\n"), pulled.stdout
        return f"{len(self.answers) - 1} answers about stored streams are equal, the lease holds, the schedule fires"


def revoke(mesh, new, agent):
    """Revokes an agent of `acme` with the new tool, and gives the bundle to the hub alone."""
    mesh.run(new, "pki", "issue", "--region-ca", "regions/west", "--tenant", "acme", "--agent", agent, "--out", agent)
    pem = next((mesh.directory / agent).glob(f"{agent}*.pem"))
    server = f"127.0.0.1:{mesh.configuration(WEST)['broker_port']}"
    whoami = ["whoami", "--server", server, "--root", "root/root.pem", "--cert", pem, "--key", pem.with_suffix(".key")]
    mesh.run(new, *whoami)
    serial = json.loads(mesh.run(new, "pki", "show", pem, "--json").stdout.splitlines()[0])["serial"]
    with open(mesh.directory / "fabric.toml", "a") as plan:
        plan.write(f'\n[[revocation]]\ntenant = "acme"\nregion = "west"\nserial = "{serial}"\n')
    # Brokers watch their files, so the tool works on a copy.
    with tempfile.TemporaryDirectory() as copy:
        shutil.copytree(mesh.directory, copy, ignore=shutil.ignore_patterns("state", "root.key"), dirs_exist_ok=True)
        mesh.run(new, "fabric", "apply", "fabric.toml", "--out", copy)
        for file in ["bundle/bundle.glocal", f"nodes/{HUB}/bundle.glocal"]:
            shutil.copy(Path(copy) / file, mesh.directory / file)
    mesh.run(new, "reload", "--state-dir", mesh.state_dir(HUB))
    wait_for(f"{agent} is refused", lambda: "revoked" in mesh.run(new, *whoami, check=False).stderr)
    print(f"a revocation from the new tool has reached the broker of {agent}")


def upgrade(mesh, old, new):
    mesh.apply(old)
    mesh.add_contexts(old)
    mesh.start_all(old)
    stored = Stored(mesh, old)
    binaries = {"old": old, "new": new}
    # The tenant of vera and victor is sealed, so each release opens the seals of the other.
    messages = [Messages(mesh, binaries), Messages(mesh, binaries, "vera", "victor")]
    traffic = [*messages, Jobs(mesh, binaries), Copies(mesh, binaries)]
    loops = [loop for kind in traffic for loop in kind.loops]

    def await_traffic():
        mesh.await_bridges(new)
        for loop in loops:
            loop.await_progress()

    await_traffic()
    for broker in ORDER:
        if broker == HUB:
            stored.schedule(old)
        for kind in messages if broker == WEST else []:
            kind.before_restart_of_subscribers()
        began = time.monotonic()
        mesh.stop(broker)
        mesh.start(new, broker)
        mesh.await_bridges(old)
        print(f"{broker} is upgraded; all bridges are up {time.monotonic() - began:.1f} s after its stop")
        for kind in messages if broker == WEST else []:
            kind.after_restart_of_subscribers()
        if broker == EAST:
            revoke(mesh, new, "first")
        await_traffic()
    revoke(mesh, new, "second")
    await_traffic()

    for loop in loops:
        loop.stop()
    for kind in traffic:
        print(kind.verify())
    print(stored.verify(old, new))
    for broker in BROKERS:
        log = (mesh.directory / f"{broker}.log").read_text()
        faults = [line for line in log.splitlines() if "bridge down" in line and "fault" in line]
        assert not faults, faults


def main(old, new):
    release = releases()[-1]
    directory = tempfile.mkdtemp(prefix="glocal-upgrade.")
    print(f"upgrading from {release}; after a failure, the logs stay in {directory}")
    with Mesh(directory) as mesh:
        (mesh.directory / "fabric.toml").write_text(plan_with_free_ports(release))
        upgrade(mesh, old, new)
    for order in [[HQ, B1], [B1, HQ]]:
        upgrade_joined(Path(directory) / f"{order[0]}-first", old, new, order)
    upgrade_cell(Path(directory) / "cell", old, new)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main(*(str(Path(binary).resolve()) for binary in sys.argv[1:]))
