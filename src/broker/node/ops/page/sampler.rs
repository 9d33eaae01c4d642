//! Samples the broker's counters for the rates and charts of the dashboard. All browsers share the samples.

use std::sync::Arc;

use glocal_core::tenant::Tenants;
use glocal_core::time::Time;
use glocal_stream::home::Survey;
use glocal_stream::keeper::Queue;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::chart::Chart;
use super::edges::{self, OwnEdges};
use super::tenants::{self, Traffics, name};
use crate::context::Context;
use crate::limits::{PAGE_SAMPLE_ITEMS, PAGE_SAMPLE_MS_MIN};
use crate::ops::problems::look::{Inspection, StoreWait, look};

/// Factor by which the sampling interval grows while no dashboard is open. Sampling continues, so that a newly opened
/// dashboard can show the recent past.
const PAGE_CLOSED_FACTOR: u64 = 5;

/// Owner of the samples. Its lock also serialises the responses that are built from them.
#[derive(Debug, Default)]
pub(super) struct Sampler(Arc<Mutex<Samples>>);

/// The last sample, and the history.
#[derive(Debug, Default)]
pub(super) struct Samples {
    /// Time of the last sample.
    at: Option<Time>,
    /// Time between samples while a dashboard is open, in milliseconds.
    pub(super) interval_ms: u64,
    pub(super) tenant_count: usize,
    pub(super) traffics: Traffics,
    pub(super) own_edges: OwnEdges,
    /// State and problems of the broker at the last sample.
    pub(super) inspection: Inspection,
    pub(super) charts: Charts,
    pub(super) usage: super::usage::Usage,
}

#[derive(Debug, Default)]
pub(super) struct Charts {
    /// Incoming messages per second, by tenant.
    pub(super) tenants: Chart,
    /// Dropped messages per second, by tenant.
    pub(super) drops: Chart,
    /// Open sessions, by tenant.
    pub(super) sessions: Chart,
    /// Backlog, by consumer.
    pub(super) queues: Chart,
    /// Published messages per second, by agent. It has samples only while a dashboard shows sessions.
    pub(super) agents: Chart,
}

impl Sampler {
    /// Takes samples at long intervals, even while no dashboard is open, until the node stops.
    pub(super) async fn run(self: Arc<Self>, context: Context) {
        let sampling = async {
            // The first sample is taken early, so that the charts of a new broker are not empty.
            let mut next = context.clock.now().plus_millis(PAGE_SAMPLE_MS_MIN);
            loop {
                tokio::time::sleep_until(context.clock.instant(next)).await;
                let Some(samples) = self.fresh(&context).await else { return };
                next = context.clock.now().plus_millis(samples.interval_ms * PAGE_CLOSED_FACTOR);
            }
        };
        context.stop.run_until_cancelled(sampling).await;
    }

    /// Returns the samples. Takes a new sample first if the last one is older than the interval, and returns `None` if
    /// that fails.
    pub(super) async fn fresh(&self, context: &Context) -> Option<OwnedMutexGuard<Samples>> {
        let mut samples = Arc::clone(&self.0).lock_owned().await;
        if samples.at.is_some_and(|at| context.clock.now() < at.plus_millis(samples.interval_ms)) {
            return Some(samples);
        }
        samples.inspection = look(context, None, StoreWait::Long).await?;
        let context = context.clone();
        // The work grows with the number of tenants, so it stays outside the threads of sessions.
        let sampled = tokio::task::spawn_blocking(move || {
            samples.add(&context);
            samples
        });
        sampled.await.ok()
    }
}

impl Samples {
    pub(super) fn survey(&self) -> &Survey {
        &self.inspection.facts.store.survey
    }

    fn add(&mut self, context: &Context) {
        let now = context.clock.now();
        // The clock and all counters start at zero.
        let seconds = now.micros_since(self.at.unwrap_or_default()).max(1) as f64 / 1e6;
        self.at = Some(now);

        let tenants = context.shared.tenants();
        self.tenant_count = 0;
        for tenant in tenants.iter() {
            tenants::sample(tenant, &mut self.traffics, seconds);
            self.tenant_count += 1;
        }
        // Drop the traffic of tenants that have left the bundle: their ids no longer lead back to their keys.
        self.traffics.retain(|key, _| tenants.by_id(name(&tenants, *key)).is_some_and(|tenant| tenant.key() == *key));
        self.own_edges = edges::sample(context, &self.own_edges, &self.inspection.facts.mesh, seconds);
        self.add_to_charts(&tenants, context.counters.sessions.value(), now);

        let consumers = self.survey().tenants.iter().map(|(_, storage)| storage.consumers).sum::<u64>();
        let items = self.tenant_count + context.counters.sessions.value() + self.inspection.edges.len();
        self.interval_ms = interval_ms(items as u64 + consumers);
    }

    /// Adds the current sample to the charts.
    fn add_to_charts(&mut self, tenants: &Tenants, sessions: usize, now: Time) {
        let tenant = |key| name(tenants, key).to_owned();
        let incoming = self.traffics.iter().map(|(key, traffic)| (*key, traffic.incoming_per_s()));
        self.charts.tenants.add(now, incoming.clone().map(|(_, rate)| rate).sum(), incoming, tenant);
        let dropped = self.traffics.iter().map(|(key, traffic)| (*key, traffic.dropped.per_s));
        self.charts.drops.add(now, dropped.clone().map(|(_, rate)| rate).sum(), dropped, tenant);
        let open = tenants.iter().map(|tenant| (tenant.key(), f64::from(tenant.session_count())));
        self.charts.sessions.add(now, sessions as f64, open, tenant);

        let survey = &self.inspection.facts.store.survey;
        let backlog: u64 = survey.tenants.iter().map(|(_, storage)| storage.backlog).sum();
        let queues = survey.queues.iter().map(|(key, queue)| ((*key, queue), queue.backlog.messages() as f64));
        let queue = |(key, queue): (_, &Queue)| format!("{} {}/{}", name(tenants, key), queue.stream, queue.consumer);
        self.charts.queues.add(now, backlog as f64, queues, queue);
    }
}

/// Returns the time between samples that visit this many items.
fn interval_ms(items: u64) -> u64 {
    PAGE_SAMPLE_MS_MIN * items.div_ceil(PAGE_SAMPLE_ITEMS as u64).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_broker_takes_samples_less_often() {
        assert_eq!([0, 25_000, 25_001, 100_000].map(interval_ms), [2000, 2000, 4000, 8000]);
    }
}
