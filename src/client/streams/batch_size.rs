//! Adapts the number of messages that a reader requests at once to the speed of its path.

use std::time::Duration;

/// Size of the next batch. The size starts small, because a request cannot be cancelled.
#[derive(Clone, Copy, Debug)]
pub struct BatchSize {
    messages: usize,
    max: usize,
    target: Duration,
}

impl BatchSize {
    /// Maximum growth factor from one batch to the next. A small batch can overstate the speed, because a rate limit
    /// lets a short burst pass at full speed.
    const GROWTH_MAX: usize = 12;

    /// Returns a size that starts at `first`, and aims at batches that arrive within `target`.
    #[must_use]
    pub fn new(first: usize, max: usize, target: Duration) -> Self {
        Self { messages: first.min(max).max(1), max, target }
    }

    /// Returns the number of messages to request.
    #[must_use]
    pub const fn messages(&self) -> usize {
        self.messages
    }

    /// Adapts the size after `count` messages have arrived within `elapsed` of their request.
    pub fn note(&mut self, count: usize, elapsed: Duration) {
        let fitting = count as u128 * self.target.as_micros() / elapsed.as_micros().max(1);
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
        // A partial batch that arrived in time reveals nothing about the path, because the stream may have had no more
        // messages.
        if count >= self.messages || (count > 0 && elapsed > self.target) {
            self.messages = fitting.min(Self::GROWTH_MAX * count).min(self.max).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_takes_about_the_target_time() {
        let mut size = BatchSize::new(8, 100, Duration::from_secs(10));
        for (count, seconds, next) in [(8, 0, 96), (3, 1, 96), (0, 60, 96), (96, 1, 100), (100, 25, 40), (2, 64, 1)] {
            size.note(count, Duration::from_secs(seconds));
            assert_eq!(size.messages(), next, "{count} messages in {seconds} s");
        }
    }
}
