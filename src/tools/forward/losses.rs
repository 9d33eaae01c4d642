//! Counts the messages that their stream has deleted before `glocal forward` could send them. It does no I/O.
//!
//! Without filters, each sequence that the consumer skips was a message for the receiver: it is *missed*. With filters,
//! it is unknown whether a deleted message matched. Skipped sequences before the stream's first sequence are then
//! counted as *maybe missed*.

use std::collections::BTreeSet;
use std::ops::Range;

/// Numbers of messages that were deleted before they were forwarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LossCounts {
    pub(crate) missed: u64,
    pub(crate) maybe_missed: u64,
}

/// Snapshot of a stream's state, and of the state of the forward's consumer just afterwards.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Survey {
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    /// Sequence up to which the consumer has delivered, or a forward has counted the losses.
    pub(crate) position: u64,
    /// Number of the consumer's last delivery.
    pub(crate) delivery: u64,
    pub(crate) has_pending: bool,
}

/// Progress of one consumer through the sequences of its stream.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    is_filtered: bool,
    /// Highest sequence that is delivered or counted.
    position: u64,
    /// Number of the last delivery.
    delivery: u64,
    /// With filters: sequences that deliveries have skipped. They are counted once the stream's first sequence is
    /// known.
    skipped_ranges: Vec<Range<u64>>,
    /// Sequences that this process received and then dropped unsent. The stream redelivers them, if it still has them.
    abandoned: BTreeSet<u64>,
    lost: LossCounts,
}

impl Losses {
    pub(crate) fn new(is_filtered: bool) -> Self {
        Self { is_filtered, ..Self::default() }
    }

    pub(crate) const fn position(&self) -> u64 {
        self.position
    }

    /// Resets the state if the consumer has moved backwards, for example by a seek or a restore.
    pub(crate) fn resume(&mut self, survey: &Survey) {
        if survey.delivery < self.delivery || survey.last_seq < self.position {
            *self = Self { lost: self.lost, ..Self::new(self.is_filtered) };
        }
    }

    /// Records the delivery of message `seq`, whose delivery number is `delivery`, and accounts for skipped sequences.
    pub(crate) fn note_delivery(&mut self, seq: u64, delivery: u64) {
        self.abandoned.remove(&seq);
        // If delivery numbers were skipped, a second forward has received the messages in between.
        let is_next = delivery == self.delivery + 1;
        self.delivery = delivery;
        let gap = self.position + 1..seq;
        self.position = self.position.max(seq);
        if !is_next || gap.is_empty() {
            return;
        }
        if self.is_filtered { self.skipped_ranges.push(gap) } else { self.lost.missed += gap.end - gap.start }
    }

    pub(crate) fn note_abandoned(&mut self, seqs: Vec<u64>) {
        self.abandoned.extend(seqs);
    }

    /// Returns true if [`Self::note_first_seq`] must follow the last deliveries.
    pub(crate) const fn has_skipped_ranges(&self) -> bool {
        !self.skipped_ranges.is_empty()
    }

    /// Counts the skipped sequences before the stream's first sequence as maybe missed.
    pub(crate) fn note_first_seq(&mut self, first_seq: u64) {
        let deleted = self.skipped_ranges.drain(..).map(|gap| gap.end.min(first_seq).saturating_sub(gap.start));
        self.lost.maybe_missed += deleted.sum::<u64>();
    }

    /// Counts the sequences that the survey shows to be deleted, and that can no longer be delivered.
    pub(crate) fn note_survey(&mut self, survey: &Survey) {
        self.note_first_seq(survey.first_seq);
        // Abandoned messages that the stream has deleted will never be redelivered.
        let kept = self.abandoned.split_off(&survey.first_seq);
        let deleted = std::mem::replace(&mut self.abandoned, kept).len() as u64;
        if survey.delivery == self.delivery {
            self.lost.missed += deleted;
        } else {
            // A second forward has had deliveries, and may have sent the deleted messages.
            self.lost.maybe_missed += deleted;
        }
        self.delivery = survey.delivery;

        // Advance past the deleted start of the stream, or to its end if the consumer has nothing left.
        let position = self.position.max(survey.position);
        let before_first = survey.first_seq.saturating_sub(1).max(position);
        self.position = if survey.has_pending { before_first } else { before_first.max(survey.last_seq) };
        if self.is_filtered {
            self.lost.maybe_missed += before_first - position;
        } else {
            self.lost.missed += self.position - position;
        }
    }

    /// Returns the losses since the last call.
    pub(crate) fn take(&mut self) -> LossCounts {
        std::mem::take(&mut self.lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLLED: Survey = Survey { first_seq: 96, last_seq: 105, position: 5, delivery: 5, has_pending: true };

    #[test]
    fn deleted_messages_count_once() {
        for (is_filtered, missed, maybe_missed) in [(false, 90, 0), (true, 0, 90)] {
            let mut losses = Losses::new(is_filtered);
            losses.note_survey(&ROLLED);
            losses.note_survey(&ROLLED);
            losses.note_delivery(96, 6);
            losses.note_first_seq(96);
            assert_eq!(losses.take(), LossCounts { missed, maybe_missed });
        }
    }

    #[test]
    fn a_gap_counts_unless_another_forward_or_the_filters_explain_it() {
        for (is_filtered, delivery, lost) in [(false, 7, (3, 0)), (false, 10, (0, 0)), (true, 7, (0, 1))] {
            let mut losses = Losses::new(is_filtered);
            losses.note_survey(&Survey { position: 95, ..ROLLED });
            losses.note_delivery(96, 6);
            losses.note_delivery(100, delivery);
            losses.note_first_seq(98);
            assert_eq!(losses.take(), LossCounts { missed: lost.0, maybe_missed: lost.1 });
        }
    }

    #[test]
    fn messages_of_others_that_an_idle_forward_has_seen_are_no_loss() {
        let mut losses = Losses::new(true);
        losses.note_survey(&Survey { first_seq: 1, has_pending: false, ..ROLLED });
        losses.note_survey(&ROLLED);
        assert_eq!((losses.take(), losses.position()), (LossCounts::default(), 105));
    }

    #[test]
    fn an_abandoned_message_is_missed_if_the_stream_deletes_it() {
        let mut losses = Losses::new(false);
        (1..=5).for_each(|seq| losses.note_delivery(seq, seq));
        losses.note_abandoned(vec![4, 5]);
        losses.note_survey(&Survey { first_seq: 5, ..ROLLED });
        assert_eq!(losses.take(), LossCounts { missed: 1, maybe_missed: 0 });
    }
}
