//! Oracle: decides which messages each client may and must receive. It uses the plan and the requests of clients, never
//! the engine.
//!
//! These invariants always hold:
//!
//! - Only superusers receive messages of other tenants. Responses to requests under a grant are checked in `calls.rs`
//!   instead.
//! - No client receives a message that was refused, forged or never sent.
//! - No subscription receives a message twice.
//! - Messages of one publisher and class arrive in order, except redeliveries in a queue group and responses under a
//!   grant.
//! - At most one member of a queue group receives a message, unless it is redelivered in a reliable class.
//!
//! Without changes and faults, exactly the right clients receive each message.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::call::is_reply_subject;
use glocal_core::name::Class;

use crate::plan::Plan;

/// Violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub String);

/// Returns a [`Violation`] unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)*) => {
        if !$condition {
            return Err($crate::oracle::Violation(format!($($text)*)));
        }
    };
}
pub(crate) use ensure;

/// Message id: publisher, class, number.
pub(crate) type MessageId = (u32, u8, u32);

/// Subscription as the client requested it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscription {
    /// Raw filter.
    pub(crate) filter: String,
    /// Class, if the subscription is for one class only.
    pub(crate) class: Option<Class>,
    /// Tenant; `None` for all tenants.
    pub(crate) tenant: Option<usize>,
    /// True if the client used a qualified name.
    pub(crate) qualified: bool,
    /// Queue group.
    pub(crate) queue: Option<String>,
    /// True for a reply inbox, which causes no presence.
    pub(crate) local_only: bool,
    /// True if the client set a limit on the deliveries. The oracle does not track how many remain.
    pub(crate) has_delivery_limit: bool,
    /// True if the client has unsubscribed.
    pub(crate) ended: bool,
    /// True for an observer: a superuser's subscription outside its own tenant, which does not count as a responder.
    pub(crate) observer: bool,
    /// Number of deliveries.
    pub(crate) delivered: u64,
    /// True if the simulation has been idle since the subscription was made, so that it has reached every broker.
    pub(crate) settled: bool,
}

impl Subscription {
    /// Returns true if the subscription matches a message.
    pub(crate) fn matches(&self, tenant: usize, class: Class, name: &str) -> bool {
        self.tenant.is_none_or(|t| t == tenant)
            && self.class.is_none_or(|c| c == class)
            && filter_matches(&self.filter, name)
    }
}

/// Returns true if a filter matches a name. Independent of the engine's matcher.
pub(crate) fn filter_matches(filter: &str, name: &str) -> bool {
    let mut names = name.split('.');
    for token in filter.split('.') {
        match (token, names.next()) {
            (">", Some(_)) => return true,
            ("*", Some(_)) => {}
            (token, Some(other)) if token == other => {}
            _ => return false,
        }
    }
    names.next().is_none()
}

/// Client from the oracle's view.
#[derive(Clone, Debug)]
pub(crate) struct ClientView {
    /// Tenant.
    pub(crate) tenant: usize,
    /// Broker.
    pub(crate) node: usize,
    /// True for a superuser.
    pub(crate) superuser: bool,
    /// True if the client receives its own messages.
    pub(crate) echo: bool,
    /// True if the client is connected.
    pub(crate) alive: bool,
    /// Sender name that subscribers of the same tenant see.
    pub(crate) sender_name: String,
    /// Subscriptions. Ended ones are removed when the simulation is at rest.
    pub(crate) subs: BTreeMap<u32, Subscription>,
}

/// Published message.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    /// Tenant.
    pub(crate) tenant: usize,
    /// Class.
    pub(crate) class: Class,
    /// Raw name.
    pub(crate) name: String,
    /// Broker at which the message entered.
    pub(crate) node: usize,
    /// True if policy must refuse the message.
    pub(crate) is_forbidden: bool,
    /// Size of the payload in bytes.
    pub(crate) payload_bytes: usize,
    /// Deliveries: (client, subscription).
    pub(crate) deliveries: BTreeSet<(u32, u32)>,
    /// Number of deliveries per queue group.
    pub(crate) groups: BTreeMap<String, u32>,
    /// Targets, once the origin broker has read the message.
    pub(crate) entered: Option<Entered>,
}

/// Entry of a message into the mesh.
#[derive(Clone, Debug)]
pub(crate) struct Entered {
    /// Incarnation of the origin broker.
    pub(crate) incarnation: u64,
    /// Target brokers for plain subscriptions with their incarnations, including the origin broker.
    pub(crate) chosen: BTreeMap<usize, u64>,
}

/// One delivery as a client received it.
#[derive(Debug)]
pub(crate) struct Delivered {
    /// Name as delivered.
    pub(crate) name: String,
    /// Subscriptions.
    pub(crate) sids: Vec<u32>,
    /// Sender that the broker names.
    pub(crate) sender: String,
    /// Class.
    pub(crate) class: Class,
    /// Reply subject.
    pub(crate) reply: String,
    /// Id in the payload; `None` if the payload does not come from the simulation.
    pub(crate) id: Option<MessageId>,
    /// Size of the payload in bytes.
    pub(crate) payload_bytes: usize,
    /// True if the delivery is marked as redelivered: another client may have received the message before.
    pub(crate) redelivered: bool,
}

/// State of all clients and messages.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    /// Clients by number.
    pub(crate) clients: BTreeMap<u32, ClientView>,
    /// Messages that may be in transit.
    pub(crate) messages: BTreeMap<MessageId, Message>,
    /// Number of the last message by client, subscription, publisher, tenant and class.
    last: BTreeMap<(u32, u32, u32, usize, u8), u32>,
}

impl Oracle {
    /// Records one delivery.
    pub(crate) fn deliver(
        &mut self,
        plan: &Plan,
        client: u32,
        id: MessageId,
        delivered: &Delivered,
    ) -> Result<(), Violation> {
        let Delivered { name, sids, sender, class, payload_bytes, redelivered, .. } = delivered;
        let publisher = self.clients.get(&id.0).cloned();
        let message = self.messages.get_mut(&id);
        let Some((message, publisher)) = message.zip(publisher) else {
            return Err(Violation(format!("client {client} got message {id:?}, which nobody sent")));
        };
        let Some(view) = self.clients.get_mut(&client) else {
            return Err(Violation(format!("no client {client}")));
        };
        let own = view.tenant;
        let of = message.tenant;
        ensure!(own == of || view.superuser, "isolation: client {client} of tenant {own} got {id:?} of tenant {of}");
        ensure!(!message.is_forbidden, "client {client} got {id:?}, which policy must have refused");
        ensure!(*class == message.class && *payload_bytes == message.payload_bytes, "message {id:?} was changed");
        let tenant_id = plan.tenants.get(of).map_or("", |t| t.as_str());
        let qualified = format!("T.{tenant_id}.{}.{}", class.as_str(), message.name);
        let publisher_tenant = plan.tenants.get(publisher.tenant).map_or("", |t| t.as_str());
        let expected = if publisher.tenant == of { publisher.sender_name.as_str() } else { publisher_tenant };
        ensure!(*sender == expected, "message {id:?} of {expected} was told to be of {sender}");
        ensure!(!sids.is_empty(), "a delivery for no subscription");
        for sid in sids {
            let Some(sub) = view.subs.get_mut(sid) else {
                return Err(Violation(format!(
                    "client {client} got {id:?} for subscription {sid}, which it never made"
                )));
            };
            ensure!(sub.matches(of, *class, &message.name), "{} does not match '{}'", message.name, sub.filter);
            let form = if sub.qualified { qualified.as_str() } else { message.name.as_str() };
            ensure!(*name == form, "'{name}' was delivered, '{form}' expected");
            ensure!(
                message.deliveries.insert((client, *sid)),
                "client {client} got {id:?} twice for subscription {sid}"
            );
            sub.delivered += 1;
            // A queue group member that gets a redelivery may already have received later messages.
            let is_redelivery = *redelivered && sub.queue.is_some();
            ensure!(is_redelivery || !redelivered, "message {id:?} says to be redelivered, for subscription {sid}");
            // The response to a call uses different lanes from the other messages of its publisher.
            if !is_redelivery && !is_reply_subject(&message.name) {
                let last = self.last.insert((client, *sid, id.0, of, id.1), id.2);
                ensure!(last.is_none_or(|last| last < id.2), "order: client {client} got {id:?} after {last:?}");
            }
            if let (Some(group), false) = (sub.queue.clone(), sub.observer) {
                let served = message.groups.entry(group.clone()).or_insert(0);
                *served += 1;
                let may_be_duplicate = is_redelivery && class.is_reliable();
                ensure!(may_be_duplicate || *served <= 1, "message {id:?} went to {served} members of group '{group}'");
            }
        }
        Ok(())
    }

    /// Returns the subscriptions that must receive a message if nothing changes or fails: all plain ones, and for every
    /// group the candidates, of which exactly one must receive it.
    fn expected(&self, plan: &Plan, message: &Message, publisher: u32) -> (BTreeSet<(u32, u32)>, GroupChoices) {
        let hops = plan.distances(message.node, message.tenant);
        let mut plain = BTreeSet::new();
        let mut groups: BTreeMap<String, Vec<(u32, u32, u32)>> = BTreeMap::new();
        for (client, view) in self.clients.iter().filter(|(_, v)| v.alive) {
            let Some(distance) = hops[view.node] else { continue };
            if *client == publisher && !view.echo {
                continue;
            }
            for (sid, sub) in &view.subs {
                if sub.ended || !sub.matches(message.tenant, message.class, &message.name) {
                    continue;
                }
                match &sub.queue {
                    Some(group) if !sub.observer => {
                        groups.entry(group.clone()).or_default().push((distance, *client, *sid));
                    }
                    _ => {
                        plain.insert((*client, *sid));
                    }
                }
            }
        }
        let nearest = |members: Vec<(u32, u32, u32)>| {
            let best = members.iter().map(|m| m.0).min();
            members.into_iter().filter(|m| Some(m.0) == best).map(|(_, client, sid)| (client, sid)).collect()
        };
        (plain, groups.into_iter().map(|(group, members)| (group, nearest(members))).collect())
    }

    /// Returns true if a request would find a responder.
    pub(crate) fn has_responders(&self, plan: &Plan, message: &Message, publisher: u32) -> bool {
        let (plain, groups) = self.expected(plan, message, publisher);
        let counts = |(client, sid): &(u32, u32)| {
            self.clients.get(client).and_then(|v| v.subs.get(sid)).is_some_and(|sub| !sub.observer)
        };
        plain.iter().any(counts) || !groups.is_empty()
    }

    /// Checks that every message reached exactly the expected subscriptions, after a phase without changes and faults.
    /// Up to `left_out` copies of reliable classes for observers may be missing, because their queues were full.
    pub(crate) fn check_exact(&self, plan: &Plan, left_out: u64) -> Result<(), Violation> {
        let mut excused: BTreeSet<(MessageId, usize)> = BTreeSet::new();
        for (id, message) in self.messages.iter().filter(|(_, m)| !m.is_forbidden) {
            let (plain, groups) = self.expected(plan, message, id.0);
            let mut got = message.deliveries.clone();
            for (group, members) in &groups {
                let served: Vec<_> = got.intersection(members).copied().collect();
                let [member] = served[..] else {
                    return Err(Violation(format!(
                        "message {id:?} '{}' went to {served:?} of group '{group}' {members:?}",
                        message.name
                    )));
                };
                got.remove(&member);
            }
            // Excuse the missing copies for observers on other brokers, up to the number that was dropped.
            let mut missing = Vec::new();
            for subscription in plain.difference(&got) {
                if message.class.is_reliable()
                    && let Some(node) = self.observer_node(*subscription)
                    && node != message.node
                    && (excused.contains(&(*id, node)) || (excused.len() as u64) < left_out)
                {
                    excused.insert((*id, node));
                } else {
                    missing.push(subscription);
                }
            }
            let surplus: Vec<_> = got.difference(&plain).collect();
            ensure!(
                missing.is_empty() && surplus.is_empty(),
                "message {id:?} '{}' of node {}: missing {missing:?}, surplus {surplus:?}",
                message.name,
                message.node
            );
        }
        Ok(())
    }

    /// Returns the broker of a client's subscription, if that subscription is an observer.
    fn observer_node(&self, (client, sid): (u32, u32)) -> Option<usize> {
        let view = self.clients.get(&client)?;
        if view.subs.get(&sid)?.observer { Some(view.node) } else { None }
    }

    /// Checks that no `ctrl` or `bulk` message was lost between brokers that did not restart, after any faults. A
    /// message to one of these brokers must have reached every subscription that existed throughout. `incarnations`
    /// holds the brokers' current incarnations. Returns the number of deliveries checked.
    pub(crate) fn check_none_lost(&self, incarnations: &[u64]) -> Result<u64, Violation> {
        let mut checked = 0;
        let reliable = self.messages.iter().filter(|(_, m)| m.class.is_reliable() && !m.is_forbidden);
        for (id, message) in reliable {
            let lives_on = |node: usize, incarnation: u64| incarnations.get(node) == Some(&incarnation);
            let Some(entered) = message.entered.as_ref().filter(|e| lives_on(message.node, e.incarnation)) else {
                continue;
            };
            for (number, view) in self.clients.iter().filter(|(_, v)| v.alive) {
                let same_incarnation =
                    entered.chosen.get(&view.node).is_some_and(|incarnation| lives_on(view.node, *incarnation));
                if !same_incarnation || (*number == id.0 && !view.echo) {
                    continue;
                }
                let must_receive = |sub: &Subscription| {
                    let always_there = sub.settled && !sub.ended && !sub.has_delivery_limit;
                    let plain = sub.queue.is_none() && !sub.observer;
                    always_there && plain && sub.matches(message.tenant, message.class, &message.name)
                };
                for (sid, _) in view.subs.iter().filter(|(_, sub)| must_receive(sub)) {
                    checked += 1;
                    let got = message.deliveries.contains(&(*number, *sid));
                    ensure!(got, "message {id:?} '{}' was lost on its way to client {number}", message.name);
                }
            }
        }
        Ok(checked)
    }

    /// Removes messages and ended subscriptions when the simulation is at rest.
    pub(crate) fn rest(&mut self) {
        self.messages.clear();
        for view in self.clients.values_mut() {
            if view.alive {
                for sub in view.subs.values_mut() {
                    sub.settled = true;
                }
                view.subs.retain(|_, sub| !sub.ended);
            } else {
                view.subs.clear();
            }
        }
    }
}

/// For each queue group, the (client, subscription) pairs that may receive a message.
type GroupChoices = BTreeMap<String, BTreeSet<(u32, u32)>>;
