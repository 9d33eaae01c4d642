//! A count that rises and falls, such as that of open sessions.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Gauge metric.
#[derive(Debug, Default)]
pub struct Gauge(AtomicUsize);

impl Gauge {
    /// Adds one and returns the new value.
    pub fn add(&self) -> usize {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Subtracts one.
    pub fn subtract(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn value(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}
