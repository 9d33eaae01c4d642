//! Congestion control for QUIC connections between brokers. This module adapts [`SendWindow`] as quinn's congestion
//! controller, and limits stream writes to the same window.
//!
//! quinn owns the controller, so the controller and the writing task share their count of the bytes in flight in
//! [`SharedWindow`].

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use glocal_core::limits::SEND_WINDOW_BYTES_BASE;
use glocal_core::queue::sched::{Delivered, Flight, SendWindow};
use glocal_core::time::Time;
use glocal_os::random::rand_u64;
use parking_lot::Mutex;
use quinn::congestion::{Controller, ControllerFactory};
use quinn_proto::RttEstimator;
use tokio::sync::Notify;

/// Time limit for a write that the peer does not read. A correct peer always reads every stream, because its readers
/// wait for no subscriber.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes of a QUIC packet that carry no data. A mere acknowledgement has about this size.
pub const QUIC_HEADERS_BYTES: u64 = 40;

/// Largest random deviation of the pause after a write, in percent.
const PAUSE_JITTER_PERCENT: u64 = 25;

/// Creates the congestion controllers of bridges whose path never changes.
#[derive(Debug, Default)]
pub struct Controllers;

impl ControllerFactory for Controllers {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let window = SendWindow::new(u64::from(current_mtu));
        let shared = Arc::new(SharedWindow::new(&window));
        Box::new(WindowController::new(window, shared, now))
    }
}

/// Creates the congestion controllers of one connection whose peer may change its address. quinn creates a controller
/// for each new path. All of them share one `SharedWindow`, so the connection's [`Window`] follows the path in use.
#[derive(Debug, Default)]
pub struct PathControllers(OnceLock<Arc<SharedWindow>>);

impl ControllerFactory for PathControllers {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let window = SendWindow::new(u64::from(current_mtu));
        let shared = self.0.get_or_init(|| Arc::new(SharedWindow::new(&window)));
        // Nothing is in flight on the new path, and its capacity is unknown.
        shared.adopt(&window, 0);
        Box::new(WindowController::new(window, Arc::clone(shared), now))
    }
}

/// Values that the controller of a connection shares with the task that writes to it.
#[derive(Debug)]
struct SharedWindow {
    flight: Mutex<Flight>,
    /// Wakes the writing task when `flight` has capacity again.
    capacity_freed: Notify,
    /// Delivery rate in bytes per second; 0 if it is unknown.
    rate: AtomicU64,
    /// Bytes of a stream that fit into one packet.
    packet_data_bytes: AtomicU64,
    /// Configured rate in bytes per second; 0 if there is none.
    configured_rate: AtomicU64,
    /// Delay that a slow return path may add to acknowledgements, in microseconds.
    return_micros: AtomicU64,
    /// Shortest round trip of a packet since it was last taken, in microseconds; `u64::MAX` without one.
    fastest_micros: AtomicU64,
    /// Total of the data in acknowledged packets.
    acknowledged_bytes: AtomicU64,
    /// True while the edge takes credit from a found line.
    is_on_found_line: AtomicBool,
    /// Pause after a full packet, in microseconds; 0 unless the cap is below one packet.
    pause_micros: AtomicU64,
    /// Largest window in bytes.
    limit_bytes: AtomicU64,
    /// True while the link of the connection's tunnel loses many packets. Unset without a tunnel.
    tunnel_is_lossy: OnceLock<Arc<AtomicBool>>,
    /// True while the writing task has no data to send.
    is_idle: AtomicBool,
    /// True if the writing task was idle at any time since the last batch of acknowledgements.
    was_idle: AtomicBool,
}

impl SharedWindow {
    fn new(window: &SendWindow) -> Self {
        Self {
            flight: Mutex::new(Flight::new(window)),
            capacity_freed: Notify::new(),
            rate: AtomicU64::new(0),
            packet_data_bytes: AtomicU64::new(Flight::new(window).data_bytes()),
            configured_rate: AtomicU64::new(0),
            return_micros: AtomicU64::new(0),
            fastest_micros: AtomicU64::new(u64::MAX),
            acknowledged_bytes: AtomicU64::new(0),
            is_on_found_line: AtomicBool::new(false),
            pause_micros: AtomicU64::new(0),
            limit_bytes: AtomicU64::new(SEND_WINDOW_BYTES_BASE),
            tunnel_is_lossy: OnceLock::new(),
            is_idle: AtomicBool::new(true),
            was_idle: AtomicBool::new(true),
        }
    }

    /// Adopts the window of the path in use, with the bytes that are in flight on it.
    fn adopt(&self, window: &SendWindow, in_flight_bytes: u64) -> Flight {
        self.rate.store(window.known_rate().unwrap_or(0), Ordering::Relaxed);
        self.packet_data_bytes.store(Flight::new(window).data_bytes(), Ordering::Relaxed);
        self.pause_micros.store(window.pause_micros(), Ordering::Relaxed);
        self.update_flight(|flight| flight.on_acknowledged(window, in_flight_bytes))
    }

    /// Updates the count of bytes in flight, and wakes the writing task if capacity has become available.
    fn update_flight(&self, change: impl FnOnce(&mut Flight)) -> Flight {
        let mut flight = self.flight.lock();
        let was_full = flight.writable_bytes() == 0;
        change(&mut flight);
        if was_full && flight.writable_bytes() > 0 {
            self.capacity_freed.notify_one();
        }
        *flight
    }
}

/// Controller that feeds the send window with QUIC's acknowledgements and losses.
#[derive(Clone)]
struct WindowController {
    window: SendWindow,
    initial_window_bytes: u64,
    congestion_window_bytes: u64,
    created_at: Instant,
    /// Bytes in the acknowledgements that are being processed. `rtt_micros` is their shortest round trip.
    delivered_bytes: u64,
    rtt_micros: u64,
    /// The same bytes without their headers.
    delivered_data_bytes: u64,
    shared: Arc<SharedWindow>,
}

impl WindowController {
    fn new(window: SendWindow, shared: Arc<SharedWindow>, now: Instant) -> Self {
        let initial_window_bytes = Flight::new(&window).congestion_window();
        Self {
            window,
            initial_window_bytes,
            congestion_window_bytes: initial_window_bytes,
            created_at: now,
            delivered_bytes: 0,
            rtt_micros: u64::MAX,
            delivered_data_bytes: 0,
            shared,
        }
    }
}

impl Controller for WindowController {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, _app_limited: bool, _rtt: &RttEstimator) {
        self.delivered_bytes += bytes;
        self.delivered_data_bytes += bytes.saturating_sub(QUIC_HEADERS_BYTES);
        let rtt_micros = micros_between(now, sent);
        self.rtt_micros = self.rtt_micros.min(rtt_micros);
        if let Some(is_lossy) = self.shared.tunnel_is_lossy.get() {
            self.window.on_tunnelled(rtt_micros);
            is_lossy.store(self.window.is_in_lossy_tunnel(), Ordering::Relaxed);
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, _largest: Option<u64>) {
        if self.delivered_bytes > 0 {
            self.shared.acknowledged_bytes.fetch_add(std::mem::take(&mut self.delivered_data_bytes), Ordering::Relaxed);
            self.shared.fastest_micros.fetch_min(self.rtt_micros, Ordering::Relaxed);
            let was_idle = self.shared.was_idle.swap(self.shared.is_idle.load(Ordering::Relaxed), Ordering::Relaxed);
            let delivered = Delivered {
                bytes: std::mem::take(&mut self.delivered_bytes),
                rtt_micros: std::mem::replace(&mut self.rtt_micros, u64::MAX),
                // Also require `app_limited`, because the control stream alone may fill the window, for example with a
                // large bundle.
                limited: was_idle && app_limited,
            };
            let configured = self.shared.configured_rate.load(Ordering::Relaxed);
            self.window.set_rate(if configured > 0 { Some(configured) } else { None });
            self.window.set_return_micros(self.shared.return_micros.load(Ordering::Relaxed));
            self.window.set_found_line(self.shared.is_on_found_line.load(Ordering::Relaxed));
            self.window.set_limit(self.shared.limit_bytes.load(Ordering::Relaxed));
            self.window.on_delivered(delivered, Time(micros_between(now, self.created_at)));
        }
        let flight = self.shared.adopt(&self.window, in_flight);
        self.congestion_window_bytes = flight.congestion_window();
    }

    fn on_sent(&mut self, _now: Instant, bytes: u64, _last_packet_number: u64) {
        self.shared.update_flight(|flight| flight.on_sent(bytes));
    }

    fn on_congestion_event(&mut self, _now: Instant, _sent: Instant, _is_persistent: bool, lost_bytes: u64) {
        // quinn reports a router's ECN mark as a loss of no bytes.
        if lost_bytes == 0 { self.window.on_marked() } else { self.window.on_lost(lost_bytes) }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.window.set_packet_bytes(u64::from(new_mtu));
    }

    fn window(&self) -> u64 {
        self.congestion_window_bytes
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.initial_window_bytes
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

fn micros_between(now: Instant, before: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(before).as_micros()).unwrap_or(u64::MAX)
}

/// Reason why data was not written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The stream or its connection is closed.
    #[error(transparent)]
    Closed(#[from] quinn::WriteError),
    /// The peer has read nothing for too long.
    #[error("the peer does not read its data")]
    Unread,
}

/// Send window of one connection, as its writing task sees it.
#[derive(Debug)]
pub struct Window(Arc<SharedWindow>);

impl Window {
    /// Returns the window of a connection, or `None` if the connection uses a congestion controller from another
    /// module.
    pub fn of(connection: &quinn::Connection) -> Option<Self> {
        let controller = connection.congestion_state().into_any().downcast::<WindowController>().ok()?;
        Some(Self(controller.shared))
    }

    /// Writes the parts to a stream, as fast as the window allows.
    ///
    /// # Errors
    /// Fails if the stream is closed, or if the peer does not read it.
    pub async fn write(&self, stream: &mut quinn::SendStream, mut parts: Vec<Bytes>) -> Result<(), WriteError> {
        let mut left: usize = parts.iter().map(Bytes::len).sum();
        while left > 0 {
            let bytes = self.reserve_capacity(left).await;
            let mut piece = split_off_front(&mut parts, bytes);
            let written = tokio::time::timeout(WRITE_TIMEOUT, stream.write_all_chunks(&mut piece)).await;
            written.map_err(|_| WriteError::Unread)??;
            left -= bytes;
            self.pause_after(bytes).await;
        }
        Ok(())
    }

    /// Pauses in proportion to the written bytes, if the window is below one packet.
    async fn pause_after(&self, bytes: usize) {
        let packet_micros = self.0.pause_micros.load(Ordering::Relaxed);
        if packet_micros == 0 {
            return;
        }
        let micros = packet_micros * bytes as u64 / self.0.packet_data_bytes.load(Ordering::Relaxed).max(1);
        // Vary the pause by ±25%. Without jitter, the bridges of one line would keep colliding in its buffer.
        let percent = 100 - PAUSE_JITTER_PERCENT + rand_u64() % (2 * PAUSE_JITTER_PERCENT);
        let jittered = micros * percent / 100;
        tokio::time::sleep(Duration::from_micros(jittered)).await;
    }

    /// Waits until the window has capacity, reserves at most `bytes` of it, and returns the reserved amount.
    async fn reserve_capacity(&self, bytes: usize) -> usize {
        loop {
            let taken = self.0.flight.lock().reserve(bytes as u64);
            if taken > 0 {
                return usize::try_from(taken).unwrap_or(bytes);
            }
            self.0.capacity_freed.notified().await;
        }
    }

    /// Records that the connection runs through a tunnel. `is_lossy` is set while the tunnel's link loses many packets.
    pub(crate) fn set_tunnel(&self, is_lossy: Arc<AtomicBool>) {
        let _ = self.0.tunnel_is_lossy.set(is_lossy);
    }

    /// Sets the configured rate of the edge in bytes per second.
    pub fn set_rate(&self, configured: Option<u64>) {
        self.0.configured_rate.store(configured.unwrap_or(0), Ordering::Relaxed);
    }

    /// See [`SendWindow::set_return_micros`].
    pub fn set_return_micros(&self, micros: u64) {
        self.0.return_micros.store(micros, Ordering::Relaxed);
    }

    /// Returns the shortest round trip of a packet since the last call, in microseconds.
    pub fn take_fastest_micros(&self) -> Option<u64> {
        let micros = self.0.fastest_micros.swap(u64::MAX, Ordering::Relaxed);
        if micros == u64::MAX { None } else { Some(micros) }
    }

    /// See [`SendWindow::set_found_line`].
    pub fn set_found_line(&self, is_on_line: bool) {
        self.0.is_on_found_line.store(is_on_line, Ordering::Relaxed);
    }

    /// Sets the largest window of this window's connection, in bytes.
    pub fn set_limit(&self, connection: &quinn::Connection, bytes: u64) {
        if self.0.limit_bytes.swap(bytes, Ordering::Relaxed) != bytes {
            connection.set_send_window(bytes);
        }
    }

    /// Returns the number of bytes that are in flight or reserved for sending.
    pub fn used_bytes(&self) -> u64 {
        self.0.flight.lock().used_bytes()
    }

    /// Returns the total of the data in the packets that the peer has acknowledged.
    pub fn acknowledged_bytes(&self) -> u64 {
        self.0.acknowledged_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes that may be in flight.
    pub fn bytes(&self) -> usize {
        usize::try_from(self.0.flight.lock().window_bytes()).unwrap_or(usize::MAX)
    }

    /// Returns the configured or measured rate in bytes per second, or `None` if it is unknown.
    pub fn rate(&self) -> Option<u64> {
        let rate = self.0.rate.load(Ordering::Relaxed);
        if rate > 0 { Some(rate) } else { None }
    }

    /// Returns the bytes of a stream that fit into one packet.
    pub fn packet_data_bytes(&self) -> usize {
        usize::try_from(self.0.packet_data_bytes.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
    }

    /// Marks the connection as idle. Its delivery rate then does not show the capacity of the path.
    pub fn mark_idle(&self, is_idle: bool) {
        self.0.is_idle.store(is_idle, Ordering::Relaxed);
        if is_idle {
            self.0.was_idle.store(true, Ordering::Relaxed);
        }
    }
}

/// Removes the first `bytes` from the parts, and returns them.
fn split_off_front(parts: &mut Vec<Bytes>, mut bytes: usize) -> Vec<Bytes> {
    let mut whole = 0;
    for part in parts.iter() {
        let Some(left) = bytes.checked_sub(part.len()) else { break };
        bytes = left;
        whole += 1;
    }
    let rest = parts.split_off(whole);
    let mut front = std::mem::replace(parts, rest);
    if bytes > 0
        && let Some(next) = parts.first_mut()
    {
        front.push(next.split_to(bytes));
    }
    front
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_time_is_reported_with_the_next_delivered_bytes() {
        let now = Instant::now();
        let built = Arc::new(Controllers).build(now, 1_200).into_any().downcast::<WindowController>();
        let mut controller = built.unwrap_or_else(|_| panic!("another controller"));
        let was_idle = |controller: &WindowController| controller.shared.was_idle.load(Ordering::Relaxed);
        Window(Arc::clone(&controller.shared)).mark_idle(false);
        controller.on_end_acks(now, 0, false, None);
        assert!(was_idle(&controller), "nothing was delivered that it could be told with");
        controller.delivered_bytes = 1_200;
        controller.rtt_micros = 500;
        controller.on_end_acks(now, 0, false, Some(1));
        assert!(!was_idle(&controller) && controller.delivered_bytes == 0);
    }

    #[test]
    fn parts_are_split_at_every_byte_without_a_change() {
        for bytes in 0..=9 {
            let mut parts = ["abc", "", "d", "efghi"].map(Bytes::from).to_vec();
            let front = split_off_front(&mut parts, bytes).concat();
            assert_eq!((&front[..], &parts.concat()[..]), b"abcdefghi".split_at(bytes));
        }
    }
}
