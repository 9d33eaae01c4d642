"""'glocal usage' equals the books on each day without a loss, and such a day has no mark. No figure is ever higher than the books,
and none is lower without a mark.

A jump leaves one day with traffic, so one call for the days since the last one compares that day.
"""

import collections

from support.verdicts import require, same

from years.books import TENANTS
from years.clock import date_of
from years.machines import HOSTS, HUB, broker_of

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
    if not books.runs(HUB):
        return
    if books.table.exists:
        counts.add_forwarded(await deliveries_to_forward(world), world.clock.today(HUB))
    days = range(counts.unchecked, world.clock.today())
    if not days:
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


async def deliveries_to_forward(world):
    info = (await world.ask("on hq stream info readings --json --context admin")).succeeded().json()
    return sum(one["delivered"]["consumer_seq"] for one in info["consumers"] if one["name"] == "forward-sql")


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
            require(shown <= most, f"{what}, but the books have at most {most}")
            require(shown >= least, f"{what} without a mark, but the books have {least}")
