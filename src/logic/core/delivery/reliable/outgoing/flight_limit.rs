//! Limits the bytes in flight to one target by the measured delivery rate.
//!
//! The lanes of a relay are shared by all origins of a tenant. One full window of 256 KiB would occupy a lane of 64
//! kbit/s for 32 s. So an origin sends only as much as its path delivers in one round trip and [`QUEUE_MICROS`], and
//! keeps the rest of its window.
//!
//! The round-trip time is taken from the route instead of being measured. An origin that starts behind a standing queue
//! would measure a longer time than the other origins, and would take their shares.

/// Queueing delay at which the limit settles, in microseconds. It covers two repairs of a lost packet on a satellite
/// link, and the wait of an acknowledgement on a slow return path.
const QUEUE_MICROS: u64 = 1_500_000;
/// Limit before the first acknowledgement, in bytes: 4 s at 64 kbit/s.
const INITIAL_BYTES: usize = 32 * 1024;
/// Bytes that each origin adds to its measured share. This additive increase makes the shares of all origins converge.
const INCREASE_BYTES: usize = 2 * 1024;
/// Largest factor of growth in one round trip. A shaped edge passes a short burst at once, which says little about its
/// rate.
const GROWTH_MAX: usize = 4;

/// Number of bytes that may be in flight behind the oldest copy.
#[derive(Debug)]
pub(super) struct FlightLimit(usize);

impl Default for FlightLimit {
    fn default() -> Self {
        Self(INITIAL_BYTES)
    }
}

impl FlightLimit {
    pub(super) const fn bytes(&self) -> usize {
        self.0
    }

    /// Notes that `delivered` bytes were acknowledged during a round trip of `micros`, on a route that needs
    /// `route_micros` when it is idle. Returns true if the queue on the path is too long.
    pub(super) fn measured(&mut self, delivered: usize, micros: u64, route_micros: u64) -> bool {
        let wanted_micros = route_micros.saturating_add(QUEUE_MICROS);
        let share = (delivered as u64).saturating_mul(wanted_micros) / micros.max(1);
        let share = usize::try_from(share).unwrap_or(usize::MAX).min(delivered.saturating_mul(GROWTH_MAX));
        let bytes = share.saturating_add(INCREASE_BYTES);
        let is_congested = micros > wanted_micros;
        // Without a queue, a low rate only means that the publishers have sent little.
        self.0 = if is_congested { bytes } else { self.0.max(bytes) };
        is_congested
    }

    /// Notes that a lane on the path was full with `flight` bytes in flight.
    pub(super) fn overflowed(&mut self, flight: usize) {
        self.0 = self.0.min(flight).max(INCREASE_BYTES);
    }
}
