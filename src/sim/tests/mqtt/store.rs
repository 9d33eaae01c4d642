//! Runs the real [`Host`] of one broker on a map of rows, whose jobs are delayed and whose commits can fail.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use glocal_core::limits::STREAM_READ_BYTES;
use glocal_core::name::TenantId;
use glocal_core::time::Time;
use glocal_engine::driver::Command;
use glocal_engine::session::advisory::Advisor;
use glocal_host::{Host, Job, JobResult};
use glocal_stream::store::{CommitError, TenantChanges, Term};

use crate::broker::Broker;
use crate::hosting::{self, Jobs};
use crate::random::Random;
use crate::rows::RowMap;
use crate::world::World;

/// Longest time for a job of the database, in microseconds.
const JOB_MICROS_MAX: usize = 20_000;

/// The part of a store that outlasts a crash. It has the rows of one tenant.
#[derive(Default)]
pub(super) struct Disk {
    rows: RowMap,
    term: Term,
    /// Percentage of the commits that fail.
    pub(super) failure_percent: usize,
    /// Further turns that a busy host gets in one step. Each step of a large mesh is expensive.
    pub(super) extra_turns: usize,
}

/// The stores of one incarnation of a broker.
pub(super) struct Store {
    host: Host<Jobs>,
    wakes_at: Option<Time>,
    /// Jobs of the database, each with the time at which it completes.
    running: VecDeque<(Time, Job)>,
    /// Results that wait for the commands of this sender.
    applying: Vec<(u32, JobResult)>,
}

impl Disk {
    pub(super) fn row_count(&self) -> usize {
        self.rows.all().len()
    }

    fn commit(&mut self, changes: Vec<TenantChanges>) -> Result<(), CommitError> {
        for TenantChanges { tenant, term, deleted, written } in changes {
            if term != self.term {
                return Err(CommitError::Deposed(vec![tenant]));
            }
            self.rows.change(&deleted, written);
        }
        Ok(())
    }

    fn try_commit(&mut self, changes: Vec<TenantChanges>, random: &mut Random) -> Result<(), CommitError> {
        if !random.chance(self.failure_percent) {
            return self.commit(changes);
        }
        let cause = Arc::new(std::fmt::Error);
        match random.below(4) {
            0 => Err(CommitError::Full),
            1 => Err(CommitError::Refused(cause)),
            2 => Err(CommitError::Unknown(cause)),
            _ => self.commit(changes).and(Err(CommitError::Unknown(cause))),
        }
    }

    fn run(&mut self, job: Job, tenant: &TenantId, random: &mut Random) -> JobResult {
        match job {
            Job::List => JobResult::Listed(Ok(Vec::from_iter((!self.rows.all().is_empty()).then(|| tenant.clone())))),
            Job::Own(tenant, _) => {
                self.term.0 += 1;
                JobResult::Owned(tenant, Ok(self.term), None)
            }
            Job::Read(tenant, _, ranges) => {
                let bytes_max = if random.chance(10) { 1 } else { STREAM_READ_BYTES };
                JobResult::Read(tenant, Ok(self.rows.read(&ranges, bytes_max)))
            }
            Job::Commit(track, changes) => JobResult::Stored(track, self.try_commit(changes, random)),
            Job::CatchUp => JobResult::CaughtUp,
            Job::Apply { .. } | Job::ClosePorts { .. } => unreachable!("the control plane runs this job"),
        }
    }
}

impl Store {
    pub(super) fn start(broker: &Broker, now: Time, seed: u64) -> Self {
        let host = hosting::start(&broker.shared, Arc::new(Advisor::new(Arc::clone(&broker.shared))), now, seed);
        Self { host, wakes_at: Some(Time::IMMEDIATELY), running: VecDeque::new(), applying: Vec::new() }
    }

    pub(super) fn follow_bundle(&mut self) {
        self.host.follow_bundle();
        self.wakes_at = Some(Time::IMMEDIATELY);
    }

    /// Ends the store at once. Its running commits may have reached the disk.
    pub(super) fn crash(self, disk: &mut Disk, random: &mut Random) {
        for (_, job) in self.running.into_iter().take_while(|_| random.chance(50)) {
            if let Job::Commit(_, changes) = job {
                let _ = disk.commit(changes);
            }
        }
    }

    /// Gives the host its input. As in a broker, it gets a turn only after input, or at the time that it has named.
    pub(super) fn step(&mut self, world: &mut World, node: usize, disk: &mut Disk) {
        let now = world.now;
        self.host.environment().set_time(now);
        let broker = world.brokers[node].as_ref().unwrap();
        let applied = self.applying.extract_if(.., |(sender, _)| !broker.has_commands_of(*sender));
        let mut results: Vec<_> = applied.map(|(_, done)| done).collect();
        let completed = self.running.iter().take_while(|(at, _)| *at <= now).count();
        for (_, job) in self.running.drain(..completed) {
            results.push(disk.run(job, &world.plan.tenants[0], &mut world.random));
        }
        let mut is_due = !results.is_empty() || self.wakes_at.is_some_and(|at| at <= now);
        results.into_iter().for_each(|done| self.host.on_done(done));
        if let Poll::Ready(news) = broker.shared.reliable.home.poll_events(&Context::from_waker(Waker::noop())) {
            self.host.on_news(news);
            is_due = true;
        }
        if is_due {
            self.wakes_at = self.host.turn();
        }
        for _ in 0..disk.extra_turns {
            if self.wakes_at.is_some_and(|at| at <= now) {
                self.wakes_at = self.host.turn();
            }
        }

        for job in self.host.environment().take_started() {
            match job {
                Job::Apply { commands, done, .. } => self.apply(world, node, commands, done),
                Job::ClosePorts { closings, .. } => {
                    let commands = closings.into_iter().map(|(_, close)| close).collect();
                    self.apply(world, node, commands, JobResult::Nothing);
                }
                job => self.running.push_back((now.plus_micros(world.random.below(JOB_MICROS_MAX) as u64), job)),
            }
        }
    }

    fn apply(&mut self, world: &mut World, node: usize, commands: Vec<Command>, done: JobResult) {
        let sender = world.next_sender();
        world.brokers[node].as_mut().unwrap().queue_commands(sender, commands);
        self.applying.push((sender, done));
    }
}
