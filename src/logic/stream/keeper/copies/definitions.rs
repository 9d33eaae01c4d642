//! Keeps a stream at every site. The home's stream has a mark, and the home sends its *definition* to each site. A site
//! makes a log that the home collects, or the mirror of a bucket.
//!
//! | file | store | job |
//! | --- | --- | --- |
//! | `offer` | home | sends each definition until the site has it, and shows the answers |
//! | `take` | site | makes or changes its stream, with the rights of the definition's author |
//! | `moves` | both | changes streams that exchange subjects together |
//! | `trim` | site | makes room by deleting messages that the home has |
//! | `gaps` | both | finds what the operator must know |
//!
//! A definition has the time of its last change, and a site ignores one that is older than its own, as from a restored
//! home. A change that this keeper has seen itself is the latest, whatever the clocks have said. So the home then
//! offers it again with a later time.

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

/// State in memory. After a start, the home offers all definitions again.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Definitions {
    offers: BTreeMap<StreamId, BTreeMap<SiteName, offer::Offer>>,
    /// Offers that a site has not taken, by the time of their next request.
    due: BTreeSet<(Time, StreamId, SiteName)>,
    /// Streams whose definition a client has stated since the start.
    stated: BTreeSet<StreamId>,
    /// At a site: true unless the last search has found no message that the home has.
    may_trim: bool,
    /// At a site: streams that the home has copied from before and asks for in vain, with the time of its last request.
    expected: BTreeMap<String, Time>,
}

impl Definitions {
    pub(in crate::keeper) fn bytes(&self, sites: usize) -> u64 {
        (self.offers.len() * sites) as u64 * OFFER_BYTES
    }
}

impl Copies<'_> {
    /// Makes one step. When it must wait, returns the time of its next work.
    pub(in crate::keeper) fn maintain_definitions(&mut self) -> Result<Progress<Option<Time>>, StepError> {
        if self.site().is_some() { self.trim_copied() } else { Ok(self.send_next_offer()) }
    }
}
