"""Differential test of streams: runs random sequences on Glocal and on nats-server, and shrinks each difference.

Start it with run/tests/streams_differential_test.sh, which provides both servers.
"""

import argparse
import functools
import json
import pathlib
import re
import signal
import sys
import time

import documented
import generate
import generate_copies
import generate_push
import generate_settings
import leaf
from copies import CopyRun
from lockstep import MAX_PAYLOAD, Difference, Run
from push import PushRun
from settings_run import SettingsRun
from support import servers

SCRIPT = "run/tests/streams_differential_test.sh"
# Shrinking only chooses an example of a known difference, so it may be less patient than a verdict.
SHRINK_PATIENCE_S = 1
# For each family of sequences: its generator, and the class that runs its steps.
FAMILIES = {
    "pull": (generate.sequence, Run),
    "push": (generate_push.sequence, PushRun),
    "settings": (generate_settings.sequence, SettingsRun),
    "copies": (generate_copies.sequence, CopyRun),
}


def read_options():
    parser = argparse.ArgumentParser(prog=SCRIPT, description=__doc__.splitlines()[0])
    parser.add_argument("--cell", action="store_true", help="the home is a cell on PostgreSQL")
    parser.add_argument("--site", action="store_true", help="the broker is a site, and the far one its home")
    parser.add_argument("--seeds", default="0..3", help="a seed, or FIRST..END without END (default: %(default)s)")
    parser.add_argument("--family", choices=FAMILIES, action="append", help="run only these families of sequences")
    parser.add_argument("--minutes", type=float, help="begin no seed after this time, for example 20")
    parser.add_argument("--steps", help="run only these steps of each seed, for example 0,1,17")
    parser.add_argument("--patience", type=float, default=20, help="seconds until a state must be equal (default: 20)")
    for name in ("--glocal", "--node", "--url", "--far-url", "--agent", "--nats-server", "--directory"):
        parser.add_argument(name, required=True, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if "copies" in (options.family or ()) and not options.site:
        parser.error("the family 'copies' needs --site")
    options.family = options.family or [name for name in FAMILIES if options.site or name != "copies"]
    return options


class FarBroker:
    """A broker in another region than the home's. Clients connect to it, and a restart applies to the home."""

    def __init__(self, url, home):
        self.url = url
        self.home = home
        self.identity = home.identity
        self.start = home.start
        self.stop = home.stop


def describe_servers(options):
    """Returns the servers to start, and for each family those that it compares."""
    directory = pathlib.Path(options.directory)
    root = pathlib.Path(options.agent).with_name("root.pem")
    identity = ["--ca", str(root), "--cert", f"{options.agent}.pem", "--key", f"{options.agent}.key"]
    command = [options.glocal, "run", "-c", options.node]
    glocal = servers.Server("glocal", options.url, identity, command, log=str(directory / "glocal.log"))
    reference = servers.reference(options.nats_server, directory / "reference", MAX_PAYLOAD, streams=True)
    far = FarBroker(options.far_url, glocal)
    direct = [glocal, reference]
    if not options.site:
        return direct, {"pull": direct, "push": [far, reference], "settings": direct}

    # A site stores only the publishes that enter there, so all clients of one store connect to it.
    glocal.domain = leaf.SITE
    hub, site = leaf.hub_and_leaf(options.nats_server, directory, reference)
    copies = [{leaf.HOME: far, leaf.SITE: glocal}, {leaf.HOME: hub, leaf.SITE: site}]
    return [glocal, reference, hub, site], {"pull": direct, "push": direct, "settings": direct, "copies": copies}


def first_difference(begin_run, steps, chosen, patience_s):
    """Runs the chosen steps. Returns the first difference and the steps that ran until then, or None."""
    run = begin_run(steps[0], patience_s)
    done = []
    try:
        for index in chosen:
            done.append(index)
            run.step(steps[index])
        run.compare_contents()
    except Difference as difference:
        return difference, done
    finally:
        run.close()
    return None


def shrink(begin_run, steps, difference, chosen):
    """Leaves out ever smaller parts, as long as a difference of the same kind remains. The first step makes the stream."""
    size = len(chosen) // 2
    while size:
        start = 1
        while start < len(chosen):
            found = first_difference(begin_run, steps, chosen[:start] + chosen[start + size :], SHRINK_PATIENCE_S)
            if found and found[0].about == difference.about:
                difference, chosen = found
            else:
                start += size
        size //= 2
    return difference, chosen


def shortened(text):
    """Cuts the padding of the longest names."""
    return re.sub(r"(\w)\1{20,}", r"\1\1\1…", text)


def report(script, family, seed, steps, difference, chosen):
    print(shortened(f"FAIL  {family}, seed {seed}: {difference}"))
    for index in chosen:
        print(shortened(f"      {index:2} {json.dumps(steps[index], ensure_ascii=False)}"))
    print(f"      repeat: {script} --family {family} --seeds {seed} --steps {','.join(map(str, chosen))}", flush=True)


def passes(family, seed, pair, options):
    sequence, run_class = FAMILIES[family]
    begin_run = functools.partial(run_class, pair)
    steps = sequence(seed)
    chosen = [int(index) for index in options.steps.split(",")] if options.steps else range(len(steps))
    found = first_difference(begin_run, steps, chosen, options.patience)
    if found:
        script = SCRIPT + " --cell" * options.cell + " --site" * options.site
        report(script, family, seed, steps, *(found if options.steps else shrink(begin_run, steps, *found)))
    return not found


def run_seeds(pairs, options):
    first, _, end = options.seeds.partition("..")
    began = time.monotonic()
    ran = 0
    failed = 0
    for seed in range(int(first), int(end or int(first) + 1)):
        if options.minutes and time.monotonic() - began > 60 * options.minutes:
            break
        for family in options.family:
            ran += 1
            failed += not passes(family, seed, pairs[family], options)
    for row, count in sorted(documented.USES.items()):
        print(f"      documented, {count} times: {row}")
    print(f"{ran} sequences in {time.monotonic() - began:.0f} s, {failed} with an undocumented difference")
    return ran > 0 and failed == 0


def main():
    options = read_options()
    # The servers must also end if this program is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    started, pairs = describe_servers(options)
    try:
        for server in started:
            server.start()
        return 0 if run_seeds(pairs, options) else 1
    finally:
        for server in started:
            server.stop()


sys.exit(main())
