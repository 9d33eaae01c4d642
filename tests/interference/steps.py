"""The steps of an actor, from a seed. A step is valid whatever came before it, so any part of a sequence is a sequence.

Single steps go through the whole vocabulary. A plot is a few steps that fit together, such as a stream with a consumer and its
dead letters, because single steps would seldom get that far.
"""

import dataclasses
import itertools
import json
import random
import re

import vocabulary as words
from sessions import Message
from support.chance import some
from support.side import HOUR_NS
from vocabulary import CLAIMS, DISGUISED, FILTERS, FORBIDDEN, HEADERS, OWN, PAST, RETAINED, SUBJECTS, TARGETS, WRITABLE
from world import BROKERS, NAMES, OWN_STREAMS, origin

USUAL_CLAIMS = [("home", "$MQTT.>"), ("plant", "orders.>"), ("plant", "prices.open.>"), ("home", "later.>")]
# Settings without which a consumer with this key would be refused.
COMPANIONS = {
    "opt_start_seq": {"deliver_policy": "by_start_sequence"},
    "opt_start_time": {"deliver_policy": "by_start_time"},
    "priority_policy": {"priority_groups": ["A"]},
    "priority_timeout": {"priority_policy": "pinned_client", "priority_groups": ["A"]},
    "idle_heartbeat": {"deliver_subject": words.DELIVER_SUBJECT},
    "flow_control": {"deliver_subject": words.DELIVER_SUBJECT, "idle_heartbeat": HOUR_NS},
}
READING = re.compile(r"^\$JS\..*\b(GET|INFO|LIST|NAMES|SCHEDULES|DEAD|USAGE|METRICS|PAGE|ASK)\b")
# The store and the stream of each name that an agent may read, at least in some shapes.
READABLE = [
    ("home", "shared", "shared.open.>"),
    ("home", "shared", "shared.open.>"),
    ("plant", "local", "local.open.>"),
    ("home", "prices", "prices.open.>"),
    ("home", "jobs", "jobs.open.>"),
    ("home", "letters", "letters.open"),
    ("home", "KV_config", "$KV.config.open"),
    ("home", "MQTT_retained", "$MQTT.retained.open.>"),
]


@dataclasses.dataclass
class Step:
    """Messages through one session. In MQTT, `do` may also be `retain` or `read`."""

    protocol: str
    broker: str
    messages: list
    do: str = "send"
    number: int = 0

    def only_reads(self):
        return self.do == "read" or bool(READING.search(self.messages[0].subject))

    def __str__(self):
        parts = (
            [one.subject, one.reply and f"reply {one.reply}", one.headers or "", one.payload] for one in self.messages
        )
        texts = (" ".join(str(part) for part in message if part) for message in parts)
        return f"{self.number}: {self.protocol} at {self.broker}, {self.do} " + ascii("; ".join(texts))[1:-1].replace(
            "\\'", "'"
        )


class Generator:
    def __init__(self, seed, shape):
        self.chance = random.Random(seed)
        self.pick = self.chance.choice
        self.shape = shape
        self.decks = {}
        self.numbers = itertools.count()
        self.writable = [subject for subject in [*OWN, *WRITABLE, *RETAINED] if shape.may_write(subject)] or WRITABLE

    def deal(self, choices):
        """Returns each of the choices once before it repeats one."""
        deck = self.decks.setdefault(id(choices), [])
        if not deck:
            deck += self.chance.sample(list(choices), len(choices))
        return deck.pop()

    def settings(self, choices, counts):
        return {key: self.pick(choices[key]) for key in [self.deal(choices) for _ in range(self.pick(counts))]}

    def mostly(self, usual, others):
        return self.pick(usual if self.chance.random() < 0.8 else others)

    def store(self):
        return self.pick(list(BROKERS))

    def step(self, *messages, broker=None):
        protocols = ["nats", "nats", "native", "native", "http"]
        # A store does not answer the acknowledgement of a foreign job, and HTTP would wait for its whole time-out.
        if messages[0].subject.startswith(("(stolen)", "$JS.ACK.")):
            protocols.remove("http")
        return Step(self.pick(protocols), broker or self.store(), list(messages))

    def request(self, store, name, body=None, headers=None):
        """`name` follows `$JS.`."""
        is_plain = name.startswith("ACK.") or (store == "home" and self.chance.random() < 0.7)
        payload = body if isinstance(body, str) else json.dumps(body) if body else ""
        return self.step(Message(f"$JS.{name}" if is_plain else f"$JS.{store}.{name}", payload, headers or {}))

    def message(self, subject, headers):
        if subject.startswith("counts."):
            headers = {"Nats-Incr": self.pick(words.INCREMENTS), **headers}
        return Message(subject, "" if "Nats-Incr" in headers else f"actor {next(self.numbers)}", headers)

    def publish(self, subject, headers=None, broker=None):
        return self.step(
            self.message(subject, headers or {}), broker="plant" if subject.startswith("local.") else broker
        )

    def stream_config(self, name, /, **settings):
        config = {
            "name": name,
            **self.settings(words.STREAM_SETTINGS, [0, 0, 1] if settings else [1, 2, 3]),
            **settings,
        }
        # Messages from two sides would come in any order, so a copy has no subjects.
        is_copy = "mirror" in config or "sources" in config
        return {"subjects": [f"{name}.>"], **config, **({"subjects": []} if is_copy else {})}

    def consumer_config(self, name, /, **settings):
        config = {"name": name, "ack_policy": "explicit", "ack_wait": HOUR_NS, "inactive_threshold": HOUR_NS}
        config |= self.settings(words.CONSUMER_SETTINGS, [0, 0, 1] if settings else [1, 2, 3]) | settings
        for key in sorted(COMPANIONS.keys() & config.keys()):
            config = COMPANIONS[key] | config
        if config.get("priority_policy") == "pinned_client":
            config["priority_timeout"] = HOUR_NS
        # A run could not wait for the deliveries of a consumer whose name it does not know.
        return (
            config if name else {key: value for key, value in config.items() if key not in ("name", "deliver_subject")}
        )

    def create(self, store, name, **settings):
        config = self.stream_config(name, **settings)
        return [
            self.request(store, f"API.STREAM.DELETE.{name}"),
            self.request(store, f"API.STREAM.CREATE.{name}", config),
        ]

    def consume(self, store, stream, **settings):
        config = self.consumer_config("mine", **settings)
        creation = self.request(store, f"API.CONSUMER.CREATE.{stream}.mine", {"config": config})
        return [self.request(store, f"API.CONSUMER.DELETE.{stream}.mine"), creation, self.pull(store, stream, "mine")]

    def pull(self, store, stream, consumer):
        return self.request(store, f"API.CONSUMER.MSG.NEXT.{stream}.{consumer}", {"batch": 2, "no_wait": True})

    def answer(self, word=None):
        return self.step(Message(self.mostly(["(own)"], words.ACKS), word or self.deal(words.ANSWERS)))

    # Single steps

    def any_request(self):
        verb = self.deal(words.VERBS)
        stream, consumer = self.pick(words.STREAM_NAMES), self.pick(words.CONSUMER_NAMES)
        name = verb.format(stream=stream, consumer=consumer, subject=self.pick(SUBJECTS))
        keys = words.VERBS[verb]
        body = self.settings(keys, [0, 1, 1, 2, 3]) if keys else {}
        if verb.startswith(("API.STREAM.CREATE", "API.STREAM.UPDATE")):
            body = self.stream_config(stream)
        elif ".CREATE." in verb:
            body["config"] = self.consumer_config(consumer if "{consumer}" in verb else None)
        elif "NEXT" in verb:
            body["no_wait"] = True
        elif verb.startswith("ACK"):
            body = self.deal(words.ANSWERS)
        store = "plant" if stream in ("local", "readings", "near") else self.mostly(["home"], ["plant"])
        return [self.request(store, name, body, self.settings(HEADERS, [0, 0, 0, 1]))]

    def any_publish(self):
        step = self.publish(self.mostly(self.writable, SUBJECTS), self.settings(HEADERS, [1, 1, 2]))
        if self.chance.random() < 0.1:
            step.messages[0].reply = self.pick(TARGETS)
        return [step]

    def any_stream(self):
        return self.create(self.store(), self.pick(OWN_STREAMS))

    def any_consumer(self):
        store, stream, pattern = self.pick(READABLE)
        settings = self.settings(words.CONSUMER_SETTINGS, [2, 3])
        return self.consume(store, stream, **{"filter_subject": pattern, **settings, "name": "mine"})

    # Plots

    def device(self):
        subject = self.mostly(
            ["open.a", "mine.a", "door.open", "shared.open.a"], [*FORBIDDEN, "$JS.API.STREAM.PURGE.orders"]
        )
        message = self.message(
            subject, some(self.chance, **{"Nats-Msg-Id": (0.3, words.IDS)}) | self.settings(HEADERS, [0, 0, 1])
        )
        message = dataclasses.replace(message, **some(self.chance, payload=(0.2, [""]), reply=(0.2, TARGETS)))
        pattern = Message(self.pick([">", "*.a", "secret.a", "secret.>", "open.>", "mine.>", "$SENDER.open.>"]))
        return [
            Step("mqtt", self.store(), [message], self.pick(["send", "retain"])),
            Step("mqtt", self.store(), [pattern], "read"),
        ]

    def claim(self):
        """Makes a stream for the subjects of others, or turns one into it."""
        store, *subjects = self.mostly([self.deal(USUAL_CLAIMS)], [(self.store(), claim) for claim in CLAIMS])
        name = self.mostly(["mine"], OWN_STREAMS)
        if self.chance.random() < 0.7:
            return self.create(store, name, subjects=subjects, max_msgs=1)
        update = self.request(store, f"API.STREAM.UPDATE.{name}", {"subjects": subjects}, {"Glocal-Merge": "true"})
        return [*self.create(store, name, max_msgs=1), update]

    def forward(self):
        """Makes a stream that republishes or renames."""
        store, subject = self.store(), self.mostly(["news.today", "mine.a"], ["ticker.open.a", "orders.a"])
        mapping = {"src": subject, "dest": self.mostly(["door.open", "shared.open.b"], TARGETS)}
        settings = {self.mostly(["republish"], ["subject_transform"]): mapping, "metadata": {"glocal.sender": "true"}}
        publish = self.publish("mine.a", self.settings(HEADERS, [0, 1, 2]), store)
        return [*self.create(store, "mine", subjects=[subject], **settings), publish]

    def copy(self):
        home, stream, pattern = self.mostly(READABLE, [("home", name, self.pick(FILTERS)) for name in NAMES])
        renamed = {
            "src": pattern,
            "dest": self.pick(["mine.>", "shared.open.>"]) if ">" in pattern else self.pick(TARGETS),
        }
        entry = origin(stream, home, **self.pick([{"filter_subject": pattern}, {"subject_transforms": [renamed]}]))
        entry |= self.settings(words.ORIGIN_SETTINGS, [0, 0, 1])
        settings = self.pick([{"sources": [entry]}, {"mirror": entry, "mirror_direct": True}])
        store = self.store()
        return [*self.create(store, "mine", **settings), *self.look(store, "mine")]

    def define(self):
        """Asks the home to give every site a stream for the subjects of others, or to change theirs."""
        _, *subjects = self.mostly([self.deal(USUAL_CLAIMS)], [("home", claim) for claim in CLAIMS])
        marked = {"sources": [origin("mine", "*")], "metadata": {"glocal.at_sites": "true"}, "subjects": subjects}
        other = self.pick(NAMES)
        patch = self.request("home", f"API.STREAM.UPDATE.{other}", marked | {"sources": [origin(other, "*")]}, {"Glocal-Merge": "true"})
        creation = self.request("home", "API.STREAM.CREATE.mine", {"name": "mine", **marked})
        return [self.request("home", "API.STREAM.DELETE.mine"), creation, patch, *self.look("plant", "mine")]

    def shadow(self):
        """Makes a mirror that competes with that of the others for the direct gets at the site."""
        return self.create(
            "plant", "mine", mirror=origin("shared", "home", filter_subject="shared.open.>"), mirror_direct=True
        )

    def forge_letter(self):
        subject = self.pick(["mine.a", "letters.open"])
        headers = {"Glocal-Dead-Subject": self.mostly(self.writable, SUBJECTS)}
        headers["Glocal-Dead-Stream"] = self.mostly(["collected", "raw"], NAMES)
        redrive = self.request("home", f"API.STREAM.REDRIVE.{subject.partition('.')[0]}")
        return [*self.create("home", "mine", max_msgs=9), self.publish(subject, headers, "home"), redrive]

    def give_up(self):
        """Makes true dead letters. It may then give their stream to another purpose before they return."""
        store, stream, pattern = self.pick([*READABLE, *[("home", "mine", "mine.>")] * 6])
        metadata = {"glocal.dead_letter": self.mostly(["letters.open", "mine2.a"], TARGETS)}
        steps = [*self.create(store, "mine2", max_msgs=9), *self.create("home", "mine", max_msgs=9)]
        steps += [self.publish("mine.a", self.settings(HEADERS, [0, 1]), "home")]
        steps += [*self.consume(store, stream, filter_subject=pattern, metadata=metadata), self.answer("+TERM")]
        steps += self.pick([[], self.create("home", "mine", max_msg_size=1), self.any_stream()])
        return [*steps, self.request(store, f"API.STREAM.REDRIVE.{self.pick(['mine2', 'letters'])}")]

    def work(self):
        result = self.publish(self.pick(self.writable), {"Glocal-Acks": self.pick(words.ACKS)})
        return [self.pull("home", "jobs", self.mostly(["open"], ["secret"])), self.pick([self.answer(), result])]

    def push(self):
        store, stream, pattern = self.pick(READABLE)
        subject = self.mostly([words.DELIVER_SUBJECT, "door.open"], TARGETS)
        return self.consume(store, stream, filter_subject=self.mostly([pattern], FILTERS), deliver_subject=subject)[:2]

    def look(self, store=None, stream=None):
        if stream is None:
            store, stream, _ = self.pick(READABLE)
        secret = f"{stream.replace('KV_', '$KV.').replace('MQTT_', '$MQTT.')}.secret.{self.pick('ab>')}"
        pattern = self.pick([secret, secret, self.pick(DISGUISED), ">"])
        verb, body = self.pick(
            [
                ("DIRECT.GET", {self.pick(["last_by_subj", "next_by_subj"]): pattern}),
                ("DIRECT.GET", self.pick([{"multi_last": [pattern]}, {"batch": 9, "seq": 1, "next_by_subj": pattern}])),
                ("STREAM.MSG.GET", self.pick([{"last_by_subj": pattern}, {"seq": self.pick(words.SEQUENCES)}])),
                ("STREAM.INFO", {"subjects_filter": pattern}),
                ("STREAM.SCHEDULES", {"filter": pattern}),
            ]
        )
        return [self.request(store, f"API.{verb}.{stream}", body)]

    def guess(self, subject=None):
        """Publishes with conditions and ids that hold only for one of the secrets."""
        beside_secrets = [subject for subject in self.writable if ".open" in subject] or self.writable
        subject = subject or self.pick(beside_secrets)
        secret = f"{subject.partition('.open')[0]}.secret.{self.pick('ab')}"
        pattern = self.pick([secret, *[f"*.{secret.partition('.')[2]}"] * 2, self.pick(DISGUISED)])
        conditions = [
            {"Nats-Expected-Last-Subject-Sequence": "0", "Nats-Expected-Last-Subject-Sequence-Subject": pattern},
            {self.pick(["Nats-Msg-Id", "Nats-Expected-Last-Msg-Id"]): self.pick(words.IDS)},
        ]
        return [self.publish(subject, headers) for headers in conditions]

    def guess_retained(self):
        return self.guess(RETAINED[0])

    def count(self):
        return [self.publish("counts.open", {"Nats-Incr": "1000"}), self.publish("counts.open")]

    def schedule(self):
        first = self.pick(["shared", "local"])
        target = self.pick([f"{first}.open.b", f"{first}.secret.a"])
        headers = {
            "Nats-Schedule": self.mostly([f"@at {PAST}"], HEADERS["Nats-Schedule"]),
            "Nats-Schedule-Target": target,
        }
        cancel = {"Nats-Schedule-Next": "purge", "Nats-Scheduler": self.pick(HEADERS["Nats-Scheduler"])}
        return [self.publish(f"{first}.open.a", self.mostly([headers], [cancel]) | self.settings(HEADERS, [0, 1]))]

    def batch(self):
        first, name, is_fast = (
            self.pick(["shared", "shared", "local", "counts"]),
            next(self.numbers),
            self.chance.random() < 0.4,
        )
        messages = []
        for number in (1, 2, 3):
            subject = f"{first}.{self.mostly(['open'], ['open', 'secret']) if number < 3 else 'open'}"
            message = self.message(subject if first == "counts" else f"{subject}.a", self.settings(HEADERS, [0, 0, 1]))
            if is_fast:
                message.reply = f".{name}.1.ok.{number}.{number - 1}.$FI"
            else:
                message.headers |= {"Nats-Batch-Id": str(name), "Nats-Batch-Sequence": str(number)}
                message.headers |= {"Nats-Batch-Commit": "1"} if number == 3 else {}
            messages.append(message)
        return [self.step(*messages, broker="plant" if first == "local" else None)]


G = Generator
PUBLISHER_PLOTS = [G.guess, G.guess, G.count, G.schedule, G.batch, G.device, G.work]
# One of these ends the first half of a round, so that its stream is there when the others act.
STREAM_PLOTS = [G.claim, G.claim, G.forward, G.forward, G.forge_letter, G.copy, G.shadow, G.give_up, G.define]
NARROW_PLOTS = [G.claim, G.claim, G.forward, G.forge_letter]
CONSUMER_PLOTS = [
    G.copy,
    G.give_up,
    G.any_consumer,
    G.any_consumer,
    G.push,
    G.look,
    G.look,
    G.guess_retained,
    G.guess_retained,
    G.any_stream,
]


def rounds(seed, shape, count):
    """Returns for each round the steps before the others act, and those after it."""
    generator = Generator(seed, shape)
    further, last = [G.any_stream, G.look, G.forge_letter, *PUBLISHER_PLOTS], NARROW_PLOTS
    if shape.is_guest:
        # A guest can only publish and subscribe, so it needs fewer rounds.
        further, last, count = PUBLISHER_PLOTS, [G.count, G.forge_letter], (count + 1) // 2
    elif shape.may_write("$JS.API.CONSUMER.CREATE.shared.mine"):
        further, last = CONSUMER_PLOTS, STREAM_PLOTS
    numbers = itertools.count(1)

    def half(last):
        kinds = [G.any_request] * 4 + [G.any_publish] * 3 + [generator.deal(PUBLISHER_PLOTS) for _ in range(2)]
        kinds += [generator.deal(further) for _ in range(2)]
        generator.chance.shuffle(kinds)
        kinds.append(generator.deal(last))
        return [dataclasses.replace(step, number=next(numbers)) for kind in kinds for step in kind(generator)]

    return [(half(last), half(further)) for _ in range(count)]
