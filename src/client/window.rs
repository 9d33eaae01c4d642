//! Congestion window for a series of large publishes.
//!
//! A broker refuses a publish as `congested` if it has no capacity for 5 s. On a slow path, forwarding one large
//! message takes longer than that. A transfer therefore starts with a window that a broker always admits, and grows it
//! only while the acknowledgements are prompt.

use std::time::Duration;

/// Smallest payload that the window counts, in bytes. A full broker forwards smaller messages in time even at 13
/// kbit/s.
pub(crate) const PACED_BYTES_MIN: usize = 2 * 1024;
/// Initial and minimum window, in bytes. With their envelopes, these messages fit the 256 KiB that a broker admits.
const WINDOW_BYTES_MIN: usize = 192 * 1024;
/// Minimum window for stored messages in `bulk`, for which a broker admits more. It holds three chunks of an object.
const BULK_WINDOW_BYTES_MIN: usize = 384 * 1024;
/// Round-trip time of an acknowledgement above which the window shrinks.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);

/// The window grows only while its growth is at most this multiple of the bytes in flight.
const GROWN_PER_USED_MAX: usize = 4;

/// Congestion window of one connection.
#[derive(Debug, Default)]
pub(crate) struct Window {
    /// Bytes by which the window has grown above its minimum.
    grown_bytes: usize,
    /// Payload bytes that are sent but not yet acknowledged.
    used_bytes: usize,
    /// True if there has been no progress for a while. The window then admits every publish, so that the broker can
    /// report the cause.
    pub(crate) is_stalled: bool,
}

impl Window {
    pub(crate) const fn admits(&self, bytes: usize, is_bulk: bool) -> bool {
        let bytes_min = if is_bulk { BULK_WINDOW_BYTES_MIN } else { WINDOW_BYTES_MIN };
        self.used_bytes == 0 || self.is_stalled || self.used_bytes + bytes <= bytes_min + self.grown_bytes
    }

    pub(crate) const fn send(&mut self, bytes: usize) {
        self.used_bytes += bytes;
    }

    pub(crate) fn acknowledge(&mut self, bytes: usize, round_trip: Duration) {
        // A mostly idle window reveals nothing about the path, so it does not grow.
        let is_used = GROWN_PER_USED_MAX * self.used_bytes >= self.grown_bytes;
        self.used_bytes = self.used_bytes.saturating_sub(bytes);
        self.is_stalled = false;
        if round_trip > ROUND_TRIP_MAX {
            self.grown_bytes = self.grown_bytes.saturating_sub(bytes);
        } else if is_used {
            self.grown_bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: usize = 128 * 1024;

    /// Keeps the window full for 20 acknowledgements, and returns the number of chunks in flight.
    fn run(window: &mut Window, round_trip: Duration) -> usize {
        for _ in 0..20 {
            while window.admits(CHUNK, true) {
                window.send(CHUNK);
            }
            window.acknowledge(CHUNK, round_trip);
        }
        window.used_bytes / CHUNK + 1
    }

    #[test]
    fn the_window_follows_the_speed_of_the_path() {
        let mut window = Window::default();
        assert!(window.admits(8 * CHUNK, false), "one message of any size");
        assert_eq!(run(&mut window, 15 * ROUND_TRIP_MAX), 3);
        assert_eq!(run(&mut window, ROUND_TRIP_MAX / 10), 22);
        assert_eq!(run(&mut window, 15 * ROUND_TRIP_MAX), 4);
    }
}
