//! Handles the name of a *site*, a tenant's further stream store on one broker, in subjects and responses. NATS clients
//! know this name as a JetStream domain.
//!
//! The keeper receives all subjects in the form that they have at the home. The subjects that it gives to clients must
//! route back to this store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::access::bundle::{Confinement, Region};
use glocal_core::guard::{Guard, off};
use glocal_core::jetstream::ApiError;
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_core::name::SiteName;
use glocal_core::site::{Addressed, BucketOrigins, is_bucket_subject, site_form};

use crate::keeper::{Answer, Keeper, Operation, Owner, SiteBroker};

/// Identity of this store, and the other stores of its tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sites {
    /// Name of this store, or `None` for the home.
    pub own: Option<SiteName>,
    /// Names of all sites of the tenant.
    pub all: Vec<SiteName>,
    /// Names of the tenant's stores that have only MQTT sessions. Only the home needs those of other stores.
    pub session_stores: BTreeSet<SiteName>,
    /// Site that replaces a session store of this name, if its broker has had one.
    pub successors: BTreeMap<SiteName, SiteName>,
    /// True if this is a session store from which no path leads to the home.
    pub is_isolated: bool,
    /// Permissions of the confined sites.
    pub confinement: Option<Arc<Confinement>>,
    /// Broker of each site, by the name of the site.
    pub brokers: BTreeMap<String, SiteBroker>,
    /// Earliest start of validity of any broker's certificate, in seconds since 1970.
    pub certified_from: Option<i64>,
}

impl Sites {
    /// Returns the name of this store: that of its site, or `home`.
    pub(in crate::keeper) fn own_name(&self) -> &str {
        SiteName::store_name(self.own.as_ref())
    }

    /// Returns true if the tenant has stores besides its home.
    pub(in crate::keeper) fn has_peers(&self) -> bool {
        !self.all.is_empty() || !self.session_stores.is_empty()
    }

    /// Returns the region of another store, if that region is confined and differs from this store's region.
    pub(in crate::keeper) fn confined(&self, store: &str) -> Option<Region<'_>> {
        if off(Guard::ConfinedStore) {
            return None;
        }
        let confinement = self.confinement.as_ref()?;
        let own = self.own_region().map(Region::name);
        confinement.of_site(store).filter(|region| Some(region.name()) != own)
    }

    /// Returns the region of this store, if the store is confined.
    pub(in crate::keeper) fn own_region(&self) -> Option<Region<'_>> {
        self.confinement.as_ref()?.of_site(self.own_name())
    }

    /// Returns true if the tenant has a store with this name.
    pub(in crate::keeper) fn has(&self, store: &str) -> bool {
        store == SiteName::HOME || store == self.own_name() || self.all.iter().any(|site| site.as_str() == store)
    }

    /// Converts the subject of an acknowledgement or a flow control response to the form that routes to this store.
    pub(in crate::keeper) fn to_own_form(&self, home_form: String) -> String {
        match &self.own {
            Some(site) => site_form(site.as_str(), &home_form),
            None => home_form,
        }
    }
}

impl Keeper {
    /// Returns the name of the site that the keeper serves, or `None` at the home.
    pub(in crate::keeper) fn site(&self) -> Option<&str> {
        self.sites.own.as_ref().map(SiteName::as_str)
    }

    /// Returns true if this store has only MQTT sessions.
    pub(crate) fn is_session_store(&self) -> bool {
        self.sites.own.as_ref().is_some_and(|own| self.sites.session_stores.contains(own))
    }

    /// Returns true if some work belongs to the streams of a removed site. The session store that continues the site
    /// leaves them unchanged, until they are erased or the site is added again.
    pub(in crate::keeper) fn is_left_over(&self, owner: Owner) -> bool {
        self.is_session_store()
            && match owner {
                Owner::Stream(stream) => self.catalog.stream_id(RETAINED_STREAM).ok() != Some(stream),
                Owner::Consumer(_) | Owner::Source(_) | Owner::Definitions => true,
                Owner::Tenant | Owner::Sessions | Owner::Outbox | Owner::LongRequests => false,
            }
    }

    /// Returns the name of the site, or `home`.
    pub(in crate::keeper) fn store_name(&self) -> &str {
        self.sites.own_name()
    }

    /// Returns true if a subject that a client has received from any store routes to this store.
    pub(in crate::keeper) fn is_own_form(&self, subject: &str) -> bool {
        let store = match Addressed::parse(subject) {
            Some(addressed) => addressed.store,
            None => SiteName::HOME,
        };
        store == self.store_name()
    }

    /// Returns the origins of a site's mirrored key-value buckets. A mirror that renames its bucket or its keys is left
    /// out.
    pub(crate) fn bucket_origins(&self) -> BucketOrigins {
        if self.site().is_none() {
            return BucketOrigins::new();
        }
        let streams = self.catalog.streams.values().filter(|stream| !stream.row.is_deleted);
        let origins = streams.filter_map(|stream| {
            let config = &stream.row.config;
            let origin = config.mirror.as_ref().filter(|origin| origin.name == config.name)?;
            let bucket = config.name.strip_prefix("KV_")?;
            let store = origin.store()?;
            let keeps_keys = origin.rules().all(|(_, renamed)| renamed.is_empty());
            if keeps_keys { Some((bucket.to_owned(), store.to_owned())) } else { None }
        });
        origins.collect()
    }

    /// Responds to a publish to a bucket that this store lacks. With sites, such a publish can address one store, and
    /// then has no other responder.
    pub(in crate::keeper) fn refuse_missing_bucket(&mut self, operation: &Operation) {
        if self.sites.all.is_empty() || !is_bucket_subject(&operation.subject) {
            return;
        }
        let Some(to) = operation.reply.clone() else {
            self.lost.refused += 1;
            return;
        };
        let of_mirror = match self.copies_view().refusal_of_mirror(&operation.subject) {
            Some(refusal) if operation.permissions.is_own() => Some(refusal),
            _ => None,
        };
        let refusal = of_mirror.and_then(|(mirror, error)| operation.refusal(&error, &mirror));
        self.output.answers.push(refusal.unwrap_or_else(|| Answer::no_responders(to, &operation.subject)));
    }

    /// Refuses an operation whose subject still names a site, which means that the sender's broker did not recognise
    /// the site. Returns false for any other operation.
    pub(in crate::keeper) fn refuse_unknown_site(&mut self, operation: &Operation) -> bool {
        let Some(addressed) = Addressed::parse(&operation.subject) else { return false };
        let error = if operation.permissions.is_own() {
            ApiError::unknown_site(addressed.store)
        } else {
            ApiError::not_permitted()
        };
        let at_home = Operation { subject: addressed.home_form().into(), ..operation.clone() };
        self.lost.refused += u64::from(at_home.is_publish() && at_home.reply.is_none());
        self.output.answers.extend(at_home.refusal(&error, ""));
        true
    }
}
