"""Sequences of steps from a seed. A step is a dictionary; its key `do` names a method of `Run`.

A step is valid whatever came before it, so any part of a sequence is a sequence. `§` stands for the first token of the
stream's subjects. Header texts are Latin-1, so that each character is one byte.
"""

import random

from support.chance import some
from support.side import HOUR_NS

SUBJECTS = ["§.a", "§.a", "§.b", "§.c.x"]
SCHEDULES = ["§.later.1", "§.later.2"]
FILTERS = [["§.a"], ["§.b"], ["§.c.>"], ["§.*"], ["§.a", "§.b"], ["§.>"]]
CONSUMERS = ["C", "C", "C", "D", "L" * 255]
IDS = ["1", "2", "M\xfcller", "M\xf6ller", "1\xc2\xa0"]
ANSWERS = [
    *["+ACK", "+ACK", "+ACK", "", "+OK", "+NXT", "+WPI", "+TERM", "+TERM no milk"],
    *["-NAK", "-NAK", "-NAK", "-NAK soon", "-NAK 1h", '-NAK {"delay":3600000000000}', '-NAK{"delay":3600000000000}'],
]


def limits(chance):
    return some(
        chance,
        discard=(0.6, ["old", "new"]),
        max_msgs=(0.35, [-1, 1, 3, 6]),
        max_bytes=(0.25, [-1, 300, 600]),
        max_msgs_per_subject=(0.25, [-1, 1, 2]),
        max_msg_size=(0.1, [-1, 60]),
        discard_new_per_subject=(0.08, [True, False]),
        max_consumers=(0.05, [1]),
        consumer_limits=(0.08, [{"max_ack_pending": 3}, {"inactive_threshold": HOUR_NS}]),
        deny_delete=(0.04, [True]),
        deny_purge=(0.04, [True]),
    )


def create(chance):
    config = {"retention": chance.choice(["limits", "workqueue", "interest"])}
    config |= some(chance, allow_rollup_hdrs=(0.5, [True]), first_seq=(0.2, [62, 1020]))
    # Most limits treat schedules differently on purpose, so a stream begins with one or the other.
    config |= {"allow_msg_schedules": True} if chance.random() < 0.3 else limits(chance)
    return {"do": "create", "config": config}


def update(chance):
    rare = some(chance, sealed=(0.06, [True]), retention=(0.1, ["limits", "interest", "workqueue"]))
    return {"do": "update", "changes": {**limits(chance), **rare}}


def publish(chance):
    headers = some(
        chance,
        **{
            "Nats-Msg-Id": (0.3, IDS),
            "Nats-Rollup": (0.08, ["sub", "sub", "all", "other"]),
            "Nats-Expected-Stream": (0.02, ["other"]),
            "Nats-Expected-Last-Sequence": (0.06, ["(last)", "1"]),
            "Nats-Expected-Last-Msg-Id": (0.06, IDS),
            "Nats-Expected-Last-Subject-Sequence": (0.08, ["(last)", "0"]),
            "Nats-Scheduler": (0.01, SCHEDULES),
            "Binary": (0.1, ["\xff\x00\xfe", "a: b"]),
        },
    )
    status = some(chance, status=(0.06, [" 503", " 100 Idle Heartbeat"]))
    size = chance.choice([0, 1, 5, 5, 40, 100]) if chance.random() < 0.98 else chance.choice([700_000, "largest"])
    return {"do": "publish", "subject": chance.choice(SUBJECTS), "size": size, "headers": headers, **status}


def fill(chance):
    return {"do": "fill", "subjects": chance.choices(SUBJECTS, k=chance.choice([3, 5, 8]))}


def schedule(chance):
    pattern = chance.choice(["@at 2020-01-01T00:00:00Z", "@at 2100-01-01T00:00:00Z", "@every 10h", "@every 1ms"])
    headers = {"Nats-Schedule": pattern, "Nats-Schedule-Target": chance.choice([*SUBJECTS, "other"])}
    return {"do": "schedule", "subject": chance.choice(SCHEDULES), "headers": headers}


def cancel(chance):
    headers = {
        "Nats-Schedule-Next": chance.choice(["purge", "purge", "purge", "2100-01-01T00:00:00Z"]),
        "Nats-Scheduler": chance.choice([*SCHEDULES, *SCHEDULES, "§.a"]),
    }
    return {"do": "publish", "subject": chance.choice(SUBJECTS), "size": 1, "headers": headers}


def consumer(chance):
    config = some(
        chance,
        filter_subjects=(0.4, FILTERS),
        max_deliver=(0.3, [1, 2, 3]),
        max_ack_pending=(0.2, [2, 4]),
        backoff=(0.1, [[HOUR_NS, HOUR_NS]]),
        headers_only=(0.05, [True]),
        deliver_policy=(0.2, ["last", "new", "by_start_sequence"]),
    )
    if config.get("deliver_policy") == "by_start_sequence":
        config["opt_start_seq"] = chance.choice([1, 3, 64])
    config["ack_policy"] = chance.choice(["explicit", "explicit", "explicit", "all", "all", "none"])
    return {"do": "consumer", "name": chance.choice(CONSUMERS), "config": config}


def pull(chance):
    return {"do": "pull", "consumer": chance.randrange(6), "batch": chance.choice([1, 2, 5])}


def answer(chance):
    return {"do": "answer", "back": chance.choice([0, 0, 1, 1, 2, 3, 5]), "word": chance.choice(ANSWERS)}


def outlive(chance):
    return {"do": "outlive", "ack_policy": chance.choice(["explicit", "all"])}


def delete_consumer(chance):
    return {"do": "delete_consumer", "name": chance.choice(CONSUMERS)}


def purge(chance):
    return {
        "do": "purge",
        **some(chance, filter=(0.5, ["§.a", "§.*", "§.later.1"]), keep=(0.3, [1, 2]), back=(0.3, [0, 2])),
    }


def delete(chance):
    return {"do": "delete", "back": chance.randrange(5)}


def get(chance):
    which = chance.choice(
        [
            {"back": chance.randrange(5)},
            {"last_by_subj": chance.choice(["§.a", "§.*"])},
            {"back": chance.randrange(5), "next_by_subj": "§.b"},
            {"time_back": chance.randrange(4)},
            {"time_back": chance.randrange(4), "next_by_subj": "§.a"},
        ]
    )
    return {"do": "get", "direct": chance.random() < 0.5, **which}


def plain(name):
    return lambda _: {"do": name}


WEIGHTS = {
    publish: 20,
    fill: 6,
    pull: 16,
    answer: 22,
    consumer: 6,
    update: 5,
    get: 5,
    schedule: 4,
    purge: 3,
    delete: 3,
    cancel: 2,
    outlive: 1,
    delete_consumer: 1,
    plain("expire"): 1,
    plain("restart"): 0.4,
    plain("list_subjects"): 0.05,
    plain("list_consumers"): 0.05,
}


def sequence(seed, length=40):
    chance = random.Random(seed)
    kinds = [create, consumer, fill, *chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=length)]
    steps = [kind(chance) for kind in kinds]
    steps[0]["name_bytes"] = chance.choice([10, 10, 10, 255])
    if steps[0]["config"]["retention"] == "workqueue":
        # A work queue refuses most random consumers.
        for config in (step["config"] for step in steps if step["do"] == "consumer" and chance.random() < 0.9):
            config |= {"ack_policy": "explicit", "deliver_policy": "all", "opt_start_seq": 0}
    return steps
