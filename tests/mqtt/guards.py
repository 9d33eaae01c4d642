"""Bad packets, old versions of TLS, other tenants, rules and revocations."""

import asyncio
import contextlib
import ssl
import time

import nats
from neighbours import require_unanswered
from support import packets
from support.commands import run
from support.device import Closed, Device
from support.directory import files_of, tls_of
from support.packets import CONNACK, PINGREQ, PUBLISH, SUBSCRIBE, Message, packet, sized
from support.polling import until
from support.verdicts import require, same

MALFORMED, PROTOCOL_ERROR, NOT_AUTHORIZED, TOPIC_INVALID, ALIAS_INVALID, TOO_LARGE = 0x81, 0x82, 0x87, 0x90, 0x94, 0x95


def bad_packets(level):
    """Returns packets that end a session, by their descriptions, with the reason codes that the standard allows."""
    broken = (MALFORMED, PROTOCOL_ERROR)
    no_properties = packets.encode_properties(level, None)
    cases = {
        "a head that announces 256 MiB": (b"\x30\xff\xff\xff\x7f", [TOO_LARGE]),
        "a payload of 2 MiB": (packets.publish(level, Message("a", bytes(2 << 20))), [TOO_LARGE]),
        "a length of five bytes": (b"\x30\x80\x80\x80\x80\x01", broken),
        "type 0": (packet(0), broken),
        "a packet of a server": (packet(CONNACK, b"\0\0" + no_properties), broken),
        "a second CONNECT": (packets.connect(level, "again"), broken),
        "a ping with flags": (packet(PINGREQ, flags=1), broken),
        "QoS 3": (packet(PUBLISH, sized("a") + b"\0\1" + no_properties, 6), broken),
        "packet id 0": (packets.publish(level, Message("a", qos=1), 0), broken),
        "a topic beyond its packet": (packet(PUBLISH, b"\0\x09a"), broken),
        "a topic that is not UTF-8": (packet(PUBLISH, sized(b"a\xff") + no_properties), [*broken, TOPIC_INVALID]),
        "a topic with a zero byte": (packets.publish(level, Message("a\0")), [*broken, TOPIC_INVALID]),
        "a topic with a wildcard": (packets.publish(level, Message("a/#")), [*broken, TOPIC_INVALID]),
        "a subscription without a filter": (packet(SUBSCRIBE, b"\0\1" + no_properties, 2), broken),
        "a subscription with reserved bits": (packets.subscribe(level, "a", 0xC0), broken),
    }
    if level == 5:
        cases["properties beyond their packet"] = (packet(PUBLISH, sized("a") + b"\x7f\x01"), broken)
        cases["an unknown property"] = (packet(PUBLISH, sized("a") + b"\x02\x7e\x00"), broken)
        cases["topic alias 0"] = (
            packets.publish(5, Message("a", properties={"topic_alias": 0})),
            [*broken, ALIAS_INVALID],
        )
    return cases


async def malformed_packets(fabric):
    """a malformed or oversized packet ends only its connection, with a reason, and is counted"""
    broker = fabric.hub
    bystander = await broker.device(4)
    await bystander.subscribe("bystander", 1)
    before = await broker.count("protocol_errors_total")
    ended = 0
    for level in (4, 5):
        for what, (data, codes) in bad_packets(level).items():
            device = await broker.device(level)
            device.send(data)
            code = await device.closed()
            require(
                code in codes if level == 5 else code is None, f"{what} has the reason code {code} at level {level}"
            )
            ended += 1
    connect = packets.connect(4, "id")
    starts = [packet(PINGREQ), b"GET / HTTP/1.1\r\n\r\n", b"\x10\xff\xff\xff\x7f", connect.replace(b"MQTT", b"MQXX")]
    for data in starts:
        device = await broker.open(4)
        device.send(data)
        await device.closed()
        require(all(answer.codes != (0,) for answer in device.answers), f"the broker accepts {data}")
        ended += 1
    old = await broker.open(4)
    old.send(packet(packets.CONNECT, sized("MQIsdp") + b"\x02\x02\0\0" + sized("id")))
    same((await old.answer(CONNACK)).codes, (1,), "the answer to an unknown version")

    async def are_counted():
        return await broker.count("protocol_errors_total") >= before + ended

    await until("the errors are counted", are_counted)
    await bystander.publish(Message("bystander", b"here", 1))
    same((await bystander.next()).payload, b"here", "the other connection gets")


async def keep_alive(fabric):
    """a silent device loses its connection after one and a half intervals, and its will is published"""
    watcher = await fabric.hub.device(4)
    await watcher.subscribe("silent")
    began = time.monotonic()
    device = await fabric.hub.device(5, keep_alive=1, will=Message("silent", b"gone"))
    same(await device.closed(), 0x8D, "the reason code")
    require(time.monotonic() - began >= 1.5, "the broker has ended the connection early")
    same((await watcher.next()).payload, b"gone", "the will")


async def completes_tls12(port, agent="acme/press", ciphers="DEFAULT"):
    tls = tls_of(agent)
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    tls.set_ciphers(ciphers)
    with contextlib.suppress(ssl.SSLError, ConnectionError):
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
        writer.transport.abort()
        return True
    return False


async def tls_versions(fabric):
    """TLS 1.2 works only on mqtt_port, only with mqtt_tls12, and only with a certificate"""
    hub, plant = fabric.brokers
    require(not await completes_tls12(hub.port), "mqtt_port takes TLS 1.2 by default")
    for key in ("broker_port", "nats_port", "nats_ws_port", "http_port", "single_port"):
        require(not await completes_tls12(plant.config[key]), f"{key} takes TLS 1.2")
    without_aead = "ECDHE-ECDSA-AES128-SHA256:ECDHE-ECDSA-AES256-SHA"
    require(not await completes_tls12(plant.port, ciphers=without_aead), "mqtt_port takes a suite without AEAD")

    tls = tls_of("acme/press")
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    device = await (await Device.open(plant.port, tls, 4)).connect()
    await device.subscribe("old", 1)
    await device.publish(Message("old", bytes(100_000), 1))
    same(len((await device.next()).payload), 100_000, "the size of the message over TLS 1.2")

    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        stranger = ssl.create_default_context(cafile=plant.config_file.with_name("root.pem"))
        stranger.maximum_version = version
        with contextlib.suppress(ssl.SSLError, ConnectionError, Closed):
            await (await Device.open(plant.port, stranger, 4)).connect()
            require(False, f"a client without a certificate gets an answer over {version.name}")


# Topics that would mean something else, if they became names unchanged.
FOREIGN = ["T/acme/live/secret", "T.acme.live.secret", "T/acme/ctrl/secret", "T/*/live/secret", "*", ">", "secret"]
RESERVED = ["$JS/API/STREAM/DELETE/web", "$MQTT/retained/secret", "$KV/b/k", "$SYS/x"]


async def other_tenants(fabric):
    """no topic, client id, will or retained message reaches another tenant or another agent's session"""
    owner = await fabric.hub.device(5, "shared-id", "acme/app", clean=False, properties={"session_expiry": 60})
    await owner.subscribe("secret/#", 1)
    spies = [await broker.device(5, "", "beta/app") for broker in fabric.brokers]
    for spy in spies:
        for topic_filter in ("#", "+/+/+/#", "T/acme/#", "T/+/+/#", "$share/crew/secret"):
            await spy.subscribe(topic_filter)
        for topic in [*RESERVED, "_INBOX"]:
            require(await spy.subscribe(f"{topic}/#") >= 0x80, f"a device may subscribe to {topic}")
    await owner.publish(Message("secret", b"acme", 1, retain=True))
    same((await owner.next()).payload, b"acme", "the owner gets")

    for broker in fabric.brokers:
        colleague = await broker.device(5, "shared-id", "acme/press", clean=False)
        require(not colleague.connack.has_session, "another agent has got the session")
        will = Message("secret/will", b"beta", 1, retain=True)
        stranger = await broker.device(5, "shared-id", "beta/app", clean=False, will=will)
        require(not stranger.connack.has_session, "another tenant has got the session")
        for topic in FOREIGN:
            await stranger.publish(Message(topic, b"beta", 1, retain=True))
        for topic in RESERVED:
            require(await stranger.publish(Message(topic, b"beta", 1)) >= 0x80, f"a device may publish to {topic}")
        await stranger.vanish()
    for spy in spies:
        await spy.until(
            "both wills have come", lambda spy=spy: [one.topic for one in spy.messages].count(will.topic) >= 2
        )
        await spy.subscribe("secret")
        await spy.until("the retained message has come", lambda spy=spy: any(one.retain for one in spy.messages))
        same({message.payload for message in spy.messages}, {b"beta"}, "the other tenant gets")
        require(set(FOREIGN) <= {message.topic for message in spy.messages}, "a topic has changed on its way")
    await owner.subscribe("secret/#", 1)
    same(await owner.next(), Message("secret", b"acme", 1, retain=True), "the owner's next message")
    await owner.publish(Message("secret/last", b"acme", 1))
    same((await owner.next()).topic, "secret/last", "the owner's last message")


async def dollar_topics(fabric):
    """a topic that begins with $ reaches its own filters, live and retained, and none that begins with a wildcard"""
    device = await fabric.hub.device(5, agent="acme/gateway")
    await device.publish(Message("$aws/dollar", b"kept", 1, retain=True))
    await device.publish(Message("plain/dollar", b"kept", 1, retain=True))
    await device.subscribe("+/dollar", 1)
    same((await device.next()).topic, "plain/dollar", "the first retained message")
    await device.publish(Message("$aws/dollar", b"skipped", 1))
    await device.subscribe("$aws/#", 1)
    same(await device.next(), Message("$aws/dollar", b"kept", 1, retain=True), "the next message")
    await device.publish(Message("$aws/dollar", b"live", 1))
    same((await device.next()).payload, b"live", "the last message")


async def rules(fabric):
    """rules hold for topics, wildcards, wills and retained messages, also through the stream of retained messages"""
    # The plan denies the guest both accesses to 'rules.closed'.
    owner = await fabric.hub.device(5, agent="acme/app")
    await owner.subscribe("rules/#", 1)
    for topic in ("rules/closed", "rules/open"):
        await owner.publish(Message(topic, b"owner", 1, retain=True))
        await owner.next()
    await fabric.plant.await_route("rules.open")
    forged = Message("rules/closed", b"guest", 1, retain=True)
    for broker in fabric.brokers:
        guest = await broker.device(5, agent="acme/guest")
        same(await guest.subscribe("rules/closed"), NOT_AUTHORIZED, "the answer to a subscription")
        same(await guest.publish(forged), NOT_AUTHORIZED, "the answer to a publish")
        await require_unanswered(await broker.device(4, agent="acme/guest"), forged)
        with_will = await (await broker.open(5, "acme/guest")).connect(will=forged)
        same(with_will.connack.codes, (NOT_AUTHORIZED,), "the answer to a will")
        if await guest.subscribe("rules/+") < 0x80:
            same((await guest.next()).topic, "rules/open", "the retained message behind a wildcard")
        await through_the_stream(broker)
        await guest.ping()
        same(guest.messages, [], "the guest gets")
    await owner.subscribe("rules/closed", 1)
    same(await owner.next(), Message("rules/closed", b"owner", 1, retain=True), "the owner's next message")


async def through_the_stream(broker):
    name = "$MQTT.retained.rules.closed"
    async with broker.nats("acme/guest") as connection:
        await connection.publish(name, b"guest")
        for request in ("STREAM.MSG.GET", "DIRECT.GET"):
            with contextlib.suppress(TimeoutError, nats.errors.NoRespondersError):
                body = b'{"last_by_subj":"%b"}' % name.encode()
                answer = await connection.request(f"$JS.API.{request}.MQTT_retained", body, 2)
                require(b"owner" not in answer.data and b"b3duZXI" not in answer.data, f"{request} passes the rule")


async def revocation(fabric):
    """a revocation ends a device's connection and its parked session, and its will is not published"""
    watcher = await fabric.hub.device(5)
    await watcher.subscribe("revoked/#", 1)
    parked = await fabric.hub.device(4, "parked", "acme/thief", clean=False)
    await parked.subscribe("parked/thief", 1)
    await parked.leave()
    require("site/thief" in await fabric.hub.agents(), "the session is not parked")
    thief = await fabric.hub.device(5, agent="acme/thief", will=Message("revoked/will", b"forged", 1))
    serial = (await run("openssl", "x509", "-noout", "-serial", "-in", files_of("acme/thief")[1])).strip().split("=")[1]
    await fabric.add_to_plan(f'[[revocation]]\ntenant = "acme"\nregion = "site"\nserial = "{serial}"\n')
    require(await thief.closed() >= 0x80, "the end has no reason")

    async def has_no_session():
        return "site/thief" not in await fabric.hub.agents()

    await until("the parked session has ended", has_no_session)
    await watcher.publish(Message("revoked/last", b"", 1))
    same((await watcher.next()).topic, "revoked/last", "the watcher's first message")


async def session_limit(fabric):
    """parked sessions leave the places of a tenant free for their devices, and have the same limit"""
    # The plan allows two sessions.
    broker = fabric.hub

    async def settled(connected, parked):
        async def has_them():
            remotes = [one["remote"] for one in await broker.sessions() if one["tenant"] == "small"]
            return sorted(map(bool, remotes)) == [False] * parked + [True] * connected

        await until(f"the tenant has {connected} connected and {parked} parked sessions", has_them)

    async def connected(name):
        async def attempt():
            # A place is free only a moment after its connection has ended.
            device = await broker.open(5, "small/app")
            # The session stays in memory while its will is delayed.
            will = Message("parked", b"", properties={"will_delay": 600})
            await device.connect(name, clean=False, will=will, properties={"session_expiry": 600})
            return device.connack.codes == (0,) and device

        return await until(f"{name} is connected", attempt)

    for name in ("first", "second", "third"):
        await (await connected(name)).vanish()
    await settled(0, 2)
    same(await broker.count("parkings_refused_total"), 1, "the sessions that were not parked")
    require("parked" in await broker.command("status"), "the status has no parked sessions")
    devices = [await connected(name) for name in ("first", "second")]
    same([device.connack.has_session for device in devices], [True, True], "the sessions are present")
    await settled(2, 0)
    for level, code in ((4, 3), (5, 0x97)):
        same(
            (await (await broker.open(level, "small/app")).connect()).connack.codes, (code,), "the answer at the limit"
        )


ALL = [session_limit, malformed_packets, keep_alive, tls_versions, other_tenants, dollar_topics, rules]
