"""A dialogue with JetStream on one connection, recorded as facts and as a transcript for people.

Each step sends one message with an inbox of its own and waits for a number of answers. The facts are made when the dialogue
ends, from everything that has reached each inbox. So an answer too many is found without waiting for silence. A fact is one
value, such as `create: config.max_age`, or `pull #2: status` for the second answer.

Values that differ between runs or servers are replaced: times, generated names, stored sizes and delivery numbers.
"""

import contextlib
import json
import re
import uuid

from suite import CHECKS_BOUNDS, connect
from support.polling import Late, wait_for
from support.raw_nats import Message

WAIT_S = 10 if CHECKS_BOUNDS else 30
TIME = re.compile(r"2\d{3}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")
# Only the difference between zero and more counts for these values.
AMOUNTS = ("state.bytes", "consumer_seq", "pause_remaining")
# Clients compare or parse the descriptions of these errors. All other descriptions are for people.
DESCRIBED = (10014, 10037, 10059, 10071)


def flat(value, path=""):
    """Yields the path and the value of each leaf of a JSON value. Errors and lists without objects are leaves."""
    if isinstance(value, list) and any(isinstance(item, dict) for item in value):
        value = dict(enumerate(value))
    if not isinstance(value, dict):
        yield path, value
        return
    for key, inner in value.items():
        if key == "error":
            assert sorted(inner) == ["code", "description", "err_code"], f"nats-py cannot read the error {inner}"
            yield key, ("{code}/{err_code} {description}" if inner["err_code"] in DESCRIBED else "{code}/{err_code}").format(**inner)
        elif not str(key).startswith("_nats."):
            yield from flat(inner, f"{path}.{key}" if path else key)


class Dialogue:
    """In everything that is sent or recorded, `§` stands for a random name: that of the stream and of its first token."""

    def __init__(self, options):
        self.name = "s" + uuid.uuid4().hex[:10]
        self.replaced = {self.name: "§"}
        self.steps = {}
        self.inboxes = []
        self.own_facts = {}
        self.connection = connect(options).log_in()
        self.connection.socket.settimeout(WAIT_S)
        self.info = self.connection.info

    def write(self, text):
        self.connection.send(text.replace("§", self.name).encode())

    def listen(self, step, subject, sent="", only=None):
        """Subscribes and returns the inbox. `only` limits the facts of JSON answers to these paths, besides errors."""
        assert step not in self.steps, step
        self.write(f"SUB {subject} {len(self.inboxes)}\r\n")
        self.inboxes.append([])
        if step:
            self.steps[step] = (sent, only, self.inboxes[-1])
        return self.inboxes[-1]

    def wait(self, inbox, count):
        while len(inbox) < count:
            if delivery := self.connection.operation():
                sid, (subject, reply, *parts) = delivery
                self.inboxes[int(sid)].append(Message(subject, reply, *(part.decode(errors="replace") for part in parts)))
        return inbox

    def send(self, step, subject, body="", headers=None, answers=1, only=None):
        """Sends a message and waits for answers. A step without a name is not recorded."""
        body = body if isinstance(body, str) else json.dumps(body, ensure_ascii=False)
        reply = f"_INBOX.§.{len(self.inboxes)}"
        inbox = self.listen(step, reply, f"{subject} {headers or ''} {body[:400]}", only)
        head = "NATS/1.0\r\n" + "".join(f"{k}: {v}\r\n" for k, v in headers.items()) + "\r\n" if headers else ""
        head, body = head.replace("§", self.name), body.replace("§", self.name)
        line = f"HPUB {subject} {reply} {len(head)}" if head else f"PUB {subject} {reply}"
        self.write(f"{line} {len(head + body)}\r\n{head}{body}\r\n")
        try:
            return self.wait(inbox, answers)
        except TimeoutError:
            raise TimeoutError(f"'{step or subject}' got {len(inbox)} of {answers} answers within {WAIT_S} s") from None

    def api(self, step, request, body="", only=None, until=None):
        """Returns the answer to a request. With `until`, it first polls until the answer has these values."""

        def has_values():
            found = dict(flat(json.loads(self.send(None, f"$JS.API.{request}", body)[0].payload)))
            return all(found.get(path) == value for path, value in until.items())

        if until:
            with contextlib.suppress(Late):
                wait_for(step, has_values, WAIT_S)
        answer = json.loads(self.send(step, f"$JS.API.{request}", body, only=only)[0].payload or "null")
        if not step and (answer is None or "error" in answer):
            raise RuntimeError(f"{request}: {answer}")
        return answer

    def fact(self, name, value):
        self.own_facts[name] = value

    def shown(self, text):
        for old, new in self.replaced.items():
            text = text.replace(old, new)
        return text

    def values(self, message, only):
        subject, reply, headers, payload = (TIME.sub("(time)", self.shown(part)) for part in message)
        yield "subject", "(inbox)" if subject.startswith("_INBOX.") else subject
        if reply:
            yield "reply", re.sub(r"\.\d+\.\d{19}(\.\d+)$", r".(delivery).(time)\1", reply)
        first, *lines = headers.strip().split("\r\n")
        if status := first.removeprefix("NATS/1.0").strip():
            yield "status", status
        for name, _, value in (line.partition(":") for line in lines):
            yield name, "(amount)" if name == "Nats-Last-Consumer" and int(value) else value.strip()
        if not payload.startswith("{"):
            yield "payload", payload if len(payload) < 100 else f"({len(payload)} bytes)"
            return
        answer = json.loads(payload)
        # nats-server adds empty results to the error of a request.
        if "error" in answer and "type" in answer:
            only = ()
        for path, value in flat(answer):
            if only is None or path.startswith(("type", "error", *only)):
                yield path, "(amount)" if path.endswith(AMOUNTS) and value else value

    def facts(self):
        facts = dict(self.own_facts)
        for step, (_, only, inbox) in self.steps.items():
            for number, message in enumerate(inbox, 1):
                name = step if number == 1 else f"{step} #{number}"
                facts.update((f"{name}: {path}", value) for path, value in self.values(message, only))
        return facts

    def transcript(self):
        for step, (sent, _, inbox) in self.steps.items():
            yield self.shown(f"{step} > {sent}")
            for message in inbox:
                yield self.shown("    < " + " ".join(filter(None, message)).replace("\r\n", "|"))[:2000]
