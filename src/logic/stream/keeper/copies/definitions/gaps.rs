//! Finds the streams about which the home and a site disagree, for `glocal status`.

use glocal_core::limits::{METERED_REFRESH_MS, METERED_REFUSAL_MS_MAX, REPLICATION_LEASE_MS};
use glocal_core::name::SiteName;
use glocal_core::time::Time;

use super::DefinitionState;
use crate::keeper::copies::host::{Copies, CopiesView};
use crate::keeper::{Operation, StreamId};
use crate::limits::EXPECTED_STREAMS_MAX;
use crate::protocol::Request;

/// Difference between the streams of the home and those of a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gap {
    /// At the home: a site has responded, but has not applied a definition.
    NotTaken {
        /// Name of the stream.
        stream: String,
        /// The site.
        site: SiteName,
        /// State of the definition at the site.
        state: DefinitionState,
        /// Reason that the site has given.
        cause: String,
    },
    /// At a site: the home has replicated this stream before and still requests it, but it does not exist.
    Expected(String),
    /// At a site: this stream has the mark, but the home's stream is deleted or has no mark.
    Orphaned(String),
}

impl Copies<'_> {
    /// Records a replication request for a stream that does not exist.
    pub(in crate::keeper::copies) fn note_missing_origin(
        &mut self,
        name: &str,
        request: &Request,
        operation: &Operation,
    ) {
        // The loss of a marked stream is not reported, because the home recreates it automatically.
        let was_replicated = request.position.is_some() && request.number & Request::OF_MARKED == 0;
        let is_from_home = request.store == SiteName::HOME && operation.permissions.is_home();
        if !was_replicated || self.site().is_none() || !is_from_home {
            return;
        }
        let now = self.now();
        let expected = &mut self.definitions_mut().expected;
        expected.retain(|_, asked_at| is_recent(*asked_at, now));
        if expected.len() < EXPECTED_STREAMS_MAX || expected.contains_key(name) {
            expected.insert(name.to_owned(), now);
        }
    }
}

impl CopiesView<'_> {
    /// Returns at most `max` gaps.
    pub(in crate::keeper::copies) fn survey_gaps(&self, max: usize, now: Time) -> Vec<Gap> {
        let name = |id: &StreamId| self.catalog.stream(*id).ok().map(|stream| stream.row.config.name.clone());
        let offers =
            self.definitions.offers.iter().flat_map(|(id, offers)| offers.iter().map(move |entry| (id, entry)));
        let not_taken = offers.filter_map(|(id, (site, offer))| {
            let (state, cause) = offer.fault.clone()?;
            Some(Gap::NotTaken { stream: name(id)?, site: site.clone(), state, cause })
        });
        let expected = self.definitions.expected.iter().filter(|(_, asked_at)| is_recent(**asked_at, now));
        let expected = expected.filter(|(name, _)| self.catalog.any_id(name).is_none());
        let orphaned = self.catalog.marked.iter().filter(|id| self.is_orphaned(**id, now)).filter_map(name);
        let at_site = expected.map(|(name, _)| Gap::Expected(name.clone())).chain(orphaned.map(Gap::Orphaned));
        not_taken.chain(at_site).take(max).collect()
    }

    /// Returns true if the home is reachable, but does not collect a site's marked stream as a marked one.
    fn is_orphaned(&self, id: StreamId, now: Time) -> bool {
        let is_in_contact = self.sites.own.is_some() && !self.sources.unreachable.contains(SiteName::HOME);
        if !is_in_contact {
            return false;
        }
        let Ok(stream) = self.catalog.stream(id) else { return false };
        // A mirror reports a missing origin in its own state.
        if stream.row.config.mirror.is_some() {
            return false;
        }
        let Some(collector) = self.catalog.collector_of(id) else {
            // A new stream has no collector until the home's first request arrives.
            let is_old = self.clock.ns_at(now) / 1_000_000 > stream.row.created_ns / 1_000_000 + REPLICATION_LEASE_MS;
            return stream.row.was_copied || is_old;
        };
        match &collector.run {
            Some(run) => !run.is_for_marked_stream(),
            // The home's requests pause on a metered edge, so it counts as gone only after two such pauses.
            None => now > collector.used_at.plus_millis(2 * METERED_REFRESH_MS),
        }
    }
}

/// Returns true if the sender of a replication request at `asked_at` may still exist. A refused sender retries within
/// [`METERED_REFUSAL_MS_MAX`], so one lost retry is tolerated.
fn is_recent(asked_at: Time, now: Time) -> bool {
    now < asked_at.plus_millis(2 * METERED_REFUSAL_MS_MAX)
}
