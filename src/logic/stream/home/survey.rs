//! Collects the storage and backlog figures of all open tenants, in short steps.

use std::cmp::Reverse;

use glocal_core::keys::TenantKey;
use glocal_core::name::SiteName;

use super::Home;
use crate::Now;
use crate::keeper::{
    CopyReport, CopySums, Gap, QuarantineReport, Queue, RefusalReport, SessionsReport, Storage, StreamReport,
};
use crate::limits::{
    SURVEY_COPIES_MAX, SURVEY_GAPS_MAX, SURVEY_QUEUES_MAX, SURVEY_STEP_ITEMS, SURVEY_STREAMS_MAX,
    SURVEY_TENANT_QUEUES_MAX,
};

/// Storage and backlog of a home's tenants.
#[derive(Debug, Default)]
pub struct Survey {
    /// Tenants with streams, sorted by key.
    pub tenants: Vec<(TenantKey, Storage)>,
    /// The [`SURVEY_QUEUES_MAX`] most urgent consumers. They are sorted when the survey is complete.
    pub queues: Vec<(TenantKey, Queue)>,
    /// The [`SURVEY_COPIES_MAX`] most urgent sources and mirrors, sorted by urgency.
    pub copies: Vec<(TenantKey, CopyReport)>,
    /// Figures of all sources and mirrors, by tenant and by the store of their origins.
    pub copy_sums: Vec<(TenantKey, Option<SiteName>, CopySums)>,
    /// Streams with quarantined messages: at most [`SURVEY_GAPS_MAX`] of each tenant.
    pub quarantines: Vec<(TenantKey, QuarantineReport)>,
    /// Differences between homes and sites: at most [`SURVEY_GAPS_MAX`] of each tenant.
    pub gaps: Vec<(TenantKey, Gap)>,
    /// The [`SURVEY_STREAMS_MAX`] largest streams, sorted by size.
    pub streams: Vec<(TenantKey, StreamReport)>,
    /// Tenants whose store keeps MQTT sessions. Each lists at most [`SURVEY_TENANT_QUEUES_MAX`] clients.
    pub mqtt: Vec<(TenantKey, SessionsReport)>,
    /// Work that was recently refused for lack of capacity, sorted by tenant.
    pub refusals: Vec<(TenantKey, RefusalReport)>,
    /// Number of damaged rows that the home has found since it started.
    pub damaged: u64,
    /// Number of publishes and acknowledgements that the home has dropped without a response since it started.
    pub lost: u64,
    /// Number of the first tenant that was not visited.
    next: u32,
    is_complete: bool,
}

impl Survey {
    /// Returns true if all tenants were visited.
    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns the figures of a tenant, if it has streams.
    pub fn storage(&self, tenant: TenantKey) -> Option<&Storage> {
        let index = self.tenants.binary_search_by_key(&tenant, |(key, _)| *key).ok()?;
        self.tenants.get(index).map(|(_, storage)| storage)
    }

    /// Sorts the ranked lists, and truncates each to its limit.
    fn sort_and_truncate(&mut self) {
        self.queues.sort_by_key(|(_, queue)| queue.backlog.urgency());
        self.queues.truncate(SURVEY_QUEUES_MAX);
        self.copies.sort_by_key(|(_, copy)| copy.urgency());
        self.copies.truncate(SURVEY_COPIES_MAX);
        self.streams.sort_by_key(|(_, stream)| Reverse(stream.bytes));
        self.streams.truncate(SURVEY_STREAMS_MAX);
    }
}

impl Home {
    /// Returns the figures of a tenant's MQTT sessions, with the `limit` clients that have the largest backlogs or the
    /// most drops.
    #[must_use]
    pub fn survey_sessions(
        &self,
        tenant: TenantKey,
        limit: usize,
        is_by_drops: bool,
        now: Now,
    ) -> Option<SessionsReport> {
        self.members.get(&tenant)?.keeper.survey_sessions(limit, is_by_drops, now)
    }

    /// Adds the next tenants to a survey, until it has visited [`SURVEY_STEP_ITEMS`] tenants, streams, consumers,
    /// sources and mirrors.
    pub fn survey(&mut self, survey: &mut Survey, now: Now) {
        let mut items = 0;
        for (tenant, member) in self.members.range_mut(TenantKey(survey.next)..) {
            if items >= SURVEY_STEP_ITEMS as u64 {
                survey.next = tenant.0;
                survey.sort_and_truncate();
                return;
            }
            items += 1;
            if !member.keeper.is_open() {
                continue;
            }
            let (storage, queues) = member.keeper.survey(now);
            items += storage.consumers + storage.streams + member.keeper.copy_count() as u64;
            let is_by_drops = false;
            if let Some(report) = member.keeper.survey_sessions(SURVEY_TENANT_QUEUES_MAX, is_by_drops, now) {
                items += report.persistent;
                survey.mqtt.push((*tenant, report));
            }
            // A session store leaves the streams of a removed site unchanged, so their state is no problem.
            let serves_streams = !member.keeper.is_session_store();
            if serves_streams {
                let gaps = member.keeper.survey_gaps(SURVEY_GAPS_MAX, now.time);
                survey.gaps.extend(gaps.into_iter().map(|gap| (*tenant, gap)));
            }
            let refusals = member.keeper.survey_refusals(now.time);
            survey.refusals.extend(refusals.into_iter().map(|refusal| (*tenant, refusal)));
            let has_streams = storage.streams > 0;
            if has_streams {
                survey.tenants.push((*tenant, storage));
                let streams = member.keeper.survey_streams(SURVEY_STREAMS_MAX);
                survey.streams.extend(streams.into_iter().map(|stream| (*tenant, stream)));
            }
            if has_streams && serves_streams {
                survey.queues.extend(queues.into_iter().map(|queue| (*tenant, queue)));
                let found = member.keeper.survey_copies(SURVEY_COPIES_MAX, now.time);
                survey.copies.extend(found.copies.into_iter().map(|copy| (*tenant, copy)));
                survey.copy_sums.extend(found.sums.into_iter().map(|(site, sums)| (*tenant, site, sums)));
                let quarantines = member.keeper.survey_quarantines(SURVEY_GAPS_MAX);
                survey.quarantines.extend(quarantines.into_iter().map(|report| (*tenant, report)));
            }
        }
        survey.sort_and_truncate();
        survey.damaged = self.faults.damaged;
        survey.lost = self.faults().lost.total();
        survey.is_complete = true;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use glocal_core::quota::memory::{Account, MemoryLimits, Pool};
    use glocal_core::time::Time;

    use super::*;
    use crate::keeper::Quota;

    #[test]
    fn many_tenants_take_several_steps_and_their_losses_count() {
        let memory = Arc::new(Account::new(Arc::new(Pool::new(MemoryLimits::of_node(1 << 30)))));
        let quota = Quota {
            bytes: 1,
            streams: 1,
            consumers: 1,
            payload_bytes: 1,
            is_replicated: false,
            ignores_replicas: false,
            compresses: true,
        };
        let mut home = Home::default();
        for number in 0..=u32::try_from(2 * SURVEY_STEP_ITEMS).unwrap() {
            home.set(TenantKey(number), crate::home::Terms::new(quota), &memory, 7);
        }
        home.members.get_mut(&TenantKey(0)).unwrap().keeper.lost.refused = 3;
        let mut survey = Survey::default();
        let completed = [(); 3].map(|()| {
            home.survey(&mut survey, Now { time: Time(0), unix_ns: 0 });
            survey.is_complete()
        });
        assert_eq!(completed, [false, false, true]);
        assert_eq!(survey.lost, 3);
    }
}
