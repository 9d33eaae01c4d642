"""Runs lines of shell with the functions of run/lib/years.sh, and keeps them as a script that a person can run."""

import asyncio
import dataclasses
import json
import os
import shlex

from support.commands import REPO
from support.verdicts import require

LIBRARY = REPO / "run/lib/years.sh"
HUB = "hq"
RELAY = "relay"
BEHIND_RELAY = "west"
HOSTS = (HUB, "east", "west", "north", "south", RELAY)

HEAD = """\
#!/usr/bin/env bash
# {title}
# Run it in the repository. It needs mosquitto-clients, and ends in a shell in which the fabric still runs.
source "$PWD/run/lib/years.sh"
export MESH_BIN=${{MESH_BIN:-{binary}}}
[ -n "${{YEARS_ENTERED:-}}" ] || {{ enter bash "$0"; exit; }}
make_machines "$(mktemp -d)"
run_devices &
"""
TAIL = """\
echo "Try 'on hq status', or 'tail field/*/*/*/log'."
bash --rcfile "$YEARS/../../run/lib/years.sh" -i
"""


def address_of(host):
    return f"10.85.{HOSTS.index(host) + 1}.2"


def broker_of(host):
    return "hq/broker" if host == HUB else f"{host}/b1"


def path_of(host: str) -> list[str]:
    """Returns the hosts that a message passes on its way to the hub."""
    return [host, RELAY, HUB] if host == BEHIND_RELAY else [host, HUB]


def directory_of(host):
    return f"{host}/disk/glocal"


@dataclasses.dataclass
class Result:
    line: str
    code: int
    out: str
    errors: str

    def __str__(self):
        return f"'{self.line}' has exited with {self.code}:\n{self.errors}{self.out[:2000]}"

    def json(self):
        require(self.out.startswith("{"), f"no JSON: {self}")
        return json.loads(self.out)

    def succeeded(self):
        require(self.code == 0, str(self))
        return self


class Script:
    def __init__(self):
        self.lines = []
        # The questions of the check that runs now. Earlier ones would only hide the story.
        self.questions = []

    def add(self, line):
        self.lines.append(line)

    def comment(self, text):
        self.lines.append("".join(f"\n# {line}" for line in text.splitlines()))

    def pass_time(self, seconds):
        if self.lines[-1].startswith("clock pass "):
            seconds += int(self.lines.pop().split()[-1])
        self.add(f"clock pass {seconds}")

    def text(self, title):
        head = HEAD.format(title=title, binary=shlex.quote(os.environ["MESH_BIN"]))
        return head + "\n".join([*self.lines, *self.questions, TAIL])


async def execute(line):
    # The user's own variables must not reach the machines.
    variables = {name: os.environ[name] for name in ("PATH", "MESH_BIN", "YEARS_SLOWDOWN")}
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *("bash", "-c", f'source "$0"\n{line}', LIBRARY),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=pipe,
        stderr=pipe,
        env=variables,
    )
    out, errors = await process.communicate()
    return Result(line, process.returncode, out.decode(), errors.decode())
