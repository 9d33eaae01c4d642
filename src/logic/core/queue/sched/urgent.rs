//! Lets the control frames of brokers overtake the messages in their lane. Otherwise a tenant that fills one direction
//! of a slow edge would delay the acknowledgements for the other direction.
//!
//! Urgent frames keep their order among themselves and relative to barriers. They take at most about half of a busy
//! lane's bytes. A cumulative acknowledgement replaces an older one that still waits, so a fast flow cannot fill a slow
//! return path.
//!
//! A *leading* frame announces subscribers. No later message of its tenant should overtake it, in any class: the reply
//! to that message could otherwise miss these subscribers.

use std::collections::VecDeque;

use super::QueuedFrame;
use crate::mesh::routes::BrokerIndex;

/// Number of waiting acknowledgements that are compared with a new one. It limits the work of a push.
const COMPARED_MAX: usize = 128;

/// Rule for the position of a frame in its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The frame leaves after all earlier ones, apart from urgent ones.
    Fifo,
    /// The frame overtakes the [`Self::Fifo`] frames since the last barrier.
    Urgent,
    /// The frame is urgent, and also leaves before the tenant's later messages.
    Leading,
    /// No frame is reordered across this one, because it defines handles for later frames.
    Barrier,
}

/// Flow that a cumulative acknowledgement belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckedFlow {
    /// Broker that sends the acknowledgement.
    pub from: BrokerIndex,
    /// Origin of the messages.
    pub to: BrokerIndex,
    /// Incarnation of that origin.
    pub incarnation: u64,
    /// Code of the class.
    pub class: u8,
}

/// Meaning of a frame that acknowledges all messages of a flow up to a sequence number.
#[derive(Clone, Copy, Debug)]
pub struct CumulativeAck {
    /// The flow.
    pub flow: AckedFlow,
    /// The sequence number.
    pub through: u64,
}

/// Urgent frame that waits.
#[derive(Debug)]
struct Entry {
    frame: QueuedFrame,
    /// Number of barriers that were pushed before it.
    barriers: u64,
    ack: Option<CumulativeAck>,
}

/// Urgent frames of one lane.
#[derive(Debug, Default)]
pub(super) struct Urgent {
    entries: VecDeque<Entry>,
    /// Counts of the lane's barriers. An entry may leave once all barriers that were pushed before it are sent.
    barriers_pushed: u64,
    barriers_sent: u64,
    /// Bytes that have overtaken the lane's next ordinary frame.
    overtaken_bytes: usize,
    /// Number of leading frames among `entries`.
    leading: usize,
}

impl Urgent {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn frames(&self) -> impl Iterator<Item = &QueuedFrame> {
        self.entries.iter().map(|entry| &entry.frame)
    }

    pub(super) const fn has_leading(&self) -> bool {
        self.leading > 0
    }

    pub(super) fn push(&mut self, frame: QueuedFrame) {
        self.leading += usize::from(frame.placement == Placement::Leading);
        self.entries.push_back(Entry { frame, barriers: self.barriers_pushed, ack: None });
    }

    pub(super) const fn note_barrier(&mut self) {
        self.barriers_pushed += 1;
    }

    /// Declares the last pushed frame to be `ack`. If an acknowledgement of the same flow waits, the newer of the two
    /// takes its place, and the other one is returned. An acknowledgement never moves ahead of another kind of frame.
    pub(super) fn merge_last(&mut self, ack: CumulativeAck) -> Option<QueuedFrame> {
        let mut last = self.entries.pop_back()?;
        last.ack = Some(ack);
        let earlier = self.entries.iter_mut().rev().take(COMPARED_MAX);
        let mut acks = earlier.take_while(|entry| entry.ack.is_some() && entry.barriers == last.barriers);
        let Some(same) = acks.find(|entry| entry.ack.is_some_and(|waiting| waiting.flow == ack.flow)) else {
            self.entries.push_back(last);
            return None;
        };
        if same.ack.is_some_and(|waiting| waiting.through <= ack.through) {
            std::mem::swap(same, &mut last);
        }
        Some(last.frame)
    }

    /// Returns the urgent frame that goes before the ordinary frame `next`. After `None`, the caller must send `next`.
    pub(super) fn pop_before(&mut self, next: Option<&QueuedFrame>) -> Option<QueuedFrame> {
        let is_ready = self.entries.front().is_some_and(|entry| entry.barriers <= self.barriers_sent);
        let is_barrier = next.is_some_and(|next| next.placement == Placement::Barrier);
        let has_had_share = next.is_some_and(|next| self.overtaken_bytes >= next.len() && !self.must_precede(next));
        if is_ready && (is_barrier || !has_had_share) {
            let frame = self.entries.pop_front()?.frame;
            self.leading -= usize::from(frame.placement == Placement::Leading);
            if next.is_some() {
                self.overtaken_bytes += frame.len();
            }
            return Some(frame);
        }

        // The ordinary frame leaves now, so the urgent frames get a new share.
        self.overtaken_bytes = 0;
        self.barriers_sent += u64::from(is_barrier);
        None
    }

    /// Returns true if a leading frame waits, and `frame` is no older than the first urgent one. So `frame` waits only
    /// for frames that were there before it.
    fn must_precede(&self, frame: &QueuedFrame) -> bool {
        self.has_leading() && self.entries.front().is_some_and(|first| first.frame.queued_at <= frame.queued_at)
    }

    pub(super) fn shrink_to(&mut self, frames: usize) {
        self.entries.shrink_to(frames);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::lane::{DroppedFrames, Lane};
    use super::*;
    use crate::time::Time;

    /// Pushes one frame for each word, and returns the words in the order in which they leave. `!` marks an urgent
    /// frame, `^` a leading one and `|` a barrier. `+a3` acknowledges the flow `a` through 3.
    fn sent(words: &str) -> String {
        let mut lane = Lane::default();
        for (word, micros) in words.split(' ').zip(0..) {
            let frame = QueuedFrame { queued_at: Time(micros), ..QueuedFrame::new(Bytes::from(word.to_owned())) };
            match *word.as_bytes() {
                [b'!', ..] => lane.push(frame.pinned_as(Placement::Urgent)),
                [b'^', ..] => lane.push(frame.pinned_as(Placement::Leading)),
                [b'|', ..] => lane.push(frame.pinned_as(Placement::Barrier)),
                [b'+', class, through] => {
                    let flow = AckedFlow { from: BrokerIndex(1), to: BrokerIndex(2), incarnation: 1, class };
                    lane.push(frame.pinned_as(Placement::Urgent));
                    lane.merge_last(CumulativeAck { flow, through: through.into() });
                }
                _ => lane.push(frame),
            }
        }
        let frames = std::iter::from_fn(|| lane.pop(false, Time(0), &mut DroppedFrames::default()));
        let words: Vec<_> = frames.map(|frame| String::from_utf8(frame.bytes.to_vec()).unwrap()).collect();
        assert_eq!((lane.held(), lane.pinned_held()), (0, 0));
        words.join(" ")
    }

    #[test]
    fn urgent_frames_overtake_messages_but_no_barrier() {
        assert_eq!(sent("first second !1 !2"), "!1 !2 first second");
        assert_eq!(sent("first | second !1"), "first | !1 second");
        assert_eq!(sent("!1 !2 !3 | !4"), "!1 !2 !3 | !4");
    }

    #[test]
    fn urgent_frames_starve_no_message() {
        assert_eq!(sent("abcd efgh !1 !2 !3 !4 !5"), "!1 !2 abcd !3 !4 efgh !5");
    }

    #[test]
    fn only_earlier_messages_go_before_a_leading_frame() {
        assert_eq!(sent("!1 !2 !3 ^4 m"), "!1 !2 !3 ^4 m");
        assert_eq!(sent("ab ^1 ^2 ^3 cd"), "^1 ab ^2 ^3 cd");
    }

    #[test]
    fn only_the_newest_acknowledgement_of_a_flow_is_sent() {
        assert_eq!(sent("+a1 +b1 +a3 +a2 +b2"), "+a3 +b2");
        assert_eq!(sent("+a1 !memberless +a2"), "+a1 !memberless +a2");
        assert_eq!(sent("+a1 | +a2"), "+a1 | +a2");
    }
}
