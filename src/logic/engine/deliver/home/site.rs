//! Chooses which of a tenant's stream stores gets a message: its *home*, the main store, or a *site*, a further store
//! on another broker.
//!
//! One store takes each publish: the site at which it enters, if a stream there has the subject, and otherwise the
//! home. A [name that addresses a store](glocal_core::site) goes to that store from every broker.
//!
//! A bucket subject that names no store, such as `$KV.b.k`, goes to the home. If the bucket belongs to a site, the NATS
//! session has already rewritten the subject to address that site, as in `$JS.plant.API.$KV.b.k`.

use std::sync::Arc;

use glocal_core::access::bundle::{Section, Store};
use glocal_core::home::{API_PREFIX, HomeGroup, PULL_PREFIX, may_be_stored};
use glocal_core::home_broker::HomeBroker;
use glocal_core::mesh::routes::Routes;
use glocal_core::name::{ADVISORY_TOKEN, Class, Destination, RawName, SiteName};
use glocal_core::queue::session::SessionHandle;
use glocal_core::site::{Addressed, COPY_PREFIX, is_bucket_subject};
use glocal_core::table::Match;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use super::{HomeCopy, ReceivingStore};
use crate::message::{Full, Message};
use crate::shared::Shared;

/// Beginning of the names of direct gets.
const DIRECT_PREFIX: &str = "$JS.API.DIRECT.";

impl HomeCopy {
    /// Returns the copy for this broker's store, for a message that was published at this broker. Returns `None` unless
    /// that store is a site with an interest in `name`.
    pub(super) fn for_own_site(shared: &Shared, tenant: &Tenant, name: RawName<'_>, found: &Match) -> Option<Self> {
        let group = found.homes.iter().filter(|(at, _)| at.is_none()).map(|(_, group)| *group).min()?;
        // Only a site keeps the messages that enter at it.
        let is_site = tenant.section().store_at(&shared.node).is_some_and(|store| store.site.is_some());
        if !is_site {
            return None;
        }

        // Advisories have no publisher that could wait.
        let cannot_wait = found.is_unopened && name.tokens().next() == Some(ADVISORY_TOKEN);
        if cannot_wait || !may_be_stored(name) || is_bucket_subject(name.as_str()) {
            return None;
        }
        // A site that cannot read its streams may have the same subjects as the home. It refuses them even if they have
        // subscribers.
        let group = if found.is_stored_far { HomeGroup::Serves } else { group };
        let store = if found.is_unopened { ReceivingStore::Undecided } else { ReceivingStore::OwnSite };
        Some(Self { store, ..Self::new(shared.own, group, Class::Bulk) })
    }

    /// Returns the copy for a name that addresses a store.
    pub(super) fn for_named_store(
        shared: &Shared,
        section: &Section,
        name: Addressed<'_>,
        routes: &Routes,
    ) -> Option<Self> {
        let store = addressed_store(section, name).or_else(|| store_for_refusal(shared, section, name))?;
        let broker = HomeBroker::find(&store.terms.home, &shared.brokers(), routes)?.broker;
        let class = if name.is_publish() { Class::Bulk } else { Class::Ctrl };
        let is_unavailable = broker != shared.own && !routes.is_routed_or_missed(broker);
        let taker = if store.site.is_some() { ReceivingStore::NamedSite } else { ReceivingStore::Home };
        Some(Self { is_unavailable, store: taker, ..Self::new(broker, HomeGroup::Serves, class) })
    }

    /// Returns true if a stream of the site at which the message enters has its subject.
    pub(crate) fn is_for_own_site(&self) -> bool {
        self.store == ReceivingStore::OwnSite && self.group == HomeGroup::Serves
    }
}

/// Returns the store that a name addresses. A session store takes only replication requests, which no client can send.
fn addressed_store<'s>(section: &'s Section, name: Addressed<'_>) -> Option<Store<'s>> {
    if name.starts_with(COPY_PREFIX) { section.any_store_named(name.store) } else { section.store_named(name.store) }
}

/// Returns the nearest store, which responds that the tenant has no such site. Returns `None` if the client would
/// mistake that error for a stored message, or expects no response.
fn store_for_refusal<'s>(shared: &Shared, section: &'s Section, name: Addressed<'_>) -> Option<Store<'s>> {
    let asks_for_messages = name.starts_with(PULL_PREFIX) || name.starts_with(DIRECT_PREFIX);
    if !name.is_publish() && (asks_for_messages || !name.starts_with(API_PREFIX)) {
        return None;
    }
    let own_site = section.store_at(&shared.node).filter(|store| store.site.is_some());
    own_site.or_else(|| section.store_named(SiteName::HOME))
}

/// Queues a message for the store on this broker.
///
/// If the subject addresses this store, the store's name is removed: `$JS.plant.API.INFO` becomes `$JS.API.INFO`. A
/// subject that addresses another store is queued unchanged, and this store refuses it.
///
/// # Errors
/// [`Full`]. Then `waiter` is woken when there may be capacity.
pub(crate) fn enqueue(
    shared: &Shared,
    message: &Message<'_>,
    waiter: Option<&Arc<SessionHandle>>,
    now: Time,
) -> Result<(), Full> {
    let Message { tenant, destination, .. } = *message;
    let is_own = |name: &Addressed<'_>| {
        addressed_store(&tenant.section(), *name).is_some_and(|store| store.terms.home.contains(&shared.node))
    };
    let at_home = Addressed::parse(destination.raw().as_str()).filter(is_own).map(|name| name.home_form());
    let Some(name) = at_home.as_ref().and_then(|name| RawName::parse(name.as_bytes()).ok()) else {
        return shared.reliable.home.push(message, waiter, now);
    };
    let destination = Destination::of(tenant.id(), destination.class(), name);
    shared.reliable.home.push(&Message { destination, ..*message }, waiter, now)
}
