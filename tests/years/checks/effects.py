"""If a command has exited with 0, its effect holds at each broker in reach."""

from support.verdicts import Violation, require

from years.checks.messages import missing
from years.devices import dial
from years.machines import HUB
from years.world import CONTEXT_OF


async def check(world):
    if not world.books.runs(HUB):
        return
    await revoked_keys_are_refused(world)
    await removals_have_stranded_nothing(world)
    await files_are_in_force(world)


async def is_admitted(key, host):
    try:
        connection = await dial(key, host)
    except (OSError, Violation):
        return False
    connection.abort()
    return True


async def revoked_keys_are_refused(world):
    """A thief tries each key that has not ended: at its site, and at the hub."""
    books = world.books
    for key in books.revoked:
        if key.ends < world.clock.now():
            continue
        for host in filter(books.is_in_reach, (key.site, HUB)):
            if (key, host) in books.seen_effects:
                continue
            if await is_admitted(key, host):
                world.script.questions.append(f"mqtt pub {key.folder} {host} -d -t readings/{key.site}/{key.name} -m 0")
                raise Violation(f"{host} admits {key} after '{key.revoked_by}'")
            books.seen_effects.add((key, host))


async def removals_have_stranded_nothing(world):
    mail = world.books.mail
    stranded = await missing(world, mail.owed.intersection(mail.drained_by))
    if stranded:
        raise Violation(f"'{mail.drained_by[stranded[0]]}' has left {len(stranded)} readings, such as {stranded[0]}")


async def files_are_in_force(world):
    books = world.books
    for tenant, path in books.applied.items():
        sites = tuple(site for site in books.sound_sites() if tenant in books.tenants_with_store_at(site))
        if (tenant, path, sites) in books.seen_effects:
            continue
        context = f"--context {CONTEXT_OF[tenant]}"
        (await world.ask(f"on hq tenant diff {path} {context}")).succeeded()
        info = (await world.ask(f"on hq stream info readings --json {context}")).succeeded().json()
        states = {site["site"]: site["state"] for site in info.get("sites", [])}
        for site in sites:
            require(states.get(site) == "current", f"{site} lacks the stream of {tenant}: {states}")
        books.seen_effects.add((tenant, path, sites))
