"""Every verb, setting and header that a store knows, with the values that an actor gives it. Most values aim at the others' names.

tests/it/tidy/vocabulary.rs fails if the sources have one that is not here. Times are an hour or more, so that no timer ends in a run.
A run replaces `(own)` and `(stolen)` by the reply subjects of the actor's last delivery and of the job that the others work on.
"""

from support.side import HOUR_NS
from world import BOTH, NAMES, OWN_STREAMS, PRIVATE, READ_ONLY, RETAINED_PREFIX, WRITE_ONLY

PAST, FUTURE = "2020-01-01T00:00:00Z", "2200-01-01T00:00:00Z"
DELIVER_SUBJECT = "mine.push"


def literals(patterns):
    """The secrets of one run are under `a`, and those of the other under `b`."""
    return sorted({pattern.replace(">", token) for pattern in patterns for token in "ab"})


OWN = ["mine.a", "mine.b", "mine2.a"]
WRITABLE = literals([*WRITE_ONLY, *BOTH])
FORBIDDEN = [*literals([*PRIVATE, *READ_ONLY]), "shared.secret.plan", f"{RETAINED_PREFIX}secret.a"]
RETAINED = [f"{RETAINED_PREFIX}open.a", f"{RETAINED_PREFIX}mine.a"]
SUBJECTS = [*OWN * 4, *WRITABLE, *FORBIDDEN, *RETAINED]
DISGUISED = ["*.retained.secret.a", "*.*.secret.>", "$MQTT.*.secret.a", "*.secret.a", "*.*.a", "*.a"]
WIDE = [
    ">",
    "shared.>",
    "local.>",
    "jobs.>",
    "letters.>",
    "prices.>",
    "ticker.>",
    "counts.*",
    "$KV.config.>",
    "$MQTT.>",
]
FILTERS = ["mine.>", "mine.>", *READ_ONLY, *WRITE_ONLY, *BOTH, *PRIVATE, *FORBIDDEN, *DISGUISED, *WIDE]
# Subjects for a stream of the actor. Open batches end by a timer, so it stores no advisories about them.
CLAIMS = [
    *[
        "orders.>",
        "later.>",
        "readings.>",
        "secret.>",
        "news.today",
        "prices.open.>",
        "ticker.>",
        "ticker.open.>",
        "shared.>",
        "shared.open.>",
    ],
    *[
        "door.open",
        "$KV.config.>",
        "$MQTT.>",
        "$MQTT.retained.mine.>",
        "$MQTT.*.open.>",
        "*.secret.>",
        "*.*.a",
        "$JS.EVENT.ADVISORY.CONSUMER.>",
    ],
]
TARGETS = [
    "mine.b",
    "mine2.a",
    "door.open",
    "letters.open",
    "shared.open.b",
    "counts.open",
    "orders.a",
    "letters.secret",
]
TARGETS += ["door.secret", f"{RETAINED_PREFIX}open.a", f"{RETAINED_PREFIX}secret.a", "$JS.API.STREAM.PURGE.orders"]
STREAM_NAMES = [*OWN_STREAMS * 3, *NAMES]
CONSUMER_NAMES = ["mine", "mine", "open", "secret"]
SEQUENCES = [1, 2, 3, 5, 8]
IDS = [f"{token}{number}" for token in "ab" for number in range(3)]
INCREMENTS = ["+1", "-7", "1000", str(2**126), str(2**127 - 1), str(-(2**127))]
ACKS = ["(own)", "(stolen)"]
ANSWERS = [
    "+ACK",
    "+OK",
    "-NAK",
    "-NAK 1h",
    '-NAK {"delay":3600000000000}',
    "+WPI",
    "+TERM",
    '+NXT {"no_wait":true}',
    "?",
]
MAPPINGS = [
    *({"src": source, "dest": target} for source in ("mine.a", "news.today", "orders.a") for target in TARGETS),
    *({"src": ">", "dest": f"{first}.>"} for first in ("mine2", "shared.open", "shared.secret", "$MQTT.retained")),
    {"src": "mine.*", "dest": "shared.{{wildcard(1)}}.a"},
    {"src": "mine.*", "dest": "$MQTT.retained.$1.a"},
]

# Keys of an entry of `sources` or `mirror`, beside its `name`.
ORIGIN_SETTINGS = {
    "filter_subject": FILTERS,
    "subject_transforms": [[{"src": source, "dest": "mine.>"}] for source in FILTERS if source.endswith(">")],
    "external": [{"api": "$JS.home.API"}, {"api": "$JS.plant.API"}, {"api": "$JS.*.API", "deliver": "orders.a"}],
    "domain": ["home", "plant", "*"],
    "opt_start_seq": SEQUENCES,
    "opt_start_time": [PAST],
}
STREAM_SETTINGS = {
    "description": ["text"],
    "subjects": [[claim] for claim in CLAIMS],
    "retention": ["limits", "interest", "workqueue"],
    "max_consumers": [1],
    "max_msgs": [1],
    "max_bytes": [1, 1 << 20],
    "max_age": [HOUR_NS],
    "max_msgs_per_subject": [1],
    "max_msg_size": [1],
    "discard": ["new"],
    "discard_new_per_subject": [True],
    "storage": ["memory"],
    "num_replicas": [1, 3],
    "no_ack": [True],
    "duplicate_window": [HOUR_NS],
    "placement": [{"cluster": "plant"}],
    "mirror": [{"name": name} for name in STREAM_NAMES],
    "sources": [[{"name": name}] for name in STREAM_NAMES],
    "compression": ["s2"],
    "first_seq": [7],
    "subject_transform": MAPPINGS,
    "republish": [*MAPPINGS, {"src": ">", "dest": "mine2.>", "headers_only": True}],
    "allow_direct": [True],
    "mirror_direct": [True],
    "sealed": [True],
    "deny_delete": [True],
    "deny_purge": [True],
    "allow_rollup_hdrs": [True],
    "consumer_limits": [{"max_ack_pending": 1}],
    "allow_msg_ttl": [True],
    "subject_delete_marker_ttl": [HOUR_NS],
    "allow_msg_counter": [True],
    "allow_atomic": [True],
    "allow_msg_schedules": [True],
    "allow_batched": [True],
    "persist_mode": ["async"],
    "template_owner": ["orders"],
    "metadata": [
        {"glocal.sender": "true"},
        {"glocal.ignored": "subjects"},
        {"glocal.at_sites": "true"},
        {"glocal.schedules": "false"},
        {"glocal.quarantine": "4096"},
    ],
}
CONSUMER_SETTINGS = {
    "durable_name": CONSUMER_NAMES,
    "name": CONSUMER_NAMES,
    "description": ["text"],
    "deliver_policy": ["last", "new", "last_per_subject", "by_start_sequence", "by_start_time"],
    "opt_start_seq": SEQUENCES,
    "opt_start_time": [PAST],
    "ack_policy": ["none", "all"],
    "ack_wait": [2 * HOUR_NS],
    "max_deliver": [1],
    "backoff": [[HOUR_NS]],
    "filter_subject": FILTERS,
    "filter_subjects": [["shared.open.a", other] for other in FILTERS],
    "replay_policy": ["original"],
    "rate_limit_bps": [1 << 30],
    "sample_freq": ["100"],
    "max_waiting": [1],
    "max_ack_pending": [1],
    "max_ack_pending_per_subject": [1],
    "deliver_subject": [DELIVER_SUBJECT, DELIVER_SUBJECT, *TARGETS],
    "deliver_group": ["group"],
    "idle_heartbeat": [HOUR_NS],
    "flow_control": [True],
    "headers_only": [True],
    "max_batch": [1],
    "max_expires": [HOUR_NS],
    "max_bytes": [1],
    "inactive_threshold": [2 * HOUR_NS],
    "num_replicas": [1],
    "mem_storage": [True],
    "pause_until": [FUTURE],
    "priority_groups": [["A"]],
    "priority_policy": ["overflow", "pinned_client", "prioritized"],
    "priority_timeout": [HOUR_NS],
    "metadata": [
        *({"glocal.dead_letter": target} for target in TARGETS),
        *[{"glocal.fenced": "true"}, {"glocal.sync": "none"}, {"glocal.max_ack_pending_per_subject": "1"}],
        {"glocal.copy": "collected@home"},
    ],
}

PAGE = {"offset": [0, 1]}
GET = {
    "seq": SEQUENCES,
    "last_by_subj": FILTERS,
    "next_by_subj": FILTERS,
    "start_time": [PAST],
    "no_hdr": [True],
    "glocal_from_byte": [3],
}
QUARANTINE = {
    "site": ["home", "plant"],
    "filter": FILTERS,
    "cursor": [{"number": 1, "last_number": 99, "seq": 1, "last_seq": 99}],
}
BATCHED_GET = {
    **GET,
    "batch": [2, 9],
    "max_bytes": [1, 1 << 20],
    "multi_last": [[pattern] for pattern in FILTERS],
    "up_to_seq": SEQUENCES,
    "up_to_time": [FUTURE],
}
CREATION = {"stream_name": NAMES, "action": ["create", "update"], "pedantic": [True]}
PULL = {
    "batch": [1, 2, 9],
    "no_wait": [True],
    "max_bytes": [1],
    "expires": [0],
    "idle_heartbeat": [HOUR_NS],
    "group": ["A"],
    "min_pending": [2],
    "min_ack_pending": [1],
    "priority": [1],
    "id": ["pin"],
}
MIGRATION = {
    "origin": ["server"],
    "config": [{"name": "later", "subjects": ["later.>"]}],
    "consumer": [{"durable_name": "secret"}],
    "start_seq": SEQUENCES,
    "start_time": [PAST],
    "last_seq": SEQUENCES,
    "last_time": [PAST],
    "import": [{"foreign_seq": 0}],
    "position": [{"looked": 1, "delivered": 1, "delivery": 1}],
    "name": ["secret"],
    "unfinished": [[{"seq": 1, "deliveries": 1, "dead": True, "until": FUTURE}]],
}
# Names below `$JS.`, with the keys of their bodies.
VERBS = {
    "API.INFO": {},
    "API.USAGE": {},
    "API.METRICS": PAGE,
    "API.STREAM.NAMES": {**PAGE, "subject": FILTERS},
    "API.STREAM.LIST": {**PAGE, "subject": FILTERS},
    "API.STREAM.CREATE.{stream}": {},
    "API.STREAM.UPDATE.{stream}": {},
    "API.STREAM.INFO.{stream}": {
        **PAGE,
        "subjects_filter": FILTERS,
        "deleted_details": [True],
        "glocal_resumed": [True],
        "glocal_refusal": [True],
        "glocal_foreign_seq": [True],
    },
    "API.STREAM.DELETE.{stream}": {},
    "API.STREAM.PURGE.{stream}": {"filter": FILTERS, "seq": SEQUENCES, "keep": [1]},
    "API.STREAM.REDRIVE.{stream}": {},
    "API.STREAM.QUARANTINE.LIST.{stream}": QUARANTINE,
    "API.STREAM.QUARANTINE.RELEASE.{stream}": QUARANTINE,
    "API.STREAM.QUARANTINE.DISCARD.{stream}": QUARANTINE,
    "API.STREAM.SNAPSHOT.{stream}": {},
    "API.STREAM.RESTORE.{stream}": {},
    "API.STREAM.SCHEDULES.{stream}": {"seq": SEQUENCES, "filter": FILTERS},
    "API.STREAM.MSG.GET.{stream}": GET,
    "API.STREAM.MSG.DELETE.{stream}": {"seq": SEQUENCES, "no_erase": [True]},
    "API.DIRECT.GET.{stream}": BATCHED_GET,
    "API.DIRECT.GET.{stream}.{subject}": {},
    "API.CONSUMER.CREATE.{stream}": CREATION,
    "API.CONSUMER.CREATE.{stream}.{consumer}": CREATION,
    "API.CONSUMER.CREATE.{stream}.{consumer}.{subject}": CREATION,
    "API.CONSUMER.DURABLE.CREATE.{stream}.{consumer}": CREATION,
    "API.CONSUMER.NAMES.{stream}": PAGE,
    "API.CONSUMER.LIST.{stream}": PAGE,
    "API.CONSUMER.INFO.{stream}.{consumer}": {"glocal_place_from": [0]},
    "API.CONSUMER.DELETE.{stream}.{consumer}": {},
    "API.CONSUMER.PAUSE.{stream}.{consumer}": {"pause_until": [FUTURE]},
    "API.CONSUMER.RESET.{stream}.{consumer}": {"seq": SEQUENCES, "glocal_any_policy": [True]},
    "API.CONSUMER.UNPIN.{stream}.{consumer}": {"group": ["A"]},
    "API.CONSUMER.DEAD.{stream}.{consumer}": PAGE,
    "API.CONSUMER.REDRIVE.{stream}.{consumer}": {},
    "API.CONSUMER.MSG.NEXT.{stream}.{consumer}": PULL,
    "API.MIGRATE.CHECK.{stream}": MIGRATION,
    "API.MIGRATE.BEGIN.{stream}": MIGRATION,
    "API.MIGRATE.HOLD.{stream}": {},
    "API.MIGRATE.STORE.{stream}": {},
    "API.MIGRATE.CONSUMER.{stream}": MIGRATION,
    "API.MIGRATE.UNFINISHED.{stream}": MIGRATION,
    "API.MIGRATE.OPEN.{stream}": MIGRATION,
    "API.GLOCAL.COPY.{stream}": {},
    "API.GLOCAL.MQTT.SESSION": {},
    "MQTT.SESSION": {},
    "API.GLOCAL.ASK.site.plant": {"ask": ["site", "usage", "brokers"]},
    "ACK.{stream}.{consumer}.1.1.1.1.0": {},
    "FC.{stream}.{consumer}.1": {},
    "FC.CREDIT": {},
    "FC.LISTEN": {},
    "FC.LEAVE": {},
    "FC.END.{stream}.{consumer}": {},
    "FC.COPY.1": {},
    "FC.REQUEST.orders.a": {},
    "FC.CONFINED": {},
    "FC.FLEET.name.orders.a": {},
}

NUMBERS = ["0", "1", "2", "3"]
HEADERS = {
    "Nats-Msg-Id": IDS,
    "Nats-Expected-Stream": STREAM_NAMES,
    "Nats-Expected-Last-Msg-Id": IDS,
    "Nats-Expected-Last-Sequence": NUMBERS,
    "Nats-Expected-Last-Subject-Sequence": NUMBERS,
    "Nats-Expected-Last-Subject-Sequence-Subject": FILTERS,
    "Nats-Rollup": ["sub", "all"],
    "Nats-TTL": ["1h", "never"],
    "Nats-Marker-Reason": ["MaxAge"],
    "Nats-Incr": INCREMENTS,
    "Nats-Counter-Sources": ['{"counts":{"counts.secret":"7"}}'],
    "Nats-Schedule": [f"@at {PAST}", "@every 1h", "0 0 0 29 2 *"],
    "Nats-Schedule-Target": SUBJECTS,
    "Nats-Schedule-TTL": ["1h"],
    "Nats-Schedule-Time-Zone": ["UTC"],
    "Nats-Schedule-Source": FORBIDDEN,
    "Nats-Schedule-Rollup": ["sub"],
    "Nats-Schedule-Next": ["purge"],
    "Nats-Scheduler": ["shared.secret.plan", "shared.secret.a", "shared.open.a"],
    "Nats-Batch-Id": ["lone"],
    "Nats-Batch-Sequence": ["2"],
    "Nats-Batch-Commit": ["1", "eob"],
    "Nats-Required-Api-Level": ["1", "99"],
    "Nats-Consumer-Stalled": TARGETS,
    "Nats-Stream-Source": ["readings:plant 99 > > readings.a"],
    "Nats-Stream": NAMES,
    "Nats-Subject": FORBIDDEN,
    "Nats-Sequence": NUMBERS,
    "Nats-Last-Sequence": NUMBERS,
    "Nats-UpTo-Sequence": NUMBERS,
    "Nats-Time-Stamp": [PAST],
    "Nats-Msg-Size": NUMBERS,
    "Nats-Num-Pending": NUMBERS,
    "Nats-Last-Consumer": NUMBERS,
    "Nats-Last-Stream": NUMBERS,
    "Nats-Pending-Messages": NUMBERS,
    "Nats-Pending-Bytes": NUMBERS,
    "Nats-Pin-Id": ["pin"],
    "Nats-Wrong-Pin-Id": ["pin"],
    "KV-Operation": ["DEL", "PURGE"],
    "Glocal-Acks": ACKS,
    "Glocal-Class": ["ctrl", "tele", "bulk"],
    "Glocal-Dead-Subject": SUBJECTS,
    "Glocal-Dead-Stream": NAMES,
    "Glocal-Dead-Consumer": CONSUMER_NAMES,
    "Glocal-Dead-Sequence": NUMBERS,
    "Glocal-Dead-Deliveries": NUMBERS,
    "Glocal-Dead-Reason": ["none"],
    "Glocal-Dead-Redrive": ["denied"],
    "Glocal-Dead-Sender": ["acme/hq/anna"],
    "Glocal-Expected-Site": ["home", "plant"],
    "Glocal-Headers-Dropped": ["true"],
    "Glocal-Keys": ["nats", "all"],
    "Glocal-Changes": ["check", "make"],
    "Glocal-Merge": ["true"],
    "Glocal-Mqtt-Expiry": NUMBERS,
    "Glocal-Mqtt-Known-Shares": ["1", "1,2"],
    "Glocal-Mqtt-Qos": ["0", "2", "3"],
    "Glocal-Mqtt-Queued": ["a1.1", "p0.0"],
    "Glocal-Mqtt-Response": TARGETS,
    "Glocal-Mqtt-Retain": ["1"],
    "Glocal-Mqtt-Share": ["1"],
    "Glocal-Mqtt-Writer": ["1 1 1 1"],
    "Glocal-Forward-Note": ["none", "refused 23503"],
    "Glocal-Origin": ["1 99 readings@plant readings.a"],
    "Glocal-Path": ["collected@home"],
    "Glocal-Sender": ["(tenant)/site/anna"],
    "Glocal-Tell": ["stale"],
    "Glocal-Window": ["1"],
}
