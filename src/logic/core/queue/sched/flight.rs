//! Counts the bytes that the scheduler has handed to QUIC, and computes how many more the [`SendWindow`] allows.
//!
//! QUIC's own limit for writes does not fit a link that loses packets. It counts all bytes behind a lost packet until
//! that one is repaired, so each loss would stop all tenants for a round trip. Only bytes in flight count here.

use super::SendWindow;

/// Bytes of a packet that carry no data: QUIC's header and tag, the header of a frame, and a short acknowledgement.
const QUIC_OVERHEAD_BYTES: u64 = 48;
/// Unsent bytes that may wait for QUIC's pacing: the greater of these packets and these microseconds of the rate.
const UNSENT_PACKETS: u64 = 12;
const UNSENT_MICROS: u64 = 5_000;
/// Packets that QUIC may send beyond the window: keep-alives during a stall, and the control stream.
const SPARE_PACKETS: u64 = 16;

/// Account of the written bytes that the peer has not acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Flight {
    window_bytes: u64,
    packet_bytes: u64,
    /// Delivery rate of the path.
    bytes_per_s: u64,
    /// Bytes of the packets that were in flight at the last acknowledgement.
    in_flight_bytes: u64,
    /// Bytes of data that had not left then, or were written since.
    written_bytes: u64,
    /// Bytes of data that have not left. This is a lower bound, because all sent bytes reduce it.
    unsent_bytes: u64,
}

impl Flight {
    /// Returns the account of a new connection.
    #[must_use]
    pub fn new(window: &SendWindow) -> Self {
        Self {
            window_bytes: window.window(),
            packet_bytes: window.packet_bytes(),
            bytes_per_s: window.rate(),
            in_flight_bytes: 0,
            written_bytes: 0,
            unsent_bytes: 0,
        }
    }

    /// Adopts the window after an acknowledgement, and the bytes that QUIC still has in flight.
    pub fn on_acknowledged(&mut self, window: &SendWindow, in_flight_bytes: u64) {
        let unsent_bytes = self.unsent_bytes;
        *self = Self { in_flight_bytes, written_bytes: unsent_bytes, unsent_bytes, ..Self::new(window) };
    }

    /// Notes that QUIC has sent packets. They may be mere acknowledgements, so they do not use the window.
    pub const fn on_sent(&mut self, bytes: u64) {
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
    }

    /// Reserves at most `bytes` of the window, and returns how many may be written now.
    pub fn reserve(&mut self, bytes: u64) -> u64 {
        let taken = bytes.min(self.writable_bytes());
        self.written_bytes += taken;
        self.unsent_bytes += taken;
        taken
    }

    /// Returns the number of bytes that may be written now. They fill whole packets.
    #[must_use]
    pub fn writable_bytes(&self) -> u64 {
        let data_bytes = self.data_bytes();
        let free_packets = self.window_bytes.saturating_sub(self.in_flight_bytes) / self.packet_bytes;
        let in_window = (free_packets * data_bytes).saturating_sub(self.written_bytes);
        // After an idle time, one tenant could otherwise take the whole window at once, and the others would wait for a
        // round trip.
        let unsent_max = (UNSENT_PACKETS * self.packet_bytes).max(self.pacing_bytes());
        let unsent_packets = unsent_max.saturating_sub(self.unsent_bytes) / data_bytes;
        in_window.min(unsent_packets * data_bytes)
    }

    /// Returns the bytes of a stream that fit into one packet.
    #[must_use]
    pub fn data_bytes(&self) -> u64 {
        self.packet_bytes.saturating_sub(QUIC_OVERHEAD_BYTES).max(1)
    }

    /// Returns the congestion window of QUIC itself, from which it derives its pacing. It is larger than the send
    /// window, so that written bytes wait only for the pacing.
    #[must_use]
    pub fn congestion_window(&self) -> u64 {
        // The margin is an eighth of the window, and a few packets.
        let spare = self.window_bytes / 8 + SPARE_PACKETS * self.packet_bytes;
        (self.window_bytes + spare).saturating_add(self.pacing_bytes())
    }

    /// Returns the number of bytes that are in flight, or are about to leave.
    #[must_use]
    pub const fn used_bytes(&self) -> u64 {
        self.in_flight_bytes + self.written_bytes
    }

    /// Returns the send window in bytes.
    #[must_use]
    pub const fn window_bytes(&self) -> u64 {
        self.window_bytes
    }

    /// Returns the bytes that the path delivers in [`UNSENT_MICROS`].
    const fn pacing_bytes(&self) -> u64 {
        self.bytes_per_s / (1_000_000 / UNSENT_MICROS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::sched::Delivered;
    use crate::time::Time;

    const PACKET: u64 = 1_200;
    const DATA: u64 = PACKET - QUIC_OVERHEAD_BYTES;

    #[test]
    fn only_acknowledgements_make_room_and_it_fills_whole_packets() {
        let window = SendWindow::new(PACKET);
        let mut flight = Flight::new(&window);
        assert_eq!([flight.reserve(100), flight.reserve(u64::MAX), flight.reserve(1)], [100, 10 * DATA - 100, 0]);
        flight.on_sent(10 * PACKET);
        assert_eq!(flight.writable_bytes(), 0);
        flight.on_acknowledged(&window, 7 * PACKET + 500);
        assert_eq!(flight.writable_bytes(), 2 * DATA);
    }

    #[test]
    fn sent_acknowledgements_take_no_room() {
        let mut flight = Flight::new(&SendWindow::new(PACKET));
        flight.on_sent(1_000_000);
        assert_eq!(flight.writable_bytes(), 10 * DATA);
    }

    #[test]
    fn a_large_window_is_filled_at_the_pace_of_the_packets() {
        let mut window = SendWindow::new(PACKET);
        window.on_delivered(Delivered { bytes: 90 * PACKET, rtt_micros: 600_000, limited: false }, Time(0));
        let mut flight = Flight::new(&window);
        assert_eq!([flight.reserve(u64::MAX), flight.writable_bytes()], [UNSENT_PACKETS * DATA, 0]);
        flight.on_sent(3 * DATA);
        assert_eq!(flight.writable_bytes(), 3 * DATA);
        flight.on_acknowledged(&window, 90 * PACKET);
        assert_eq!(flight.writable_bytes(), DATA, "the unsent packets still count");
    }
}
