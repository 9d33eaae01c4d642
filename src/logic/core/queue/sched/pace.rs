//! Token buckets that enforce one tenant's bandwidth caps on one connection between brokers (an *edge*).
//!
//! A cap is a bucket of bytes that is charged for sent bytes. A tenant or class that has used it up is throttled until
//! the bucket holds a packet again, so that the edge does not wake up for every byte. Tokens and debt outlive the
//! tenant's queue. So neither an empty queue nor a change of the cap yields extra tokens.

use super::classes::ClassQueue;
use crate::access::bundle::EdgeTerms;
use crate::limits::{EDGE_CAP_BURST_MS, PACKET_BYTES_DEFAULT};
use crate::name::Class;
use crate::quota::rate::TokenBucket;
use crate::time::Time;

/// Terms of a tenant on one edge, with the state of its caps.
#[derive(Debug, Default)]
pub(super) struct TenantShaper {
    terms: EdgeTerms,
    total: Option<Cap>,
    classes: [Option<Cap>; 4],
}

impl TenantShaper {
    /// Adopts other terms. Tokens and debt stay, up to the new burst.
    pub(super) fn set(&mut self, terms: EdgeTerms, now: Time) {
        Cap::adapt(&mut self.total, terms.bytes_per_s, now);
        for (cap, rate) in self.classes.iter_mut().zip(terms.class_bytes_per_s) {
            Cap::adapt(cap, rate, now);
        }
        self.terms = terms;
    }

    pub(super) const fn terms(&self) -> &EdgeTerms {
        &self.terms
    }

    pub(super) fn charge(&mut self, class: Class, bytes: usize, now: Time) {
        for cap in self.total.iter_mut().chain(class.of_mut(&mut self.classes)) {
            cap.charge(bytes, now);
        }
    }

    /// Marks the throttled classes in the lanes. Returns the time until which the whole tenant is throttled, or `None`
    /// if it may send now.
    pub(super) fn apply_caps(&self, lanes: &mut ClassQueue, now: Time) -> Option<Time> {
        let by_class = self.classes.each_ref().map(|cap| throttled_until(cap.as_ref()));
        lanes.set_throttled(by_class.map(|until| until > now));

        // The tenant may send when its overall cap allows it, and so does the cap of one class that has frames to send.
        let backlogged = Class::ALL.iter().zip(by_class).filter(|(class, _)| lanes.can_send(**class));
        let soonest_class = backlogged.map(|(_, until)| until).min().unwrap_or_default();
        let until = throttled_until(self.total.as_ref()).max(soonest_class);
        if until > now { Some(until) } else { None }
    }
}

/// Returns the time from which a cap allows sending. An absent cap always allows it.
fn throttled_until(cap: Option<&Cap>) -> Time {
    cap.map_or(Time(0), |cap| cap.throttled_until)
}

/// Token bucket of one cap.
#[derive(Debug)]
struct Cap {
    bucket: TokenBucket,
    throttled_until: Time,
}

impl Cap {
    /// Creates, changes or removes a cap, so that it has this rate in bytes per second.
    fn adapt(cap: &mut Option<Self>, rate: Option<u64>, now: Time) {
        let Some(rate) = rate else {
            *cap = None;
            return;
        };
        // The burst holds at least two packets.
        let burst = (rate.saturating_mul(EDGE_CAP_BURST_MS) / 1000).max(2 * PACKET_BYTES_DEFAULT as u64);
        match cap {
            Some(cap) => {
                cap.bucket.set(rate, burst, now);
                cap.update_throttle(now);
            }
            None => *cap = Some(Self { bucket: TokenBucket::new(rate, burst, now), throttled_until: Time(0) }),
        }
    }

    fn charge(&mut self, bytes: usize, now: Time) {
        self.bucket.charge(bytes as u64, now);
        self.update_throttle(now);
    }

    /// Computes the end of the throttling. An empty bucket must first refill with one packet.
    fn update_throttle(&mut self, now: Time) {
        let is_over = self.bucket.wait_micros(1, now) > 0;
        let wait = if is_over { self.bucket.wait_micros(PACKET_BYTES_DEFAULT as u64, now) } else { 0 };
        self.throttled_until = now.plus_micros(wait);
    }
}
