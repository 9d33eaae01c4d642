//! Transport for stream replication. It sends the requests of sources and mirrors (*replicas*) to the store that has
//! their origin stream, and matches the responses.
//!
//! A request is never queued here, because its replica retransmits it. A response counts only if it is addressed to
//! this port, and comes from the broker that received the last request for its store.

use glocal_core::count::Drop as DropReason;
use glocal_core::home::HomeGroup;
use glocal_core::home_broker::HomeBroker;
use glocal_core::mesh::edge::Pace;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, Destination, RawName, SiteName};
use glocal_core::site::{COPY_INBOX_PREFIX, COPY_PREFIX, replication_subject};
use glocal_core::time::Time;

use super::{Port, Report};
use crate::deliver::batch::Batch;
use crate::deliver::publish::{TargetBroker, publish_to_broker};
use crate::deliver::reliable;
use crate::message::{Full, Message};
use crate::shared::Shared;
use crate::shared::home_queues::{ReplicationResponse, token};

/// Request of a replica to its origin.
#[derive(Clone, Copy, Debug)]
pub struct StreamCopyRequest<'r> {
    /// Store of the origin; `None` for the home.
    pub site: Option<&'r SiteName>,
    /// Stream at that store.
    pub stream: &'r str,
    /// One token that identifies the replica in the responses.
    pub key: &'r str,
    /// Payload.
    pub payload: &'r [u8],
}

/// Connection to a store. If any field changes, the store has lost the requests or cannot respond to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoreConnection {
    broker: BrokerIndex,
    incarnation: u64,
    term: u64,
    own_incarnation: u64,
    /// Pace of the first bridge on the path.
    pace: Pace,
    /// Number of that bridge, unless its pace is fast. An idle replica would otherwise miss a short outage, after which
    /// the origin stops sending.
    bridge: Option<u64>,
}

impl Port {
    /// Sends the request of a replica. The caller must then call [`Self::follow_stores`] after every change of the
    /// routes and of the bundle.
    pub fn send_request(&mut self, shared: &Shared, request: StreamCopyRequest<'_>, now: Time, batch: &mut Batch) {
        let site = request.site.cloned();
        let connection = self.find_store(shared, request.site);
        let has_changed = match self.stores.get(&site) {
            Some(known) => *known != connection,
            // Without a report, a replica assumes that its store is reachable over a fast edge.
            None => connection.is_none_or(|connection| connection.pace != Pace::Fast),
        };
        if connection.is_none() || has_changed {
            self.report_reach(request.site, connection);
        }
        self.stores.insert(site, connection);

        let lost = match connection {
            Some(connection) => self
                .try_send_request(shared, connection.broker, request, now, batch)
                .unwrap_or(Some(DropReason::Unsaid)),
            None => Some(DropReason::Unsaid),
        };
        if let Some(reason) = lost {
            self.tenant.counters().class(Class::Ctrl).dropped(reason, 1);
        }
    }

    /// Reports the origin stores that have become unreachable or reachable, have restarted, or have failed over.
    pub fn follow_stores(&mut self, shared: &Shared) {
        let mut stores = std::mem::take(&mut self.stores);
        for (site, known) in &mut stores {
            let connection = self.find_store(shared, site.as_ref());
            if connection != *known {
                *known = connection;
                self.report_reach(site.as_ref(), connection);
            }
        }
        self.stores = stores;
    }

    fn report_reach(&mut self, site: Option<&SiteName>, connection: Option<StoreConnection>) {
        if let Some(connection) = connection {
            self.reports.push(Report::Paced(site.cloned(), connection.pace));
        }
        self.reports.push(Report::Reachable(site.cloned(), connection.is_some()));
    }

    /// Returns the store that has sent a response, if this port has sent it a request. Counts any other response as
    /// dropped.
    pub fn store_of(&self, shared: &Shared, answer: &ReplicationResponse) -> Option<&Option<SiteName>> {
        let is_addressed = answer.token == token(self.session.id(), shared.incarnation());
        let queried =
            self.stores.iter().find(|(_, known)| known.is_some_and(|connection| connection.broker == answer.origin));
        let store = if is_addressed { queried.map(|(site, _)| site) } else { None };
        if store.is_none() {
            self.tenant.counters().class(answer.class).dropped(DropReason::Gone, 1);
        }
        store
    }

    /// Returns `None` if the bundle lacks the store, no route leads to it, or no broker of its cell is active.
    fn find_store(&self, shared: &Shared, site: Option<&SiteName>) -> Option<StoreConnection> {
        let section = self.tenant.section();
        let home = &section.any_store_named(SiteName::store_name(site))?.terms.home;
        let own_incarnation = shared.incarnation();
        // This broker serves the tenant, even if the mesh does not know its term yet.
        if home.contains(&shared.node) {
            let incarnation = own_incarnation;
            return Some(StoreConnection {
                broker: shared.own,
                incarnation,
                term: 0,
                own_incarnation,
                pace: Pace::Fast,
                bridge: None,
            });
        }
        let table = self.tenant.table();
        let routes = table.routes();
        let HomeBroker { broker, term } = HomeBroker::find(home, &shared.brokers(), routes)?;
        let edge = &routes.hop(broker)?.edge;
        let pace = edge.pace();
        let bridge = if pace == Pace::Fast { None } else { Some(edge.ended_bridges()) };
        Some(StoreConnection {
            broker,
            incarnation: routes.incarnation(broker),
            term: term?,
            own_incarnation,
            pace,
            bridge,
        })
    }

    /// Adds the copy of a request to the batch. Returns a drop reason if the request is lost instead.
    fn try_send_request(
        &self,
        shared: &Shared,
        broker: BrokerIndex,
        request: StreamCopyRequest<'_>,
        now: Time,
        batch: &mut Batch,
    ) -> Result<Option<DropReason>, Full> {
        let StreamCopyRequest { site, stream, key, payload } = request;
        // An oversized frame would make the next broker close the bridge, for all tenants.
        if payload.len() > shared.max_payload_bytes as usize {
            return Ok(Some(DropReason::TooLarge));
        }
        let is_own = broker == shared.own;
        let subject = if is_own {
            format!("{COPY_PREFIX}{stream}")
        } else {
            replication_subject(SiteName::store_name(site), stream)
        };
        let inbox = format!("{COPY_INBOX_PREFIX}{key}");
        let (Ok(name), Ok(_)) = (RawName::parse(subject.as_bytes()), RawName::parse(inbox.as_bytes())) else {
            return Ok(Some(DropReason::Malformed));
        };

        let destination = Destination::of(self.tenant.id(), Class::Ctrl, name);
        let pattern = Message::template(&self.tenant, destination, &self.sender, shared.incarnation());
        let reply_token = Some(self.session.id());
        let message = Message { reply: inbox.as_bytes(), payload, reply_token, groups_only: true, ..pattern };
        reliable::flush_if_large(batch, shared, now);
        if is_own {
            shared.reliable.home.push(&message, None, now)?;
        } else {
            let store = TargetBroker::home(broker, HomeGroup::Serves);
            publish_to_broker(shared, &self.session, self.tenant.table().routes(), store, &message, now, batch)?;
        }
        Ok(None)
    }
}
