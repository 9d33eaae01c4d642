//! Samples the broker's counters for the rates and charts of the operators' web page. All browsers share the samples.

use std::sync::Arc;

use glocal_core::deny::Deny;
use glocal_core::limits::{PAGE_CLOSED_FACTOR, PAGE_SAMPLE_ITEMS, PAGE_SAMPLE_MS_MIN};
use glocal_core::tenant::Tenants;
use glocal_core::time::Time;
use glocal_stream::home::Survey;
use glocal_stream::keeper::Queue;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::chart::Chart;
use super::edges::{self, OwnEdges};
use super::incidents::{IncidentKind, Incidents};
use super::tenants::{self, Traffics, name};
use crate::context::Context;
use crate::control_queue::KnownEdge;
use crate::ops::outlook::outlook;
use crate::ops::protocol::status::Outlook;
use crate::streams::HomeRefusal;
use crate::streams::shortages::Shortage;

/// Holder of the samples. Its lock also lets only one answer be made at a time.
#[derive(Debug, Default)]
pub(super) struct Sampler(Arc<Mutex<Samples>>);

/// The last sample, and the history.
#[derive(Debug, Default)]
pub(super) struct Samples {
    /// Time of the last sample.
    at: Option<Time>,
    /// Time between samples while a page is open.
    pub(super) interval_ms: u64,
    pub(super) tenant_count: usize,
    pub(super) traffics: Traffics,
    pub(super) incidents: Incidents,
    pub(super) own_edges: OwnEdges,
    pub(super) edges: Vec<KnownEdge>,
    pub(super) survey: Survey,
    /// Problems of the stores of MQTT sessions in that survey.
    pub(super) shortages: Vec<Shortage>,
    /// True if the home has not answered, so that the survey is an older one.
    pub(super) is_home_silent: bool,
    /// A line for each tenant whose streams are not available.
    pub(super) refused_streams: Vec<HomeRefusal>,
    /// `None` unless this broker is a site.
    pub(super) outlook: Option<Outlook>,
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
    /// Published messages per second, by agent. It has samples only while a page shows sessions.
    pub(super) agents: Chart,
}

impl Sampler {
    /// Takes samples at long intervals, also while no page is open, until the node ends.
    pub(super) async fn run(self: Arc<Self>, context: Context) {
        let sampling = async {
            // The first sample is soon, so that the charts of a new broker have a line.
            let mut next = context.clock.now().plus_millis(PAGE_SAMPLE_MS_MIN);
            loop {
                tokio::time::sleep_until(context.clock.instant(next)).await;
                let Some(samples) = self.fresh(&context).await else { return };
                next = context.clock.now().plus_millis(samples.interval_ms * PAGE_CLOSED_FACTOR);
            }
        };
        context.stop.run_until_cancelled(sampling).await;
    }

    /// Returns the samples, after a new one if the last is older than the interval. Returns `None` if that has failed.
    pub(super) async fn fresh(&self, context: &Context) -> Option<OwnedMutexGuard<Samples>> {
        let mut samples = Arc::clone(&self.0).lock_owned().await;
        if samples.at.is_some_and(|at| context.clock.now() < at.plus_millis(samples.interval_ms)) {
            return Some(samples);
        }
        let (survey, refused_streams, edges, outlook) = tokio::join!(
            context.streams.survey(),
            context.streams.refusals(),
            context.control.edges(),
            outlook(context, None)
        );
        let context = context.clone();
        // The work grows with the number of tenants, so it stays outside the threads of sessions.
        let sampled = tokio::task::spawn_blocking(move || {
            samples.edges = edges;
            samples.outlook = outlook;
            samples.refused_streams = refused_streams;
            samples.is_home_silent = survey.is_none();
            if let Some(survey) = survey {
                samples.survey = survey;
            }
            samples.add(&context);
            samples
        });
        sampled.await.ok()
    }
}

impl Samples {
    fn add(&mut self, context: &Context) {
        let now = context.clock.now();
        // The clock and all counters start at zero.
        let seconds = now.micros_since(self.at.unwrap_or_default()).max(1) as f64 / 1e6;
        self.at = Some(now);

        let tenants = context.shared.tenants();
        self.tenant_count = 0;
        for tenant in tenants.iter() {
            tenants::sample(tenant, &mut self.traffics, &mut self.incidents, now, seconds);
            self.tenant_count += 1;
        }
        self.traffics.retain(|key, _| tenants.by_id(name(&tenants, *key)).is_some_and(|tenant| tenant.key() == *key));
        self.own_edges = edges::sample(context, &self.own_edges, &self.traffics, seconds);
        self.note_counters(context, now);
        self.shortages = context.streams.shortages.review(&self.survey.mqtt, now);
        self.draw(&tenants, context.counters.sessions.value(), now);

        let consumers = self.survey.tenants.iter().map(|(_, storage)| storage.consumers).sum::<u64>();
        let items = self.tenant_count + context.counters.sessions.value() + self.edges.len();
        self.interval_ms = interval_ms(items as u64 + consumers);
    }

    /// Notes the counters that belong to no tenant.
    fn note_counters(&mut self, context: &Context, now: Time) {
        let trust = context.trust();
        for reason in Deny::ALL {
            self.incidents.note(IncidentKind::Certificate(*reason), None, trust.refusals().count(*reason), now);
        }
        self.incidents.note(IncidentKind::Connections, None, context.counters.connections_refused.value(), now);
        self.incidents.note(IncidentKind::BridgeFaults, None, context.counters.bridge_faults.value(), now);
        self.incidents.note(IncidentKind::FailedCommits, None, context.streams.failed_commits.value(), now);
        self.incidents.note(IncidentKind::LostPublishes, None, self.survey.lost, now);
        self.incidents.note(IncidentKind::DamagedRows, None, self.survey.damaged, now);
    }

    fn draw(&mut self, tenants: &Tenants, sessions: usize, now: Time) {
        let tenant = |key| name(tenants, key).to_owned();
        let incoming = self.traffics.iter().map(|(key, traffic)| (*key, traffic.incoming_per_s()));
        self.charts.tenants.add(now, incoming.clone().map(|(_, rate)| rate).sum(), incoming, tenant);
        let dropped = self.traffics.iter().map(|(key, traffic)| (*key, traffic.dropped.per_s));
        self.charts.drops.add(now, dropped.clone().map(|(_, rate)| rate).sum(), dropped, tenant);
        let open = tenants.iter().map(|tenant| (tenant.key(), f64::from(tenant.session_count())));
        self.charts.sessions.add(now, sessions as f64, open, tenant);

        let backlog: u64 = self.survey.tenants.iter().map(|(_, storage)| storage.backlog).sum();
        let queues = self.survey.queues.iter().map(|(key, queue)| ((*key, queue), queue.backlog.messages() as f64));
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
