"""Sites open, close, and lose or get their stores: docs/start/factory.md, docs/operate/routine.md and docs/operate/fabric.md."""

import pathlib

from years.actions import action, clients, some_flag
from years.actions.files import set_in_plan
from years.books import TENANTS_AT
from years.devices import validity_of
from years.machines import BEHIND_RELAY, HUB, RELAY, address_of, directory_of
from years.table import SQL
from years.world import CONTEXT_OF

FIRST_DATE = "2030-01-15"
PORTS = "--mqtt-port 8883 --http-port 8443"
ROOT_KEY = "--root-key safe/root.key"


async def found_fabric(world):
    """Follows the tutorial."""
    books = world.books
    world.script.add(f"clock start {FIRST_DATE}")
    await world.clock.start(FIRST_DATE)
    books.counts.unchecked = world.clock.today()
    await world.do(f"on hq init --host {address_of(HUB)} --tenant acme --tenant beta {PORTS} --detach")
    await world.do(f"mkdir safe && mv {directory_of(HUB)}/fabric/root/root.key safe")
    await world.do(set_in_plan("acme", "administrators", ["hq/admin", "hq/bob"]))
    await world.do(set_in_plan("beta", "administrators", ["hq/admin"]))
    await world.do("on hq fabric apply --yes")
    await world.do("on hq token create --agent beta/hq/admin | on hq join - --name beta")
    await world.do("on hq tenant example >example.toml")
    for tenant, context in CONTEXT_OF.items():
        await world.do(f"on hq tenant apply example.toml --context {context}")
        books.applied[tenant] = "example.toml"
    flags = f"--host {address_of(RELAY)} --tenants {','.join(TENANTS_AT[BEHIND_RELAY])} {ROOT_KEY}"
    await world.do(f"on hq token create --broker {RELAY}/b1 {flags} | on {RELAY} join - --detach")
    note_authorities(world)
    for site in TENANTS_AT:
        await open_site(world, site)


def note_authorities(world):
    """Reads the ends of the root and of the first CA from the controller's files."""
    fabric = pathlib.Path(directory_of(HUB), "fabric")
    world.books.root_ends = validity_of(fabric / "root/root.pem")[1]
    world.books.authorities_end = min(validity_of(fabric / f"regions/{host}/ca.pem")[1] for host in world.books.hosts())


def outdate_backups(world, site):
    """The manual has further steps for a backup from before such a change. This operator makes a new one."""
    world.books.backups.pop(HUB, None)
    world.books.backups.pop(site, None)
    world.books.seen_effects.clear()


@action(6, lambda books: [] if books.faults_at(HUB, RELAY) else [site for site in TENANTS_AT if site not in books.open_sites])
async def open_site(world, site):
    has_run = pathlib.Path(site, "earlier.log").exists()
    flags = f"--host {address_of(site)} --tenants {','.join(TENANTS_AT[site])} --site {PORTS} {ROOT_KEY}"
    if site == BEHIND_RELAY:
        flags += f" --via {RELAY}/b1"
    await world.do(f"on hq token create --broker {site}/b1 {flags} | on {site} join - --detach")
    if has_run:
        await world.do(f"on {site} stream confirm")
    world.books.open_sites.add(site)
    world.books.counts.counts_in.pop(site, None)
    outdate_backups(world, site)
    for tenant in TENANTS_AT[site]:
        await clients.enrol(world, tenant, site, new=[clients.new_key(tenant, site)])


def removable_sites(books):
    """A removal in a cut must fail, and change nothing."""
    # The quarantine of a removed site cannot be released.
    if books.has("rule", SQL):
        return []
    if books.faults_at(HUB, RELAY) or len(books.open_sites) < len(TENANTS_AT) or books.storeless:
        return []
    return [site for site in TENANTS_AT if all(fault.kind == "cut" for fault in books.faults_at(site))]


async def remove(world, site, tenants, what):
    """Runs a removal under heavy traffic. Returns its line if it has succeeded."""
    wait = "" if world.books.faults else some_flag(world, "--wait")
    async with world.devices.hurrying(site):
        await world.publish()
        result = await world.attempt(f"on hq fabric remove {what} --yes{wait}")
        if result.code != 0 and "for MQTT clients that are not connected" in result.errors:
            # Orders for absent devices end with their sessions. The readings are drained all the same.
            result = await world.attempt(f"on hq fabric remove {what} --yes --force{wait}")
    if result.code != 0 and world.books.faults_at(site):
        return None
    result.succeeded()
    await world.quiet_devices()
    mail = world.books.mail
    mail.drained_by |= {one: result.line for one in mail.owed if one.site == site and one.tenant in tenants}
    outdate_backups(world, site)
    return result.line


@action(1, removable_sites)
async def close_site(world, site):
    books = world.books
    if not (line := await remove(world, site, TENANTS_AT[site], f"region {site}")):
        return
    await clients.retire(world, [key for key in books.keys if key.site == site], line)
    await world.do(f"on {site} stop && lose_disk {site} && rm -r devices/*/{site}")
    books.open_sites.remove(site)
    books.neglected = {group: until for group, until in books.neglected.items() if group[1] != site}


@action(1, lambda books: [(tenant, site) for site in removable_sites(books) for tenant in TENANTS_AT[site]])
async def remove_store(world, group):
    tenant, site = group
    if await remove(world, site, [tenant], f"site {tenant} {site}"):
        world.books.storeless.add(group)


@action(5, lambda books: [group for group in sorted(books.storeless) if group[1] in books.sound_sites()])
async def add_store(world, group):
    tenant, site = group
    await world.do(f"on hq fabric add site {tenant} {site}/b1 --as {site}")
    world.books.storeless.remove(group)
    outdate_backups(world, site)
