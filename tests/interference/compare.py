"""Compares what a client has seen in two runs. The masks here are the list "What a store cannot hide" in docs/reference/security.md."""

import base64
import json
import re

from sessions import Message
from support.packets import Reader
from world import ACTOR, UNDISTURBED, matches_any

# Texts that differ between any two runs: the tenant, times, the numbers of deliveries, and names that the store invents.
ACCIDENTS = [
    (re.compile(r"Glocal-Mqtt-Writer: [0-9a-f ]+"), "Glocal-Mqtt-Writer: (writer)"),
    (re.compile(rf"t\d{{9}}[ab]|{UNDISTURBED}"), "(tenant)"),
    (re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z"), "(time)"),
    (re.compile(r"(\$JS\.ACK\.[\w.-]+)\.\d+\.\d+(\.\d+)\b"), r"\1.(delivery)\2"),
    (re.compile(r"(?<![0-9a-f])(?=\d*[a-f]|\d{16}\b)[0-9a-f]{16,32}\b"), "(name)"),
    (re.compile(r"(_INBOX\.\(tenant\)[\w-]*|_INBOX\.others[\w-]*)\.\d+"), r"\1"),
]
ACCIDENTAL_KEYS = {
    "consumer_seq",
    "delivery",
    "active",
    "active_before",
    "oldest_age",
    "pause_remaining",
    "id",
    "pinned_id",
    "Nats-Pin-Id",
}
ACCIDENTAL_KEYS |= {"pinned_client_id", "lag"}
# These name the connection of a publisher, by a random number and a time, and by its session.
ACCIDENTAL_KEYS |= {"Glocal-Mqtt-Writer", "Glocal-Mqtt-Queued"}
# The time and the sequence of a copied message at its first store.
ACCIDENTAL_KEYS |= {"Glocal-Origin"}
# The tenant's usage. The fences of a run count there, too.
USAGE_KEYS = {"storage", "api", "published", "memory_bytes", "lost", "bytes", "used_bytes", "queued_bytes", "retained_bytes"}
# Sequences and counts of a stream that the actor shares.
SHARED_KEYS = {"state", "seq", "stream_seq", "redriven", "Nats-Sequence", "Nats-Last-Sequence", "Glocal-Dead-Sequence"}
SHARED_KEYS |= {"looked", "delivered", "next_new"}
# Marks of a message that a store has moved. Its sender is that of the original, whose subject is another one.
MOVED = {"Glocal-Dead-Subject", "Nats-Stream-Source"}


def plain(value, masked=frozenset()):
    """Returns a value without accidents, and without the masked keys. Texts with JSON or base64 become what they hold."""
    if isinstance(value, Message):
        value = {key: part for key, part in vars(value).items() if part}
    if isinstance(value, dict):
        decoded = {key: base64.b64decode(value[key]).decode("latin-1") for key in ("data", "hdrs") if value.get(key)}
        return {
            key: plain(part, masked) for key, part in (value | decoded).items() if key not in ACCIDENTAL_KEYS | masked
        }
    if isinstance(value, list):
        return [plain(part, masked) for part in value if not is_fence(part)]
    if not isinstance(value, str):
        return value
    if value.startswith("\x01\0"):
        return without_ages(value)
    if value[:1] in ("{", "["):
        try:
            return plain(json.loads(value), masked)
        except ValueError:
            pass
    for pattern, replacement in ACCIDENTS:
        value = pattern.sub(replacement, value)
    return re.sub(r"(\.1|\.2)\.\d+(\.\(delivery\))", r"\1\2", value) if "seq" in masked else value


def without_ages(page):
    """Returns the range of a page of retained messages, and the name, the headers and the payload of each."""
    reader = Reader(page.encode("latin-1"))
    parts = [reader.take(17).hex()]
    while reader.data:
        reader.value("I")
        parts += [plain(reader.take(reader.value("I")).decode("latin-1")) for _ in range(3)]
    return parts


def is_fence(item):
    return isinstance(item, dict) and "fence" in (item.get("stream"), item.get("config", {}).get("name"))


def text_of(value):
    return json.dumps(value, sort_keys=True)


def answers_of(answers):
    """Returns what the actor learns from some answers. "No responders" depends on the time at which a subscription arrives."""
    answers = plain([answer for answer in answers if answer.headers.get("Status") != "503"], USAGE_KEYS)
    for body in (answer.get("payload") for answer in answers):
        # Invented names decide the order of consumers.
        for key in ("consumers", "metrics"):
            if isinstance(body, dict) and isinstance(body.get(key), list):
                body[key].sort(key=text_of)
    return answers


def heard_by_actor(messages):
    return sorted(plain(messages), key=text_of)


class View:
    """What the others have seen in one round, apart from the actor's names."""

    def __init__(self, shape, results, streams, heard):
        self.shape = shape
        self.parts = {}
        # Messages under the actor's names that show another agent as their sender. The actor may delete them, but not make them.
        self.attributed = set()
        for number, (stream, what, answers) in enumerate(results):
            self.parts[f"the answer to {what} ({number})"] = plain(answers, self.masks(stream))
        for store, info, messages in streams:
            config = info["config"]
            name = f"the stream {config['name']} at {store}"
            # The actor's consumers and copies count for any stream of which it may read a part.
            masks = self.masks(config["name"]) | {"consumer_count", "Nats-Num-Pending"}
            self.parts[name] = plain(info, masks)
            kept = [
                one
                for one in messages
                if self.keeps(name, one, one.headers["Nats-Subject"], config.get("subjects", []))
            ]
            self.parts[f"the messages in {name}"] = plain(kept, masks)
        kept = [one for one in heard if self.keeps("a subscription", one, one.filter.removeprefix("$SENDER."), [">"])]
        kept = [Message(one.subject, one.payload, one.headers, filter=one.filter) for one in kept]
        self.parts["the subscriptions"] = sorted(plain(kept), key=text_of)

    def masks(self, stream):
        return SHARED_KEYS if self.shape.shares(stream) else set()

    def keeps(self, place, message, subject, subjects):
        """Returns false for a message that the actor could have published to this place itself."""
        subject = message.subject if subject.endswith(">") else subject
        if not (self.shape.may_write(subject) and matches_any(subjects, subject)):
            return True
        sender = message.headers.get("Glocal-Sender", "")
        # A tenant alone names no agent.
        if "/" in sender and not sender.endswith(f"/{ACTOR}") and not MOVED & message.headers.keys():
            self.attributed.add(plain(f"{place} has '{message.payload}' on {subject} from {sender}"))
        return False


def difference(one, other, path=""):
    """Returns the first place at which two values differ, with both sides, or None."""
    if one == other:
        return None
    if isinstance(one, dict) and isinstance(other, dict):
        key = next(key for key in [*one, *other] if one.get(key) != other.get(key) or (key in one) != (key in other))
        if key in one and key in other:
            return difference(one[key], other[key], f"{path}.{key}")
    if isinstance(one, list) and isinstance(other, list):
        if len(one) == len(other) == 1:
            return difference(one[0], other[0], path)
        if only := [[item for item in left if item not in right] for left, right in ((one, other), (other, one))]:
            one, other = only if any(only) else (one, other)
    return path.lstrip("."), text_of(one)[:400], text_of(other)[:400]
