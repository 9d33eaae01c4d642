"""Faults, and their repair. A host has one fault at a time, and the fabric two."""

from support.verdicts import same

from years.actions import action, begin, forward, rules
from years.actions.files import set_in_plan
from years.books import TENANTS, TENANTS_AT
from years.clock import DAY, MINUTE, date_of
from years.machines import HUB, RELAY
from years.world import CONTEXT_OF

FAULTS_MAX = 2
# An absence may outlast bundle and certificates, because a certificate is renewed until 90 days after its end.
ABSENCE_DAYS_MAX = 50
ARCHIVE_BYTES = 300_000


def sites(books):
    return books.sound_sites() if len(books.faults) < FAULTS_MAX else []


def sites_and_relay(books):
    return sites(books) + ([] if books.faults else [RELAY])


def hosts(books):
    return sites(books) + ([] if books.faults else [HUB])


def stores(books):
    groups = [(tenant, host) for host in hosts(books) for tenant in TENANTS_AT.get(host, TENANTS)]
    return [group for group in groups if group not in books.storeless]


@action(4, sites_and_relay)
async def cut(world, site):
    await world.do(f"cut_off {site}")
    begin(world, "cut", site, ABSENCE_DAYS_MAX)


@action(1, lambda books: [] if books.faults or books.storeless or books.neglected else sites_and_relay(books))
async def cut_briefly(world, host):
    """An outage within the grace period is no alarm."""
    await world.do(f"cut_off {host}")
    for _ in range(3):
        await world.pass_time(10)
        (await world.ask("on hq status --check")).succeeded()
    await world.do(f"reconnect {host}")
    world.books.end("cut", host)


@action(2.5, lambda books: sites_and_relay(books) + ([HUB] if sites(books) else []))
async def kill(world, host):
    world.devices.start_readings()
    await world.do(f"kill_broker {host}")
    world.books.lose_counts(host)
    begin(world, "off", host, ABSENCE_DAYS_MAX, steps_max=2)


@action(2, hosts)
async def fill_disk(world, host):
    await world.do(f"fill_disk {host}")
    begin(world, "disk", host, world.books.away_days - 1)


async def set_quota(world, tenant, host, size):
    if host == HUB:
        await world.do(set_in_plan(tenant, "stream_bytes", size) + " && on hq fabric apply --yes")
    else:
        await world.do(f"on hq fabric add site {tenant} {host}/b1 --as {host} --stream-bytes '{size}' --yes")
    # A full site deletes the readings that a restored hub would collect again.
    world.books.backups.pop(HUB, None)
    world.books.backups.pop(host, None)


def at_store(tenant, host):
    return f"--context {CONTEXT_OF[tenant]}" + ("" if host == HUB else f" --site {host}")


@action(2, stores)
async def fill_quota(world, store):
    """A second stream has more than the whole quota."""
    tenant, host = store
    await world.do(f"truncate -s {ARCHIVE_BYTES} archive")
    if host == HUB:
        await world.do(f"on hq stream create archive {at_store(*store)}")
        await world.do(f"on hq stream put archive.old --file archive {at_store(*store)}")
    else:
        # A confined site serves no administrator of the hub, and only a bucket takes a message that enters elsewhere.
        await world.do(f"on hq kv create archive {at_store(*store)}")
        await world.do(f"on hq kv put archive old --file archive {at_store(*store)}")
    world.books.count_publish(HUB, tenant, bytes(ARCHIVE_BYTES), is_sure=True)
    await set_quota(world, tenant, host, "256 KiB")
    begin(world, "quota", host, ABSENCE_DAYS_MAX, tenant=tenant)


async def set_clock(world, site, error_seconds):
    await world.quiet_devices()
    world.script.add(f"clock set {site} {error_seconds}")
    before = world.clock.today(site)
    world.clock.set_error(site, error_seconds)
    # Days that a broker sees twice or never can have a mark.
    days = sorted([before, world.clock.today(site)])
    if days[0] != days[1]:
        world.books.counts.lose(site, *days)


@action(1.5, sites)
async def set_clock_minutes_off(world, site):
    """Nobody notices this for months."""
    error_seconds = world.chance.choice([-10, -10, 10]) * MINUTE
    await set_clock(world, site, error_seconds)
    begin(world, "clock", site, 150, steps_max=10, error_seconds=error_seconds)


@action(1, sites)
async def set_clock_days_off(world, site):
    error_seconds = world.chance.choice([-3, 3]) * DAY
    await set_clock(world, site, error_seconds)
    begin(world, "clock", site, ABSENCE_DAYS_MAX, error_seconds=error_seconds)


@action(0, lambda books: [] if books.faults or books.storeless else books.groups())
async def delete_after_wrong_clock(world, store):
    """A clock is ahead for some seconds, and data is deleted on that day. The tenant must have little other data."""
    tenant, site = store
    await world.do(f"truncate -s {ARCHIVE_BYTES} archive && on hq kv create archive {at_store(*store)}")
    await world.do(f"on hq kv put archive old --file archive {at_store(*store)}")
    world.books.count_publish(HUB, tenant, bytes(ARCHIVE_BYTES), is_sure=True)
    for error_seconds in (18 * DAY, 0):
        await set_clock(world, site, error_seconds)
        await world.pass_time(10)
    await world.settle()
    await world.do(f"on hq kv delete --bucket archive --yes {at_store(*store)} && on {site} stop")
    first_day = world.clock.today()
    await world.jump(3)
    await world.do(f"on {site} start")
    world.books.end("off", site)

    async def only_that_day_is_billed():
        days = f"--from {date_of(first_day)} --to {date_of(first_day + 20)}"
        rows = (await world.ask(f"on hq usage {days} --by day --json")).json()["rows"]
        billed = [row["day"] for row in rows if row["tenant"] == tenant and row["stored_byte_days"] >= ARCHIVE_BYTES]
        same(billed, [date_of(first_day)], "the days with the deleted data")

    await world.eventually(only_that_day_is_billed)


@action(0, lambda books: books.faults)
async def repair(world, fault):
    host = fault.host
    if fault.kind == "cut":
        await world.do(f"reconnect {host}")
    elif fault.kind == "off":
        await world.do(f"on {host} start")
        # The mark of a kill is also on the day of the next start, and on those between.
        killed = max(day for where, day in world.books.counts.lossy if where == host and day <= world.clock.today())
        world.books.counts.lose(host, killed, world.clock.today())
        world.books.counts.counts_in.pop(host)
    elif fault.kind == "disk":
        await world.do(f"free_disk {host}")
    elif fault.kind == "quota":
        deletion = "stream delete" if host == HUB else "kv delete --bucket"
        await world.do(f"on hq {deletion} archive --yes {at_store(fault.tenant, host)}")
        await set_quota(world, fault.tenant, host, "1 GiB")
    elif fault.kind == "database":
        await world.do_in_real_time(forward.OUTAGES[fault.variant].repair)
    elif fault.kind == "rows":
        await forward.accept_bad_rows(world, fault.variant)
    elif fault.kind == "rule":
        await rules.release(world)
    else:
        await set_clock(world, host, 0)
    world.books.faults.remove(fault)
    world.books.end(fault.kind, host)
