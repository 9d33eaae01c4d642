"""Nothing arrives after "no responders". Each acknowledged reading arrives, unless its site has lost its disk before."""

from support.verdicts import require

from years.books import TENANTS


async def missing(world, readings):
    """Returns those of the readings that the home lacks."""
    for tenant in TENANTS:
        if any(reading.tenant == tenant for reading in readings):
            await world.collect(tenant)
    return sorted(world.books.mail.owed.intersection(readings), key=str)


async def check(world):
    books, mail = world.books, world.books.mail
    world.devices.book_orders()
    late = mail.orders_without_responders & mail.orders_received
    require(not late, f"a device has got {sorted(late)} after 'no responders'")

    due = [one for one in mail.owed if one.site not in books.open_sites or books.can_collect(one.tenant, one.site)]
    lost = await missing(world, due) if books.runs("hq") else []
    require(not lost, f"the home lacks {len(lost)} acknowledged readings, such as {lost[:3]}")
