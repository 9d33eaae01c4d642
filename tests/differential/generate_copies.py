"""Sequences of steps for `CopyRun`: sources, mirrors and domains. `generate` explains steps.

A sequence has one copy and two origins, `0` and `1`, whose subjects begin with `§.0` and `§.1`. The seed's remainder chooses the
kind of copy and its stores, so that any few seeds in a row have each.
"""

import random

from generate import plain
from leaf import HOME, SITE
from support.chance import some

# Kind of copy, its store, and the store of its first origin.
SHAPES = [
    ("source", HOME, SITE),
    ("bucket", SITE, HOME),
    ("mirror", HOME, SITE),
    ("source", SITE, HOME),
    ("mirror", SITE, SITE),
    ("source", HOME, HOME),
    ("bucket", HOME, SITE),
    ("mirror", SITE, HOME),
]
KEYS = ["a", "a", "b", "c.x"]
SELECTIONS = [
    {"filter_subject": "§.@.a"},
    {"filter_subject": "§.@.*"},
    {"subject_transforms": [{"src": "§.@.a"}, {"src": "§.@.c.>"}]},
    {"subject_transforms": [{"src": "§.@.>", "dest": "§.moved.>"}]},
    {"subject_transforms": [{"src": "§.@.*", "dest": "§.moved.{{wildcard(1)}}"}, {"src": "§.@.c.x", "dest": "§.x"}]},
]


def selection(chance):
    """Returns the messages that a copy takes of an origin. `@` stands for the origin's number."""
    chosen = chance.choice(SELECTIONS) if chance.random() < 0.5 else {}
    return chosen | some(chance, opt_start_seq=(0.2, [2, 3]))


def publish(chance):
    headers = some(
        chance,
        **{
            "Nats-Msg-Id": (0.2, ["1", "2", "3"]),
            "Nats-Rollup": (0.08, ["sub"]),
            "Nats-Expected-Stream": (0.1, ["(stream)"]),
            "Nats-Expected-Last-Sequence": (0.1, ["(last)", "1"]),
            "Nats-Expected-Last-Subject-Sequence": (0.1, ["0"]),
            "KV-Operation": (0.1, ["DEL"]),
            "Binary": (0.1, ["\xff\x00\xfe", "a: b"]),
        },
    )
    size = chance.choice([0, 5, 5, 100, 5000]) if chance.random() < 0.95 else 200_000
    return {
        "do": "publish",
        "origin": chance.choice([0, 0, 1]),
        "key": chance.choice(KEYS),
        "size": size,
        "headers": headers,
    }


def purge_key(chance):
    headers = {"KV-Operation": "PURGE", "Nats-Rollup": "sub"}
    return {"do": "publish", "origin": 0, "key": chance.choice(KEYS), "size": 0, "headers": headers}


def fill(chance):
    return {"do": "fill", "origin": chance.choice([0, 0, 1]), "keys": chance.choices(KEYS, k=chance.choice([3, 8]))}


def remove(chance):
    which = chance.choice([{}, {"keep": 2}, {"filter": "§.0.a"}, {"back": 0}, {"back": 2}])
    return {"do": "remove", "is_at_copy": chance.random() < 0.4, **which}


def add_source(chance):
    return {"do": "add_source", "selection": selection(chance)}


def consume(chance):
    return {"do": "consume", "batch": chance.choice([1, 3]), "word": chance.choice(["+ACK", "+ACK", "+TERM"])}


def get(chance):
    return {"do": "get", "direct": chance.random() < 0.6, "last_by_subj": f"§.0.{chance.choice(KEYS)}"}


WEIGHTS = {
    publish: 16,
    purge_key: 2,
    fill: 3,
    remove: 3,
    add_source: 2,
    consume: 5,
    get: 4,
    plain("drop_source"): 0.5,
    plain("copy_again"): 0.7,
    plain("restart"): 0.5,
}


def sequence(seed, length=25):
    chance = random.Random(seed)
    kind, store, origin_store = SHAPES[seed % len(SHAPES)]
    first = {
        "do": "create",
        "kind": kind,
        "stores": {"copy": store, "origins": [origin_store, chance.choice([HOME, SITE])]},
        # The store at which the client of the copy connects.
        "client_at": chance.choice([HOME, SITE]),
        "history": chance.choice([1, 3]),
        "limits": some(chance, max_msgs=(0.2, [6]), max_msgs_per_subject=(0.2, [2])),
    }
    # The origin has messages and gaps before the copy begins.
    before = [
        {"do": "fill", "origin": 0, "keys": KEYS},
        *(step(chance) for step in chance.choices([publish, remove], k=3)),
    ]
    copy = {"do": "copy", "selection": {} if kind == "bucket" else selection(chance)}
    later = [step(chance) for step in chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=length)]
    return [first, *before, copy, *later, {"do": "mistakes"}]
