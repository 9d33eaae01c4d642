//! The lease in a world of values: brokers with drifting clocks, an owner row, and a network that delays and loses
//! statements.

use glocal_core::time::Time;

use super::Random;
use crate::limits::{POLL_INTERVAL_MS, TAKEOVER_MS};
use crate::postgres::lease::{FencingToken, Lease, Owner, Step};

const TICK_MS: u64 = 10;

#[derive(Clone, Copy, Debug)]
enum Request {
    Step(Step),
    Commit(FencingToken),
}

#[derive(Clone, Copy, Debug)]
enum Answer {
    Seen(Owner),
    Taken(Option<FencingToken>),
    Written(FencingToken),
    Deposed(u64),
    Released,
}

/// Statement whose broker waits for it.
#[derive(Clone, Copy, Debug)]
struct Call {
    id: u64,
    request: Request,
    sent: Time,
    gives_up_at: u64,
    answer: Option<(u64, Answer)>,
}

struct Broker {
    lease: Lease,
    /// Speed of its clock, in thousandths.
    speed: u64,
    /// Call of the lease's thread, and call of the writer.
    calls: [Option<Call>; 2],
    frozen_until: u64,
    cut_until: u64,
}

impl Broker {
    fn new(speed: u64) -> Self {
        Self { lease: Lease::new(), speed, calls: [None; 2], frozen_until: 0, cut_until: 0 }
    }

    fn now(&self, ms: u64) -> Time {
        Time(ms * self.speed)
    }

    /// A frozen broker counts, too: it could wake at any moment.
    fn answering_term(&self, ms: u64) -> Option<u64> {
        self.lease.answering_term().filter(|_| self.now(ms) < self.lease.ends_at())
    }

    fn finish(&mut self, call: Call, answer: Option<Answer>, ms: u64) {
        let now = self.now(ms);
        match (call.request, answer) {
            (Request::Step(Step::Release(_)), _) => self.lease.on_released(),
            (Request::Step(Step::Take(claim)), Some(Answer::Taken(taken))) => {
                self.lease.on_taken(claim, taken, call.sent);
            }
            (_, Some(Answer::Seen(owner))) => self.lease.on_seen(owner, true, now),
            (_, Some(Answer::Written(token))) => self.lease.on_written(token, call.sent),
            (_, Some(Answer::Deposed(term))) => self.lease.on_deposed(term),
            (Request::Step(_), _) => self.lease.on_failure(now),
            (Request::Commit(_), _) => {}
        }
    }
}

struct World {
    random: Random,
    ms: u64,
    owner: Owner,
    number: u64,
    brokers: Vec<Broker>,
    /// Statements on their way, each with its time of arrival and its id.
    travelling: Vec<(u64, u64, Request)>,
    has_faults: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let brokers = (0..3).map(|_| Broker::new(random.pick(&[920, 1000, 1080]))).collect();
        let owner = Owner { term: 0, beat: 0, is_free: true, is_spare: false };
        Self { random, ms: 0, owner, number: 0, brokers, travelling: Vec::new(), has_faults: false }
    }

    /// Does what `schema.sql` does.
    fn execute(&mut self, request: Request) -> Answer {
        let Owner { term, beat, .. } = self.owner;
        let is_held = |token: FencingToken| token.term == term && token.number <= self.number;
        let (owner, answer) = match request {
            Request::Step(Step::Look | Step::Wait(_)) => return Answer::Seen(self.owner),
            Request::Step(Step::Take(claim)) if (claim.seen.term, claim.seen.beat) == (term, beat) => {
                let owner = Owner { term: claim.term_min, beat, is_free: false, is_spare: claim.is_spare };
                (owner, Answer::Taken(Some(FencingToken { term: owner.term, number: self.number })))
            }
            Request::Step(Step::Take(_)) => return Answer::Taken(None),
            Request::Step(Step::Release(ended)) if ended == term => {
                (Owner { term: term + 1, is_free: true, ..self.owner }, Answer::Released)
            }
            Request::Step(Step::Release(_)) => return Answer::Released,
            Request::Step(Step::Renew(token)) if is_held(token) => (self.owner, Answer::Written(token)),
            Request::Commit(token) if is_held(token) => {
                self.number = self.number.max(token.number + 1);
                (self.owner, Answer::Written(FencingToken { number: token.number + 1, ..token }))
            }
            Request::Step(Step::Renew(token)) | Request::Commit(token) => return Answer::Deposed(token.term),
        };
        assert!(owner.term >= term);
        self.owner = Owner { beat: beat + 1, ..owner };
        answer
    }

    fn delay(&mut self) -> u64 {
        if self.has_faults && self.random.below(8) == 0 {
            self.random.pick(&[300, 1000, 2400, 2900, 8000])
        } else {
            TICK_MS
        }
    }

    fn inject(&mut self) {
        let until = self.ms + self.random.pick(&[500, 2400, 2600, 3100, 20_000]);
        let broker = &mut self.brokers[self.random.pick(&[0, 1, 2])];
        match self.random.below(6) {
            0 => *broker = Broker { frozen_until: until, ..Broker::new(broker.speed) },
            1 => broker.frozen_until = until,
            2 => broker.cut_until = until,
            3 => broker.lease.leave(),
            _ => broker.lease.set_spare(self.random.below(3) == 0),
        }
    }

    fn tick(&mut self) {
        self.ms += TICK_MS;
        let ms = self.ms;
        if self.has_faults && self.random.below(200) == 0 {
            self.inject();
        }
        let arrived: Vec<_> = self.travelling.extract_if(.., |(at, ..)| *at <= ms).collect();
        for (_, id, request) in arrived {
            let answer = (ms + self.delay(), self.execute(request));
            for broker in self.brokers.iter_mut().filter(|broker| broker.cut_until <= ms) {
                if let Some(call) = broker.calls.iter_mut().flatten().find(|call| call.id == id) {
                    call.answer = Some(answer);
                }
            }
        }
        for position in 0..self.brokers.len() {
            if self.brokers[position].frozen_until <= ms {
                self.run(position, 0);
                self.run(position, 1);
            }
        }
        // This also shows that no two brokers answer at once: two never have the same term.
        let terms: Vec<_> = self.brokers.iter().filter_map(|broker| broker.answering_term(ms)).collect();
        assert!(terms.is_empty() || terms == [self.owner.term], "at {ms} ms: {terms:?} beside {:?}", self.owner);
    }

    fn run(&mut self, position: usize, thread: usize) {
        let (ms, id, delay) = (self.ms, self.random.next(), self.delay());
        let broker = &mut self.brokers[position];
        if let Some(call) = broker.calls[thread] {
            let answer = call.answer.filter(|(at, _)| *at <= ms).map(|(_, answer)| answer);
            if answer.is_none() && ms < call.gives_up_at {
                return;
            }
            broker.calls[thread] = None;
            broker.finish(call, answer, ms);
        }
        let sent = broker.now(ms);
        let request = match (thread, broker.lease.step(sent), broker.lease.fencing_token()) {
            (0, Step::Wait(_), _) => return,
            (0, step, _) => Request::Step(step),
            (_, _, Some(token)) if id.is_multiple_of(60) => Request::Commit(token),
            _ => return,
        };
        broker.calls[thread] = Some(Call { id, request, sent, gives_up_at: ms + 3000, answer: None });
        if broker.cut_until <= ms {
            self.travelling.push((ms + delay, id, request));
        }
    }

    fn active(&self) -> Option<usize> {
        self.brokers.iter().position(|broker| broker.answering_term(self.ms).is_some())
    }

    fn pass(&mut self, ms: u64) {
        (0..ms / TICK_MS).for_each(|_| self.tick());
    }

    /// Returns the time until another broker answers, in milliseconds.
    fn succession(&mut self, former: usize) -> u64 {
        let began = self.ms;
        while self.active().is_none_or(|active| active == former) {
            assert!(self.ms < began + 60_000, "no broker takes over");
            self.tick();
        }
        self.ms - began
    }
}

#[test]
fn never_may_two_brokers_answer_and_one_does_soon_after_each_fault() {
    let seeds = std::env::var("GLOCAL_LEASE_SEEDS").map_or(40, |count| count.parse().unwrap());
    for seed in super::seeds_from_first(seeds) {
        let outcome = std::panic::catch_unwind(|| {
            let mut world = World::new(seed);
            world.has_faults = true;
            world.pass(300_000);
            assert!(world.owner.term > 10, "the faults cause takeovers");
            world.has_faults = false;
            world.brokers.iter_mut().for_each(|broker| broker.lease.set_spare(false));
            world.pass(40_000);

            let (active, term) = (world.active().unwrap(), world.owner.term);
            world.pass(20_000);
            assert_eq!(world.owner.term, term, "nobody takes over from a sound broker");
            world.brokers[active].lease.leave();
            assert!(world.succession(active) < 2 * POLL_INTERVAL_MS);
            let active = world.active().unwrap();
            world.brokers[active].frozen_until = u64::MAX;
            assert!(world.succession(active) < TAKEOVER_MS + 1000);
        });
        assert!(outcome.is_ok(), "repeat with: TEST_SEED={seed} cargo test -p glocal-store lease");
    }
}

#[test]
fn a_broker_that_is_retired_or_lacks_the_key_never_takes_over() {
    let free = Owner { term: 7, beat: 1, is_free: true, is_spare: false };
    let later = Time::from_millis(10 * TAKEOVER_MS);
    for (is_retired, is_able) in [(true, true), (false, false), (false, true)] {
        let mut lease = Lease::new();
        if is_retired {
            lease.retire();
        }
        lease.on_seen(free, is_able, Time(0));
        lease.on_seen(free, is_able, later);
        assert_eq!(matches!(lease.step(later), Step::Take(_)), is_able && !is_retired);
    }
}

#[test]
fn terms_grow_when_the_database_is_restored() {
    let mut lease = Lease::new();
    lease.on_seen(Owner { term: 9, beat: 5, is_free: false, is_spare: false }, true, Time(0));
    lease.on_seen(Owner { term: 3, beat: 1, is_free: true, is_spare: false }, true, Time(1));
    assert!(matches!(lease.step(Time::from_millis(POLL_INTERVAL_MS)), Step::Take(claim) if claim.term_min == 10));
}
