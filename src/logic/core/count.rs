//! Counters of drops, refusals and deliveries by tenant, class and reason.
//!
//! The counters are plain atomics for metrics, and no decision depends on them. Per-reason counters are allocated on
//! first use, since a broker may have a hundred thousand tenants, most of them idle.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::deny::Deny;
use crate::name::Class;

macro_rules! drops {
    ($($(#[$doc:meta])+ $variant:ident = $code:literal;)*) => {
        /// Reason for which an accepted message, or a frame of a peer, was dropped.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Drop { $($(#[$doc])+ $variant,)* }

        impl Drop {
            /// Every reason.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the metric label.
            pub const fn code(self) -> &'static str {
                match self { $(Self::$variant => $code,)* }
            }
        }
    };
}

drops! {
    /// The egress lane was full, and the message's class drops on overflow.
    LaneFull = "lane-full";
    /// The tenant exceeds its memory limit on this broker, and this session or edge exceeds its share of that limit.
    Memory = "memory";
    /// The message arrived over an edge, and its tenant had too many frames waiting for processor time.
    Behind = "behind";
    /// The message waited in a `live` lane longer than the class or its `ttl` allows.
    Aged = "aged";
    /// The message is a duplicate, or older than the last delivered message of its publisher.
    Late = "late";
    /// The message passed through too many brokers.
    HopLimit = "hop-limit";
    /// The next edge does not allow the tenant.
    EdgeTenant = "edge-tenant";
    /// A target broker is not reachable for the tenant.
    NoRoute = "no-route";
    /// The frame names a target, origin or sender handle that was never announced, or its target is this broker or the
    /// previous hop.
    BadTarget = "bad-target";
    /// The target had no member of the queue group any more.
    NoMember = "no-member";
    /// The session or edge was closed with the message in its lane.
    Gone = "gone";
    /// The message is larger than the fabric allows.
    TooLarge = "too-large";
    /// The tenant or its session exceeds its rate limit. The client was informed.
    Rate = "rate-limited";
    /// A peer has more interest than this broker keeps, or too many brokers request the local interest.
    Interest = "interest-full";
    /// A frame of a peer could not be decoded.
    Malformed = "malformed";
    /// The target broker began a new incarnation, or was unreachable for too long, before it acknowledged.
    TargetGone = "target-gone";
    /// The message's origin began a new incarnation before the preceding messages had arrived.
    OriginGone = "origin-gone";
    /// The message arrived out of order, and the reorder buffer was full. The origin retransmits it.
    Early = "early";
    /// The message duplicates one that was delivered, or that waits for its predecessors.
    Repeat = "repeat";
    /// A control message between brokers found a full lane or no route, or a copy of `ctrl` or `bulk` found no route.
    /// The message is retransmitted.
    Unsaid = "unsaid";
    /// An advisory, a copy for an observer or for QoS 0, or a message for or from a home found a full lane.
    Congested = "congested";
    /// The message is sealed with a key that this broker does not have, or this broker has no key to seal it.
    NoKey = "no-key";
    /// The tenant is sealed, but the message arrived without a seal.
    Unsealed = "unsealed";
    /// The seal does not match the message's contents, its origin or this target.
    BadSeal = "bad-seal";
    /// The seal was seen before, or is too old for the replay check.
    Replayed = "replayed";
    /// The tenant is sealed, and the target broker is not a member.
    SealedElsewhere = "sealed-elsewhere";
    /// The subscriber is an MQTT client, and the subject is not a valid topic.
    NoTopic = "no-topic";
    /// The message was delivered but not retained, or retained messages could not be read, because the tenant's home is
    /// unavailable or has refused.
    NotRetained = "not-retained";
    /// The message responds to another tenant's request that already has a response, has expired, or has lost its grant
    /// or its caller.
    Unasked = "unasked";
    /// The message has QoS 0, and its subscriber is a parked MQTT session.
    Parked = "parked";
    /// The subscriber is a parked or stored MQTT session, or another store, whose queue is full.
    ParkedFull = "parked-full";
    /// The publisher was revoked or lost its permission while the message was queued for an MQTT session, or the
    /// author of a schedule is revoked.
    Revoked = "revoked";
    /// The store could not queue the message for stored MQTT sessions, and the publisher was not refused.
    NotQueued = "not-queued";
    /// The message was queued for an MQTT session or another store, and is no longer readable.
    Damaged = "damaged";
    /// The message would leave or enter a confined region whose clients have no permission for it.
    Confined = "confined";
    /// The message is a reply to an inbox that has neither a known subscriber nor a reply route.
    NoInbox = "no-inbox";
}

/// Loss that a drop causes. [`crate::outcome`] decides if it is a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// No subscriber misses a message: the message is retransmitted, was abandoned by its owner, or is excluded by the
    /// protocol or a rule.
    Nothing,
    /// No message is lost, but a retained value or a subscription was refused.
    Refusal,
    /// An overload or a fault caused the loss of a frame, or of a message without a delivery guarantee.
    Unpromised,
    /// An acknowledged message has not reached a receiver that is still subscribed.
    Owed,
}

impl Drop {
    /// Returns true if dropping the copy loses no message, because the message arrived before or will be retransmitted.
    pub const fn is_harmless(self) -> bool {
        matches!(self, Self::Early | Self::Repeat | Self::Unsaid)
    }

    /// Returns the loss that a drop for this reason causes in a class.
    pub const fn harm(self, class: Class) -> Harm {
        let owed = if class.is_reliable() { Harm::Owed } else { Harm::Unpromised };
        match self {
            Self::Early | Self::Repeat | Self::Unsaid | Self::Late => Harm::Nothing,
            Self::Gone | Self::Parked | Self::Revoked | Self::NoTopic | Self::NoInbox => Harm::Nothing,
            // These classes have no maximum age, so only the publisher's `ttl` can expire a message.
            Self::Aged if class.is_reliable() => Harm::Nothing,
            Self::NotRetained | Self::Interest => Harm::Refusal,
            // The publisher was refused, or no sender waited for the copy's delivery.
            Self::Rate | Self::TooLarge | Self::NoRoute | Self::Congested | Self::Unasked => Harm::Unpromised,
            // These are faults of frames. The origin of an acknowledged message retransmits it, or counts `TargetGone`.
            Self::BadTarget | Self::Malformed | Self::Replayed => Harm::Unpromised,
            Self::Aged | Self::Confined => Harm::Unpromised,
            Self::LaneFull | Self::Memory | Self::Behind | Self::NoMember | Self::TargetGone | Self::OriginGone => owed,
            Self::HopLimit | Self::EdgeTenant | Self::ParkedFull | Self::NotQueued | Self::Damaged => owed,
            Self::NoKey | Self::Unsealed | Self::BadSeal | Self::SealedElsewhere => owed,
        }
    }
}

/// One counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `n`.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Counters of one class of one tenant on one node.
#[derive(Debug, Default)]
pub struct ClassCounters {
    /// Messages accepted from clients.
    pub published: Counter,
    /// Bytes of payload accepted from clients.
    pub published_bytes: Counter,
    /// Message copies made for local sessions, including those that are still queued or were dropped.
    pub delivered: Counter,
    /// Message copies that were written to local sessions.
    pub written: Counter,
    /// Message copies made for edges. Those that a lane refuses or loses are also counted as drops.
    pub relayed_out: Counter,
    /// Message copies received over edges.
    pub relayed_in: Counter,
    /// Accepted messages without a subscriber in the mesh.
    pub unmatched: Counter,
    /// Copies for other brokers that were lost in transit, in classes without acknowledgements.
    pub lost: Counter,
    /// Drops by reason, and then the retransmitted bytes. Both are rare, so an idle tenant has no memory for them.
    drops: Reasons<{ RETRANSMITTED + 1 }>,
}

/// Position of the retransmitted bytes among the rare counters of a class.
const RETRANSMITTED: usize = Drop::ALL.len();

impl ClassCounters {
    /// Counts payload bytes that this broker retransmits as their origin.
    pub fn retransmitted(&self, bytes: u64) {
        self.drops.add(RETRANSMITTED, bytes);
    }

    /// Returns the sum of [`Self::retransmitted`].
    pub fn retransmitted_bytes(&self) -> u64 {
        self.drops.value(RETRANSMITTED)
    }

    /// Counts `n` drops.
    pub fn dropped(&self, reason: Drop, n: u64) {
        self.drops.add(reason as usize, n);
    }

    /// Returns the number of drops for `reason`.
    #[must_use]
    pub fn drops(&self, reason: Drop) -> u64 {
        self.drops.value(reason as usize)
    }

    /// Returns the reasons that have occurred, with their numbers of drops. It costs almost nothing if there are none.
    pub fn drops_by_reason(&self) -> impl Iterator<Item = (Drop, u64)> {
        let counters: &[Counter] = match self.drops.0.get() {
            Some(counters) => counters.as_slice(),
            None => &[],
        };
        Drop::ALL.iter().copied().zip(counters.iter().map(Counter::value)).filter(|(_, count)| *count > 0)
    }
}

/// Counters for `N` reasons, allocated at the first count.
#[derive(Debug, Default)]
struct Reasons<const N: usize>(OnceLock<Box<[Counter; N]>>);

impl<const N: usize> Reasons<N> {
    fn add(&self, reason: usize, n: u64) {
        let counters = self.0.get_or_init(|| Box::new(std::array::from_fn(|_| Counter::default())));
        if let Some(counter) = counters.get(reason) {
            counter.add(n);
        }
    }

    fn value(&self, reason: usize) -> u64 {
        self.0.get().and_then(|counters| counters.get(reason)).map_or(0, Counter::value)
    }
}

/// Counters of one tenant on one node.
#[derive(Debug, Default)]
pub struct Counters {
    classes: [ClassCounters; 4],
    /// Refusals by reason, indexed by [`crate::deny::Access`].
    denied: [Reasons<{ Deny::ALL.len() }>; 2],
    withheld: Reasons<{ Deny::ALL.len() }>,
    /// Messages that clients of other tenants have published here, under a grant or as superusers.
    pub foreign_published: Counter,
    /// Subscriptions by clients of other tenants, under a grant or as superusers.
    pub foreign_subscribed: Counter,
}

impl Counters {
    /// Returns the counters of one class.
    #[must_use]
    pub const fn class(&self, class: Class) -> &ClassCounters {
        class.of(&self.classes)
    }

    /// Counts one refusal of an operation by this tenant's principal.
    pub fn deny(&self, access: crate::deny::Access, reason: Deny) {
        if let Some(denied) = self.denied.get(access as usize) {
            denied.add(reason.index(), 1);
        }
    }

    /// Counts copies of this tenant's messages that their subscribers may not read.
    pub fn withhold(&self, reason: Deny, copies: u64) {
        self.withheld.add(reason.index(), copies);
    }

    /// Returns the number of withheld copies.
    #[must_use]
    pub fn withheld(&self, reason: Deny) -> u64 {
        self.withheld.value(reason.index())
    }

    /// Returns the number of refusals.
    #[must_use]
    pub fn denials(&self, access: crate::deny::Access, reason: Deny) -> u64 {
        self.denied.get(access as usize).map_or(0, |denied| denied.value(reason.index()))
    }

    /// Returns the reasons that have occurred, with their numbers of refused reads and writes.
    pub fn denials_by_reason(&self) -> impl Iterator<Item = (Deny, u64)> {
        let reasons = if self.denied.iter().any(|denied| denied.0.get().is_some()) { Deny::ALL } else { &[] };
        let count = |reason: Deny| self.denied.iter().map(|denied| denied.value(reason.index())).sum();
        reasons.iter().map(move |reason| (*reason, count(*reason))).filter(|(_, count)| *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deny::Access;

    /// Returns the lists of reasons that the rule of an alert excludes.
    fn excluded_by(alert: &str) -> Vec<Vec<&'static str>> {
        let (_, rest) = include_str!("../../../run/package/monitoring/alerts.yml").split_once(alert).unwrap();
        let (rule, _) = rest.split_once("labels:").unwrap();
        let lists = rule.split("reason!~\"").skip(1).map(|rest| rest.split_once('"').unwrap().0);
        lists.map(|list| list.split('|').collect()).collect()
    }

    #[test]
    fn the_rules_of_alerts_follow_the_harm_of_each_reason() {
        let reasons = |class, is_excluded: fn(Harm) -> bool| -> Vec<_> {
            Drop::ALL.iter().filter(|reason| is_excluded(reason.harm(class))).map(|reason| reason.code()).collect()
        };
        let not_owed = reasons(Class::Ctrl, |harm| harm != Harm::Owed);
        assert_eq!(excluded_by("GlocalAcknowledgedMessagesDropped"), [not_owed.clone(), not_owed]);
        let no_loss = reasons(Class::Live, |harm| matches!(harm, Harm::Nothing | Harm::Refusal));
        assert_eq!(excluded_by("GlocalMessagesDropped"), [no_loss]);
    }

    #[test]
    fn reasons_are_counted_apart_and_take_no_memory_before() {
        let counters = Counters::default();
        let live = counters.class(Class::Live);
        for reason in Drop::ALL {
            assert_eq!(live.drops(*reason), 0);
        }
        for (n, reason) in (1..).zip(Drop::ALL) {
            live.dropped(*reason, n);
            live.dropped(*reason, 1);
        }
        for (n, reason) in (1..).zip(Drop::ALL) {
            assert_eq!((live.drops(*reason), counters.class(Class::Bulk).drops(*reason)), (n + 1, 0), "{reason:?}");
        }
        assert!(counters.class(Class::Bulk).drops.0.get().is_none(), "reading makes nothing");
        for reason in Deny::ALL {
            counters.deny(Access::Write, *reason);
            assert_eq!((counters.denials(Access::Write, *reason), counters.denials(Access::Read, *reason)), (1, 0));
        }
        assert!(counters.denied.iter().any(|denied| denied.0.get().is_none()));
        assert!(size_of::<Counters>() < 400, "{} bytes for every idle tenant", size_of::<Counters>());
    }
}
