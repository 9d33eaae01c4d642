"""A write rule is removed while a device uses it: docs/operate/quarantine.md."""

import asyncio
import pathlib

from support.verdicts import require

from years.actions import action, begin, files
from years.actions.forward import FAULT_DAYS_MAX, working_keys
from years.books import Books, Key, Reading
from years.table import SQL, TENANT
from years.world import World

TOPIC = "readings/extra/{region}/{agent}"


async def set_rule(world: World, is_allowed: bool) -> None:
    text = pathlib.Path("example.toml").read_text()
    if is_allowed:
        text += files.table("rule", effect="allow", access="write", topic=TOPIC)
    path = "with-rule.toml" if is_allowed else "without-rule.toml"
    world.write(path, text)
    await world.do(f"on hq tenant apply {path} --yes --context admin")
    world.books.applied[TENANT] = path


async def send(world: World, key: Key) -> bool:
    """Publishes under the rule. Returns true if the site has acknowledged that."""
    reading = await world.devices.send_special(key, TOPIC.format(region=key.site, agent=key.name))
    if reading:
        world.books.table.expected.add(reading.payload)
        world.books.table.late.add(reading.payload)
    return reading is not None


async def allow(world: World, key: Key) -> None:
    async def is_allowed() -> None:
        require(await world.result_of(send(world, key), "a reading"), f"the new rule does not reach {key}")

    await set_rule(world, is_allowed=True)
    world.script.add(f"# {key} publishes on {TOPIC} until it is refused.")
    await world.eventually(is_allowed)


def writers(books: Books) -> list[Key]:
    return [] if books.has("rule", SQL) else working_keys(books)


@action(2, writers)
async def remove_rule(world: World, key: Key) -> None:
    """The link is up, so only the last few readings can be late."""

    async def send_until_refused() -> None:
        while await send(world, key):
            await asyncio.sleep(0.02)

    await allow(world, key)
    traffic = asyncio.create_task(send_until_refused())
    await set_rule(world, is_allowed=False)
    await world.result_of(traffic, "the traffic under a removed rule")
    begin(world, "rule", SQL, FAULT_DAYS_MAX)


@action(2, writers)
async def remove_rule_in_cut(world: World, key: Key) -> None:
    """The site learns of the change only later, so its backlog has both forbidden and allowed readings."""
    await allow(world, key)
    await world.do(f"cut_off {key.site}")
    await set_rule(world, is_allowed=False)
    for _ in range(3):
        require(await world.result_of(send(world, key), "a reading"), f"{key} cannot publish in a cut")
        await world.publish([key])
    await world.do(f"reconnect {key.site}")
    world.books.end("cut", key.site)
    begin(world, "rule", SQL, FAULT_DAYS_MAX)


async def release(world: World) -> None:
    books = world.books
    await set_rule(world, is_allowed=True)
    await world.do("on hq stream redrive readings --quarantine --context admin")
    for payload in books.table.late:
        books.mail.acknowledge(Reading(TENANT, payload.partition("/")[0], payload))
    books.table.late.clear()
