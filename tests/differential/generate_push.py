"""Sequences of steps for `PushRun`: push consumers, buckets, time to live and batched gets. `generate` explains steps."""

import random

import generate
from generate import FILTERS, SUBJECTS, plain
from support.chance import some
from support.side import HOUR_NS

CONSUMERS = ["C", "C", "D", "E"]
# The stream that the libraries make for a key-value bucket.
BUCKET = {"retention": "limits", "discard": "new", "allow_rollup_hdrs": True, "deny_delete": True}
# The consumer that the libraries make for a watcher. Only the step `idle` waits for a heartbeat.
ORDERED = {"ack_policy": "none", "max_deliver": 1, "flow_control": True, "idle_heartbeat": HOUR_NS}
TIMES_TO_LIVE = ["1h", "1h", "1h", "7200", "1h30m", "0", "500ms", "-5", "soon", "never"]


def create(chance):
    is_bucket = chance.random() < 0.6
    if is_bucket:
        config = {**BUCKET, "max_msgs_per_subject": chance.choice([1, 1, 2, 5])}
    else:
        config = {"retention": chance.choice(["limits", "limits", "limits", "interest", "workqueue"])}
        config |= some(chance, allow_rollup_hdrs=(0.5, [True]), first_seq=(0.2, [62]), max_msgs=(0.2, [6]))
    config |= some(chance, allow_msg_ttl=(0.6, [True]), subject_delete_marker_ttl=(0.3, [HOUR_NS]))
    return {"do": "create", "config": config, "name_bytes": 10, "prefix": "$KV." if is_bucket else ""}


def update(chance):
    changes = some(
        chance,
        max_msgs_per_subject=(0.6, [1, 2, 5]),
        allow_msg_ttl=(0.3, [True, False]),
        subject_delete_marker_ttl=(0.2, [0, 1000, HOUR_NS]),
    )
    return {"do": "update", "changes": changes}


def put(chance):
    """Puts, creates, updates, deletes or purges a key."""
    marker = chance.choice([{}, {}, {}, {}, {"KV-Operation": "DEL"}, {"KV-Operation": "PURGE", "Nats-Rollup": "sub"}])
    headers = some(
        chance, **{"Nats-Expected-Last-Subject-Sequence": (0.2, ["0", "(last)"]), "Nats-TTL": (0.2, TIMES_TO_LIVE)}
    )
    size = 0 if marker else chance.choice([0, 5, 5, 100, 5000])
    return {"do": "publish", "subject": chance.choice(SUBJECTS), "size": size, "headers": marker | headers}


def lapse(chance):
    return {"do": "lapse", "subject": chance.choice(SUBJECTS)}


def reading(chance):
    """Returns the settings that choose the messages of a consumer."""
    config = some(
        chance,
        filter_subjects=(0.6, FILTERS),
        headers_only=(0.2, [True]),
        deliver_policy=(0.6, ["last_per_subject", "last_per_subject", "last_per_subject", "last", "new"]),
    )
    if config.get("deliver_policy") == "last_per_subject" and chance.random() < 0.9:
        config.setdefault("filter_subjects", ["§.>"])
    return config


def push(chance):
    if chance.random() < 0.4:
        config = {**ORDERED, "mem_storage": True}
    else:
        config = {"ack_policy": chance.choice(["explicit", "explicit", "explicit", "all", "none"])}
        config |= some(chance, deliver_group=(0.4, ["workers"]), max_deliver=(0.3, [2]), max_ack_pending=(0.3, [2, 4]))
        # Flow control without heartbeats is a mistake.
        config |= some(chance, flow_control=(0.1, [True]), idle_heartbeat=(0.2, [HOUR_NS]))
    return {
        "do": "push",
        "name": chance.choice(CONSUMERS),
        "config": config | reading(chance),
        "is_durable": "mem_storage" not in config and chance.random() < 0.8,
        "deliver_prefix": chance.choice(["_INBOX", "deliver"]),
        "listens": chance.choice(["before", "before", "after", "later"]),
    }


def listen(chance):
    return {"do": "listen", "consumer": chance.randrange(6)}


def leave(chance):
    return {"do": "leave", "consumer": chance.randrange(6), "closes": chance.random() < 0.5}


def answer(chance):
    return {"do": "answer", "index": chance.randrange(12), "word": chance.choice(["+ACK", "+ACK", "-NAK", "+TERM", "+WPI"])}


def delete_consumer(chance):
    return {"do": "delete_consumer", "name": chance.choice(CONSUMERS)}


def snapshot(chance):
    config = {"filter_subjects": chance.choice(FILTERS), **some(chance, headers_only=(0.2, [True]))}
    return {"do": "snapshot", "config": config, "batch": chance.choice([1, 2, 10])}


def idle(chance):
    return {"do": "idle", "config": reading(chance)}


def get_batch(chance):
    if chance.random() < 0.5:
        request = {"batch": chance.choice([1, 2, 3, 100]), "back": chance.randrange(12)}
        request |= some(chance, next_by_subj=(0.5, ["§.a", "§.*", "§.>", "§.none"]))
    else:
        request = {"multi_last": chance.choice([*FILTERS, ["§.none"], ["§.a", "§.*"]])}
        request |= some(chance, up_to_back=(0.4, [0, 1, 3, 6]), batch=(0.3, [1, 2, 100]), back=(0.2, [1, 4]))
    return {"do": "get_batch", **request, **some(chance, max_bytes=(0.2, [1, 3000]))}


WEIGHTS = {
    put: 24,
    generate.fill: 3,
    push: 9,
    listen: 6,
    leave: 3,
    answer: 12,
    delete_consumer: 2,
    snapshot: 3,
    get_batch: 8,
    generate.get: 2,
    generate.purge: 2,
    generate.delete: 2,
    update: 2,
    idle: 1,
    lapse: 0.7,
    plain("expire"): 0.4,
    plain("restart"): 0.4,
    plain("stall"): 0.2,
}


def sequence(seed, length=40):
    chance = random.Random(seed)
    kinds = [create, generate.fill, push, *chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=length)]
    return [kind(chance) for kind in kinds]
