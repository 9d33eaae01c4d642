"""JetStream without a client library: requests, errors, headers and statuses. `dialogue.py` says how they are recorded.

The scenarios expect nothing themselves: the answers of nats-server are the expectation. No fact depends on a server being fast.
"""

import datetime
import sys
import time

import suite
from dialogue import Dialogue, flat

MS, S = 10**6, 10**9
STATE = ("state.messages", "state.first_seq", "state.last_seq", "state.num_deleted", "state.consumer_count")
PROGRESS = ("num_", "delivered.stream_seq", "ack_floor.stream_seq")
SCENARIOS = []
scenario = SCENARIOS.append


def after(seconds):
    moment = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=seconds)
    return moment.strftime("%Y-%m-%dT%H:%M:%S.%fZ")


class Streams(Dialogue):
    """Short forms for the stream `§` and its consumers."""

    def stream(self, step=None, verb="CREATE", name="§", **config):
        body = {"name": name, "subjects": [f"{name}.>"], **config}
        return self.api(step, f"STREAM.{verb}.{name}", body, only=[f"config.{key}" for key in config])

    def fill(self, tokens, **config):
        """Creates the stream with one message for each letter of `tokens`."""
        self.stream(**config)
        for number, token in enumerate(tokens, 1):
            self.send(None, f"§.{token}", f"m{number}")

    def state(self, step, messages=None):
        self.api(step, "STREAM.INFO.§", only=STATE, until=None if messages is None else {"state.messages": messages})

    def consumer(self, step=None, c="C", action="", **config):
        body = {"stream_name": "§", "config": {"durable_name": c, "ack_policy": "explicit", **config}, "action": action}
        return self.api(step, f"CONSUMER.CREATE.§.{c}", body, only=["num_pending", *(f"config.{key}" for key in config)])

    def progress(self, step, c="C", **until):
        self.api(step, f"CONSUMER.INFO.§.{c}", only=PROGRESS, until=until)

    def pull(self, step, answers=1, c="C", **request):
        return self.send(step, f"$JS.API.CONSUMER.MSG.NEXT.§.{c}", {"batch": max(answers, 1), **request}, answers=answers)


@scenario
def account(d):
    d.fact("jetstream", d.info.get("jetstream"))
    d.fact("announces a level", "api_lvl" in d.info)
    for path, value in flat(d.api("info", "INFO", only=())):
        d.fact(f"kind of {path}", type(value).__name__)
    d.send("unknown request", "$JS.API.NO.SUCH.REQUEST", answers=0)
    d.send("no stream", "§.a", "x")
    for verb in ("INFO", "DELETE", "PURGE"):
        d.api(f"stream {verb}", f"STREAM.{verb}.§")
    for verb in ("GET", "DELETE"):
        d.api(f"message {verb}", f"STREAM.MSG.{verb}.§", {"seq": 1})
    d.stream("stream UPDATE", "UPDATE")
    d.consumer("consumer CREATE")
    for request in ("INFO.§.C", "DELETE.§.C", "PAUSE.§.C", "NAMES.§", "LIST.§"):
        d.api(f"consumer {request}", f"CONSUMER.{request}", only=())
    for verb in ("SNAPSHOT", "RESTORE"):
        d.api(verb, f"STREAM.{verb}.§")


@scenario
def create_stream(d):
    config = d.api("defaults", "STREAM.CREATE.§", {"name": "§"})["config"]
    d.api("again", "STREAM.CREATE.§", config, only=["did_create"])
    d.api("nulls and zeros", "STREAM.CREATE.§", {"name": "§", "subjects": None, "max_msgs": 0}, only=["did_create"])
    d.api("unknown key", "STREAM.CREATE.§", {"name": "§", "colour": "red"}, only=())
    d.api("sent back", "STREAM.UPDATE.§", config)
    for body in ("", "null", "{}", "[]", "{"):
        d.api(f"info with '{body}'", "STREAM.INFO.§", body, only=())
    d.stream("exists", max_msgs=5)
    d.api("names differ", "STREAM.CREATE.§", {"name": "other"})
    d.api("no JSON", "STREAM.CREATE.§", "{")
    cases = {
        "overlap": {"subjects": ["§"]},
        "subject twice": {"subjects": ["§x.a", "§x.a"]},
        "bad subject": {"subjects": ["§x..a"]},
        "subject of the API": {"subjects": ["$JS.API.>"]},
        "every subject": {"subjects": [">"]},
        "inbox": {"subjects": ["_INBOX.§x"]},
        "replicas": {"num_replicas": 3},
        "bad retention": {"retention": "never"},
        "short age": {"max_age": MS},
        "window above age": {"max_age": S, "duplicate_window": 2 * S},
        "window follows age": {"max_age": S, "duplicate_window": 0},
        "long window": {"duplicate_window": 86_400 * S},
        "window above a day": {"duplicate_window": 86_401 * S},
        "sealed": {"sealed": True},
        "new per subject alone": {"discard_new_per_subject": True},
        "rollup without purge": {"allow_rollup_hdrs": True, "deny_purge": True},
        "memory": {"storage": "memory"},
        "accepted": {"compression": "s2", "description": "d", "metadata": {"a": "b"}, "allow_msg_ttl": True},
        "mirror": {"subjects": None, "mirror": {"name": "§", "filter_subject": "§.a"}},
        "sources": {"sources": [{"name": "§", "filter_subject": "§.a"}]},
        "republish": {"republish": {"src": ">", "dest": "§y.>"}},
        "transform": {"subject_transform": {"src": ">", "dest": "§z.>"}},
        "batches and counters": {"allow_atomic": True, "allow_batched": True, "allow_msg_counter": True},
    }
    for number, (step, config) in enumerate(cases.items()):
        if "error" not in d.stream(step, name=f"§n{number}", **config):
            d.api(None, f"STREAM.DELETE.§n{number}")
    d.api("delete", "STREAM.DELETE.§")
    d.api("deleted", "STREAM.INFO.§")


@scenario
def update_stream(d):
    d.fill("aabc")
    d.stream(name="§2")
    d.stream("overlap", "UPDATE", subjects=["§2.a"])
    d.stream("storage", "UPDATE", storage="memory")
    d.stream("retention", "UPDATE", retention="workqueue")
    d.stream("subjects", "UPDATE", subjects=["§.>", "§3"])
    d.send("new subject", "§3", "x")
    d.stream("fewer per subject", "UPDATE", max_msgs_per_subject=1)
    d.state("one per subject", 4)
    d.stream("fewer", "UPDATE", max_msgs=2)
    d.state("two", 2)
    d.stream("deny", "UPDATE", deny_delete=True, deny_purge=True)
    d.api("denied purge", "STREAM.PURGE.§")
    d.api("denied delete", "STREAM.MSG.DELETE.§", {"seq": 4})
    d.stream("allow again", "UPDATE")
    d.stream("seal", "UPDATE", sealed=True, deny_delete=True, deny_purge=True)
    d.send("sealed publish", "§.a", "x")
    d.api("sealed purge", "STREAM.PURGE.§")
    d.api("sealed delete", "STREAM.MSG.DELETE.§", {"seq": 4})
    d.stream("unseal", "UPDATE", deny_delete=True, deny_purge=True)


@scenario
def lists(d):
    for verb in ("NAMES", "LIST"):
        d.api(f"no stream {verb}", f"STREAM.{verb}", {"subject": "§.>"})
    d.stream(name="§2", subjects=["§.b.*"])
    d.stream(subjects=["§.a"])
    d.api("names", "STREAM.NAMES", {"subject": "§.>"})
    d.api("by subject", "STREAM.NAMES", {"subject": "§.b.c"})
    d.api("offset", "STREAM.NAMES", {"subject": "§.>", "offset": 1})
    d.api("list", "STREAM.LIST", {"subject": "§.a"})
    for verb in ("NAMES", "LIST"):
        d.api(f"no consumer {verb}", f"CONSUMER.{verb}.§")
    d.consumer(c="B")
    d.consumer(c="A")
    d.api("consumer names", "CONSUMER.NAMES.§")
    d.api("consumer list", "CONSUMER.LIST.§", {"offset": 1})


@scenario
def read_and_delete(d):
    d.fill("abab", allow_direct=True)
    d.send(None, "§.c", "m5", {"Colour": "red"})
    d.send(None, "§.d")
    cases = {
        "sequence": {"seq": 2},
        "headers": {"seq": 5},
        "empty payload": {"seq": 6},
        "last": {"last_by_subj": "§.a"},
        "last of a filter": {"last_by_subj": "§.*"},
        "next": {"seq": 3, "next_by_subj": "§.b"},
        "first": {"next_by_subj": "§.*"},
        "missing": {"seq": 9},
        "missing subject": {"last_by_subj": "§.z"},
        "both": {"seq": 1, "last_by_subj": "§.a"},
        "nothing": {},
        "empty": "",
        "no JSON": "{",
    }
    for step, request in cases.items():
        d.api(f"get {step}", "STREAM.MSG.GET.§", request)
        d.send(f"direct {step}", "$JS.API.DIRECT.GET.§", request)
    d.send("direct subject", "$JS.API.DIRECT.GET.§.§.b")
    d.send("direct unknown subject", "$JS.API.DIRECT.GET.§.§.z")
    d.send("direct subject and body", "$JS.API.DIRECT.GET.§.§.b", {"seq": 1})
    for step, seq in (("delete", 3), ("delete again", 3), ("delete beyond", 9)):
        d.api(step, "STREAM.MSG.DELETE.§", {"seq": seq, "no_erase": True})
    d.api("last after delete", "STREAM.MSG.GET.§", {"last_by_subj": "§.a"})
    paged = ("state", "total", "offset", "limit")
    d.api("details", "STREAM.INFO.§", {"deleted_details": True}, only=["state"])
    d.api("subjects", "STREAM.INFO.§", {"subjects_filter": "§.*"}, only=paged)
    d.api("subjects from", "STREAM.INFO.§", {"subjects_filter": ">", "offset": 3}, only=paged)


@scenario
def purge(d):
    d.fill("abababcab")
    d.api("info", "STREAM.INFO.§", only=["state"])
    d.consumer()
    d.pull(None, 2)
    cases = {
        "both": {"seq": 2, "keep": 1},
        "below": {"seq": 2},
        "filter and keep": {"filter": "§.a", "keep": 1},
        "filter below": {"filter": "§.b", "seq": 5},
        "filter": {"filter": "§.c"},
        "keep": {"keep": 1},
        "all": "",
        "nothing": "",
    }
    for step, request in cases.items():
        d.api(step, "STREAM.PURGE.§", request)
        d.state(f"after {step}")
    d.progress("consumer", num_ack_pending=0)
    d.send("continues", "§.a", "x")
    d.pull("pull")


@scenario
def publish_headers(d):
    d.stream()
    last = "Nats-Expected-Last-Subject-Sequence"
    for step, token, headers in (
        ("empty stream", "a", {"Nats-Expected-Last-Sequence": 0}),
        ("id", "a", {"Nats-Msg-Id": "one"}),
        ("duplicate", "b", {"Nats-Msg-Id": "one"}),
        ("wrong id", "a", {"Nats-Expected-Last-Msg-Id": "two"}),
        ("right id", "a", {"Nats-Expected-Last-Msg-Id": "one"}),
        ("wrong stream", "a", {"Nats-Expected-Stream": "other"}),
        ("right stream", "a", {"Nats-Expected-Stream": "§"}),
        ("wrong sequence", "a", {"Nats-Expected-Last-Sequence": 3, "Nats-Msg-Id": "two"}),
        ("right sequence", "a", {"Nats-Expected-Last-Sequence": 4, "Nats-Msg-Id": "two"}),
        ("new subject", "b", {last: 0}),
        ("old subject", "b", {last: 0}),
        ("right subject sequence", "a", {last: 5}),
        ("unknown subject", "c", {last: 5}),
        ("wrong filter sequence", "c", {last: 6, f"{last}-Subject": "§.*"}),
        ("right filter sequence", "c", {last: 7, f"{last}-Subject": "§.*"}),
        ("asks nothing", "a", {"Nats-Colour": "red"}),
        ("rollup", "a", {"Nats-Rollup": "sub"}),
        ("time to live", "a", {"Nats-TTL": "1m"}),
        ("counter", "a", {"Nats-Incr": "+1"}),
        ("batch", "a", {"Nats-Batch-Id": "b", "Nats-Batch-Sequence": 1}),
        ("schedule", "a", {"Nats-Schedule": "@every 1h", "Nats-Schedule-Target": "§.b"}),
    ):
        d.send(step, f"§.{token}", "x", headers)
    d.consumer()
    d.pull("stored", 9)
    d.api(None, "STREAM.MSG.DELETE.§", {"seq": 2})
    d.send("duplicate of a deleted message", "§.a", "x", {"Nats-Msg-Id": "one"})
    d.stream(verb="UPDATE", allow_rollup_hdrs=True)
    for kind in ("other", "sub", "all"):
        d.send(f"rollup {kind}", "§.a", "x", {"Nats-Rollup": kind})
        d.state(f"after rollup {kind}", {"other": 8, "sub": 3, "all": 1}[kind])


@scenario
def limits(d):
    cases = {
        "size": {"max_msg_size": 999},
        "old messages": {"max_msgs": 2},
        "new messages": {"max_msgs": 2, "discard": "new"},
        "old bytes": {"max_bytes": 2500},
        "new bytes": {"max_bytes": 2500, "discard": "new"},
        "old of a subject": {"max_msgs_per_subject": 2, "discard": "new"},
        "new of a subject": {"max_msgs_per_subject": 2, "discard": "new", "discard_new_per_subject": True},
        "first sequence": {"first_seq": 100},
    }
    # Each case has its own name: nats-server sometimes gives a new stream the messages of one that was just deleted.
    for number, (step, config) in enumerate(cases.items()):
        d.stream(name=f"§{number}", **config)
        for name in (None, None, step):
            d.send(name, f"§{number}.a", "x" * 1000)
        d.api(f"after {step}", f"STREAM.INFO.§{number}", only=STATE)
    d.stream(no_ack=True)
    d.send("no answer", "§.a", "x", answers=0)
    d.state("stored without an answer", 1)
    d.stream(verb="UPDATE", max_age=100 * MS)
    d.state("expired", 0)


@scenario
def large_message(d):
    d.stream()
    d.send("publish", "§.a", "x" * d.info["max_payload"])
    d.consumer()
    d.pull("pull")
    d.api("get", "STREAM.MSG.GET.§", {"seq": 1}, only=())


@scenario
def create_consumer(d):
    d.fill("ab")

    def create(step, request, only=("name", "config.durable_name"), stream="§", **config):
        return d.api(step, f"CONSUMER.{request}", {"stream_name": stream, "config": config}, only=only)

    config = create("defaults", "CREATE.§.C", None, durable_name="C", ack_policy="explicit")["config"]
    create("sent back", "CREATE.§.C", **config)
    d.replaced[create("ephemeral", "CREATE.§", None)["name"]] = "(name)"
    create("named", "CREATE.§.N", name="N")
    create("durable", "DURABLE.CREATE.§.D", durable_name="D")
    create("filter", "CREATE.§.F.§.*", name="F", filter_subject="§.*")
    create("filters differ", "CREATE.§.G.§.a", name="G", filter_subject="§.b")
    create("names differ", "CREATE.§.G", durable_name="H")
    create("two names", "CREATE.§.T", durable_name="T", name="H")
    create("streams differ", "CREATE.§.G", stream="other", name="G")
    d.api("no configuration", "CONSUMER.CREATE.§.E", {"stream_name": "§"})
    d.consumer("create again", action="create")
    d.consumer("exists", action="create", max_deliver=3)
    d.consumer("update", action="update", max_deliver=3, filter_subject="§.a")
    d.consumer("update of the policy", deliver_policy="new")
    d.consumer("does not exist", "G", action="update")
    cases = {
        "back-off": {"backoff": [S, 2 * S], "max_deliver": 3, "ack_wait": 9 * S},
        "back-off without end": {"backoff": [S, 2 * S]},
        "long back-off": {"backoff": [S, S, S], "max_deliver": 2},
        "unlimited": {"max_ack_pending": -1},
        "both filters": {"filter_subject": "§.a", "filter_subjects": ["§.b"]},
        "overlapping filters": {"filter_subjects": ["§.a", "§.*"]},
        "filter outside": {"filter_subject": "other"},
        "no start": {"deliver_policy": "by_start_sequence"},
        "needless start": {"opt_start_seq": 2},
        "accepted": {"num_replicas": 1, "mem_storage": True, "sample_freq": "10%", "metadata": {"a": "b"}},
        "last per subject": {"deliver_policy": "last_per_subject", "filter_subject": "§.>"},
        "last per subject without filter": {"deliver_policy": "last_per_subject"},
        "push": {"deliver_subject": "§x"},
    }
    for number, (step, config) in enumerate(cases.items()):
        d.consumer(step, f"C{number}", **config)
    d.api("delete", "CONSUMER.DELETE.§.C")
    for verb in ("INFO", "DELETE", "PAUSE"):
        d.api(f"deleted {verb}", f"CONSUMER.{verb}.§.C", only=())
    d.consumer(c="I", inactive_threshold=100 * MS)
    d.api("inactive", "CONSUMER.INFO.§.I", until={"error": "404/10014 consumer not found"})


@scenario
def read_several(d):
    d.fill("abacba", allow_direct=True)
    d.api(None, "STREAM.MSG.DELETE.§", {"seq": 4})
    third = d.api(None, "STREAM.MSG.GET.§", {"seq": 3})["message"]["time"]
    for step, answers, request in (
        ("batch", 3, {"seq": 3, "batch": 2}),
        ("filter", 3, {"next_by_subj": "§.b", "batch": 9}),
        ("bytes", 3, {"seq": 1, "batch": 9, "max_bytes": 20}),
        ("time", 4, {"start_time": third, "batch": 9}),
        ("beyond", 1, {"seq": 9, "batch": 2}),
        ("no start", 1, {"batch": 2}),
        ("last", 3, {"multi_last": ["§.*"]}),
        ("last of names", 3, {"multi_last": ["§.a", "§.b", "§.z"]}),
        ("last up to a sequence", 3, {"multi_last": ["§.*"], "up_to_seq": 4}),
        ("last up to a time", 3, {"multi_last": ["§.*"], "up_to_time": third}),
        ("first page", 2, {"multi_last": ["§.*"], "batch": 1}),
        ("second page", 2, {"multi_last": ["§.*"], "batch": 1, "seq": 6}),
        ("no last", 1, {"multi_last": ["§.z"]}),
        ("two kinds", 1, {"multi_last": ["§.a"], "next_by_subj": "§.a"}),
    ):
        d.send(step, "$JS.API.DIRECT.GET.§", request, answers=answers)
    d.send("no stream", "$JS.API.DIRECT.GET.§other.§.a")
    d.send("no headers", "$JS.API.DIRECT.GET.§.§.a", {"no_hdr": True})


@scenario
def time_to_live(d):
    d.stream("short marker", subject_delete_marker_ttl=MS)
    d.stream("create", allow_msg_ttl=False, allow_rollup_hdrs=False, subject_delete_marker_ttl=3600 * S, max_msgs_per_subject=1)
    for ttl in ("soon", "0", "999ms", "never", "1s"):
        d.send(f"publish {ttl}", f"§.{ttl}", "x", {"Nats-TTL": ttl})
    d.api("expired", "STREAM.INFO.§", only=STATE, until={"state.last_seq": 3, "state.messages": 2})
    d.consumer()
    d.pull("marker", 2)
    d.stream("turn off", "UPDATE")
    d.stream("history", "UPDATE", subject_delete_marker_ttl=3600 * S)
    d.send(None, "§.raised", "x", {"Nats-TTL": "1s"})
    d.pull("raised")


@scenario
def deliver_policies(d):
    d.fill("abacb")
    fourth = d.api(None, "STREAM.MSG.GET.§", {"seq": 4})["message"]["time"]
    cases = {
        "last": {"deliver_policy": "last"},
        "last-filtered": {"deliver_policy": "last", "filter_subject": "§.a"},
        "last-per-subject": {"deliver_policy": "last_per_subject", "filter_subject": "§.>"},
        "last-of-two": {"deliver_policy": "last_per_subject", "filter_subjects": ["§.a", "§.b"]},
        "new": {"deliver_policy": "new"},
        "sequence": {"deliver_policy": "by_start_sequence", "opt_start_seq": 3},
        "time": {"deliver_policy": "by_start_time", "opt_start_time": fourth},
        "filters": {"filter_subjects": ["§.a", "§.c"]},
        "headers": {"headers_only": True, "filter_subject": "§.c"},
        "unacknowledged": {"ack_policy": "none"},
    }
    for c, config in cases.items():
        messages = d.pull(f"pull {c}", max(1, d.consumer(c, c, **config)["num_pending"]), c, no_wait=True)
    d.fact("delivery numbers without acknowledgements", [m.reply.split(".")[6] for m in messages])
    d.progress("without acknowledgements", "unacknowledged")


@scenario
def pull_statuses(d):
    d.fill("aaaaa")
    d.consumer(max_waiting=1)
    request = "$JS.API.CONSUMER.MSG.NEXT.§.C"
    d.pull("unknown consumer", 1, "other")
    d.send("empty", request)
    d.send("number", request, "2", answers=2)
    d.send("no JSON", request, "{")
    d.pull("too few bytes", batch=3, max_bytes=5)
    d.pull("some", 3, batch=5, no_wait=True)
    d.pull("none", no_wait=True)
    d.pull("expires", batch=3, max_bytes=1000, expires=200 * MS)
    d.pull("none in time", no_wait=True, expires=200 * MS)
    d.pull("slow heartbeat", expires=S, idle_heartbeat=600 * MS)
    waiting = d.pull("waiting", 0, batch=2, expires=60 * S)
    d.progress("one waits", num_waiting=1)
    d.pull("too many with a heartbeat", 0, expires=60 * S, idle_heartbeat=20 * S)
    d.pull("too many", expires=60 * S)
    d.send(None, "§.a", "late", {"Colour": "red"})
    d.wait(waiting, 1)
    d.api(None, "CONSUMER.DELETE.§.C")
    d.wait(waiting, 2)
    d.consumer(max_batch=2, max_expires=60 * S, max_bytes=1000, deliver_policy="new")
    d.pull("above max_batch", batch=3, expires=S)
    d.pull("above max_expires", expires=61 * S)
    d.pull("above max_bytes", max_bytes=1001, expires=S)
    for name, value in d.values(d.pull(None, expires=60 * S, idle_heartbeat=100 * MS)[0], None):
        d.fact(f"heartbeat: {name}", value)
    waiting = d.pull("stream deleted", 0, expires=60 * S)
    d.progress(None, num_waiting=2)
    d.api(None, "STREAM.DELETE.§")
    d.wait(waiting, 1)


@scenario
def acknowledge(d):
    d.fill("a" * 10)
    d.consumer(max_ack_pending=8)
    replies = [m.reply for m in d.pull("pull", 8)]
    d.fact("delivery numbers begin with 1", replies[0].split(".")[6] == "1")
    d.pull("at max_ack_pending", expires=200 * MS)
    for reply, body in zip(replies, ("", "+ACK", "+OK", "+TERM", "+TERM broken", "+WPI", "-NAK")):
        d.send(f"'{body}'", reply, body)
    d.send("repeated", replies[0], "+ACK")
    again = d.pull("after -NAK")[0]
    d.api("info", "CONSUMER.INFO.§.C")
    d.send("next", replies[5], "+NXT")
    d.send("next with a request", replies[7], '+NXT {"batch":1}')
    began = time.monotonic()
    d.send("delay", again.reply, '-NAK {"delay":300000000}')
    d.pull("after the delay")
    d.fact("has waited", time.monotonic() - began > 0.29)
    d.consumer(c="A", ack_policy="all")
    d.send("all", d.pull(None, 4, "A")[2].reply)
    d.progress("after all", "A")


@scenario
def stale_acknowledgement(d):
    d.fill("a")
    d.consumer()
    first = d.pull(None)[0]
    d.send(None, first.reply, "-NAK")
    second = d.pull(None)[0]
    d.send("told", first.reply, headers={"Glocal-Tell": "stale"})
    d.send("late", first.reply)
    d.api("after stale", "CONSUMER.INFO.§.C", only=["num_ack_pending"])
    d.send("valid", second.reply)
    d.progress("after valid")


@scenario
def back_off(d):
    advisory = "$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.§.C"
    advisories = d.listen("advisory", advisory, only=("stream", "consumer", "deliveries", "timestamp"))
    d.fill("a")
    d.consumer(backoff=[100 * MS, 300 * MS], max_deliver=3)
    began = time.monotonic()
    d.pull("deliveries", 3, batch=4)
    d.fact("has waited", time.monotonic() - began > 0.39)
    d.wait(advisories, 1)
    d.api("dead", "CONSUMER.INFO.§.C", only=["num_ack_pending", "num_pending", "num_dead"])
    d.state("kept")


@scenario
def work_queue(d):
    d.fill("aab", retention="workqueue", max_consumers=2)
    d.consumer("no acknowledgements", ack_policy="none")
    d.consumer("acknowledge all", ack_policy="all")
    d.consumer("not all", deliver_policy="new")
    d.consumer(filter_subject="§.a")
    d.consumer("no filter", "D")
    d.consumer("overlap", "D", filter_subject="§.*")
    d.consumer("disjoint", "D", filter_subject="§.b")
    d.consumer("too many", "E", filter_subject="§.c")
    first, second = d.pull("pull", 2)
    d.send(None, second.reply)
    d.state("acknowledged", 2)
    d.send(None, first.reply, "+TERM")
    d.state("terminated", 1)
    d.api(None, "CONSUMER.DELETE.§.D")
    d.state("without its consumer")


@scenario
def interest(d):
    d.fill("a", retention="interest")
    d.state("no consumer")
    d.consumer()
    d.consumer(c="D", filter_subject="§.a")
    for token in "aab":
        d.send(None, f"§.{token}", "x")
    for message in d.pull(None, 3):
        d.send(None, message.reply)
    d.state("one is done", 2)
    d.send(None, d.pull(None, 1, "D")[0].reply)
    d.state("both are done", 1)
    d.api(None, "CONSUMER.DELETE.§.D")
    d.state("consumer deleted", 0)


@scenario
def pause_and_reset(d):
    d.fill("aaaa")
    d.consumer()
    d.api("pause", "CONSUMER.PAUSE.§.C", {"pause_until": after(3600)})
    d.api("paused", "CONSUMER.INFO.§.C", only=["pause", "config.pause_until"])
    d.pull("pull while paused", expires=200 * MS)
    d.api("past", "CONSUMER.PAUSE.§.C", {"pause_until": after(-3600)})
    d.api("resume", "CONSUMER.PAUSE.§.C")
    d.api(None, "CONSUMER.PAUSE.§.C", {"pause_until": after(0.2)})
    d.send(None, d.pull("after the pause", 3)[0].reply)
    for step, request in (("to the floor", ""), ("forwards", {"seq": 4}), ("backwards", {"seq": 1})):
        d.api(step, "CONSUMER.RESET.§.C", request, only=["reset_seq", "num_", "delivered.stream_seq"])
        d.pull(f"pull {step}")
    d.consumer(c="D", deliver_policy="by_start_sequence", opt_start_seq=3)
    d.api("before the start", "CONSUMER.RESET.§.D", {"seq": 1}, only=())
    for name, policy in (("E", "last"), ("F", "new")):
        d.consumer(c=name, deliver_policy=policy)
        d.api(f"with the policy {policy}", f"CONSUMER.RESET.§.{name}", {"seq": 1}, only=())


@scenario
def schedules(d):
    d.stream("create", allow_msg_schedules=True, allow_rollup_hdrs=False)

    def schedule(step, pattern, target="§.once", subject="§.plan", **more):
        headers = {"Nats-Schedule": pattern, "Nats-Schedule-Target": target, **more}
        d.send(step, subject, step, {name: value for name, value in headers.items() if value})

    schedule("bad pattern", "soon")
    schedule("bad time", "@at noon")
    schedule("short interval", "@every 1ms")
    for step, target in (("no", None), ("foreign", "other"), ("wildcard", "§.*"), ("own", "§.plan")):
        schedule(f"{step} target", "@every 1h", target)
    schedule("rollup", "@every 1h", **{"Nats-Rollup": "all"})
    schedule("time to live", "@every 1h", **{"Nats-Schedule-TTL": "1m"})
    schedule("unknown zone", "@daily", **{"Nats-Schedule-Time-Zone": "Europe/Atlantis"})
    schedule("zone of an interval", "@every 1h", **{"Nats-Schedule-Time-Zone": "UTC"})
    d.consumer(filter_subject="§.once")
    schedule("replaced", f"@at {after(3600)}")
    began = time.monotonic()
    schedule("at", f"@at {after(0.3)}", Colour="red", **{"Nats-Msg-Id": "one"})
    d.pull("due")
    d.fact("has waited", time.monotonic() - began > 0.29)
    d.state("the schedule is gone", 1)
    schedule("past", f"@at {after(-3600)}")
    d.pull("overdue")
    d.consumer(c="D", filter_subject="§.often")
    repeated = d.pull("repeated", 0, "D", batch=2)
    d.progress(None, "D", num_waiting=1)
    schedule("every", "@every 1s", "§.often", "§.clock")
    d.wait(repeated, 2)
    d.api("cancel", "STREAM.PURGE.§", {"filter": "§.clock"})
    d.stream("switch off", "UPDATE")


def run_one(name, body):
    options, function = body
    dialogue, error = Streams(options), None
    with dialogue.connection:
        try:
            function(dialogue)
            dialogue.api(None, "INFO")
        except Exception as failure:
            error = f"{type(failure).__name__}: {failure}"
    notes = {"transcript": list(dialogue.transcript())}
    return {"scenario": name, "outcome": dialogue.facts(), "notes": notes, "ok": error is None, "error": error}


if __name__ == "__main__":
    sys.exit(suite.main(lambda options: [(f.__name__, (options, f)) for f in reversed(SCENARIOS)], run_one))
