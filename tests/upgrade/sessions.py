"""Stored MQTT sessions in each state that a store keeps. tests/it/samples/sessions.rs resumes them.

Each topic begins with the name of a store, so that the sessions of a home and of a site do not get each other's messages.
"""

from contents import LARGE
from mqtt_client import Device, Message, await_subscriptions

DAY_S = 86_400
# The packet id of the message with QoS 2 that `sender` has not released.
UNRELEASED_ID = 7
# A store queues fewer retained values than this at once.
OWED_VALUES = 300


class Sessions:
    """The sessions of one store. Some stay connected for as long as this object lives."""

    def __init__(self, mesh, broker, store):
        self.mesh = mesh
        self.broker = broker
        self.store = store
        self.connected = []

    def device(self, client_id="", **options):
        return Device(self.mesh, self.broker, client_id, **options)

    def fill(self):
        """Returns the packet ids of the open exchanges."""
        publisher = self.device()
        self.queue_orders(publisher)
        self.queue_with_properties()
        self.leave_will()
        publisher.publish(f"{self.store}/state", "off", retain=True)
        publisher.publish(f"{self.store}/state", "on", retain=True)
        open_ids = self.leave_open_deliveries(publisher)
        publisher.leave()
        return open_ids | {"unreleased": UNRELEASED_ID}

    def queue_orders(self, publisher):
        """The last order has reached the queue, but its publisher has not released the id."""
        self.device("sleeper").subscribe(f"{self.store}/orders/#").leave()
        for payload, qos in [("first", 1), ("second", 2), (LARGE, 1)]:
            publisher.publish(f"{self.store}/orders/new", payload, qos)
        sender = self.device("sender")
        sender.begin_publish(f"{self.store}/orders/new", "unreleased", 2, UNRELEASED_ID)
        sender.leave()

    def queue_with_properties(self):
        modern = self.device("modern", level=5, properties={"session_expiry": DAY_S})
        modern.subscribe(f"{self.store}/typed", 1, {"subscription_id": [42]}).leave()
        publisher = self.device(level=5)
        properties = {"content_type": "text/plain", "user": [("Trace", "7")], "message_expiry": DAY_S}
        publisher.publish(f"{self.store}/typed", "typed", properties=properties)
        publisher.leave()

    def leave_owed_values(self):
        """The subscriber takes one message at a time and answers none, so most retained values have not reached its queue."""
        publisher = self.device()
        for number in range(OWED_VALUES):
            publisher.publish(f"{self.store}/values/{number}", "kept", retain=True)
        publisher.leave()
        latecomer = self.device("latecomer", level=5, properties={"session_expiry": DAY_S, "receive_maximum": 1})
        latecomer.subscribe(f"{self.store}/values/#", 1).peek()
        latecomer.leave()

    def leave_will(self):
        self.device("watcher").subscribe(f"{self.store}/wills", 1).leave()
        self.connected.append(self.device("dying", will=Message(f"{self.store}/wills", b"gone", 1)))

    def leave_open_deliveries(self, publisher):
        """Of three messages with QoS 2, the first lacks only its PUBCOMP, the second has no answer, and the third was never sent."""
        topic = f"{self.store}/jobs"
        receiver = self.device("receiver").subscribe(topic)
        publisher.publish(topic, "released", 2)
        released = receiver.begin_receive().id
        publisher.publish(topic, "unanswered", 2)
        unanswered = receiver.peek().id
        receiver.leave()
        publisher.publish(topic, "unsent", 2)
        return {"released": released, "unanswered": unanswered}


def subscribe_for_cut(home, site):
    """Gives each store an absent session that the other one knows, and the site one of a fleet's device."""
    site.device("press", agent="press-7").subscribe("#", 1).leave()
    for here, other in [(home, site), (site, home)]:
        here.device("distant").subscribe(f"{here.store}/far").leave()
        await_subscriptions(here.mesh, here.broker, other.broker)


def publish_in_cut(here, other):
    """Fills the peer session for a store that is off."""
    publisher = here.device()
    for payload, qos in [("first", 1), ("second", 2)]:
        publisher.publish(f"{other.store}/far", payload, qos)
    publisher.publish(f"{other.store}/far", "retained", retain=True)
    if here.store == "home":
        for device in ["press-8", "press-7"]:
            publisher.publish(f"fleet/{device}", "stop")
    publisher.leave()
