"""Runs steps on both servers in lockstep. After each step it compares the answers and the state, and at the end all messages.

No verdict depends on a race with a timer. Leases, delays and schedules last an hour or more. A step that needs a short timer
waits for its effect, and has the same result however late the timer fires. nats-server updates consumers in the background,
so states are compared until they are equal or the patience is over.
"""

import contextlib
import dataclasses
import json
import uuid

import documented
from support.polling import Late, wait_for
from support.side import GLANCE_NS, HOUR_NS, SECOND_NS, Side, delivery, header_block, outcome, picked

MAX_PAYLOAD = 1 << 20
SHORT_NS = 100_000_000
NO_MESSAGE = 10037
STREAM_CONFIG = (
    *("retention", "discard", "max_msgs", "max_bytes", "max_msgs_per_subject", "max_msg_size", "max_age", "sealed"),
    *("deny_delete", "deny_purge", "allow_rollup_hdrs", "allow_msg_schedules", "consumer_limits", "max_consumers"),
)
# Settings that sealing implies. A later update must repeat them.
SEALED = {"discard": "new", "deny_delete": True, "deny_purge": True, "allow_rollup_hdrs": False, "max_age": 0}
CONSUMER_CONFIG = ("ack_policy", "ack_wait", "max_deliver", "max_ack_pending", "backoff", "inactive_threshold")


class Difference(Exception):
    def __init__(self, about, glocal, nats):
        super().__init__(f"{about}\n      glocal:      {glocal}\n      nats-server: {nats}")
        self.about = about


@dataclasses.dataclass
class Delivery:
    consumer: str
    seq: int
    count: int
    # Subject for the acknowledgement, by side.
    replies: dict
    is_latest: bool = True
    precedes_restart: bool = False
    is_refused: bool = False


def configured(answer, keys):
    return picked(answer["config"], keys) if "error" not in answer else outcome(answer)


class Run:
    stream_config = STREAM_CONFIG

    def __init__(self, servers, first_step, patience_s):
        name = "s" + uuid.uuid4().hex[:9]
        self.token = first_step.get("prefix", "") + name
        self.stream = name.ljust(first_step["name_bytes"], "x")
        self.patience_s = patience_s
        self.sides = [Side(server, self.stream) for server in servers]
        self.glocal, self.nats = self.sides
        self.config = {"name": self.stream, "subjects": [f"{self.token}.>"], "allow_direct": True}
        # Configurations of the consumers that exist.
        self.consumers = {}
        # State that both servers have reported after the last step.
        self.state = {}
        self.deliveries = []
        # Consumers that have had a pull.
        self.pulled = set()
        # Consumer and sequence of each `+TERM` that found no open message.
        self.idle_terminations = set()
        self.published = 0
        # True once a message is stored that outlasts every maximum age.
        self.has_lasting = False
        self.id_prefix = ""
        # Sequence of the message that has each id, and the ids that nats-server has forgotten.
        self.ids = {}
        self.forgotten_ids = set()

    def close(self):
        for side in self.sides:
            side.api(f"STREAM.DELETE.{self.stream}")
            side.connection.close()

    def step(self, step):
        """Runs a step, as far as it shows no documented difference."""
        arguments = json.loads(json.dumps(step, ensure_ascii=False).replace("§", self.token))
        with contextlib.suppress(documented.Avoided):
            getattr(self, arguments.pop("do"))(**arguments)
        self.settle()

    def settle(self):
        self.state = self.eventually("state", self.state_of)

    def compare_contents(self):
        for seq in range(self.state.get("first_seq", 1), self.state.get("last_seq", 0) + 1):
            self.same("contents", lambda side, seq=seq: side.get({"seq": seq}))

    def same(self, about, action):
        """Carries out an action on both servers, and returns nats-server's facts."""
        glocal, nats = (action(side) for side in self.sides)
        if glocal != nats and not documented.explains(about, glocal, nats):
            raise Difference(about, glocal, nats)
        return nats

    def eventually(self, about, look, is_ready=lambda _: True):
        seen = []

        def agree():
            seen[:] = (look(side) for side in self.sides)
            return seen[0] == seen[1] and is_ready(seen[1])

        try:
            wait_for(about, agree, self.patience_s)
        except Late:
            raise Difference(about, *seen) from None
        return seen[1]

    def state_of(self, side):
        state = side.state()
        if documented.is_unused_with_first(self, state):
            del state["first_seq"]
        advisories = [one for one in side.advisories() if not documented.is_extra_advisory(self, one)]
        return {**state, "advisories": sorted(advisories, key=str)}

    def has(self, seq):
        return self.nats.stored({"seq": seq}).get("error") != NO_MESSAGE

    def seq(self, back):
        return max(1, self.state.get("last_seq", 0) - back)

    # ── Streams

    def configure(self, action, changes):
        config = {**self.config, **changes}
        request = f"STREAM.{action}.{self.stream}"
        answer = self.same(action.lower(), lambda side: configured(side.api(request, config), self.stream_config))
        if "error" not in answer:
            self.config = config | (SEALED if config.get("sealed") else {})
        return "error" not in answer

    def create(self, config, **_names):
        if not self.configure("CREATE", config):
            self.configure("CREATE", {"retention": config["retention"]})
        if documented.awaits_first_copy(self):
            self.glocal.copy_once(self.patience_s)

    def update(self, changes):
        documented.avoid_update(self, changes)
        self.configure("UPDATE", changes)

    def expire(self):
        """Lets all messages reach a short maximum age."""
        # The stream would never be empty, so nothing would show that both servers have finished.
        if self.has_lasting:
            return
        documented.avoid_expiry(self)
        documented.avoid_update(self, {})
        if self.configure("UPDATE", {"max_age": SHORT_NS}) and not self.config.get("sealed"):
            self.eventually("expiry", self.state_of, lambda state: "messages" not in state)
        self.configure("UPDATE", {"max_age": 0})
        # The duplicate window was short for a moment, and its timer may have fired or not. So later ids are new ones.
        self.id_prefix += "+"

    def purge(self, back=None, **request):
        if back is not None:
            request["seq"] = self.seq(back)
        documented.avoid_purge(self, request)
        self.same("purge", lambda side: outcome(side.api(f"STREAM.PURGE.{self.stream}", request), ["purged"]))

    def delete(self, back):
        documented.avoid_gap(self)
        request = {"seq": self.seq(back), "no_erase": True}
        self.same("delete", lambda side: outcome(side.api(f"STREAM.MSG.DELETE.{self.stream}", request)))

    def restart(self):
        for side in self.sides:
            side.connection.close()
            side.server.stop()
            side.server.start()
            side.connect()
        for one in self.deliveries:
            one.precedes_restart = True
        self.forgotten_ids |= {name for name, seq in self.ids.items() if not self.has(seq)}

    # ── Messages

    def publish(self, subject, size, headers, status=""):
        headers = {name: value.replace("(last)", str(self.seq(0))) for name, value in headers.items()}
        for name in {"Nats-Msg-Id", "Nats-Expected-Last-Msg-Id"} & set(headers):
            headers[name] = self.id_prefix + headers[name]
        block = header_block(headers, status)
        self.published += 1
        size = MAX_PAYLOAD - len(block) if size == "largest" else size
        payload = (b"%d\xff" % self.published).ljust(size, b".")[:size]
        documented.avoid_publish(self, subject, headers, len(block) + size)
        answer = self.same("publish", lambda side: side.publish(subject, payload, block))
        if "seq" in answer and "Nats-Msg-Id" in headers:
            self.ids[headers["Nats-Msg-Id"]] = answer["seq"]
        self.has_lasting |= "seq" in answer and headers.get("Nats-TTL") == "never"
        return answer

    def fill(self, subjects):
        for subject in subjects:
            self.publish(subject, 5, {})

    def schedule(self, subject, headers):
        documented.avoid_schedule(self)
        answer = self.publish(subject, 5, {**headers, "Nats-Rollup": "sub"})
        if "seq" in answer and "2020" in headers["Nats-Schedule"]:
            self.eventually("schedule", lambda side: side.get({"seq": answer["seq"]}), lambda found: "error" in found)

    def get(self, direct, back=None, time_back=None, **which):
        if back is not None:
            which["seq"] = self.seq(back)
        if time_back is not None:
            documented.avoid_get(self, self.seq(time_back))
            documented.avoid_get_by_time(self)

        def ask(side):
            request = dict(which)
            if time_back is not None:
                request["start_time"] = side.stored({"seq": self.seq(time_back)}).get("time", "2100-01-01T00:00:00Z")
            return side.get_directly(request) if direct else side.get(request)

        self.same("get", ask)

    # ── Consumers

    def consumer(self, name, config):
        config = {"durable_name": name, "ack_wait": HOUR_NS, **config}
        documented.avoid_consumer(self, name, config)
        body = {"stream_name": self.stream, "config": config}
        if self.same("consumer", lambda side: outcome(side.api(f"CONSUMER.CREATE.{self.stream}.{name}", body))):
            return
        self.consumers[name] = config
        # After a restart, nats-server answers the first update with the old configuration.
        info = f"CONSUMER.INFO.{self.stream}.{name}"
        self.same("consumer", lambda side: configured(side.api(info), CONSUMER_CONFIG))

    def delete_consumer(self, name):
        self.same("delete consumer", lambda side: outcome(side.api(f"CONSUMER.DELETE.{self.stream}.{name}")))
        self.consumers.pop(name, None)
        self.pulled.discard(name)
        request = f"$JS.API.CONSUMER.MSG.NEXT.{self.stream}.{name}"
        self.same("pull of a deleted consumer", lambda side: side.confirmation(request, b"", self.patience_s))
        self.deliveries = [one for one in self.deliveries if one.consumer != name]

    def pull(self, consumer, batch):
        if self.consumers:
            self.take(list(self.consumers)[consumer % len(self.consumers)], batch)

    def take(self, name, batch):
        """Pulls without waiting. Glocal's result says how many messages nats-server may take its time for."""
        messages = self.glocal.pull(name, batch=batch, no_wait=True)
        expected = self.nats.pull_expected(name, len(messages), batch, self.patience_s)
        self.note_deliveries(name, {self.glocal: messages, self.nats: expected})
        return len(messages)

    def note_deliveries(self, name, received):
        self.pulled.add(name)
        facts = self.same("pull", lambda side: [delivery(message) for message in received[side]])
        if self.consumers[name]["ack_policy"] == "none":
            return
        for index, fact in enumerate(facts):
            for earlier in self.deliveries:
                earlier.is_latest &= (earlier.consumer, earlier.seq) != (name, fact["seq"])
            replies = {side: received[side][index].reply for side in self.sides}
            self.deliveries.append(Delivery(name, fact["seq"], fact["deliveries"], replies))

    def answer(self, back, word):
        """Answers a delivery. It may be an earlier delivery of its message, and it may have been answered before."""
        if not self.deliveries:
            return
        chosen = self.deliveries[max(0, len(self.deliveries) - 1 - back)]
        documented.avoid_answer(self, chosen, word)
        chosen.is_refused |= word.startswith("-NAK")
        if word == "+NXT":
            self.answer_and_pull(chosen)
            return
        before = self.state["consumers"][chosen.consumer]
        self.acknowledge(chosen.replies, word)
        if word in ("-NAK", "-NAK soon"):
            self.redeliver(chosen.consumer)
        if word.startswith("+TERM") and self.glocal.state()["consumers"][chosen.consumer] == before:
            self.idle_terminations.add((chosen.consumer, chosen.seq))

    def redeliver(self, name):
        """Takes a message at once after its `-NAK`. The order of several redeliveries is a documented difference."""
        if self.take(name, 1):
            return

        def state_after_a_pull(side):
            # nats-server gives up a message only while a pull waits, and a short pull may end too early for that.
            if side is self.nats:
                side.pull(name, batch=1, expires=GLANCE_NS)
            return self.state_of(side)

        self.eventually("state", state_after_a_pull)

    def acknowledge(self, replies, word):
        self.same("acknowledgement", lambda side: side.confirmation(replies[side], word.encode(), self.patience_s))

    def answer_and_pull(self, chosen):
        def send(side, **request):
            message = side.connection.request_within(
                self.patience_s, chosen.replies[side], b"+NXT " + json.dumps(request).encode()
            )
            return [message] if message and message.reply else []

        messages = send(self.glocal, no_wait=True)
        expected = send(self.nats, expires=int(self.patience_s * SECOND_NS) if messages else GLANCE_NS)
        self.note_deliveries(chosen.consumer, {self.glocal: messages, self.nats: expected})

    def outlive(self, ack_policy):
        """Acknowledges a delivery whose lease has ended, and whose message was delivered again."""
        self.consumer("slow", {"ack_policy": ack_policy, "ack_wait": SHORT_NS, "max_ack_pending": 1})
        if "slow" not in self.consumers:
            return
        if self.eventually("state", self.state_of)["consumers"]["slow"].get("num_pending"):
            received = {side: side.pull("slow", batch=2, expires=30 * SECOND_NS) for side in self.sides}
            self.same("pull", lambda side: [delivery(message) for message in received[side]])
            self.acknowledge({side: received[side][0].reply for side in self.sides}, "+ACK")
            self.eventually("state", self.state_of)
        self.delete_consumer("slow")

    # ── Lists with many pages, on a stream of their own

    def list_subjects(self):
        def fill_and_list(side):
            with side.scratch_stream() as name:
                subjects = [f"{name}.{number:04}".ljust(250 - number // 10, "x") for number in range(2000)]
                side.connection.request_all((subject, b"") for subject in subjects)
                return len(side.subjects(name))

        self.same("subjects", fill_and_list)

    def list_consumers(self):
        def fill_and_list(side):
            with side.scratch_stream() as name:
                config = {"mem_storage": True, "inactive_threshold": HOUR_NS, "description": "x" * 1000}
                body = json.dumps({"stream_name": name, "config": config}).encode()
                side.connection.request_all((f"$JS.API.CONSUMER.CREATE.{name}", body) for _ in range(300))
                return len(set(side.consumer_names(name)))

        self.same("consumers", fill_and_list)
