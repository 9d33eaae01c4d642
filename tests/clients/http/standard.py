"""Checks of the HTTP port by RFC 9110 and 9112, against the mesh of run/tests/http_test.sh.

usage: standard.py MESH_DIR FUNCTION
"""

import base64
import gzip
import hashlib
import http.client
import json
import random
import sys

from checks import ALICE, ANNA, MIB, Agent, payloads
from support.polling import wait_for

CHUNK = 128 * 1024


def prepare(name):
    """Makes a stream with a consumer and a message, and buckets with a key and an object. Returns a client and all routes."""
    anna = Agent(ANNA)
    for path in [f"streams/{name}", f"streams/{name}/consumers/c", f"kv/{name}", f"objects/{name}"]:
        anna.ok("PUT", path)
    for verb, path in [("POST", f"publish/{name}"), ("PUT", f"kv/{name}/k"), ("PUT", f"objects/{name}/n")]:
        anna.ok(verb, path, "old")
    names = dict.fromkeys(["stream", "bucket", "subject", "filter"], name) | {"consumer": "c", "seq": 1, "key": "k", "name": "n"}
    paths = anna.ok("GET", "openapi.json")["paths"]
    return anna, [(verb.upper(), path[4:].format(**names)) for path, verbs in paths.items() for verb in verbs]


def assert_unchanged(anna, name):
    states = [anna.state(stream) for stream in [name, f"KV_{name}", f"OBJ_{name}"]]
    assert [state["messages"] for state in states] == [1, 1, 2], states
    assert anna.ok("GET", f"streams/{name}/consumers/c")["num_pending"] == 1
    assert [anna.expect(200, "GET", path).body for path in [f"kv/{name}/k", f"objects/{name}/n"]] == [b"old"] * 2


def raw(request):
    """Returns the status for these bytes, on a new connection."""
    connection = Agent(ANNA).connection
    connection.connect()
    connection.sock.sendall(request.encode())
    return int(connection.sock.makefile("rb").readline().split()[1])


def digest(body):
    return f"sha-256=:{base64.b64encode(hashlib.sha256(body).digest()).decode()}:"


def fragments():
    anna, _ = prepare("fragments")
    for verb, path in [("PUT", "kv/fragments/k"), ("PUT", "objects/fragments/n"), ("POST", "publish/fragments")]:
        anna.expect(400, verb, path, "x", {"Content-Range": "bytes 1-1/3"})
    assert_unchanged(anna, "fragments")


def ignored_headers():
    anna, routes = prepare("ignored")
    names = ["Nats-TTL", "Nats-Expected-Last-Subject-Sequence", "Glocal-Acks", "Glocal-Tenant"]
    # One header for each route, because each refusal costs a new connection. A unit test has all pairs.
    for number, (verb, path) in enumerate(routes):
        if not path.startswith(("publish/", "send/", "request/")):
            anna.expect(400, verb, path, None, {names[number % len(names)]: "1"})
    for name in [*names, "Content-MD5", "If-Unmodified-Since"]:
        assert name.lower() in anna.expect(400, "PUT", "kv/ignored/k", "new", {name: "1"}).body.decode().lower()
    assert_unchanged(anna, "ignored")


def digests():
    anna, _ = prepare("digests")
    routes = [("PUT", "kv/digests/k"), ("PUT", "objects/digests/n"), ("POST", "publish/digests")]
    for verb, path in [*routes, ("POST", "streams/digests/purge")]:
        anna.expect(400, verb, path, b"{}", {"Content-Digest": digest(b"other")})
        trailer = f"2\r\n{{}}\r\n0\r\nContent-Digest: {digest(b'other')}\r\n\r\n"
        assert raw(f"{verb} /v1/{path} HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n{trailer}") == 400, path
    anna.expect(400, "PUT", "objects/digests/n", bytes(3 * CHUNK), {"Repr-Digest": digest(b"other")})
    assert_unchanged(anna, "digests")
    for verb, path in routes:
        anna.ok(verb, path, b"new", {"Content-Digest": digest(b"new")})


def conditions():
    anna, routes = prepare("conditions")
    for verb, path in sorted(routes, key=lambda route: route[0] != "DELETE"):
        anna.expect(412, verb, path, None, {"If-Match": '"999"'})
        anna.expect(304 if verb in ("GET", "HEAD") else 412, verb, path, None, {"If-None-Match": "*"})
    assert_unchanged(anna, "conditions")

    for path in ["kv/conditions/new", "objects/conditions/new", "streams/conditions/consumers/new", "streams/new", "kv/new"]:
        anna.expect(412, "PUT", path, None, {"If-Match": "*"})
        anna.ok("PUT", path, None, {"If-None-Match": "*"})
        anna.ok("PUT", path, None, {"If-Match": "*"})
        anna.ok("DELETE", path, None, {"If-Match": "*"})
    for path in ["kv/conditions/k", "objects/conditions/n"]:
        tag = anna.expect(200, "GET", path).headers["ETag"]
        assert anna.expect(304, "GET", path, None, {"If-None-Match": f'"0", W/{tag}'}).headers["ETag"] == tag
        anna.expect(412, "PUT", path, "new", {"If-Match": f"W/{tag}"})
        new = anna.expect(200, "PUT", path, "new", {"If-Match": f'"0", {tag}'}).headers["ETag"]
        anna.expect(412, "DELETE", path, None, {"If-Match": tag})
        anna.ok("DELETE", path, None, {"If-Match": new})


def overtaken_upload():
    anna, _ = prepare("overtaken")
    slow, path = Agent(ALICE).connection, "objects/overtaken/n"
    slow.putrequest("PUT", f"/v1/{path}")
    slow.putheader("If-Match", anna.expect(200, "GET", path).headers["ETag"])
    slow.putheader("Content-Length", str(2 * CHUNK))
    slow.endheaders(bytes(CHUNK + 1))
    wait_for("a chunk arrives", lambda: anna.state("OBJ_overtaken")["messages"] > 2)
    anna.ok("PUT", path, "faster")
    slow.send(bytes(CHUNK - 1))
    assert slow.getresponse().status == 412
    assert (anna.expect(200, "GET", path).body, anna.state("OBJ_overtaken")["messages"]) == (b"faster", 2)


def codings():
    anna, _ = prepare("codings")
    packed, marked = gzip.compress(b"{}"), {"Content-Encoding": "gzip"}
    assert anna.expect(415, "POST", "streams/codings/purge", packed, marked).headers["Accept-Encoding"] == "identity"
    for path in ["kv/codings/k", "objects/codings/n"]:
        request = f"PUT /v1/{path} HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: gzip, chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"
        assert raw(request) == 501, path
        anna.ok("PUT", path, packed, marked)
        read = anna.expect(200, "GET", path)
        assert (read.body, read.headers["Content-Encoding"]) == (packed, "gzip"), path
        anna.ok("PUT", path, "plain")
        assert anna.expect(200, "GET", path).headers["Content-Encoding"] is None
    anna.ok("POST", "publish/codings", packed, marked)
    message = anna.ok("GET", "streams/codings/messages/2")
    assert (payloads([message]), message["headers"]) == ([packed], marked)


def heads():
    anna, routes = prepare("heads")
    for path in ["kv/heads", "objects/heads", "objects/heads/n"]:
        anna.expect(200, "HEAD", path)
    assert [anna.state(stream)["consumer_count"] for stream in ["KV_heads", "OBJ_heads"]] == [0, 0]
    for path in ["kv/heads/k", "objects/heads/n", "kv/heads/none", "objects/heads/none", "streams/heads/messages/1"]:
        (status, headers, _), head = anna.ask("GET", path).without_date(), anna.ask("HEAD", path).without_date()
        assert (head[0], dict(head[1])) == (status, dict(headers)), f"{path}: {head} {headers}"
    for verb, path in routes:
        if verb == "GET":
            anna.expect(200, "HEAD", path)
    assert_unchanged(anna, "heads")


def ranges():
    anna, _ = prepare("ranges")
    contents = random.Random(1).randbytes(MIB // 2 + 7)
    size = len(contents)
    for path in ["kv/ranges/k", "objects/ranges/n"]:
        tag = anna.expect(200, "PUT", path, contents).headers["ETag"]
        cases = [("0-0", 0, 1), ("0-", 0, size), ("-9", size - 9, size), (f"{CHUNK}-", CHUNK, size)]
        for text, start, end in [*cases, (f"{CHUNK - 1}-{3 * CHUNK}", CHUNK - 1, 3 * CHUNK + 1)]:
            part = anna.expect(206, "GET", path, None, {"Range": f"bytes={text}", "If-Range": tag})
            assert part.body == contents[start:end], f"{path}: {text}"
            assert part.headers["Content-Range"] == f"bytes {start}-{end - 1}/{size}"
        assert anna.expect(416, "GET", path, None, {"Range": f"bytes={size}-"}).headers["Content-Range"] == f"bytes */{size}"
        assert anna.expect(200, "GET", path, None, {"Range": "bytes=5-", "If-Range": '"1"'}).body == contents
    wait_for("the readers' consumers go", lambda: anna.state("OBJ_ranges")["consumer_count"] == 0)

    # Without its first chunk, the others have wrong positions.
    anna.ok("DELETE", f"streams/OBJ_ranges/messages/{anna.state('OBJ_ranges')['first_seq']}")
    anna.expect(500, "GET", "objects/ranges/n", None, {"Range": "bytes=5-9"})
    try:
        answer = anna.ask("GET", "objects/ranges/n", None, {"Range": f"bytes=5-{2 * CHUNK}"})
    except (http.client.HTTPException, OSError):
        return
    raise AssertionError(f"a damaged object has given status {answer.status}")


def nulls():
    anna, _ = prepare("nulls")
    for body in [{"filter": None}, {"seq": None}, {"keep": None}, {"filter": "nulls", "keep": None}, [None] * 3, None]:
        anna.expect(400, "POST", "streams/nulls/purge", json.dumps(body))
    anna.expect(400, "POST", "streams/nulls/consumers/c/pause", {"until": None})
    anna.expect(400, "POST", "streams/nulls/consumers/c/seek", [])
    assert_unchanged(anna, "nulls")


def hosts():
    for lines in ["", "Host: a\r\nHost: a\r\n", "Host: a b\r\n"]:
        for target in ["GET /v1/usage", "DELETE /v1/streams/none", "GET /none"]:
            assert raw(f"{target} HTTP/1.1\r\n{lines}\r\n") == 400, (target, lines)
    assert raw("GET /v1/openapi.json HTTP/1.0\r\n\r\n") == 200


globals()[sys.argv[2]]()
