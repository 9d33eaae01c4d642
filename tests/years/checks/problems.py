"""A device that has dialled and cannot deliver its readings has a problem that names its site. Each problem has a cause in the books,
and ends after its repair. Page and controller agree.
"""

import json

from support.verdicts import require, same

from years.machines import BEHIND_RELAY, HUB, RELAY, broker_of, path_of
from years.table import SQL

LINK = {
    "broker-silent",
    "broker-cut-off",
    "broker-awaited",
    "edge-down",
    "home-cut-off",
    "enrolment",
    "copy-stopped",
    "dropped",
}
LIFETIMES = {"own-certificate", "bundle-ends"}
ROOM = {"copy-stopped", "dropped", "refused", "quota-low", "disk-low", "site-gap"}
WRITES = {"disk-full", "commits-failed", "file-refused", "enrolment", "bundle-refused", "forward-stalled"}
# The reasons for which each cause in the books can give a problem.
REASONS_OF = {
    "cut": LINK | LIFETIMES | {"refused"},
    "off": LINK | LIFETIMES | {"refused"},
    "clock": LINK | LIFETIMES | {"refused", "bundle-refused", "file-refused", "certificates-early", "clock-skew"},
    "disk": ROOM | LIFETIMES | WRITES,
    "quota": ROOM | {"quota-full"},
    "greed": ROOM | {"client-limit", "queue-drops", "session-room", "device-failing"},
    # All machines stand still in a jump, so bridges can end with messages on their way.
    "pause": {"dropped", "refused"},
    "restore": {"copy-missed"},
    "removed store": {"streams-left", "far-topics", "client-limit"},
    "ending key": {"certificates-end"},
    "ended key": {"certificates-ended"},
    "ending authority": {"enrolment"},
    "old backup": {"backup-old"},
    "database": {"forward-stalled"},
    "overflow": {"forward-missed"},
    "rows": {"forward-dead-letters"},
    "rule": {"quarantined"},
}
# These must not fail 'status --check'.
HARMLESS = {"backup-old", "forward-dead-letters", "quarantined"}


async def check(world):
    books = world.books
    if not books.runs(HUB):
        return
    await world.publish([key for key in books.keys if key.trouble])
    result = await world.ask("on hq status --json" + ("" if world.is_release_0_8 else " --check"))
    status = result.json()
    troubles = troubles_by_site(books)
    for site, trouble in troubles.items():
        require(site not in books.sound_sites() or "ended key" in books.causes_at(site), f"without a fault, {trouble}")
        require(is_named(books, status, site), f"{trouble}, but the controller has only {brief(status)}")
    if world.is_release_0_8:
        return

    is_critical = any(problem["level"] == "critical" for problem in status["problems"])
    require(is_critical or not troubles, f"{troubles}, but nothing is critical: {brief(status)}")
    same(result.code, int(is_critical), f"the exit code of 'status --check' with {brief(status)}")
    for problem in status["problems"]:
        has_cause(books, problem)
    await pages_agree(world, status)


def troubles_by_site(books):
    """Returns a reason for each site whose readings do not reach the home."""
    stuck = (reading for reading in books.mail.owed if not books.can_collect(reading.tenant, reading.site))
    troubles = {one.site: f"the readings of {one.site} wait there" for one in stuck if is_certain_obstacle(books, one)}
    return troubles | {key.site: f"{key} cannot publish ({key.trouble})" for key in books.keys if key.trouble}


def is_certain_obstacle(books, reading):
    """A wrong clock or a full disk at a site need not stop the readings that it has acknowledged."""
    is_apart = any(fault.kind in ("cut", "off") for fault in books.faults_at(*path_of(reading.site)))
    return is_apart or books.has("quota", HUB)


def is_named(books, status, site):
    # A home without room concerns all sites.
    if books.faults_at(HUB):
        return any(problem["level"] == "critical" for problem in status.get("problems", [{"level": "critical"}]))
    (row,) = (row for row in status["brokers"] if row["broker"] == broker_of(site))
    return row["state"] in ("silent", "cut-off") or any(problem["critical"] for problem in row["problems"])


def brief(status):
    rows = {
        row["broker"]: [row["state"], *(problem["text"] for problem in row["problems"])] for row in status["brokers"]
    }
    return [problem["text"] for problem in status["problems"]] if "problems" in status else rows


def has_cause(books, problem):
    """The hub sees the faults of all sites, and each site those on its path. Only a warning may outlast its cause."""
    require(problem["level"] == "warning" or problem["reason"] not in HARMLESS, f"a false alarm: {problem}")
    for broker in problem["brokers"] or [broker_of(HUB)]:
        host = broker.partition("/")[0]
        near = {HUB: [*books.hosts(), SQL], RELAY: path_of(BEHIND_RELAY)}.get(host, path_of(host))
        causes = set().union(*map(books.causes_at, near))
        if problem["level"] == "warning":
            causes = causes.union(*map(books.recent_causes_at, near))
        # The controller keeps the last report of a broker that it cannot hear.
        is_outdated = not books.is_in_reach(host) and host in books.hosts()
        is_explained = is_outdated or any(problem["reason"] in REASONS_OF[cause] for cause in causes)
        what = f"{problem['level']} '{problem['reason']}' of {broker}: {problem['text']}"
        require(is_explained, f"the books have only {sorted(causes)} for the {what}")


async def page_of(world, host):
    key = (await world.ask(f"on {host} page --json")).succeeded().json()["url"].partition("#key=")[2]
    secret = json.loads(await world.get(host, "/page/secret", key, "POST"))["secret"]
    return json.loads(await world.get(host, "/page/state", secret))["attention"]["problems"]


def reasons(problems):
    return sorted(
        {(one["reason"], one["tenant"] or "", one.get("critical", one.get("level") == "critical")) for one in problems}
    )


async def pages_agree(world, status):
    """Looks at the hub's page, and at those of the sites in reach that have or had a cause."""
    books = world.books
    same(reasons(await page_of(world, HUB)), reasons(status["problems"]), "the problems on the hub's page")
    for row in status["brokers"]:
        host = row["broker"].partition("/")[0]
        if books.is_in_reach(host) and (row["problems"] or books.causes_at(host) or books.recent_causes_at(host)):
            same(reasons(await page_of(world, host)), reasons(row["problems"]), f"the problems on the page of {host}")
