//! Computes this broker's step of a *trace*: a dry run that shows where a published message would go, or why it would
//! stop. No message is sent.
//!
//! A step checks the policy, searches the table, and reads the routes and lanes that a publish uses. It changes and
//! counts nothing. Every broker checks the policy again, so an agent learns only about subjects to which it may
//! publish. The agent gets the number of subscribers, as in the acknowledgement of a publish, but the names of only its
//! own sessions.

mod grants;
mod lanes;
mod rules;
mod similar;

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::access::bundle::Bundle;
use glocal_core::access::identity::{Principal, Role};
use glocal_core::deny::Deny;
use glocal_core::home::{HomeGroup, is_request};
use glocal_core::home_broker::HomeBroker;
use glocal_core::inquiry::is_inquiry;
use glocal_core::mesh::inboxes::is_inbox;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::stored::Interest;
use glocal_core::name::{Class, Destination, NodeId, RawName};
use glocal_core::policy::{Rule, Write};
use glocal_core::queue::session::Subscription;
use glocal_core::table::Match;
use glocal_core::tenant::Tenant;
use glocal_core::text::first_few;
use glocal_core::time::{Time, UnixTime};
use serde::{Deserialize, Serialize};

use super::QuestionError;
use super::reach::{Edges, cuts, unconnected};
use super::usage::{session_name, shown_filter};
use super::{InquiryRequester, Rank, agent_name};
use crate::deliver::home::{HomeCopy, ReceivingStore};
use crate::limits::TRACE_LISTED_MAX;
use crate::session::nats::USER_INFO;
use crate::shared::Shared;

/// Message to trace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Probe {
    /// Subject as its publisher writes it.
    pub subject: String,
    /// Class for a raw name; `live` by default.
    pub class: Option<String>,
    /// Publisher, `<region>/<agent>`; the requester by default.
    pub agent: Option<String>,
    /// Target brokers, if the message arrives over an edge. `None` if it is published at this broker.
    pub targets: Option<Vec<String>>,
    /// True if the first step has a [`Step::site`], so that the home gets no copy.
    pub has_site: bool,
}

/// Result at one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// This broker.
    pub node: String,
    /// Tenant of the trace.
    pub tenant: String,
    /// Subject as its publisher writes it.
    pub subject: String,
    /// Class of the message.
    pub class: String,
    /// Number of matching subscriptions here, without observers.
    pub subscriber_count: usize,
    /// Number of the matching subscriptions that are in queue groups, and so may not get this message.
    pub member_count: usize,
    /// Number of matching subscriptions of other tenants. It is zero unless the requester is a superuser.
    pub observer_count: usize,
    /// The first subscribers that the requester may see.
    pub subscribers: Vec<Subscriber>,
    /// Broker of the tenant's home or site, if that store receives the message.
    pub home: Option<String>,
    /// Name of the site, if that broker is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// True if the home handles the message as a request, and stores nothing.
    pub is_request: bool,
    /// True if the probe names an agent that has no session here.
    pub lacks_publisher: bool,
    /// Rule for a fleet that lets the publisher write the subject, if the requester may see that rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed_by: Option<String>,
    /// Next edges.
    pub onward: Vec<Onward>,
    /// The first queues in which the message would be delayed, though not lost.
    pub queues: Vec<Queue>,
    /// Reasons why the message does not reach some or all receivers.
    pub stops: Vec<Stop>,
    /// Number of further reasons, with the same causes.
    pub stops_omitted: usize,
    /// Filters that resemble the subject, if nothing matches.
    pub similar: Vec<String>,
    /// Human-readable caveats about the result.
    pub notes: Vec<String>,
}

/// Subscription that matches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Subscriber {
    /// `<region>/<agent>`, if the client has a name.
    pub agent: Option<String>,
    /// Number of the session.
    pub session: u64,
    /// Name of the session for `glocal disconnect`.
    pub session_name: String,
    /// Filter.
    pub filter: String,
    /// Queue group. One of its members gets the message.
    pub queue: Option<String>,
    /// Bytes that wait in the session's lane of this class.
    pub backlog_bytes: usize,
}

/// Edge that the message takes next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Onward {
    /// Name of the edge.
    pub edge: String,
    /// Broker at its other end.
    pub to: String,
    /// True if that broker only relays the sealed tenant, and cannot be queried.
    pub is_relay: bool,
    /// Target brokers behind the edge.
    pub targets: Vec<String>,
    /// Bytes that wait in the tenant's lane of this class.
    pub queued_bytes: usize,
}

/// Queue in which a message would wait.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Queue {
    /// Edge for which the message would wait; `None` for the queue of a subscriber.
    pub edge: Option<String>,
    /// Age of the oldest message in the queue.
    pub delay_ms: u64,
    /// Human-readable explanation.
    pub text: String,
}

/// Reason why a message stops.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stop {
    /// `refused`, `revoked`, `rule`, `other-tenant`, `no-subscriber`, `wrong-class`, `edge-tenant`, `edge-down`,
    /// `no-edge`, `confined`, `no-home` or `lane-full`.
    pub cause: String,
    /// Human-readable explanation.
    pub text: String,
}

/// Trace in one tenant.
#[derive(Clone, Copy, Debug)]
pub struct Tracer<'t> {
    /// State of this broker.
    pub shared: &'t Shared,
    /// Tenant of the inquiry.
    pub tenant: &'t Arc<Tenant>,
    /// Requester, which must be allowed to trace the probe.
    pub asker: &'t InquiryRequester,
    /// Role of the tenant's agents on this broker.
    pub role: Role,
    /// Edges of the fabric.
    pub edges: Edges<'t>,
    /// Current time.
    pub now: Time,
    /// Current date, for the expiry of grants.
    pub date: UnixTime,
}

/// Returns the suffix for a list of `length` items, of which only the first [`TRACE_LISTED_MAX`] are shown.
fn and_more(length: usize) -> String {
    match length.saturating_sub(TRACE_LISTED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    }
}

impl Step {
    fn stop(&mut self, cause: &str, text: String) {
        if self.stops.iter().filter(|stop| stop.cause == cause).count() < TRACE_LISTED_MAX {
            self.stops.push(Stop { cause: cause.to_owned(), text });
        } else {
            self.stops_omitted += 1;
        }
    }
}

impl Tracer<'_> {
    /// Returns this broker's step.
    ///
    /// # Errors
    /// [`QuestionError`], if the class or the agent is malformed.
    pub fn step(&self, probe: &Probe) -> Result<Step, QuestionError> {
        let class = match probe.class.as_deref() {
            Some(name) => Class::from_name(name).ok_or(QuestionError::Class)?,
            None => Class::Live,
        };
        let publisher = self.publisher(probe)?;
        let mut step = Step {
            node: self.shared.node.to_string(),
            tenant: self.tenant.id().to_string(),
            subject: probe.subject.clone(),
            class: class.as_str().to_owned(),
            ..Step::default()
        };
        if let Err(reason) = self.dry_run(&publisher, class, probe, &mut step) {
            let text = format!("the broker refuses the publish: {} ({reason})", reason.text(self.tenant.id().as_str()));
            step.stop("refused", text);
        }
        if probe.targets.is_none() && probe.subject.split('.').any(|token| matches!(token, "*" | ">")) {
            step.notes.push("in a publish, '*' and '>' are no wildcards; trace one subject".to_owned());
        }
        if probe.targets.is_none() && probe.subject.as_bytes() == USER_INFO {
            step.notes.push("if a NATS client sends this request, its broker answers it".to_owned());
        }
        Ok(step)
    }

    /// Adds a warning to the first step if the probe names an agent without a session here. Rules apply to any name,
    /// even a mistyped one.
    pub fn warn_of_absent_publisher(&self, probe: &Probe, bundle: &Bundle, step: &mut Step) {
        if probe.agent.is_none() || probe.targets.is_some() {
            return;
        }
        let Ok(publisher) = self.publisher(probe) else { return };
        let Some((region, agent)) = publisher.named() else { return };
        if self.shared.session_registry.has_session(self.tenant.key(), |other| other.named() == publisher.named()) {
            return;
        }
        step.lacks_publisher = true;
        if bundle.revoked_before(self.tenant.id(), region, agent, false).is_some() {
            let text = format!(
                "{region}/{agent} was revoked, and has no session here; the way holds only if it has joined again"
            );
            step.stop("revoked", text);
        } else {
            step.notes.push(format!(
                "{region}/{agent} has no session at this broker, and may not exist; compare the name with 'glocal sessions'"
            ));
        }
    }

    fn publisher(&self, probe: &Probe) -> Result<Arc<Principal>, QuestionError> {
        let Some(agent) = &probe.agent else { return Ok(Arc::clone(&self.asker.principal)) };
        let without_tenant = agent.strip_prefix(&format!("{}/", self.tenant.id())).filter(|rest| rest.contains('/'));
        let name = NodeId::parse(without_tenant.unwrap_or(agent))
            .map_err(|_| QuestionError::Publisher(self.tenant.id().to_string()))?;
        let region = name.region().clone();
        let agent = name.agent().clone();
        Ok(Arc::new(Principal::announced(self.tenant.id().clone(), Some(region), Some(agent)).with_role(self.role)))
    }

    /// Authorises and routes the message as a publish would, and records the results in `step`.
    fn dry_run(&self, publisher: &Arc<Principal>, class: Class, probe: &Probe, step: &mut Step) -> Result<(), Deny> {
        let policy = self.shared.policy();
        let translated = policy.translate(publisher, Some(class), probe.subject.as_bytes())?;
        let destination = Destination::qualify(publisher.tenant(), class, &translated.text)?;
        let class = destination.class();
        let name = destination.raw();
        class.as_str().clone_into(&mut step.class);
        match policy.authorize(publisher, Write(destination)) {
            Ok(permit) if *permit.rule() == Rule::Own && destination.tenant() == self.tenant.id().as_str() => {}
            Ok(permit) => {
                self.explain_foreign(&permit, step);
                return Ok(());
            }
            Err(Deny::CrossTenant) => {
                step.notes.push(grants::MISSING_GRANT_NOTE.to_owned());
                return Err(Deny::CrossTenant);
            }
            Err(Deny::DenyList | Deny::NotInAllowList) if destination.tenant() != self.tenant.id().as_str() => {
                step.stop("rule", grants::describe_missing_rule(destination.tenant()));
                return Ok(());
            }
            Err(reason @ (Deny::DenyList | Deny::NotInAllowList)) => {
                let why = self.explain_rule(reason, publisher, true, name);
                step.stop("rule", format!("the publisher may not write this name: {why}"));
                return Ok(());
            }
            Err(reason) => return Err(reason),
        }

        self.route(publisher, class, name, probe, step);
        Ok(())
    }

    /// Records the receivers here and the next edges of a permitted message, or explains why there are none.
    fn route(&self, publisher: &Arc<Principal>, class: Class, name: RawName<'_>, probe: &Probe, step: &mut Step) {
        let is_origin = probe.targets.is_none();
        if is_origin {
            step.allowed_by = self.fleet_rule(publisher, name);
        }
        step.is_request = is_request(name.as_str());
        let found = self.tenant.table().find(class, name, &self.tenant.section());
        let home = self.store_copy(name, &found, probe, step);

        // The origin chooses the target brokers, and later brokers take them from the probe.
        let mut targets = match &probe.targets {
            Some(names) => self.indexes(names),
            None => self.targets(&found),
        };
        let is_for_here = targets.remove(&self.shared.own) || is_origin;

        if is_for_here {
            self.list_subscribers(&found, class, step);
            self.list_withheld(&found, name, step);
            let shown_home = home.filter(|home| is_origin || home.broker == self.shared.own);
            step.home = shown_home.map(|home| self.name(home.broker));
            step.site = shown_home.and_then(|home| self.site_at(home.broker));
        }

        if is_origin {
            targets.extend(home.map(|home| home.broker).filter(|home| *home != self.shared.own));
        }
        let remote_home = home.filter(|home| targets.contains(&home.broker));
        let targets: Vec<_> = targets.into_iter().collect();
        for next in found.routes.by_edge(&targets) {
            self.list_edge(&next, class, remote_home, is_origin, step);
        }

        // This is decided before partitions are added to the stops, so that a missing match is explained as well.

        let is_unmatched = step.subscriber_count + step.observer_count == 0 && step.home.is_none();
        let is_unexplained = is_for_here && is_unmatched && step.stops.is_empty() && (!is_origin || targets.is_empty());
        if is_origin {
            self.list_cuts(step);
            self.list_unconnected(is_unexplained, step);
            self.list_grants(name, step);
        } else {
            for lost in targets.iter().filter(|target| found.routes.hop(**target).is_none()) {
                step.stop("edge-down", format!("this broker has no route to {}", self.name(*lost)));
            }
        }
        if is_unexplained {
            self.explain_no_match(class, name, step);
        }
    }

    /// Returns the copy for a store, if one can take the message.
    fn store_copy(&self, name: RawName<'_>, found: &Match, probe: &Probe, step: &mut Step) -> Option<HomeCopy> {
        let copy = if probe.targets.is_none() {
            HomeCopy::of(self.shared, self.tenant, name, found)?
        } else {
            let copy = HomeCopy::from_anywhere(self.shared, self.tenant, name, found);
            copy.filter(|copy| !probe.has_site || copy.store != ReceivingStore::Home)?
        };
        // Showing the store for an inquiry's subject would reveal whether a broker of that name exists.
        if (copy.group != HomeGroup::Serves && copy.store != ReceivingStore::Lost) || is_inquiry(name.as_str()) {
            return None;
        }
        let obstacle = match copy.store {
            ReceivingStore::Undecided => "this site has not read its streams yet, so the publisher waits",
            ReceivingStore::Lost => {
                "this broker has lost its streams, so the publish fails until its operator has settled that"
            }
            ReceivingStore::Home if self.is_standby(found) => {
                "no broker of the tenant's cell is active, so no stream can store it"
            }
            ReceivingStore::Home | ReceivingStore::NamedSite | ReceivingStore::OwnSite => return Some(copy),
        };
        step.stop("no-home", obstacle.to_owned());
        None
    }

    fn site_at(&self, broker: BrokerIndex) -> Option<String> {
        let brokers = self.shared.brokers();
        self.tenant.section().store_at(brokers.name(broker)?)?.site.map(ToString::to_string)
    }

    /// Returns true if the tenant's home is a cell without an active broker.
    fn is_standby(&self, found: &Match) -> bool {
        let section = self.tenant.section();
        let home_broker = section
            .streams
            .as_ref()
            .and_then(|terms| HomeBroker::find(&terms.home, &self.shared.brokers(), &found.routes));
        home_broker.is_some_and(|home_broker| home_broker.is_standby())
    }

    /// Returns the other brokers that may get a copy. All brokers with members of a queue group are included.
    fn targets(&self, found: &Match) -> BTreeSet<BrokerIndex> {
        let plain = found.edges.iter().flat_map(|edge| &edge.brokers).chain(&found.missed).copied();
        let shown = plain.filter(|broker| self.asker.rank == Rank::Superuser || !found.observers.contains(broker));
        shown.chain(found.groups.iter().flat_map(|group| &group.remotes).map(|remote| remote.broker)).collect()
    }

    /// Returns the named brokers. Brokers that the tenant has never reached are ignored like names that are not in the
    /// bundle, so that the requester cannot probe for brokers.
    fn indexes(&self, names: &[String]) -> BTreeSet<BrokerIndex> {
        let brokers = self.shared.brokers();
        let table = self.tenant.table();
        let routes = table.routes();
        let known = names.iter().filter_map(|name| brokers.index(&NodeId::parse(name).ok()?));
        known.filter(|index| *index == self.shared.own || routes.is_routed_or_missed(*index)).collect()
    }

    fn name(&self, broker: BrokerIndex) -> String {
        self.shared.brokers().name(broker).map(ToString::to_string).unwrap_or_default()
    }

    /// Returns true if the requester may see the identity of a subscriber.
    fn may_see(&self, subscriber: &Principal) -> bool {
        let is_itself = subscriber.named().is_some() && subscriber.named() == self.asker.principal.named();
        subscriber.tenant() == self.tenant.id() && (is_itself || self.asker.rank >= Rank::Administrator)
    }

    fn list_subscribers(&self, found: &Match, class: Class, step: &mut Step) {
        for sub in local_subscriptions(found) {
            if sub.is_observer() {
                step.observer_count += usize::from(self.asker.rank == Rank::Superuser);
                continue;
            }
            step.subscriber_count += 1;
            step.member_count += usize::from(sub.queue().is_some());
            let session = sub.session();
            let backlog = session.inbox().with(|lanes| lanes.backlog(class));
            let is_known = self.may_see(session.principal());
            if self.is_behind(backlog) {
                let who = match agent_name(session.principal()) {
                    Some(agent) if is_known => {
                        format!("session {} of {agent}", session_name(self.shared, session.id()))
                    }
                    _ => "a subscriber".to_owned(),
                };
                self.list_slow_subscriber(&who, class, backlog, step);
            }
            if is_known && step.subscribers.len() < TRACE_LISTED_MAX {
                step.subscribers.push(Subscriber {
                    agent: agent_name(session.principal()),
                    session: session.id(),
                    session_name: session_name(self.shared, session.id()),
                    filter: shown_filter(sub, true),
                    queue: sub.queue().map(ToString::to_string),
                    backlog_bytes: backlog.bytes,
                });
            }
        }
        if is_for_stored_sessions(found, class) {
            // The routing table has one entry for all absent sessions.
            step.subscriber_count = step.subscriber_count.max(1);
            let node = &self.shared.node;
            step.notes.push(format!("{node} queues it for stored MQTT sessions; 'glocal sessions' lists them"));
        }
    }

    /// Lists the subscribers from which the tenant's rules withhold the subject. Withheld inboxes of other agents are
    /// not listed, because every wide filter matches them.
    fn list_withheld(&self, found: &Match, name: RawName<'_>, step: &mut Step) {
        let withheld = found.withheld.iter().flat_map(|withheld| withheld.at_origin());
        for copy in withheld.filter(|copy| matches!(copy.reason, Deny::DenyList | Deny::NotInAllowList)) {
            let who = match agent_name(&copy.subscriber) {
                Some(agent) if self.may_see(&copy.subscriber) => agent,
                _ => "a subscriber".to_owned(),
            };
            let others = if copy.copies > 1 { format!(" and {} more", copy.copies - 1) } else { String::new() };
            let why = self.explain_rule(copy.reason, &copy.subscriber, false, name);
            step.stop("rule", format!("{who}{others} may not read this name: {why}"));
        }
    }

    fn list_cuts(&self, step: &mut Step) {
        for cut in cuts(self.shared, self.tenant, self.edges) {
            let shown: Vec<_> = cut.behind.iter().take(TRACE_LISTED_MAX).map(String::as_str).collect();
            let more = and_more(cut.behind.len());
            let text = format!("{}, so subscribers at {}{more} get nothing", cut.text, shown.join(", "));
            let cause = match (cut.is_down, cut.is_confined) {
                (true, _) => "edge-down",
                (false, true) => "confined",
                (false, false) => "edge-tenant",
            };
            step.stop(cause, text);
        }
    }

    /// Lists the tenant's brokers to which the plan has no path. A plan may separate parts of a fabric on purpose, so
    /// this is only a note if the message has a receiver.
    fn list_unconnected(&self, is_unexplained: bool, step: &mut Step) {
        let brokers = unconnected(self.shared, self.tenant, self.edges.head);
        if brokers.is_empty() {
            return;
        }
        let shown = first_few(brokers.iter(), TRACE_LISTED_MAX);
        let text = format!("the plan has no edge that leads to {shown}, so subscribers there get nothing");
        if is_unexplained {
            step.stop("no-edge", text);
        } else {
            step.notes.push(text);
        }
    }

    fn explain_no_match(&self, class: Class, name: RawName<'_>, step: &mut Step) {
        let table = self.tenant.table();
        let is_wanted = |other: &Class| {
            let found = table.find(*other, name, &self.tenant.section());
            // Acknowledged classes still wait for the subscribers of a broker that was lost a moment ago.
            let is_in_reach = local_subscriptions(&found).next().is_some()
                || self.targets(&found).iter().any(|target| found.routes.hop(*target).is_some());
            // Brokers whose filters are not known yet match every name.
            is_for_stored_sessions(&found, *other) || (found.responders && is_in_reach && table.unsynced().is_empty())
        };
        let others: Vec<_> = Class::ALL.into_iter().filter(|other| *other != class).filter(is_wanted).collect();
        if others.is_empty() {
            let text = if is_inbox(name.as_str()) {
                "no known subscription matches this inbox, so only the reply to a request that has come here can reach it"
            } else {
                step.similar = similar::filters(self.shared, self.tenant, &self.asker.principal, name);
                "no subscription and no stream within reach matches this name"
            };
            // There may be a subscriber behind a partition, so the partition is the only certain cause.
            if step.stops.is_empty() {
                step.stop("no-subscriber", text.to_owned());
            } else {
                step.notes.push(text.to_owned());
            }
        } else {
            let others: Vec<_> = others.into_iter().map(Class::as_str).collect();
            let text = format!("subscribers want this name in {}, but not in {}", others.join(" or "), class.as_str());
            step.stop("wrong-class", text);
        }
    }
}

/// Returns the matching subscriptions on this broker, with all members of queue groups.
fn local_subscriptions(found: &Match) -> impl Iterator<Item = &Arc<Subscription>> {
    let plain = found.sessions.iter().flat_map(|target| &target.subs);
    plain.chain(found.groups.iter().flat_map(|group| &group.locals)).filter(|sub| !sub.has_reached_max())
}

fn is_for_stored_sessions(found: &Match, class: Class) -> bool {
    class.is_reliable() && (found.queued.has(Interest::HERE) || found.has_jobs())
}
