//! Remembers, by reply subject, the route back to requesters at other brokers. The number of these routes is limited,
//! and unused ones expire.
//!
//! A client may forward a request, by publishing another one with the same reply subject. That request *inherits* the
//! route: it names the broker of the first requester, and the reply is sent to both brokers.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::limits::{
    REPLY_ROUTE_RESERVED_BYTES, REPLY_ROUTE_SHORT_MS, REPLY_ROUTES_MAX, REPLY_ROUTES_RESERVED_DIVISOR,
    SWEPT_ENTRIES_MAX,
};
use crate::mesh::routes::BrokerIndex;
use crate::quota::memory::{Account, Reserved, Trim as _};
use crate::time::Time;

/// Lifetime of the record of a request that is still in transit to the responder, in milliseconds. The request and its
/// reply may both wait at a congested edge.
pub const IN_TRANSIT_MS: u64 = 600_000;

/// Session that waits for responses from a home.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Reply subject.
    pub inbox: Arc<str>,
    /// Broker of the session.
    pub origin: BrokerIndex,
    /// Token by which that broker finds the session.
    pub token: u64,
}

/// Route of a reply to a remote requester.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyRoute {
    /// Broker at which the request entered the mesh.
    pub origin: BrokerIndex,
    /// Token of the requester at that broker.
    pub token: u64,
    /// Broker of the first requester, if the request was forwarded.
    pub inherited: Option<BrokerIndex>,
}

impl ReplyRoute {
    /// Returns the route of a request that was not forwarded.
    #[must_use]
    pub const fn direct(origin: BrokerIndex, token: u64) -> Self {
        Self { origin, token, inherited: None }
    }
}

/// Reply routes of one tenant, by reply subject. Their number is limited, and each expires some time after its last
/// use.
#[derive(Debug, Default)]
pub struct ReplyRoutes {
    len: AtomicUsize,
    held: Mutex<RouteMap>,
}

#[derive(Debug)]
struct Entry {
    route: ReplyRoute,
    used_at: Time,
    lifetime_ms: u64,
    is_answered: bool,
}

impl Entry {
    /// Returns false if the route is unlikely to be used again.
    fn is_wanted(&self, now: Time) -> bool {
        let is_done = self.is_answered && now >= self.used_at.plus_millis(REPLY_ROUTE_SHORT_MS);
        !is_done && !self.is_expired(now)
    }

    fn is_expired(&self, now: Time) -> bool {
        now >= self.used_at.plus_millis(self.lifetime_ms)
    }
}

#[derive(Debug, Default)]
struct RouteMap {
    routes: HashMap<Box<str>, Entry>,

    /// Memory of the routes in bytes, and its reservation in the tenant's account.
    bytes: usize,
    memory: Option<Reserved>,
}

impl RouteMap {
    fn retain(&mut self, stays: impl Fn(&Entry) -> bool) {
        self.routes.retain(|_, entry| stays(entry));
        self.routes.trim();
        self.bytes = self.routes.keys().map(|subject| held_bytes(subject)).sum();
        let _ = self.reserve(0);
    }

    /// Removes at least a quarter of the routes, so that one pass frees capacity for many new ones. Routes that are
    /// unlikely to be used are removed first. Then the brokers with the most routes lose their least recently used
    /// ones.
    fn evict(&mut self, now: Time) {
        let kept_max = self.routes.len() * 3 / 4;
        let mut uses: HashMap<BrokerIndex, Vec<Time>> = HashMap::new();
        for entry in self.routes.values().filter(|entry| entry.is_wanted(now)) {
            uses.entry(entry.route.origin).or_default().push(entry.used_at);
        }
        let share = fair_share(uses.values().map(Vec::len).collect(), kept_max);
        // For each broker above its share, find the last use of the newest route that must be evicted.
        let mut last_evicted: HashMap<BrokerIndex, Time> = HashMap::new();
        for (origin, uses) in uses.iter_mut().filter(|(_, uses)| uses.len() > share) {
            let (_, cutoff, _) = uses.select_nth_unstable_by_key(share, |used| Reverse(*used));
            last_evicted.insert(*origin, *cutoff);
        }

        let is_recent = |entry: &Entry| last_evicted.get(&entry.route.origin).is_none_or(|last| entry.used_at > *last);
        self.retain(|entry| entry.is_wanted(now) && is_recent(entry));
        self.routes.shrink_to(2 * self.routes.len());
    }

    /// Reserves memory for the routes and `more` bytes. Returns false if the tenant has too little memory left.
    fn reserve(&mut self, more: usize) -> bool {
        self.memory.as_mut().is_none_or(|memory| memory.resize_in_steps(self.bytes + more))
    }

    /// Returns true if the limits allow one more route, and reserves its memory.
    fn try_reserve_route(&mut self, subject: &str) -> bool {
        let more = held_bytes(subject);
        let bytes_max = match &self.memory {
            Some(memory) => memory.limit() / REPLY_ROUTES_RESERVED_DIVISOR,
            None => usize::MAX,
        };
        self.routes.len() < REPLY_ROUTES_MAX && self.bytes + more <= bytes_max && self.reserve(more)
    }
}

/// Returns the largest limit for each of `counts` with which their sum is at most `total`. This is their max-min fair
/// share.
fn fair_share(mut counts: Vec<usize>, mut total: usize) -> usize {
    counts.sort_unstable();
    let mut left = counts.len();
    for count in counts {
        if count * left > total {
            return total / left;
        }
        total -= count;
        left -= 1;
    }
    usize::MAX
}

/// Returns the memory of one route, in bytes.
const fn held_bytes(subject: &str) -> usize {
    subject.len() + REPLY_ROUTE_RESERVED_BYTES
}

impl ReplyRoutes {
    /// Returns an empty map that reserves its memory in `account`.
    #[must_use]
    pub fn charged_to(account: Arc<Account>) -> Self {
        let held = RouteMap { memory: Some(Reserved::new(account)), ..RouteMap::default() };
        Self { len: AtomicUsize::new(0), held: Mutex::new(held) }
    }

    /// Stores the route of replies to `subject`, until it was unused for `lifetime_ms`. A full map first evicts other
    /// routes. Returns false if the tenant still has no memory for it.
    pub fn remember(&self, subject: &str, route: ReplyRoute, lifetime_ms: u64, now: Time) -> bool {
        let mut held = self.held.lock();
        if !held.routes.contains_key(subject) {
            if !held.try_reserve_route(subject) {
                held.evict(now);
                if !held.try_reserve_route(subject) {
                    return false;
                }
            }
            held.bytes += held_bytes(subject);
        }
        held.routes.insert(Box::from(subject), Entry { route, used_at: now, lifetime_ms, is_answered: false });
        self.len.store(held.routes.len(), Ordering::Release);
        true
    }

    /// Returns the broker that sent the request with a reply subject. The route may have expired since the last sweep.
    #[must_use]
    pub fn origin_of(&self, subject: &str) -> Option<BrokerIndex> {
        self.held.lock().routes.get(subject).map(|entry| entry.route.origin)
    }

    /// Returns the broker of the first requester with a reply subject. The route may have expired since the last sweep.
    #[must_use]
    pub fn requester_of(&self, subject: &str) -> Option<BrokerIndex> {
        let route = self.held.lock().routes.get(subject)?.route;
        Some(route.inherited.unwrap_or(route.origin))
    }

    /// Returns true if there are no routes.
    pub fn is_empty(&self) -> bool {
        self.len.load(Ordering::Acquire) == 0
    }

    /// Returns true if a requester at another broker waits for replies to `subject`.
    #[must_use]
    #[inline]
    pub fn is_awaited(&self, subject: &str, now: Time) -> bool {
        // The check for an empty map avoids the lock.
        !self.is_empty() && self.held.lock().routes.get(subject).is_some_and(|entry| !entry.is_expired(now))
    }

    /// Returns the time since the route of `subject` was stored or last used, in milliseconds.
    #[must_use]
    pub fn idle_ms(&self, subject: &str, now: Time) -> Option<u64> {
        self.held.lock().routes.get(subject).map(|entry| now.micros_since(entry.used_at) / 1000)
    }

    /// Returns the route of `subject`, and restarts its lifetime.
    #[must_use]
    pub fn find(&self, subject: &str, now: Time) -> Option<ReplyRoute> {
        if self.is_empty() {
            return None;
        }
        let mut held = self.held.lock();
        let entry = held.routes.get_mut(subject)?;
        if entry.is_expired(now) {
            held.routes.remove(subject);
            held.routes.trim();
            held.bytes -= held_bytes(subject);
            self.len.store(held.routes.len(), Ordering::Release);
            return None;
        }
        entry.used_at = now;
        entry.is_answered = true;
        Some(entry.route)
    }

    /// Removes at most [`SWEPT_ENTRIES_MAX`] expired routes. Returns true if more may be left.
    pub fn sweep(&self, now: Time) -> bool {
        if self.is_empty() {
            return false;
        }
        let held = &mut *self.held.lock();
        let before = held.routes.len();
        for (subject, _) in held.routes.extract_if(|_, entry| entry.is_expired(now)).take(SWEPT_ENTRIES_MAX) {
            held.bytes -= held_bytes(&subject);
        }
        let may_have_more = !held.routes.is_empty() && before - held.routes.len() == SWEPT_ENTRIES_MAX;
        if !may_have_more {
            held.routes.trim();
        }
        // Shrinking the reservation cannot fail.
        let _ = held.reserve(0);
        self.len.store(held.routes.len(), Ordering::Release);
        may_have_more
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::TenantKey;
    use crate::quota::memory::{MemoryLimits, Pool};

    const LIFETIME_MS: u64 = REPLY_ROUTE_SHORT_MS;
    const ROUTE: ReplyRoute = ReplyRoute::direct(BrokerIndex(3), 9);

    #[test]
    fn reply_routes_last_for_their_lifetime_after_their_last_use() {
        let routes = ReplyRoutes::default();
        assert_eq!(routes.find("r", Time(0)), None);
        assert!(routes.remember("r", ROUTE, LIFETIME_MS, Time(0)));
        assert_eq!(routes.find("r", Time::from_millis(29_000)), Some(ROUTE));
        assert_eq!(routes.find("r", Time::from_millis(58_000)), Some(ROUTE), "renewed by use");
        assert_eq!(routes.find("r", Time::from_millis(88_001)), None);
    }

    #[test]
    fn reply_routes_leave_most_of_their_tenants_memory_to_sessions() {
        let pool = Arc::new(Pool::new(MemoryLimits::of_node(8 << 20)));
        let routes = ReplyRoutes::charged_to(pool.open(TenantKey(0)));
        let subject = |number: usize| format!("{number:0>1000}");
        assert!((0..5_000).all(|n| routes.remember(&subject(n), ROUTE, LIFETIME_MS, Time(n as u64))));
        let remembered = routes.len.load(Ordering::Acquire);
        assert!((150..250).contains(&remembered), "{remembered}");
        assert!(pool.reserved() <= 256 << 10);
        assert_eq!(routes.find(&subject(4_999), Time(5_000)), Some(ROUTE));
        while routes.sweep(Time::from_millis(2 * LIFETIME_MS)) {}
        assert_eq!(pool.reserved(), 0);
    }

    #[test]
    fn a_full_table_forgets_the_oldest_routes() {
        let routes = ReplyRoutes::default();
        let last = REPLY_ROUTES_MAX as u64;
        assert!((0..=last).all(|n| routes.remember(&format!("r{n}"), ROUTE, LIFETIME_MS, Time(n))));
        let found = [0, last / 4 - 1, last / 4, last].map(|n| routes.find(&format!("r{n}"), Time(last)).is_some());
        assert_eq!(found, [false, false, true, true]);
    }

    #[test]
    fn a_full_table_evicts_answered_routes_first_and_then_those_of_the_largest_broker() {
        let routes = ReplyRoutes::default();
        let of_quiet_broker = ReplyRoute::direct(BrokerIndex(4), 1);
        assert!(routes.remember("slow", of_quiet_broker, IN_TRANSIT_MS, Time(0)));
        assert!(routes.remember("done", of_quiet_broker, IN_TRANSIT_MS, Time(1)));
        assert!(routes.find("done", Time(2)).is_some());

        let later = |number: u64| Time(Time::from_millis(2 * LIFETIME_MS).0 + number);
        let flood = 3 * REPLY_ROUTES_MAX as u64;
        assert!((0..flood).all(|n| routes.remember(&format!("r{n}"), ROUTE, IN_TRANSIT_MS, later(n))));
        let newest = format!("r{}", flood - 1);
        let awaited = ["slow", "done", "r0", &newest].map(|subject| routes.is_awaited(subject, later(flood)));
        assert_eq!(awaited, [true, false, false, true]);
    }

    #[test]
    fn requests_in_transit_outlast_a_queue_but_displace_no_newer_route() {
        let routes = ReplyRoutes::default();
        let last = REPLY_ROUTES_MAX as u64;
        assert!((1..last).all(|n| routes.remember(&format!("r{n}"), ROUTE, IN_TRANSIT_MS, Time(n))));
        let later = Time::from_millis(4 * LIFETIME_MS);
        assert!(
            routes.remember("new", ROUTE, LIFETIME_MS, later) && routes.remember("newer", ROUTE, LIFETIME_MS, later)
        );
        assert_eq!(["r1", "r60000", "new"].map(|subject| routes.is_awaited(subject, later)), [false, true, true]);
    }

    #[test]
    fn expired_routes_go_in_pieces_and_leave_no_memory_behind() {
        let routes = ReplyRoutes::default();
        assert!((0..5_000).all(|number| routes.remember(&number.to_string(), ROUTE, LIFETIME_MS, Time(0))));
        let end = Time::from_millis(LIFETIME_MS);
        assert!(routes.sweep(end));
        assert_eq!(routes.len.load(Ordering::Acquire), 5_000 - SWEPT_ENTRIES_MAX);
        while routes.sweep(end) {}
        assert_eq!(routes.held.lock().routes.allocation_size(), 0);
    }
}
