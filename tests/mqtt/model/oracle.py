"""Compares what the sessions have got with what they were owed.

A message is *owed* to a session if it was acknowledged, and the publisher's store knew a matching subscription before it was sent.
The only exceptions are messages with a short expiry, and those that a `Restore` names.
"""

import collections
import dataclasses

from session import NEVER
from support.verdicts import require


@dataclasses.dataclass
class Restore:
    """A store that has gone back to its backup."""

    store: object
    # All earlier messages had arrived at this time, before the backup.
    settled_at: float
    backup_began_at: float
    # The store has taken nothing from this time on that the restore undoes.
    ended_at: float = NEVER

    def __repr__(self):
        return f"{self.store.name} has lost the time from {self.backup_began_at:.3f} to {self.ended_at:.3f}"

    def may_lose(self, sent, store):
        """Returns true if only the lost state of the store may have had the message on its way to `store`."""
        if sent.sent_at > self.ended_at:
            return False
        if sent.publisher.broker is self.store:
            return self.backup_began_at < sent.acknowledged_at < self.ended_at
        return store is self.store and sent.sent_at > self.settled_at

    def may_repeat(self, sent, store):
        return self.store in (sent.publisher.broker, store) and sent.sent_at < self.ended_at


def matches(topic_filter, topic):
    wanted, levels = topic_filter.split("/"), topic.split("/")
    if wanted[-1] == "#":
        wanted, levels = wanted[:-1], levels[: len(wanted) - 1]
    return len(wanted) == len(levels) and all(one in ("+", level) for one, level in zip(wanted, levels, strict=True))


class Reading:
    """The part of one session's messages that has been checked."""

    def __init__(self):
        self.position = 0
        self.counts = collections.Counter()
        self.with_qos_2 = set()
        self.latest = {}


class Oracle:
    def __init__(self, sessions):
        self.sessions = {session.name: session for session in sessions}
        self.readings = {session: Reading() for session in sessions}
        self.restores = []
        # Lists of messages that have expired, each with the number that may have left their queue before.
        self.expired = []
        self.owed = set()

    def find(self, payload):
        """Returns the `Sent` of a payload. Wills and the messages of the greedy name have none."""
        name, _, rest = payload.partition(b" ")
        publisher = self.sessions.get(name.decode())
        return publisher and publisher.sent[int(rest)]

    def all_sent(self):
        return [sent for session in self.sessions.values() for sent in session.sent]

    def may_lose(self, sent, store):
        return any(restore.may_lose(sent, store) for restore in self.restores)

    def may_repeat(self, sent, store):
        return any(restore.may_repeat(sent, store) for restore in self.restores)

    def is_owed(self, sent, session):
        if sent.acknowledged_at == NEVER or self.may_lose(sent, session.broker):
            return False
        if any(sent in batch for batch, _ in self.expired):
            return False
        is_near = sent.publisher.broker is session.broker
        return any(
            (subscription.granted_at if is_near else subscription.known_at) < sent.sent_at
            and matches(topic_filter, sent.message.topic)
            for topic_filter, subscription in session.subscriptions.items()
        )

    def check_complaints(self):
        for session in self.sessions.values():
            require(not session.complaints, "; ".join(session.complaints[:3]))
            if session.task.done():
                session.task.result()

    def check(self, session, acknowledged_before):
        """Checks a session that must have all messages that were acknowledged before a time."""
        reading = self.readings[session]
        for message in session.received[reading.position :]:
            # The flag marks a retained value, which a store may send at any time.
            if not message.retain and (sent := self.find(message.payload)):
                self.check_arrival(session, sent, message)
        reading.position = len(session.received)

        due = (sent for sent in self.all_sent() if sent.acknowledged_at < acknowledged_before)
        owed = [sent for sent in due if self.is_owed(sent, session)]
        lost = [sent for sent in owed if not reading.counts[sent]]
        require(not lost, f"{session.name} lacks {len(lost)} acknowledged messages: {lost[:8]}")
        self.owed.update((session, sent) for sent in owed)
        for batch, allowed in self.expired:
            late = [sent for sent in batch if reading.counts[sent]]
            require(len(late) <= allowed, f"{session.name} has got {late[allowed:]} after their expiry")

    def check_arrival(self, session, sent, message):
        reading = self.readings[session]
        require(message.topic == sent.message.topic, f"{session.name} has got {sent} on {message.topic}")
        reading.counts[sent] += 1
        is_restored = self.may_repeat(sent, session.broker)
        if message.qos == 2:
            require(is_restored or sent not in reading.with_qos_2, f"{session.name} has got {sent} twice")
            reading.with_qos_2.add(sent)
        if reading.counts[sent] > 1:
            return
        # A message for a filter that its store does not know yet travels as a live copy, which can pass those on other topics.
        # And a new subscription can get the second copy of a message whose first one it has missed.
        is_owed = self.is_owed(sent, session)
        if is_owed:
            self.check_order(session, sent, sent.publisher)
        if is_owed or not (is_restored or sent.is_resent):
            self.check_order(session, sent, (sent.publisher, message.topic))

    def check_order(self, session, sent, sequence):
        latest = self.readings[session].latest
        previous = latest.get(sequence, sent)
        require(previous.number <= sent.number, f"{session.name} has got {sent} after {previous}")
        latest[sequence] = sent

    def check_stream(self, store, topic_filter, payloads):
        """A stream at a store must have the acknowledged messages of that store's clients."""
        stored = set(map(self.find, payloads))
        lost = [
            sent
            for sent in self.all_sent()
            if sent.publisher.broker is store and matches(topic_filter, sent.message.topic)
            if sent.acknowledged_at < NEVER and sent not in stored and not self.may_lose(sent, store)
        ]
        require(not lost, f"the stream at {store.name} lacks {len(lost)} acknowledged messages: {lost[:8]}")

    def is_undone(self, payload):
        """Returns true if a restore may have taken a value back that a subscriber has got."""
        sent = self.find(payload)
        return bool(sent) and any(restore.may_lose(sent, restore.store) for restore in self.restores)
