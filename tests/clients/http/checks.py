"""Checks of the HTTP port, against the mesh of run/tests/http_test.sh.

usage: checks.py MESH_DIR FUNCTION
"""

import asyncio
import base64
import hashlib
import http.client
import json
import os
import random
import signal
import ssl
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from support.polling import wait_for

MESH = Path(sys.argv[1])
NODES = {"region-a": "region-a-broker-a", "region-b": "region-b-broker-b"}
ALICE, ANNA = "tenantA/alice@region-a", "tenantA/anna@region-b"
BOB, BERTA = "tenantB/bob@region-a", "tenantB/berta@region-b"
MIB = 1024 * 1024
CHANCE = random.Random(os.environ.get("TEST_SEED", "0"))
PATIENCE = 60


def ready(agent):
    return json.loads((MESH / "run" / f"{NODES[agent.split('@')[1]]}.ready.json").read_text())


def tls(agent):
    context = ssl.create_default_context(cafile=MESH / "agents/tenantA/root.pem")
    context.load_cert_chain(MESH / f"agents/{agent}.pem", MESH / f"agents/{agent}.key")
    return context


@dataclass
class Answer:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self):
        return json.loads(self.body)

    def without_date(self):
        return self.status, [pair for pair in self.headers.items() if pair[0] != "Date"], self.body


class Agent:
    """One connection, which is kept alive."""

    def __init__(self, name):
        self.connection = http.client.HTTPSConnection(ready(name)["http"], context=tls(name), timeout=PATIENCE)

    def send(self, method, path, body=None, headers=None):
        body = json.dumps(body) if isinstance(body, dict | list) else body
        if "timeout_ms" not in path:
            path += f"{'&' if '?' in path else '?'}timeout_ms={PATIENCE * 1000}"
        self.connection.request(method, f"/v1/{path}", body, headers or {})

    def begin(self, method, path, size):
        """Sends the head of a request whose body has this size."""
        self.connection.putrequest(method, f"/v1/{path}")
        self.connection.putheader("Content-Length", str(size))
        self.connection.endheaders()

    def answer(self):
        response = self.connection.getresponse()
        return Answer(response.status, response.headers, response.read())

    def ask(self, *request):
        self.send(*request)
        return self.answer()

    def expect(self, status, *request):
        answer = self.ask(*request)
        assert answer.status == status, f"{str(request)[:200]}: {answer.status} {answer.body[:300]}, not {status}"
        assert status < 400 or request[0] == "HEAD" or answer.json()["error"]["code"] == status, answer
        return answer

    def ok(self, *request):
        return self.expect(200, *request).json()

    def subscribe(self, filter):
        self.send("GET", f"subscribe/{quote(filter)}")
        events = self.connection.getresponse()
        assert (events.status, events.readline()) == (200, b": subscribed\n")
        return events

    def state(self, stream):
        return self.ok("GET", f"streams/{stream}")["state"]


def glocal(*arguments):
    return subprocess.run([os.environ["MESH_BIN"], *arguments], check=True, stdout=subprocess.PIPE).stdout


def next_event(events):
    while not (line := events.readline()).startswith(b"data: "):
        assert line, "the subscription has ended"
    return json.loads(line[6:])


def payloads(messages):
    return [base64.b64decode(message["data"]) for message in messages]


def foreign_names():
    """Bob sends the same requests before and after Alice has made what they name."""
    alice, bob = Agent(ALICE), Agent(BOB)
    names = {"stream": "private", "consumer": "reader", "seq": "1", "bucket": "private", "key": "k", "name": "n"}
    names |= {"subject": "private.x", "filter": "T.tenantA.live.private.x"}
    routes = [(verb.upper(), path[4:]) for path, verbs in bob.ok("GET", "openapi.json")["paths"].items() for verb in verbs]
    assert len(routes) >= 41, routes
    # A PUT would make Bob's own, so those of streams and buckets come last.
    makes = [route for route in routes if route[0] == "PUT" and route[1].count("/") == 1]
    claims = {"X-Tenant": "tenantA", "X-Forwarded-Client-Cert": "O=tenantA"}

    def answers(ack):
        bodies = {"acks": [{"ack": ack}], "publish": [{"subject": "private.x"}]}
        asked = (route for route in routes if route not in makes and route[1] != "usage")
        found = {(verb, path): bob.ask(verb, path.format(**names), bodies.get(path), claims) for verb, path in asked}
        return {route: answer.without_date() for route, answer in found.items()}

    missing = answers("$JS.ACK.private.reader.1.1.1.1.0")
    alice.ok("PUT", "streams/private")
    alice.ok("PUT", "streams/private/consumers/reader")
    alice.ok("POST", "publish", [{"subject": "private.x", "text": "secret"}] * 2)
    [job] = alice.ok("POST", "streams/private/consumers/reader/next")
    for path in ["kv/private", "objects/private"]:
        alice.ok("PUT", path)
    for path in ["kv/private/k", "objects/private/n"]:
        alice.ok("PUT", path, "secret")

    def states():
        return [alice.state(stream) for stream in ["private", "KV_private", "OBJ_private"]]

    before = states()
    for route, foreign in answers(job["ack"]).items():
        assert foreign == missing[route], f"{route}: {foreign} differs from {missing[route]}"
        if "{stream}" in route[1] or "{bucket}" in route[1]:
            assert foreign[0] == 404, f"{route}: {foreign}"
    assert bob.ok("GET", "usage")["streams"] == 0
    for verb, path in [("POST", "publish"), ("POST", "send"), ("POST", "request"), ("GET", "subscribe")]:
        real, unknown = (bob.expect(403, verb, f"{path}/T.{tenant}.bulk.private.x") for tenant in ["tenantA", "tenantX"])
        assert real.without_date() == unknown.without_date(), path
    assert len(makes) == 3
    for verb, path in makes:
        made = bob.ok(verb, path.format(**names), None, claims)
        assert made.get("state", made)["bytes"] == 0, made

    assert states() == before
    assert alice.ok("GET", "streams/private/consumers/reader")["num_ack_pending"] == 1
    print(f"{len(routes)} routes")


def bad_input():
    alice = Agent(ALICE)
    alice.ok("PUT", "streams/kept")
    alice.ok("PUT", "kv/kept")
    alice.ok("POST", "publish/kept", "1")
    for name in ["kept.x", "*", ">", "a b", "kept\r\nPUB x 0", "T.tenantB.live.x", "a/b", "x" * 300]:
        name = quote(name, safe="")
        for path in [f"streams/{name}", f"streams/kept/consumers/{name}", f"kv/{name}", f"objects/{name}"]:
            for verb in ["PUT", "GET", "DELETE"]:
                alice.expect(400, verb, path)
    for subject in ["kept.*", "kept.>", "kept x", "kept\r\n", "$JS.API.STREAM.DELETE.kept", "T.tenantA.ctrl.$JS.API.INFO"]:
        for route in ["publish", "send", "request"]:
            alice.expect(400, "POST", f"{route}/{quote(subject)}")
        alice.expect(400, "POST", "publish", [{"subject": "kept"}, {"subject": subject}])
        alice.expect(400, "POST", "acks", [{"ack": subject}])
        alice.expect(400, "PUT", f"kv/kept/{quote(subject)}")
    alice.expect(400, "POST", "publish", [{"subject": "kept", "headers": {"A": "1\r\nNats-Rollup: all"}}])
    for body in [{"subject": "other"}, {"filter": ""}, {"seq": 0}, "{", []]:
        alice.expect(400, "POST", "streams/kept/purge", body)
    alice.expect(400, "POST", "streams/kept/purge?filter=other")
    alice.expect(400, "POST", "streams/kept/consumers/c/next", {"batch": 5})
    alice.expect(400, "PUT", "streams/odd", {"retention": "queue"})
    assert alice.state("kept")["messages"] == 1

    assert b"openapi.json" in alice.expect(404, "POST", "stream", "body").body
    assert alice.expect(405, "POST", "streams/kept", "{}").headers["Allow"] == "PUT, PATCH, GET, HEAD, DELETE"
    assert b"PUT /v1/streams" in alice.expect(404, "POST", "publish/nowhere").body
    assert alice.expect(404, "POST", "streams/kept/consumers/none/next").json()["error"]["err_code"] == 10014


def large_bodies():
    alice = Agent(ALICE)
    alice.ok("PUT", "streams/large")
    alice.ok("PUT", "streams/large/consumers/c")
    alice.ok("PUT", "objects/small", {"max_bytes": MIB})
    paths = ["publish/large", "send/large", "request/large", "acks", "streams/large/purge"]
    cases = [("POST", path, MIB + 1) for path in paths] + [("POST", "publish", 2 * MIB), ("PUT", "kv/b/k", MIB + 1)]
    for verb, path, size in [*cases, ("PUT", "objects/small/n", MIB + 1), ("PUT", "objects/files/n", 1 << 40)]:
        alice.begin(verb, path, size)
        assert alice.answer().status == 413, path
    alice.expect(413, "POST", "publish/large", iter([bytes(MIB), b"1"]))
    alice.expect(413, "POST", "publish", [{"subject": "large"}] * 1025)

    largest = CHANCE.randbytes(MIB)
    alice.ok("POST", "publish/large", largest)
    alice.ok("POST", "publish", [{"subject": "large", "data": base64.b64encode(largest).decode()}])
    assert payloads(alice.ok("POST", "streams/large/consumers/c/next")) == [largest]
    assert payloads(alice.ok("GET", "streams/large/messages?seq=2")) == [largest]


def management():
    anna = Agent(ANNA)
    reader = "streams/log/consumers/reader"
    anna.ok("PUT", "streams/log", {"allow_msg_ttl": True})
    anna.ok("PUT", reader, {"max_deliver": 1})
    stored = anna.ok("POST", "publish", [{"subject": f"log.{n % 2}", "text": str(n)} for n in range(1, 1001)])
    assert [one["seq"] for one in stored] == list(range(1, 1001))
    anna.ok("POST", "publish/log.2", "x", {"nats-ttl": "1h", "Glocal-Header": "traceId: 7", "Cookie": "c"})
    assert anna.ok("GET", "streams/log/messages/1001")["headers"] == {"Nats-TTL": "1h", "traceId": "7"}
    assert anna.ok("GET", "streams/log/messages?seq=1001") == [anna.ok("GET", "streams/log/messages/1001")]
    assert payloads(anna.ok("GET", "streams/log/messages?seq=3&subject=log.0&batch=2")) == [b"4", b"6"]
    assert len(anna.ok("GET", "streams/log/messages?batch=1024")) == 1001
    assert anna.ok("GET", "streams/log/messages?seq=2000") == []
    anna.expect(412, "POST", "publish/log.2", "x", {"Nats-Expected-Last-Sequence": "5"})

    assert anna.ok("POST", f"{reader}/pause")["paused"]
    anna.expect(204, "POST", f"{reader}/next")
    assert not anna.ok("POST", f"{reader}/pause", {"resume": True})["paused"]
    anna.ok("POST", f"{reader}/seek", {"seq": 500})
    [job] = anna.ok("POST", f"{reader}/next")
    assert job["seq"] == 500
    first = anna.ok("GET", "streams/log/messages/500")
    assert job["origin"] == first["origin"]
    assert [first["origin"][key] for key in ("site", "stream", "seq", "time")] == ["home", "log", 500, first["time"]]
    anna.ok("PUT", "streams/log-copy", {"sources": [{"name": "log", "opt_start_seq": 500}]})
    wait_for("the copy begins", lambda: anna.state("log-copy")["messages"] > 0)
    assert anna.ok("GET", "streams/log-copy/messages?batch=1")[0]["origin"] == first["origin"]
    anna.ok("DELETE", "streams/log-copy")
    assert anna.ok("POST", "acks", [{"ack": job["ack"], "do": what} for what in ["progress", "nak"]]) == ["ok", "ok"]
    assert anna.ok("GET", f"{reader}/dead")["total"] == 1
    assert anna.ok("POST", f"{reader}/redrive")["redriven"] == 1
    jobs = anna.ok("POST", f"{reader}/next?batch=1024")
    assert anna.ok("POST", "acks", [{"ack": job["ack"]} for job in jobs]) == ["ok"] * 502
    assert any(row.get("consumer") == "reader" for row in anna.ok("GET", "metrics")["metrics"])
    assert [one["name"] for one in anna.ok("GET", "streams/log/consumers")["consumers"]] == ["reader"]

    anna.ok("DELETE", "streams/log/messages/1")
    anna.expect(404, "GET", "streams/log/messages/1")
    assert anna.ok("POST", "streams/log/purge", {"filter": "log.0"})["purged"] == 500
    assert anna.ok("POST", "streams/log/purge")["purged"] == 500
    anna.ok("PATCH", "streams/log", {"max_msgs": 1, "discard": "new"})
    anna.ok("POST", "publish/log.1")
    anna.expect(507, "POST", "publish/log.1")
    for path in [reader, "streams/log"]:
        anna.ok("DELETE", path)
        anna.expect(404, "GET", path)


def rules():
    bob, berta = Agent(BOB), Agent(BERTA)
    bob.ok("PUT", "streams/secrets")
    bob.ok("PUT", "streams/secrets/consumers/c")
    bob.ok("POST", "publish/secrets.x", "1")
    for path in ["streams/secrets/messages", "streams/secrets/messages/1", "subscribe/secrets.x"]:
        berta.expect(403, "GET", path)
    berta.expect(403, "POST", "streams/secrets/consumers/c/next")
    bob.ok("PUT", "kv/blind")
    tag = berta.expect(200, "PUT", "kv/blind/k", "1").headers["ETag"]
    berta.expect(403, "GET", "kv/blind/k")
    berta.ok("PUT", "kv/blind/k", "2", {"If-Match": tag})
    berta.expect(412, "PUT", "kv/blind/k", "3", {"If-Match": tag})
    bob.ok("DELETE", "kv/blind")


def rates():
    slow = Agent("slow/slow@region-a")

    def obey(*request):
        while (answer := slow.ask(*request)).status == 429:
            assert 0 < answer.json()["error"]["retry_after_ms"] <= 1000 * int(answer.headers["Retry-After"])
            refusals.append(request)
            time.sleep(int(answer.headers["Retry-After"]))
        assert answer.status == 200, answer
        return answer.json()

    def exhaust():
        """Sends requests in one piece, so that even a slow machine exceeds the rate."""
        request = b"POST /v1/send/noise HTTP/1.1\r\nHost: h\r\n%s\r\n"
        flood = Agent("slow/slow@region-a").connection
        flood.connect()
        flood.sock.sendall(request % b"" * 40 + request % b"Connection: close\r\n")
        flood.sock.makefile("rb").read()

    refusals = []
    obey("PUT", "streams/s")
    obey("PUT", "streams/s/consumers/c")
    sent = 0
    while len(refusals) < 2:
        assert sent < 200, "no request was refused"
        exhaust()
        for _ in range(3):
            sent += 1
            assert obey("POST", "publish/s", str(sent))["seq"] == sent
    # A list that is larger than a burst waits, and keeps its order.
    rest = range(sent + 1, sent + 31)
    assert [one["seq"] for one in obey("POST", "publish", [{"subject": "s", "text": str(n)} for n in rest])] == list(rest)
    jobs = obey("POST", "streams/s/consumers/c/next?batch=1000")
    assert payloads(jobs) == [str(n).encode() for n in range(1, sent + 31)]
    exhaust()
    assert slow.ok("POST", "acks", [{"ack": job["ack"]} for job in jobs]) == ["ok"] * len(jobs)


def abandoned_pull():
    alice, anna = Agent(ALICE), Agent(ANNA)
    consumer = "streams/left/consumers/c"
    alice.ok("PUT", "streams/left")
    alice.ok("PUT", consumer)
    anna.send("POST", f"{consumer}/next?wait_ms=60000&batch=5")
    began = time.monotonic()
    wait_for("the pull waits", lambda: alice.ok("GET", consumer)["num_waiting"] == 1)
    anna.connection.close()
    wait_for("the pull ends", lambda: alice.ok("GET", consumer)["num_waiting"] == 0)
    assert time.monotonic() - began < 59, "the pull has only expired"
    alice.ok("POST", "publish/left", "job")
    assert [job["deliveries"] for job in alice.ok("POST", f"{consumer}/next")] == [1]


def begin_upload(bucket, agent):
    """Stores a small object, and begins to replace it. Returns the uploader and a check that it has left nothing."""
    alice, uploader = Agent(ALICE), Agent(agent)
    alice.ok("PUT", f"objects/{bucket}", {"max_bytes": 4 * MIB})
    alice.ok("PUT", f"objects/{bucket}/n", "old")
    uploader.begin("PUT", f"objects/{bucket}/n", 2 * MIB)
    uploader.connection.send(bytes(MIB))
    wait_for("chunks arrive", lambda: alice.state(f"OBJ_{bucket}")["messages"] > 2)

    def has_left_nothing():
        wait_for("the chunks go", lambda: alice.state(f"OBJ_{bucket}")["messages"] == 2)
        assert alice.expect(200, "GET", f"objects/{bucket}/n").body == b"old"

    return uploader, has_left_nothing


def failed_uploads():
    anna, has_left_nothing = begin_upload("cut", ANNA)
    anna.connection.close()
    has_left_nothing()
    # The broker cannot know the size of this body. It closes the connection while the client may still send.
    try:
        anna.send("PUT", "objects/cut/n", iter([bytes(MIB)] * 5))
    except OSError:
        pass
    assert anna.answer().status == 507
    has_left_nothing()


def keys():
    anna = Agent(ANNA)
    key = "kv/flags/ui/dark.mode"
    assert anna.ok("PUT", "kv/flags", {"history": 5})["config"]["history"] == 5
    anna.expect(409, "PUT", "kv/flags")
    assert anna.ok("GET", "kv/flags") == []
    tag = anna.expect(200, "PUT", key, "on", {"If-None-Match": "*"}).headers["ETag"]
    anna.expect(412, "PUT", key, "off", {"If-None-Match": "*"})
    value = anna.expect(200, "GET", key)
    assert (value.body, value.headers["ETag"]) == (b"on", tag)
    anna.expect(304, "GET", key, None, {"If-None-Match": tag})
    assert anna.ok("PUT", key, "off", {"If-Match": tag}) == {"revision": 2}
    anna.expect(412, "PUT", key, "lost", {"If-Match": tag})
    anna.expect(412, "DELETE", key, None, {"If-Match": tag})
    anna.ok("DELETE", f"{key}?purge=true")
    anna.expect(404, "GET", key)
    assert anna.ok("PUT", "kv/flags/brief?ttl_s=1", "1", {"If-None-Match": "*"})["ttl_s"] == 1
    wait_for("the key expires", lambda: anna.ask("GET", "kv/flags/brief").status == 404)
    many = [f"many.key-{n}" for n in range(1000)]
    results = anna.ok("POST", "publish", [{"subject": f"$KV.flags.{name}"} for name in many])
    refused = [result for result in results if "error" in result]
    assert not refused, refused[0]
    listed = anna.ok("GET", "kv/flags")
    assert listed == many, f"{len(listed)} keys; only in one list: {sorted(set(listed) ^ set(many))[:10]}"
    assert anna.ok("GET", "kv/flags?filter=*.key-7") == ["many.key-7"]
    anna.ok("DELETE", "kv/flags")
    for verb in ["GET", "PUT"]:
        assert anna.expect(404, verb, key).json()["error"]["err_code"] == 10059

    anna.ok("PUT", "kv/flags")
    assert anna.ok("PUT", key, "another life") == {"revision": 1}
    assert anna.expect(200, "GET", key, None, {"If-None-Match": tag}).body == b"another life"
    anna.expect(200, "GET", key, None, {"Range": "bytes=1-", "If-Range": tag})
    for verb in ["PUT", "DELETE"]:
        anna.expect(412, verb, key, None, {"If-Match": tag})
    assert anna.ok("PUT", key, "by its revision", {"If-Match": '"1"'}) == {"revision": 2}
    anna.ok("DELETE", "kv/flags")


def exchange():
    import nats

    alice = Agent(ALICE)
    contents = CHANCE.randbytes(300_000)
    name = "a b/ü.bin"

    async def run():
        connection = await nats.connect(f"tls://{ready(ANNA)['nats']}", tls=tls(ANNA), connect_timeout=PATIENCE)
        js = connection.jetstream(timeout=PATIENCE)
        alice.ok("PUT", "kv/shared")
        revision = alice.ok("PUT", "kv/shared/a.b", b"\0\xff")["revision"]
        bucket = await js.key_value("shared")
        entry = await bucket.get("a.b")
        assert (entry.value, entry.revision) == (b"\0\xff", revision)
        await bucket.put("c", b"python")
        await bucket.delete("a.b")
        assert alice.expect(200, "GET", "kv/shared/c").body == b"python"
        assert alice.ok("GET", "kv/shared") == ["c"]

        store = await js.create_object_store("shared")
        await store.put(name, contents)
        read = alice.expect(200, "GET", f"objects/shared/{quote(name)}")
        assert (read.body, read.headers["ETag"]) == (contents, f'"{hashlib.sha256(contents).hexdigest()}"')
        assert alice.ok("GET", "objects/shared") == [name]
        wait_for("the readers' consumers go", lambda: alice.state("OBJ_shared")["consumer_count"] == 0)
        alice.ok("PUT", f"objects/shared/{quote(name)}", contents[::-1])
        assert (await store.get(name)).data == contents[::-1]
        assert alice.state("OBJ_shared")["messages"] == 4, "three chunks and a description"
        alice.ok("PUT", "objects/shared/empty", b"")
        assert alice.expect(200, "GET", "objects/shared/empty").body == b""
        await store.delete(name)
        alice.expect(404, "GET", f"objects/shared/{quote(name)}")
        await connection.close()

    asyncio.run(run())


def plain_messages():
    alice, anna, listener = Agent(ALICE), Agent(ANNA), Agent(ANNA)
    wait_for("the broker knows all subscribers", lambda: alice.ask("POST", "request/nobody?timeout_ms=200").status == 503)
    events = listener.subscribe("service.>")
    wait_for("the interest arrives", lambda: alice.ask("POST", "request/service.probe?timeout_ms=200").status == 504)
    alice.expect(204, "POST", "send/service.note?class=ctrl", "a\n\nevent: end", {"Glocal-Header": "k: v"})
    while (event := next_event(events))["subject"] == "service.probe":
        pass
    assert (payloads([event]), event["headers"], event["sender"]) == ([b"a\n\nevent: end"], {"k": "v"}, "region-a/alice")
    alice.send("POST", "request/service.time", "now?")
    while (event := next_event(events))["subject"] == "service.probe":
        pass
    anna.expect(204, "POST", f"send/{event['reply']}", "noon", {"Glocal-Header": "Set-Cookie: x"})
    reply = alice.answer()
    assert (reply.body, reply.headers["Glocal-Header"], reply.headers["Set-Cookie"]) == (b"noon", "Set-Cookie: x", None)
    events.close()
    listener.connection.close()
    wait_for("the subscription ends", lambda: anna.ask("POST", "request/service.x?timeout_ms=200").status == 503)


def slow_subscriber():
    anna, listener = Agent(ANNA), Agent(ANNA)
    events = listener.subscribe("slow")
    sent = 0

    def sees_drops():
        nonlocal sent
        for size in (100, 20_000, 900_000):
            anna.expect(204, "POST", "send/slow?class=tele", bytes(size))
            sent += 1
        report = json.loads(glocal("sessions", "--socket", ready(ANNA)["socket"], "--sort", "drops", "--json")) if sent % 30 == 0 else {}
        return any(row["total"]["dropped"] > 0 and row["backlog_bytes"] > MIB for row in report.get("sessions", []))

    wait_for("the broker reports the backlog and the drops", sees_drops)
    while sent > 0:
        sent -= next_event(events).get("count", 1)
    assert sent == 0, "each message arrives, or is counted in an event"


def large_json():
    alice = Agent(ALICE)
    answer = alice.expect(413, "PUT", "streams/large", {"metadata": [{}] * 2_000})
    assert b"16384 values" in answer.body, answer
    alice.expect(413, "POST", "publish", [{"subject": "m", "headers": dict.fromkeys(map(str, range(70_000)), "")}])


def origins():
    alice = Agent(ALICE)
    listed = "https://dashboard.example"
    alice.expect(403, "PUT", "streams/forged", None, {"Origin": "https://other.example"})
    answer = alice.expect(404, "GET", "streams/forged", None, {"Origin": listed})
    assert answer.headers["Access-Control-Allow-Origin"] == listed
    answer = alice.expect(204, "OPTIONS", "acks", None, {"Origin": listed, "Access-Control-Request-Headers": "if-match"})
    assert answer.headers["Access-Control-Allow-Headers"] == "if-match"


def session_limit():
    first, second = Agent("single/single@region-a"), Agent("single/single@region-a")
    first.ok("GET", "usage")
    assert "(limit)" in second.expect(503, "GET", "usage").json()["error"]["description"]
    listed = glocal("sessions", "--json", "--socket", ready(ALICE)["socket"])
    assert b'"protocol":"http"' in listed.replace(b" ", b""), listed
    first.connection.close()
    wait_for("the place is free", lambda: second.ask("GET", "usage").status == 200)


def stalls():
    alice, reader, sender = Agent(ALICE), Agent(ALICE), Agent(ALICE)
    alice.ok("PUT", "objects/files/unread", iter([bytes(MIB)] * 16))
    reader.send("GET", "objects/files/unread")
    wait_for("the download begins", lambda: alice.state("OBJ_files")["consumer_count"] == 1)
    uploader, has_left_nothing = begin_upload("stalled", ANNA)
    sender.begin("POST", "publish/results", 100)
    assert (sender.answer().status, uploader.answer().status) == (408, 408)
    has_left_nothing()
    wait_for("the reader's consumer expires", lambda: alice.state("OBJ_files")["consumer_count"] == 0)
    try:
        reader.answer()
    except (http.client.IncompleteRead, OSError):
        return
    raise AssertionError("a client that did not read has kept its connection")


def revocation():
    bob = Agent(BOB)
    events = bob.subscribe("news")
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    with open(MESH / "fabric.toml", "a") as plan:
        plan.write(f'\n[[revocation]]\ntenant = "tenantB"\nregion = "region-a"\nagent = "bob"\nbefore = "{now}"\n')
    old = tls(BOB)
    glocal("fabric", "apply", MESH / "fabric.toml", "--out", MESH)
    glocal("reload", "--socket", ready(BOB)["socket"])
    assert b"event: end" in events.read()
    bob.connection = http.client.HTTPSConnection(ready(BOB)["http"], context=old, timeout=PATIENCE)
    try:
        answer = bob.ask("GET", "usage")
    except OSError:
        return
    raise AssertionError(answer)


def shutdown():
    alice, worker = Agent(ALICE), Agent(ANNA)
    consumer = "streams/jobs/consumers/workers"
    uploader, has_left_nothing = begin_upload("leaving", ANNA)
    listener = Agent(ANNA)
    events = listener.subscribe("news")
    worker.send("POST", f"{consumer}/next?wait_ms=60000")
    wait_for("the pull waits", lambda: alice.ok("GET", consumer)["num_waiting"] == 1)
    os.kill(ready(ANNA)["pid"], signal.SIGTERM)
    answer = worker.answer()
    assert (answer.status, answer.headers["Connection"]) == (503, "close"), answer
    assert b"shutting down" in events.read()
    assert uploader.answer().status == 503
    has_left_nothing()


if __name__ == "__main__":
    globals()[sys.argv[2]]()
