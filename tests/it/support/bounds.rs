//! Bounds on latency, speed and memory. A busy machine breaks them, so they are checked only with `CHECK_BOUNDS=1`.
//!
//! `run/long.sh release` sets this variable, and runs the tests of every file that uses this module.

use std::time::Duration;

/// Returns true if bounds are checked in this run.
pub(crate) fn are_checked() -> bool {
    std::env::var("CHECK_BOUNDS").is_ok_and(|value| value == "1")
}

/// Returns `bound` if bounds are checked, and otherwise a time that is enough on a busy machine.
pub(crate) fn or_generous(bound: Duration, generous: Duration) -> Duration {
    if are_checked() { bound } else { generous }
}

/// Like `assert!`, but only if bounds are checked.
macro_rules! check {
    ($holds:expr, $($message:tt)+) => {
        if $crate::support::bounds::are_checked() {
            assert!($holds, $($message)+);
        }
    };
}
pub(crate) use check;
