"""The passing of days, and the work that years bring: docs/reference/renewal.md and docs/operate/keys.md."""

from years.actions import action, clients, orders
from years.actions.sites import ROOT_KEY, note_authorities
from years.books import AFTERMATH
from years.clock import DAY, MINUTE, day_of
from years.machines import HUB

# A broker writes no records of usage for the days of a longer pause, because it suspects its clock.
RECORDED_PAUSE_DAYS_MAX = 62


def whole_fabric(books):
    return [] if books.faults else [HUB]


def longest_jump(books):
    """Returns the days that may pass before the operator must act. The fabric's own renewals happen after each jump."""
    deadlines = [fault.until for fault in books.faults] + [books.notice_of(books.authorities_end)]
    if not books.faults_at(HUB):
        deadlines += [books.neglected.get((key.tenant, key.site), key.ends - 2 * DAY) for key in books.keys]
    return max(1, min(books.away_days, day_of(min(deadlines)) + 1 - books.clock.today()))


@action(24, lambda books: [longest_jump(books)])
async def jump(world, days):
    days = days if world.chance.random() < 0.85 else world.chance.randint(1, days)
    if days > RECORDED_PAUSE_DAYS_MAX:
        for host in world.books.hosts():
            today = world.clock.today(host)
            world.books.counts.lose(host, today + 1, today + days - 1)
    await world.jump(days)


@action(3, lambda books: [HUB] if any(books.recent_causes_at(host) - {"pause"} for host in books.hosts()) else [])
async def wait_for_warnings(world, _):
    await world.leap(AFTERMATH + MINUTE)


@action(0, whole_fabric)
async def allow_long_cuts(world, _):
    days = world.chance.choice([120, 180, 240])
    await world.do(f"on hq fabric away {days} --wait && on hq renew --force")
    if world.books.table.exists:
        await world.do("on sql renew --force")
    world.books.away_days = days
    world.books.backups.clear()


@action(0, whole_fabric)
async def renew_authorities(world, _):
    await world.do(f"on hq fabric renew-ca {ROOT_KEY}")
    note_authorities(world)
    world.books.backups.pop(HUB, None)


@action(0.1, lambda books: [] if books.has_bob else whole_fabric(books))
async def rekey(world, _):
    books = world.books
    await world.do(f"on hq fabric rekey --root {ROOT_KEY} --new-root-key safe/next.key --yes --wait")
    await world.do("on hq renew")
    if books.table.exists:
        await world.do("on sql renew")
    for key in [key for key in books.keys if key.is_asleep]:
        await orders.wake(world, key)
    await clients.renew_devices(world, books.groups())
    await world.eventually(lambda: world.do("on hq fabric rekey --finish --yes"))
    await world.do("mv safe/next.key safe/root.key")
    note_authorities(world)
    books.seen_effects.clear()
    books.backups.clear()
