//! Replay protection for end-to-end encrypted messages. A message's id is remembered for as long as its timestamp would
//! be accepted.
//!
//! Each id is charged to its sender and to the sender's tenant. The more ids these two hold, the more of the cache they
//! must leave free. One sender can therefore use at most 8/9 of the capacity, and a tenant with any number of keys at
//! most 16/17. The rest stays available to other senders.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::access::identity::KeyId;
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;

use super::envelope::Id;
use super::error::OpenError;
use crate::limits::SEALED_AGE_SECONDS_MAX;

/// Maximum number of message ids that a recipient remembers for one sender. This covers five minutes at 6,990
/// messages/s, and takes about 130 MB. The capacity for all senders together is an eighth larger.
const SEALED_IDS_MAX: usize = 2 * 1024 * 1024;

/// Number of ids that a sender and its tenant together may hold for each free slot in the cache.
const HELD_PER_FREE: usize = 16;

/// Sender to which ids are charged.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sender {
    pub(super) tenant: TenantId,
    pub(super) key: KeyId,
}

/// Cache of the ids of recently opened messages.
pub(super) struct Replays {
    /// Signed time, and a digest of sender and id. Without the sender in the digest, one recipient could send its own
    /// message with the same id to another recipient, which would then refuse the original as a replay.
    seen: BTreeMap<(UnixTime, [u8; 16]), Arc<Sender>>,
    /// Number of ids in `seen` for each sender.
    by_sender: BTreeMap<Arc<Sender>, usize>,
    /// Number of ids in `seen` for each tenant.
    by_tenant: BTreeMap<TenantId, usize>,
    /// Signed time of the newest evicted id. No message up to this time is accepted, even if the clock is set back.
    newest_evicted: UnixTime,
    capacity: usize,
}

impl Default for Replays {
    fn default() -> Self {
        Self {
            seen: BTreeMap::new(),
            by_sender: BTreeMap::new(),
            by_tenant: BTreeMap::new(),
            newest_evicted: UnixTime(i64::MIN),
            // With this capacity, a single sender can hold exactly `SEALED_IDS_MAX` ids.
            capacity: SEALED_IDS_MAX + 2 * SEALED_IDS_MAX / HELD_PER_FREE,
        }
    }
}

impl Replays {
    /// Accepts a message once, if its `time` is near `now`.
    pub(super) fn admit(&mut self, sender: Sender, id: Id, time: UnixTime, now: UnixTime) -> Result<(), OpenError> {
        let oldest = UnixTime(now.0.saturating_sub(SEALED_AGE_SECONDS_MAX));
        let newest = UnixTime(now.0.saturating_add(SEALED_AGE_SECONDS_MAX));
        self.evict_before(oldest);
        if !(oldest..=newest).contains(&time) || time <= self.newest_evicted {
            return Err(OpenError::Time { sealed: time.to_string(), now: now.to_string() });
        }
        let digest = glocal_pki::sha256(&[sender.key.0.as_slice(), &id].concat());
        let entry = (time, digest.first_chunk().copied().unwrap_or_default());
        if self.seen.contains_key(&entry) {
            return Err(OpenError::Repeated);
        }
        if !self.has_capacity_for(&sender) {
            return Err(OpenError::TooMany);
        }

        *self.by_tenant.entry(sender.tenant.clone()).or_default() += 1;
        let held = self.by_sender.entry(Arc::new(sender));
        self.seen.insert(entry, Arc::clone(held.key()));
        *held.or_default() += 1;
        Ok(())
    }

    fn evict_before(&mut self, oldest: UnixTime) {
        while let Some(first) = self.seen.first_entry()
            && first.key().0 < oldest
        {
            let ((time, _), sender) = first.remove_entry();
            self.newest_evicted = time;
            count_down(&mut self.by_tenant, &sender.tenant);
            count_down(&mut self.by_sender, &sender);
        }
    }

    fn has_capacity_for(&self, sender: &Sender) -> bool {
        let held = self.by_sender.get(sender).unwrap_or(&0) + self.by_tenant.get(&sender.tenant).unwrap_or(&0);
        held < HELD_PER_FREE * self.capacity.saturating_sub(self.seen.len())
    }
}

/// Decrements a count, and removes its entry at zero.
fn count_down<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => drop(counts.remove(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(replays: &mut Replays, sender: u8, id: u8, time: i64, now: i64) -> Result<(), OpenError> {
        replays.admit(agent("acme", sender), [id; 16], UnixTime(time), UnixTime(now))
    }

    fn agent(tenant: &str, key: u8) -> Sender {
        Sender { tenant: TenantId::parse(tenant).unwrap(), key: KeyId([key; 32]) }
    }

    /// Returns the number of messages that a sender gets accepted.
    fn flood(replays: &mut Replays, tenant: &str, key: u8) -> usize {
        let now = UnixTime(1_000);
        (0..u128::MAX).take_while(|id| replays.admit(agent(tenant, key), id.to_le_bytes(), now, now).is_ok()).count()
    }

    #[test]
    fn a_flood_leaves_room_for_other_senders_and_many_keys_for_other_tenants() {
        let mut replays = Replays { capacity: 1_800, ..Replays::default() };
        assert_eq!([flood(&mut replays, "acme", 0), flood(&mut replays, "acme", 1)], [1_600, 89]);
        assert_eq!((2..200).map(|key| flood(&mut replays, "acme", key)).last(), Some(0));
        assert!(flood(&mut replays, "beta", 200) > 90);
        assert_eq!(admit(&mut replays, 0, 1, 2_000, 2_000), Ok(()));
        assert_eq!((replays.by_sender.len(), replays.by_tenant.values().sum::<usize>()), (1, 1));
    }

    #[test]
    fn a_message_is_accepted_once_whatever_the_clock_does() {
        let mut replays = Replays::default();
        assert_eq!(admit(&mut replays, 1, 1, 1_000, 700), Ok(()));
        assert_eq!(admit(&mut replays, 2, 1, 1_000, 700), Ok(()), "another sender may have the same id");
        assert_eq!(admit(&mut replays, 1, 1, 1_000, 1_300), Err(OpenError::Repeated));
        for now in [699, 1_301, 1_000_000, 1_000] {
            assert!(matches!(admit(&mut replays, 1, 1, 1_000, now), Err(OpenError::Time { .. })), "{now}");
        }
        assert!(replays.seen.is_empty());
        assert_eq!(admit(&mut replays, 1, 2, 1_001, 1_001), Ok(()), "a jump of the clock does no lasting harm");
    }

    #[test]
    fn at_the_limit_new_messages_are_refused_and_no_id_is_forgotten() {
        let mut replays = Replays { capacity: 1, ..Replays::default() };
        assert_eq!(admit(&mut replays, 1, 1, 1_000, 1_000), Ok(()));
        assert_eq!(admit(&mut replays, 1, 2, 1_200, 1_200), Err(OpenError::TooMany));
        assert_eq!(admit(&mut replays, 1, 1, 1_000, 1_200), Err(OpenError::Repeated));
        assert_eq!(admit(&mut replays, 1, 2, 1_200, 1_301), Ok(()));
    }
}
