"""Runs the cases of run/bench/tiers.sh. It prints their figures, and writes the goals into MESH_DIR/goals."""

import argparse
import asyncio
import itertools
import json
import os
import shutil
import sys
from collections.abc import Iterator

from support.directory import DIRECTORY

from slow.leaves import LEAF_LOADS
from slow.loads import LOADS
from slow.measure import EDGES, FAULTS, RATES, Case, Figures
from slow.processes import run_and_exit, run_apart

SHARE_PERCENT_MIN, REPEATED_PERCENT_MAX = 80, 2
CHOICES = {"rate": [*RATES], "load": [*LOADS, *FAULTS], "method": ["rate", "link", "nats"], "edge": [*EDGES]}
# For each rate: the time that a transfer needs at its share, and the number of cases that two cores carry at a time.
SECONDS = {"64k": 50, "1M": 15, "20M": 6}
JOBS = {"64k": 38, "1M": 12, "20M": 1}
# Time between two starts, so that starting brokers do not take the processor from running ones.
START_SECONDS = 0.6

Results = dict[Case, Figures]


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="run/bench/tiers.sh")
    for name, choices in CHOICES.items():
        parser.add_argument(f"--{name}", action="extend", nargs="+", choices=choices)
    parser.add_argument("--seconds", type=float)
    parser.add_argument("--jobs", type=int)
    return parser.parse_args()


def exists(case: Case) -> bool:
    if case.method == "nats":
        return case.load in LEAF_LOADS
    # A tenth of this rate is below the lowest rate of an edge.
    return (case.rate, case.load) != ("64k", "drop")


async def measure_all(cases: list[Case], seconds: float, jobs: int) -> Results:
    slots = asyncio.Semaphore(jobs)
    starts = asyncio.Lock()

    async def measure(case: Case) -> Figures:
        name = ".".join(case)
        async with slots:
            async with starts:
                await asyncio.sleep(START_SECONDS)
            printed = await run_apart(
                name, ["unshare", "--net", sys.executable, "-m", "slow.measure", *case, str(seconds)]
            )
        figures = (
            Figures(**json.loads(printed))
            if printed
            else Figures(error=(DIRECTORY / name / "errors").read_text() or "killed")
        )
        print(f"{name:<28} {describe(figures)}", flush=True)
        if not os.environ.get("KEEP"):
            shutil.rmtree(DIRECTORY / name)
        return figures

    async with asyncio.TaskGroup() as group:
        tasks = {case: group.create_task(measure(case)) for case in cases}
    return {case: task.result() for case, task in tasks.items()}


def describe(figures: Figures) -> str:
    parts = [f"share {figures.share:4.0%}", f"flood {figures.flood_share:4.0%}"]
    if figures.retransmitted_bytes is not None:
        parts.append(f"retransmitted {figures.retransmitted_bytes:.0f} B")
    if figures.repeated is not None:
        parts.append(f"repeated {figures.repeated:.1%}")
    if figures.interruptions:
        parts.append(f"{figures.interruptions:.0f} silences or reconnects")
    if figures.error:
        parts.append(f"failed: {figures.error}")
    elif not figures.is_complete:
        parts.append("unfinished")
    return ", ".join(parts)


def cell_of(measured: list[Figures]) -> str:
    if not measured:
        return "–"
    if any(figures.error for figures in measured):
        return "fails"
    return f"{100 * min(figures.share for figures in measured):.0f}"


def summary(results: Results) -> Iterator[list[str]]:
    """Yields the rows of a table. Each figure is the worst one of the three edges."""
    yield ["load", "64 kbit/s", "1 Mbit/s", "20 Mbit/s", "repeated, %"]
    yield ["---"] * 5
    for load in dict.fromkeys(case.load for case in results):
        row = [load]
        for rate in RATES:
            cells = []
            for method in CHOICES["method"]:
                cases = (Case(rate, load, method, edge) for edge in EDGES)
                cells.append(cell_of([results[case] for case in cases if case in results]))
            row.append(" / ".join(cells))
        repeated = [one.repeated for case, one in results.items() if case.load == load and one.repeated is not None]
        yield [*row, f"{100 * max(repeated):.1f}" if repeated else "–"]


def goals(results: Results) -> Iterator[str]:
    """Yields the arguments of `goal` for each rate and load, with the worst figure of its cases."""
    cases = (case for case in results if case.method != "nats")
    for name, group in itertools.groupby(cases, lambda case: f"{case.rate}.{case.load}"):
        measured = [results[case] for case in group]
        share = min(0 if figures.error else figures.share for figures in measured)
        yield f"{name}.share_percent {100 * share:.1f} least {SHARE_PERCENT_MIN}"
        if repeated := [figures.repeated for figures in measured if figures.repeated is not None]:
            yield f"{name}.repeated_percent {100 * max(repeated):.2f} most {REPEATED_PERCENT_MAX}"


async def main(options: argparse.Namespace) -> None:
    chosen = (dict.fromkeys(getattr(options, name) or choices) for name, choices in CHOICES.items())
    cases = filter(exists, itertools.starmap(Case, itertools.product(*chosen)))
    results: Results = {}
    for rate, group in itertools.groupby(cases, lambda case: case.rate):
        results |= await measure_all(list(group), options.seconds or SECONDS[rate], options.jobs or JOBS[rate])
    print("\nGoodput in percent of the fair share, at the worst edge: by `rate` / by the link alone / nats-server\n")
    for row in summary(results):
        print(f"| {' | '.join(row)} |")
    print()
    (DIRECTORY / "goals").write_text("".join(f"{goal}\n" for goal in goals(results)))


if __name__ == "__main__":
    run_and_exit(main(read_options()))
