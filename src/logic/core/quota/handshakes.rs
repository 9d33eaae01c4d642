//! Limits the number of unfinished handshakes, and chooses which one to evict, so that a flood of connections cannot
//! lock out other clients.
//!
//! Any host that reaches a port can open connections, so connections without a verified certificate share a pool with a
//! fixed number of slots. When the pool is full, a new handshake evicts one from the network that holds the most slots.
//! So a flood from one network competes with itself, and a client from any other network is admitted at once. Between
//! networks with equally many slots, a handshake is evicted only while the broker waits for its peer. So a burst of
//! honest clients wastes none of the broker's work.
//!
//! A new handshake examines at most [`HANDSHAKE_CANDIDATES_MAX`] slots, spread over the pool. So its cost does not grow
//! with the pool, and it still finds a network that holds many slots.

// Addresses are only values here; nothing opens a socket.
use core::net::{IpAddr, Ipv6Addr};

use hashbrown::HashMap;

use crate::limits::HANDSHAKE_CANDIDATES_MAX;
use crate::time::Time;

/// Number of low bits of an IPv6 address that differ within a /64.
const IPV6_HOST_BITS: u32 = 64;

/// Source of connections for fairness: an IPv4 address, or an IPv6 /64, because one client can use all addresses of a
/// /64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Network(IpAddr);

impl From<IpAddr> for Network {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) >> IPV6_HOST_BITS << IPV6_HOST_BITS).into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

/// Slot of one handshake in its pool, with a number that distinguishes it from other users of that slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    slot: usize,
    number: u64,
}

/// Reason why a handshake gets no slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoSlot {
    /// The pool is full, and no handshake can be evicted: none is idle or belongs to a network with more slots.
    Refused,
    /// Too many evicted handshakes have not terminated yet, and each still holds a file descriptor. Retry when one has
    /// terminated.
    Wait,
}

/// Unfinished handshakes. `T` is the caller's handle for one handshake.
#[derive(Debug)]
pub struct HandshakePool<T> {
    slots: Vec<Option<Entry<T>>>,
    /// Indexes of empty slots.
    free: Vec<usize>,
    /// Number of slots that each network holds.
    networks: HashMap<Network, usize>,
    /// Number of evicted handshakes that have not terminated yet.
    closing: usize,
    next_number: u64,
    /// Index of the first slot that the last search for a victim has examined.
    next_candidate: usize,
}

#[derive(Debug)]
struct Entry<T> {
    network: Network,
    number: u64,
    handshake: T,
}

impl<T> Default for HandshakePool<T> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            networks: HashMap::new(),
            closing: 0,
            next_number: 0,
            next_candidate: 0,
        }
    }
}

impl<T> HandshakePool<T> {
    /// Number of handshakes in the pool.
    pub fn held(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Takes a slot for `handshake` in a pool of `max` slots. Returns its ticket and, if the pool was full, the evicted
    /// handshake, which the caller must close.
    ///
    /// `idle_from` returns the time from which a handshake counts as idle, or `None` while the broker works on it. An
    /// idle handshake can be evicted even by a network with equally many slots.
    ///
    /// # Errors
    /// [`NoSlot`].
    pub fn enter(
        &mut self,
        network: Network,
        handshake: T,
        max: usize,
        now: Time,
        idle_from: impl Fn(&T) -> Option<Time>,
    ) -> Result<(Ticket, Option<T>), NoSlot> {
        let evicted = if self.held() < max {
            None
        } else if self.closing < max {
            let ticket = self.victim(network, now, idle_from).ok_or(NoSlot::Refused)?;
            let victim = self.remove(ticket).ok_or(NoSlot::Refused)?;
            self.closing += 1;
            Some(victim)
        } else {
            return Err(NoSlot::Wait);
        };
        let number = self.next_number;
        self.next_number += 1;
        *self.networks.entry(network).or_insert(0) += 1;
        let held = Some(Entry { network, number, handshake });
        let slot = self.free.pop().unwrap_or(self.slots.len());
        match self.slots.get_mut(slot) {
            Some(free) => *free = held,
            None => self.slots.push(held),
        }
        Ok((Ticket { slot, number }, evicted))
    }

    /// Releases the slot of a handshake that has terminated. Must also be called for an evicted handshake.
    pub fn leave(&mut self, ticket: Ticket) {
        if self.remove(ticket).is_none() {
            self.closing = self.closing.saturating_sub(1);
        }
    }

    /// Returns the handshake to evict for a new one from `network`. Among the candidates from the networks with the
    /// most slots, counting the new handshake, this is the one that has been idle for longest.
    fn victim(&mut self, network: Network, now: Time, idle_from: impl Fn(&T) -> Option<Time>) -> Option<Ticket> {
        let count = |source: Network| self.networks.get(&source).copied().unwrap_or(0) + usize::from(source == network);

        // Each search starts at the next offset, so that every slot becomes a candidate over time.
        let step = (self.slots.len() / HANDSHAKE_CANDIDATES_MAX).max(1);
        self.next_candidate = (self.next_candidate + 1) % step;
        let slots = self.slots.iter().enumerate().skip(self.next_candidate);
        let candidates = slots.step_by(step).take(HANDSHAKE_CANDIDATES_MAX);

        // The smallest rank loses its slot: the largest network, then the longest idle time, then the oldest ticket.
        let ranks = candidates.filter_map(|(slot, held)| {
            let held = held.as_ref()?;
            let idle_at = idle_from(&held.handshake).unwrap_or(Time(u64::MAX));
            Some((std::cmp::Reverse(count(held.network)), idle_at, held.number, slot))
        });
        let (std::cmp::Reverse(victim_count), idle_at, number, slot) = ranks.min()?;
        if count(network) < victim_count || idle_at <= now { Some(Ticket { slot, number }) } else { None }
    }

    fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let held = self.slots.get_mut(ticket.slot)?.take_if(|held| held.number == ticket.number)?;
        self.free.push(ticket.slot);
        if let Some(count) = self.networks.get_mut(&held.network) {
            *count -= 1;
            if *count == 0 {
                self.networks.remove(&held.network);
            }
        }
        Some(held.handshake)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: Time = Time(1_000);

    fn network(address: &str) -> Network {
        Network::from(address.parse::<IpAddr>().unwrap())
    }

    /// A handshake for tests: its name, and the time from which it may be closed.
    type Named = (&'static str, Option<Time>);

    fn enter(
        pool: &mut HandshakePool<Named>,
        from: &str,
        handshake: Named,
        max: usize,
    ) -> Option<Option<&'static str>> {
        let entered = pool.enter(network(from), handshake, max, NOW, |(_, idle)| *idle);
        entered.ok().map(|(_, closed)| closed.map(|(name, _)| name))
    }

    const SILENT: Option<Time> = Some(Time(1));

    #[test]
    fn an_ipv6_site_counts_as_one_client_and_a_mapped_address_as_ipv4() {
        assert_eq!(network("2001:db8:0:1::1"), network("2001:db8:0:1:ffff::2"));
        assert_ne!(network("2001:db8:0:1::1"), network("2001:db8:0:2::1"));
        assert_eq!(network("::ffff:10.0.0.1"), network("10.0.0.1"));
        assert_ne!(network("10.0.0.1"), network("10.0.0.2"));
    }

    #[test]
    fn a_new_handshake_takes_the_place_of_the_network_that_has_most() {
        let mut pool = HandshakePool::default();
        for (from, name) in [("10.0.0.1", "flood 1"), ("10.0.0.2", "other"), ("10.0.0.1", "flood 2")] {
            assert_eq!(enter(&mut pool, from, (name, SILENT), 3), Some(None));
        }
        assert_eq!(enter(&mut pool, "10.0.0.3", ("client", None), 3), Some(Some("flood 1")));
        // Now each network has one place. The flood competes with itself.
        assert_eq!(enter(&mut pool, "10.0.0.1", ("flood 3", SILENT), 3), Some(Some("flood 2")));
        assert_eq!(pool.held(), 3);
    }

    #[test]
    fn the_busiest_network_loses_even_a_handshake_that_the_broker_works_on() {
        let mut pool = HandshakePool::default();
        for name in ["first", "second"] {
            enter(&mut pool, "10.0.0.1", (name, None), 2).unwrap();
        }
        assert_eq!(enter(&mut pool, "10.0.0.2", ("client", None), 2), Some(Some("first")));
    }

    #[test]
    fn between_equals_only_idle_handshakes_are_closed() {
        let mut pool = HandshakePool::default();
        enter(&mut pool, "10.0.0.1", ("works", None), 3).unwrap();
        enter(&mut pool, "10.0.0.2", ("has time left", Some(Time(NOW.0 + 1))), 3).unwrap();
        enter(&mut pool, "10.0.0.3", ("idle", Some(NOW)), 3).unwrap();
        assert_eq!(enter(&mut pool, "10.0.0.4", ("newcomer", None), 3), Some(Some("idle")));
        assert_eq!(enter(&mut pool, "10.0.0.5", ("one too many", None), 3), None);
        assert_eq!(pool.held(), 3);
    }

    #[test]
    fn handshakes_that_were_closed_count_until_they_have_ended() {
        let mut pool = HandshakePool::default();
        let enter = |pool: &mut HandshakePool<Named>| {
            pool.enter(network("10.0.0.1"), ("x", SILENT), 2, NOW, |(_, idle)| *idle).map(|(ticket, _)| ticket)
        };
        let tickets: Vec<_> = (0..4).map(|_| enter(&mut pool).unwrap()).collect();
        assert_eq!(enter(&mut pool), Err(NoSlot::Wait), "two are held and two are closing");
        pool.leave(tickets[0]);
        assert!(enter(&mut pool).is_ok());
    }

    #[test]
    fn in_a_large_pool_a_new_handshake_looks_at_a_few_places_and_finds_the_largest_network() {
        const PLACES: usize = 4 * HANDSHAKE_CANDIDATES_MAX;
        let mut pool = HandshakePool::default();
        for host in 0..PLACES {
            // A tenth of the places, side by side, belongs to one network.
            let host = if (100..100 + PLACES / 10).contains(&host) { 100 } else { host };
            let from = Network::from(IpAddr::V4((0x0a01_0000 + u32::try_from(host).unwrap()).into()));
            let name = if host == 100 { "flood" } else { "client" };
            pool.enter(from, (name, None), PLACES, NOW, |(_, idle)| *idle).unwrap();
        }
        for host in 0..10 {
            let looked_at = std::cell::Cell::new(0);
            let idle_from = |(_, idle): &Named| {
                looked_at.set(looked_at.get() + 1);
                *idle
            };
            let from = Network::from(IpAddr::from([10, 2, 0, host]));
            let (_, closed) = pool.enter(from, ("newcomer", None), PLACES, NOW, idle_from).unwrap();
            assert_eq!((closed, looked_at.get()), (Some(("flood", None)), HANDSHAKE_CANDIDATES_MAX));
        }
    }

    proptest! {
        /// A network with fewer places than another one always gets in and never loses a place.
        #[test]
        fn a_small_network_is_never_refused_nor_closed(steps in prop::collection::vec((0u8..4, any::<bool>()), 1..200), max in 1usize..12) {
            let mut pool = HandshakePool::default();
            for (host, works) in steps {
                let from = Network::from(IpAddr::from([10, 0, 0, host]));
                let held = |pool: &HandshakePool<_>, network| pool.networks.get(&network).copied().unwrap_or(0);
                let most = pool.networks.values().copied().max().unwrap_or(0);
                let own = held(&pool, from);
                let idle = if works { None } else { Some(NOW) };
                let entered = pool.enter(from, (from, idle), max, NOW, |(_, idle)| *idle);
                prop_assert!(entered.is_ok() || own + 1 >= most);
                if let Ok((_, Some((loser, _)))) = entered {
                    prop_assert_eq!(held(&pool, loser) + 1, most.max(own + 1));
                    // The closed handshake ends at once.
                    pool.closing -= 1;
                }
                prop_assert!(pool.held() <= max);
                prop_assert_eq!(pool.held(), pool.networks.values().sum::<usize>());
            }
        }
    }
}
