//! Protection against repeated messages. An id is kept for as long as the time of its message is accepted.

use std::collections::BTreeSet;

use glocal_core::access::identity::KeyId;
use glocal_core::limits::{SEALED_AGE_SECONDS_MAX, SEALED_IDS_MAX};
use glocal_core::time::UnixTime;

use super::envelope::Id;
use super::error::OpenError;

/// The messages of the last minutes.
pub(super) struct Replays {
    /// Signed time, and a digest of sender and id. Without the sender, one recipient could use up the id at another.
    seen: BTreeSet<(UnixTime, u128)>,
    /// Time of the newest forgotten message. Nothing up to it is accepted again, even if the clock is set back.
    forgotten: UnixTime,
    capacity: usize,
}

impl Default for Replays {
    fn default() -> Self {
        Self { seen: BTreeSet::new(), forgotten: UnixTime(i64::MIN), capacity: SEALED_IDS_MAX }
    }
}

impl Replays {
    /// Accepts a message once, if its `time` is near `now`.
    pub(super) fn admit(&mut self, sender: KeyId, id: Id, time: UnixTime, now: UnixTime) -> Result<(), OpenError> {
        let oldest = UnixTime(now.0.saturating_sub(SEALED_AGE_SECONDS_MAX));
        let newest = UnixTime(now.0.saturating_add(SEALED_AGE_SECONDS_MAX));
        while let Some(&(first, _)) = self.seen.first()
            && first < oldest
        {
            self.forgotten = first;
            self.seen.pop_first();
        }
        if !(oldest..=newest).contains(&time) || time <= self.forgotten {
            return Err(OpenError::Time { sealed: time.to_string(), now: now.to_string() });
        }
        let digest = glocal_pki::sha256(&[sender.0.as_slice(), &id].concat());
        let entry = (time, u128::from_le_bytes(digest.first_chunk().copied().unwrap_or_default()));
        if self.seen.contains(&entry) {
            return Err(OpenError::Repeated);
        }
        if self.seen.len() >= self.capacity {
            return Err(OpenError::TooMany);
        }
        self.seen.insert(entry);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(replays: &mut Replays, sender: u8, id: u8, time: i64, now: i64) -> Result<(), OpenError> {
        replays.admit(KeyId([sender; 32]), [id; 16], UnixTime(time), UnixTime(now))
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
