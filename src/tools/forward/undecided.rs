//! Decides whether a refusal is the fault of a message or of its receiver. It does no I/O.
//!
//! An error code is not sufficient: PostgreSQL reports 54000 both for one oversized row and for a database that accepts
//! no row at all. A refused message is therefore *undecided*. It is returned to its stream, and later messages are
//! tried. It is blamed only if it is refused again, with the same code, after the receiver has stored another message.

use std::collections::BTreeMap;
use std::time::Duration;

use glocal_core::backoff::Backoff;
use glocal_core::jetstream::forward::Sqlstate;
use tokio::time::Instant;

/// Delays between the attempts of one message.
const BACKOFF: Backoff<Duration> = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(8) };
/// With many undecided messages, retries use about `1 / RETRY_TIME_PARTS` of the receiver's time. A store delivers
/// retries first, so they could otherwise starve the new messages that decide them.
const RETRY_TIME_PARTS: u32 = 4;
/// Upper limit for the delay that follows from [`RETRY_TIME_PARTS`].
const DELAY_MAX: Duration = Duration::from_secs(300);
/// Time after which an overdue message is forgotten. It was deleted, or another running forward has it.
const OVERDUE_TIMEOUT: Duration = Duration::from_secs(30);
/// Shortest interval between two searches for overdue messages.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The undecided messages. The consumer's `max_ack_pending` limits their number.
#[derive(Debug, Default)]
pub(crate) struct Undecided {
    /// Messages by subject and sequence.
    messages: BTreeMap<(String, u64), Suspect>,
    bytes: usize,
    /// Number of writes in which the receiver has stored something new.
    writes: u64,
    /// Last time at which a message became undecided, or the receiver confirmed one.
    changed_at: Option<Instant>,
    swept_at: Option<Instant>,
}

/// A message that the receiver has refused on its own, outside any batch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Refused<'m> {
    pub(crate) subject: &'m str,
    pub(crate) seq: u64,
    pub(crate) bytes: usize,
    pub(crate) sqlstate: Option<Sqlstate>,
    /// Duration of the attempt.
    pub(crate) cost: Duration,
}

/// State of one undecided message.
#[derive(Debug)]
struct Suspect {
    /// Value of [`Undecided::writes`] at the message's last refusal.
    writes: u64,
    sqlstate: Option<Sqlstate>,
    bytes: usize,
    backoff: Duration,
    due: Instant,
}

impl Undecided {
    pub(crate) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn contains(&self, subject: &str, seq: u64) -> bool {
        self.messages.contains_key(&(subject.to_owned(), seq))
    }

    /// Returns the lowest undecided sequence of a subject.
    pub(crate) fn first_of(&self, subject: &str) -> Option<u64> {
        if self.is_empty() {
            return None;
        }
        let ((found, seq), _) = self.messages.range((subject.to_owned(), 0)..).next()?;
        if found == subject { Some(*seq) } else { None }
    }

    /// Records a successful write. A write of only duplicates is no evidence, because it has stored nothing.
    pub(crate) fn record_write(&mut self, is_new: bool, now: Instant) {
        self.writes += u64::from(is_new);
        self.changed_at = Some(now);
    }

    /// Returns true if this refusal shows that the message itself is at fault.
    pub(crate) fn proves_message_at_fault(&self, refused: &Refused<'_>) -> bool {
        let earlier = self.messages.get(&(refused.subject.to_owned(), refused.seq));
        earlier.is_some_and(|earlier| earlier.writes < self.writes && earlier.sqlstate == refused.sqlstate)
    }

    /// Leaves a message undecided, and returns the delay until its next attempt.
    pub(crate) fn defer(&mut self, refused: &Refused<'_>, now: Instant) -> Duration {
        let Refused { subject, seq, bytes, sqlstate, cost } = *refused;
        let earlier = self.take(subject, seq);
        if earlier.is_none() {
            self.changed_at = Some(now);
        }
        let backoff = BACKOFF.after(earlier.map_or(Duration::ZERO, |earlier| earlier.backoff));
        let round = cost.saturating_mul(u32::try_from(self.len()).unwrap_or(u32::MAX));
        let delay = round.saturating_mul(RETRY_TIME_PARTS).clamp(backoff, DELAY_MAX);
        let suspect = Suspect { writes: self.writes, sqlstate, bytes, backoff, due: now + delay };
        self.messages.insert((subject.to_owned(), seq), suspect);
        self.bytes += bytes;
        delay
    }

    /// Forgets a message that was stored or blamed. Returns true if it was undecided.
    pub(crate) fn remove(&mut self, subject: &str, seq: u64) -> bool {
        self.take(subject, seq).is_some()
    }

    fn take(&mut self, subject: &str, seq: u64) -> Option<Suspect> {
        let suspect = self.messages.remove(&(subject.to_owned(), seq))?;
        self.bytes -= suspect.bytes;
        Some(suspect)
    }

    /// Forgets the messages that the stream has not delivered again. Returns true if there were any.
    pub(crate) fn forget_overdue(&mut self, now: Instant) -> bool {
        if self.swept_at.is_some_and(|time| now < time + SWEEP_INTERVAL) {
            return false;
        }
        self.swept_at = Some(now);
        let before = self.len();
        self.messages.retain(|_, suspect| now < suspect.due + OVERDUE_TIMEOUT);
        self.bytes = self.messages.values().map(|suspect| suspect.bytes).sum();
        self.len() < before
    }

    /// Returns true if the next attempt of some message will decide it.
    pub(crate) fn can_decide(&self) -> bool {
        self.messages.values().any(|suspect| suspect.writes < self.writes)
    }

    /// Returns the time since a message last became undecided, or the receiver last confirmed one.
    pub(crate) fn unchanged_for(&self, now: Instant) -> Duration {
        self.changed_at.map_or(Duration::ZERO, |time| now - time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(seq: u64, code: &str) -> Refused<'static> {
        Refused { subject: "a", seq, bytes: 10, sqlstate: Sqlstate::parse(code), cost: Duration::from_millis(10) }
    }

    #[test]
    fn only_the_same_refusal_after_a_real_write_blames_a_message() {
        let now = Instant::now();
        let mut undecided = Undecided::default();
        let row = refused(1, "54000");
        undecided.record_write(true, now);
        assert!(!undecided.proves_message_at_fault(&row));
        undecided.defer(&row, now);
        undecided.record_write(false, now);
        assert!(!undecided.proves_message_at_fault(&row) && !undecided.can_decide());
        undecided.record_write(true, now);
        assert!(undecided.proves_message_at_fault(&row) && undecided.can_decide());
        assert!(
            !undecided.proves_message_at_fault(&refused(1, "2200H"))
                && !undecided.proves_message_at_fault(&refused(2, "54000"))
        );
    }

    #[test]
    fn many_messages_are_retried_less_often_and_deleted_ones_are_forgotten() {
        let now = Instant::now();
        let mut undecided = Undecided::default();
        let delays: Vec<_> = (0..=1000).map(|seq| undecided.defer(&refused(seq, "54000"), now).as_secs()).collect();
        assert_eq!((delays[0], delays[1000]), (1, 40));
        assert!(!undecided.forget_overdue(now + OVERDUE_TIMEOUT));
        assert!(undecided.forget_overdue(now + OVERDUE_TIMEOUT + Duration::from_millis(39_990)));
        assert_eq!((undecided.first_of("a"), undecided.first_of(""), undecided.bytes()), (Some(1000), None, 10));
    }
}
