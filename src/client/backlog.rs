//! The buffer between the connection's reader and one subscription or request.
//!
//! The buffer limits both messages and bytes, but one message always fits into an empty buffer. Dropped messages are
//! counted. After the buffer has been closed and emptied, its consumer receives the reason ([`End`]).

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use glocal_core::name::Class;
use tokio::sync::Notify;

use crate::error::Denied;
use crate::message::Delivery;
use crate::options::{Buffering, Overflow};
use crate::sync::lock;

/// Reason why a buffer was closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The subscription was unsubscribed, or the client closed.
    Closed,
    /// The broker refused the subscription or request.
    Denied(Denied),
    /// The request has no responder.
    NoResponders,
    /// The request lost its connection.
    Disconnected,
}

/// Result of [`Backlog::offer`].
pub(crate) enum Offer {
    /// The message is in the buffer, or was discarded because the buffer is closed.
    Taken,
    /// A message was dropped: either the offered message or the oldest one.
    Dropped {
        /// True for the first drop since a message last fitted.
        first: bool,
    },
    /// The buffer is full. The reader waits for [`Backlog::space`] and offers the message again.
    Full(Delivery),
}

/// Bounded message buffer between the connection's reader and one consumer.
pub(crate) struct Backlog {
    limits: Buffering,
    items: Mutex<Items>,
    filled: Notify,
    space: Notify,
    dropped: AtomicU64,
}

#[derive(Default)]
struct Items {
    messages: VecDeque<Delivery>,
    bytes: usize,
    end: Option<End>,
    /// True if a message was dropped since a message last fitted.
    is_slow: bool,
}

impl Backlog {
    pub(crate) fn new(limits: Buffering) -> Self {
        Self {
            limits,
            items: Mutex::new(Items::default()),
            filled: Notify::new(),
            space: Notify::new(),
            dropped: AtomicU64::new(0),
        }
    }

    /// Adds a message. If the buffer is full, its overflow rule applies; `may_wait` permits [`Offer::Full`].
    pub(crate) fn offer(&self, delivery: Delivery, may_wait: bool) -> Offer {
        let mut items = lock(&self.items);
        if items.end.is_some() {
            return Offer::Taken;
        }
        let was_empty = items.messages.is_empty();
        if was_empty || self.has_capacity(&items, &delivery) {
            items.is_slow = false;
            items.bytes += delivery.bytes();
            items.messages.push_back(delivery);
            drop(items);
            // The consumer waits only after it has found the buffer empty.
            if was_empty {
                self.filled.notify_one();
            }
            return Offer::Taken;
        }
        let rule = match (self.limits.overflow, delivery.class) {
            (Overflow::ByClass, Class::Live) => Overflow::DropOldest,
            (Overflow::ByClass, Class::Tele) => Overflow::DropNewest,
            (Overflow::ByClass, Class::Ctrl | Class::Bulk) => Overflow::Wait,
            (rule, _) => rule,
        };
        // `is_slow` means that a wait has already timed out. The reader does not wait again until a message has fitted.
        if rule == Overflow::Wait && may_wait && !items.is_slow {
            return Offer::Full(delivery);
        }
        let first = !items.is_slow;
        items.is_slow = true;
        if rule == Overflow::DropOldest {
            self.replace_oldest(&mut items, delivery);
        } else {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Offer::Dropped { first }
    }

    fn has_capacity(&self, items: &Items, delivery: &Delivery) -> bool {
        items.messages.len() < self.limits.messages_max && items.bytes + delivery.bytes() <= self.limits.bytes_max
    }

    fn replace_oldest(&self, items: &mut Items, delivery: Delivery) {
        // A large message may displace several small ones, or all of them.
        while !self.has_capacity(items, &delivery) {
            let Some(oldest) = items.messages.pop_front() else { break };
            items.bytes -= oldest.bytes();
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        items.bytes += delivery.bytes();
        items.messages.push_back(delivery);
    }

    /// Waits until a message is removed or the buffer is closed.
    pub(crate) async fn wait_for_space(&self) {
        self.space.notified().await;
    }

    /// Waits for the next message. Once the buffer is closed and empty, returns the reason as an error.
    pub(crate) async fn next(&self) -> Result<Delivery, End> {
        loop {
            if let Some(next) = self.try_next() {
                return next;
            }
            // `notify_one` leaves a permit, so a message that arrives just before this wait is not missed.
            self.filled.notified().await;
        }
    }

    /// Like [`Self::next`], but returns `None` instead of waiting.
    pub(crate) fn try_next(&self) -> Option<Result<Delivery, End>> {
        let mut items = lock(&self.items);
        match items.messages.pop_front() {
            Some(delivery) => {
                items.bytes -= delivery.bytes();
                drop(items);
                self.space.notify_one();
                Some(Ok(delivery))
            }
            None => items.end.clone().map(Err),
        }
    }

    /// Closes the buffer, so that it accepts no more messages. Only the first reason is kept.
    pub(crate) fn close(&self, end: End) {
        lock(&self.items).end.get_or_insert(end);
        // Both sides may be waiting: the consumer for a message, the reader for space.
        self.filled.notify_one();
        self.space.notify_one();
    }

    /// Returns the reason if the buffer is closed.
    pub(crate) fn close_reason(&self) -> Option<End> {
        lock(&self.items).end.clone()
    }

    /// Returns the number of dropped messages.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Returns the number of buffered messages.
    pub(crate) fn len(&self) -> usize {
        lock(&self.items).messages.len()
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use glocal_wire::data::{DataFrame, DataHead, DataKind};

    use super::*;

    fn delivery(class: Class, name: &str) -> Delivery {
        let mut frame = BytesMut::new();
        let head = DataHead::new(DataKind::Deliver, Some(class));
        head.encode_into(&mut frame, &[], name.as_bytes(), b"", b"", b"payload").unwrap();
        Delivery::from_frame(&DataFrame::decode(&frame).unwrap()).unwrap()
    }

    fn queue(overflow: Overflow) -> Backlog {
        Backlog::new(Buffering { messages_max: 2, bytes_max: usize::MAX, overflow })
    }

    async fn names(queue: &Backlog) -> Vec<String> {
        queue.close(End::Closed);
        let mut names = Vec::new();
        while let Ok(delivery) = queue.next().await {
            names.push(delivery.subject().to_owned());
        }
        names
    }

    #[tokio::test]
    async fn each_class_overflows_by_its_rule() {
        for (class, expected, dropped) in [(Class::Live, ["b", "c"], 1), (Class::Tele, ["a", "b"], 1)] {
            let queue = queue(Overflow::ByClass);
            for name in ["a", "b"] {
                assert!(matches!(queue.offer(delivery(class, name), true), Offer::Taken));
            }
            assert!(matches!(queue.offer(delivery(class, "c"), true), Offer::Dropped { first: true }));
            assert_eq!(queue.dropped(), dropped);
            assert_eq!(names(&queue).await, expected);
        }
    }

    #[tokio::test]
    async fn a_reliable_message_waits_once_and_then_drops() {
        let queue = queue(Overflow::ByClass);
        for name in ["a", "b"] {
            queue.offer(delivery(Class::Bulk, name), true);
        }
        let Offer::Full(waiting) = queue.offer(delivery(Class::Bulk, "c"), true) else { panic!("not full") };
        assert!(matches!(queue.offer(waiting, false), Offer::Dropped { first: true }));
        assert!(matches!(queue.offer(delivery(Class::Bulk, "d"), true), Offer::Dropped { first: false }));
        assert_eq!(queue.next().await.unwrap().subject(), "a");
        assert!(matches!(queue.offer(delivery(Class::Bulk, "e"), true), Offer::Taken));
        assert_eq!(names(&queue).await, ["b", "e"]);
    }

    #[tokio::test]
    async fn bytes_are_bounded_but_one_message_always_fits() {
        let queue = Backlog::new(Buffering { messages_max: 9, bytes_max: 1, overflow: Overflow::DropNewest });
        assert!(matches!(queue.offer(delivery(Class::Live, "a"), true), Offer::Taken));
        assert!(matches!(queue.offer(delivery(Class::Live, "b"), true), Offer::Dropped { .. }));
    }

    #[tokio::test]
    async fn the_first_end_stays() {
        let queue = queue(Overflow::Wait);
        queue.close(End::NoResponders);
        queue.close(End::Closed);
        assert_eq!(queue.next().await.err(), Some(End::NoResponders));
    }
}
