"""The cases. Bounds on time and loss hold only with --long, because they need a machine that is not overloaded."""

import asyncio
import time

from routes.diamond import Traffic
from routes.options import OPTIONS
from support.commands import run
from support.directory import GLOCAL
from support.polling import until
from support.verdicts import require, same

WATCH_SECONDS = 600 if OPTIONS.long else 25


async def watch_routes(diamond):
    """Fails if a route between a and d leaves the path over b."""
    ends = time.monotonic() + WATCH_SECONDS
    while time.monotonic() < ends:
        same([await diamond.route(), await diamond.route("d", "a")], ["ab", "bd"], "the routes")
        await asyncio.sleep(1)


async def heavy_loss(diamond):
    """A path with 20 % loss is left, and the reports explain why"""
    await diamond.start()
    traffic = await Traffic("ctrl", 20).start(diamond)
    began = time.monotonic()
    diamond.links["ab"].loss = 0.2
    await diamond.await_route("ac")
    seconds = time.monotonic() - began
    require(seconds < 30 or not OPTIONS.long, f"the route has moved after {seconds:.0f} s")

    async def has_loss_penalty():
        return await diamond.brokers["a"].count("edge_cost_part", 'edge="ab"', 'part="loss"')

    await until("the metrics show the penalty", has_loss_penalty)
    problem = await diamond.await_problem("a", "edge-penalised")
    require("tried again at" in problem["cause"], problem)
    require("+ loss " in await diamond.brokers["a"].command("edges"), "glocal edges names no penalty")
    require(await traffic.finish(), "messages are out of order")
    return f"after {seconds:.0f} s"


async def slight_loss(diamond):
    """A path with 1 % loss is kept"""
    await diamond.start()
    await Traffic("live", 20).start(diamond)
    diamond.links["ab"].loss = 0.01
    await watch_routes(diamond)


async def flood(diamond):
    """Floods over thin links without stated rates move no route"""
    for link in diamond.links.values():
        link.bits_per_second = 256_000
    await diamond.start()
    await asyncio.sleep(5)

    async def flood_in_turns():
        while True:
            for class_name, ends in [("live", "da"), ("bulk", "ad"), ("live", "ad"), ("bulk", "da")]:
                traffic = await Traffic(class_name, 12, 4_000).start(diamond, "beta", ends)
                await asyncio.sleep(30)
                traffic.task.cancel()
                await asyncio.sleep(25)

    diamond.callback(asyncio.create_task(flood_in_turns()).cancel)
    await watch_routes(diamond)


async def reordering(diamond):
    """A path that reorders a third of its packets, and loses none, is kept"""
    link = diamond.links["ab"]
    # The times are long, so that the delays of a busy machine do not matter.
    link.round_trip_seconds, link.late_share, link.late_seconds = 0.12, 1 / 3, 0.05
    # Only the penalty for heavy loss moves routes to such a backup.
    diamond.settings["ac"] = ["metric = 1000"]
    await diamond.start()
    await diamond.await_route("ab")
    await diamond.await_route("bd", "d", "a")
    await Traffic("live", 100, 1_000).start(diamond)
    await watch_routes(diamond)
    loss = await diamond.brokers["a"].count("edge_loss_permille", 'edge="ab"')
    require(loss < 50 or not OPTIONS.long, f"the edge reports a loss of {loss} in 1000")
    return f"{loss} in 1000 count as lost"


async def flapping(diamond):
    """Routes stay away from a link that fails every 5 s"""
    await diamond.start()
    traffic = await Traffic("live", 50).start(diamond)

    async def flap():
        while True:
            for is_cut, seconds in [(True, 3), (False, 2)]:
                diamond.links["ab"].is_cut = is_cut
                await asyncio.sleep(seconds)

    diamond.callback(asyncio.create_task(flap()).cancel)
    await diamond.await_problem("a", "edge-penalised")
    await asyncio.sleep(20 if OPTIONS.long else 0)
    first = traffic.sent
    ends = time.monotonic() + WATCH_SECONDS / 2
    while time.monotonic() < ends:
        same(await diamond.route(), "ac", "the route")
        await asyncio.sleep(0.5)
    counted = range(first, traffic.sent - 50)
    lost = len(set(counted) - set(traffic.received)) / len(counted)
    require(lost < 0.03 or not OPTIONS.long, f"{lost:.1%} are lost")
    return f"{lost:.1%} lost"


async def slow_and_metered(diamond):
    """A stated rate moves the route, and both the apply and the status say that its new path is metered"""
    diamond.settings["ac"].append("metered = true")
    await diamond.start()
    await diamond.await_route("ab")
    diamond.settings["ab"].append('rate = "64 kbit/s"')
    printed = await diamond.apply()
    require("between site/a and site/d from ab, bd to ac, cd, which is metered" in printed, printed)
    await diamond.await_route("ac")
    await diamond.await_problem("a", "route-metered")


async def drain(diamond):
    """A relay is drained, stopped, started and returned to service, and no message is lost"""
    await diamond.start()
    flows = [await Traffic(name, 50, 1_000).start(diamond, ends=ends) for name in ("ctrl", "bulk") for ends in ("ad", "da")]
    diamond.settings["b"].append("drain = true")
    await diamond.apply()

    async def may_stop():
        return (await diamond.report("b", "status")).get("drain", {}).get("may_stop")

    if "b" not in dict(OPTIONS.binary):
        await until("b may stop", may_stop)
        await diamond.stop("c")
        problem = await diamond.await_problem("b", "drain-unfinished")
        require("acme" in problem["cause"], problem)
        await diamond.spawn("c")
        await until("b may stop again", may_stop)
    await diamond.await_route("ac")
    await diamond.stop("b")
    await diamond.spawn("b")
    await until("b has its bridges", diamond.brokers["b"].is_ready)
    same(await diamond.route(), "ac", "the route beside a drained broker")
    diamond.settings["b"].clear()
    await diamond.apply()
    await diamond.await_route("ab")
    for flow in flows:
        require(await flow.finish(), "messages are out of order")
    return f"{sum(flow.sent for flow in flows)} messages"


async def blocked_drain(diamond):
    """A drained relay may not stop while the detour leaves a tenant out, and two drained paths get a warning"""
    diamond.settings["b"].append("drain = true")
    await diamond.start()
    detour = diamond.brokers["c"]
    detour.config_file.write_text(detour.config_file.read_text().replace('["*"]', '["acme"]'))
    await detour.command("reload")

    async def is_needed():
        await asyncio.sleep(0.3)
        return (await diamond.report("b", "status"))["drain"] == {"may_stop": False, "in_transit": ["beta"]}

    await until("beta still needs b", is_needed)
    diamond.settings["c"].append("drain = true")
    printed = await diamond.apply()
    require("site/b is drained, but so is every other path" in printed, printed)


async def new_address(diamond):
    """A bridge moves to a new address, and keeps the old one until the new one works"""
    await diamond.start()
    traffic = await Traffic("ctrl", 50).start(diamond, ends="ab")
    old = diamond.addresses["ab"]
    diamond.new_link("ab").is_cut = True
    await diamond.apply()

    async def bridge():
        return next(edge for edge in (await diamond.report("a", "edges"))["edges"] if edge["name"] == "ab")

    async def has_failed():
        return "old address" in (await bridge())["detail"]

    async def has_moved():
        return (await bridge())["remote"] == diamond.addresses["ab"]

    await until("the failure is shown", has_failed)
    same([(await bridge())[key] for key in ("state", "remote", "ups")], ["up", old, 1], "the old bridge")
    diamond.links["ab"].is_cut = False
    await until("the bridge has moved", has_moved)
    require(await traffic.finish(), "messages are out of order")


async def mistyped_tenant(diamond):
    """A mistyped tenant in a broker's file is reported, and so is the tenant that has no path"""
    await diamond.start()
    broker = diamond.brokers["a"]
    broker.config_file.write_text(broker.config_file.read_text().replace('["*"]', '["acme", "betta"]'))
    require("'betta'" in await run(GLOCAL, "check", broker.config_file), "check names no unknown tenant")
    require("'betta'" in await broker.command("reload"), "reload names no unknown tenant")
    for name in "ad":
        problem = await diamond.await_problem(name, "path-missing")
        same([problem["tenant"], problem["level"]], ["beta", "critical"], "the problem")


CASES = {
    case.__name__: case
    for case in (reordering, flood, slight_loss, flapping, drain, heavy_loss, slow_and_metered, new_address, mistyped_tenant, blocked_drain)
}
