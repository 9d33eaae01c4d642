"""Runs steps with push consumers, buckets, time to live and batched gets. Glocal's client is in another region than the home.

A push consumer delivers by itself. So the state includes all messages that its listeners have received, and each change waits
until nats-server has nothing more to deliver. The next change then cannot race with a delivery.
"""

import contextlib
import dataclasses
import json
import uuid

import documented
from generate_push import ORDERED
from lockstep import CONSUMER_CONFIG, SHORT_NS, STREAM_CONFIG, Delivery, Run, configured
from support.raw_nats import Connection
from support.side import (
    CONSUMER_STATE,
    HOUR_NS,
    STREAM_STATE,
    content,
    delivery,
    header,
    numbers,
    outcome,
    picked,
    status,
)

PUSH_CONFIG = (*CONSUMER_CONFIG, "deliver_subject", "deliver_group", "flow_control", "idle_heartbeat", "deliver_policy")
IMPLIED_BY_MARKERS = {"allow_msg_ttl": True, "allow_rollup_hdrs": True}
# More than both servers send without an answer to flow control.
STALL_MESSAGES, STALL_BYTES = 40, 128 << 10


def number(message):
    """Returns the consumer's sequence of a delivery."""
    return numbers(message)[2]


def is_delivery(message):
    return message.reply.startswith("$JS.ACK.")


class Listener:
    """A connection that subscribes to a deliver subject."""

    def __init__(self, server, subject, group=""):
        self.connection = Connection.to_server(server)
        self.inbox = self.connection.subscribe(subject, group)
        self.connection.flush()
        self.taken = 0

    def next(self):
        self.taken += 1
        return self.connection.wait(self.inbox, self.taken)[self.taken - 1]

    def take_deliveries(self):
        """Returns the new deliveries, and answers flow control."""
        self.connection.flush()
        messages = [self.next() for _ in self.inbox[self.taken :]]
        for message in messages:
            if message.reply and not is_delivery(message):
                self.connection.publish(message.reply)
        return list(filter(is_delivery, messages))


@dataclasses.dataclass
class Audience:
    """The listeners of one consumer on one server, and the deliveries that they and earlier listeners have received."""

    listeners: list = dataclasses.field(default_factory=list)
    received: list = dataclasses.field(default_factory=list)

    def collect(self):
        self.received += [message for listener in self.listeners for message in listener.take_deliveries()]
        # Each server chooses the member of a group in its own way.
        self.received.sort(key=number)

    def close(self):
        while self.listeners:
            self.listeners.pop().connection.close()


class PushRun(Run):
    stream_config = (*STREAM_CONFIG, "allow_msg_ttl", "subject_delete_marker_ttl")

    def __init__(self, servers, first_step, patience_s):
        super().__init__(servers, first_step, patience_s)
        # Audience by consumer and side.
        self.audiences = {}
        # Number of deliveries of each consumer that are in `deliveries`, or were there until their answer.
        self.noted = {}

    def close(self):
        for audiences in self.audiences.values():
            for audience in audiences.values():
                audience.close()
        super().close()

    # ── The state

    def state_of(self, side):
        info = side.api(f"STREAM.INFO.{self.stream}")
        state = picked(info["state"], STREAM_STATE)
        if documented.is_unused_with_first(self, state):
            del state["first_seq"]
        consumers = side.api(f"CONSUMER.LIST.{self.stream}")["consumers"]
        return {**state, "consumers": {one["name"]: self.consumer_state(side, one) for one in consumers}}

    def consumer_state(self, side, info):
        name = info["name"]
        state = picked(info, (*CONSUMER_STATE, "push_bound"))
        if name not in self.audiences:
            return state
        audience = self.audiences[name][side]
        audience.collect()
        state["received"] = [delivery(message) for message in audience.received[self.noted[name] :]]
        if state["received"] and documented.counts_late(self, name):
            for facts in state["received"]:
                del facts["pending"]
        if side is self.nats and is_moving(info, audience):
            state["is moving"] = True
        return state

    def settle(self, is_ready=lambda _: True):
        self.state = self.eventually("state", self.state_of, is_ready)
        for name, audiences in self.audiences.items():
            for facts in self.state["consumers"][name]["received"]:
                replies = {side: audiences[side].received[self.noted[name]].reply for side in self.sides}
                self.noted[name] += 1
                if self.consumers[name]["ack_policy"] != "none":
                    self.deliveries.append(Delivery(name, facts["seq"], facts["deliveries"], replies))

    # ── Push consumers

    def push(self, name, config, is_durable, deliver_prefix, listens):
        if name in self.consumers:
            self.delete_consumer(name)
        config = {"name": name, "ack_wait": HOUR_NS, "deliver_subject": f"{deliver_prefix}.{uuid.uuid4().hex}", **config}
        config |= {"durable_name": name} if is_durable else {"inactive_threshold": HOUR_NS}
        documented.avoid_consumer(self, name, config)
        self.consumers[name] = config
        self.audiences[name] = {side: Audience() for side in self.sides}
        self.noted[name] = 0
        if listens == "before":
            self.add_listener(name)
        if not self.create_consumer(config):
            self.forget(name)
        elif listens == "after":
            self.add_listener(name)

    def create_consumer(self, config):
        request = f"CONSUMER.CREATE.{self.stream}.{config['name']}"
        body = {"stream_name": self.stream, "config": config}
        return "error" not in self.same("consumer", lambda side: configured(side.api(request, body), PUSH_CONFIG))

    def delete_consumer(self, name):
        self.same("delete consumer", lambda side: outcome(side.api(f"CONSUMER.DELETE.{self.stream}.{name}")))
        self.forget(name)
        self.settle()

    def forget(self, name):
        for audience in self.audiences.pop(name, {}).values():
            audience.close()
        self.consumers.pop(name, None)
        self.deliveries = [one for one in self.deliveries if one.consumer != name]

    def listeners(self, name):
        return len(self.audiences[name][self.nats].listeners)

    def add_listener(self, name, sides=None):
        config = self.consumers[name]
        for side in sides or self.sides:
            listener = Listener(side.server, config["deliver_subject"], config.get("deliver_group", ""))
            self.audiences[name][side].listeners.append(listener)

    def listen(self, consumer):
        if not self.consumers:
            return
        name = list(self.consumers)[consumer % len(self.consumers)]
        # A server does not tell when it has noticed a second listener. Only in a group does this not matter.
        if "deliver_group" in self.consumers[name] or not self.listeners(name):
            self.add_listener(name)

    def leave(self, consumer, closes):
        """Ends all listeners of a consumer. A server does not tell when it has noticed the end of only one."""
        if not self.consumers:
            return
        audiences = self.audiences[list(self.consumers)[consumer % len(self.consumers)]].values()
        with contextlib.ExitStack() as open_connections:
            for audience in audiences:
                while audience.listeners and not closes:
                    listener = audience.listeners.pop()
                    listener.connection.unsubscribe(listener.inbox)
                    open_connections.callback(listener.connection.close)
                audience.close()
            self.settle()

    @contextlib.contextmanager
    def without_listeners(self):
        """Keeps deliveries from racing with a short timer."""
        names = [name for name in self.consumers for _ in range(self.listeners(name))]
        for index in range(len(self.consumers)):
            self.leave(index, closes=True)
        yield
        for name in names:
            self.settle()
            self.add_listener(name)

    def answer(self, index, word):
        """Answers the latest delivery of an open message. The other family of sequences has late and repeated answers."""
        if not self.deliveries:
            return
        chosen = self.deliveries[index % len(self.deliveries)]
        name = chosen.consumer
        config = self.consumers[name]
        if word != "+ACK" and (config["ack_policy"] == "all" or not self.listeners(name)):
            return
        is_last = 0 < config.get("max_deliver", 0) <= chosen.count
        returns = word == "-NAK" and not is_last and self.has(chosen.seq)
        self.acknowledge(chosen.replies, word)
        if word != "+WPI":
            self.deliveries.remove(chosen)
        self.settle(lambda state: not returns or state["consumers"][name]["received"])

    def restart(self):
        """Restarts nats-server and Glocal's home. Listeners at another broker keep their connections."""
        for name, config in list(self.consumers.items()):
            # Neither server keeps these across a restart.
            if config.get("mem_storage"):
                self.delete_consumer(name)
        counts = {name: self.listeners(name) for name in self.consumers}
        cut_off = [side for side in self.sides if not hasattr(side.server, "home")]
        for audiences in self.audiences.values():
            for side in cut_off:
                audiences[side].close()
        super().restart()
        for name, count in counts.items():
            for _ in range(count):
                self.add_listener(name, cut_off)

    # ── Consumers that last for one step

    def snapshot(self, config, batch):
        """Pulls the last message of each subject."""
        config = {"name": "last", "deliver_policy": "last_per_subject", "ack_policy": "none", **config}
        config["inactive_threshold"] = HOUR_NS
        if self.create_consumer(config):
            self.consumers["last"] = config
            self.settle()
            while self.take("last", batch):
                self.settle()
            self.delete_consumer("last")

    def idle(self, config):
        """Reads with an ordered consumer until a heartbeat says that nothing is missing."""
        subject = f"_INBOX.{uuid.uuid4().hex}"
        config = {**ORDERED, **config, "name": "idle", "deliver_subject": subject, "idle_heartbeat": SHORT_NS}
        config["inactive_threshold"] = HOUR_NS
        documented.avoid_consumer(self, "idle", config)
        if not self.create_consumer(config):
            return
        self.settle()
        pending = self.state["consumers"]["idle"].get("num_pending", 0)

        def read(side):
            listener = Listener(side.server, subject)
            with contextlib.closing(listener.connection):
                messages = []
                while is_delivery(message := listener.next()) or len(messages) < pending:
                    messages += filter(is_delivery, [message])
            heartbeat = [message.headers.split(b"\r\n")[0], header(message, "Nats-Last-Consumer")]
            return [*((number(one), delivery(one)) for one in messages), heartbeat]

        self.same("ordered consumer", read)
        self.delete_consumer("idle")

    def stall(self):
        """Reads large messages, and answers flow control only after a heartbeat has said that the consumer waits for it."""

        def read(side):
            with side.scratch_stream() as name:
                side.connection.request_all((f"{name}.chunk", bytes(STALL_BYTES)) for _ in range(STALL_MESSAGES))
                listener = Listener(side.server, f"_INBOX.{name}")
                config = {**ORDERED, "deliver_subject": f"_INBOX.{name}", "idle_heartbeat": SHORT_NS}
                side.api(f"CONSUMER.CREATE.{name}", {"stream_name": name, "config": config})
                with contextlib.closing(listener.connection):
                    return read_with_stalls(listener)

        self.same("flow control", read)

    # ── Streams and messages

    def configure(self, action, changes):
        is_accepted = super().configure(action, changes)
        if self.config.get("subject_delete_marker_ttl"):
            self.config |= IMPLIED_BY_MARKERS
        return is_accepted

    def update(self, changes):
        documented.avoid_recount(self)
        super().update(changes)

    def delete(self, back):
        documented.avoid_recount(self)
        super().delete(back)

    def publish(self, subject, size, headers, status=""):
        if "Nats-Rollup" in headers or documented.has_count_limit(self):
            documented.avoid_recount(self)
        answer = super().publish(subject, size, headers, status)
        self.settle()
        return answer

    def purge(self, back=None, **request):
        documented.avoid_full_listener(self)
        documented.avoid_recount(self)
        super().purge(back, **request)

    def lapse(self, subject):
        """Stores a message that lives for a second, and waits for its end."""
        documented.avoid_gap(self)
        documented.avoid_recount(self)
        self.configure("UPDATE", {"allow_msg_ttl": True})
        # A message lives at least as long as its marker, unless the marker replaces it.
        lasts = self.config.get("subject_delete_marker_ttl") and self.config.get("max_msgs_per_subject") != 1
        with self.without_listeners(), contextlib.suppress(documented.Avoided):
            answer = self.publish(subject, 5, {"Nats-TTL": "1s"})
            if "seq" in answer and not lasts:
                self.eventually("lapse", lambda side: side.get({"seq": answer["seq"]}), lambda found: "error" in found)

    def expire(self):
        documented.avoid_recount(self)
        with self.without_listeners(), contextlib.suppress(documented.Avoided):
            super().expire()

    def get_batch(self, back=None, up_to_back=None, **request):
        if back is not None:
            request["seq"] = self.seq(back)
        if up_to_back is not None:
            request["up_to_seq"] = self.seq(up_to_back)

        def ask(side):
            inbox = side.connection.start_request(f"$JS.API.DIRECT.GET.{self.stream}", json.dumps(request).encode())
            while not any(map(status, inbox)):
                side.connection.read()
            return [content("", message.headers, message.payload) for message in inbox]

        self.same("batch", ask)


def is_moving(info, audience):
    """Returns true if nats-server has yet to notice a listener or its end, or to deliver a message."""
    if info.get("push_bound", False) != bool(audience.listeners):
        return True
    has_room = not 0 < info["config"].get("max_ack_pending", 0) <= info["num_ack_pending"]
    is_on_the_way = info["delivered"]["consumer_seq"] > max(map(number, audience.received), default=0)
    return is_on_the_way or bool(audience.listeners and info["num_pending"] and has_room)


def read_with_stalls(listener):
    sequences = []
    requests = set()
    has_stalled = False
    while len(sequences) < STALL_MESSAGES:
        message = listener.next()
        if is_delivery(message):
            sequences.append((number(message), delivery(message)["seq"]))
        elif message.reply:
            requests.add(message.headers.split(b"\r\n")[0])
        elif stalled := header(message, "Nats-Consumer-Stalled"):
            has_stalled = True
            listener.connection.publish(stalled)
    return {"numbers": sequences, "requests": requests, "has stalled": has_stalled}
