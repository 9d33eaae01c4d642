//! Limits of `enroll_proxy_port`: open connections per address, daily bytes per address, and daily bytes in total.
//!
//! Days count from the broker's start, on the monotonic clock. An IPv6 /64 counts as one address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use glocal_core::quota::handshakes::Network;
use glocal_core::time::Time;

/// Bytes that each dial of the controller is charged, for the packets that open and close a connection.
pub(super) const CONNECTION_BYTES: u64 = 1024;
/// Maximum number of open connections of one address. `glocal enrol` makes eight calls at a time.
const ADDRESS_CONNECTIONS_MAX: usize = 16;
/// Divisor of the daily bytes that gives the share of one address.
const ADDRESS_SHARE_DIVISOR: u64 = 4;
/// Maximum number of addresses that are served in one day. Each takes about 50 bytes of memory.
const ADDRESSES_MAX: usize = 65_536;
const DAY_MS: u64 = 86_400_000;

/// The limit that has caused a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exceeded {
    Day,
    Address(IpAddr),
}

/// Open connections by address, and the usage of the current day.
#[derive(Debug)]
pub(super) struct Budget {
    connections: BTreeMap<Network, usize>,
    today: Day,
}

#[derive(Debug, Default)]
struct Day {
    ends: Time,
    bytes: u64,
    bytes_by_address: BTreeMap<Network, u64>,
    /// The most severe refusal of the day, with the value of `enroll_proxy_daily_bytes` at that time.
    refusal: Option<(Exceeded, u64)>,
}

impl Budget {
    pub(super) fn new(now: Time) -> Self {
        Self { connections: BTreeMap::new(), today: Day::from(now) }
    }

    /// Counts a new connection. Returns false if its address has too many.
    pub(super) fn open(&mut self, address: IpAddr) -> bool {
        let count = self.connections.entry(address.into()).or_default();
        if *count >= ADDRESS_CONNECTIONS_MAX {
            return false;
        }
        *count += 1;
        true
    }

    /// Releases a connection that [`Self::open`] has admitted.
    pub(super) fn close(&mut self, address: IpAddr) {
        let network = address.into();
        match self.connections.get_mut(&network) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.connections.remove(&network)),
        }
    }

    /// Charges bytes to an address, unless they would exceed a limit.
    pub(super) fn charge(&mut self, address: IpAddr, bytes: u64, daily_bytes: u64, now: Time) -> Result<(), Exceeded> {
        let day = self.day(daily_bytes, now);
        let used = day.bytes_by_address.get(&address.into()).copied();
        let has_too_many_addresses = used.is_none() && day.bytes_by_address.len() >= ADDRESSES_MAX;
        let of_address = used.unwrap_or(0) + bytes;
        if day.bytes + bytes > daily_bytes || has_too_many_addresses {
            day.refusal = Some((Exceeded::Day, daily_bytes));
            return Err(Exceeded::Day);
        }
        if of_address > daily_bytes / ADDRESS_SHARE_DIVISOR {
            day.refusal.get_or_insert((Exceeded::Address(address), daily_bytes));
            return Err(Exceeded::Address(address));
        }
        day.bytes += bytes;
        day.bytes_by_address.insert(address.into(), of_address);
        Ok(())
    }

    /// Returns the limit that has caused a refusal today, unless the setting has changed since.
    pub(super) fn exceeded(&mut self, daily_bytes: u64, now: Time) -> Option<Exceeded> {
        self.day(daily_bytes, now).refusal.map(|(exceeded, _)| exceeded)
    }

    /// Returns the usage of the current day. Starts a new day if it is due, and clears a refusal under an old setting.
    fn day(&mut self, daily_bytes: u64, now: Time) -> &mut Day {
        if now >= self.today.ends {
            self.today = Day::from(now);
        }
        self.today.refusal.take_if(|(_, setting)| *setting != daily_bytes);
        &mut self.today
    }
}

impl From<Time> for Day {
    fn from(start: Time) -> Self {
        Self { ends: start.plus_millis(DAY_MS), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time(0);

    fn address(number: u32) -> IpAddr {
        IpAddr::V4(number.into())
    }

    #[test]
    fn an_address_has_few_connections_and_leaves_no_entry() {
        let mut budget = Budget::new(START);
        assert_eq!((0..100).filter(|_| budget.open(address(1))).count(), ADDRESS_CONNECTIONS_MAX);
        assert!(budget.open(address(2)));
        budget.close(address(2));
        (0..ADDRESS_CONNECTIONS_MAX).for_each(|_| budget.close(address(1)));
        assert!(budget.connections.is_empty());
    }

    #[test]
    fn an_address_gets_a_quarter_of_the_day_and_the_next_day_begins_afresh() {
        let mut budget = Budget::new(START);
        assert_eq!(budget.charge(address(1), 100, 400, START), Ok(()));
        assert_eq!(budget.charge(address(1), 1, 400, START), Err(Exceeded::Address(address(1))));
        assert_eq!(budget.exceeded(400, START), Some(Exceeded::Address(address(1))));
        for number in 2..=4 {
            assert_eq!(budget.charge(address(number), 100, 400, START), Ok(()));
        }
        let evening = START.plus_millis(DAY_MS - 1);
        assert_eq!(budget.charge(address(5), 1, 400, evening), Err(Exceeded::Day));
        assert_eq!(budget.exceeded(400, evening), Some(Exceeded::Day));
        assert_eq!(budget.exceeded(400, evening.plus_millis(1)), None);
        assert_eq!(budget.charge(address(1), 100, 400, evening.plus_millis(1)), Ok(()));
    }

    #[test]
    fn a_higher_setting_applies_at_once_and_keeps_the_counts() {
        let mut budget = Budget::new(START);
        budget.charge(address(1), 100, 400, START).unwrap();
        budget.charge(address(1), 1, 400, START).unwrap_err();
        assert_eq!(budget.exceeded(800, START), None);
        assert_eq!(budget.charge(address(1), 100, 800, START), Ok(()));
        assert!(budget.charge(address(1), 1, 800, START).is_err());
    }

    #[test]
    fn many_addresses_take_limited_memory() {
        let mut budget = Budget::new(START);
        let served = (0..70_000).filter(|number| budget.charge(address(*number), 1, u64::MAX, START).is_ok());
        assert_eq!(served.count(), ADDRESSES_MAX);
    }
}
