//! Indexes a stream's consumers by their subject filters, so that a message visits only the consumers that it matches.
//!
//! The method is tuple space search. The *shape* of a filter is its number of tokens and the positions of its
//! wildcards. The index has the filters of each shape under the hash of their literal tokens. To match a subject, it
//! hashes the subject's tokens at the same positions, and looks that hash up, once for each shape. For example, the
//! filters `orders.*.1` to `orders.*.1000` have one shape, so the subject `orders.eu.7` needs one look-up: that of the
//! hash of `orders` and `7`.
//!
//! After an update of its filters, a consumer can have unfinished (*open*) messages that the new filters do not match.
//! It has *inherited* them, and is listed as an *heir*, so that the deletion of such a message still reaches it. Every
//! consumer that is loaded or updated with open messages counts as an heir.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher as _;

use siphasher::sip128::{Hasher128 as _, SipHasher13};

use super::consumer::Consumer;
use crate::keeper::state::audit::Findings;
use crate::keeper::state::catalog::Hash;
use crate::keeper::{Cache, ConsumerId, StreamId};
use crate::limits::STREAM_FILTER_TOKENS_MAX;

/// Number of bytes of a subject that are hashed for the cost of one visit.
const HASHED_BYTES_PER_VISIT: usize = 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    /// Number of tokens without a final `>`.
    length: u8,
    /// One bit for each position with a `*`.
    stars: u32,
    has_tail: bool,
}

const _: () = assert!(STREAM_FILTER_TOKENS_MAX <= u32::BITS as usize);

impl Shape {
    const LAST: Self = Self { length: u8::MAX, stars: u32::MAX, has_tail: true };

    fn of(filter: &str) -> Self {
        let mut shape = Self::default();
        for token in filter.split('.') {
            if token == ">" {
                shape.has_tail = true;
            } else {
                shape.stars |= u32::from(token == "*") << shape.length;
                shape.length += 1;
            }
        }
        shape
    }

    /// Returns the hash of the tokens of a subject or filter at this shape's literal positions, or `None` if its number
    /// of tokens does not fit the shape.
    fn hash(self, text: &str, mut hasher: SipHasher13) -> Option<Hash> {
        let mut tokens = text.as_bytes().split(|byte| *byte == b'.');
        for position in 0..self.length {
            let token = tokens.next()?;
            if self.stars >> position & 1 == 0 {
                hasher.write(token);
                hasher.write(b".");
            }
        }
        let (high, low) = hasher.finish128().as_u64();
        let has_more_tokens = tokens.next().is_some();
        if has_more_tokens == self.has_tail { Some(Hash { high, low }) } else { None }
    }
}

#[derive(Debug, Default)]
pub(in crate::keeper) struct Routes {
    /// Filters by stream and shape, each as its hash and the number of its consumer.
    shapes: BTreeMap<(StreamId, Shape), BTreeSet<(Hash, u32)>>,
    /// Heirs, each as its stream, its [`Consumer::inherited`] sequence and its number.
    heirs: BTreeSet<(StreamId, u64, u32)>,
}

impl Routes {
    /// Adds a consumer. It inherits the messages that are open now, because it may have had other filters before.
    pub(in crate::keeper) fn insert(&mut self, consumer: &mut Consumer, hasher: SipHasher13) {
        let ConsumerId { stream, number } = consumer.id;
        for (shape, hash) in hashes(consumer, hasher) {
            self.shapes.entry((stream, shape)).or_default().insert((hash, number));
        }
        self.inherit(consumer);
    }

    pub(in crate::keeper) fn remove(&mut self, consumer: &Consumer, hasher: SipHasher13) {
        let ConsumerId { stream, number } = consumer.id;
        for (shape, hash) in hashes(consumer, hasher) {
            let Some(filters) = self.shapes.get_mut(&(stream, shape)) else { continue };
            filters.remove(&(hash, number));
            if filters.is_empty() {
                self.shapes.remove(&(stream, shape));
            }
        }
        self.disinherit(consumer);
    }

    /// Lists a consumer as an heir if it has open messages, because they may not match its filters.
    pub(in crate::keeper) fn inherit(&mut self, consumer: &mut Consumer) {
        let Some((&last, _)) = consumer.open().last_key_value() else { return };
        consumer.inherited = last;
        self.heirs.insert((consumer.id.stream, last, consumer.id.number));
    }

    /// Removes a consumer from the heirs.
    pub(in crate::keeper) fn disinherit(&mut self, consumer: &Consumer) {
        self.heirs.remove(&(consumer.id.stream, consumer.inherited, consumer.id.number));
    }

    /// Returns the consumers whose filters match a subject. Each occurs once, because its filters do not overlap.
    pub(in crate::keeper) fn matching<'r>(
        &'r self,
        stream: StreamId,
        subject: &'r str,
        hasher: SipHasher13,
        cache: &mut Cache,
    ) -> impl Iterator<Item = ConsumerId> + use<'r> {
        let shapes = self.shapes.range((stream, Shape::default())..=(stream, Shape::LAST));
        cache.visit(shapes.clone().count() * (1 + subject.len() / HASHED_BYTES_PER_VISIT));
        let hashed = shapes.filter_map(move |((_, shape), filters)| Some((shape.hash(subject, hasher)?, filters)));
        let found = hashed.flat_map(|(hash, filters)| filters.range((hash, 0)..=(hash, u32::MAX)));
        found.map(move |&(_, number)| ConsumerId { stream, number })
    }

    /// Returns the consumers at which a message may be open although their filters do not match it.
    pub(in crate::keeper) fn heirs(&self, stream: StreamId, seq: u64) -> impl Iterator<Item = ConsumerId> {
        let heirs = self.heirs.range((stream, seq, 0)..=(stream, u64::MAX, u32::MAX));
        heirs.map(move |&(_, _, number)| ConsumerId { stream, number })
    }

    /// Builds the index again from the consumers, and compares it.
    pub(in crate::keeper) fn audit(
        &self,
        consumers: &BTreeMap<ConsumerId, Box<Consumer>>,
        hasher: SipHasher13,
        findings: &mut Findings,
    ) {
        let mut shapes = BTreeMap::<_, BTreeSet<_>>::new();
        for (id, consumer) in consumers {
            for (shape, hash) in hashes(consumer, hasher) {
                shapes.entry((id.stream, shape)).or_default().insert((hash, id.number));
            }
        }
        findings.compare("routes to consumers", &self.shapes, &shapes);
        for &(stream, inherited, number) in &self.heirs {
            let id = ConsumerId { stream, number };
            let kept = consumers.get(&id).map(|consumer| consumer.inherited);
            findings.compare(format_args!("last inherited message of {id:?}"), Some(inherited), kept);
        }
    }
}

/// Returns shape and hash of each filter of a consumer. A consumer without filters counts as one with the filter `>`.
fn hashes(consumer: &Consumer, hasher: SipHasher13) -> impl Iterator<Item = (Shape, Hash)> {
    let all = if consumer.filters.is_empty() { Some(">") } else { None };
    let filters = consumer.filters.iter().map(|filter| filter.as_str()).chain(all);
    filters.filter_map(move |filter| {
        let shape = Shape::of(filter);
        Some((shape, shape.hash(filter, hasher)?))
    })
}
