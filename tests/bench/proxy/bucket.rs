//! Token bucket as a pure computation: when do offered bytes pass, and is there room for them?

/// Properties of one direction of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    /// Rate, in bytes per second.
    pub(crate) bytes_per_s: f64,
    /// Number of bytes that pass at once after a pause.
    pub(crate) burst_bytes: u64,
    /// Number of bytes that may wait.
    pub(crate) buffer_bytes: u64,
}

/// Bucket, full at first. Times are nanoseconds since any fixed moment, and never run back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bucket {
    shape: Shape,
    /// Time at which the bucket is full again.
    full_ns: u64,
}

impl Bucket {
    pub(crate) const fn new(shape: Shape) -> Self {
        Self { shape, full_ns: 0 }
    }

    /// Accepts `bytes` and returns the time at which they have passed. Returns `None` if there is no room for them to
    /// wait.
    pub(crate) fn offer(&mut self, now_ns: u64, bytes: u64) -> Option<u64> {
        if self.room_ns(bytes) > now_ns {
            return None;
        }
        self.full_ns = self.full_ns.max(now_ns) + self.lasts_ns(bytes);
        Some(now_ns.max(self.full_ns.saturating_sub(self.lasts_ns(self.shape.burst_bytes))))
    }

    /// Returns the time from which there is room for `bytes`. Bytes that pass at once need no room. More bytes than the
    /// buffer holds are accepted when nothing waits.
    pub(crate) fn room_ns(&self, bytes: u64) -> u64 {
        let others = self.shape.burst_bytes + self.shape.buffer_bytes.saturating_sub(bytes);
        self.full_ns.saturating_sub(self.lasts_ns(others))
    }

    fn lasts_ns(&self, bytes: u64) -> u64 {
        whole(bytes as f64 * 1e9 / self.shape.bytes_per_s)
    }
}

/// Returns the nearest whole number of bytes or nanoseconds. The value is never negative.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "what is too large is the greatest there is"
)]
pub(crate) fn whole(value: f64) -> u64 {
    value.round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a bucket in which a byte takes a microsecond.
    fn bucket() -> Bucket {
        Bucket::new(Shape { bytes_per_s: 1e6, burst_bytes: 1_000, buffer_bytes: 5_000 })
    }

    #[test]
    fn a_burst_passes_at_once_and_then_the_rate_rules() {
        let mut bucket = bucket();
        let due: Vec<_> = (0..4).map(|_| bucket.offer(10_000_000, 500)).collect();
        assert_eq!(due, [Some(10_000_000), Some(10_000_000), Some(10_500_000), Some(11_000_000)]);
        // The bytes that were accepted 0.2 ms ago keep their times. New ones follow them.
        assert_eq!(bucket.offer(10_200_000, 100), Some(11_100_000));
    }

    #[test]
    fn a_pause_earns_a_burst_and_no_more() {
        let mut bucket = bucket();
        assert_eq!(bucket.offer(0, 2_000), Some(1_000_000));
        // The bucket is empty at 1 ms and full at 2 ms. A longer pause does not fill it further.
        assert_eq!(bucket.offer(1_500_000, 1_000), Some(2_000_000));
        assert_eq!(bucket.offer(2_000_000_000, 1_500), Some(2_000_500_000));
    }

    #[test]
    fn packets_without_room_are_refused_and_cost_nothing() {
        let mut bucket = bucket();
        let taken = (0..100).filter(|_| bucket.offer(0, 1_000).is_some()).count();
        assert_eq!(taken, 6, "a burst, and the buffer");
        assert_eq!(bucket.room_ns(1_000), 1_000_000);
        assert_eq!(bucket.offer(999_999, 1_000), None);
        assert_eq!(bucket.offer(1_000_000, 1_000), Some(6_000_000), "the last place in the buffer is 5 ms away");
    }

    #[test]
    fn packets_larger_than_the_buffer_pass_when_it_is_empty() {
        let mut bucket = bucket();
        assert_eq!(bucket.offer(0, 9_000), Some(8_000_000));
        assert_eq!((bucket.offer(7_999_999, 9_000), bucket.offer(8_000_000, 9_000)), (None, Some(17_000_000)));
    }
}
