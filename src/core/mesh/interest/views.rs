//! The part of this broker's list of filters that a confined region gets: the entries that a message from there can match.
//!
//! A *view* has no copy of these entries, only their checksum.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Change, Interest, Local, Sum};
use crate::access::bundle::Region;
use crate::guard::{Guard, off};
use crate::mesh::routes::{BrokerIndex, Confined};
use crate::name::{Label, RawFilter};

/// Requests that a listener of a push consumer needs.
const OF_CONSUMERS: &[u8] = b"$JS.API.CONSUMER.>";

/// The views of one tenant.
#[derive(Debug, Default)]
pub(super) struct Views {
    confined: Option<Arc<Confined>>,
    sums: BTreeMap<Label, Sum>,
}

/// The list as one broker gets it.
#[derive(Clone, Copy)]
pub(super) struct View<'v> {
    pub(super) local: &'v Local,
    pub(super) sum: Sum,
    region: Option<Region<'v>>,
}

impl Views {
    pub(super) fn has(&self, confined: Option<&Arc<Confined>>) -> bool {
        self.confined.as_ref() == confined
    }

    /// Adopts other confined brokers. Each view must then be opened again.
    pub(super) fn renew(&mut self, confined: Option<&Arc<Confined>>) {
        self.confined = confined.cloned();
        self.close_all();
    }

    /// Begins to keep the checksum for a broker.
    pub(super) fn open(&mut self, puller: BrokerIndex, local: &Local) {
        let Some(region) = self.confined.as_ref().and_then(|confined| confined.region_of(puller)) else { return };
        self.sums.entry(region.name().clone()).or_insert_with(|| {
            let mut sum = Sum::default();
            local
                .after(None)
                .filter(|(interest, _)| shows(region, interest))
                .for_each(|(interest, _)| sum.add(interest.digest()));
            sum
        });
    }

    pub(super) fn close_all(&mut self) {
        self.sums.clear();
    }

    /// Counts an entry that the list has gained or lost.
    pub(super) fn count(&mut self, Change { add, interest, .. }: &Change) {
        let Some(confined) = &self.confined else { return };
        for (name, sum) in &mut self.sums {
            match confined.region(name).is_some_and(|region| shows(region, interest)) {
                true if *add => sum.add(interest.digest()),
                true => sum.remove(interest.digest()),
                false => {}
            }
        }
    }

    pub(super) fn of<'v>(&'v self, puller: BrokerIndex, local: &'v Local) -> View<'v> {
        let region = self.confined.as_ref().and_then(|confined| confined.region_of(puller));
        let sum = region.map_or(local.sum(), |region| self.sums.get(region.name()).copied().unwrap_or_default());
        View { local, sum, region }
    }
}

impl View<'_> {
    pub(super) fn shows(&self, interest: &Interest) -> bool {
        self.region.is_none_or(|region| shows(region, interest))
    }
}

fn shows(region: Region<'_>, interest: &Interest) -> bool {
    if interest.is_deliver_subject() {
        return RawFilter::parse(OF_CONSUMERS).is_ok_and(|requests| region.may_write_some(&requests));
    }
    region.may_serve(&interest.filter) || off(Guard::Inwards)
}
