"""Checks of the commands that show and end stored sessions."""

import asyncio
import json

from stored import has_crossed, kill_and_start
from support.packets import Message
from support.polling import until
from support.verdicts import Violation, require, same

# Reason code of MQTT 5.
ADMINISTRATIVE_ACTION = 0x98
PRESS = ("disconnect", "--stored", "held/site/press", "--yes")
PERSISTENT = {"clean": False, "properties": {"session_expiry": 3600}}


async def fails(text, command):
    try:
        printed = await command
    except Violation as error:
        require(text in str(error), f"'{text}' is not in: {error}")
    else:
        raise Violation(f"the command has worked: {printed}")


async def ended(command):
    answer = json.loads(await command)
    return answer["sessions"], answer["messages"]


async def is_present(broker, client_id, agent="held/press"):
    return (await broker.device(5, client_id, agent, **PERSISTENT)).connack.has_session


async def ending_sessions(fabric):
    """the operator and an administrator end stored sessions for good, and other clients cannot"""
    hub, plant = fabric.brokers
    for broker, client_id, agent in [(hub, "-a b", "press"), (hub, "b", "press"), (hub, "b", "app"), (plant, "far", "press")]:
        device = await broker.device(5, client_id, f"held/{agent}", **PERSISTENT)
        await device.subscribe("orders", 1)
        await device.leave()
    connected = await hub.device(5, "here", "held/press", **PERSISTENT)
    clean = await hub.device(5, "clean", "held/press")
    await clean.subscribe("witness", 1)
    far = await plant.device(5, agent="held/app")
    await until("the hub knows the subscriptions of the site", lambda: has_crossed(far, clean, "witness"))
    for number in range(3):
        same(await clean.publish(Message("orders", b"%d" % number, 1)), 0, "the answer")

    await fails("administrators and superusers", hub.as_agent("held/press", *PRESS, "--all"))
    await fails("only superusers", hub.as_agent("acme/app", *PRESS, "--all"))
    await fails("pass --client-id ID, or --all", hub.command(*PRESS))
    await fails("has no stored session 'far' at site/hub", hub.command(*PRESS, "--client-id", "far"))
    same(await ended(hub.command(*PRESS, "--client-id=-a b", "--json")), (1, 3), "the sessions and messages")
    same(await ended(plant.as_agent("held/admin", *PRESS, "--all", "--at", hub.name, "--json")), (2, 3), "those at the hub")
    same(await connected.closed(), ADMINISTRATIVE_ACTION, "the reason for the connected client")
    await clean.ping()

    await kill_and_start(fabric, hub)
    present = [await is_present(hub, client_id) for client_id in ("-a b", "b", "here")] + [await is_present(hub, "b", "held/app")]
    same(present, [False, False, False, True], "the sessions after a kill")
    await plant.stop()
    await fails("site/plant may still have such sessions", hub.as_agent("held/admin", *PRESS, "--client-id", "far"))
    await plant.start()
    await fabric.settle()
    printed = await hub.as_agent("held/admin", *PRESS, "--client-id", "far")
    require("ended 1 stored session of held/site/press at site/plant" in printed, printed)
    require(not await is_present(plant, "far"), "the session at the site is still there")


async def largest_holder(fabric):
    """sessions, status and the page name the client that fills the queues, and its end frees them"""
    hub = fabric.hub
    greedy = await hub.device(5, "\x1b[2J<b>", "held/press", **PERSISTENT)
    await greedy.subscribe("camera", 1)
    await greedy.leave()
    writer = await hub.device(5, agent="held/app")
    for _ in range(60):
        same(await writer.publish(Message("camera", bytes(5000), 1)), 0, "the answer")

    holders = json.loads(await fabric.plant.as_agent("held/admin", "sessions", "--json"))["holders"]
    same({holder["tenant"] for holder in holders}, {"held"}, "the tenants that an administrator sees")
    first = holders[0]
    require((first["name"], first["node"]) == ("site/press", hub.name) and first["percent"] >= 90 and first["dropped"] > 0, first)
    await fails("administrators and superusers", hub.as_agent("held/press", "sessions"))
    command = "glocal disconnect --stored held/site/press --all"
    printed = await hub.command("sessions", "--tenant", "held", "--sort", "backlog")
    require(command in printed and "\x1b" not in printed, printed)
    require(command in await hub.command("status"), "the status has no next step")
    require(command not in await hub.command("status", "--tenant", "acme"), "the status of another tenant names the client")

    secret = (await ask_page(hub, "POST /page/secret", json.loads(await hub.command("page", "--json"))["url"].split("key=")[1]))["secret"]

    async def page_names_it():
        state = await ask_page(hub, "GET /page/state?table=devices&sort=backlog&rows=1&find=held", secret)
        is_problem = any(command in problem["cause"] for problem in state["attention"]["problems"])
        return is_problem and state["table"]["holders"]["rows"][0]["name"] == "site/press"

    async def is_solved():
        return command not in await hub.command("status")

    await until("the page names the client", page_names_it)
    await hub.command(*PRESS, "--all")
    await until("the status has no problem", is_solved)


async def ask_page(broker, request, secret):
    reader, writer = await asyncio.open_connection(*broker.config["ops_listen"].split(":"))
    writer.write(f"{request} HTTP/1.0\r\nHost: localhost\r\nAuthorization: Bearer {secret}\r\n\r\n".encode())
    _, body = (await reader.read()).split(b"\r\n\r\n", 1)
    writer.close()
    return json.loads(body)


ALL = [ending_sessions, largest_holder]
