//! Raises the process's limit of file descriptors, and computes how many client connections it allows.

use glocal_core::quota::places::ConnectionLimits;
use rustix::process::{Resource, getrlimit, setrlimit};

/// Assumed number of the broker's own descriptors, for systems that do not list them.
const OWN_DESCRIPTORS_DEFAULT: usize = 64;

/// Raises the soft limit of file descriptors to the hard limit. Many service managers set a soft limit of 1,024 for old
/// programs.
pub fn raise_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!("the limit of file descriptors stays as it is: {error}");
    }
}

/// File descriptors that the broker has opened for itself.
#[derive(Clone, Copy, Debug)]
pub struct OwnDescriptors(usize);

impl OwnDescriptors {
    /// Counts the open descriptors. Must be called when all ports are open and no client is connected.
    #[must_use]
    pub fn count() -> Self {
        Self(std::fs::read_dir("/dev/fd").map_or(OWN_DESCRIPTORS_DEFAULT, Iterator::count))
    }

    /// Adds descriptors that the broker opens temporarily.
    pub const fn plus(self, more: usize) -> Self {
        Self(self.0 + more)
    }

    /// Returns the numbers of client connections that the limit allows now. Operators may change the limit while the
    /// broker runs.
    pub fn places(self) -> ConnectionLimits {
        let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        ConnectionLimits::of(limit.unwrap_or(usize::MAX), self.0)
    }
}
