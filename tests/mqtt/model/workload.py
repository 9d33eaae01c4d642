"""The clients that stay within their shares: two devices and a server at each store, and a device that roams between the stores.

| topic                 | publisher          | subscribers                                    |
| --------------------- | ------------------ | ---------------------------------------------- |
| `dev/<name>/up/<n>`   | the device         | the servers: 0 always, the others now and then |
| `dev/<name>/down/<n>` | the servers        | the device, likewise                           |
| `dev/<name>/log`      | the device         | the stream `log` of its store                  |
| `dev/<name>/state`    | the device         | retained, for the servers                      |
| `dev/<name>/online`   | it, and its will   | the same                                       |
| `dev/<name>/plan`     | it and the servers | the same                                       |
"""

import asyncio
import itertools
import time

from oracle import Oracle
from session import NEVER, WILL_PAYLOAD, Session
from support.packets import Message
from support.polling import until
from support.verdicts import Violation, same
from testbed import SERVER

CHANNELS = 3
RETAINED = ("state", "online", "plan")
# Random messages of one session between two barriers. With their headers they have about 10 kB, which is less than the smallest
# share: that of an author in a queue that has only its own share.
MESSAGES_MAX = 30
LOG = {
    "subjects": ["dev.*.log"],
    "subject_transform": {"src": "dev.*.log", "dest": "joined"},
    "allow_rollup_hdrs": True,
}


def topic_of(session, rest):
    return f"dev/{session.agent.split('/')[1]}/{rest}"


class Workload:
    def __init__(self, fabric, chance, has_roamer):
        self.fabric, self.chance = fabric, chance
        stores = fabric.stores

        def device(number, store, level, **properties):
            name = f"press-{number}"
            return Session(store, f"acme/{name}", level, will_topic=f"dev/{name}/online", **properties)

        # With one client id, they would take each other's connection over.
        self.servers = [Session(store, SERVER, 5, store.domain, receive_maximum=20) for store in stores]
        # Each of these takes one delivery at a time.
        self.narrow = [device(1 + number, store, 5, receive_maximum=1) for number, store in enumerate(stores)]
        self.devices = self.narrow + [device(3 + number, store, 4) for number, store in enumerate(stores)]
        # One client with a session at each store. It is at the first one.
        self.roamer = [device(5, store, 5) for store in stores[: 2 if has_roamer else 1]]
        self.sessions = [*self.servers, *self.devices, *self.roamer]
        self.oracle = Oracle(self.sessions)
        self.budgets = {}
        self.settled_at = NEVER

    def present(self):
        return [*self.servers, *self.devices, self.roamer[0]]

    def at(self, store):
        return [session for session in self.sessions if session.broker is store]

    async def start(self):
        for store in self.fabric.stores:
            async with store.api() as api:
                await api.create("log", **LOG)
        for server in self.servers:
            for rest in ("up/0", *RETAINED):
                server.subscribe(f"dev/+/{rest}", 2)
            server.subscribe("dev/press-9/up/#", 1)
        for device in self.devices + self.roamer:
            device.subscribe(topic_of(device, "down/0"), 2)
        for _ in self.roamer:
            await self.flush()
            self.roam()
        for source, target in zip(self.fabric.stores, reversed(self.fabric.stores), strict=True):
            await self.fabric.await_crossing(source, target)
        await self.barrier()

    def close(self):
        for session in self.sessions:
            session.close()

    async def until(self, what, condition):
        """Waits like `mesh.until`, but ends at once if a client is refused."""
        await until(what, lambda: self.oracle.check_complaints() or condition())

    async def work(self, steps):
        """Makes random steps. None of them waits for a broker, so they meet whatever it is doing."""
        kinds = {
            self.report: 8,
            self.order: 8,
            self.retain: 4,
            self.change_filter: 3,
            self.reconnect: 3,
            self.pause: 2,
            self.go_on: 2,
            self.roam: 1,
        }
        for step in self.chance.choices(list(kinds), list(kinds.values()), k=steps):
            step()
            await asyncio.sleep(self.chance.choice([0, 0.002, 0.02]))
        self.oracle.check_complaints()

    def any_device(self):
        return self.chance.choice([*self.devices, self.roamer[0]])

    def publish(self, session, topic, retain=False):
        qos = self.chance.choice([1, 2, 2])
        if retain:
            # After a reconnect, a value with QoS 1 comes again, but a later one with QoS 2 does not.
            qos = 2 if topic.endswith("state") else 1
        if self.budgets[session] > 0:
            self.budgets[session] -= 1
            session.publish(topic, qos, retain)

    def report(self):
        device = self.any_device()
        for _ in range(self.chance.randint(1, 3)):
            rest = self.chance.choice(["log", "up/0", f"up/{self.chance.randrange(CHANNELS)}"])
            self.publish(device, topic_of(device, rest))

    def order(self):
        server, device = self.chance.choice(self.servers), self.any_device()
        for _ in range(self.chance.randint(1, 2)):
            self.publish(server, topic_of(device, f"down/{self.chance.randrange(CHANNELS)}"))

    def retain(self):
        device = self.any_device()
        writer, rest = self.chance.choice(
            [(device, "state"), (device, "plan"), (self.chance.choice(self.servers), "plan")]
        )
        self.publish(writer, topic_of(device, rest), retain=True)

    def change_filter(self):
        session = self.chance.choice(self.servers + self.devices)
        topic_filter = self.chance.choice(self.changing_filters(session))
        qos = self.chance.choice([1, 2])
        if topic_filter in session.subscriptions:
            session.unsubscribe(topic_filter)
        else:
            session.subscribe(topic_filter, qos)

    def changing_filters(self, session):
        stem = "dev/+/up" if session in self.servers else topic_of(session, "down")
        return [f"{stem}/{channel}" for channel in range(1, CHANNELS)]

    def reconnect(self):
        self.chance.choice([Session.drop, Session.move])(self.chance.choice(self.present()))

    def pause(self):
        self.chance.choice([Session.go, Session.slow_down])(self.chance.choice(self.present()))

    def go_on(self):
        session = self.chance.choice(self.present())
        session.come()
        session.catch_up()

    def roam(self):
        """The old connection stays open, as after a change of the network. The new one must end it."""
        self.roamer[0].is_wanted.clear()
        self.roamer[0].move()
        self.roamer.reverse()
        self.roamer[0].come()

    async def flush(self, sessions=None):
        """Waits until sessions are connected and have all their answers."""
        sessions = sessions or self.present()
        for session in sessions:
            session.come()
            session.catch_up()
        for session in sessions:
            await self.until(f"{session.name} has all its answers", session.is_idle)

    async def barrier(self):
        """Sends a last message along each way, and then checks all that must have arrived before it."""
        await self.flush()
        began_at = time.monotonic()
        for session in self.sessions:
            session.expects_outage = False
        marks = {session: [] for session in self.present()}
        for server in self.servers:
            for_servers = server.publish("dev/app/up/0", 1)
            for session, list_of_marks in marks.items():
                is_server = session in self.servers
                list_of_marks.append(for_servers if is_server else server.publish(topic_of(session, "down/0"), 1))
        for session, list_of_marks in marks.items():
            wanted = {mark.message.payload for mark in list_of_marks}
            await self.until(
                f"{session.name} has got {list_of_marks}",
                lambda session=session, wanted=wanted: wanted <= {message.payload for message in session.received},
            )
            self.oracle.check(session, began_at)
        # The filters have travelled ahead of these messages.
        for session in self.present():
            for subscription in session.subscriptions.values():
                subscription.known_at = min(subscription.known_at, time.monotonic())
        self.budgets = dict.fromkeys(self.sessions, MESSAGES_MAX)
        self.settled_at = began_at

    async def check(self):
        """Checks all promises. The second barrier has the roamer's other session, and a message for each new filter."""
        await self.barrier()
        self.roam()
        for device, channel in itertools.product(self.devices, range(1, CHANNELS)):
            device.publish(topic_of(device, f"up/{channel}"), 2)
            for server in self.servers:
                server.publish(topic_of(device, f"down/{channel}"), 2)
        await self.barrier()
        for store in self.fabric.stores:
            await self.check_newcomer(store)
            async with store.api() as api:
                self.oracle.check_stream(store, "dev/+/log", [message.data for message in await api.read("log")])
        await self.check_retained()

    async def check_newcomer(self, store):
        """A name that holds nothing gets a session, a filter, a retained value and room in a stream."""
        topic = f"dev/press-6/{store.domain}/{self.chance.getrandbits(32)}"
        await store.sleeper("new", "acme/press-6", topic)
        writer = await store.device(5, agent="acme/press-6")
        for message in (Message(topic, b"new", 1, retain=True), Message("dev/press-6/log", b"new", 1)):
            same(await writer.publish(message), 0, f"the answer of {store.name} to a newcomer's {message.topic}")
        reader = await store.resume("new", "acme/press-6")
        same((await reader.next()).payload, b"new", f"a newcomer at {store.name} gets")
        same(await writer.publish(Message(topic, b"", 1, retain=True)), 0, "the answer to a newcomer's deletion")
        await asyncio.gather(reader.leave(), writer.leave())
        await (await store.device(5, "new", "acme/press-6")).leave()

    async def check_retained(self):
        """New subscribers at both stores, and the servers, end with the same values."""
        readers = [await store.device(5, agent=SERVER) for store in self.fabric.stores]
        for reader in readers:
            codes = await reader.subscribe_all([f"dev/+/{rest}" for rest in RETAINED], 1)
            same(set(codes), {1}, "the answers to a new subscriber")
        try:
            await self.until("the retained values are right", lambda: not self.wrong_values(readers))
        except Violation as violation:
            violation.add_note("; ".join(self.wrong_values(readers)))
            raise
        await asyncio.gather(*(reader.leave() for reader in readers))

    def wrong_values(self, readers):
        def last_values(messages):
            return {message.topic: message.payload for message in messages if message.topic.endswith(RETAINED)}

        home, site = (last_values(reader.messages) for reader in readers)
        wrong = [
            f"{topic} is {home.get(topic)} at the home, and {site.get(topic)} at the site"
            for topic in home | site
            if home.get(topic) != site.get(topic)
        ]
        for server in self.servers:
            wrong += [
                f"{topic} is {home.get(topic)}, but {server.name} has {value}"
                for topic, value in last_values(server.received).items()
                if value != home.get(topic) and not self.oracle.is_undone(value)
            ]
        for device in [*self.devices, self.roamer[0]]:
            if home.get(topic_of(device, "online"), WILL_PAYLOAD) == WILL_PAYLOAD:
                wrong.append(f"{device.name} is connected, but not online")
        for device in self.devices:
            topic = topic_of(device, "state")
            for last in [sent for sent in device.sent if sent.message.topic == topic][-1:]:
                is_sure = last.acknowledged_at < NEVER and not self.oracle.is_undone(last.message.payload)
                if is_sure and home.get(topic) != last.message.payload:
                    wrong.append(f"{topic} is {home.get(topic)}, but {last} was written last")
        return wrong
