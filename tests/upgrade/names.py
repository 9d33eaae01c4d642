"""Names that programs rely on: commands, flags, keys, `--json` fields, metrics and routes.

usage: names.py list BINARY SOURCE RELEASE [--all]    prints the names of a binary, whose documents are in SOURCE
       names.py check BINARY [--all]                  fails if today's binary lacks a name of the last release

Fields and metrics come from a running fabric with the sample plan of RELEASE. `--all` adds those of `bench` and `demo`.
A name may only be missing if removed.txt lists it, and the upgrade steps mention it.
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from documents import fields_of_output, metrics
from mesh import EAST, HUB, SAMPLES, WEST, Mesh, plan_with_free_ports, releases
from mqtt_client import Device
from routes import names_of_http, names_of_joined
from support.commands import REPO
from support.polling import wait_for

ALICE = "--context alice"
ALICE_PEM = "agents/acme/alice@east.pem"
HUB_STATE = f"--state-dir nodes/{HUB}/state"

# Each command runs with `--json`, in this order.
COMMANDS = [
    f"check nodes/{HUB}/node.toml",
    "check fabric.toml",
    "fabric plan fabric.toml",
    "fabric apply fabric.toml --out .",
    "fabric apply fabric.toml --out other",
    "fabric sign other",
    "fabric show .",
    "fabric diff bundle/bundle.glocal other/bundle/bundle.glocal",
    "pki issue --region-ca regions/east --tenant acme --agent carol --out carol",
    f"pki show {ALICE_PEM}",
    f"pki verify {ALICE_PEM}",
    f"pki verify other/{ALICE_PEM} --root root/root.pem --bundle bundle/bundle.glocal",
    "context list",
    "context show alice",
    f"whoami {ALICE}",
    f"pub orders.new coffee {ALICE}",
    f"pub unheard coffee {ALICE}",
    f"pub orders.new coffee --class ctrl --ack {ALICE}",
    f"request echo ping --timeout 30 {ALICE}",
    f"request echo ping --timeout 30 --repeat 2 {ALICE}",
    f"status {HUB_STATE}",
    f"edges {HUB_STATE}",
    f"routes {HUB_STATE}",
    f"reload {HUB_STATE}",
]

# These commands take long, or need a machine that is not overloaded.
SLOW_COMMANDS = [
    f"bench pub --rate 50/s --duration 1 {ALICE}",
    f"bench pair --messages 100 --rounds 1 {ALICE}",
    f"bench request --rate 50/s --duration 1 {ALICE}",
    f"bench connect -n 2 {ALICE}",
    f"bench idle --sessions 2 --hold 1 {ALICE}",
    "demo",
]

COMMANDS_OF_STREAMS = [
    f"stream create jobs --queue {ALICE}",
    f"stream put jobs.new one --id 1 {ALICE}",
    f"stream put jobs.new two {ALICE}",
    f"stream put jobs.new later --in 1h {ALICE}",
    f"stream get jobs {ALICE}",
    f"stream pull jobs --wait 30s --term broken {ALICE}",
    f"stream dead jobs {ALICE}",
    f"stream list {ALICE}",
    f"stream info jobs {ALICE}",
    f"stream usage {ALICE}",
    f"stream metrics {ALICE}",
    f"stream redrive jobs {ALICE}",
    f"stream pause jobs {ALICE}",
    f"stream create log --consumer reader {ALICE}",
    f"stream seek log 1 {ALICE}",
    f"stream purge jobs --yes {ALICE}",
    f"stream delete log --yes {ALICE}",
    f"stream export acme acme.streams {HUB_STATE}",
    f"stream import acme acme.streams --replace --yes {HUB_STATE}",
    f"stream rotate acme {HUB_STATE}",
    f"stream erase beta --yes {HUB_STATE}",
    "tenant show --context lena",
]

COMMANDS_OF_BUCKETS = [
    f"kv create config --history 5 --ttl 1h --marker-ttl 1h --max-bytes 1MiB {ALICE}",
    f"kv put config level info {ALICE}",
    f"kv get config level {ALICE}",
    f"kv keys config {ALICE}",
    f"kv watch config --count 1 {ALICE}",
    f"kv delete config level {ALICE}",
    f"kv history config level {ALICE}",
    f"kv info config {ALICE}",
    f"kv list {ALICE}",
    f"object create files {ALICE}",
    f"object put files fabric.toml {ALICE}",
    f"object get files fabric.toml --output fetched.toml {ALICE}",
    f"object list files {ALICE}",
    f"object info files fabric.toml {ALICE}",
    f"object delete files fabric.toml {ALICE}",
    f"object prune files {ALICE}",
    f"stream check {HUB_STATE}",
    f"sessions --state-dir nodes/{EAST}/state",
    f"trace orders.new {ALICE}",
    f"page {HUB_STATE}",
]

COMMANDS_THAT_MAKE_COPIES = [
    f"stream create meters --site plant --sender {ALICE}",
    "stream put meters.value 1 --site plant --context anna",
    f"stream create collected --source meters@plant=meters.> {ALICE}",
    f"stream create mirrored --site plant --mirror collected@home=meters.> {ALICE}",
]

COMMANDS_OF_SITES = [
    f"stream info collected {ALICE}",
    f"stream info mirrored --site plant {ALICE}",
    f"stream list --site plant {ALICE}",
    f"stream put jobs.new again --every 1h {ALICE}",
    f"stream schedules {ALICE}",
    f"kv compact config --yes {ALICE}",
    f"object compact files --yes {ALICE}",
    f"stream confirm {HUB_STATE}",
    f"status --state-dir nodes/{WEST}/state",
]

COMMANDS_OF_BACKUPS = [
    "forward --from alice --to anna --stream outgoing --prefix outgoing=incoming --until-empty",
    f"sessions {HUB_STATE}",
    f"backup backups --key-file backup.key {HUB_STATE}",
    "restore backups --key-file backup.key --dry-run",
    "restore backups --key-file backup.key --dir restored",
    f"status {HUB_STATE}",
]

COMMANDS_OF_LOGINS = [
    "proxy add-login press-7 --logins logins",
    "proxy remove-login press-7 --logins logins",
]

COMMANDS_OF_QUARANTINES = [
    f"stream dead tiny --quarantine {ALICE}",
    f"stream redrive tiny --quarantine {ALICE}",
    f"stream purge tiny --quarantine --yes {ALICE}",
]

# Only some runs have these names: they need a drop, a cut, a warning, or time to measure a growth. So no list of a release has them.
INCIDENTAL = re.compile(
    r"json status .*(\.(drops|cut_off|duplicates|left_streams|problems)\[\]|\.drained_sites|_lasts_s|growth_bytes_per_hour)"
    r"|json fabric rekey \$\.(absent|confirmed|pending|warnings)\[\]"
    r"|label glocal_dropped_total "
    r"|\w+ glocal_site_(growth|\w+_lasts)_"
)
# These fields are null on the first day of a month, or if a site responds late. A list saves them as null, which allows any type.
NULLABLE = re.compile(r"(\.counted_since|\.data\.(?:lag|cause)): \w+$")

COMMANDS_WITH_SUBCOMMANDS = {"fabric", "pki", "context", "stream", "tenant", "bench", "kv", "object", "proxy"}


def commands_and_flags(mesh, binary, command=()):
    """Yields the names in the help of a command and of its subcommands."""
    title = " ".join(("glocal", *command))
    heading = ""
    for line in mesh.run(binary, *command, "-h").stdout.splitlines():
        if line and not line.startswith(" "):
            heading = line
        elif heading.startswith("Commands") and (found := re.match(r"  ([a-z-]+) ", line)) and found[1] != "help":
            for name in [found[1], *re.findall(r"\[alias(?:es)?: (\w+)\]", line)]:
                yield f"command {title} {name}"
            yield from commands_and_flags(mesh, binary, (*command, found[1]))
        elif found := re.match(r" {2,6}(-\w\b)?(?:, )?(--[\w-]+)?", line):
            yield from (f"flag {title} {flag}" for flag in found.groups() if flag)


def documented_keys(source):
    """Yields the keys of the reference pages, which the tests of each release compare with its parsers."""
    configuration = (source / "docs/reference/configuration.md").read_text()
    yield from (f"key configuration {key}" for key in re.findall(r"^#{3,4} ([a-z_.]+)$", configuration, re.MULTILINE))
    yield from (f"variable {name}" for name in re.findall(r"^- `(GLOCAL_\w+)`", configuration, re.MULTILINE))
    table = ""
    for line in (source / "docs/reference/plan.md").read_text().splitlines():
        if found := re.match(r"## `\[\[([\w.]+)\]\]`", line):
            table = f"{found[1]}."
        elif found := re.match(r"\| `([a-z_]+)` \|", line):
            yield f"key plan {table}{found[1]}"


def fields_of_command(mesh, binary, command):
    words = command.split()
    title = " ".join(words[: 2 if words[0] in COMMANDS_WITH_SUBCOMMANDS else 1])
    # Refusals have fields, too.
    done = mesh.run(binary, *words, "--json", check=False)
    assert done.stdout, f"{command}: {done.stderr}"
    # A failure of these commands has fields that a later, successful run lacks.
    assert done.returncode == 0 or command not in SLOW_COMMANDS, f"{command}: {done.stdout}{done.stderr}"
    return fields_of_output(title, done.stdout)


def names_of_fabric(mesh, binary):
    """Yields the fields, metrics and routes of a fabric that is in use."""
    mesh.apply(binary)
    mesh.add_contexts(binary)
    mesh.start_all(binary)
    yield from fields_of_output("ready_file", (mesh.directory / f"{HUB}.ready.json").read_text())
    mesh.listen(binary, "reply", "echo", "--echo", "--context", "alice", log="reply.log")
    mesh.listen(binary, "sub", "orders.>", "--json", "--context", "anna", log="sub.log")

    def received():
        message = ["orders.new", "tea", "--header", "A=b", "--reply", "answers"]
        mesh.run(binary, "pub", *message, "--context", "alice")
        return [line for line in (mesh.directory / "sub.log").read_text().splitlines() if line.endswith("}")]

    yield from fields_of_output("sub", wait_for("a message crosses the mesh", received)[0])
    mesh.run(binary, "pub", "T.beta.ctrl.denied", "x", "--ack", "--context", "alice", check=False)
    for command in COMMANDS:
        yield from fields_of_command(mesh, binary, command)
    wait_for("the re-signer answers", lambda: re_signer_answers(mesh, binary))
    for command in COMMANDS_OF_STREAMS:
        yield from fields_of_command(mesh, binary, command)
    for command in COMMANDS_OF_BUCKETS:
        yield from fields_of_command(mesh, binary, command)
    yield from names_of_http(mesh)
    yield from names_of_site(mesh, binary)
    yield from names_of_backups(mesh, binary)
    for command in COMMANDS_OF_LOGINS:
        yield from fields_of_command(mesh, binary, command)
    yield from names_of_quarantine(mesh, binary)
    for broker in [HUB, EAST]:
        yield from metrics(mesh.http_get(broker, "/metrics"))
    for route in ["/metrics", "/healthz", "/readyz"]:
        mesh.http_get(EAST, route)
        yield f"route {route}"


def names_of_site(mesh, binary):
    """Yields the fields and metrics of a site and of copies. A new copy has other fields at each moment, so they are left out."""
    for command in COMMANDS_THAT_MAKE_COPIES:
        mesh.run(binary, *command.split())
    for site in ["home", "plant"]:
        mesh.await_copies(binary, site)
    for command in COMMANDS_OF_SITES:
        yield from fields_of_command(mesh, binary, command)
    yield from metrics(mesh.http_get(WEST, "/metrics"))


def names_of_backups(mesh, binary):
    """Yields the fields of a forward, of a stored session with a queue, and of backups."""
    for command in ["stream create outgoing", "stream create incoming", "stream put outgoing.new one"]:
        mesh.run(binary, *command.split(), "--context", "alice")
    Device(mesh, HUB, "sleeper").subscribe("wake").leave()
    Device(mesh, HUB).publish("wake", "up")
    for command in COMMANDS_OF_BACKUPS:
        yield from fields_of_command(mesh, binary, command)


def names_of_quarantine(mesh, binary):
    """Yields the fields of a quarantine, which holds a message that is too large for its stream."""
    mesh.run(binary, "stream", "put", "meters.large", "x" * 2000, "--site", "plant", "--context", "anna")
    source = {"name": "meters", "filter_subject": "meters.>", "external": {"api": "$JS.plant.API"}}
    config = {"name": "tiny", "max_msg_size": 1000, "sources": [source], "metadata": {"glocal.quarantine": "1000000"}}
    created = mesh.jetstream(binary, "STREAM.CREATE.tiny", json.dumps(config))
    assert "error" not in created, created
    listing = COMMANDS_OF_QUARANTINES[0].split()
    wait_for("the message is quarantined", lambda: mesh.run(binary, *listing, "--json").stdout)
    yield from (name for name in fields_of_command(mesh, binary, f"stream info tiny {ALICE}") if "$.quarantine" in name)
    for command in COMMANDS_OF_QUARANTINES:
        yield from fields_of_command(mesh, binary, command)


def names_of_dev(mesh, binary):
    printed = mesh.directory / "dev.log"
    dev = mesh.spawn(binary, "dev", "--dir", "dev", "--port", 0, "--json", log=printed.name)
    line = wait_for("dev is ready", lambda: re.search(r"^\{.*\}$", printed.read_text(), re.MULTILINE))
    dev.terminate()
    return fields_of_output("dev", line[0])


def re_signer_answers(mesh, binary):
    return mesh.run(binary, "tenant", "show", "--context", "lena", check=False).returncode == 0


def collect(binary, source, release, with_slow):
    plan = plan_with_free_ports(release)
    with tempfile.TemporaryDirectory(prefix="glocal-names.") as directory, Mesh(directory) as mesh:
        (mesh.directory / "fabric.toml").write_text(plan)
        names = {*commands_and_flags(mesh, binary), *documented_keys(source)}
        names.update(names_of_fabric(mesh, binary))
        names.update(names_of_joined(binary), names_of_dev(mesh, binary))
        for command in SLOW_COMMANDS if with_slow else []:
            names.update(fields_of_command(mesh, binary, command))
        return names


def is_kept(name, today):
    """Returns true if today's binary has the name. A field that was null may have any type."""
    if name.endswith(": null"):
        return any(known.startswith(name.removesuffix("null")) for known in today)
    return name in today


def is_accepted(binary, name):
    """Returns true for a command or flag that the help hides, but that the program still takes."""
    kind, program, *words = name.split()
    if kind not in ("command", "flag") or program != "glocal":
        return False
    # A flag may need a value. A wrong word before --help is an error.
    attempts = ([*words, *value, "--help"] for value in ([], ["1"]))
    return any(subprocess.run([binary, *one], capture_output=True, check=False).returncode == 0 for one in attempts)


def removals():
    """Returns the beginnings of the names that were removed on purpose."""
    lines = Path(__file__).with_name("removed.txt").read_text().splitlines()
    removed = [line for line in lines if not line.startswith("#")]
    steps = (REPO / "docs/reference/upgrade-steps.md").read_text()
    for name in removed:
        assert re.findall(r"[\w-]+", name)[-1] in steps, f"'{name}' has no upgrade step"
    return tuple(removed)


def check(binary, with_slow):
    release = releases()[-1]
    today = collect(binary, REPO, release, with_slow)
    skipped = removals() if with_slow else (*removals(), "json bench", "json demo")
    saved = (SAMPLES / release / "names.txt").read_text().splitlines()
    expected = [name for name in saved if not name.startswith(skipped)]
    lost = [name for name in expected if not is_kept(name, today) and not is_accepted(binary, name)]
    print(f"{release}: {len(expected) - len(lost)} of {len(expected)} names are kept")
    if lost:
        sys.exit("\n".join(f"missing: {name}" for name in lost))


def main(arguments):
    with_slow = "--all" in arguments
    match [argument for argument in arguments if argument != "--all"]:
        case ["list", binary, source, release]:
            names = collect(str(Path(binary).resolve()), Path(source), release, with_slow)
            print("\n".join(sorted({NULLABLE.sub(r"\1: null", name) for name in names if not INCIDENTAL.match(name)})))
        case ["check", binary]:
            check(str(Path(binary).resolve()), with_slow)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main(sys.argv[1:])
