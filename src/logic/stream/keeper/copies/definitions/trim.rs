//! Keeps a site from filling up. When the site is half full, it deletes the oldest messages of its marked logs that the
//! home has confirmed. The other half is kept free for an outage. The rule applies to the site's quota, to its disk,
//! and to each log that has its own limit.

use glocal_core::name::SiteName;
use glocal_core::time::Time;

use crate::config::{Discard, limit};
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::copies::host::Copies;
use crate::keeper::state::catalog::Catalog;
use crate::keeper::{Owner, Progress, StepError, StreamId};
use crate::protocol::Mode;

impl Copies<'_> {
    /// Records that the home may have confirmed further messages of a stream, or that its limits may have changed.
    pub(in crate::keeper::copies) fn note_confirmed(&mut self, id: StreamId) {
        self.definitions_mut().may_trim = self.site().is_some() && !self.catalog().marked.is_empty();
        if self.site().is_some() && self.is_half_full(id) {
            self.wake(Owner::Definitions, self.now());
        }
    }

    /// Starts deleting if a step has left the site short of capacity.
    pub(in crate::keeper) fn watch_capacity(&mut self) {
        if self.definitions().may_trim && self.is_short_of_capacity() {
            self.wake(Owner::Definitions, self.now());
        }
    }

    fn is_short_of_capacity(&self) -> bool {
        self.is_full() || self.used_bytes() > self.capacity_bytes() / 2
    }

    /// Returns true if a marked log refuses messages at its own limit, and has used more than half of that limit.
    fn is_half_full(&self, id: StreamId) -> bool {
        let Ok(stream) = self.catalog().stream(id) else { return false };
        let config = &stream.row.config;
        let exceeds_half = |used: u64, max: i64| limit(max).is_some_and(|max| used > max / 2);
        let is_half_full = exceeds_half(stream.limited_bytes(), config.max_bytes)
            || exceeds_half(stream.limited_messages(), config.max_msgs);
        is_half_full && config.discard == Discard::New && self.catalog().marked.contains(&id)
    }

    /// Deletes the oldest message that the home has confirmed.
    pub(super) fn trim_collected(&mut self) -> Result<Progress<Option<Time>>, StepError> {
        /// Cost of checking one marked log, in visited items.
        const LOG_VISITS: usize = 4;
        self.visit(LOG_VISITS * self.catalog().marked.len());
        let is_short = self.is_short_of_capacity();
        let to_trim = self.catalog().marked.iter().filter(|id| is_short || self.is_half_full(**id));
        let mut candidates = Vec::new();
        for &id in to_trim {
            let Ok(stream) = self.catalog().stream(id) else { continue };
            if stream.limited_messages() == 0 {
                continue;
            }
            let Some(collector) = self.catalog().collector_of(id) else { continue };
            let confirmed = collector.position.looked;
            if stream.state.first.max(stream.spared.end) <= confirmed {
                candidates.push((stream.state.first_ns, id, confirmed));
            }
        }
        // The log with the oldest message comes first.
        candidates.sort_unstable();
        // Clear the flag first, so that an error from a damaged row does not cause endless retries.
        self.definitions_mut().may_trim &= !is_short;
        for (_, id, confirmed) in candidates {
            if self.oldest_limited(id)?.seq <= confirmed {
                self.trim(id)?;
                self.definitions_mut().may_trim = true;
                return Ok(Progress::More);
            }
        }
        Ok(Progress::Done(None))
    }
}

impl Catalog {
    /// Returns the consumer with which the home's stream of the same name collects all messages of a stream.
    pub(in crate::keeper) fn collector_of(&self, id: StreamId) -> Option<&Consumer> {
        let name = &self.stream(id).ok()?.row.config.name;
        self.consumers_of(id).filter(|consumer| consumer.filters.is_empty()).find(|consumer| {
            let copy = consumer.row.copy.as_ref();
            copy.is_some_and(|copy| copy.mode == Mode::Source && copy.store == SiteName::HOME && copy.stream == *name)
        })
    }
}
