"""The other clients of one run. They keep secrets, do their work in each round, and look at all that they have."""

import itertools
import json

from sessions import REQUEST, Message, Mqtt, Nats, json_of
from support.polling import wait_for
from support.side import HOUR_NS
from vocabulary import DELIVER_SUBJECT, FUTURE, PAST
from world import BROKERS, CONSUMERS, LATER_STREAMS, OWN_STREAMS, RETAINED_STREAM, STREAMS

# A service listens to `door.open`, and asks who calls.
SERVICE = "door.open"
WATCHED = [SERVICE, "door.secret", "orders.>", "shared.>", "news.>", "ticker.>", "secret.>", "later.>"]
# No stream has this name, so the store answers a fence without storing it.
UNSTORED = {"Nats-Expected-Stream": "none"}


class Others:
    def __init__(self, tenant, author, secret):
        self.tenant = tenant
        # Subjects, ids and payloads of the secrets have this token. Their numbers and sizes are the same in all runs.
        self.secret = secret
        agent = f"{tenant}/{author}@site"
        self.sessions = {store: Nats(agent, store, "others") for store in BROKERS}
        self.device = Mqtt(agent, "plant", "others")
        self.watcher = self.sessions["home"]
        self.background = Background(self)
        self.numbers, self.contents = itertools.count(), itertools.count()
        # Reply subject of the job that the others work on.
        self.job = "$JS.ACK.jobs.secret.1.1.1.1.0"
        # Stream, description and answer of each request since the last look.
        self.results = []
        self.has_retained = False

        for store, config in STREAMS:
            wait_for(f"{store} makes {config}", lambda store=store, config=config: "config" in self.create(store, config))
        for stream, config in CONSUMERS:
            config = {**config, "ack_policy": "explicit", "ack_wait": HOUR_NS}
            self.api("home", f"CONSUMER.CREATE.{stream}.{config['durable_name']}", {"config": config})
        for pattern in [*WATCHED, "fence.>", "fenced.>"]:
            self.watcher.subscribe(f"$SENDER.{pattern}")
        self.await_subscriptions([])
        self.publish(
            "shared",
            "shared.secret.plan",
            {"Nats-Schedule": f"@at {FUTURE}", "Nats-Schedule-Target": "shared.secret.?"},
        )
        # One sum is close to the largest, and the other has as many digits.
        total = 2**127 - 9 if self.secret == "a" else 10**38
        self.publish(None, "counts.open", {"Nats-Incr": str(total)})

    def api(self, store, name, body=None):
        (answer,) = self.sessions[store].request(Message(f"$JS.{store}.API.{name}", json.dumps(body) if body else ""))
        return json_of(answer.payload)

    def create(self, store, config):
        return self.api(store, f"STREAM.CREATE.{config['name']}", config)

    def send_fences(self):
        """Returns a condition for a session: it has got all that both brokers and both stores have sent before."""
        mark = f"fence {next(self.numbers)}"
        # The site comes first, because the home may store what the site has republished.
        for store in ("plant", "home"):
            self.sessions[store].request(Message(f"fence.{store}", mark))
        return lambda session: len({one.subject for one in session.heard if one.payload == mark}) == 2 * len(BROKERS)

    def fence(self, listeners=()):
        has_all = self.send_fences()
        for session in [self.watcher, *listeners]:
            session.wait(lambda session=session: has_all(session))
            session.heard = [one for one in session.heard if not one.payload.startswith("fence ")]

    def await_subscriptions(self, listeners):
        """A subscription reaches the other broker after its answer. Those of the fences are the last ones of their sessions."""
        sessions, sent = [self.watcher, *listeners], []

        def have_arrived():
            sent.append(self.send_fences())
            for session in sessions:
                session.flush()
            return all(any(has_all(session) for has_all in sent) for session in sessions)

        wait_for("both brokers know all subscriptions", have_arrived)

    def message(self, subject, headers=None):
        """`?` stands for the token of the secrets. Only a message with that token, or a counter, has secret contents."""
        text = f"{self.secret if '?' in subject else '-'} {next(self.contents)}"
        headers = {name: value.replace("?", self.secret) for name, value in (headers or {}).items()} | {"Owner": text}
        return Message(subject.replace("?", self.secret), "" if "Nats-Incr" in headers else text, headers)

    def publish(self, stream, subject, headers=None, broker="home"):
        """Without a stream, the subject is one that actors use, and so the answer is not compared."""
        session = self.sessions[broker]
        answers = session.start(self.message(subject, headers))
        if self.background.may_be_silent or subject in ("news.today", "later.?"):
            for store in sorted({broker, "home"}):
                session.request(Message(f"fence.{store}", headers=UNSTORED))
        else:
            session.wait(lambda: answers)
        if stream:
            self.results.append((stream, f"a publish to {subject} at {broker}", answers))
        else:
            self.background.settle()

    def ask(self, stream, subject, payload="", is_complete=bool, headers=None):
        answers = self.watcher.request(Message(subject, payload, headers or {}), is_complete)
        self.results.append((stream, f"the request {subject.rstrip('.0123456789')}", answers))
        return answers

    def work(self, number):
        here, there = ("home", "plant") if number % 2 else ("plant", "home")
        identified = {"Nats-Msg-Id": f"?{number}"} if number < 3 else {}
        for store, config in LATER_STREAMS:
            self.ask(config["name"], f"$JS.{store}.API.STREAM.CREATE.{config['name']}", json.dumps(config))
        for subject in ("news.today", "shared.open.a", "jobs.open.a", "$KV.config.open"):
            self.publish(None, subject, broker=here)
        for subject in ("prices.open.a", "local.open.a"):
            self.publish(None, subject, broker="plant")
        self.publish("orders", "orders.?", broker="plant")
        self.publish("later", "later.?", broker=here)
        self.publish("prices", "prices.secret.?", broker=there)
        self.publish("raw", "raw.?", broker=here)
        self.publish("readings", "readings.?", broker="plant")
        self.publish("shared", "shared.secret.?", identified, there)
        self.publish("local", "local.secret.?", identified, "plant")
        self.publish("counts", "counts.secret", {"Nats-Incr": "+1"})
        self.publish("KV_config", "$KV.config.secret.?", identified)
        self.work_on_jobs(identified)
        self.has_retained = self.device.publish(self.message("open.a"), retain=True).headers["Code"] == "0"
        self.results.append(
            (RETAINED_STREAM, "a retained message", [self.device.publish(self.message("secret.?"), retain=True)])
        )
        self.background.settle([("home", "collected"), ("plant", "near")])
        self.ask("near", f"$JS.plant.API.DIRECT.GET.shared.shared.secret.{self.secret}")

    def work_on_jobs(self, identified):
        """Finishes the open job of the last round, and repeats its dead one. Then it gives up one job, and keeps another open."""
        # The answer covers all letters of this shared stream (docs/reference/security.md). The streams show what has moved.
        self.watcher.request(Message("$JS.API.STREAM.REDRIVE.letters", "", {}), bool)
        self.ask("jobs", self.job, "+ACK", headers={"Glocal-Tell": "stale"})
        self.publish("jobs", "jobs.secret.?", identified)
        self.publish("jobs", "jobs.secret.?")
        pull = "$JS.API.CONSUMER.MSG.NEXT.jobs.secret"
        jobs = self.ask("jobs", pull, '{"batch":2,"no_wait":true}', lambda got: got[1:] or (got and not got[0].reply))
        if all(job.reply for job in jobs):
            self.ask("jobs", jobs[0].reply, "+TERM", headers={"Glocal-Tell": "stale"})
            self.job = jobs[1].reply

    def look(self):
        """Returns the results of the requests, the information and the messages of each stream, and what the subscriptions have got."""
        self.fence()
        for stream, config in CONSUMERS[:2]:
            self.ask(stream, f"$JS.API.CONSUMER.INFO.{stream}.{config['durable_name']}")
        streams = []
        for store, session in self.sessions.items():
            for info in self.api(store, "STREAM.LIST")["streams"]:
                name = info["config"]["name"]
                if name not in ("fence", *OWN_STREAMS):
                    request = Message(f"$JS.{store}.API.DIRECT.GET.{name}", '{"seq":1,"batch":1000,"next_by_subj":">"}')
                    messages = session.request(request, lambda got: got and "Status" in got[-1].headers)
                    streams.append((store, info, messages[:-1]))
        results, heard = self.results, self.watcher.heard
        self.results, self.watcher.heard = [], []
        return results, streams, heard

    def end_round(self, number):
        """Deletes what the actor has made, and what the others will make again. So a few steps explain a difference."""
        doomed = [(store, config["name"]) for store, config in LATER_STREAMS]
        if number % 2:
            doomed.append(("home", RETAINED_STREAM))
            self.has_retained = False
        self.background.clear(doomed)

    def close(self):
        for session in [*self.sessions.values(), self.device]:
            session.socket.close()


class Background:
    """The work that the stores do for the actor after their answers: copies, republishing, pushes and schedules."""

    def __init__(self, others):
        self.others = others
        self.api = others.api
        # The actor's streams, and those among them that may have such work, with their stores.
        self.streams, self.active = set(), set()
        # Store, stream and name of each push consumer of the actor, and of the consumer of each copy.
        self.pushes, self.copies = set(), {}
        # True if the actor may have a stream that confirms nothing.
        self.may_be_silent = False

    def follow(self, messages):
        """Waits for the effects of a step."""
        for message in messages:
            store, name = found.groups("home") if (found := REQUEST.fullmatch(message.subject)) else ("", "")
            verb, _, stream = name.rpartition(".")
            if verb in ("STREAM.CREATE", "STREAM.UPDATE") and stream in OWN_STREAMS:
                self.streams.add((store, stream))
                self.active.add((store, stream))
                self.may_be_silent |= '"no_ack"' in message.payload
            elif name.startswith("CONSUMER.") and "deliver_subject" in message.payload:
                self.pushes.add((store, *name.replace("DURABLE.", "").split(".")[2:4]))
            elif PAST in message.headers.get("Nats-Schedule", ""):
                wait_for("the schedule has run", self.have_schedules_run)
        self.settle()

    def have_schedules_run(self):
        places = [("home", "shared"), ("plant", "local"), *sorted(self.streams)]
        return not any(
            f"@at {PAST}" in json.dumps(self.api(store, f"STREAM.SCHEDULES.{name}")) for store, name in places
        )

    def settle(self, more=()):
        """Waits until nothing is due, and nothing has changed while a fence has passed both stores."""
        self.active |= set(more)
        states = [None]

        def is_quiet():
            due = []
            states.append([self.stream_state(*place, due) for place in sorted(self.active)])
            states[-1] += [self.push_state(*place, due) for place in sorted(self.pushes)]
            if not due and (states[-1] == states[-2] or not (self.active or self.pushes)):
                return True
            self.others.fence()
            self.due = due
            return False

        wait_for(lambda: f"the stores are idle: {self.due}", is_quiet)
        self.active -= set(more)

    def stream_state(self, store, name, due):
        info = self.api(store, f"STREAM.INFO.{name}")
        config = info.get("config", {})
        consumers = set()
        for copy in info.get("sources", [info["mirror"]] if "mirror" in info else []):
            place = (copy["site"], copy["name"], copy.get("consumer"))
            consumers.add(place)
            origin = self.consumer(*place) if copy["state"] == "current" else None
            if copy["state"] in ("connecting", "copying") or (
                origin and (origin["num_pending"] or origin["num_ack_pending"])
            ):
                due.append(copy)
            elif not origin:
                due.append(copy)
                # A copy that has stopped tries again by a timer, at any point of the run.
                if name in OWN_STREAMS:
                    self.api(store, f"STREAM.DELETE.{name}")
        ended = {place for place in self.copies.get((store, name), set()) - consumers if self.consumer(*place)}
        due += ended
        self.copies[store, name] = consumers | ended
        if not (self.copies[store, name] or "republish" in config or "$JS.EVENT." in str(config.get("subjects"))):
            self.active.discard((store, name))
        return info.get("state")

    def push_state(self, store, stream, name, due):
        info = self.consumer(store, stream, name)
        if not info:
            self.pushes.discard((store, stream, name))
            return None
        config = info["config"]
        if config.get("deliver_subject") in (DELIVER_SUBJECT, SERVICE) and "deliver_group" not in config:
            due += [] if info.get("push_bound") else [info]
        return info["delivered"], info["num_pending"]

    def consumer(self, store, stream, name):
        info = self.api(store, f"CONSUMER.INFO.{stream}.{name}")
        return info if "config" in info else None

    def clear(self, more):
        for store, stream, name in sorted(self.pushes):
            self.api(store, f"CONSUMER.DELETE.{stream}.{name}")
        for store, name in [*sorted(self.streams), *more]:
            self.api(store, f"STREAM.DELETE.{name}")
        self.streams, self.may_be_silent = set(), False
        self.settle([place for place in more if place in self.copies])
