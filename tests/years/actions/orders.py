"""Messages from the headquarters."""

import itertools

from support.verdicts import require

from years.actions import action
from years.machines import HUB
from years.world import CONTEXT_OF

NO_RESPONDERS = "no service answers"
NUMBERS = itertools.count(1)


def reachable_or_not(books):
    """Devices beyond a fault come several times, because their orders are the hard ones."""
    if not books.runs(HUB):
        return []
    return books.keys + 8 * [key for key in books.keys if books.faults_at(key.site)]


@action(5, reachable_or_not)
async def order(world, key):
    """Nobody answers an order, so the request always fails. It matters how."""
    payload = f"order-{next(NUMBERS)}"
    result = await world.attempt(
        f"on hq request orders.{key.site}.{key.name} {payload} --class ctrl --timeout 3 --context {CONTEXT_OF[key.tenant]}"
    )
    world.books.count_publish(HUB, key.tenant, payload, is_sure=not world.books.faults)
    if NO_RESPONDERS in result.errors:
        world.books.mail.orders_without_responders.add(payload)


@action(0.3, lambda books: [] if books.faults else list(CONTEXT_OF))
async def ask_nobody(world, tenant):
    """Without this, a new wording would leave the check of orders with nothing to check."""
    result = await world.attempt(f"on hq request nobody 1 --class ctrl --context {CONTEXT_OF[tenant]}")
    world.books.count_publish(HUB, tenant, "1", is_sure=True)
    require(NO_RESPONDERS in result.errors, f"nobody has subscribed, but {result}")


@action(1, lambda books: books.keys)
async def sleep_or_wake(world, key):
    """One device at most is asleep."""
    sleeper = next((other for other in world.books.keys if other.is_asleep), None)
    if sleeper:
        await wake(world, sleeper)
        return
    key.is_asleep = True
    await world.do(f"touch {key.folder}/asleep")
    await world.quiet_devices()
    world.devices.switch_off(key)
    key.trouble = None


async def wake(world, key):
    key.is_asleep = False
    await world.do(f"rm {key.folder}/asleep")


@action(1.5, lambda books: [] if books.faults_at(HUB) else list(CONTEXT_OF))
async def publish(world, tenant):
    payload = str(next(NUMBERS))
    command = world.chance.choice(["kv put config speed", "pub news", "pub '$JS.data.news'"])
    await world.do(f"on hq {command} {payload} --context {CONTEXT_OF[tenant]}")
    world.books.count_publish(HUB, tenant, payload, is_sure=True)
