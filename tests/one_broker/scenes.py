"""Scenes of an application script. Each returns what its clients have observed, and the documented exception that applies.

A scene draws all its choices from `chance`, so that it is the same at one broker and on the mesh.
"""

import asyncio
import collections
import contextlib

import nats.errors
from one_broker.clients import Inbox, flush, listen, serve
from support.polling import PATIENCE_SECONDS, until

ROUNDS = 20
JOBS = 120
OPEN_REQUESTS = 10
# The backlog needs 5 s at this rate.
BACKLOG, BACKLOG_MESSAGE_BYTES, SLOW_BITS_PER_SECOND = 100, 3_000, 512_000


def draw_class(chance):
    return {"Glocal-Class": chance.choice(["live", "live", "tele", "ctrl", "bulk"])}


async def report(clients, layout, chance, name):
    """A client subscribes, flushes, and starts a job that reports at once"""
    at, service_at = chance.choices(layout.places, k=2)
    headers, is_inbox = draw_class(chance), chance.random() < 0.5
    client, service = await clients.nats(at), await clients.nats(service_at)
    await serve(service, name, lambda job: service.publish(job.data.decode(), b"report", headers=headers), client)
    exception = layout.exception_without_route(service_at, at) if is_inbox else None
    reports = []
    for number in range(1 if exception else ROUNDS):
        subject = client.new_inbox() if is_inbox else f"{name}.{number}"
        inbox = Inbox()
        await client.subscribe(subject, cb=inbox.take)
        # Applications flush once, although that PING overtakes the subscription.
        await client.flush(PATIENCE_SECONDS)
        await client.publish(name, subject.encode(), headers=headers)
        await inbox.wait(1, exception)
        reports += inbox.texts()
        if not inbox:
            break
    return reports, exception


async def mqtt_report(clients, layout, chance, name):
    """An MQTT client subscribes, and starts a job that reports at once"""
    at, service_at = chance.choices(layout.places, k=2)
    qos = chance.choice([0, 1])
    client, service = await clients.mqtt(at), await clients.mqtt(service_at)
    service.on_message = lambda job: service.client.publish(job.payload.decode(), job.payload, qos)
    await service.subscribe(f"{name}/job")
    await client.subscribe(f"{name}/probe")

    async def is_reached():
        await client.publish(f"{name}/job", f"{name}/probe", qos=0)
        return client.payloads

    await until("the client reaches the service", is_reached)
    for topic in (f"{name}/{number}" for number in range(ROUNDS)):
        await client.subscribe(topic)
        await client.publish(f"{name}/job", topic, qos)
        await until(f"{topic} has its report", lambda topic=topic: topic in client.payloads, PATIENCE_SECONDS / 3)
    return [payload for payload in client.payloads if "probe" not in payload], None


async def request(clients, layout, chance, name, delay_seconds=0):
    """A request is forwarded, and the last service replies"""
    path = chance.choices(layout.places, k=chance.randint(2, 4))
    headers, is_old_style = draw_class(chance), chance.random() < 0.5
    connections = [await clients.nats(place) for place in path]
    for number, service in enumerate(connections[1:], 1):

        async def on_request(message, service=service, number=number):
            if service is not connections[-1]:
                await service.publish(f"{name}.{number + 1}", message.data, reply=message.reply, headers=headers)
            else:
                await asyncio.sleep(delay_seconds)
                await service.publish(message.reply, message.data, headers=headers)

        await serve(service, f"{name}.{number}", on_request, connections[number - 1])
    exception = layout.exception_of_forwarding(*path) if len(path) > 2 or delay_seconds else None
    seconds = delay_seconds + (1 if exception else PATIENCE_SECONDS / 3)
    replies = []
    with contextlib.suppress(nats.errors.TimeoutError):
        for number in range(1 if delay_seconds else 5):
            reply = await connections[0].request(f"{name}.1", b"%d" % number, seconds, old_style=is_old_style)
            replies.append(reply.data)
    return replies, exception


async def late_reply(clients, layout, chance, name):
    """A service replies after 35 s"""
    return await request(clients, layout, chance, name, delay_seconds=35)


async def jobs(clients, layout, chance, name):
    """The workers of a region share the jobs, although the producer sends other messages between them"""
    at, first = chance.choices(layout.places, k=2)
    headers = draw_class(chance)
    producer = await clients.nats(at)
    ready = Inbox()
    inboxes = []
    for place in (first, layout.mate(first), layout.mate(first)):
        worker = await clients.nats(place)
        await serve(producer, f"{name}.ready.{len(inboxes)}", ready.take, worker)
        # The manual lists the first subscriber of a broker as a difference.
        await serve(worker, f"{name}.other.{len(inboxes)}", ready.take, producer)
        inboxes.append(await listen(worker, name, "crew"))
        await worker.publish(f"{name}.ready.{len(inboxes) - 1}", b"ready")
        await ready.wait(len(inboxes))
    for number in range(JOBS):
        await producer.publish(name, b"%03d" % number, headers=headers)
        await producer.publish(f"{name}.progress", headers=headers)
    await until("all jobs have arrived", lambda: sum(map(len, inboxes)) >= JOBS, PATIENCE_SECONDS / 3)
    # A busy machine can make a path count as congested, so an equal share is not certain.
    return (sorted(text for inbox in inboxes for text in inbox.texts()), [bool(inbox) for inbox in inboxes]), None


async def retained(clients, layout, chance, name):
    """A subscriber ends with the value that a device retains while it subscribes"""
    at, device_at = chance.choices(layout.places, k=2)
    device, other = await clients.mqtt(device_at), await clients.mqtt(at)
    subscribers = []
    for number in range(ROUNDS // 2):
        topic = f"{name}/{number}"
        await device.publish(topic, "old", retain=True)
        if chance.random() < 0.5:
            await other.subscribe(topic)
        subscriber = await clients.mqtt(at)
        subscribers.append(subscriber)
        steps = [subscriber.subscribe(topic), device.publish(topic, "new", retain=True)]
        if chance.random() < 0.5:
            await asyncio.gather(*steps)
        else:
            for step in steps:
                await step

    def last_values():
        return [subscriber.payloads[-1:] for subscriber in subscribers]

    with contextlib.suppress(AssertionError):
        await until("all have the new value", lambda: last_values() == [["new"]] * len(subscribers), 15)
    # An older value could still follow.
    await asyncio.sleep(1)
    return last_values(), None


async def stream(clients, layout, chance, name):
    """A client creates a stream, another one publishes at once, and a third one reads"""
    places = chance.choices([place for place in layout.places if place != layout.site], k=3)
    admin, writer, reader = [(await clients.nats(at)).jetstream(timeout=PATIENCE_SECONDS) for at in places]
    await admin.add_stream(name=name, subjects=[name])
    sequences = [(await writer.publish(name, b"%d" % number)).seq for number in range(ROUNDS)]
    consumer = await reader.pull_subscribe(name, "reader")
    messages = []
    while len(messages) < ROUNDS:
        messages += await consumer.fetch(ROUNDS - len(messages), PATIENCE_SECONDS)
    return (sequences, [message.data for message in messages]), None


async def restart(clients, layout, chance, name, place):
    """A broker gets SIGTERM while its client has a backlog, and while requests are open"""
    other_at = chance.choice([other for other in layout.places if other.region != place.region])
    is_caller_moved = chance.random() < 0.5
    moved, other = await clients.nats(place), await clients.nats(other_at)
    caller, service = (moved, other) if is_caller_moved else (other, moved)
    backlog, requests = Inbox(), Inbox()
    await serve(other, f"{name}.backlog", backlog.take, moved)
    await serve(service, name, requests.take, caller)
    prefix = caller.new_inbox()
    replies = await listen(caller, f"{prefix}.*")
    for number in range(OPEN_REQUESTS):
        await caller.publish(name, reply=f"{prefix}.{number}")
    await requests.wait(OPEN_REQUESTS)

    clients.set_rate(SLOW_BITS_PER_SECOND)
    headers = {"Glocal-Class": chance.choice(["ctrl", "bulk"])}
    for number in range(BACKLOG):
        await moved.publish(f"{name}.backlog", (b"%d" % number).ljust(BACKLOG_MESSAGE_BYTES), headers=headers)
    await flush(moved)
    await clients.restart(place)
    await backlog.wait(BACKLOG)

    await until("the client has reconnected", lambda: moved.is_connected)
    # This message follows the announcement of the caller's inbox.
    await serve(service, f"{name}.again", requests.take, caller)
    for message in requests:
        await message.respond(b"reply")
    mate = layout.mate(place)
    exception = layout.exception_without_route(*((other_at, mate) if is_caller_moved else (mate, other_at)))
    await replies.wait(OPEN_REQUESTS, exception)
    # A client whose region has no other broker may fail over to any region.
    region = clients.region_of(moved, place.region) if mate != place else place.region
    answered = OPEN_REQUESTS if exception else collections.Counter(replies.texts())["reply"]
    return (backlog.texts(), answered, region), None


SCENES = (report, mqtt_report, request, jobs, retained, stream)
