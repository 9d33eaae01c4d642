"""Clients that work without a pause during an upgrade, and remember every answer that they get."""

import json
import threading
from collections import Counter

from support.polling import wait_for


class Loop:
    """Repeats one attempt on a thread of its own. The attempt returns true if it was answered."""

    def __init__(self, name, attempt):
        self.name = name
        self.answered = 0
        self.error = None
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, args=[attempt], daemon=True)
        self.thread.start()

    def run(self, attempt):
        number = 0
        try:
            while not self.stopping.wait(0.05):
                number += 1
                self.answered += bool(attempt(f"{self.name}-{number}"))
        except Exception as error:
            self.error = error
            raise

    def await_progress(self):
        wanted = self.answered + 5
        wait_for(f"{self.name} gets answers", lambda: self.answered >= wanted or self.error)
        assert self.error is None, self.error

    def stop(self):
        self.stopping.set()
        self.thread.join()
        assert self.error is None, self.error


class Messages:
    """Acknowledged messages from the east to subscribers in the west.

    An acknowledgement confirms the memory of the subscribers' broker. So it promises nothing while this broker restarts.
    """

    def __init__(self, mesh, binaries, sender="alice", receiver="anna"):
        self.mesh = mesh
        self.sender = sender
        self.logs = [f"{receiver}-{age}.log" for age in binaries]
        self.promised = []
        self.promises = threading.Lock()
        self.subscribers_are_steady = True
        for binary, log in zip(binaries.values(), self.logs, strict=True):
            mesh.listen(binary, "sub", "traffic", "--context", receiver, log=log)
        self.loops = [Loop(f"{age}-{sender}", self.publisher(binary)) for age, binary in binaries.items()]

    def publisher(self, binary):
        def publish(text):
            was_steady = self.subscribers_are_steady
            options = ["--class", "ctrl", "--ack", "--context", self.sender]
            done = self.mesh.run(binary, "pub", "traffic", text, *options, check=False)
            is_answered = done.returncode == 0 and "acknowledged targets=1" in done.stdout
            with self.promises:
                if is_answered and was_steady and self.subscribers_are_steady:
                    self.promised.append(text)
            return is_answered

        return publish

    def received(self, log):
        lines = (self.mesh.directory / log).read_text().splitlines()
        return Counter(line.removeprefix("traffic ") for line in lines if line.startswith("traffic "))

    def before_restart_of_subscribers(self):
        with self.promises:
            self.subscribers_are_steady = False
        self.await_promised()

    def after_restart_of_subscribers(self):
        for log in self.logs:
            count = self.received(log).total()
            wait_for(f"{log} grows again", lambda log=log, count=count: self.received(log).total() > count)
        self.subscribers_are_steady = True

    def await_promised(self):
        for log in self.logs:
            wait_for(f"{log} has all messages", lambda log=log: set(self.promised) <= set(self.received(log)))

    def verify(self):
        self.await_promised()
        for log in self.logs:
            assert max(self.received(log).values()) == 1, f"{log} has a message twice"
        return f"{len(self.promised)} messages of {self.sender} arrived once at an old and at a new subscriber"


class Copies:
    """Messages that the site in the west stores, the home collects, and the site mirrors again."""

    def __init__(self, mesh, binaries):
        self.mesh = mesh
        self.binary = binaries["new"]
        self.stored = []
        create = [binaries["old"], "stream", "create", "--context", "anna"]
        wait_for("the site answers", lambda: mesh.run(*create, "meters", "--site", "plant", check=False).returncode == 0)
        # A rule denies one name to all agents, so a copy needs a filter.
        mesh.run(*create, "collected", "--source", "meters@plant=meters.>")
        mesh.run(*create, "mirrored", "--site", "plant", "--mirror", "collected@home=meters.>")
        self.loops = [Loop(f"{age}-meter", self.producer(binary)) for age, binary in binaries.items()]

    def producer(self, binary):
        def put(text):
            options = ["--site", "plant", "--context", "anna"]
            done = self.mesh.run(binary, "stream", "put", "meters.value", text, *options, check=False)
            if done.returncode == 0:
                self.stored.append(text)
            return done.returncode == 0

        return put

    def payloads(self, stream, site):
        shown = self.mesh.run(self.binary, "stream", "get", stream, "--json", "--site", site, "--context", "anna")
        return [json.loads(line)["payload"] for line in shown.stdout.splitlines()]

    def verify(self):
        original = self.payloads("meters", "plant")
        assert set(self.stored) <= set(original), f"answered, but not stored: {set(self.stored) - set(original)}"
        wait_for("the home has each message once", lambda: self.payloads("collected", "home") == original)
        wait_for("the mirror has each message once", lambda: self.payloads("mirrored", "plant") == original)
        return f"{len(original)} messages of a site were collected and mirrored once, and in order"


class Jobs:
    """A work queue with producers in the east and workers in the west."""

    def __init__(self, mesh, binaries):
        self.mesh = mesh
        self.binary = binaries["new"]
        self.stored = []
        # Highest delivery of each job, and the delivery whose acknowledgement was answered.
        self.latest = Counter()
        self.finished = {}
        self.books = threading.Lock()
        options = ["--queue", "--lease", "5s", "--deliveries", "100", "--context", "alice"]
        mesh.run(binaries["old"], "stream", "create", "work", *options)
        self.loops = [Loop(f"{age}-producer", self.producer(binary)) for age, binary in binaries.items()]
        self.loops += [Loop(f"{age}-worker", self.worker(binary)) for age, binary in binaries.items()]

    def producer(self, binary):
        def put(text):
            done = self.mesh.run(binary, "stream", "put", "work.new", text, "--context", "alice", check=False)
            if done.returncode == 0:
                self.stored.append(text)
            return done.returncode == 0

        return put

    def worker(self, binary, count=1):
        def pull(_):
            options = ["--ack", "--json", "--count", str(count), "--context", "anna"]
            done = self.mesh.run(binary, "stream", "pull", "work", *options, check=False)
            for job in map(json.loads, done.stdout.splitlines()):
                with self.books:
                    self.latest[job["payload"]] = max(self.latest[job["payload"]], job["deliveries"])
                    if done.returncode == 0:
                        self.finished.setdefault(job["payload"], job["deliveries"])
            return done.returncode == 0

        return pull

    def is_drained(self):
        # Producers go on while a worker waits for an answer that a takeover has lost, so hundreds of jobs can be left.
        self.worker(self.binary, count=50)("")
        return self.mesh.jetstream(self.binary, "STREAM.INFO.work")["state"]["messages"] == 0

    def verify(self):
        wait_for("the queue is empty", self.is_drained)
        lost = set(self.stored) - set(self.latest)
        assert not lost, f"stored, but never delivered: {lost}"
        repeated = [job for job, delivery in self.finished.items() if self.latest[job] > delivery]
        assert not repeated, f"delivered after an answered acknowledgement: {repeated}"
        return f"{len(self.stored)} stored jobs were delivered, and none after its acknowledgement"
