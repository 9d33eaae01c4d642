"""Each acknowledged reading is in the forward's table once. `exceptions` and `read_table` name all cases in which it need not be."""

import collections
import json
from typing import NamedTuple

from support.verdicts import require

from years.books import Books
from years.machines import HUB
from years.table import SQL, TENANT, label_of
from years.world import World

# A forward is only a warning while its database refuses fewer rows, because they may all be bad ones.
STALLED_ROWS_MIN = 10


class Excuse(NamedTuple):
    name: str
    labels: set[str]
    # The hub's status must have one of these problems, if there are any.
    reasons: tuple[str, ...] = ()
    is_critical: bool = False


async def check(world: World) -> None:
    books, table = world.books, world.books.table
    if not table.exists or not books.runs(HUB):
        return
    if not any(fault.variant == "crash" for fault in books.faults):
        await read_table(world)
    missing = table.expected - table.seen
    used = {}
    for excuse in await exceptions(world, missing):
        if labels := missing & excuse.labels:
            await is_reported(world, excuse)
            used[excuse.name] = labels
            missing = missing - labels
    require(not missing, f"the table lacks {len(missing)} acknowledged readings, such as {sorted(missing)[:3]}")
    for name, labels in used.items():
        table.excused[name] |= labels


async def read_table(world: World) -> None:
    table = world.books.table
    statement = "SELECT site, rtrim(encode(payload, 'escape'), 'x') FROM glocal_messages"
    stores = collections.defaultdict(list)
    for line in (await world.ask(f'query "{statement}"')).succeeded().out.splitlines():
        site, _, label = line.partition("|")
        stores[label].append(site)
    for label, sites in stores.items():
        if sorted(sites) == sorted(["home", label.partition("/")[0]]):
            table.excused["stored twice while its site got the stream"].add(label)
        else:
            require(len(sites) == 1, f"the table has {label} {len(sites)} times, from {sites}")
    table.seen = set(stores)


async def exceptions(world: World, missing: set[str]) -> list[Excuse]:
    books, table = world.books, world.books.table
    quarantined = await set_aside(world, "--quarantine") if missing & table.late else set()
    dead = await dead_letters(world) if books.faults_at(SQL) else set()
    require(quarantined <= table.late, f"the rules allow {quarantined - table.late}, which are in the quarantine")
    require(dead <= table.bad, f"the forward has given up the good rows {dead - table.bad}")
    found = [
        Excuse("on a lost disk", table.on_lost_disk),
        Excuse("deleted with an alarm", table.reported_lost),
        # The check 'problems' demands the alarm for these.
        Excuse("waiting at a site", waiting_at_sites(books)),
        Excuse("in the quarantine", quarantined, ("quarantined",)),
        Excuse("dead letter", dead, ("forward-dead-letters",)),
    ]
    rest = missing.difference(*(excuse.labels for excuse in found))
    if books.has("database", SQL):
        found.append(Excuse("waiting for the database", rest, ("forward-stalled",), len(rest) >= STALLED_ROWS_MIN))
    if books.has("disk", HUB):
        found.append(Excuse("waiting for the hub's disk", rest, ("disk-full", "commits-failed"), is_critical=True))
    return found


def waiting_at_sites(books: Books) -> set[str]:
    owed = (reading for reading in books.mail.owed if reading.tenant == TENANT)
    return {label_of(reading.payload) for reading in owed if not books.can_collect(TENANT, reading.site)}


async def is_reported(world: World, excuse: Excuse) -> None:
    if not excuse.reasons:
        return
    problems = await world.hub_problems()
    levels = {problems[reason] for reason in excuse.reasons if reason in problems}
    is_enough = "critical" in levels if excuse.is_critical else levels
    require(is_enough, f"{len(excuse.labels)} readings are '{excuse.name}', but the hub has only {problems}")


async def dead_letters(world: World) -> set[str]:
    return await set_aside(world, "--consumer forward-sql")


async def set_aside(world: World, place: str) -> set[str]:
    result = await world.ask(f"on hq stream dead readings {place} --json -n 20000 --context admin")
    lines = result.succeeded().out.splitlines()
    world.books.count(HUB, TENANT, False, fetched_messages=len(lines))
    return {label_of(json.loads(line)["payload"]) for line in lines}
