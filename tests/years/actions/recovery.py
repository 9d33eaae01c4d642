"""Restarts, backups, restores and new machines: docs/operate/recovery.md."""

import math

from years.actions import action, forward, rules, some_flag
from years.books import Backup
from years.clock import DAY, day_of
from years.machines import HUB, RELAY
from years.table import SQL

# A certificate is renewed until 90 days after its end, and it has at least 27 days left at a backup.
BACKUP_DAYS_MAX = 100


def sound_hosts(books):
    return [] if books.faults_at(HUB) else [HUB, *books.sound_sites()]


def hosts_of_a_whole_fabric(books):
    """A machine is lost only when the controller has the usage of its earlier days."""
    return [] if books.faults or books.storeless or books.counts.unchecked < books.clock.today() else books.hosts()


def restorable_hosts(books):
    oldest = books.clock.now() - BACKUP_DAYS_MAX * DAY
    made = {host: backup.made for host, backup in books.backups.items()}
    return [host for host in hosts_of_a_whole_fabric(books) if made.get(host, -math.inf) > oldest]


@action(1, lambda books: sound_hosts(books) + ([] if books.faults else [RELAY]))
async def restart(world, host):
    await world.do(f"on {host} stop && on {host} start")
    world.books.end("off", host)


@action(4, lambda books: sound_hosts(books) + sound_hosts(books)[:1] * 2)
async def back_up(world, host):
    backup = Backup(world.clock.now(), dict(world.books.mail.next_sequence))
    await world.do(f"on {host} backup backups/{host} --key-file backup.key --keep 2")
    world.books.backups[host] = backup
    world.books.last_backup[host] = backup.made


async def lose(world, host):
    world.devices.start_readings()
    await world.do(f"lose_disk {host}")
    await world.quiet_devices()
    world.books.lose_counts(host)
    world.books.end("off", host)
    if host != HUB:
        world.books.mail.give_up(host)
        # The site no longer has the readings that a restored hub would collect again.
        world.books.backups.pop(HUB, None)


@action(5, restorable_hosts)
async def restore(world, host):
    books = world.books
    await lose(world, host)
    await world.do(f"on {host} restore backups/{host} --key-file backup.key && on {host} start")
    books.end("restore", host)
    if host != HUB:
        return
    backup = books.backups.pop(HUB)
    books.hub_restored = world.clock.now()
    books.counts.lose(HUB, day_of(backup.made), world.clock.today())
    books.counts.unchecked = day_of(backup.made)
    # The forward's consumer has gone back to an unknown number of deliveries.
    books.counts.forwarded = 0
    books.mail.next_sequence = backup.sequences
    books.mail.owed |= backup.collected - books.mail.early
    # The streams of later files are gone.
    books.applied.clear()
    await world.pass_time(10)
    await world.do("on hq fabric recover && on hq fabric apply --yes")
    # The backup may have messages that were set aside, and the sites send again what the rules may forbid by now.
    if ("rule", SQL) in books.ended:
        await world.settle()
        await rules.release(world)
    if ("rows", SQL) in books.ended:
        await world.do(forward.REDRIVE)


@action(1, lambda books: books.sites() if hosts_of_a_whole_fabric(books) else [])
async def replace_computer(world, site):
    await lose(world, site)
    world.books.backups.pop(site, None)
    await world.do(f"on hq revoke --broker {site}/b1{some_flag(world, '--json')}")
    await world.do(f"on hq token create --broker {site}/b1 | on {site} join - --detach")
    await world.do(f"on {site} stream confirm")
    world.books.end("restore", site)
