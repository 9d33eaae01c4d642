//! Keeps a site from filling up. Above half of its quota or of its disk, it deletes the oldest messages of its marked logs that the home has
//! confirmed. The other half is for a cut.

use glocal_core::name::SiteName;
use glocal_core::time::Time;

use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::copies::host::Copies;
use crate::keeper::state::catalog::Catalog;
use crate::keeper::{Owner, Progress, StepError, StreamId};
use crate::protocol::Mode;

impl Copies<'_> {
    /// Notes that the home may have further messages of a marked log.
    pub(in crate::keeper::copies) fn note_confirmed(&mut self) {
        self.definitions_mut().may_trim = self.site().is_some() && !self.catalog().marked.is_empty();
    }

    /// Begins to delete if a step has made the site short of room.
    pub(in crate::keeper) fn watch_room(&mut self) {
        if self.definitions().may_trim && self.is_short_of_room() {
            self.wake(Owner::Definitions, self.now());
        }
    }

    fn is_short_of_room(&self) -> bool {
        self.is_full() || self.used_bytes() > self.capacity_bytes() / 2
    }

    /// Deletes the oldest message that the home has.
    pub(super) fn trim_copied(&mut self) -> Result<Progress<Option<Time>>, StepError> {
        if !self.is_short_of_room() {
            return Ok(Progress::Done(None));
        }
        self.visit(4 * self.catalog().marked.len());
        let candidates = self.catalog().marked.iter().filter_map(|id| {
            let stream = self.catalog().stream(*id).ok().filter(|stream| stream.limited_messages() > 0)?;
            let confirmed = self.catalog().collector_of(*id)?.position.looked;
            (stream.state.first.max(stream.spared.end) <= confirmed).then_some((stream.state.first_ns, *id, confirmed))
        });
        let mut candidates: Vec<_> = candidates.collect();
        candidates.sort_unstable();
        // A damaged row must not keep this work awake.
        self.definitions_mut().may_trim = false;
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
