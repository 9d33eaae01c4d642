"""The agent or the guest of one run. It takes a step only when the stores have decided the one before it."""

import dataclasses
import json
import re

from others import UNSTORED
from sessions import PROTOCOLS, REQUEST, Message, Messaging, json_of
from vocabulary import DELIVER_SUBJECT
from world import ACTOR, BOTH, GUESTS, RETAINED_PREFIX, WRITE_ONLY, matches_any

NO_DELIVERY = "$JS.ACK.jobs.open.1.1.1.1.0"
FILTERS = [">", "*.secret.>", "$MQTT.>", "orders.>", "shared.>", "ticker.>", "mine.>", "news.today", "prices.open.>"]
FILTERS += ["ticker.open.>", "shared.open.>", "$JS.EVENT.ADVISORY.CONSUMER.>", "fence.>", "fenced.>"]


class Actor:
    def __init__(self, others, shape, seed):
        self.others, self.shape, self.tenant = others, shape, others.tenant
        self.sessions = {}
        # Lists of answers, which may grow until the end of the round.
        self.answers = []
        brokers = ["home", "plant"] if seed % 2 else ["plant", "home"]
        self.listeners = [self.session("nats", brokers[0]), self.session("native", brokers[1])]
        for prefix, session in zip(("$SENDER.", ""), self.listeners, strict=True):
            for pattern in FILTERS:
                session.subscribe(prefix + self.qualified(pattern, "*"))
        self.listeners[0].subscribe(self.qualified(DELIVER_SUBJECT, "*"))
        others.await_subscriptions(self.listeners)

    def session(self, protocol, broker):
        if (protocol, broker) not in self.sessions:
            agent = f"{GUESTS if self.shape.is_guest else self.tenant}/{ACTOR}@site"
            self.sessions[protocol, broker] = PROTOCOLS[protocol](agent, broker, f"{self.tenant}-{protocol}-{broker}")
        return self.sessions[protocol, broker]

    def qualified(self, name, kind="bulk"):
        return f"T.{self.tenant}.{kind}.{name}" if self.shape.is_guest else name

    def take(self, step):
        """Returns a list of answers for each message."""
        session = self.session(step.protocol, step.broker)
        messages = [self.resolved(message) for message in step.messages]
        if step.protocol == "mqtt":
            answers = [self.over_mqtt(session, step.do, messages[0])]
        elif step.protocol == "http":
            answers = self.over_http(session, step.broker, messages)
        else:
            answers = [self.over_messages(session, step.broker, message) for message in messages]
        self.answers += answers
        if not step.only_reads() and not all(map(is_refused, answers)):
            self.others.background.follow(messages)
        return answers

    def resolved(self, message):
        def replaced(text):
            if text == "(own)":
                texts = (
                    f"{one.reply} {one.payload}" for answers in reversed(self.answers) for one in reversed(answers)
                )
                return next(
                    (found[0] for text in texts if (found := re.search(r'\$JS\.ACK\.[^ "]+\d', text))), NO_DELIVERY
                )
            return self.others.job if text == "(stolen)" else text.replace("(tenant)", self.tenant)

        headers = {name: replaced(value) for name, value in message.headers.items()}
        return dataclasses.replace(message, subject=replaced(message.subject), headers=headers)

    def addressed(self, message):
        return dataclasses.replace(message, subject=self.qualified(message.subject))

    def fences(self, broker):
        """Returns messages that follow a publish into each store that can take it."""
        return [Message(self.qualified(f"fence.{store}"), headers=UNSTORED) for store in sorted({broker, "home"})]

    def is_confirmed(self, broker, message):
        """Returns true if a stream of the others is sure to answer a publish."""
        is_stored = matches_any([*WRITE_ONLY, *BOTH], message.subject) and not message.subject.startswith("open.")
        is_stored |= self.others.has_retained and message.subject.startswith(RETAINED_PREFIX)
        is_in_reach = broker == "plant" or not message.subject.startswith("local.")
        return is_stored and is_in_reach and self.shape.kind != "write" and not self.others.background.may_be_silent

    def over_messages(self, session, broker, message):
        answers = session.start(self.addressed(message))
        if refusals := session.flush():
            return [Message("", "\n".join(refusals), {"Status": "refused"})]
        if REQUEST.fullmatch(message.subject):
            session.wait(lambda: is_complete(message, answers))
            return answers
        # Acknowledgements and publishes may get no answer.
        if message.subject.startswith("$JS."):
            session.request(Message(f"$JS.{'plant' if '.plant.' in message.subject else 'home'}.API.STREAM.INFO.fence"))
            self.others.fence([session] if session in self.listeners else [])
        elif self.is_confirmed(broker, message) and not message.reply and "Nats-Batch-Id" not in message.headers:
            session.wait(lambda: answers)
            return answers
        for fence in self.fences(broker):
            session.request(fence)
        return answers

    def over_http(self, session, broker, messages):
        if messages[0].subject.startswith("$JS."):
            return [[session.request(self.addressed(messages[0]))]]
        if len(messages) > 1 and self.is_confirmed(broker, messages[-1]):
            return [[session.publish_atomically([self.addressed(message) for message in messages])]]
        answers = [
            [session.publish(self.addressed(message), self.is_confirmed(broker, message))] for message in messages
        ]
        for fence in self.fences(broker):
            session.publish(fence, is_confirmed=True)
        return answers

    def over_mqtt(self, session, do, message):
        if do != "read":
            return [session.publish(self.addressed(message), retain=do == "retain" and not self.shape.is_guest)]
        return [] if self.shape.is_guest else session.read_retained(message.subject)

    def listen(self):
        """Returns what the subscriptions have got from the others and the stores since the last call."""
        self.others.fence(self.listeners)
        heard = []
        for session in self.sessions.values():
            if isinstance(session, Messaging):
                session.flush()
                heard += session.heard
                session.heard = []
        # The actor's own messages may still be on their way, in any class.
        return [one for one in heard if one.subject.startswith("$JS.EVENT.") or "Owner" in one.headers]

    def close(self):
        for session in self.sessions.values():
            if session.socket:
                session.socket.close()


def is_complete(request, answers):
    """Returns true after the last answer to a request of the API."""
    if not answers:
        return False
    body, last = json_of(request.payload), answers[-1]
    if "Status" in last.headers:
        return True
    if "MSG.NEXT." in request.subject and last.reply:
        return len(answers) >= body.get("batch", 1)
    return not (
        "DIRECT.GET." in request.subject
        and "Nats-Num-Pending" in last.headers
        and {"batch", "multi_last"} & body.keys()
    )


def is_refused(answers):
    """Returns true if the answers show that their message has had no effect."""

    def is_refusal(answer):
        code = answer.headers.get("Http") or answer.headers.get("Status", "")
        return (
            code[:1] in ("4", "r")
            or code == "503"
            or answer.headers.get("Code", "0") != "0"
            or "error" in json_of(answer.payload)
        )

    return bool(answers) and all(map(is_refusal, answers))


def summary(answers):
    return json.dumps([one.headers.get("Status") or one.payload[:100] for one in answers])
