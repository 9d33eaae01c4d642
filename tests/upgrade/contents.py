"""Contents of streams and buckets that a release stores, and the requests that show them."""

import json

# Requests whose answers show the contents of `fill_streams`.
QUESTIONS = [
    ("STREAM.LIST", ""),
    ("STREAM.INFO.events", '{"subjects_filter":">"}'),
    ("CONSUMER.LIST.orders", ""),
    ("CONSUMER.LIST.events", ""),
    ("CONSUMER.DEAD.events.fragile", ""),
    ("STREAM.MSG.GET.events", '{"last_by_subj":"events.door"}'),
    *(("STREAM.MSG.GET.events", json.dumps({"seq": seq})) for seq in range(1, 6)),
    *(("STREAM.MSG.GET.orders", json.dumps({"seq": seq})) for seq in range(1, 7)),
    ("STREAM.MSG.GET.orders-dead", '{"seq":1}'),
]
# The same for `fill_readings` and `fill_buckets`.
QUESTIONS_OF_READINGS = [
    ("STREAM.INFO.readings", '{"subjects_filter":">"}'),
    ("STREAM.MSG.GET.readings", '{"seq":1,"next_by_subj":"readings.30"}'),
    ("STREAM.MSG.GET.readings", '{"last_by_subj":"readings.10"}'),
    ("CONSUMER.LIST.readings", ""),
]
QUESTIONS_OF_BUCKETS = [
    *(("STREAM.MSG.GET.KV_config", json.dumps({"seq": seq})) for seq in range(1, 6)),
    *(("STREAM.MSG.GET.OBJ_files", json.dumps({"seq": seq})) for seq in range(1, 3)),
]
# A value of this size goes to a segment.
LARGE = "".join(f"{number}\n" for number in range(1, 301))


def fill_streams(mesh, binary):
    """Stores a row of every kind. Returns the reply subject of a delivery that stays open."""

    def stream(*arguments, stdin=""):
        return mesh.run(binary, "stream", *arguments, "--context", "alice", stdin=stdin).stdout

    stream("create", "orders", "--queue", "--lease", "1h")
    stream("put", "orders.new", "--lines", stdin="done\ndead\nleased\ndelayed\nwaiting\n")
    stream("put", "orders.remind", "scheduled", "--in", "1h", "--schedule", "orders-scheduled.once")
    stream("pull", "orders", "--ack")
    stream("pull", "orders", "--term", "no milk")
    lease = json.loads(stream("pull", "orders", "--json"))["reply"]
    stream("pull", "orders", "--nak", "--delay", "30m")

    stream("create", "events", "--max-age", "7d", "--duplicate-window", "1h")
    stream("put", "events.door", "open", "--id", "4711", "--header", "Trace=7")
    stream("put", "events.bell", "deleted")
    stream("put", "events.door", "closed")
    stream("put", "events.bell", "rung")
    stream("put", "events.tick", "repeated", "--every", "2h", "--schedule", "events-scheduled.tick")
    assert mesh.jetstream(binary, "STREAM.MSG.DELETE.events", '{"seq":2}')["success"]
    stream("create", "events", "--consumer", "fragile", "--deliveries", "1")
    stream("pull", "events", "--consumer", "fragile", "--nak")
    stream("create", "events", "--consumer", "paused", "--ordered")
    stream("pause", "events", "--consumer", "paused")

    # The condition makes the home store a row for each subject.
    headers = ["--header", "Nats-Expected-Last-Subject-Sequence=0"]
    config = {"name": "latest", "subjects": ["latest.>"], "max_msgs_per_subject": 1}
    assert "error" not in mesh.jetstream(binary, "STREAM.CREATE.latest", json.dumps(config))
    stream("put", "latest.price", "41", *headers)
    stream("put", "latest.price", "42")

    mesh.run(binary, "stream", "create", "events", "--context", "bob")
    mesh.run(binary, "stream", "put", "events.door", "of beta", "--context", "bob")
    return lease


def fill_readings(mesh, binary):
    """Stores enough messages for summaries, and deletes all but a hundred. One summary stays."""
    mesh.run(binary, "stream", "create", "readings", "--context", "alice")

    def put(subject, count):
        lines = "".join(f"{subject} {number}\n" for number in range(count))
        mesh.run(binary, "stream", "put", subject, "--lines", "--context", "alice", stdin=lines)

    # The span of the first message has no summary, so the hundred are in the next one.
    put("readings.unwanted", 15_349)
    put("readings.first", 1)
    put("readings.unwanted", 50)
    for sensor in range(10, 60, 10):
        put(f"readings.{sensor}", 20)
    put("readings.unwanted", 1000)
    consumer = {"stream_name": "readings", "config": {"durable_name": "thirty", "filter_subject": "readings.30"}}
    assert "error" not in mesh.jetstream(binary, "CONSUMER.CREATE.readings.thirty", json.dumps(consumer))
    assert mesh.jetstream(binary, "STREAM.PURGE.readings", '{"seq":15350}')["success"]
    assert mesh.jetstream(binary, "STREAM.PURGE.readings", '{"filter":"readings.unwanted"}')["success"]


def fill_buckets(mesh, binary):
    def run(*arguments, stdin=""):
        mesh.run(binary, *arguments, "--context", "alice", stdin=stdin)

    run("kv", "create", "config", "--history", "5", "--marker-ttl", "1h")
    run("kv", "put", "config", "level", "info")
    run("kv", "put", "config", "level", "debug")
    run("kv", "put", "config", "gone", "soon")
    run("kv", "delete", "config", "gone")
    run("kv", "put", "config", "lock", "host-3", "--create", "--ttl", "3h")
    run("object", "create", "files")
    run("object", "put", "files", "--name", "numbers", stdin=LARGE)
