"""Steps for mappings, batches, counters, priority groups, cron and advisories.

A run has three streams: one with the settings, one with the jobs of a priority group, and an archive of the advisories of both.
The state also has the republished messages, the advisories, and all that each pull has got. No step leaves a batch open, and
pulls and pins last an hour, so no timer changes the state.
"""

import base64
import contextlib
import json

import documented
from lockstep import STREAM_CONFIG, Run, configured
from support.side import CONSUMER_STATE, HOUR_NS, content, header, header_block, numbers, outcome, picked, status

SETTINGS = ("republish", "subject_transform", "allow_atomic", "allow_batched", "allow_msg_counter", "duplicate_window")
GROUP_CONFIG = ("priority_policy", "priority_groups", "priority_timeout")
ADVISORY = "$JS.EVENT.ADVISORY"
ADVISORY_KEYS = ("type", "stream", "consumer", "action", "batch", "reason", "group", "stream_seq", "deliveries")
CONFIRMATION = ("type", "seq", "last_seq", "duplicate", "val", "batch", "count")


def advisory(subject, payload):
    return subject, picked(json.loads(payload), ADVISORY_KEYS)


def deletion(kind, **names):
    """Returns the advisory that nats-server sends for a deleted stream or consumer."""
    facts = {"type": f"io.nats.jetstream.advisory.v1.{kind}_action", **names, "action": "delete"}
    return ".".join([ADVISORY, kind.upper(), "DELETED", *names.values()]), facts


def confirmation(message):
    """Returns the facts of an answer to a publish. The answer to a message that waits in its batch is empty."""
    answer = json.loads(message.payload or "{}")
    return outcome(answer) | picked(answer, CONFIRMATION) | picked({"status": status(message)}, ["status"])


class Observer:
    """Everything that one server sends unasked."""

    def __init__(self, side, run):
        self.side = side
        self.run = run
        self.advisory_inboxes = [side.connection.subscribe(subject) for subject in run.advisory_subjects]
        self.republished_inbox = side.connection.subscribe(f"r{run.token}.>")
        self.republished = []
        self.archived = []
        # Inbox of each pull from the priority group.
        self.pulls = []

    def advisories(self):
        return sorted((advisory(one.subject, one.payload) for inbox in self.advisory_inboxes for one in inbox), key=str)

    def archived_advisories(self):
        while "error" not in (one := self.side.stored({"seq": len(self.archived) + 1}, self.run.archive)):
            self.archived.append(advisory(one["subject"], base64.b64decode(one["data"])))
        return sorted(self.archived, key=str)

    def republished_facts(self):
        while self.republished_inbox:
            message = self.republished_inbox.pop(0)
            facts = documented.without_path(content(message.subject, message.headers, message.payload))
            self.republished.append(documented.without_last_sequence(self.run, facts))
        return self.republished

    def deliveries(self):
        """Returns the messages of all pulls in the order of their sequences."""
        return sorted((one for inbox in self.pulls for one in inbox if one.reply), key=lambda one: numbers(one)[1])

    def pins(self):
        return list(dict.fromkeys(filter(None, (header(one, "Nats-Pin-Id") for one in self.deliveries()))))

    def pin_number(self, pin):
        """Pins are random texts, so they are compared by their order."""
        return self.pins().index(pin) + 1 if pin in self.pins() else pin

    def pulled(self):
        def facts(message):
            if message.reply:
                return numbers(message)[1], self.pin_number(header(message, "Nats-Pin-Id"))
            # nats-server has two texts for a wrong pin.
            is_wrong_pin = status(message) == documented.WRONG_PIN
            return status(message) if is_wrong_pin else message.headers.split(b"\r\n")[0].decode()

        return [list(map(facts, inbox)) for inbox in self.pulls]


class SettingsRun(Run):
    stream_config = STREAM_CONFIG + SETTINGS

    def __init__(self, servers, first_step, patience_s):
        super().__init__(servers, first_step, patience_s)
        self.jobs = "j" + self.stream
        self.archive = "a" + self.stream
        self.advisory_subjects = [
            subject
            for name in (self.stream, self.jobs)
            for subject in (f"{ADVISORY}.STREAM.*.{name}", f"{ADVISORY}.CONSUMER.*.{name}.*")
        ]
        self.observers = {side: Observer(side, self) for side in self.sides}
        # Configuration of the consumer with the priority group, and the requests of its pulls, with numbers for pins.
        self.group_config = None
        self.requests = []
        self.finished_jobs = 0
        self.batches = 0
        # True if the last atomic batch began with a roll-up of the whole stream.
        self.has_rolled_up = False

    def close(self):
        for side in self.sides:
            for name in (self.archive, self.jobs):
                side.api(f"STREAM.DELETE.{name}")
        super().close()

    def settle(self):
        """Compares the parts of the state one by one, so that a report shows only the part that differs."""
        super().settle()
        if self.group_config:
            self.eventually("priority group", self.state_of_group, self.is_at_rest)
        self.eventually("republished messages", self.look(Observer.republished_facts))
        self.await_advisories()

    def look(self, method):
        def facts(side):
            side.connection.flush()
            return method(self.observers[side])

        return facts

    def await_advisories(self):
        published = self.eventually("advisories", self.look(Observer.advisories))
        if published != sorted(self.observers[self.nats].archived, key=str):
            self.eventually("archive", self.look(Observer.archived_advisories), lambda stored: stored == published)

    def compare_contents(self):
        super().compare_contents()
        self.delete_streams()

    def delete_streams(self):
        """nats-server can lose the advisories of a stream that ends, so those of Glocal are compared with their list."""
        expected = [deletion("stream", stream=self.stream), deletion("stream", stream=self.jobs)]
        expected += [deletion("consumer", stream=self.jobs, consumer="G")] if self.group_config else []
        expected = sorted(expected + self.observers[self.nats].advisories(), key=str)
        for name in (self.stream, self.jobs):
            self.same("delete stream", lambda side, name=name: outcome(side.api(f"STREAM.DELETE.{name}")))
        for method in (Observer.advisories, Observer.archived_advisories):
            look = self.look(method)
            self.eventually("deletion", lambda side, look=look: look(side) if side is self.glocal else expected)

    # ── Streams

    def create(self, config, **_names):
        self.add_stream(self.archive, subjects=self.advisory_subjects)
        self.add_stream(self.jobs)
        self.configure("CREATE", config)

    def add_stream(self, name, **config):
        request = f"STREAM.CREATE.{name}"
        return self.same("create", lambda side: configured(side.api(request, {"name": name, **config}), SETTINGS[:-1]))

    @contextlib.contextmanager
    def other_stream(self, **config):
        name = "o" + self.stream
        try:
            self.add_stream(name, **{"subjects": [f"{name}.>"], **config})
            yield name
        finally:
            for side in self.sides:
                side.api(f"STREAM.DELETE.{name}")

    def try_stream(self, config):
        with self.other_stream(**config):
            pass

    def update(self, changes):
        documented.avoid_settings(self.config | changes)
        # Glocal has no advisory for an update that changes nothing.
        super().update({**changes, "description": self.config.get("description", "") + "+"})

    def purge(self, **request):
        documented.avoid_unused_purge("last_seq" not in self.state)
        super().purge(**request)

    # ── Messages

    def compose(self, message, **added):
        """Returns the subject, the payload and the header block of a message."""
        headers = {name: value.replace("(last)", str(self.seq(0))) for name, value in message["headers"].items()}
        self.published += 1
        payload = b"%d" % self.published
        if self.config.get("allow_msg_counter") and "Nats-Incr" not in headers:
            headers["Nats-Incr"] = message["increment"]
            payload = b""
        documented.avoid_publish(self, message["subject"], headers, len(payload))
        return message["subject"], payload, header_block(headers | added)

    def single(self, message):
        publish = self.compose(message)
        self.same("publish", lambda side: confirmation(side.connection.request(*publish)))

    def await_answers(self, side):
        """Returns when the stream has answered all earlier publishes. It answers in order, and refuses this one."""
        side.connection.request(f"{self.token}.a", b"", header_block({"Nats-Expected-Stream": "other"}))

    def batch_id(self, fault):
        self.batches += 1
        return str(self.batches).ljust(65 if fault == "long id" else 1, "x")

    def atomic(self, messages, commit, at, fault=None):
        """Sends an atomic batch, with a fault at the message with the index `at`."""
        batch = self.batch_id(fault)
        self.has_rolled_up = messages[0]["headers"].get("Nats-Rollup") == "all"
        if commit == "eob":
            messages = [*messages, {**messages[0], "headers": {}}]
        publishes = []
        for index, message in enumerate(messages):
            is_last = index == len(messages) - 1
            shift = {"gap": 1, "repeat": -1}.get(fault, 0) if index >= max(at, fault == "repeat") else 0
            added = {"Nats-Batch-Id": batch, "Nats-Batch-Sequence": index + 1 + shift}
            if is_last:
                added["Nats-Batch-Commit"] = commit
            if index == at and fault == "no sequence" and not is_last:
                del added["Nats-Batch-Sequence"]
            if index == at and fault == "high level":
                added["Nats-Required-Api-Level"] = 99
            if index == at and fault == "intruder":
                publishes.append(self.compose({**message, "headers": {}}))
            publishes.append(self.compose(message, **added))

        def send(side):
            inboxes = [side.connection.start_request(*publish) for publish in publishes]
            self.await_answers(side)
            return [{"to": index, **confirmation(one)} for index, inbox in enumerate(inboxes) for one in inbox]

        self.same("atomic batch", send)

    def fast(self, messages, flow, gaps, ends_bare, at, fault=None):
        """Sends a fast batch, with a fault after the message with the index `at`."""
        documented.avoid_fast_batch(messages)
        start, append, append_and_end, end, ping = range(5)
        batch = self.batch_id(fault)
        bare = (messages[0]["subject"], b"", b"")
        publishes = []
        number = 0
        for index, message in enumerate(messages):
            number += 1
            ends = index == len(messages) - 1 and not ends_bare
            publishes.append((number, append_and_end if ends else append if index else start, self.compose(message)))
            if index == at and not ends:
                number += 2 * (fault == "gap")
                publishes += [(number, ping, bare)] * (fault == "ping")
        publishes += [(number + 1, end, bare)] * ends_bare

        def send(side):
            prefix = f"_INBOX.{self.stream}.{batch}"
            inbox = side.connection.subscribe(f"{prefix}.>")
            for number, action, publish in publishes:
                side.connection.publish(*publish, reply=f"{prefix}.{flow}.{gaps}.{number}.{action}.$FI")
            self.await_answers(side)
            return list(map(confirmation, inbox))

        self.same("fast batch", send)

    def relay(self, subjects):
        """Lets another stream store the republished messages."""
        documented.avoid_relay(self)
        republished = self.observers[self.nats].republished
        before = len(republished)
        with self.other_stream(subjects=[f"r{self.token}.>"]) as name:
            for subject in subjects:
                self.single({"subject": subject, "headers": {}})
            self.settle()
            for seq in range(1, len(republished) - before + 1):
                self.eventually(
                    "relayed message",
                    lambda side, seq=seq: documented.without_path(side.get({"seq": seq}, name)),
                    lambda found: "error" not in found,
                )

    # ── Priority groups

    def state_of_group(self, side):
        info = side.api(f"CONSUMER.INFO.{self.jobs}.G")
        observer = self.observers[side]
        groups = [(one["group"], observer.pin_number(one.get("pinned_client_id"))) for one in info["priority_groups"]]
        pulls = observer.pulled()
        for ours, pull in zip(self.observers[self.glocal].pulled(), pulls, strict=True):
            if documented.is_rejected_early(ours, pull):
                pull.append(documented.WRONG_PIN)
                info["num_waiting"] -= 1
        return {**picked(info, (*CONSUMER_STATE, "num_waiting")), "groups": groups, "pulls": pulls}

    def waiting(self, state):
        """Returns the requests of the pulls that wait. A pull that was pinned has the number of its pin as `id`."""
        return [
            request | ({"id": got[-1][1]} if got else {})
            for request, got in zip(self.requests, state["pulls"], strict=True)
            if len(got) < request["batch"] and not any(isinstance(one, str) for one in got)
        ]

    def is_at_rest(self, state):
        """Returns false while a delivery is due. Both servers may be late with it, and their states equal for that reason."""
        levels = {"min_pending": state.get("num_pending", 0), "min_ack_pending": state.get("num_ack_pending", 0)}
        ((_, pin),) = state["groups"]

        def is_due(request):
            conditions = [request[key] <= level for key, level in levels.items() if key in request]
            return (request.get("id") or None) == pin and (any(conditions) or not conditions)

        return "num_pending" not in state or not any(map(is_due, self.waiting(state)))

    def add_consumer(self, name, config):
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": HOUR_NS, **config}
        request = f"CONSUMER.CREATE.{self.jobs}.{name}", {"stream_name": self.jobs, "config": config}
        return "error" not in self.same("consumer", lambda side: configured(side.api(*request), GROUP_CONFIG))

    def remove_consumer(self, name):
        self.same("delete consumer", lambda side: outcome(side.api(f"CONSUMER.DELETE.{self.jobs}.{name}")))

    def group(self, config):
        """Replaces the consumer with the priority group, if the new configuration is valid."""
        if not self.add_consumer("trial", config):
            return
        self.remove_consumer("trial")
        self.remove_consumer("G")
        self.add_consumer("G", config)
        self.group_config = config
        self.requests = []
        self.finished_jobs = 0
        for observer in self.observers.values():
            observer.pulls = []

    def compete(self, claims, request):
        """Adds a pull that waits."""
        if not self.group_config:
            return
        request = {"group": "A", "expires": HOUR_NS, **claims[self.group_config["priority_policy"]], **request}
        names_latest = request.get("id") == "(latest)"
        self.requests.append(request | ({"id": len(self.observers[self.nats].pins())} if names_latest else {}))
        for side, observer in self.observers.items():
            pin = {"id": ["", *observer.pins()][-1]} if names_latest else {}
            subject = f"$JS.API.CONSUMER.MSG.NEXT.{self.jobs}.G"
            observer.pulls.append(side.connection.start_request(subject, json.dumps(request | pin).encode()))

    def add_job(self):
        self.same("publish", lambda side: side.publish(self.jobs, b"job", b""))

    def finish_job(self):
        if self.finished_jobs < len(self.observers[self.nats].deliveries()):
            replies = {side: one.deliveries()[self.finished_jobs].reply for side, one in self.observers.items()}
            self.acknowledge(replies, "+ACK")
            self.finished_jobs += 1

    def unpin(self, group):
        self.same("unpin", lambda side: outcome(side.api(f"CONSUMER.UNPIN.{self.jobs}.G", {"group": group})))

    # ── Advisories and schedules

    def give_up(self):
        """Ends a job with `+TERM`, so that the archive gets the advisory for a dead letter."""
        self.add_job()
        self.add_consumer("T", {"deliver_policy": "last"})
        request = f"$JS.API.CONSUMER.MSG.NEXT.{self.jobs}.T"
        self.acknowledge({side: side.connection.request(request).reply for side in self.sides}, "+TERM no milk")
        self.await_advisories()
        self.remove_consumer("T")

    def cron(self, patterns):
        """Compares the patterns that are accepted. They may be due at any moment, so sequences do not count."""
        with self.other_stream(allow_msg_schedules=True) as name:
            for pattern in patterns:
                block = header_block({"Nats-Schedule": pattern.strip(), "Nats-Schedule-Target": f"{name}.due"})
                self.same(
                    "cron",
                    lambda side, block=block: (block, side.publish(f"{name}.cron", b"", block).get("error")),
                )

    def tick(self, period_s):
        """Compares the first message of a cron schedule. Its next time must fit the pattern."""

        def first_copy(side):
            facts = side.get({"seq": 1, "next_by_subj": f"{name}.due"}, name)
            if "error" not in facts:
                (line,) = (line for line in facts["headers"] if line.startswith("Nats-Schedule-Next"))
                facts["headers"].remove(line)
                facts["seconds beside the pattern"] = float(line.rpartition(":")[2].removesuffix("Z")) % period_s
            return facts

        with self.other_stream(allow_msg_schedules=True) as name:
            headers = {"Nats-Schedule": f"*/{period_s} * * * * *", "Nats-Schedule-Target": f"{name}.due", "Colour": "red"}
            self.same("publish", lambda side: side.publish(f"{name}.cron", b"tick", header_block(headers)))
            self.eventually("cron", first_copy, lambda found: "error" not in found)
