"""Streams for which the store acts by itself: it copies, renames, republishes, counts and schedules.

tests/it/samples/features.rs checks that each one goes on. The agent `nina` has narrow rules, and `bob` a grant for requests.
"""

import json

from mesh import EAST, copies_of
from support.polling import wait_for

SITE = "plant"
# The schedules of this stream never rest, so its state is not recorded.
RESTLESS = "ticks"
# The default window can end before the time of the sample, which is that of its last part.
LONG_WINDOW = {"duplicate_window": 86_400 * 10**9}

# The creator and the configuration of each stream.
STREAMS = [
    ("alice", {"name": "heard", "subjects": ["heard.>"]}),
    ("nina", {"name": "news", "subjects": ["news.>"], "republish": {"src": "news.>", "dest": "heard.>"}} | LONG_WINDOW),
    ("alice", {"name": "renamed", "subjects": ["raw.>"], "subject_transform": {"src": "raw.>", "dest": "cooked.>"}}),
    ("alice", {"name": "renamed-dead", "subjects": ["renamed-dead"]}),
    ("alice", {"name": "sums", "subjects": ["sums.>"], "allow_msg_counter": True}),
    ("alice", {"name": "signed", "subjects": ["signed.>"], "metadata": {"glocal.sender": "true"}}),
    ("alice", {"name": RESTLESS, "subjects": ["ticks.>"], "allow_msg_schedules": True, "max_msgs_per_subject": 1}),
    ("alice", {"name": "mine", "subjects": ["unread.>"]} | LONG_WINDOW),
]
# A stream of the home has this subject, too.
OVERLAPPING_AT_SITE = {"name": "mine", "subjects": ["plans.secret"]}


def create(mesh, binary, agent, config, site="home"):
    """Creates a stream, and returns the request as the tests repeat it."""
    answer = mesh.jetstream(binary, f"STREAM.CREATE.{config['name']}", json.dumps(config), agent, site)
    assert "error" not in answer, answer
    return {"agent": agent, "site": site, "config": config}


def stream(mesh, binary, *arguments, agent="alice"):
    return mesh.run(binary, "stream", *arguments, "--timeout", "30", "--context", agent).stdout


def give_up(mesh, binary, queue):
    stream(mesh, binary, "pull", queue, "--wait", "30s", "--term", "broken")


def fill_dead_letters(mesh, binary):
    """Leaves a dead letter of a plain queue, of a queue with a source, and of a stream with a transform."""
    stream(mesh, binary, "create", "tasks", "--queue")
    stream(mesh, binary, "put", "tasks.new", "plain")
    stream(mesh, binary, "create", "chores", "--queue", "--no-consumer")
    stream(mesh, binary, "create", "pooled", "--queue", "--source", "chores")
    stream(mesh, binary, "put", "chores.new", "copied")
    config = {"durable_name": "workers", "ack_policy": "explicit", "metadata": {"glocal.dead_letter": "renamed-dead"}}
    consumer = json.dumps({"stream_name": "renamed", "config": config})
    assert "error" not in mesh.jetstream(binary, "CONSUMER.CREATE.renamed.workers", consumer)
    stream(mesh, binary, "put", "raw.egg", "transformed")
    for queue in ["tasks", "pooled", "renamed"]:
        give_up(mesh, binary, queue)
    await_emptied(mesh, binary, "chores", "home")


def await_emptied(mesh, binary, queue, site):
    """The origin learns of a copied job only with the copy's next request."""
    request = f"STREAM.INFO.{queue}"
    wait_for(f"{queue} is empty", lambda: mesh.jetstream(binary, request, site=site)["state"]["messages"] == 0)


def retain(mesh, topic, payload):
    files = ["--cafile", "root/root.pem", "--cert", "agents/acme/alice@east.pem", "--key", "agents/acme/alice@east.key"]
    server = ["-h", "127.0.0.1", "-p", mesh.configuration(EAST)["mqtt_port"]]
    mesh.run("mosquitto_pub", *server, *files, "-q", "1", "-r", "-t", topic, "-m", payload)


def fill_features(mesh, binary):
    """Fills the home. Returns the requests that have created its streams."""
    created = [create(mesh, binary, agent, config) for agent, config in STREAMS]

    def put(subject, payload, *headers, agent="alice"):
        stream(mesh, binary, "put", subject, payload, *(f"--header={header}" for header in headers), agent=agent)

    put("news.today", "old", "Nats-Msg-Id=edition")
    put("unread.note", "old")
    put("sums.cups", "", "Nats-Incr=40")
    put("signed.order", "of alice")
    put("T.acme.bulk.signed.order", "of bob", agent="bob")
    put("ticks.plan.every", "tick", "Nats-Schedule=@every 1s", "Nats-Schedule-Target=ticks.every", agent="nina")
    put("ticks.plan.cron", "tock", "Nats-Schedule=* * * * * *", "Nats-Schedule-Target=ticks.cron")
    stream(mesh, binary, "create", "archive", "--mirror", "signed")
    fill_dead_letters(mesh, binary)
    for topic, payload in [("lamp/hall", "off"), ("lamp/hall", "on"), ("lamp/cellar", "on"), ("lamp/cellar", "")]:
        retain(mesh, topic, payload)
    return created


def fill_site(mesh, binary):
    """Lets the home collect a log and a queue of the site, and the site mirror a log and two buckets."""
    at_site = ["--site", SITE]
    stream(mesh, binary, "create", "meters", *at_site)
    stream(mesh, binary, "put", "meters.value", "1", *at_site)
    stream(mesh, binary, "create", "meters", "--source", "meters@*")
    stream(mesh, binary, "create", "shifts", "--queue", "--no-consumer", *at_site)
    stream(mesh, binary, "put", "shifts.new", "of the site", *at_site)
    stream(mesh, binary, "create", "shifts", "--queue", "--source", f"shifts@{SITE}")
    give_up(mesh, binary, "shifts")
    await_emptied(mesh, binary, "shifts", SITE)
    stream(mesh, binary, "create", "plans")
    stream(mesh, binary, "put", "plans.monday", "bolts")
    stream(mesh, binary, "create", "plans", "--mirror", "plans@home", *at_site)
    for kind, bucket in [("kv", "config"), ("object", "files")]:
        mesh.run(binary, kind, "create", bucket, "--mirror", f"{bucket}@home", *at_site, "--context", "alice")
    return [create(mesh, binary, "alice", OVERLAPPING_AT_SITE, SITE)]


def steady(answer):
    """Removes the fields that change without a request from a list of streams."""
    for found in answer.get("streams", []):
        if found["config"]["name"] == RESTLESS:
            del found["state"]
        for copy in copies_of(found):
            del copy["active"]
    return answer


def record_store(mesh, binary, site):
    mesh.await_copies(binary, site)
    listed = steady(mesh.jetstream(binary, "STREAM.LIST", site=site))
    filled = [found["config"]["name"] for found in listed["streams"] if found.get("state", {}).get("messages")]

    def messages(name):
        return [json.loads(line) for line in stream(mesh, binary, "get", name, "--json", "--site", site).splitlines()]

    # The answers about the streams of contents.py have a file of their own.
    described = {"orders", "orders-dead", "events", "latest", "readings"}
    return {"site": site, "list": listed, "messages": {name: messages(name) for name in filled if name not in described}}


def record_features(mesh, binary, created, sites, file):
    stores = [record_store(mesh, binary, site) for site in sites]
    file.write_text(json.dumps({"created": created, "stores": stores}, indent=1) + "\n")
