//! The parts of this broker's list of filters that other brokers get. A confined region gets the entries that a message
//! from there can match. Only some brokers get the [reply inboxes](crate::mesh::inboxes).
//!
//! A *view* has no copy of these entries, only their checksum.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Change, Interest, LocalInterest, Sum};
use crate::access::bundle::Region;
use crate::guard::{Guard, off};
use crate::mesh::inboxes::InboxScope;
use crate::mesh::routes::{BrokerIndex, Confined};
use crate::name::{Label, RawFilter};

/// Requests that a listener of a push consumer needs.
const CONSUMER_API_FILTER: &[u8] = b"$JS.API.CONSUMER.>";

/// Rules that decide which entries each broker gets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Visibility {
    pub(crate) confined: Option<Arc<Confined>>,
    pub(crate) inboxes: Arc<InboxScope>,
}

/// The views of one tenant.
#[derive(Debug, Default)]
pub(super) struct Views {
    visibility: Visibility,
    /// Checksums for the confined regions.
    sums: BTreeMap<Label, Sum>,
}

/// The list as one broker gets it.
#[derive(Clone, Copy)]
pub(super) struct View<'v> {
    pub(super) local: &'v LocalInterest,
    pub(super) sum: Sum,
    region: Option<Region<'v>>,
    has_inboxes: bool,
}

impl Views {
    pub(super) fn has_visibility(&self, visibility: &Visibility) -> bool {
        self.visibility == *visibility
    }

    /// Adopts other rules. Each view must then be opened again.
    pub(super) fn renew(&mut self, visibility: Visibility) {
        self.visibility = visibility;
        self.close_all();
    }

    /// Begins to keep the checksum for a broker.
    pub(super) fn open(&mut self, puller: BrokerIndex, local: &LocalInterest) {
        let Some(region) = self.visibility.confined_region(puller) else { return };
        self.sums.entry(region.name().clone()).or_insert_with(|| {
            let mut sum = Sum::default();
            for (interest, _) in local.entries_after(None) {
                if is_visible_in(region, interest) {
                    sum.add(interest.digest());
                }
            }
            sum
        });
    }

    pub(super) fn close_all(&mut self) {
        self.sums.clear();
    }

    /// Counts an entry that the list has gained or lost.
    pub(super) fn count(&mut self, Change { add, interest, .. }: &Change) {
        let Some(confined) = &self.visibility.confined else { return };
        for (name, sum) in &mut self.sums {
            if !confined.region(name).is_some_and(|region| is_visible_in(region, interest)) {
                continue;
            }
            if *add {
                sum.add(interest.digest());
            } else {
                sum.remove(interest.digest());
            }
        }
    }

    pub(super) fn view_for<'v>(&'v self, puller: BrokerIndex, local: &'v LocalInterest) -> View<'v> {
        let region = self.visibility.confined_region(puller);
        let has_inboxes = self.visibility.inboxes.readers.contains(&puller);
        let sum = match region {
            Some(region) => self.sums.get(region.name()).copied().unwrap_or_default(),
            None if has_inboxes => local.sum,
            None => local.sum_without_inboxes,
        };
        View { local, sum, region, has_inboxes }
    }
}

impl Visibility {
    fn confined_region(&self, broker: BrokerIndex) -> Option<Region<'_>> {
        self.confined.as_ref()?.region_of(broker)
    }
}

impl View<'_> {
    pub(super) fn shows(&self, interest: &Interest) -> bool {
        match self.region {
            Some(region) => is_visible_in(region, interest),
            None => self.has_inboxes || !interest.is_inbox(),
        }
    }
}

/// Returns true if a confined region gets an entry.
fn is_visible_in(region: Region<'_>, interest: &Interest) -> bool {
    if interest.is_deliver_subject() {
        return RawFilter::parse(CONSUMER_API_FILTER).is_ok_and(|requests| region.may_write_some(&requests));
    }
    (!interest.is_inbox() && region.may_serve(&interest.filter)) || off(Guard::Inwards)
}
