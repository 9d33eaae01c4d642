"""Changes of a tenant's file and of the plan. Each has its dry run first."""

import json
import pathlib
import re

from years.actions import action, some_flag
from years.books import Preview
from years.machines import HUB, directory_of
from years.world import CONTEXT_OF

PLAN = f"{directory_of(HUB)}/fabric/plan.toml"
SUBJECTS = ("alarms.>", "audit.>", "events.>", "trace.>")


def table(kind, **keys):
    return f"\n[[{kind}]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items() if value)


def draw_logs(chance):
    """Subjects move between two streams, whose limits change, too."""
    subjects = chance.sample(SUBJECTS, chance.randint(2, len(SUBJECTS)))
    split = chance.randint(1, len(subjects) - 1)
    parts = {"first": subjects[:split], "second": subjects[split:]}
    return "".join(
        table("stream", name=name, subjects=sorted(own), max_bytes="1 MiB", max_age=chance.choice(["30d", "90d"]))
        for name, own in parts.items()
    )


def draw_queue(chance):
    """The jobs of a queue are divided between two consumers."""
    subjects = chance.sample(["jobs.cut", "jobs.drill", "jobs.pack"], 3)
    split = chance.randint(1, 2)
    parts = {"day": subjects[:split], "night": subjects[split:]}
    consumers = (table("consumer", stream="jobs", name=name, subjects=sorted(own)) for name, own in parts.items())
    return table("stream", name="jobs", subjects=["jobs.>"], queue=True, max_bytes="1 MiB") + "".join(consumers)


def draw_mistake(chance):
    queue = table("stream", name="twice", queue=True)
    mistakes = [
        table("stream", name="inbox"),
        table("stream", name="twin", topics=["readings/east/#"]),
        table("stream", name="far", sources=["readings@nowhere"]),
        table("consumer", stream="missing", name="worker"),
        queue + "".join(table("consumer", stream="twice", name=name, subjects=["twice.>"]) for name in ("a", "b")),
    ]
    return chance.choice(mistakes)


def draw_file(chance):
    text = pathlib.Path("example.toml").read_text()
    if chance.random() < 0.3:
        text = text.replace('topics = ["readings/#"]', 'topics = ["readings/#", "levels/#"]')
    if chance.random() < 0.5:
        text += table("rule", effect="allow", access="write", topic="levels/{region}/{agent}")
    text += draw_logs(chance)
    if chance.random() < 0.5:
        text += draw_queue(chance)
    if chance.random() < 0.25:
        text += draw_mistake(chance)
    return re.sub(r"(?m)^#.*\n", "", text)


async def preview(world, command, flags, show):
    """Runs a command with and without --dry-run. Returns true if it has succeeded."""
    before = await world.ask(show)
    dry_run = await world.attempt(f"{command} --json --dry-run")
    real = await world.attempt(f"{command} --json{flags}")
    after = await world.ask(show) if dry_run.code != 0 else before
    world.books.previews.append(Preview(dry_run, real, before.out, after.out, bool(world.books.faults)))
    return real.code == 0


async def apply_file(world, tenant, text):
    context = f"--context {CONTEXT_OF[tenant]}"
    path = f"{tenant}-{len(world.books.previews)}.toml"
    world.write(path, text)
    wait = "" if world.books.faults else some_flag(world, "--wait")
    command = f"on hq tenant apply {path} --yes {context}"
    world.books.applied.pop(tenant, None)
    if await preview(world, command, wait, f"on hq tenant show --streams {context}"):
        world.books.applied[tenant] = path


@action(5, lambda books: list(CONTEXT_OF) if books.runs(HUB) else [])
async def change_file(world, tenant):
    await apply_file(world, tenant, draw_file(world.chance))


def set_in_plan(tenant, key, value):
    """Returns a command that gives a tenant's key a value."""
    below = f'/^id = "{tenant}"/'
    return f"sed -i '{below},/^$/{{/^{key} =/d}}; {below}a {key} = {json.dumps(value)}' {PLAN}"


@action(1, lambda books: [] if books.faults_at(HUB) else list(CONTEXT_OF))
async def change_plan(world, tenant):
    await world.do(set_in_plan(tenant, "weight", world.chance.randint(1, 9)))
    await preview(world, "on hq fabric apply --yes", "", "true")
    world.books.backups.pop(HUB, None)
