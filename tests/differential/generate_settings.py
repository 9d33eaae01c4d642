"""Sequences of steps for `SettingsRun`: mappings, batches, counters, priority groups, cron and advisories.

`generate` explains steps. Here, `r§` begins the subjects of republished messages, and `t§` those that only a transform makes.
"""

import random

import generate
from generate import SUBJECTS, plain
from support.chance import some
from support.side import HOUR_NS

TRANSFORMS = [
    {"src": "§.>", "dest": "t§.>"},
    {"src": "§.a", "dest": "§.b"},
    {"src": "§.*", "dest": "§.c.{{wildcard(1)}}"},
    {"src": "§.*.*", "dest": "t§.$2.$1"},
    {"src": "§.*", "dest": "t§.{{partition(3,1)}}.{{wildcard(1)}}"},
    {"dest": "t§.>"},
]
BAD_TRANSFORMS = [{"src": "§..a", "dest": "t§"}, {"src": "§.*", "dest": "t§.$2"}, {"src": "§.>", "dest": "t§.a"}]
REPUBLISHES = [
    {"src": ">", "dest": "r§.>"},
    {"src": ">", "dest": "r§.>", "headers_only": True},
    {"dest": "r§.>"},
    {"src": "§.*", "dest": "r§.{{wildcard(1)}}.x"},
    {"src": "§.b", "dest": "r§.b"},
]
BAD_REPUBLISHES = [{"src": "§.>", "dest": "§.c.>"}, {"src": "§.*", "dest": "r§.$2"}, {"src": "§.>", "dest": "r§.a"}]
INCREMENTS = ["+1", "+1", "5", "-3", "0", "+007", "-18446744073709551616", "99999999999999999999"]
IDS = [str(number) for number in range(12)]
POLICIES = ["overflow", "pinned_client", "prioritized"]
CRON_FIELDS = [
    ["0", "*/15", "5,35", "10-20/5", "59"],
    ["0", "*", "30/10", "?"],
    ["0", "*", "9-17", "23"],
    ["*", "?", "1", "1,15", "28"],
    ["*", "2", "jan-MAR", "*/6"],
    ["*", "?", "0", "mon-fri", "6"],
]
BAD_CRON_FIELDS = ["60", "-1", "5-1", "*/0", "1/2/3", "1-2-3", "x", "", "* *"]


def create(chance, has_counters, has_transform):
    config = {"retention": "limits", "allow_atomic": True, "allow_batched": True, "republish": chance.choice(REPUBLISHES)}
    config |= some(chance, duplicate_window=(0.7, [2 * HOUR_NS, 24 * HOUR_NS]), allow_rollup_hdrs=(0.5, [True]))
    # The default window would end in a slow run.
    config.setdefault("duplicate_window", HOUR_NS)
    config |= chance.choice([{}, {}, {"max_msgs": 6}, {"max_msgs_per_subject": 2}])
    if has_counters:
        config["allow_msg_counter"] = True
    elif "max_msgs" in config:
        config |= some(chance, discard=(0.5, ["new"]))
    if has_transform:
        config["subject_transform"] = chance.choice(TRANSFORMS)
    return {"do": "create", "config": config, "name_bytes": 10}


def update(chance):
    changes = [
        {"subject_transform": chance.choice([*TRANSFORMS, *BAD_TRANSFORMS, None])},
        {"republish": chance.choice([*REPUBLISHES, *BAD_REPUBLISHES, None])},
        {chance.choice(["allow_atomic", "allow_batched"]): chance.random() < 0.7},
        {"allow_msg_counter": chance.random() < 0.5},
        {"duplicate_window": chance.choice([1, 24, 25]) * HOUR_NS},
    ]
    return {"do": "update", "changes": chance.choice(changes)}


def try_stream(chance):
    flags = ["allow_atomic", "allow_batched", "allow_msg_counter"]
    others = [{"discard": "new"}, {"retention": "workqueue"}, {"allow_msg_ttl": True}, {"allow_msg_schedules": True}]
    config = {chance.choice(flags): True, **chance.choice([*others, {"subjects": None, "mirror": {"name": "none"}}])}
    return {"do": "try_stream", "config": config}


def message(chance, risk):
    """Returns a message that the stream may refuse with about this probability. Without `increment`, it is no counter's."""
    conditions = {
        "Nats-Expected-Last-Sequence": ["(last)", "1"],
        "Nats-Expected-Last-Subject-Sequence": ["(last)", "0"],
        "Nats-Expected-Last-Msg-Id": IDS,
        "Nats-Expected-Stream": ["other"],
        "Nats-Rollup": ["sub", "all"],
        "Nats-Incr": ["+1", "one", "1.5"],
    }
    headers = some(chance, Colour=(0.3, ["red"]))
    if chance.random() < risk:
        name = chance.choice(list(conditions))
        headers[name] = chance.choice(conditions[name])
    else:
        headers |= some(chance, **{"Nats-Msg-Id": (0.2, IDS)})
    return {"subject": chance.choice(SUBJECTS), "headers": headers, "increment": chance.choice(INCREMENTS)}


def single(chance):
    return {"do": "single", "message": message(chance, 0.25)}


def atomic(chance):
    messages = [message(chance, 0.1) for _ in range(chance.choice([1, 2, 3, 5, 20]))]
    faults = ["gap", "repeat", "no sequence", "long id", "high level", "intruder", "intruder"]
    return {
        "do": "atomic",
        "messages": messages,
        "commit": chance.choice(["1"] * 6 + ["eob"] * 3 + ["yes"]),
        **some(chance, fault=(0.3, faults)),
        "at": chance.randrange(len(messages)),
    }


def fast(chance):
    messages = [message(chance, 0.1) for _ in range(chance.choice([1, 2, 3, 5, 12]))]
    return {
        "do": "fast",
        "messages": messages,
        "flow": chance.choice([1, 2, 10]),
        "gaps": chance.choice(["ok"] * 5 + ["fail"] * 5 + ["maybe"]),
        "ends_bare": chance.random() < 0.4,
        **some(chance, fault=(0.4, ["gap", "gap", "ping", "long id"])),
        "at": chance.randrange(len(messages)),
    }


def relay(chance):
    return {"do": "relay", "subjects": chance.choices(SUBJECTS, k=3)}


def group(chance, policy=None):
    config = {"priority_policy": policy or chance.choice(POLICIES), "priority_groups": ["A"]}
    if config["priority_policy"] == "pinned_client":
        config["priority_timeout"] = HOUR_NS
    mistakes = [
        *({"priority_groups": names} for names in ([], [""], ["a b"], ["x" * 17])),
        {"priority_policy": "none"},
        {"priority_policy": "none", "priority_groups": [], "priority_timeout": HOUR_NS},
        {"priority_policy": "other"},
        {"deliver_subject": "deliver.§"},
    ]
    return {"do": "group", "config": config | (chance.choice(mistakes) if not policy and chance.random() < 0.6 else {})}


def compete(chance):
    """The pull has the claims for the consumer's policy, and those in `request`."""
    claims = {
        "overflow": some(chance, min_pending=(0.5, [1, 2, 3]), min_ack_pending=(0.4, [1, 2])),
        "pinned_client": some(chance, id=(0.5, ["(latest)", "(latest)", "(latest)", "other"])),
        "prioritized": some(chance, priority=(0.8, [0, 1, 5, 9])),
    }
    mistakes = [{"group": ""}, {"group": "B"}, {"priority": 10}, {"min_pending": 1}, {"id": "other"}]
    request = {"batch": chance.choice([1, 1, 2]), **(chance.choice(mistakes) if chance.random() < 0.1 else {})}
    return {"do": "compete", "claims": claims, "request": request}


def unpin(chance):
    return {"do": "unpin", "group": chance.choice(["A", "A", "A", "A", "B", "a b", ""])}


def cron(chance):
    patterns = [chance.choice(["@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually", "@never"])]
    for _ in range(5):
        fields = [chance.choice(values) for values in CRON_FIELDS]
        if chance.random() < 0.4:
            fields[chance.randrange(6)] = chance.choice(BAD_CRON_FIELDS)
        patterns.append(" ".join(fields))
    return {"do": "cron", "patterns": patterns}


def tick(chance):
    return {"do": "tick", "period_s": chance.choice([1, 2])}


WEIGHTS = {
    single: 12,
    atomic: 10,
    fast: 8,
    update: 4,
    try_stream: 1,
    relay: 1,
    generate.purge: 1,
    generate.delete: 1,
    group: 2,
    compete: 12,
    plain("add_job"): 10,
    plain("finish_job"): 2,
    unpin: 2,
    cron: 1,
    tick: 0.2,
    plain("give_up"): 0.5,
}


def sequence(seed, length=50):
    """Any three seeds in a row cover each setting and each priority policy."""
    chance = random.Random(seed)
    turn = seed % 3
    first = [create(chance, turn == 0, turn == 1 or chance.random() < 0.3), group(chance, POLICIES[turn])]
    special = [[cron, tick], [relay], [plain("give_up")]][turn]
    kinds = [*special, *chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=length)]
    return first + [kind(chance) for kind in kinds]
