"""One server's part of a run. Its methods return facts: values without the times and numbers that differ by nature."""

import base64
import contextlib
import hashlib
import json

from support.polling import wait_for
from support.raw_nats import Connection

SECOND_NS = 1_000_000_000
HOUR_NS = 3_600 * SECOND_NS
# A pull that expects no message waits this long. On a busy machine it may miss a message too many, but never invents one.
GLANCE_NS = 20_000_000
STREAM_STATE = ("messages", "bytes", "first_seq", "last_seq", "num_subjects", "consumer_count")
CONSUMER_STATE = ("num_pending", "num_ack_pending")
ADVISORIES = ("MSG_NAKED", "MSG_TERMINATED", "MAX_DELIVERIES")


def picked(value, keys):
    """Both servers leave out some values that are zero, but not the same ones."""
    return {key: value[key] for key in keys if value.get(key)}


def outcome(answer, keys=()):
    return {"error": answer["error"]["err_code"]} if "error" in answer else picked(answer, keys)


def status(message):
    """Returns the status code of a message, or an empty text."""
    return message.headers.split(b"\r\n")[0].removeprefix(b"NATS/1.0").strip()[:3].decode()


def header(message, name):
    """Returns the value of a header, or None."""
    lines = (line.partition(":") for line in message.headers.decode("latin-1").split("\r\n"))
    return next((value.strip() for key, _, value in lines if key == name), None)


def header_block(headers, status_text=""):
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"NATS/1.0{status_text}\r\n{lines}\r\n".encode("latin-1") if lines or status_text else b""


def content(subject, headers, payload):
    """Servers add their headers in different places, so the order does not count."""
    first, *lines = headers.decode("latin-1").split("\r\n")
    lines = sorted(line for line in lines if line and not line.startswith("Nats-Time-Stamp"))
    shown = payload if len(payload) <= 100 else hashlib.sha256(payload).hexdigest()
    return {"subject": subject, "first line": first, "headers": lines, "size": len(payload), "payload": shown}


def numbers(message):
    """Returns the numbers of a subject for acknowledgements. Its long form also has a domain and an account."""
    tokens = message.reply.split(".")
    return [int(token) for token in (tokens[4:] if len(tokens) == 9 else tokens[6:11])]


def delivery(message):
    count, seq, _, _, pending = numbers(message)
    facts = content(message.subject, message.headers, message.payload)
    return {"seq": seq, "deliveries": count, "pending": pending, **facts}


class Side:
    def __init__(self, server, stream):
        self.server = server
        self.stream = stream
        self.connect()

    def connect(self):
        self.connection = Connection.to_server(self.server)
        await_streams(self.connection)
        self.api = self.connection.api
        prefix = "$JS.EVENT.ADVISORY.CONSUMER"
        self.advisory_inboxes = [self.connection.subscribe(f"{prefix}.{kind}.{self.stream}.*") for kind in ADVISORIES]

    def advisories(self):
        bodies = [json.loads(message.payload) for inbox in self.advisory_inboxes for message in inbox]
        return [picked(body, ("type", "consumer", "stream_seq", "deliveries", "reason")) for body in bodies]

    def state(self):
        info = self.api(f"STREAM.INFO.{self.stream}")
        if "error" in info:
            return outcome(info)
        consumers = self.api(f"CONSUMER.LIST.{self.stream}")["consumers"]
        by_name = {consumer["name"]: picked(consumer, CONSUMER_STATE) for consumer in consumers}
        return {**picked(info["state"], STREAM_STATE), "consumers": by_name}

    def publish(self, subject, payload, headers):
        return outcome(json.loads(self.connection.request(subject, payload, headers).payload), ("seq", "duplicate"))

    def confirmation(self, subject, payload, patience_s):
        message = self.connection.request_within(patience_s, subject, payload)
        return "no answer" if message is None else {"status": status(message), "payload": message.payload}

    def pull(self, consumer, **request):
        """Returns the messages of one pull. It ends with the last message of its batch, or with a status."""
        subject = f"$JS.API.CONSUMER.MSG.NEXT.{self.stream}.{consumer}"
        inbox = self.connection.start_request(subject, json.dumps(request).encode())
        while len(inbox) < request["batch"] and all(message.reply for message in inbox):
            self.connection.read()
        return [message for message in inbox if message.reply]

    def pull_expected(self, consumer, expected, batch, patience_s):
        """Waits for `expected` messages, and looks for one more if the batch has room.

        With `no_wait`, nats-server's answer depends on whether its consumer has noticed the latest changes yet.
        """
        messages = self.pull(consumer, batch=expected, expires=int(patience_s * SECOND_NS)) if expected else []
        if expected < batch:
            messages += self.pull(consumer, batch=1, expires=GLANCE_NS)
        return messages

    def stored(self, which, stream=None):
        answer = self.api(f"STREAM.MSG.GET.{stream or self.stream}", which)
        return answer.get("message") or outcome(answer)

    def get(self, which, stream=None):
        message = self.stored(which, stream)
        if "error" in message:
            return message
        headers, payload = (base64.b64decode(message.get(key, "")) for key in ("hdrs", "data"))
        return {"seq": message["seq"], **content(message["subject"], headers, payload)}

    def get_directly(self, which):
        message = self.connection.request(f"$JS.API.DIRECT.GET.{self.stream}", json.dumps(which).encode())
        return {"status": status(message)} if status(message) else content("", message.headers, message.payload)

    def copy_once(self, patience_s):
        """Lets a copy ask for the stream, and deletes that copy with its consumer."""
        name = "c" + self.stream[1:10]

        def await_consumers(count):
            def has_consumers():
                return self.api(f"STREAM.INFO.{self.stream}")["state"]["consumer_count"] == count

            wait_for(f"the stream has {count} consumers", has_consumers, patience_s)

        self.api(f"STREAM.CREATE.{name}", {"name": name, "sources": [{"name": self.stream}]})
        await_consumers(1)
        self.api(f"STREAM.DELETE.{name}")
        await_consumers(0)

    @contextlib.contextmanager
    def scratch_stream(self):
        name = "t" + self.stream[1:10]
        self.api(f"STREAM.CREATE.{name}", {"name": name, "subjects": [f"{name}.>"], "storage": "memory"})
        yield name
        self.api(f"STREAM.DELETE.{name}")

    def subjects(self, stream):
        """Lists subjects as nats.js does: it takes the first page's `limit` for the length of all pages."""
        request = {"subjects_filter": ">"}
        page = self.api(f"STREAM.INFO.{stream}", request)
        limit = page["limit"]
        found = dict(page["state"]["subjects"])
        offset = 0
        while len(found) < page["total"] and len(page["state"].get("subjects", ())) >= limit:
            offset += limit
            page = self.api(f"STREAM.INFO.{stream}", {**request, "offset": offset})
            found.update(page["state"].get("subjects", {}))
        return found

    def consumer_names(self, stream):
        names = []
        while page := self.api(f"CONSUMER.LIST.{stream}", {"offset": len(names)})["consumers"]:
            names += [consumer["name"] for consumer in page]
        return names


def await_streams(connection):
    """Waits until a server that has just started serves streams."""

    def serves():
        answer = connection.request_within(1, "$JS.API.INFO", b"")
        return answer and not status(answer) and "error" not in json.loads(answer.payload)

    wait_for("the server has streams", serves, 60)
