"""Names of the HTTP port and of the controller, and the `--json` fields of a fabric that has one."""

import base64
import http.client
import json
import ssl
import tempfile

from documents import fields, fields_of_output, metrics
from joined import B1, HQ, Joined, free_broker_ports
from mesh import DEADLINE_S, EAST

# Method, path and body of requests to the HTTP port, in this order.
REQUESTS = [
    ("PUT streams/{s}", '{"retention":"workqueue"}'),
    ("PUT streams/{s}/consumers/{c}", ""),
    ("POST publish/{s}.new", "one"),
    ("POST publish", '[{"subject":"web.new","text":"two","headers":{"A":"b"}},{"subject":"unheard","text":""}]'),
    ("GET streams/{s}/messages?batch=2", ""),
    ("POST streams/{s}/consumers/{c}/next?batch=2&wait_ms=30000", ""),
    ("GET streams", ""),
    ("GET streams/{s}/consumers", ""),
    ("POST streams/{s}/purge", ""),
    ("PUT kv/{s}", ""),
    ("PUT kv/{s}/key", "value"),
    ("GET kv/{s}", ""),
    ("PUT objects/{s}", ""),
    ("PUT objects/{s}/name", "contents"),
    ("GET objects/{s}", ""),
    ("GET usage", ""),
]


def call(port, root, agent, method, path, body="", token=None):
    """Returns status and body of one request. `agent` is the path of a certificate without its extension, or None."""
    tls = ssl.create_default_context(cafile=root)
    if agent:
        tls.load_cert_chain(f"{agent}.pem", f"{agent}.key")
    headers = {}
    if token:
        headers["Authorization"] = "Basic " + base64.b64encode(f":{token.split(',')[-1]}".encode()).decode()
    connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=DEADLINE_S, context=tls)
    try:
        connection.request(method, path, body or None, headers)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def names_of_http(mesh):
    """Yields the routes, parameters and schemas in the OpenAPI document, and the fields of some answers."""
    agents = mesh.directory / "agents" / "acme"

    def ask(method, path, body=""):
        status, text = call(port, agents / "root.pem", agents / "alice@east", method, f"/v1/{path}", body)
        assert status < 300, f"{method} {path}: {status} {text}"
        return json.loads(text)

    port = mesh.configuration(EAST)["http_port"]
    document = ask("GET", "openapi.json")
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = f"route http {method.upper()} {path}"
            yield route
            yield from (f"{route} {found['in']} {found['name']}" for found in operation.get("parameters", []))
    for name, schema in document["components"]["schemas"].items():
        yield from (f"schema http {name}.{field}" for field in schema.get("properties", {}))
    for request, body in REQUESTS:
        method, path = request.format(s="web", c="workers").split()
        yield from fields(ask(method, path, body), f"json http {request} $")


def routes_of_controller(joined, binary):
    """Yields each route that answers, with the fields of its answer."""
    keys = joined.directory / "contexts" / "keys"
    press, boss, broker = keys / "press" / "agent", keys / "boss" / "agent", joined.directory / B1 / "node"

    def ask(agent, method, path, body="", token=None):
        return call(joined.enroll_port(), joined.directory / B1 / "root.pem", agent, method, path, body, token)

    def names(route, *request):
        status, text = ask(*request)
        assert status < 300, f"{route}: {status} {text}"
        yield f"route controller {route}"
        if text.startswith(("{", "[")):
            yield from fields(json.loads(text), f"json controller {route} $")

    token = joined.token(binary, "--agent", "acme/plant/curl")["token"]
    new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "curl.key"]
    for method, path, agent, key, secret in [
        ("GET", "/.well-known/est/plant/cacerts", None, None, None),
        ("GET", "/glocal/v1/token", None, None, token),
        ("POST", "/.well-known/est/plant/simpleenroll", None, new_key, token),
        ("POST", "/.well-known/est/plant/simplereenroll", press, ["-key", f"{press}.key"], None),
        ("GET", "/glocal/v1/brokers", press, None, None),
        ("GET", "/glocal/v1/agents/plant/press", press, None, None),
        ("GET", "/glocal/v1/node", broker, None, None),
    ]:
        body = ""
        if key:
            request = joined.run("openssl", "req", "-new", "-subj", "/CN=unused", *key).stdout
            body = "".join(request.splitlines()[1:-1])
        yield from names(f"{method} {path}", agent, method, path, body, secret)

    tokens = "/glocal/v1/tokens"
    yield from names(f"POST {tokens}", boss, "POST", tokens, '{"agent":"beta/hq/worker","uses":1,"ttl_s":600}')
    yield from names(f"GET {tokens}", boss, "GET", tokens)
    made = next(found for found in json.loads(ask(boss, "GET", tokens)[1]) if found["by"])
    yield from names(f"DELETE {tokens}/ID", boss, "DELETE", f"{tokens}/{made['id']}")
    for path, query in [("/glocal/v1/clients", ""), ("/glocal/v1/reach", "?version=1")]:
        yield from names(f"GET {path}", boss, "GET", path + query)
    # A refusal of the empty report shows that the route exists.
    if ask(broker, "POST", "/glocal/v1/health", "{}")[0] not in (404, 405):
        yield "route controller POST /glocal/v1/health"
    # A refusal of these bare requests shows that the routes exist.
    for agent, method, path in [(boss, "GET", "usage"), (broker, "GET", "node/usage"), (broker, "POST", "returns")]:
        if ask(agent, method, f"/glocal/v1/{path}")[0] not in (404, 405):
            yield f"route controller {method} /glocal/v1/{path}"
    yield from names("GET /glocal/v1/enrolled", boss, "GET", "/glocal/v1/enrolled?region=hq&name=boss")
    yield from names("GET /glocal/v1/confinement", boss, "GET", "/glocal/v1/confinement")
    # Its body must be signed, so the refusal shows that the route exists.
    if ask(boss, "POST", "/glocal/v1/tenant", "unsigned")[0] not in (404, 405):
        yield "route controller POST /glocal/v1/tenant"


def names_of_files_and_usage(joined, binary):
    """Yields the fields of a tenant's file with a stream, of its export and import, and of a report with a row."""
    (joined.directory / "beta.toml").write_text('[[stream]]\nname = "events"\n')
    joined.succeeds(binary, "stream", "list", "--context", "boss")
    for title, flags in [("tenant apply", ["--dry-run"]), ("tenant apply", []), ("tenant diff", [])]:
        yield from fields(joined.json(binary, *title.split(), "beta.toml", *flags, "--context", "boss"), f"json {title} $")
    yield from fields(joined.json(binary, "export", "exported", "--context", "boss"), "json export $")
    joined.run(binary, "stream", "delete", "events", "--yes", "--context", "boss")
    yield from fields(joined.json(binary, "import", "exported", "--context", "boss"), "json import $")
    joined.run(binary, "pub", "orders.new", "coffee", "--ack", "--context", "press")
    # A broker writes its counts when it stops.
    joined.stop(B1)
    yield from fields(joined.json(binary, "usage", "--here", "--dir", B1), "json usage $")
    joined.start(binary, B1)
    joined.await_bridges(binary)


def names_of_remote_site(joined, binary):
    """Yields the fields of a change of an edge's rate, and of a site's log."""
    edge = ["plant/b1", "hq/broker", "--rate", "100Mbit/s"]
    yield from fields(joined.json(binary, "fabric", "add", "edge", *edge), "json fabric add edge $")
    with open(joined.directory / joined.config_file(B1), "a") as configuration:
        configuration.write("remote_status = true\n")
    log = joined.succeeds(binary, "status", "--broker", "plant/b1", "--log", 1, "--json")
    yield from fields_of_output("status --log", log)
    # The site has posted its log to this route.
    yield "route controller POST /glocal/v1/node/answer"


def names_of_joined(binary):
    """Yields the fields, metrics and routes of a fabric with a controller."""

    def shown(title, *arguments):
        return fields_of_output(title, joined.run(binary, *title.split(), *arguments, "--json").stdout)

    with tempfile.TemporaryDirectory(prefix="glocal-names.") as directory, Joined(directory, free_broker_ports()) as joined:
        joined.grow(binary)
        yield from fields(joined.init(binary), "json init $")
        token = joined.token(binary, "--agent", "acme/plant/lathe")
        yield from fields(token, "json token create $")
        yield from fields(joined.join_agent(binary, token, "lathe"), "json join $")
        yield from routes_of_controller(joined, binary)
        yield from shown("token list")
        yield from shown("renew", "press", "--force")
        yield from shown("revoke", "--agent", "acme/plant/lathe")
        yield from shown("fabric add tenant", "gamma", "--regions", "hq,plant")
        yield from shown("fabric tenants")
        yield from shown("fabric seal", "gamma", "--at", "hq/broker,plant/b1")
        yield from shown("fabric remove tenant", "gamma", "--yes")
        yield from shown("fabric add site", "acme", "plant/b1")
        joined.succeeds(binary, "kv", "create", "config", "--context", "press")
        joined.succeeds(binary, "kv", "create", "config", "--site", "plant", "--mirror", "config@home", "--context", "press")
        joined.await_copies(binary, "plant", "press")
        yield from shown("kv info", "config", "--site", "plant", "--context", "press")
        joined.run(binary, "stream", "create", "everywhere", "--at-sites", "--wait", "--context", "press")
        info = shown("stream info", "everywhere", "--context", "press")
        yield from (name for name in info if "$.sites" in name)
        yield from shown("fabric away", "20")
        yield from shown("fabric remove site", "acme", "plant", "--yes")
        for broker in [HQ, B1]:
            yield from fields(joined.status(binary, broker), "json status $")
        yield from (name for name in metrics(joined.http_get(HQ, "/metrics")) if "enrolment" in name)
        yield from names_of_files_and_usage(joined, binary)
        yield from names_of_remote_site(joined, binary)
        (joined.directory / "meters.csv").write_text("meter-1\n")
        yield from shown("enrol", "acme/plant", "meters.csv", "--out", "meters")
        yield from shown("clients")
        for step in [["--root"], ["--status"], ["--finish", "--force"]]:
            yield from shown("fabric rekey", *step)
