"""Runs steps with sources, mirrors and domains: on a home with a site, and on a nats-server with a leaf.

Copies work in the background. So each change of an origin waits until the copy has the same state on both sides, and lacks nothing.
"""

import contextlib
import json
import re
import types
import uuid

import documented
from documented import without_marks_of_copies
from generate_push import BUCKET
from leaf import HOME, SITE
from lockstep import Run
from support.side import HOUR_NS, Side, delivery, header_block, outcome, picked, status

COPY_STATE = ("messages", "first_seq", "last_seq", "num_subjects")
COPY_CONFIG = ("name", "filter_subject", "opt_start_seq")
CONSUMER = "reader"


class Stores:
    """A home and a site. `origins` and `copy` are the sides of the streams, each with the domain of its store."""

    def __init__(self, servers, first_step, names):
        self.servers = servers
        self.first_step = first_step
        self.names = names
        self.connect()

    def connect(self):
        stores = self.first_step["stores"]
        # A site stores the publishes that enter there.
        self.origins = [
            self.side(store, store, name) for store, name in zip(stores["origins"], self.names, strict=False)
        ]
        self.copy = self.side(self.first_step["client_at"], stores["copy"], self.names[-1])
        # Each store must reach the other before a copy is made. nats-server would try again only after many seconds.
        for store, domain in ((HOME, SITE), (SITE, HOME)):
            self.side(store, domain, "none").connection.close()

    def side(self, store, domain, stream):
        server = self.servers[store]
        return Side(types.SimpleNamespace(url=server.url, identity=server.identity, domain=domain), stream)

    def close(self):
        for side in (self.copy, *self.origins):
            side.connection.close()


class CopyRun(Run):
    """Of `Run`, it uses the comparisons."""

    def __init__(self, servers, first_step, patience_s):
        name = "s" + uuid.uuid4().hex[:9]
        self.kind = first_step["kind"]
        self.stores = first_step["stores"]
        is_bucket = self.kind == "bucket"
        self.token = f"$KV.{name}" if is_bucket else name
        *self.origins, self.stream = names = ["KV_" * is_bucket + name + end for end in ("", "b", "copy")]
        self.patience_s = patience_s
        self.sides = [Stores(pair, first_step, names) for pair in servers]
        self.glocal, self.nats = self.sides
        # Configuration of the copy, once it exists.
        self.config = None
        self.state = {}
        self.published = 0

    def close(self):
        for stores in self.sides:
            for side in (stores.copy, *stores.origins):
                side.api(f"STREAM.DELETE.{side.stream}")
            stores.close()

    # ── The state

    def state_of(self, stores):
        infos = [side.api(f"STREAM.INFO.{side.stream}") for side in stores.origins]
        state = {"origins": [picked(info["state"], (*COPY_STATE, "bytes")) for info in infos]}
        if self.config is None:
            return state
        info = stores.copy.api(f"STREAM.INFO.{self.stream}")
        copies = [info["mirror"]] if "mirror" in info else info.get("sources", [])
        state["copy"] = picked(info["state"], COPY_STATE)
        state["copies"] = sorted((one["name"], api_of(one), one["active"] >= 0, "error" in one) for one in copies)
        state["lag"] = sum(one["lag"] for one in copies)
        return state

    def settle(self):
        def is_current(state):
            return not state.get("lag") and all(is_active for _, _, is_active, _ in state.get("copies", ()))

        self.state = self.eventually("state", self.state_of, is_current)

    def compare_contents(self):
        state = self.state.get("copy", {})
        for seq in range(state.get("first_seq", 1), state.get("last_seq", 0) + 1):
            self.same("contents", lambda stores, seq=seq: without_marks_of_copies(stores.copy.get({"seq": seq})))
        if self.kind == "source":
            return
        for stores in self.sides if state.get("messages") else ():
            which = {"seq": state["last_seq"]}
            times = [side.stored(which).get("time") for side in (stores.origins[0], stores.copy)]
            assert None in times or times[0] == times[1], f"a mirror has changed the time of a message: {times}"

    # ── Streams

    def create(self, kind, history, limits, **_places):
        self.limits = {**BUCKET, "max_msgs_per_subject": history} if kind == "bucket" else limits
        settings = self.limits if kind == "bucket" else {"allow_rollup_hdrs": True}
        for number, name in enumerate(self.origins):
            config = {"name": name, "subjects": [f"{self.token}.{number}.>"], **settings}
            self.same(
                "create",
                lambda stores, n=number, c=config: outcome(stores.origins[n].api(f"STREAM.CREATE.{c['name']}", c)),
            )
        self.same("domain", lambda stores: stores.copy.api("INFO").get("domain"))

    def entry(self, number, selection):
        """Returns the entry of `sources` or `mirror` for an origin."""
        entry = {"name": self.origins[number], **json.loads(json.dumps(selection).replace("@", str(number)))}
        store = self.stores["origins"][number]
        return entry if store == self.stores["copy"] else {**entry, "external": {"api": f"$JS.{store}.API"}}

    def configure(self, action, config):
        def request(stores):
            answer = stores.copy.api(f"STREAM.{action}.{config['name']}", config)
            return outcome(answer) if "error" in answer else configured(answer["config"])

        return "error" not in self.same(action.lower(), request)

    def copy(self, selection):
        documented.avoid_emptied_origin(self)
        entry = self.entry(0, selection)
        origins = {"sources": [entry]} if self.kind == "source" else {"mirror": entry}
        config = {"name": self.stream, "allow_direct": True, **self.limits, **origins}
        if self.configure("CREATE", config):
            self.config = config

    def copy_again(self):
        """A copy that is made again begins at the first message."""
        if self.config is None or len(self.config.get("sources", ())) > 1:
            return
        documented.avoid_emptied_origin(self)
        self.same("delete", lambda stores: outcome(stores.copy.api(f"STREAM.DELETE.{self.stream}")))
        self.configure("CREATE", self.config)

    def set_sources(self, sources):
        if self.configure("UPDATE", {**self.config, "sources": sources}):
            self.config["sources"] = sources

    def add_source(self, selection):
        if self.config and len(self.config.get("sources", ())) == 1:
            documented.avoid_late_source(self)
            self.set_sources([*self.config["sources"], self.entry(1, selection)])

    def drop_source(self):
        if self.config and len(self.config.get("sources", ())) == 2:
            self.set_sources(self.config["sources"][:1])

    def restart(self):
        """Restarts only Glocal's site, which must not show. nats-server would need up to a minute to copy again."""
        self.glocal.close()
        self.glocal.servers[SITE].stop()
        self.glocal.servers[SITE].start()
        self.glocal.connect()

    def mistakes(self):
        """Makes the usual mistakes in configurations."""
        first, second = self.entry(0, {}), self.entry(1, {})
        name = self.stream + "x"
        transforms = [{"src": f"{self.token}.0.>", "dest": "to.>"}, {"src": f"{self.token}.0.a", "dest": "a"}]
        for config in (
            {"mirror": first, "subjects": [name]},
            {"mirror": first, "sources": [second]},
            {"mirror": first, "first_seq": 5},
            {"mirror": first, "allow_msg_schedules": True},
            {"mirror": {**first, "opt_start_seq": 2, "opt_start_time": "2030-01-01T00:00:00Z"}},
            {"mirror": {**first, "filter_subject": "a", "subject_transforms": transforms[:1]}},
            {"mirror": {**first, "subject_transforms": transforms}},
            {"sources": [first, first]},
            {"sources": [{**first, "filter_subject": "a", "subject_transforms": transforms[:1]}]},
            {"sources": [{**first, "subject_transforms": transforms}]},
            {"sources": [{**first, "subject_transforms": [{"src": "a.*", "dest": "b.{{wildcard(2)}}"}]}]},
            {"sources": [{"name": "a.b"}]},
            {"sources": [{"name": name}]},
        ):
            if self.configure("CREATE", {"name": name, **config}):
                for stores in self.sides:
                    stores.copy.api(f"STREAM.DELETE.{name}")
        if self.config and "mirror" in self.config:
            self.configure("UPDATE", {**self.config, "mirror": second})

    # ── Messages

    def publish(self, origin, key, size, headers):
        last = self.state["origins"][origin].get("last_seq", 0)
        words = {"(last)": str(last), "(stream)": self.origins[origin]}
        headers = {name: words.get(value, value) for name, value in headers.items()}
        documented.avoid_copied_publish(self, origin, headers)
        self.published += 1
        payload = (b"%d\xff" % self.published).ljust(size, b".")[:size]

        def send(stores):
            message = stores.origins[origin].connection.request(
                f"{self.token}.{origin}.{key}", payload, header_block(headers)
            )
            answer = json.loads(message.payload)
            if self.stores["origins"][origin] == HOME:
                documented.drop_domain_of_home(answer)
            return outcome(answer, ("seq", "duplicate", "domain"))

        self.same("publish", send)
        self.settle()

    def fill(self, origin, keys):
        for key in keys:
            self.publish(origin, key, 5, {})

    def remove(self, is_at_copy, back=None, **purge):
        """Purges the first origin or the copy, or deletes one of its messages."""
        if is_at_copy and self.config is None:
            return
        documented.avoid_removal(self, is_at_copy)
        last = (self.state["copy"] if is_at_copy else self.state["origins"][0]).get("last_seq", 0)
        documented.avoid_unused_purge(back is None and not last)
        name, body = (
            ("PURGE", purge) if back is None else ("MSG.DELETE", {"seq": max(1, last - back), "no_erase": True})
        )

        def send(stores):
            side = stores.copy if is_at_copy else stores.origins[0]
            return outcome(side.api(f"STREAM.{name}.{side.stream}", body), ["purged"])

        self.same("purge" if back is None else "delete", send)

    def get(self, direct, **which):
        if self.config:
            self.same(
                "get",
                lambda stores: without_marks_of_copies(
                    (stores.copy.get_directly if direct else stores.copy.get)(which)
                ),
            )

    def consume(self, batch, word):
        """Pulls from the copy with a new consumer, and answers each message."""
        expected = min(batch, self.state.get("copy", {}).get("messages", 0))
        if not expected:
            return
        body = {
            "stream_name": self.stream,
            "config": {"durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": HOUR_NS},
        }

        def read(stores):
            side = stores.copy
            side.api(f"CONSUMER.CREATE.{self.stream}.{CONSUMER}", body)
            with contextlib.ExitStack() as stack:
                stack.callback(side.api, f"CONSUMER.DELETE.{self.stream}.{CONSUMER}")
                messages = side.pull_expected(CONSUMER, expected, expected, self.patience_s)
                answers = [
                    side.connection.request_within(self.patience_s, one.reply, word.encode()) for one in messages
                ]
                return [without_marks_of_copies(delivery(one)) for one in messages], [
                    one and status(one) for one in answers
                ]

        self.same("pull", read)


def api_of(entry):
    return (entry.get("external") or {}).get("api", "")


def configured(config):
    def entry(one):
        transforms = [
            (rule["src"], re.sub(r"\s", "", rule.get("dest", ""))) for rule in one.get("subject_transforms") or ()
        ]
        return {**picked(one, COPY_CONFIG), "api": api_of(one), "transforms": transforms}

    entries = [config["mirror"]] if config.get("mirror") else config.get("sources") or []
    return {
        "subjects": config.get("subjects") or [],
        "is mirror": bool(config.get("mirror")),
        "origins": list(map(entry, entries)),
    }
