"""Deliberate differences. Each one names its row in the table "Differences from nats-server" of docs/reference/jetstream.md.

A difference in an answer is accepted by `explains`. A difference that would leave the servers in different states cannot be
run past, so an `avoid_…` function leaves out the step. These functions look at the steps and at nats-server, never at Glocal.
"""

import collections
import functools
import pathlib
import re

from support.side import HOUR_NS

DOCUMENT = pathlib.Path(__file__).parents[2] / "docs/reference/jetstream.md"
# Number of uses of each row.
USES = collections.Counter()
SUCCESS = ("", "+ACK", "+OK", "+NXT")
ENDS_LOWER = "`+TERM` or deletion of an open message with `ack_policy: all`"
TOO_LARGE = "`STREAM.MSG.GET` or direct get whose answer would exceed `max_payload`"
STRICT_SCHEDULES = "schedules with `discard: new`; schedules or markers with `deny_purge`"
LIMIT_ORDER = "two rules that delete at once"
WRONG_PIN = "423"


class Avoided(Exception):
    pass


@functools.cache
def rows():
    table = DOCUMENT.read_text().partition("## Differences from nats-server")[2].partition("\n## ")[0]
    return {line.split(" | ")[0].removeprefix("| ") for line in table.splitlines()}


def applies(row, condition):
    if row not in rows():
        raise LookupError(f"the table of differences in {DOCUMENT} has no row '{row}'")
    if condition:
        USES[row] += 1
    return condition


def avoid(row, condition):
    if applies(row, condition):
        raise Avoided(row)


def explains(about, glocal, nats):
    """Returns true if two different answers are documented, and have left both servers in the same state."""
    if about == "publish" and "duplicate" in glocal:
        return applies("repeated id in a publish with a condition", "error" in nats)
    if about in ("get", "contents"):
        is_too_large = glocal in ({"error": 10054}, {"status": "500"}) and nats.get("size", 0) > 750_000
        return applies(TOO_LARGE, is_too_large)
    if about == "create" and glocal == {"error": 10032}:
        return applies("entry with `opt_start_seq` and `opt_start_time`", "error" not in nats)
    if about in ("atomic batch", "fast batch"):
        return explains_batch(glocal, nats)
    if about == "batch":
        ends = [answer[0]["first line"] for answer in (glocal, nats)]
        return applies("`multi_last` whose `seq` leaves out all messages", ends == EMPTY_BATCHES)
    errors = (
        (about, glocal.get("error"), nats.get("error")) if isinstance(glocal, dict) and isinstance(nats, dict) else None
    )
    return applies("numbers and texts of some errors", errors in OTHER_ERRORS)


EMPTY_BATCHES = ["NATS/1.0 404 No Results", "NATS/1.0 204 EOB"]
CONSUMER_ERRORS = (10012, 10026, 10084, 10099, 10100)
# Kind of request, Glocal's error and that of nats-server.
OTHER_ERRORS = {
    ("delete", 10043, 10057),
    ("update", 10052, 10069),
    ("unpin", 10162, 10025),
    # These requests have two mistakes, and the servers check them in different orders.
    ("purge", 10110, 10003),
    ("purge", 10109, 10003),
    ("publish", 10165, 10071),
    ("publish", 10165, 10111),
    ("publish", 10164, 10071),
    *(("publish", error, 10171) for error in (10060, 10111, 10164)),
    ("consumer", 10108, 10094),
    *(("consumer", ours, theirs) for ours in (10098, 10101, 10116, 10121) for theirs in CONSUMER_ERRORS),
    *(("publish", error, 10054) for error in (10060, 10070, 10071, 10111, 10188, 10189, 10190, 10212)),
}


def is_extra_advisory(run, advisory):
    is_idle = (advisory["consumer"], advisory["stream_seq"]) in run.idle_terminations
    is_deleted = "deleted" in advisory.get("reason", "").lower()
    return advisory["type"].endswith("terminated") and (is_idle or is_deleted) and "advisory `MSG_TERMINATED`" in rows()


def is_unused_with_first(run, state):
    is_unused = run.config["retention"] == "interest" and state.get("first_seq") == 1 and "last_seq" not in state
    return applies("deletion of a consumer before the first message, with retention by interest", is_unused)


def has_count_limit(run):
    return max(run.config.get("max_msgs", 0), run.config.get("max_msgs_per_subject", 0)) > 0


def counts_late(run, name):
    """Returns true if storing a message can delete an open one of a full consumer, which then gets the next."""
    return applies("`num_pending`", has_count_limit(run) and "max_ack_pending" in run.consumers[name])


def deletes_schedules(config):
    return config["retention"] == "interest" or max(config.get("max_msgs", 0), config.get("max_bytes", 0)) > 0


def has_schedule(run):
    return "error" not in run.nats.stored({"last_by_subj": f"{run.token}.later.*"})


def is_wanted(run, subject):
    filters = [text for config in run.consumers.values() for text in config.get("filter_subjects", [">"])]
    return any(
        re.fullmatch(re.escape(text).replace(r"\*", "[^.]+").replace(">", ".+"), subject) for text in filters
    )


def avoid_gap(run):
    """Leaves out a step that may delete an open message, and leave an older one."""
    names = [name for name, config in run.consumers.items() if config["ack_policy"] == "all"]
    avoid(ENDS_LOWER, any(run.state["consumers"][name].get("num_ack_pending", 0) > 1 for name in names))


def avoid_purge_by_subject(run):
    has_open = any(consumer.get("num_ack_pending") for consumer in run.state["consumers"].values())
    avoid("purge or roll-up of a subject with open messages", has_open)


def avoid_get(run, seq):
    """Leaves out a step that needs the time of a message which Glocal cannot show."""
    avoid(TOO_LARGE, run.nats.get({"seq": seq}).get("size", 0) > 750_000)


def avoid_get_by_time(run):
    ends_with_gap = run.config["retention"] == "interest" and "messages" in run.state and not run.has(run.seq(0))
    avoid("get by `start_time` after a message that no consumer wants", ends_with_gap)


def avoid_purge(run, request):
    avoid("purge up to a missing sequence", "seq" in request and not run.has(request["seq"]))
    if "filter" in request:
        avoid_purge_by_subject(run)


def avoid_update(run, changes):
    config = {**run.config, **changes}
    is_strict = config.get("discard") == "new" or config.get("deny_purge") or config.get("sealed")
    avoid(STRICT_SCHEDULES, config.get("allow_msg_schedules") and is_strict)
    avoid("waiting schedules", deletes_schedules(config) and has_schedule(run))
    gains_interest = run.config["retention"] == "limits" and config["retention"] == "interest"
    avoid("update to retention by interest", gains_interest and "messages" in run.state)
    avoid(
        "sealing with `deny_purge` and `allow_rollup_hdrs`",
        all(config.get(key) for key in ("sealed", "deny_purge", "allow_rollup_hdrs")),
    )
    trims_stream = any(changes.get(key, 0) > 0 for key in ("max_msgs", "max_bytes")) or changes.get("discard") == "old"
    trims_some = changes.get("max_msgs_per_subject", 0) > 0 or changes.get("retention") == "interest"
    avoid(LIMIT_ORDER, trims_stream and trims_some)
    if trims_some:
        avoid_gap(run)


def avoid_expiry(run):
    avoid("waiting schedules", has_schedule(run))


def avoid_schedule(run):
    avoid("waiting schedules", run.config.get("allow_msg_schedules") and deletes_schedules(run.config))


def avoid_publish(run, subject, headers, size):
    # The stored size is at most 34 bytes larger.
    is_too_large = 0 < run.config.get("max_bytes", 0) < size + len(subject) + 34
    avoid("message larger than `max_bytes`", is_too_large and run.config.get("discard") != "new")
    replaces = headers.get("Nats-Rollup") == "sub" or "Nats-Schedule-Next" in headers
    is_limited = max(run.config.get("max_msgs", 0), run.config.get("max_bytes", 0)) > 0
    avoid(LIMIT_ORDER, replaces and is_limited and run.config.get("discard") != "new")
    if replaces and (run.config.get("allow_rollup_hdrs") or run.config.get("allow_msg_schedules")):
        avoid_purge_by_subject(run)
    if run.config.get("max_msgs_per_subject", 0) > 0:
        avoid_gap(run)
    may_be_full = run.config.get("discard") == "new" and (is_limited or run.config.get("discard_new_per_subject"))
    is_unwanted = run.config["retention"] == "interest" and not is_wanted(run, subject)
    avoid("message that no consumer wants, for a full stream with retention by interest", may_be_full and is_unwanted)
    ids = {headers.get("Nats-Msg-Id"), headers.get("Nats-Expected-Last-Msg-Id")}
    avoid("id of a deleted message after a restart", ids & run.forgotten_ids)


def avoid_answer(run, delivery, word):
    config = run.consumers[delivery.consumer]
    avoid("`-NAK`, `+WPI` or `+TERM` of an earlier delivery", not delivery.is_latest and word not in SUCCESS)
    is_late = not delivery.is_latest or (config["ack_policy"] == "all" and not run.has(delivery.seq))
    avoid("`+ACK` of an earlier delivery from before a restart or a seek", is_late and delivery.precedes_restart)
    is_last = 0 < config.get("max_deliver", 0) <= delivery.count
    avoid("`-NAK` with a delay for the last delivery", is_last and ("delay" in word or "1h" in word))
    if config["ack_policy"] == "all":
        avoid(ENDS_LOWER, word.startswith("+TERM"))
        is_dead = is_last and delivery.is_refused
        avoid("`+ACK` of a dead message, with `ack_policy: all`", is_dead and word in SUCCESS)
        # Afterwards, nats-server can close the higher sequences neither by an answer nor by a deletion.
        earlier = [one for one in run.deliveries[: run.deliveries.index(delivery)] if one.consumer == delivery.consumer]
        overtakes = word in SUCCESS and any(one.seq > delivery.seq for one in earlier)
        avoid("`+ACK` of a redelivery below other open messages, with `ack_policy: all`", overtakes)


def avoid_full_listener(run):
    waits = any(one.get("push_bound") and one.get("num_pending") for one in run.state["consumers"].values())
    avoid("purge of the open messages of a full push consumer", waits)


def avoid_recount(run):
    """Leaves out a step that deletes messages while a consumer has yet to pass over the older messages of a subject."""
    names = [name for name, config in run.consumers.items() if config.get("deliver_policy") == "last_per_subject"]
    is_behind = any(run.state["consumers"][name].get("num_pending") for name in names)
    avoid("`num_pending`", is_behind and run.config.get("max_msgs_per_subject") != 1)


def avoid_consumer(run, name, config):
    loses_filter = "filter_subjects" in run.consumers.get(name, {}) and "filter_subjects" not in config
    starts_later = config.get("opt_start_seq", 0) > run.state.get("last_seq", 0) + 1
    avoid("`num_pending`", loses_filter or starts_later)
    lacks_last = config.get("deliver_policy") == "last" and "messages" in run.state and not run.has(run.seq(0))
    avoid("`deliver_policy: last` if the last sequence is deleted", lacks_last)
    # In a work queue, a deletion also moves the consumers of nats-server.
    has_gap = run.state.get("messages", 0) < run.state.get("last_seq", 0)
    has_moved = name in run.pulled or (name in run.consumers and run.config["retention"] == "workqueue" and has_gap)
    changes_filter = has_moved and run.consumers[name].get("filter_subjects") != config.get("filter_subjects")
    avoid("changed filter", changes_filter)


# ── Settings


def without_path(facts):
    if "headers" not in facts:
        return facts
    return {**facts, "headers": [one for one in facts["headers"] if not applies("`Glocal-Path`", one.startswith("Glocal-Path:"))]}


def without_last_sequence(run, facts):
    is_in_batch = any(line.startswith("Nats-Batch-Id:") for line in facts["headers"])
    if not applies("limits in an atomic batch", is_in_batch and ("max_msgs" in run.config or run.has_rolled_up)):
        return facts
    return {**facts, "headers": [line for line in facts["headers"] if not line.startswith("Nats-Last-Sequence:")]}


def avoid_settings(config):
    avoid("`duplicate_window`, `max_ack_pending`", config.get("duplicate_window", 0) > 24 * HOUR_NS)


def explains_batch(glocal, nats):
    """Compares the lists of answers to an atomic or fast batch."""
    has_loss = any(answer.get("type") in ("err", "gap") for answer in nats)
    # nats-server confirms a last message that is a duplicate twice.
    confirms_twice = len(nats) == len(glocal) + 1 > 1 and nats[-2].get("seq") == nats[-1].get("count")
    if applies("confirmations of a fast batch", has_loss or confirms_twice):
        glocal, nats = ([answer for answer in answers if answer.get("type") != "ack"] for answers in (glocal, nats))
    return len(glocal) == len(nats) and all(map(explains_answer_in_batch, glocal, nats))


def explains_answer_in_batch(glocal, nats):
    if applies("last answer to a batch of increments", "val" in glocal and "val" not in nats):
        glocal = {key: value for key, value in glocal.items() if key != "val"}
    if applies("last answer to a fast batch that has stored nothing", "duplicate" in glocal and "seq" not in nats):
        glocal = {key: value for key, value in glocal.items() if key not in ("seq", "duplicate")}
    if glocal == nats:
        return True
    differs_in_error = {**glocal, "error": 0} == {**nats, "error": 0}
    errors = ("publish", glocal.get("error"), nats.get("error"))
    return applies("numbers and texts of some errors", differs_in_error and errors in OTHER_ERRORS)


def avoid_fast_batch(messages):
    has_condition = any("Nats-Expected-Last-Msg-Id" in message["headers"] for message in messages)
    avoid("wrong `Nats-Expected-Last-Msg-Id` in a fast batch", has_condition)


def is_rejected_early(glocal, nats):
    """Returns true if only Glocal has ended a pull whose pin is over. The arguments are all that the pull has got."""
    return applies("waiting pull with a pin that is over", glocal == [*nats, WRONG_PIN])


def avoid_relay(run):
    avoid("republished message that a stream stores", run.config.get("allow_msg_counter"))


# ── Sites and copies


def awaits_first_copy(run):
    """Returns true for a new stream at a site that has retention by interest, or can get it. After a copy, it is like any other."""
    is_at_site = getattr(run.glocal.server, "domain", None)
    return applies("retention by interest before the first copy", is_at_site and run.config["retention"] != "workqueue")


def drop_domain_of_home(answer):
    if applies("`domain` in the home's answers to publishes", "domain" in answer):
        del answer["domain"]


def without_marks_of_copies(facts):
    """Removes the headers that only Glocal's copies have, and what follows the origin's name and sequence in `Nats-Stream-Source`."""
    if "headers" not in facts:
        return facts
    lines = [line for line in facts["headers"] if not applies("`Glocal-Path`", line.startswith("Glocal-Path:"))]
    lines = [line for line in lines if not applies("`Glocal-Origin`", line.startswith("Glocal-Origin:"))]
    return {**facts, "headers": list(map(origin_and_sequence, lines))}


def origin_and_sequence(line):
    found = re.match(r"(Nats-Stream-Source: [^: ]+)\S* (\d+)", line)
    return f"{found[1]} {found[2]}" if applies("`Nats-Stream-Source`", found) else line


def avoid_late_source(run):
    avoid("source that is added after the stream has deleted its first message", run.state["copy"].get("first_seq", 0) > 1)


def avoid_emptied_origin(run):
    origin = run.state["origins"][0]
    avoid("new mirror of an emptied stream", run.kind != "source" and "last_seq" in origin and "messages" not in origin)


def avoid_copied_publish(run, origin, headers):
    avoid("roll-up in a copied message", "Nats-Rollup" in headers and run.kind != "bucket")
    has_condition = any(name.startswith("Nats-Expected-") for name in headers)
    avoid("`Nats-Expected-…` in a mirrored message", has_condition and run.kind != "source")
    avoid("id in a copied message", "Nats-Msg-Id" in headers and origin == 1)


def avoid_unused_purge(is_unused):
    avoid("purge before the first message", is_unused)


def avoid_removal(run, is_at_copy):
    row = "purge or deletion in the mirror of a bucket" if is_at_copy else "purge or deletion in a mirrored bucket"
    avoid(row, run.kind == "bucket" and run.config)
