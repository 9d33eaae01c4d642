//! Maintains a stream at every site. The home's stream has a mark, and the home sends its *definition* to each site. A
//! site creates either a log that the home collects, or the mirror of a bucket.
//!
//! | file | store | job |
//! | --- | --- | --- |
//! | `offer` | home | sends each definition until the site has applied it, and reports the responses |
//! | `take` | site | creates or updates its stream, with the permissions of the definition's author |
//! | `moves` | both | updates streams that exchange subjects together |
//! | `trim` | site | frees space by deleting messages that the home has collected |
//! | `gaps` | both | finds differences that must be reported to the operator |
//!
//! A definition carries the time of its last change. A site ignores a definition that is older than its own, such as
//! one from a restored home. But a change that this keeper has processed itself is the latest, regardless of the
//! clocks, so the home then offers it again with a later time.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::name::SiteName;
use glocal_core::time::Time;

use super::host::Copies;
use crate::keeper::{Progress, StepError, StreamId};

mod gaps;
mod moves;
mod offer;
mod take;
mod trim;

pub use gaps::Gap;
pub use offer::DefinitionState;

/// Estimated memory of one stream's offer to one site, in bytes.
pub(in crate::keeper) const OFFER_BYTES: u64 = 384;
/// Cost of encoding or parsing one byte of a definition, see [`crate::keeper::Keeper::take_cost`].
const DEFINITION_BYTE_COST: u64 = 8;

/// In-memory state of the distribution of definitions. After a restart, the home offers all definitions again.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Definitions {
    offers: BTreeMap<StreamId, BTreeMap<SiteName, offer::Offer>>,
    /// Offers that a site has not accepted, by the time of their next request.
    due: BTreeSet<(Time, StreamId, SiteName)>,
    /// Streams whose definition a client has set since the start.
    set_by_client: BTreeSet<StreamId>,
    /// At a site: false if the last search found no message that the home has collected.
    may_trim: bool,
    /// At a site: missing streams that the home has replicated before and still requests, with the time of its last
    /// request.
    expected: BTreeMap<String, Time>,
}

impl Definitions {
    pub(in crate::keeper) fn bytes(&self, sites: usize) -> u64 {
        (self.offers.len() * sites) as u64 * OFFER_BYTES
    }
}

impl Copies<'_> {
    /// Performs one step of work on definitions. When no work is due, returns the time of the next work.
    pub(in crate::keeper) fn maintain_definitions(&mut self) -> Result<Progress<Option<Time>>, StepError> {
        if self.site().is_some() { self.trim_collected() } else { Ok(self.send_next_offer()) }
    }
}
