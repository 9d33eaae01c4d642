//! Measures the packet loss of a link, apart from the loss that congestion or an outage causes.
//!
//! Congestion and outages are noticed only some seconds after their first lost packet. So each sample waits before it
//! counts, and the waiting samples are discarded when one of the two is noticed.

use std::collections::VecDeque;

use super::PathReport;
use crate::time::Time;

/// Time for which a sample waits, in milliseconds. An edge counts as saturated after three seconds.
const SAMPLE_WAIT_MS: u64 = 4_000;
/// Time after which a sample is forgotten, in milliseconds. An idle metered edge needs hours for a full window.
const SAMPLE_LIFETIME_MS: u64 = 300_000;

/// Size of a sliding window. The window extends into the past until it has both this many packets and samples.
#[derive(Clone, Copy)]
struct Window {
    packets: u64,
    samples: usize,
}

/// Heavy loss is evident from few packets.
const SHORT: Window = Window { packets: 200, samples: 5 };
/// Among this many packets, a link with 1 % loss shows 5 % less than once in a hundred million times.
const LONG: Window = Window { packets: 400, samples: 10 };

/// Packets of one report.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Time,
    sent: u64,
    lost: u64,
    is_under_load: bool,
}

/// Estimator of the packet loss of one edge.
#[derive(Debug, Default)]
pub(crate) struct Loss {
    /// Samples younger than [`SAMPLE_WAIT_MS`], oldest first.
    waiting: VecDeque<Sample>,
    /// Samples that count, oldest first. There are no more than the [`LONG`] window needs.
    counted: VecDeque<Sample>,
}

impl Loss {
    pub(crate) fn add(&mut self, report: PathReport, is_under_load: bool, now: Time) {
        let sample = Sample { at: now, sent: report.sent_packets, lost: report.lost_packets, is_under_load };
        self.waiting.push_back(sample);
        let due = self.waiting.iter().take_while(|sample| now >= sample.at.plus_millis(SAMPLE_WAIT_MS)).count();
        self.counted.extend(self.waiting.drain(..due));

        self.counted.retain(|sample| now < sample.at.plus_millis(SAMPLE_LIFETIME_MS));
        let needed = self.latest(LONG).count();
        self.counted.drain(..self.counted.len() - needed);
    }

    /// Discards the samples that do not count yet.
    pub(crate) fn discard_waiting(&mut self) {
        self.waiting.clear();
    }

    /// Returns the loss of the last seconds in thousandths, also under load.
    pub(crate) fn recent_permille(&self) -> u32 {
        permille(self.latest(SHORT), SHORT)
    }

    /// Returns the loss over a longer time. It leaves out the loss under load, which a policer causes without any
    /// queue.
    pub(crate) fn unloaded_permille(&self) -> u32 {
        permille(self.latest(LONG).filter(|sample| !sample.is_under_load), LONG)
    }

    /// Returns the samples in a window, newest first.
    fn latest(&self, window: Window) -> impl Iterator<Item = &Sample> {
        let mut packets: u64 = 0;
        let newest_first = self.counted.iter().rev().enumerate();
        newest_first.map_while(move |(position, sample)| {
            let is_full = packets >= window.packets && position >= window.samples;
            packets = packets.saturating_add(sample.sent);
            if is_full { None } else { Some(sample) }
        })
    }
}

/// Returns the loss without the worst sample, so that one burst moves no route. Packets that the window lacks count as
/// delivered.
fn permille<'s>(samples: impl Iterator<Item = &'s Sample>, window: Window) -> u32 {
    let mut samples: Vec<_> = samples.collect();
    samples.sort_unstable_by_key(|sample| sample.lost);
    samples.pop();
    let sent: u64 = samples.iter().map(|sample| sample.sent).sum();
    let lost: u64 = samples.iter().map(|sample| sample.lost).sum();
    u32::try_from(1000 * lost / sent.max(window.packets).max(lost)).unwrap_or(1000)
}
