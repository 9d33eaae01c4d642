"""'glocal usage' equals the books on each day without a loss, and such a day has no mark. No figure is ever higher than the books,
and none is lower without a mark.

A jump leaves one day with traffic, so one call for the days since the last one compares that day.
"""

import collections

from support.verdicts import require, same

from years.books import TENANTS
from years.clock import date_of
from years.machines import HOSTS, HUB, broker_of
from years.table import TENANT

FIGURES = (
    "accepted_messages",
    "accepted_bytes",
    "delivered_messages",
    "delivered_bytes",
    "fetched_messages",
    "not_stored",
)


def sums(counter, days):
    found = collections.Counter()
    for (host, day, tenant, figure), amount in counter.items():
        if day in days:
            found[host, tenant, figure] += amount
    return found


async def check(world):
    books, counts = world.books, world.books.counts
    days = range(counts.unchecked, world.clock.today())
    if not days or not books.runs(HUB):
        return
    result = await world.ask(f"on hq usage --from {date_of(days[0])} --to {date_of(days[-1])} --by broker --json")
    report = result.json()
    same(result.code, int(bool(report["gaps"])), f"the exit code of '{result.line}' with the gaps {report['gaps']}")

    # The records of the others may still come.
    complete = [host for host in HOSTS if not any(map(delays_records, books.faults_at(host, HUB)))]
    for host in HOSTS:
        gaps = [gap for gap in report["gaps"] if gap["broker"] == broker_of(host)]
        marked = {day for day in days if any(gap["from"] <= date_of(day) <= gap["to"] for gap in gaps)}
        compare_figures(counts, days, marked, host, report["rows"])
        if host in complete:
            for day in sorted(marked):
                require((host, day) in counts.lossy, f"{host} had no fault on {date_of(day)}, but usage has {gaps}")
    if len(complete) == len(HOSTS):
        counts.unchecked = days.stop


def delays_records(fault):
    return fault.stops_link() or fault.kind == "disk"


def compare_figures(counts, days, marked, host, rows):
    floor = sums(counts.sure, set(days) - marked)
    ceiling = sums(counts.sure + counts.possible, days)
    for tenant in TENANTS:
        own = [row for row in rows if (row["broker"], row["tenant"]) == (broker_of(host), tenant)]
        for figure in FIGURES:
            shown = sum(row[figure] for row in own)
            least, most = floor[host, tenant, figure], ceiling[host, tenant, figure]
            what = f"{figure} of {tenant} at {host} from {date_of(days[0])} to {date_of(days[-1])} is {shown}"
            # The test cannot see how often a reading is redelivered to the forward.
            is_of_forward = (host, tenant) == (HUB, TENANT) and figure.startswith("delivered")
            require(shown <= most or is_of_forward, f"{what}, but the books have at most {most}")
            require(shown >= least, f"{what} without a mark, but the books have {least}")
