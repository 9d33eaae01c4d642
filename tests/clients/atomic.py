"""Workers store atomic batches with `Glocal-Acks` while their home is killed. Start it with run/tests/atomic_test.sh.

Each worker adds jobs, pulls some, and stores a batch whose messages name them. After each kill, the streams are compared with
the workers' records. The seed chooses the batches and the moment of each kill; the scheduler has the rest of the chance.
"""

import argparse
import collections
import concurrent.futures
import dataclasses
import http.client
import itertools
import json
import pathlib
import random
import signal
import ssl
import sys
import threading
import time

from support import servers
from support.raw_nats import SILENCE_S, Connection
from support.side import SECOND_NS, Side, await_streams, header, header_block, status

STALE = 10071
# The home checks 16 messages in one step.
BATCH_LENGTHS = [1, 2, 5, 16, 17, 40, 120]
PAYLOAD_BYTES = [20, 20, 500, 5000]
WHOLE = "each batch is stored whole and contiguous, or not at all"
CONFIRMED = "each confirmed batch is stored at its sequences"
REFUSED = "no batch is stored that was refused, had no commit, or named a finished job"
JOBS = "a job is gone exactly if one stored batch names it"
LASTING = "later kills change no stored batch"
REFUSALS = "only a stale acknowledgement makes the home refuse a batch"

Job = collections.namedtuple("Job", "subject ack")


@dataclasses.dataclass
class Batch:
    name: str
    protocol: str
    # Payload and headers of each message.
    messages: list
    jobs: list
    names_finished_job: bool
    has_commit: bool = False
    # Last sequence in the confirmation, or the error.
    confirmed_seq: int = 0
    error: dict = None
    stored_seq: int = 0

    def fate(self):
        if self.confirmed_seq or self.error:
            return "confirmed" if self.confirmed_seq else "refused"
        if self.has_commit:
            return "stored without an answer" if self.stored_seq else "lost with its commit"
        return "lost before its commit"


class Records:
    """Everything that the workers have sent and heard."""

    def __init__(self):
        self.batches = {}
        self.confirmed_jobs = set()


class Worker:
    """A worker that speaks NATS."""

    protocol = "NATS"

    def __init__(self, name, server, records, chance):
        self.name = name
        self.connection = Connection.to_server(server)
        self.records = records
        self.chance = chance
        self.finished_job = None
        self.has_confirmation = threading.Event()
        self.commits = threading.Semaphore(0)
        # Time from the last confirmed commit to its answer.
        self.commit_s = 0
        self.committed_at = 0

    def run(self, is_killed):
        try:
            for number in itertools.count():
                self.work(f"{self.name}-{number}")
        except (OSError, EOFError, http.client.HTTPException):
            if not is_killed.is_set():
                raise
        finally:
            self.close()

    def close(self):
        self.connection.close()

    def work(self, name):
        subjects = [f"jobs.{name}-{number}" for number in range(self.chance.randint(1, 4))]
        for subject in subjects:
            answer = json.loads(self.connection.request(subject).payload)
            assert "seq" in answer, answer
            self.records.confirmed_jobs.add(subject)
        batch = self.records.batches[name] = self.compose(name, self.pull(len(subjects)))
        answer = self.send(batch)
        if "error" in answer:
            batch.error = answer["error"]
            return
        batch.confirmed_seq = answer["seq"]
        self.commit_s = time.monotonic() - self.committed_at
        self.finished_job = next(iter(batch.jobs), self.finished_job)
        self.has_confirmation.set()

    def pull(self, count):
        request = json.dumps({"batch": count, "no_wait": True}).encode()
        inbox = self.connection.start_request("$JS.API.CONSUMER.MSG.NEXT.jobs.workers", request)
        while len(inbox) < count and all(message.reply for message in inbox):
            self.connection.read()
        return [Job(message.subject, message.reply) for message in inbox if message.reply]

    def compose(self, name, jobs):
        """Spreads the jobs over the messages. Some batches also name a finished job, so that they must be refused."""
        length = self.chance.choice(BATCH_LENGTHS)
        size = self.chance.choice(PAYLOAD_BYTES)
        repeated = [self.finished_job] if self.chance.random() < 0.1 and self.finished_job else []
        acks = collections.defaultdict(list)
        for job in jobs + repeated:
            acks[self.chance.randrange(length)].append(job.ack)
        messages = [
            (f"{name} {index} ".ljust(size, "."), {"Glocal-Acks": " ".join(acks[index])} if index in acks else {})
            for index in range(length)
        ]
        return Batch(name, self.protocol, messages, jobs, bool(repeated))

    def note_commit(self, batch):
        batch.has_commit = True
        self.committed_at = time.monotonic()
        self.commits.release()

    def send(self, batch):
        *waiting, (payload, headers) = [
            (text.encode(), {**headers, "Nats-Batch-Id": batch.name, "Nats-Batch-Sequence": number})
            for number, (text, headers) in enumerate(batch.messages, 1)
        ]
        for earlier_payload, earlier_headers in waiting:
            self.connection.publish("results", earlier_payload, header_block(earlier_headers))
        self.note_commit(batch)
        answer = self.connection.request("results", payload, header_block({**headers, "Nats-Batch-Commit": 1}))
        return json.loads(answer.payload)


class HttpWorker(Worker):
    """A worker that sends its batches over HTTP."""

    protocol = "HTTP"

    def __init__(self, name, server, records, chance):
        super().__init__(name, server, records, chance)
        self.http = http.client.HTTPSConnection("127.0.0.1", server.http_port, timeout=SILENCE_S, context=server.tls)

    def close(self):
        self.http.close()
        super().close()

    def send(self, batch):
        body = json.dumps([{"subject": "results", "text": text, "headers": headers} for text, headers in batch.messages])
        self.note_commit(batch)
        path = f"/v1/publish?atomic=true&timeout_ms={SILENCE_S * 1000}"
        self.http.request("POST", path, body, {"Content-Type": "application/json"})
        response = self.http.getresponse()
        answer = json.load(response)
        if response.status != 200:
            return {"error": answer["error"]}
        last = answer[-1]["seq"]
        assert [one["seq"] for one in answer] == list(range(last - len(batch.messages) + 1, last + 1)), answer
        return answer[-1]


class Judge:
    """Compares the streams with the records."""

    def __init__(self, server, records):
        self.server = server
        self.records = records
        self.mistakes = {promise: set() for promise in (WHOLE, CONFIRMED, REFUSED, JOBS, LASTING, REFUSALS)}
        # Batch and index of each stored result that was read.
        self.results = []

    def expect(self, promise, condition, culprit):
        if not condition:
            self.mistakes[promise].add(culprit)

    def inspect(self, rereads):
        side = Side(self.server, "jobs")
        if rereads:
            again = [label(message) for message in read_results(side.connection, 1)]
            self.expect(LASTING, again[: len(self.results)] == self.results, "the results differ from earlier reads")
        self.check_results(read_results(side.connection, len(self.results) + 1))
        self.check_answers()
        has_jobs = side.api("STREAM.INFO.jobs")["state"]["messages"]
        self.check_jobs(set(side.subjects("jobs") if has_jobs else ()))
        side.connection.close()

    def check_results(self, messages):
        for name, run in itertools.groupby(messages, lambda message: label(message)[0]):
            run = list(run)
            batch = self.records.batches[name]
            first = len(self.results) + 1
            found = [(int(header(message, "Nats-Sequence")), message.payload.decode()) for message in run]
            is_whole = found == list(enumerate((text for text, _ in batch.messages), first)) and not batch.stored_seq
            self.expect(WHOLE, is_whole, f"{name}: {len(run)} of {len(batch.messages)} messages from sequence {first}")
            self.results += map(label, run)
            batch.stored_seq = len(self.results)

    def check_answers(self):
        for name, batch in self.records.batches.items():
            seqs = f"{name}: confirmed at {batch.confirmed_seq}, stored at {batch.stored_seq}"
            self.expect(CONFIRMED, batch.confirmed_seq in (0, batch.stored_seq), seqs)
            is_forbidden = batch.error or batch.names_finished_job or not batch.has_commit
            self.expect(REFUSED, not (is_forbidden and batch.stored_seq), seqs)
            self.expect(REFUSALS, not batch.error or batch.error.get("err_code") == STALE, f"{name}: {batch.error}")

    def check_jobs(self, waiting):
        stored = [batch for batch in self.records.batches.values() if batch.stored_seq]
        results = collections.Counter(job.subject for batch in stored for job in batch.jobs)
        # A job without a confirmation must stay once it has been seen.
        self.records.confirmed_jobs |= waiting
        for job in self.records.confirmed_jobs | set(results):
            place = "in its queue" if job in waiting else "gone"
            self.expect(JOBS, results[job] + (job in waiting) == 1, f"{job}: {place}, in {results[job]} stored batches")

    def has_mistakes(self):
        return any(self.mistakes.values())

    def report(self):
        fates = collections.Counter((batch.protocol, batch.fate()) for batch in self.records.batches.values())
        for (protocol, fate), count in sorted(fates.items()):
            print(f"      {count} batches over {protocol}: {fate}")
        for promise, culprits in self.mistakes.items():
            print(f"{'FAIL' if culprits else 'ok':6}{promise}")
            for culprit in sorted(culprits)[:10]:
                print(f"      {culprit}")


def label(message):
    return tuple(message.payload.decode().split()[:2])


def read_results(connection, seq):
    messages = []
    while True:
        inbox = connection.start_request("$JS.API.DIRECT.GET.results", json.dumps({"seq": seq, "batch": 500}).encode())
        while not inbox or not status(inbox[-1]):
            connection.read()
        *page, end = inbox
        assert status(end) in ("204", "404"), end
        if not page:
            return messages
        messages += page
        seq = int(header(page[-1], "Nats-Sequence")) + 1


def describe_server(options):
    root, certificate, key = pathlib.Path(options.agent).with_name("root.pem"), f"{options.agent}.pem", f"{options.agent}.key"
    identity = ["--ca", str(root), "--cert", certificate, "--key", key]
    command = [options.glocal, "run", "-c", options.node]
    server = servers.Server("glocal", f"tls://127.0.0.1:{options.nats_port}", identity, command, log=options.log)
    server.http_port = options.http_port
    server.tls = ssl.create_default_context(cafile=root)
    server.tls.load_cert_chain(certificate, key)
    return server


def create_streams(server):
    connection = Connection.to_server(server)
    await_streams(connection)
    # The jobs of a lost batch return within a few rounds.
    consumer = {"durable_name": "workers", "ack_policy": "explicit", "ack_wait": 2 * SECOND_NS}
    for request, body in (
        ("STREAM.CREATE.jobs", {"name": "jobs", "subjects": ["jobs.>"], "retention": "workqueue"}),
        ("STREAM.CREATE.results", {"name": "results", "allow_atomic": True, "allow_direct": True}),
        ("CONSUMER.CREATE.jobs.workers", {"stream_name": "jobs", "config": consumer}),
    ):
        answer = connection.api(request, body)
        assert "error" not in answer, answer
    connection.close()


def run_round(server, records, number, seed):
    """Lets each worker store a batch, and then kills the home during or shortly after a commit of one worker."""
    chance = random.Random(f"{seed} {number}")
    workers = [
        kind(f"{number}-{index}", server, records, random.Random(chance.random()))
        for index, kind in enumerate([Worker, Worker, Worker, HttpWorker])
    ]
    victim = chance.choice(workers)
    is_killed = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(len(workers)) as pool:
        runs = [pool.submit(worker.run, is_killed) for worker in workers]
        try:
            has_worked = all(worker.has_confirmation.wait(SILENCE_S) for worker in workers)
            while victim.commits.acquire(blocking=False):
                pass
            has_worked = has_worked and all(victim.commits.acquire(timeout=SILENCE_S) for _ in range(chance.randint(1, 3)))
            time.sleep(chance.uniform(0, 1.5) * victim.commit_s)
        finally:
            is_killed.set()
            server.kill()
    for run in runs:
        run.result()
    errors = [batch.error for batch in records.batches.values() if batch.error]
    assert has_worked, f"a worker has stored no batch in round {number}; the last refusals: {errors[-3:]}"


def read_options():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    for name in ("--glocal", "--node", "--log", "--agent", "--seed"):
        parser.add_argument(name, required=True)
    for name in ("--nats-port", "--http-port", "--rounds"):
        parser.add_argument(name, required=True, type=int)
    return parser.parse_args()


def main():
    options = read_options()
    # The broker must also end if this program is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    server = describe_server(options)
    records = Records()
    judge = Judge(server, records)
    try:
        server.start(SILENCE_S)
        create_streams(server)
        for number in range(1, options.rounds + 1):
            run_round(server, records, number, options.seed)
            server.start(SILENCE_S)
            judge.inspect(rereads=number == options.rounds)
            if judge.has_mistakes():
                break
    finally:
        server.stop()
    print(f"      {number} kills with TEST_SEED={options.seed}, {len(judge.results)} stored results")
    judge.report()
    return int(judge.has_mistakes())


sys.exit(main())
