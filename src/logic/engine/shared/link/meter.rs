//! Counts each tenant's traffic on one edge, for usage records and for the rates that operators see.
//!
//! A slice costs one lookup, and rates are computed only for a report. A tenant's samples are freed after a few seconds
//! without traffic.

use std::collections::{BTreeMap, VecDeque};

use glocal_core::keys::TenantKey;
use glocal_core::time::Time;
use hashbrown::HashMap;

use crate::limits::RUN_BYTES_MAX;

/// Minimum number of samples over which a rate is averaged. A sample is taken about once a second.
const SAMPLES_MIN: usize = 5;
/// A low rate is averaged over more samples, until they total this many bytes. Small messages are counted in runs, so a
/// shorter average would fluctuate.
const AVERAGED_BYTES_MIN: u64 = 16 * RUN_BYTES_MAX as u64;
/// Maximum number of samples in an average.
const SAMPLES_MAX: usize = 30;
const MICROS_PER_SECOND: u64 = 1_000_000;

/// Load of one tenant on one edge, including granted messages.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TenantLoad {
    /// Recent rate of sent messages, with their headers.
    pub bytes_per_s: u64,
    /// Recent rate of sent messages, in messages per second.
    pub messages_per_s: f64,
    /// Age of the oldest queued frame.
    pub delay_ms: u64,
    /// Payload bytes that this broker has retransmitted since it started.
    pub retransmitted_bytes: u64,
}

/// Traffic counters and recent samples of all tenants.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    active: HashMap<TenantKey, History>,
    /// Bytes of idle tenants that are not in a usage record yet.
    unrecorded_bytes: BTreeMap<TenantKey, u64>,
    retransmitted_bytes: BTreeMap<TenantKey, u64>,
    sampled_at: Time,
}

#[derive(Debug, Default)]
struct History {
    current: Sample,
    /// Bytes that are not in a usage record yet.
    unrecorded_bytes: u64,
    /// Finished samples, newest first.
    samples: VecDeque<Sample>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    bytes: u64,
    messages: u64,
    micros: u64,
}

impl Meter {
    #[inline]
    pub(crate) fn count_sent(&mut self, tenant: TenantKey, bytes: u64, messages: u64) {
        let history = self.active.entry(tenant).or_default();
        history.current.bytes += bytes;
        history.current.messages += messages;
        history.unrecorded_bytes += bytes;
    }

    pub(super) fn count_retransmitted(&mut self, tenant: TenantKey, bytes: u64) {
        *self.retransmitted_bytes.entry(tenant.own()).or_default() += bytes;
    }

    /// Finishes the current sample of each tenant, and frees those of idle tenants.
    pub(crate) fn sample(&mut self, now: Time) {
        let micros = now.micros_since(self.sampled_at);
        self.sampled_at = now;
        for history in self.active.values_mut() {
            let finished = Sample { micros, ..std::mem::take(&mut history.current) };
            history.samples.push_front(finished);
            history.samples.truncate(SAMPLES_MAX);
        }
        for (tenant, history) in self.active.extract_if(|_, history| history.is_idle()) {
            *self.unrecorded_bytes.entry(tenant).or_default() += history.unrecorded_bytes;
        }
        // Free the memory of idle tenants, but leave spare capacity so that the map does not reallocate often.
        self.active.shrink_to(2 * self.active.len());
    }

    /// Returns the bytes that each tenant has sent since the last call.
    pub(super) fn take_sent(&mut self) -> Vec<(TenantKey, u64)> {
        let mut sent = std::mem::take(&mut self.unrecorded_bytes);
        for (tenant, history) in &mut self.active {
            *sent.entry(*tenant).or_default() += std::mem::take(&mut history.unrecorded_bytes);
        }
        sent.into_iter().filter(|(_, bytes)| *bytes > 0).collect()
    }

    /// Returns the rates and retransmissions of the wanted tenants that have any.
    pub(crate) fn loads(&self, is_wanted: impl Fn(&TenantKey) -> bool) -> BTreeMap<TenantKey, TenantLoad> {
        let mut loads = BTreeMap::<_, TenantLoad>::new();
        for (tenant, history) in self.active.iter().filter(|(tenant, _)| is_wanted(&tenant.own())) {
            let sum = history.recent();
            let load = loads.entry(tenant.own()).or_default();
            load.bytes_per_s += sum.bytes.saturating_mul(MICROS_PER_SECOND) / sum.micros;
            load.messages_per_s += sum.messages.saturating_mul(MICROS_PER_SECOND) as f64 / sum.micros as f64;
        }
        for (tenant, bytes) in self.retransmitted_bytes.iter().filter(|(tenant, _)| is_wanted(tenant)) {
            loads.entry(*tenant).or_default().retransmitted_bytes = *bytes;
        }
        loads
    }
}

impl History {
    fn is_idle(&self) -> bool {
        self.samples.iter().take(SAMPLES_MIN).all(|sample| sample.bytes == 0)
    }

    /// Returns the sum of the samples that make up the average. Its duration is never zero.
    fn recent(&self) -> Sample {
        let mut sum = Sample::default();
        for (age, sample) in self.samples.iter().enumerate() {
            // The traffic may have begun in the middle of the oldest sample.
            let is_oldest = age + 1 == self.samples.len();
            // A sample that outweighs all later ones belongs to an earlier burst.
            let is_burst = sample.bytes > sum.bytes;
            if age >= SAMPLES_MIN && (is_oldest || is_burst || sum.bytes >= AVERAGED_BYTES_MIN) {
                break;
            }
            sum.bytes += sample.bytes;
            sum.messages += sample.messages;
            sum.micros += sample.micros;
        }
        sum.micros = sum.micros.max(SAMPLES_MIN as u64 * MICROS_PER_SECOND);
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACME: TenantKey = TenantKey(1);

    /// Sends messages of 100 bytes, as many in each second as `counts` says. Returns the rate in bytes at the end.
    fn send(meter: &mut Meter, counts: &[u64]) -> u64 {
        for count in counts {
            meter.count_sent(ACME, 100 * count, *count);
            meter.sample(meter.sampled_at.plus_millis(1_000));
        }
        meter.loads(|_| true).get(&ACME).map_or(0, |load| load.bytes_per_s)
    }

    #[test]
    fn a_rate_follows_a_change_within_five_samples() {
        let mut meter = Meter::default();
        for count in [1_000, 200, 1, 0] {
            assert_eq!(send(&mut meter, &[count; 5]), 100 * count);
        }
    }

    #[test]
    fn a_low_rate_does_not_jump_with_each_run() {
        let mut meter = Meter::default();
        send(&mut meter, &[39, 0, 0].repeat(10));
        for count in [39, 0, 0] {
            let rate = send(&mut meter, &[count]);
            assert!(rate.abs_diff(1_300) < 130, "{rate}");
        }
    }

    #[test]
    fn an_idle_tenant_is_freed_and_its_usage_stays_exact() {
        let mut meter = Meter::default();
        send(&mut meter, &[1]);
        assert_eq!(meter.take_sent(), [(ACME, 100)]);
        send(&mut meter, &[2, 0, 0, 0, 0, 0]);
        assert_eq!(meter.active.capacity(), 0);
        meter.count_sent(ACME, 7, 1);
        assert_eq!(meter.take_sent(), [(ACME, 207)]);
        assert_eq!(meter.take_sent(), []);
    }

    #[test]
    fn a_load_has_the_granted_messages_and_no_other_tenant() {
        let mut meter = Meter::default();
        for tenant in [ACME, ACME.granted(), TenantKey(2)] {
            meter.count_sent(tenant, 500, 5);
            meter.count_retransmitted(tenant, 3);
        }
        meter.sample(Time::from_millis(5_000));
        let load = TenantLoad { bytes_per_s: 200, messages_per_s: 2.0, delay_ms: 0, retransmitted_bytes: 6 };
        assert_eq!(meter.loads(|tenant| *tenant == ACME), BTreeMap::from([(ACME, load)]));
    }
}
