"""One greedy device and some abandoned sessions meet the example's limits, which are scaled down for that."""

import itertools
import pathlib
import re
import tomllib

from support.verdicts import require, same

from years.actions import action, clients, faults, files
from years.books import Key
from years.checks import messages, table
from years.clock import DAY
from years.devices import dial
from years.greedy import Greedy
from years.machines import HUB
from years.world import CONTEXT_OF

# A quota of 1 GiB becomes one of 4 MiB.
SCALE = 256
HOME_BYTES = 2**30 // SCALE
SITE_BYTES = HOME_BYTES // 4
ABANDONED = [f"dashboard-{number}" for number in range(4)]
FLOOD_BYTES = 16_000
# The home is read after each round, before its limit deletes the readings.
ROUND_MESSAGES = 30


def working_groups(books):
    if books.faults or books.neglected:
        return []
    has_neighbour = [group for group in books.groups() if any(not key.is_asleep for key in books.keys_of(*group))]
    return [group for group in has_neighbour if group not in books.storeless]


def scaled_example():
    text = pathlib.Path("example.toml").read_text()
    return re.sub(r'"(\d+) MiB"', lambda size: f'"{int(size[1]) * 1024 // SCALE} KiB"', text)


async def office_key(world, tenant):
    """Returns the administrator's identity, in the form of a device."""
    context = tomllib.loads(pathlib.Path(HUB, f"contexts/contexts/{CONTEXT_OF[tenant]}.toml").read_text())
    copies = (f"cp {context[key]} office/{name}" for key, name in [("root", "root.pem"), ("cert", "agent.pem"), ("key", "agent.key")])
    await world.do("mkdir -p office && " + " && ".join(copies))
    return Key(tenant, HUB, "admin", "office")


async def abandon_sessions(office):
    for name in ABANDONED:
        connection = await dial(office, HUB, name, clean=False, properties={"session_expiry": DAY})
        # With these options, a subscription gets no retained values.
        same(await connection.subscribe("readings/#", 0x21), 1, "the granted QoS")
        await connection.leave()


async def end_sessions(office):
    for name in ABANDONED:
        await (await dial(office, HUB, name)).leave()


async def neighbours_store(world, greedy, times, when):
    neighbours = [key for key in world.books.keys_of(greedy.key.tenant, greedy.key.site) if key is not greedy.key]
    for _ in range(times):
        await world.publish(neighbours)
        for key in neighbours:
            require(not key.trouble, f"{when}, {key} cannot publish: {key.trouble}")


async def all_have_arrived(world):
    await world.eventually(lambda: messages.check(world))
    await world.eventually(lambda: table.check(world))


async def flood_with_link(world, greedy):
    """Sends more than the home's quota. Each round must reach the home, and only a warning may tell of it."""
    sent = 0
    while sent * FLOOD_BYTES < 1.1 * HOME_BYTES:
        count = await greedy.flood(FLOOD_BYTES, ROUND_MESSAGES)
        require(count, "the site refuses the device although the home has all its readings")
        sent += count
        await neighbours_store(world, greedy, 1, "in a flood")
        await all_have_arrived(world)
    await world.pass_time(10)
    (await world.ask("on hq status --check")).succeeded()


async def fill_site(greedy):
    for padding in (FLOOD_BYTES, 1000, 0):
        require(await greedy.flood(padding, 100) < 100, "the site has no limit")


async def flood_in_cut(world, greedy):
    site, books = greedy.key.site, world.books
    await world.do(f"cut_off {site}")
    await greedy.flood(0, 5)
    await greedy.try_everything()
    await fill_site(greedy)
    await neighbours_store(world, greedy, 3, "in a cut")

    await world.do(f"kill_broker {site} && on {site} start")
    books.lose_counts(site)
    books.counts.counts_in.pop(site)
    greedy.hang_up()
    for key in books.keys:
        if key.site == site:
            world.devices.switch_off(key)
    await fill_site(greedy)
    await neighbours_store(world, greedy, 3, "after a restart in a cut")
    await world.do(f"reconnect {site}")
    books.end("cut", site)
    await all_have_arrived(world)


async def set_quotas(world, tenant, site, home_size, site_size):
    await faults.set_quota(world, tenant, HUB, home_size)
    await faults.set_quota(world, tenant, site, site_size)
    await world.settle()


@action(1, working_groups)
async def flood(world, group):
    tenant, site = group
    key = clients.new_key(tenant, site)
    await clients.enrol(world, tenant, site, new=[key])
    await files.apply_file(world, tenant, scaled_example())
    await set_quotas(world, tenant, site, f"{HOME_BYTES // 1024} KiB", f"{SITE_BYTES // 1024} KiB")
    office = await office_key(world, tenant)
    world.script.add(f"# The administrator leaves {len(ABANDONED)} stored sessions for readings/# at the hub.")
    await world.result_of(abandon_sessions(office), "a subscription")
    await world.pass_time(10)

    greedy = Greedy(world, key)
    await greedy.try_everything()
    await flood_with_link(world, greedy)
    await flood_in_cut(world, greedy)

    greedy.hang_up()
    await world.result_of(end_sessions(office), "the end of a session")
    await clients.revoke(world, f"--agent {key}", [key])
    await set_quotas(world, tenant, site, "1 GiB", "1 GiB")
    await files.apply_file(world, tenant, pathlib.Path("example.toml").read_text())
    # Other actions expect a home that is nearly empty.
    await all_have_arrived(world)
    for stream, store in itertools.product(("readings", "MQTT_retained"), ("home", site)):
        await world.do(f"on hq stream purge {stream} --site {store} --yes --context {CONTEXT_OF[tenant]}")
    for host in (HUB, site):
        world.books.end("greed", host)
