"""The routine work with devices and people: docs/operate/device-certificates.md and docs/operate/routine.md."""

import itertools

from years.actions import action, some_flag
from years.books import Key
from years.clock import DAY, day_of
from years.devices import validity_of
from years.machines import HUB
from years.world import CONTEXT_OF

DEVICES_MAX = 2
NUMBERS = itertools.count(1)


def groups(books):
    return [] if books.faults_at(HUB) else books.groups()


def keys(books):
    return [] if books.faults_at(HUB) else books.keys


def tended_groups(books):
    """Each run of 'enrol' renews the whole list, so it would end a neglect."""
    return [group for group in groups(books) if group not in books.neglected]


async def enrol(world, tenant, site, flags="", new=()):
    """Runs 'glocal enrol' for the devices of a tenant at a site, and copies the changed folders to them."""
    listed = [*world.books.keys_of(tenant, site), *new]
    world.write("list.csv", "name\n" + "".join(f"{key.name}\n" for key in listed))
    await world.do(f"on hq enrol {tenant}/{site} list.csv --out devices/{tenant}/{site}{flags}")
    for key in listed:
        await install(world, key)
    if new:
        world.books.keys += new
        # A restored hub would not know the new names, and some revocations would miss them.
        world.books.backups.pop(HUB, None)


async def install(world, key):
    source = f"devices/{key}"
    validity = validity_of(f"{source}/agent.pem")
    await world.quiet_devices()
    await world.do(f"mkdir -p {key.folder} && cp {source}/{{root.pem,agent.pem,agent.key}} {key.folder}")
    await world.quiet_devices()
    world.devices.switch_off(key)
    note_end_of_key(world, key)
    key.begins, key.ends = validity


def note_end_of_key(world, key):
    if key.ends and world.clock.now(key.site) > key.ends:
        world.books.end("ended key", key.site)


def new_key(tenant, site, name=None, enrolled_by=None):
    name = name or f"press-{next(NUMBERS):03}"
    return Key(tenant, site, name, f"field/{tenant}/{site}/{name}", enrolled_by)


async def retire(world, revoked, command):
    """The devices are gone, and a thief has their files."""
    for key in revoked:
        world.books.keys.remove(key)
    await world.quiet_devices()
    for key in revoked:
        world.devices.switch_off(key)
        note_end_of_key(world, key)
        stolen = f"stolen/{key.name}-{len(world.books.revoked)}"
        await world.do(f"mkdir -p stolen && mv {key.folder} {stolen}")
        key.folder, key.revoked_by = stolen, command
        world.books.revoked.append(key)


async def revoke(world, flags, revoked, is_group=False):
    # With --wait, the command fails while a broker is out of reach.
    wait = "" if world.books.faults else some_flag(world, "--wait")
    result = await world.attempt(f"on hq revoke {flags} --yes{wait}")
    # A restored hub cannot know that it has the whole group. It revokes the names that it knows, and exits with 1.
    doubts_end = world.books.hub_restored + (world.books.certificate_days() + 91) * DAY
    if not (is_group and result.code == 1 and world.clock.now() < doubts_end):
        result.succeeded()
    await retire(world, revoked, result.line)
    if revoked:
        await world.do("rm -r " + " ".join(f"devices/{key}" for key in revoked))


def as_operator_or_administrator(world, tenant):
    return some_flag(world, f"--context {CONTEXT_OF[tenant]}")


@action(2, lambda books: [group for group in tended_groups(books) if len(books.keys_of(*group)) < DEVICES_MAX])
async def add_device(world, group):
    world.books.neglected.pop(group, None)
    flags = some_flag(world, "--form der", "--json") + as_operator_or_administrator(world, group[0])
    await enrol(world, *group, flags, [new_key(*group)])


@action(0, lambda books: [groups(books)])
async def renew_devices(world, due):
    for group in due:
        world.books.neglected.pop(group, None)
        await enrol(world, *group)


@action(1, lambda books: [] if books.neglected else tended_groups(books))
async def forget_renewals(world, group):
    first_end = min(key.ends for key in world.books.keys_of(*group))
    world.books.neglected[group] = (day_of(first_end) + world.chance.randint(2, 20)) * DAY


@action(1.5, lambda books: [key for key in keys(books) if not key.enrolled_by])
async def replace_device(world, key):
    world.books.neglected.pop((key.tenant, key.site), None)
    flags = f" --replace {key.name}"
    await retire(world, [key], f"on hq enrol{flags}")
    await enrol(world, key.tenant, key.site, flags, [new_key(key.tenant, key.site, key.name)])


@action(1.5, keys)
async def revoke_device(world, key):
    await revoke(world, f"--agent {key}{as_operator_or_administrator(world, key.tenant)}", [key])


@action(0.7, groups)
async def revoke_presses(world, group):
    await revoke(world, f"--agent '{'/'.join(group)}/press-*'", world.books.keys_of(*group), is_group=True)


@action(1.5, lambda books: [] if books.has_bob else [group for group in tended_groups(books) if group[0] == "acme"])
async def hire_bob(world, group):
    """A second administrator joins, and enrols a device."""
    await world.do("on hq token create --agent acme/hq/bob | on hq join -")
    await enrol(world, *group, " --context bob", [new_key(*group, enrolled_by="bob")])
    world.books.has_bob = True


@action(1, lambda books: [HUB] if books.has_bob and not books.faults_at(HUB) else [])
async def dismiss_bob(world, _):
    await revoke(world, "--agent acme/hq/bob", [])
    if his := [key for key in world.books.keys if key.enrolled_by == "bob"]:
        await revoke(world, "--enrolled-by acme/hq/bob", his, is_group=True)
    await world.do("on hq context remove bob")
    world.books.has_bob = False
