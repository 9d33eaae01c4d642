"""The forward into PostgreSQL, with faults of the database, bad rows and a real loss: docs/start/sql.md."""

import pathlib
import shlex
from typing import NamedTuple

from support.verdicts import require, same

from years.actions import action, begin, files
from years.books import AFTERMATH, Books, Key
from years.checks import messages, table
from years.clock import MINUTE
from years.machines import HUB
from years.table import SQL, TENANT
from years.world import World

REDRIVE = "on hq stream redrive readings --consumer forward-sql --context admin"
FAULT_DAYS_MAX = 30


class Change(NamedTuple):
    """Two lines of shell."""

    cause: str
    repair: str


def query(statement: str) -> str:
    return f"query {shlex.quote(statement)}"


def of_role(cause: str, repair: str) -> Change:
    return Change(*(query(f"ALTER ROLE glocal {clause}") + " && end_database_sessions" for clause in (cause, repair)))


def trigger(name: str, condition: str, sqlstate: str) -> Change:
    body = f"BEGIN IF {condition} THEN RAISE SQLSTATE '{sqlstate}'; END IF; RETURN NEW; END"
    function = f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ {body} $$"
    use = f"CREATE TRIGGER {name} BEFORE INSERT ON glocal_messages FOR EACH ROW EXECUTE FUNCTION {name}()"
    return Change(query(f"{function}; {use}"), query(f"DROP FUNCTION {name} CASCADE"))


# With each of these, no row is inserted, and none is to blame.
OUTAGES = {
    "crash": Change("crash_database", "start_database"),
    "killed forward": Change(f"kill_broker {SQL}", "start_forward"),
    "password": of_role("PASSWORD 'wrong'", "PASSWORD 'right'"),
    "read-only": of_role("SET default_transaction_read_only = on", "RESET ALL"),
    "permission": Change(
        query("REVOKE INSERT ON glocal_messages FROM glocal"), query("GRANT INSERT ON glocal_messages TO glocal")
    ),
    "sequence": Change(
        query("SELECT setval('glocal_messages_number_seq', 2147483647)"),
        query("ALTER SEQUENCE glocal_messages_number_seq RESTART"),
    ),
    # This is the error of the protection against wraparound.
    "wraparound": trigger("wraparound", "true", "54000"),
}
# Each of these refuses only the readings that end with '/bad'.
REFUSALS = {
    "constraint": Change(
        query("ALTER TABLE glocal_messages ADD CONSTRAINT good CHECK (payload NOT LIKE '%/bad') NOT VALID"),
        query("ALTER TABLE glocal_messages DROP CONSTRAINT good"),
    ),
    "not null": trigger("picky", "NEW.payload LIKE '%/bad'", "23502"),
    "exception": trigger("picky", "NEW.payload LIKE '%/bad'", "P0001"),
}


async def set_up_forward(world: World) -> None:
    await world.do_in_real_time("create_database")
    await world.do(f"on hq token create --agent {TENANT}/hq/reader | on {SQL} join - && start_forward")
    await world.eventually(lambda: world.do(query("ALTER TABLE glocal_messages ADD number serial")))
    world.books.table.exists = True


def working_keys(books: Books) -> list[Key]:
    """Returns the devices whose readings reach the forward through a site's store."""
    sites = [site for site in books.sound_sites() if TENANT in books.tenants_with_store_at(site)]
    keys = [key for site in sites for key in books.keys_of(TENANT, site)]
    return [key for key in keys if books.table.exists and not key.is_asleep and not key.trouble]


def outages(books: Books) -> list[str]:
    if not books.table.exists or books.has("database", SQL):
        return []
    # The repair of bad rows needs a database that runs.
    return [name for name in OUTAGES if name != "crash" or not books.has("rows", SQL)]


@action(4, outages)
async def break_database(world: World, variant: str) -> None:
    await world.do_in_real_time(OUTAGES[variant].cause)
    begin(world, "database", SQL, FAULT_DAYS_MAX, steps_max=3, variant=variant)
    for _ in range(4):
        await world.publish()


@action(3, lambda books: [] if books.has("rows", SQL) or books.has("database", SQL) else working_keys(books))
async def send_bad_rows(world: World, key: Key) -> None:
    """Bad readings come between good ones. All of them must be set aside while the traffic goes on."""
    books = world.books
    variant = world.chance.choice(list(REFUSALS))
    await world.do_in_real_time(REFUSALS[variant].cause)
    begin(world, "rows", SQL, FAULT_DAYS_MAX, variant=variant)
    topic = f"readings/{key.site}/{key.name}"
    for _ in range(world.chance.randint(1, 4)):
        world.devices.start_readings()
        world.script.add(f"mqtt pub {key.folder} {key.site} -t {topic} -m {key.site}/bad")
        reading = await world.result_of(world.devices.send_special(key, topic, "/bad"), "a bad reading")
        require(reading, f"{key} cannot publish")
        books.mail.acknowledge(reading)
        books.table.bad.add(reading.payload)

    async def are_set_aside() -> None:
        await world.publish([key])
        same(await table.dead_letters(world), books.table.bad, "the forward's dead letters")

    await world.eventually(are_set_aside)


async def accept_bad_rows(world: World, variant: str) -> None:
    await world.do_in_real_time(REFUSALS[variant].repair)
    await world.do(REDRIVE)
    world.books.table.bad.clear()


@action(1, lambda books: outages(books) if working_keys(books) and not books.faults else [])
async def overflow(world: World, variant: str) -> None:
    """The stream's limit deletes readings that the table lacks. The books write them off only after the alarm."""
    books = world.books
    await world.quiet_devices()
    await world.eventually(lambda: table.check(world))
    await world.do_in_real_time(OUTAGES[variant].cause)
    for _ in range(3):
        await world.publish()
    await world.eventually(lambda: messages.check(world))
    example = pathlib.Path("example.toml").read_text()
    for limit in (1, 0):
        await files.apply_file(world, TENANT, example.replace("[[stream]]", f"[[stream]]\nmax_messages = {limit}", 1))

    async def is_reported() -> None:
        same((await world.hub_problems()).get("forward-missed"), "critical", "the problem 'forward-missed'")
        same((await world.ask("on hq status --check")).code, 1, "the exit code of 'status --check' after a loss")

    await world.eventually(is_reported)
    books.table.reported_lost |= books.table.expected - books.table.seen
    books.table.last_loss = world.clock.now()
    await world.do_in_real_time(OUTAGES[variant].repair)
    await world.leap(AFTERMATH + MINUTE)
    books.end("database", SQL)
    books.backups.pop(HUB, None)
