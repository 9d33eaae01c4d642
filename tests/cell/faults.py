"""Faults under load. Each one strikes, waits until publishes succeed again, repairs what it has broken, and returns the seconds between."""

import asyncio
import contextlib
import functools
import signal
import time

from nats.js.errors import ServiceUnavailableError
from support.commands import helper
from support.database_proxy import SYNC
from support.polling import PATIENCE_SECONDS
from support.verdicts import require
from workload import patiently


async def kill(mesh, load, active):
    active.signal(signal.SIGKILL)
    seconds = await load.recovery(time.monotonic())
    await active.start()
    return seconds


async def freeze(mesh, load, active, frozen_seconds=0):
    """Freezes the active broker, and asks it about a stream that its successor has changed meanwhile.

    The stream belongs to a tenant without load. Answers for the busy tenant would wait for a commit, which the database refuses.
    """
    connections = [await broker.connect("quiet") for broker in (active, mesh.gateway)]
    near, far = (connection.jetstream() for connection in connections)
    await patiently(lambda: far.add_stream(name="QUIET", subjects=["quiet"]))
    await patiently(lambda: near.stream_info("QUIET"))

    active.signal(signal.SIGSTOP)
    try:
        began = time.monotonic()
        # The broker thaws without news from the database, so only its lease keeps it from answering.
        active.proxy.is_cut = True
        seconds = await load.recovery(began)
        confirmed = (await patiently(lambda: far.publish("quiet"))).seq
        await asyncio.sleep(began + frozen_seconds - time.monotonic())
        question = asyncio.create_task(near.stream_info("QUIET"))
        await asyncio.sleep(0.05)
    finally:
        active.signal(signal.SIGCONT)
    with contextlib.suppress(TimeoutError, ServiceUnavailableError):
        last = (await question).state.last_seq
        require(last >= confirmed, f"stale read at the thawed broker: {last} after {confirmed} was confirmed")
    active.proxy.is_cut = False
    for connection in connections:
        await connection.close()
    return seconds


async def cut(mesh, load, active, passed_bytes, is_stored):
    """Cuts the active broker off during a commit. The rest of the commit arrives after the takeover."""
    await asyncio.wait_for(active.proxy.cut_commit(passed_bytes), PATIENCE_SECONDS)
    seconds = await load.recovery(time.monotonic())
    active.proxy.is_cut = False
    outcome = await asyncio.wait_for(active.proxy.outcome, PATIENCE_SECONDS)
    require(outcome == is_stored, f"the commit that was cut is {'' if outcome else 'not '}stored")
    return seconds


async def handover(mesh, load, active):
    began = time.monotonic()
    await active.command("stream", "handover")
    ended = time.monotonic()
    require(not await active.is_on("cell_active"), f"{active.name} is still active")
    return ended - began + await load.recovery(ended)


async def stop(mesh, load, active):
    began = time.monotonic()
    await active.stop()
    ended = time.monotonic()
    seconds = ended - began + await load.recovery(ended)
    await active.start()
    return seconds


async def restart(mesh, load, active, mode):
    await helper("postgres_restart", mesh.clusters[0], mode)
    return await load.recovery(time.monotonic())


async def promote(mesh, load, active):
    primary, standby = mesh.clusters
    await helper("postgres_add_standby", primary, standby)
    await load.recovery(time.monotonic())
    await helper("postgres_stop", primary, "immediate")
    await helper("postgres_promote", standby)
    mesh.clusters.reverse()
    return await load.recovery(time.monotonic())


OF_BROKERS = {
    "kill": kill,
    "freeze": freeze,
    "cut-middle": functools.partial(cut, passed_bytes=lambda size: size // 2, is_stored=False),
    "cut-sync": functools.partial(cut, passed_bytes=lambda size: size - len(SYNC), is_stored=False),
    "cut-answer": functools.partial(cut, passed_bytes=lambda size: size, is_stored=True),
    "late-commit": functools.partial(cut, passed_bytes=lambda size: 0, is_stored=False),
    "handover": handover,
    "stop": stop,
}
# Their times begin when the database is back.
OF_DATABASES = {
    "restart": functools.partial(restart, mode="fast"),
    "crash": functools.partial(restart, mode="immediate"),
    "promote": promote,
}
# Longer than a bridge may be silent, and than the interval at which terms are repeated.
LONG = {"long-freeze": functools.partial(freeze, frozen_seconds=20)}
