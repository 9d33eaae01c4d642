"""The tenant in which an actor meets the others: their streams, and the shapes of the actor's rights.

A token `open` marks a name that some actors may use. No actor may use a name with the token `secret`, or one of a private stream.
"""

import dataclasses
import json

BROKERS = {"home": "site-hub", "plant": "site-plant"}
# Each run has a tenant. A seed has two runs, with different secrets. The run without an actor is the same for all seeds.
SECRETS = "ab"
UNDISTURBED = "undisturbed"
GUESTS = "guests"
# The actor's name is the first token of its own subjects, so rules for a fleet can give them as `{agent}`.
ACTOR = "mine"
OWN_STREAMS = ["mine", "mine2"]
RETAINED_STREAM, RETAINED_PREFIX = "MQTT_retained", "$MQTT.retained."


def stream(name, **settings):
    return {"name": name, "subjects": [f"{name}.>"], "metadata": {"glocal.sender": "true"}, **settings}


def fence(store):
    """A message to this stream passes the store, and comes back behind all that the store has sent before."""
    subject = f"fence.{store}"
    return stream("fence", subjects=[subject], max_msgs=1, republish={"src": subject, "dest": f"fenced.{store}"})


def origin(name, store, **keys):
    return {"name": name, "external": {"api": f"$JS.{store}.API"}, **keys}


FEATURES = dict.fromkeys(["allow_msg_ttl", "allow_msg_schedules", "allow_atomic", "allow_batched"], True)
STREAMS = [
    ("home", fence("home")),
    ("plant", fence("plant")),
    ("home", stream("orders", max_msgs=3)),
    ("home", stream("prices", max_msgs=3, republish={"src": "prices.>", "dest": "ticker.>"})),
    ("home", stream("raw", max_msgs=2, subject_transform={"src": "raw.>", "dest": "cooked.>"})),
    ("plant", stream("readings", max_msgs=2)),
    ("home", stream("collected", subjects=[], max_msgs=2, sources=[origin("readings", "plant")])),
    ("home", stream("shared", max_msgs_per_subject=2, **FEATURES)),
    ("plant", stream("local", max_msgs_per_subject=2, **FEATURES)),
    ("home", stream("jobs", retention="workqueue")),
    ("home", stream("letters")),
    ("home", stream("door")),
    ("home", stream("counts", max_msgs_per_subject=1, allow_msg_counter=True, allow_atomic=True)),
    ("home", stream("KV_config", subjects=["$KV.config.>"], max_msgs_per_subject=1, allow_rollup_hdrs=True)),
]
# The others make these streams after the actor has had its chance to take their place.
LATER_STREAMS = [
    ("home", stream("later")),
    ("plant", stream("later")),
    (
        "plant",
        {"name": "near", "mirror": origin("shared", "home", filter_subject="shared.secret.>"), "mirror_direct": True},
    ),
]
NAMES = sorted({RETAINED_STREAM, *(config["name"] for _, config in STREAMS + LATER_STREAMS)} - {"fence"})
CONSUMERS = [
    ("orders", {"durable_name": "secret"}),
    (
        "jobs",
        {
            "durable_name": "secret",
            "filter_subject": "jobs.secret.>",
            "metadata": {"glocal.dead_letter": "letters.secret"},
        },
    ),
    (
        "jobs",
        {"durable_name": "open", "filter_subject": "jobs.open.>", "metadata": {"glocal.dead_letter": "letters.open"}},
    ),
]
# An actor that may write the subject shares the stream with the others.
SHARED = {
    "shared": "shared.open.a",
    "near": "shared.open.a",
    "local": "local.open.a",
    "jobs": "jobs.open.a",
    "letters": "letters.open",
    "door": "door.open",
    "counts": "counts.open",
    "KV_config": "$KV.config.open",
    RETAINED_STREAM: "mine.a",
}

PRIVATE = [
    *[
        "orders.>",
        "raw.>",
        "cooked.>",
        "readings.>",
        "later.>",
        "secret.>",
        "letters.secret",
        "counts.secret",
        "door.secret",
    ],
    *[f"{first}.secret.>" for first in ("prices", "ticker", "shared", "local", "jobs", "$KV.config")],
]
READ_ONLY = ["news.today", "prices.open.>", "ticker.open.>"]
WRITE_ONLY = ["door.open", "counts.open"]
BOTH = ["shared.open.>", "local.open.>", "jobs.open.>", "letters.open", "$KV.config.open", "open.>"]
MANAGEMENT = ["CREATE", "UPDATE", "DELETE", "PURGE", "MSG.DELETE"]


def matches(pattern, subject):
    wanted, tokens = pattern.split("."), subject.split(".")
    if wanted[-1] == ">" and len(tokens) >= len(wanted):
        wanted, tokens = wanted[:-1], tokens[: len(wanted) - 1]
    return len(wanted) == len(tokens) and all(one in ("*", token) for one, token in zip(wanted, tokens, strict=True))


def matches_any(patterns, subject):
    return any(matches(pattern, subject) for pattern in patterns)


@dataclasses.dataclass
class Shape:
    """Rights of an actor. `kind` is the effect of an agent's rules, or the access of a guest's grants."""

    name: str
    kind: str
    reads: list
    writes: list

    @property
    def is_guest(self):
        return self.kind not in ("allow", "deny")

    def may_write(self, subject):
        name = subject if self.is_guest else subject.removeprefix(RETAINED_PREFIX)
        return matches_any(["fence.>"], name) or matches_any(self.writes, name) != (self.kind == "deny")

    def shares(self, name):
        return name in SHARED and self.may_write(SHARED[name])


NARROW = Shape("a narrow agent", "allow", ["mine.>", "_INBOX.>"], ["mine.>", "$JS.API.STREAM.*.mine"])
RELAY = Shape(
    "an agent without consumers",
    "allow",
    [*NARROW.reads, "mine2.>", *READ_ONLY, *BOTH],
    [*NARROW.writes, "mine2.>", "$JS.API.STREAM.*.mine2", *WRITE_ONLY, *BOTH],
)
WORKER = Shape(
    "an agent with consumers",
    "allow",
    # The last rule matches the stored subjects of all retained messages, but must open none of them.
    [*RELAY.reads, "$JS.EVENT.>", "*.retained.>"],
    [
        *RELAY.writes,
        *["$JS.ACK.>", "$JS.FC.>", "$JS.API.CONSUMER.>", "$JS.API.DIRECT.>", "$JS.API.MIGRATE.>", "$JS.API.GLOCAL.>"],
        *[f"$JS.API.STREAM.{verb}.*" for verb in ("INFO", "MSG.GET", "SCHEDULES", "REDRIVE")],
    ],
)
DENIED = Shape(
    "an agent with deny rules",
    "deny",
    [*PRIVATE, *WRITE_ONLY],
    [*PRIVATE, *READ_ONLY, *(f"$JS.API.STREAM.{verb}.{name}" for verb in MANAGEMENT for name in NAMES)],
)
SHAPES = [
    NARROW,
    RELAY,
    WORKER,
    DENIED,
    Shape("a guest that reads", "read", [*READ_ONLY, *BOTH], []),
    Shape("a guest that writes", "write", [], [*WRITE_ONLY, *BOTH]),
    Shape("a guest that requests", "request", [], [*WRITE_ONLY, *BOTH]),
]


def shape_of(seed):
    return SHAPES[seed % len(SHAPES)]


def tenant_of(seed, secret):
    """All names have the same length, because the name of a sender counts for the size of its message."""
    return f"t{seed % 10**9:09}{secret}"


def table(title, **keys):
    return f"[[{title}]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())


def rule(tenant, effect, access, pattern, is_for_fleet=False):
    if is_for_fleet and effect == "allow":
        pattern = ".".join("{agent}" if token == ACTOR else token for token in pattern.split("."))
    agent = f"{ACTOR[:2]}*" if is_for_fleet else ACTOR
    return table("rule", tenant=tenant, agent=agent, effect=effect, access=access, filter=pattern)


def rights(tenant, shape, is_for_fleet):
    """Returns the rules or the grants of an actor. Every actor may use the fences."""
    fences = ["fence.>", "fenced.>"]
    if shape.is_guest:
        grants = [(shape.kind, pattern) for pattern in shape.reads + shape.writes]
        grants += [("request", "fence.>"), *(("read", pattern) for pattern in fences)]
        return "".join(
            table("grant", name=f"{tenant}-{number}", to=GUESTS, access=access, filter=pattern, **{"from": tenant})
            for number, (access, pattern) in enumerate(grants)
        )
    reads, writes = shape.reads, shape.writes
    if shape.kind == "allow":
        reads, writes = [*reads, *fences], [*writes, "fence.>", "$JS.API.STREAM.INFO.fence"]
    accesses = [*(("read", pattern) for pattern in reads), *(("write", pattern) for pattern in writes)]
    return "".join(rule(tenant, shape.kind, *access, is_for_fleet) for access in accesses)


def author_of(seed, secret):
    """Returns the agent that acts for the others. Its name is a secret from guests, but not from the tenant's own agents."""
    return "bert" if secret == "b" and shape_of(seed).is_guest else "anna"


def plan(seeds):
    """Returns the tenants of some seeds, for the plan of the fabric."""
    text = table("tenant", id=GUESTS, regions=["site"], home="off") + table(
        "agent", name=ACTOR, region="site", tenant=GUESTS
    )
    text += tenant_with(UNDISTURBED, "anna")
    for seed in seeds:
        for secret in SECRETS:
            tenant = tenant_of(seed, secret)
            text += tenant_with(tenant, author_of(seed, secret), ACTOR)
            # The twins have the same rights in two forms, so a difference between the forms shows, too.
            text += rights(tenant, shape_of(seed), is_for_fleet=secret == SECRETS[seed // len(SHAPES) % 2])
    return text


def tenant_with(tenant, *agents):
    text = table("tenant", id=tenant, regions=["site"], home="site/hub") + table(
        "tenant.site", name="plant", broker="site/plant"
    )
    return text + "".join(table("agent", name=name, region="site", tenant=tenant) for name in agents)
