//! A shared handle to a value that a running broker can replace atomically, such as its configuration.

use std::sync::Arc;

use arc_swap::ArcSwap;

/// Handle to the current value. Cheap to clone.
#[derive(Debug)]
pub struct Live<T>(Arc<ArcSwap<T>>);

impl<T> Live<T> {
    /// Creates a handle.
    #[must_use]
    pub fn new(value: Arc<T>) -> Self {
        Self(Arc::new(ArcSwap::new(value)))
    }

    /// Returns the current value.
    pub fn now(&self) -> Arc<T> {
        self.0.load_full()
    }

    /// Replaces the value.
    pub fn replace(&self, value: Arc<T>) {
        self.0.store(value);
    }
}

impl<T> Clone for Live<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
