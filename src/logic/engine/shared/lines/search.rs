//! Runs a [`Finder`] for each direction of this broker's line, while several edges are congested.

use std::sync::atomic::Ordering;

use glocal_core::queue::inbox::Lanes as _;
use glocal_core::queue::sched::{Direction, Finder, LineSample, wire_bytes};
use glocal_core::time::Time;

use super::weights_of;
use crate::shared::Shared;

/// Search for both directions of the line.
#[derive(Debug, Default)]
pub struct LineSearch([Finder; 2]);

impl LineSearch {
    /// Samples the edges, and applies what the finders decide. Returns true if the next tick is needed, and false if
    /// the caller may [wait for congestion](super::Lines::poll_congestion).
    pub fn tick(&mut self, shared: &Shared, now: Time) -> bool {
        let is_searching = !shared.lines.congested.with(|edges| edges.is_empty());
        shared.lines.is_searching.store(is_searching, Ordering::Relaxed);
        let links = shared.links();
        let mut samples = [Vec::new(), Vec::new()];
        for link in links.iter().filter(|link| is_searching && link.edge().is_up()) {
            for (samples, sample) in samples.iter_mut().zip(link.take_samples()) {
                samples.extend(sample);
            }
        }

        let tenants = shared.tenants();
        for (direction, samples) in Direction::ALL.into_iter().zip(samples) {
            let [uplink, downlink] = self.0.each_ref().map(Finder::is_probing);
            let is_reverse_probing = *direction.of(&[downlink, uplink]);
            let finder = direction.of_mut(&mut self.0);
            let inbox = shared.lines.inbox(direction);
            let line = LineSample { is_reverse_probing, ..inbox.with(|state| state.line.take_sample()) };
            finder.tick(&samples, line, |tenant| weights_of(&tenants, tenant).tenant, now);
            inbox.with(|state| {
                state.line.set_found_rate(finder.rate(), now);
                state.found_rate = finder.capacity().map(with_headers);
                state.is_unfair = is_searching && finder.is_failing();
            });
        }

        for link in links.iter() {
            let rate_of = |finder: &Finder| if finder.is_on_line(link.edge().key()) { finder.rate() } else { None };
            link.set_found_rates(self.0.each_ref().map(rate_of), is_searching, now);
        }
        is_searching
    }
}

fn with_headers(bytes_per_s: u64) -> u64 {
    usize::try_from(bytes_per_s).map_or(bytes_per_s, |bytes| wire_bytes(bytes) as u64)
}
