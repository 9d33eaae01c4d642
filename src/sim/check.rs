//! Checks the invariants that hold once the simulation is idle: every routing table is correct, all queues are empty,
//! and all messages are accounted for. The module also runs the simulation until it is idle.

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::loss_report::Sent;
use glocal_core::keys::TenantKey;
use glocal_core::mesh::interest::Interest;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::TenantId;
use glocal_core::name::{Class, ClassSet, QueueGroup, RawFilter, RawName};
use glocal_core::queue::inbox::Lanes as _;
use glocal_core::tenant::Tenant;
use glocal_engine::driver::{Command, FAST_TICK_MS};
use glocal_engine::shared::link::Link;

use crate::broker::{Broker, QueuedCommand};
use crate::oracle::{Subscription, Violation, ensure};
use crate::world::World;

/// Maximum number of rounds until an undisturbed simulation comes to rest.
const SETTLE_ROUNDS_MAX: usize = 4_000;
/// Number of rounds after which the simulation skips ahead in time, to let timers fire.
const ROUNDS_BEFORE_SKIPPING: usize = 500;
/// Time that each of these later rounds skips, in milliseconds.
const SKIP_MS: u64 = 20;
/// Names that are looked up in every table.
const PROBES: [&str; 9] = ["a", "b", "a.a", "a.b", "b.a", "c.b", "a.b.c", "c.c.c", "b.b.a"];

impl World {
    /// Repairs all faults and waits until the simulation is at rest.
    pub(crate) fn rest(&mut self) -> Result<(), Violation> {
        self.heal();
        for node in 0..self.brokers.len() {
            self.restart(node)?;
        }
        self.end_limited_subscriptions();
        for broker in self.brokers.iter_mut().flatten() {
            broker.commands.push_back(QueuedCommand::Client(0, Command::EndStartup));
        }
        self.await_link_state()
    }

    /// Waits until the simulation is at rest.
    pub(crate) fn drain(&mut self) -> Result<(), Violation> {
        for round in 0..SETTLE_ROUNDS_MAX {
            if round > ROUNDS_BEFORE_SKIPPING {
                // The remaining work waits for a timer, for example messages that found a full lane.
                self.sleep(self.now.plus_millis(SKIP_MS));
            }
            // Even after the last fault, an end may close its bridge because the peer was silent for too long.
            for edge in 0..self.bridges.len() {
                self.dial(edge);
            }
            self.pump(true)?;
            for broker in self.brokers.iter_mut().flatten() {
                broker.driver.send_pending(self.now);
            }
            if self.is_idle() {
                let is_quiet = |broker: &Broker| {
                    broker.driver.control().is_quiet()
                        && broker.tenants.iter().flat_map(Tenant::handles).all(|one| one.loss_reports().is_settled())
                };
                if self.brokers.iter().flatten().all(is_quiet) {
                    return Ok(());
                }
                // Only timers remain: lost frames are retransmitted or requested when they are due.
                self.sleep(self.now.plus_millis(FAST_TICK_MS));
            }
            if let Some(next) = crate::world::fault::next_arrival(self) {
                self.now = self.now.max(next);
            }
        }
        Err(self.not_at_rest())
    }

    /// Returns the violation for a simulation that does not come to rest, with the parts that are still busy.
    fn not_at_rest(&self) -> Violation {
        let what = self.first_busy_part().unwrap_or_else(|| "brokers want what others have not told".to_owned());
        let describe_kept = |(node, broker): (usize, &Option<Broker>)| {
            let text = broker.as_ref().filter(|b| !b.shared.reliable.is_idle())?.shared.reliable.to_string();
            Some(format!("; node {node} keeps messages: {text}"))
        };
        let kept: String = self.brokers.iter().enumerate().filter_map(describe_kept).collect();
        Violation(format!("the world does not come to rest: {what}{kept}"))
    }

    fn is_idle(&self) -> bool {
        self.first_busy_part().is_none()
    }

    /// Returns a description of the first part that is not at rest.
    fn first_busy_part(&self) -> Option<String> {
        for (node, broker) in self.brokers.iter().enumerate() {
            let Some(broker) = broker else { return Some(format!("node {node} is dead")) };
            let links = broker.shared.links();
            let lanes = links.iter();
            let queued = lanes.map(|link| link.inbox().with(|lanes| lanes.sched().backlog_bytes())).sum::<usize>();
            let sent = links.iter().all(|link| link.outbox().with(|outbox| outbox.is_empty()));
            let waits = [
                (!broker.commands.is_empty(), "has commands to take"),
                (broker.driver.is_waiting() || !sent, "has something to tell its neighbours"),
                (queued > 0, "has messages in its lanes"),
                (!broker.shared.reliable.is_idle(), "waits for acknowledgements, or for what is missing"),
            ];
            if let Some((_, what)) = waits.iter().find(|(waits, _)| *waits) {
                return Some(format!("node {node} {what}"));
            }
        }
        let still = |bridge: &Option<crate::bridge::Bridge>| bridge.as_ref().is_some_and(|bridge| bridge.is_quiet());
        if let Some(edge) = self.bridges.iter().position(|bridge| !still(bridge)) {
            return Some(format!("edge {edge} is not up, or something is on its way over it"));
        }
        let client = self.clients.values().find(|client| !client.is_quiet());
        client.map(|client| format!("client {} waits", client.number))
    }

    /// Checks all invariants that hold at rest.
    pub(crate) fn check(&self) -> Result<(), Violation> {
        for client in self.clients.values() {
            client.check_responses()?;
        }
        for node in 0..self.brokers.len() {
            for tenant in 0..self.plan.tenants.len() {
                self.check_routes(node, tenant)?;
                self.check_table(node, tenant)?;
            }
            self.check_observers(node)?;
            self.check_leaks(node)?;
        }
        self.check_roots()?;
        self.check_loss_reports()?;
        self.check_account()
    }

    /// Checks that neighbours agree on which brokers have subscribers, by comparing their root hashes.
    fn check_roots(&self) -> Result<(), Violation> {
        for (number, edge) in self.plan.edges.iter().enumerate() {
            let root = |node: usize| {
                let broker = self.brokers[node].as_ref()?;
                Some(broker.driver.control().presence_root(broker.key(number)?))
            };
            let [a, b] = edge.ends;
            ensure!(root(a) == root(b), "edge {number}: nodes {a} and {b} hold {:?} and {:?}", root(a), root(b));
        }
        Ok(())
    }

    /// Checks that, in `live` and `tele`, the origin broker has the correct count of arrived copies, and counts each
    /// lost copy once.
    fn check_loss_reports(&self) -> Result<(), Violation> {
        for (node, broker) in self.running_brokers() {
            for tenant in &self.plan.tenants {
                let Some(held) = broker.tenants.by_id(tenant.as_str()) else { continue };
                for class in glocal_core::delivery::loss_report::CLASSES {
                    let mut lost = 0;
                    for handle in held.handles() {
                        lost += self.check_sent_copies(node, broker, handle, tenant, class)?;
                    }
                    let counted = held.counters().class(class).lost.value();
                    ensure!(
                        lost == counted,
                        "node {node}, {tenant}, {}: {lost} lost, {counted} counted",
                        class.as_str()
                    );
                }
            }
        }
        Ok(())
    }

    /// Returns the brokers that have not crashed, with their indexes.
    fn running_brokers(&self) -> impl Iterator<Item = (usize, &Broker)> {
        self.brokers.iter().enumerate().filter_map(|(node, broker)| Some((node, broker.as_ref()?)))
    }

    /// Checks the copies that `broker` has sent to each other broker for one handle of a tenant. Returns the number
    /// of lost copies.
    fn check_sent_copies(
        &self,
        node: usize,
        broker: &Broker,
        handle: &Tenant,
        tenant: &TenantId,
        class: Class,
    ) -> Result<u64, Violation> {
        let index = |node: usize| BrokerIndex(u32::try_from(node).unwrap_or(u32::MAX));
        let mut lost = 0;
        for (far, target) in self.running_brokers().filter(|(far, _)| *far != node) {
            let account = handle.loss_reports().with_sent(class, |sent| sent.get(&index(far)).map(Sent::totals));
            let Some((copies, arrived, missing)) = account.flatten() else { continue };
            lost += missing;
            let place = format!("node {node}, {tenant}, {}, to node {far}", class.as_str());
            ensure!(copies <= arrived + missing, "{place}: {copies} copies, {arrived} arrived, {missing} lost");

            // The counts are exact only if the target broker has never restarted.
            let is_exact = self.incarnations.get(far) == Some(&1);
            let there = target
                .tenants
                .by_key(handle.key())
                .map(|tenant| tenant.loss_reports().received(class, index(node), broker.shared.incarnation()));
            ensure!(!is_exact || there == Some(arrived), "{place}: {arrived} arrived, {there:?} say they");
            ensure!(
                !is_exact || copies == arrived + missing,
                "{place}: {copies} copies, {arrived} arrived, {missing} lost"
            );
        }
        Ok(lost)
    }

    /// Checks a broker's list of the other brokers that have observers of all tenants.
    fn check_observers(&self, node: usize) -> Result<(), Violation> {
        let Some(broker) = self.brokers[node].as_ref() else { return Ok(()) };
        let observes = |far: usize| {
            let here = self.oracle.clients.values().filter(|v| v.alive && v.node == far);
            here.flat_map(|v| v.subs.values()).any(|s| !s.ended && s.tenant.is_none())
        };
        let expected: Vec<BrokerIndex> = (0..self.brokers.len())
            .filter(|far| *far != node && observes(*far))
            .filter_map(|far| u32::try_from(far).map(BrokerIndex).ok())
            .collect();
        let known: Vec<BrokerIndex> = broker.driver.control().topology().observing().collect();
        ensure!(known == expected, "node {node}: {known:?} are known to observe, {expected:?} do");
        Ok(())
    }

    /// Returns the live subscriptions of one broker that reach one tenant.
    fn live_subscriptions(&self, node: usize, tenant: usize) -> Vec<(u32, &Subscription)> {
        let clients = self.oracle.clients.iter().filter(move |(_, v)| v.alive && v.node == node);
        clients
            .flat_map(|(number, v)| v.subs.values().map(move |s| (*number, s)))
            .filter(|(_, s)| !s.ended && s.tenant.is_none_or(|t| t == tenant))
            .collect()
    }

    /// Checks a broker's presence, interest and routing table for one tenant against the oracle.
    fn check_table(&self, node: usize, tenant: usize) -> Result<(), Violation> {
        let Some(broker) = self.brokers[node].as_ref() else { return Ok(()) };
        let Some(held) = broker.tenants.by_id(self.plan.tenants[tenant].as_str()) else {
            return Ok(());
        };
        let table = held.table();
        let place = format!("node {node}, tenant {tenant}");
        let control = broker.driver.control();
        let follows = control.interest().is_following(held.key());
        ensure!(table.in_sync() == follows, "{place}: in sync {}, followed {follows}", table.in_sync());
        let hops = self.plan.distances(node, tenant);
        let mut filters: BTreeSet<&str> =
            self.live_subscriptions(node, tenant).iter().map(|(_, s)| s.filter.as_str()).collect();
        let mut remote = 0;
        let mut present = Vec::new();
        for far in (0..self.brokers.len()).filter(|far| *far != node && hops.get(*far).is_some_and(Option::is_some)) {
            let (inboxes, mut announced): (Vec<_>, Vec<_>) =
                self.live_subscriptions(far, tenant).into_iter().partition(|(_, s)| s.local_only);
            // Observers of all tenants are announced once, not per tenant.
            let is_present = announced.iter().any(|(_, s)| s.tenant.is_some());
            if is_present && let Ok(index) = u32::try_from(far) {
                present.push(BrokerIndex(index));
            }
            if !follows {
                continue;
            }
            // A broker's inboxes are known only with its other subscriptions, or to a broker that follows inboxes.
            if !announced.is_empty() || control.interest().is_following_inboxes(held.key()) {
                announced.extend(inboxes);
            }
            filters.extend(announced.iter().map(|(_, s)| s.filter.as_str()));
            remote += announced.iter().filter_map(|(_, s)| interest_of(s)).collect::<BTreeSet<_>>().len();
        }
        let known = control.present(held.key());
        ensure!(known == present, "{place}: {known:?} are known to be present, {present:?} are");
        let known = control.interest().remote_filter_count(held.key());
        ensure!(known == remote, "{place}: {known} filters of others are known, they have {remote}");
        ensure!(
            table.filters() == filters.len(),
            "{place}: the table has {} filters, {} are wanted: {filters:?}",
            table.filters(),
            filters.len()
        );
        for probe in PROBES {
            for class in [Class::Live, Class::Bulk] {
                self.check_lookup(node, tenant, held, class, probe)?;
            }
        }
        Ok(())
    }

    /// Looks up one subject in a broker's table, and compares the targets, queue groups and local matches with the
    /// oracle.
    fn check_lookup(
        &self,
        node: usize,
        tenant: usize,
        held: &Arc<Tenant>,
        class: Class,
        name: &str,
    ) -> Result<(), Violation> {
        let Ok(raw) = RawName::parse(name.as_bytes()) else { return Ok(()) };
        let found = held.table().find(class, raw, &held.section());
        let hops = self.plan.distances(node, tenant);
        let mut plain = BTreeSet::new();
        let mut members = BTreeSet::new();
        for far in (0..self.brokers.len()).filter(|far| *far != node && hops.get(*far).is_some_and(Option::is_some)) {
            for (_, sub) in self.live_subscriptions(far, tenant) {
                if sub.matches(tenant, class, name) {
                    match &sub.queue {
                        Some(group) if !sub.observer => members.insert((group.clone(), far)),
                        _ => plain.insert(far),
                    };
                }
            }
        }
        let number = |index: &BrokerIndex| usize::try_from(index.0).unwrap_or(usize::MAX);
        let reached: BTreeSet<usize> = found.edges.iter().flat_map(|e| e.brokers.iter().map(number)).collect();
        let place = format!("node {node}, tenant {tenant}, {}.{name}", class.as_str());
        let control = self.brokers[node].as_ref().map(|broker| broker.driver.control());
        if let Some(control) = control
            && !control.interest().is_following(held.key())
        {
            // A broker without a publisher knows no remote filters, so it routes to every broker with a subscriber of
            // the tenant.
            let present: BTreeSet<usize> = control.present(held.key()).iter().map(number).collect();
            ensure!(reached == present, "{place}: goes to {reached:?}, present are {present:?}");
            return Ok(());
        }
        ensure!(reached == plain, "{place}: goes to {reached:?}, wanted by {plain:?}");
        let groups: BTreeSet<(String, usize)> = found
            .groups
            .iter()
            .flat_map(|g| g.remotes.iter().map(|remote| (g.name.as_str().to_owned(), number(&remote.broker))))
            .collect();
        ensure!(groups == members, "{place}: groups are {groups:?}, should be {members:?}");
        let here =
            self.live_subscriptions(node, tenant).into_iter().filter(|(_, s)| s.matches(tenant, class, name)).count();
        let locals = found.sessions.iter().map(|p| p.subs.len()).sum::<usize>()
            + found.groups.iter().map(|g| g.locals.len()).sum::<usize>();
        ensure!(here == locals, "{place}: {locals} subscriptions here, should be {here}");
        Ok(())
    }

    /// Checks that a broker leaks no subscriptions or lanes, and has refused nothing from honest peers.
    fn check_leaks(&self, node: usize) -> Result<(), Violation> {
        let Some(broker) = self.brokers[node].as_ref() else { return Ok(()) };
        let subscriptions: usize = self
            .oracle
            .clients
            .values()
            .filter(|v| v.alive && v.node == node)
            .map(|v| v.subs.values().filter(|s| !s.ended).count())
            .sum();
        let held = broker.driver.control().subscription_count();
        ensure!(held == subscriptions, "node {node} holds {held} subscriptions of {subscriptions}");
        for link in broker.shared.links().iter() {
            let entries = link.inbox().with(|lanes| lanes.sched().flow_count());
            ensure!(entries == 0, "node {node} keeps {entries} empty lanes");
            let refused = link.edge().refused.value();
            ensure!(refused == 0 || self.plan.liars, "node {node} refused {refused} things of honest peers");
        }
        for bridge in self.bridges.iter().flatten() {
            for end in &bridge.ends {
                // A tenant's own messages and granted ones have a lane for each class.
                let most = 2 * self.plan.tenants.len() * Class::ALL.len();
                ensure!(end.writer.lane_count() <= most, "bridge {} has too many lanes", bridge.number);
                ensure!(
                    end.writer.lane_count() == end.written_tap.lanes(),
                    "bridge {}: lanes were forgotten",
                    bridge.number
                );
            }
        }
        Ok(())
    }

    /// Checks that every copy of a message was received, counted as dropped, or lost with a broken bridge or broker.
    fn check_account(&self) -> Result<(), Violation> {
        for (tenant, id) in self.plan.tenants.iter().enumerate() {
            for class in Class::ALL {
                let mut made = 0;
                let mut met = 0;
                for (tenants, links) in self.counters.iter().zip(&self.links) {
                    let Some(held) = tenants.by_id(id.as_str()) else { continue };
                    met += links.iter().map(|link| ended_with_bridges(link, held.key(), class)).sum::<u64>();
                    let counters = held.counters().class(class);
                    made += counters.delivered.value() + counters.relayed_out.value();
                    met += counters.relayed_in.value();
                    met += [DropReason::LaneFull, DropReason::Aged, DropReason::Gone, DropReason::EdgeTenant]
                        .map(|reason| counters.drops(reason))
                        .iter()
                        .sum::<u64>();
                }
                let key = (tenant, class.code());
                met += self.received.get(&key).copied().unwrap_or(0) + self.lost.get(&key).copied().unwrap_or(0);
                let what = format!("tenant {tenant}, {}: {made} copies, {met} accounted for", class.as_str());
                let exact = !self.faulted && !self.plan.liars;
                ensure!(made <= met, "lost without a trace: {what}");
                ensure!(made == met || !exact, "counted too often: {what}");
            }
        }
        Ok(())
    }
}

/// Returns the number of frames that were still queued in a lane when one of its bridges ended.
fn ended_with_bridges(link: &Link, tenant: TenantKey, class: Class) -> u64 {
    let wanted = (tenant, class, DropReason::Gone.code());
    let lost: Vec<_> = link.inbox().with(|lanes| lanes.lost().collect());
    lost.into_iter().filter(|lost| (lost.0, lost.1, lost.2) == wanted).map(|(.., frames)| frames).sum()
}

/// Returns a subscription in the form that other brokers receive.
fn interest_of(sub: &Subscription) -> Option<Interest> {
    // An observer is never a member of a queue group.
    let queue = if sub.observer { None } else { sub.queue.as_deref() };
    Some(Interest {
        filter: RawFilter::parse(sub.filter.as_bytes()).ok()?,
        classes: sub.class.map_or(ClassSet::ALL, ClassSet::one),
        queue: queue.map(QueueGroup::parse).transpose().ok()?,
        observer: sub.observer,
    })
}
