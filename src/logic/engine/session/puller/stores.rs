//! Tracks a session's connection to each stream store from which it consumes: the tenant's main store (*home*) and its
//! further ones (*sites*). Each has its own flow control window and credit.

use glocal_core::home::{CREDIT_SUBJECT, HomeGroup};
use glocal_core::home_broker::HomeBroker;
use glocal_core::limits::WORK_TABLE_NODE;
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::name::{Class, RawName, SiteName};
use glocal_core::site::site_form;
use glocal_core::time::Time;

use super::{Puller, StoreMessage};
use crate::deliver::batch::Batch;
use crate::deliver::home::enqueue;
use crate::deliver::publish::{TargetBroker, publish_to_broker};
use crate::limits::WORK_KEPT;
use crate::message::{Full, Message};

/// Identity of a connection to a store. If any field changes, the store has lost the pulls or cannot serve them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StoreConnection {
    broker: BrokerIndex,
    incarnation: u64,
    term: u64,
    own_incarnation: u64,
}

/// State of a session towards one store.
#[derive(Debug)]
pub(super) struct StoreContact {
    /// `None` while no route leads to the store, or no broker of its cell is active.
    connection: Option<StoreConnection>,
    /// Generation number, which changes whenever `connection` changes.
    generation: u64,
    /// Credit that has not been sent yet because the queue towards the store was full.
    credit_bytes: u64,
}

impl StoreContact {
    /// Returns the broker of the store, if it is reachable.
    pub(super) fn broker(&self) -> Option<BrokerIndex> {
        self.connection.map(|connection| connection.broker)
    }

    /// Returns the generation number of the connection, or `None` if the store is unreachable.
    pub(super) fn reachable_generation(&self) -> Option<u64> {
        self.connection?;
        Some(self.generation)
    }
}

impl Puller {
    /// Starts tracking a store, or records a change of the connection to it. Returns the connection's generation
    /// number.
    pub(crate) fn follow_store(&mut self, site: Option<&SiteName>, now: Time) -> u64 {
        let connection = self.find_store(site);
        if !self.stores.contains_key(&site.cloned()) {
            self.review_at(now);
        }
        let contact = self.stores.entry(site.cloned()).or_insert(StoreContact {
            connection,
            generation: self.generation,
            credit_bytes: 0,
        });
        if contact.connection == connection {
            return contact.generation;
        }

        self.generation += 1;
        contact.connection = connection;
        contact.generation = self.generation;
        self.refreshes_listeners_at = Some(now);
        self.review_at(now);
        self.generation
    }

    /// Records the changes of all connections.
    pub(super) fn follow_stores(&mut self, now: Time, batch: &mut Batch) {
        batch.work.add_many(self.stores.len(), WORK_TABLE_NODE);
        let changed = self.stores.iter().filter(|(site, contact)| contact.connection != self.find_store(site.as_ref()));
        let changed: Vec<_> = changed.map(|(site, _)| site.clone()).collect();
        for site in changed {
            self.follow_store(site.as_ref(), now);
        }
    }

    fn broker_of(&self, site: Option<&SiteName>, routes: &Routes) -> Option<HomeBroker> {
        let section = self.tenant.section();
        let store = section.store_named(SiteName::store_name(site))?;
        HomeBroker::find(&store.terms.home, &self.shared.brokers(), routes)
    }

    /// Returns the broker of a store that is expected back. The session's pulls are kept for it, so their cancellations
    /// must follow them.
    fn missed_store(&self, site: Option<&SiteName>) -> Option<BrokerIndex> {
        let table = self.tenant.table();
        let HomeBroker { broker, .. } = self.broker_of(site, table.routes())?;
        table.routes().is_missed(broker).then_some(broker)
    }

    fn find_store(&self, site: Option<&SiteName>) -> Option<StoreConnection> {
        let table = self.tenant.table();
        let routes = table.routes();
        let HomeBroker { broker, term } = self.broker_of(site, routes)?;
        let term = term?;
        let is_reached = broker == self.shared.own || routes.hop(broker).is_some();
        if !is_reached {
            return None;
        }
        let own_incarnation = self.shared.incarnation();
        Some(StoreConnection { broker, incarnation: routes.incarnation(broker), term, own_incarnation })
    }

    /// Returns the site on a broker. Returns `None` for the home, and for a broker that is no store.
    pub(super) fn site_at(&self, broker: BrokerIndex) -> Option<SiteName> {
        let brokers = self.shared.brokers();
        self.tenant.section().store_at(brokers.name(broker)?)?.site.cloned()
    }

    pub(super) fn owes_credit(&self) -> bool {
        self.stores.values().any(|contact| contact.credit_bytes > 0)
    }

    /// Divides the session's new credit among its stores, and sends all credit that is owed.
    pub(super) fn give_credit(&mut self, now: Time, batch: &mut Batch) {
        if let Some(bytes) = self.session.credit() {
            let shares = self.pulls.lock().on_credit_sent(bytes);
            for (broker, share) in shares {
                let site = self.site_at(broker);
                if let Some(contact) = self.stores.get_mut(&site) {
                    contact.credit_bytes += share;
                }
            }
        }

        let mut credited = Vec::new();
        for (site, contact) in &self.stores {
            if contact.credit_bytes > 0 && self.send_credit(site.as_ref(), contact.credit_bytes, now, batch).is_ok() {
                credited.push(site.clone());
            }
        }
        for site in credited {
            self.stores.entry(site).and_modify(|contact| contact.credit_bytes = 0);
        }
    }

    pub(super) fn send_credit(
        &self,
        site: Option<&SiteName>,
        bytes: u64,
        now: Time,
        batch: &mut Batch,
    ) -> Result<(), Full> {
        let bytes = bytes.to_string();
        let note =
            StoreMessage { site, subject: CREDIT_SUBJECT, inbox: &self.inbox, headers: b"", payload: bytes.as_bytes() };
        self.send_to_store(note, now, batch)
    }

    /// Sends a message to a store on behalf of the session, bypassing rules and rate limits. Sends nothing if the store
    /// is lost, because the store then cancels the pulls itself.
    pub(super) fn send_to_store(&self, note: StoreMessage<'_>, now: Time, batch: &mut Batch) -> Result<(), Full> {
        let StoreMessage { site, subject, inbox, headers, payload } = note;
        let at_site = site.map(|site| site_form(site.as_str(), subject));
        let name = RawName::parse(at_site.as_deref().unwrap_or(subject).as_bytes());
        let broker = self.stores.get(&site.cloned()).and_then(StoreContact::broker).or_else(|| self.missed_store(site));
        let (Some(broker), Ok(name)) = (broker, name) else { return Ok(()) };

        let shared = &*self.shared;
        let pattern = self.template(Class::Ctrl, name);
        let reply_token = Some(self.session.id());
        let message = Message { reply: inbox.as_bytes(), headers, payload, reply_token, groups_only: true, ..pattern };
        batch.work.add(WORK_KEPT);
        if broker == shared.own {
            return enqueue(shared, &message, None, now);
        }
        let store = TargetBroker::home(broker, HomeGroup::Serves);
        publish_to_broker(shared, &self.session, self.tenant.table().routes(), store, &message, now, batch)
    }
}
