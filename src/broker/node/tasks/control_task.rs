//! The *control task*: the one task that owns the broker's control plane. It applies changes of subscriptions and
//! topology, and publishes the routing tables.
//!
//! It works in short rounds. A round first serves the requests that are not from sessions. Then the tenants take turns
//! with the requests of their sessions. At the end of a round, the task publishes the tables, sends the responses, and
//! yields to other tasks.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::keys::TenantKey;
use glocal_core::name::NodeId;
use glocal_core::time::Time;
use glocal_engine::driver::{Command, Driver, FAST_TICK_MS, Outcome};
use glocal_os::clock::Clock;
use glocal_protocol::routes::KnownEdge;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::stream_subjects::UnwrittenChanges;
use crate::control_queue::{ControlQueue, Inspection, Job, Request};
use crate::limits::CONTROL_ROUND_MICROS;

/// Time that the control task works for one tenant before it goes on to the next one, in microseconds.
const CONTROL_TURN_MICROS: u64 = 200;
/// Maximum number of filters that a report shows for each session.
const USAGE_FILTERS_MAX: usize = 5;

/// Interval at which routing records that did not fit into their queues are retried, in milliseconds.
const RECORD_RETRY_MS: u64 = 20;
/// Time that edges have to come up after the start, in milliseconds. Until then, the list of subscribers counts as
/// incomplete.
const SETTLE_MS: u64 = 1_500;
/// Interval of [`Driver::tick`], in milliseconds.
const TICK_MS: u64 = 1_000;

/// Runs the control task until `stop` is cancelled.
pub(crate) async fn run(
    driver: Driver,
    mut queue: ControlQueue,
    clock: Clock,
    unwritten: Arc<UnwrittenChanges>,
    stop: CancellationToken,
) {
    let mut control = ControlTask { driver, clock, unwritten, served_tenants: Vec::new(), completed_jobs: Vec::new() };
    let mut follow = tokio::time::interval(Duration::from_millis(FAST_TICK_MS));
    follow.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let settle = tokio::time::sleep(Duration::from_millis(SETTLE_MS));
    tokio::pin!(settle);
    // A node without edges does not have to wait.
    let mut settled = control.driver.is_alone();
    if settled {
        control.driver.apply(Command::EndStartup);
        control.driver.commit(clock.now());
    }
    let mut next_request = None;
    let mut is_sweeping = false;
    loop {
        let has_records_to_retry = control.driver.is_waiting();
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = &mut settle, if !settled => {
                settled = true;
                control.driver.apply(Command::EndStartup);
            }
            _ = ticks.tick() => control.driver.tick(clock.now(), glocal_os::clock::unix_ms()),
            _ = follow.tick() => control.driver.fast_tick(clock.now()),
            is_open = queue.wait(&mut next_request) => if !is_open {
                return;
            },
        // Unfinished cleanup continues in the next round, without waiting for an event.
            () = std::future::ready(()), if is_sweeping || control.driver.control().has_void() => {}
            () = tokio::time::sleep(Duration::from_millis(RECORD_RETRY_MS)), if has_records_to_retry => {}
        }

        control.round(&mut queue, next_request.take());
        is_sweeping = control.driver.sweep(clock.now());
        // A flood of requests must not delay other tasks.
        tokio::task::yield_now().await;
    }
}

struct ControlTask {
    driver: Driver,
    clock: Clock,
    unwritten: Arc<UnwrittenChanges>,
    /// Tenants that had a turn in this round.
    served_tenants: Vec<TenantKey>,
    /// Completed jobs whose outcomes are not sent yet.
    completed_jobs: Vec<Job>,
}

impl ControlTask {
    /// Works for about [`CONTROL_ROUND_MICROS`]. Sessions always get at least one turn.
    fn round(&mut self, queue: &mut ControlQueue, next: Option<Request>) {
        let until = self.clock.now().plus_micros(CONTROL_ROUND_MICROS);
        let mut request = next.or_else(|| queue.next_request());
        while let Some(current) = request {
            self.serve(queue, current);
            request = if self.clock.now() < until { queue.next_request() } else { None };
        }
        while let Some((tenant, job)) = queue.next_job() {
            self.take_turn(queue, tenant, job);
            if self.clock.now() >= until {
                break;
            }
        }
        self.finish_round(queue);
    }

    /// Serves a request that is not from a session.
    fn serve(&mut self, queue: &ControlQueue, request: Request) {
        match request {
            Request::Apply(mut job) => {
                // These jobs have no time limit.
                self.work(queue, &mut job, Time(u64::MAX));
                self.completed_jobs.push(job);
            }
            // A failed send only means that the caller no longer waits.
            Request::Inspect(done) => drop(done.send(inspect(&self.driver))),
            Request::Edges(done) => drop(done.send(known_edges(&self.driver))),
            Request::Reached(done) => drop(done.send(reachable_brokers(&self.driver).collect())),
            Request::Subscriptions(sessions, done) => {
                let first = |id| self.driver.control().subscriptions_of(id).take(USAGE_FILTERS_MAX).cloned().collect();
                drop(done.send(sessions.into_iter().map(first).collect()));
            }
        }
    }

    /// Works on a job of a session for one turn. The rest of the job waits behind the other jobs of its tenant.
    fn take_turn(&mut self, queue: &ControlQueue, tenant: TenantKey, mut job: Job) {
        let began = self.clock.now();
        self.work(queue, &mut job, began.plus_micros(CONTROL_TURN_MICROS));
        self.served_tenants.push(tenant);
        let nanos = self.clock.now().micros_since(began) * 1_000;
        if job.commands.is_empty() {
            queue.finish(tenant, self.weight(tenant), nanos, None);
            self.completed_jobs.push(job);
        } else {
            queue.finish(tenant, self.weight(tenant), nanos, Some(job));
        }
    }

    /// Applies commands of a job until it is complete or `until` is reached. Charges the tenants that have caused the
    /// commands of other brokers.
    fn work(&mut self, queue: &ControlQueue, job: &mut Job, until: Time) {
        while let Some(command) = job.commands.pop_front() {
            let cause = command.sending_tenant();
            let began = self.clock.now();
            match self.driver.apply(command) {
                // A large session is closed in steps, so that a turn can end between them.
                Outcome::Closing(session) => job.commands.push_front(Command::CloseSession { session }),
                outcome => job.outcomes.push(outcome),
            }
            if let Some(tenant) = cause {
                queue.charge(tenant, self.weight(tenant), self.clock.now().micros_since(began) * 1_000);
            }
            if self.clock.now() >= until {
                return;
            }
        }
    }

    /// Publishes the tables and sends the outcomes. Charges the time for this to the tenants that had a turn.
    fn finish_round(&mut self, queue: &ControlQueue) {
        let began = self.clock.now();
        self.driver.commit(began);
        self.unwritten.collect(self.driver.control_mut());
        for (session, line) in self.driver.take_denials() {
            tracing::warn!(session = session.id(), remote = session.remote().map(tracing::field::display), "{line}");
        }
        // The outcomes are sent after the commit, so that a caller finds its change in the tables.
        for job in
            self.completed_jobs.extract_if(.., |job| job.outcomes.iter().all(|outcome| self.driver.is_ready(*outcome)))
        {
            // A failed send only means that the caller no longer waits.
            let _ = job.done.send(job.outcomes);
        }
        let nanos = self.clock.now().micros_since(began) * 1_000;
        let turns = self.served_tenants.len().max(1) as u64;
        for tenant in std::mem::take(&mut self.served_tenants) {
            queue.charge(tenant, self.weight(tenant), nanos / turns);
        }
    }

    fn weight(&self, tenant: TenantKey) -> u32 {
        self.driver.tenants().by_key(tenant).map_or(1, |tenant| tenant.section().weight)
    }
}

fn inspect(driver: &Driver) -> Inspection {
    let control = driver.control();
    let tenants = driver.tenants();
    let filters =
        tenants.iter().map(|tenant| (tenant.id().to_string(), control.interest().remote_filter_count(tenant.key())));
    let remote_filters = filters.filter(|(_, count)| *count > 0).collect();
    let present = tenants.iter().map(|tenant| (tenant.id().to_string(), control.present(tenant.key()).len()));
    let present = present.filter(|(_, count)| *count > 0).collect();
    Inspection { subscriptions: control.subscription_count(), remote_filters, present, edges: known_edges(driver) }
}

fn known_edges(driver: &Driver) -> Vec<KnownEdge> {
    let control = driver.control();
    let name = |broker| control.brokers().name(broker).map(ToString::to_string).unwrap_or_default();
    let parts = control.topology().cost_parts();
    let edges = control.topology().edges().map(|(edge, ends, cost)| KnownEdge {
        name: edge.to_string(),
        ends: ends.map(name),
        cost,
        cost_parts: parts.get(edge).copied().map(Into::into),
    });
    edges.collect()
}

/// Returns each reachable broker with its incarnation.
fn reachable_brokers(driver: &Driver) -> impl Iterator<Item = (NodeId, u64)> {
    let topology = driver.control().topology();
    let describe = |broker| Some((topology.brokers().name(broker)?.clone(), topology.incarnation_of(broker)));
    topology.reached().into_iter().filter_map(describe)
}
