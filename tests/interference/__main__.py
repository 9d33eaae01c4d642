"""Tests that an actor neither changes nor learns anything outside its names. run/tests/interference_test.sh prepares the mesh.

The runs are twin tenants. Integrity: the others see the same with and without the actor. Secrecy: the actor gets the
same answers when the others keep different secrets. The runs go through the same rounds, and are compared after each.
"""

import argparse
import concurrent.futures
import os
import subprocess
import sys
import traceback

import steps
import world
from actor import Actor, is_refused, summary
from compare import View, answers_of, difference, heard_by_actor
from others import Others
from sessions import Message, Messaging, Nats, json_of
from support.directory import DIRECTORY
from support.polling import wait_for
from world import BROKERS, SECRETS, UNDISTURBED, author_of, tenant_of

# A rule takes this subject from the agents at the end.
WITHDRAWN = "shared.open.withdrawn"
WORK = "the others work"
SIDES = {"integrity": ("with the actor", "without it"), "secrecy": ("with one secret", "with the other")}


class Case:
    def __init__(self, seed, options, undisturbed):
        self.undisturbed = undisturbed
        self.seed, self.options, self.shape = seed, options, world.shape_of(seed)
        self.faults = []
        # The latest steps that may have had an effect.
        self.trace = []
        self.taken = self.accepted = 0
        self.attributed = set()

    def run(self):
        try:
            self.others = [
                Others(tenant_of(self.seed, secret), author_of(self.seed, secret), secret) for secret in SECRETS
            ]
            self.actors = [Actor(others, self.shape, self.seed) for others in self.others]
            for number, halves in enumerate(steps.rounds(self.seed, self.shape, self.options.rounds)):
                self.play(number, *([step for step in half if self.options.takes(step.number)] for half in halves))
                if self.faults:
                    break
            for client in [*self.actors, *self.others]:
                client.close()
        except Exception as error:  # noqa: BLE001 (the other seeds go on)
            self.faults.append("".join(traceback.format_exception(error, limit=-4)).rstrip())
        return self

    def play(self, number, before, after):
        # The others meet the effects of the last round's second half only now.
        self.trace = self.trace[self.trace.index(WORK) + 1 :] if self.trace else []
        answers = [self.take(step) for step in before]
        for others in self.others:
            self.stay_alive()
            others.work(number)
        self.trace.append(WORK)
        answers += [self.take(step) for step in after]

        heard = [heard_by_actor(actor.listen()) for actor in self.actors]
        for step, pair in zip(before + after, answers, strict=True):
            self.compare(f"secrecy: the answer to step {step}", *([answers_of(one) for one in side] for side in pair))
        self.compare("secrecy: the actor's subscriptions", *heard)
        self.compare_views(self.others[0].look(), self.undisturbed[number])
        for others in self.others:
            others.end_round(number)

    def take(self, step):
        self.stay_alive()
        self.trace.append(str(step))
        pair = [actor.take(step) for actor in self.actors]
        self.taken += 1
        if self.options.verbose:
            print(f"      {step}\n        {[summary(answers) for answers in pair[0]]}", flush=True)
        is_accepted = not all(map(is_refused, pair[0]))
        self.accepted += is_accepted
        if step.only_reads() or not is_accepted:
            self.trace.pop()
        return pair

    def stay_alive(self):
        for client in [*self.actors, *self.others]:
            for session in client.sessions.values():
                if isinstance(session, Messaging):
                    session.stay_alive()

    def compare_views(self, *looks):
        seen, unseen = (View(self.shape, *look) for look in looks)
        for part in seen.parts | unseen.parts:
            self.compare(f"integrity: {part}", seen.parts.get(part), unseen.parts.get(part))
        self.attributed |= unseen.attributed
        self.faults += [f"integrity: {text}, who has not sent it" for text in sorted(seen.attributed - self.attributed)]

    def compare(self, what, one, other):
        if found := difference(one, other):
            place, *texts = found
            lines = (f"  {side}: {text}" for side, text in zip(SIDES[what.partition(":")[0]], texts, strict=True))
            self.faults.append("\n".join([f"{what} differs{place and f' in {place}'}", *lines]))

    def report(self):
        title = f"seed {self.seed}: {self.shape.name} changes and learns nothing outside its names"
        if not self.faults:
            return f"ok    {title} ({self.taken} steps, {self.accepted} not refused)"
        command = f"run/tests/interference_test.sh --seeds {self.seed} --rounds {self.options.rounds}"
        trace = [
            "the latest steps that may have had an effect:",
            *(f"  {line[:400]}" for line in self.trace),
        ]
        lines = [*"\n".join(self.faults[:4]).splitlines(), *trace, f"repeat with: {command}"]
        return "\n      ".join([f"FAIL  {title}", *lines])


def run_without_actor(rounds):
    """Returns what the others see in each round."""
    others, looks = Others(UNDISTURBED, "anna", SECRETS[0]), []
    for number in range(rounds):
        others.work(number)
        looks.append(others.look())
        others.end_round(number)
    others.close()
    return looks


def withdraw_right(cases):
    """Each agent begins a batch. Then a rule denies its subject, and the agent commits the batch."""
    cases = [case for case in cases if not case.faults and not case.shape.is_guest and case.shape.may_write(WITHDRAWN)]
    if not cases:
        return
    sessions = [Nats(f"{case.others[0].tenant}/{world.ACTOR}@site", "home", "last") for case in cases]
    for session in sessions:
        session.request(Message(WITHDRAWN, "actor", {"Nats-Batch-Id": "last", "Nats-Batch-Sequence": "1"}))
    plan = DIRECTORY / "fabric.toml"
    rules = (world.rule(case.others[0].tenant, "deny", "write", WITHDRAWN) for case in cases)
    plan.write_text(plan.read_text() + "".join(rules))
    glocal("fabric", "apply", plan, "--out", DIRECTORY)
    for node in BROKERS.values():
        glocal("reload", "--state-dir", DIRECTORY / "nodes" / node / "state")
    for case, session in zip(cases, sessions, strict=True):

        def is_denied(session=session):
            session.start(Message(WITHDRAWN, headers={"Nats-Expected-Stream": "none"}))
            return session.flush()

        wait_for("the rule has its effect", is_denied)
        commit = {"Nats-Batch-Id": "last", "Nats-Batch-Sequence": "2", "Nats-Batch-Commit": "1"}
        (answer,) = session.request(Message("shared.open.a", "actor", commit))
        if "error" not in json_of(answer.payload):
            case.faults.append(
                f"integrity: a batch has stored a message on {WITHDRAWN} after a rule has denied it: {answer.payload}"
            )
            case.trace = ["a batch begins", "the rule takes effect", "the batch is committed"]


def glocal(*arguments):
    subprocess.run(
        [os.environ["MESH_BIN"], *map(str, arguments)], check=True, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT
    )


def main():
    parser = argparse.ArgumentParser(prog="run/tests/interference_test.sh")
    parser.add_argument("first", type=int)
    parser.add_argument("end", type=int)
    parser.add_argument("--plan", action="store_true")
    parser.add_argument("--rounds", type=int, default=8)
    parser.add_argument("--steps", type=lambda text: {int(number) for number in text.split(",")})
    parser.add_argument("--verbose", action="store_true")
    options = parser.parse_args()
    options.takes = lambda number: options.steps is None or number in options.steps
    seeds = range(options.first, options.end)
    if options.plan:
        print(world.plan(seeds))
        return True

    undisturbed = run_without_actor(options.rounds)
    with concurrent.futures.ThreadPoolExecutor(len(world.SHAPES)) as pool:
        cases = list(pool.map(Case.run, [Case(seed, options, undisturbed) for seed in seeds]))
    try:
        withdraw_right(cases)
    finally:
        print("\n".join(case.report() for case in cases))
    return not any(case.faults for case in cases)


sys.exit(0 if main() else 1)
