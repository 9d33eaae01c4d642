//! Congestion controller for bridges. It measures the delivery rate and limits the bytes that wait in QUIC, below the
//! scheduler.
//!
//! Cubic (RFC 9438, from quinn) limits the bytes in flight. [`SendWindow`] limits the bytes that QUIC holds without an
//! acknowledgement. On a path with a deep buffer, the second limit is much lower. quinn owns the controller, so the
//! controller and the writing task share atomic numbers in [`Below`].

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use glocal_core::queue::sched::{Delivered, SendWindow};
use glocal_core::time::Time;
use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// Creates the congestion controllers of bridges.
#[derive(Debug, Default)]
pub(crate) struct Controllers;

impl ControllerFactory for Controllers {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let cubic = Cubic::new(Arc::new(CubicConfig::default()), now, current_mtu);
        let window = SendWindow::new(u64::from(current_mtu));
        let below = Below { window: AtomicU64::new(window.window()), ..Below::default() };
        Box::new(Bounded { cubic, window, since: now, delivered: 0, rtt_micros: u64::MAX, below: Arc::new(below) })
    }
}

/// Values that the controller of a connection shares with the task that writes to it.
#[derive(Debug, Default)]
struct Below {
    /// Maximum number of bytes that QUIC may hold without an acknowledgement.
    window: AtomicU64,
    /// Delivery rate in bytes per second; 0 if it is unknown.
    rate: AtomicU64,
    /// Size of packets in bytes; 0 if it is unknown.
    packet_bytes: AtomicU64,
    /// Configured rate in bytes per second; 0 if there is none.
    configured: AtomicU64,
    is_idle: AtomicBool,
    was_idle: AtomicBool,
}

/// Cubic and the send window.
#[derive(Clone)]
struct Bounded {
    cubic: Cubic,
    window: SendWindow,
    since: Instant,
    /// Bytes in the acknowledgements that are being processed. `rtt_micros` is their shortest round trip.
    delivered: u64,
    rtt_micros: u64,
    below: Arc<Below>,
}

impl Controller for Bounded {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
        self.delivered += bytes;
        self.rtt_micros = self.rtt_micros.min(micros(now, sent));
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, app_limited, largest);
        if self.delivered == 0 {
            return;
        }
        let delivered = Delivered {
            bytes: std::mem::take(&mut self.delivered),
            rtt_micros: std::mem::replace(&mut self.rtt_micros, u64::MAX),
            limited: self.below.was_idle.swap(self.below.is_idle.load(Ordering::Relaxed), Ordering::Relaxed),
        };
        let configured = self.below.configured.load(Ordering::Relaxed);
        self.window.set_rate((configured > 0).then_some(configured));
        self.window.on_delivered(delivered, Time(micros(now, self.since)));
        self.below.window.store(self.window.window(), Ordering::Relaxed);
        self.below.rate.store(self.window.known_rate().unwrap_or(0), Ordering::Relaxed);
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
        self.window.set_packet_bytes(u64::from(new_mtu));
        self.below.packet_bytes.store(u64::from(new_mtu), Ordering::Relaxed);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn metrics(&self) -> ControllerMetrics {
        self.cubic.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

fn micros(now: Instant, before: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(before).as_micros()).unwrap_or(u64::MAX)
}

/// Send window of one connection, as its writing task sees it.
#[derive(Debug)]
pub(crate) struct Window {
    connection: quinn::Connection,
    below: Arc<Below>,
    /// Window that the connection uses now, in bytes.
    set: u64,
}

impl Window {
    /// Returns the window of a connection. Has no effect if [`Controllers`] did not create the connection's controller.
    pub(crate) fn of(connection: &quinn::Connection) -> Self {
        let controller = connection.congestion_state().into_any().downcast::<Bounded>();
        let below = controller.map(|bounded| bounded.below).unwrap_or_default();
        Self { connection: connection.clone(), below, set: 0 }
    }

    /// Returns true if [`Controllers`] created the connection's controller.
    #[cfg(test)]
    pub(crate) fn is_watched(&self) -> bool {
        self.below.window.load(Ordering::Relaxed) > 0
    }

    /// Sets the configured rate of the edge in bytes per second.
    pub(crate) fn set_rate(&self, configured: Option<u64>) {
        self.below.configured.store(configured.unwrap_or(0), Ordering::Relaxed);
    }

    /// Applies the window to the connection. Ignores changes up to a sixteenth, because each change takes the connection's lock.
    pub(crate) fn apply(&mut self) {
        let window = self.below.window.load(Ordering::Relaxed);
        if window > 0 && window.abs_diff(self.set) > self.set / 16 {
            self.connection.set_send_window(window);
            self.set = window;
        }
    }

    /// Returns the configured or measured rate in bytes per second, or `None` if it is unknown.
    pub(crate) fn rate(&self) -> Option<u64> {
        Some(self.below.rate.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    /// Returns the size of packets, or `None` if it is unknown.
    pub(crate) fn packet_bytes(&self) -> Option<usize> {
        usize::try_from(self.below.packet_bytes.load(Ordering::Relaxed)).ok().filter(|bytes| *bytes > 0)
    }

    /// Marks the connection as idle. Its delivery rate then does not show the capacity of the path.
    pub(crate) fn mark_idle(&self, is_idle: bool) {
        self.below.is_idle.store(is_idle, Ordering::Relaxed);
        if is_idle {
            self.below.was_idle.store(true, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_time_is_reported_with_the_next_delivered_bytes() {
        let now = Instant::now();
        let built = Arc::new(Controllers).build(now, 1_200).into_any().downcast::<Bounded>();
        let mut bounded = built.unwrap_or_else(|_| panic!("another controller"));
        let was_idle = |bounded: &Bounded| bounded.below.was_idle.load(Ordering::Relaxed);
        bounded.below.was_idle.store(true, Ordering::Relaxed);
        bounded.on_end_acks(now, 0, false, None);
        assert!(was_idle(&bounded), "nothing was delivered that it could be told with");
        bounded.delivered = 1_200;
        bounded.rtt_micros = 500;
        bounded.on_end_acks(now, 0, false, Some(1));
        assert!(!was_idle(&bounded) && bounded.delivered == 0);
    }
}
