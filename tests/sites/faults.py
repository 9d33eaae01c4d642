"""Faults under load. Each one strikes a site or the home, and repairs what it has broken. A restore returns its `Allowance`."""

import asyncio
import contextlib
import functools
import json

import programs
from history import QUEUE, Allowance
from support.api import origin
from support.polling import until
from support.verdicts import require


@contextlib.asynccontextmanager
async def cut_off(site):
    site.link.is_cut = True
    await until(f"{site.name} has lost its bridges", site.is_cut_off)
    yield
    site.link.is_cut = False


async def check_queue_keeps(load, site, first):
    """The queue must still have every job from this number on, because none of them can have been copied."""
    _, publisher = load.at(site)
    await publisher.progress(2)
    wanted = {seq for number, seq in publisher.confirmed.items() if number >= first}
    stored = {int(message.headers["Nats-Sequence"]) for message in await publisher.api.read(QUEUE)}
    require(wanted <= stored, f"the queue of {site.name} has deleted {sorted(wanted - stored)}, which the home lacks")


async def clients(fabric, load, site):
    async with programs.running(load, site) as running:
        async with cut_off(site):
            await running.work_in_cut()
        await running.work_after_cut()


async def mistakes(fabric, load, site):
    """A wrong site gets an error. A missing origin and a loop get a state, with the cause."""
    api = load.sites[site]
    answer = json.loads((await api.connection.request("$JS.nowhere.API.STREAM.NAMES", b"", 60)).data)
    require("nowhere" in answer.get("error", {}).get("description", ""), f"a wrong site gets {answer}")

    async def await_state(state):
        async def has_state():
            (source,) = (await load.home.info("circle"))["sources"]
            return source["state"] == state and source["error"]["description"]

        await until(f"the source has the state '{state}'", has_state)

    await load.home.create("circle", sources=[origin("circle", site.domain)])
    await await_state("missing")
    await api.create("circle", mirror=origin("circle", "home"))
    await await_state("loop")
    for store in (load.home, api):
        await store.request("STREAM.DELETE.circle")


async def kill(fabric, load, site, victims):
    brokers = [{"site": site, "home": await fabric.home()}[victim] for victim in victims]
    await asyncio.gather(*(broker.kill() for broker in brokers))
    if victims == ["home"]:
        await load.progress(load.publishers, 2)
    if fabric.is_cell and "home" in victims:
        # The standby has taken over if the home stores again.
        await load.change_keys(1)
    await asyncio.gather(*(broker.start() for broker in brokers))


async def kill_in_cut(fabric, load, site):
    """The site starts and stores without its home."""
    first = load.at(site)[1].sent + 1
    site.link.is_cut = True
    await load.progress(load.at(site), 2)
    await load.change_keys()
    await site.kill()
    await site.start()
    await check_queue_keeps(load, site, first)
    site.link.is_cut = False


async def handover(fabric, load, site):
    await (await fabric.home()).command("stream", "handover")


async def full_site(fabric, load, site):
    publishers = load.at(site)
    refused = len(publishers[0].refused)
    for publisher in publishers:
        publisher.may_be_full = True
    await fabric.set_quota(site, "1 B")
    await until(f"{site.name} refuses", lambda: len(publishers[0].refused) > refused + 1)
    await load.change_keys()
    await fabric.set_quota(site, "1 GiB")
    await load.progress(publishers)
    for publisher in publishers:
        publisher.may_be_full = False


async def full_home(fabric, load, site):
    home = await fabric.home()
    await fabric.set_quota(home, "1 B")
    await load.await_state(load.publishers, "full")
    await check_queue_keeps(load, site, load.at(site)[1].sent + 1)
    await fabric.set_quota(home, "1 GiB")


async def restore_site(fabric, load, site, is_ahead):
    """The home has messages that the restore undoes. Their sequences then name new messages, which the home must get, too."""
    publishers = load.at(site)
    async with load.paused(publishers):
        restore = await site.back_up(by_export=load.chance.random() < 0.5)
        saved = [publisher.sent for publisher in publishers]
    await load.change_keys()
    await load.progress(publishers, 3)
    await load.catch_up(publishers)

    site.link.is_cut = is_ahead
    async with load.paused(publishers):
        await restore(site)
        for publisher, last in zip(publishers, saved, strict=True):
            publisher.excused.update(range(last + 1, publisher.sent + 1))
        reached = {one: one.confirmed[one.newest] for one in publishers}
    if is_ahead:
        await load.progress(publishers)
        await until(
            "the site has stored more than it has lost",
            lambda: all(one.confirmed[one.newest] > seq + 2 for one, seq in reached.items()),
        )
        site.link.is_cut = False
    return Allowance(may_repeat=publishers, must_restart=publishers)


async def restore_home(fabric, load, site):
    """The logs of the sites still have what the restore undoes. Their queues have deleted it, so the sources must count it."""
    lengths = {stream: len(log) for stream, log in load.logs.items()}
    restore = await (await fabric.home()).back_up(by_export=load.chance.random() < 0.5)
    await load.change_keys()
    await load.catch_up(load.publishers)
    await load.check_mirrors()
    await restore(await fabric.home())
    load.rewind(lengths)
    return Allowance(may_repeat=load.publishers, must_miss=[one for one in load.publishers if one.stream == QUEUE])


ALL = {
    "clients": clients,
    "mistakes": mistakes,
    "kill-home": functools.partial(kill, victims=["home"]),
    "kill-both": functools.partial(kill, victims=["site", "home"]),
    "kill-in-cut": kill_in_cut,
    "full-site": full_site,
    "full-home": full_home,
    "restore-site": functools.partial(restore_site, is_ahead=False),
    "restore-ahead": functools.partial(restore_site, is_ahead=True),
    "restore-home": restore_home,
    "handover": handover,
}
