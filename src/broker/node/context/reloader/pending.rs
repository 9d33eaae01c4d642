//! Tracks failed reloads: refused files, and bundles that could not be stored. The broker retries them, because a
//! missing file may arrive later.

use glocal_core::backoff::Backoff;
use glocal_core::time::Time;
use parking_lot::Mutex;

use crate::limits::RELOAD_RETRY_MS_MAX;

/// Delay before the first retry of a refused file, in milliseconds. It is short, because a related file often follows
/// soon.
const RELOAD_RETRY_MS_MIN: u64 = 1_000;

/// Refused files, and the reason why the current bundle is not stored.
#[derive(Debug, Default)]
pub struct Pending(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    refused: Vec<String>,
    unstored: Option<String>,
    /// Description of a configuration change that needs a restart. It is not retried.
    restart: Option<String>,
    failures: u32,
    not_before: Time,
}

impl State {
    const fn is_empty(&self) -> bool {
        self.refused.is_empty() && self.unstored.is_none()
    }
}

impl Pending {
    /// Returns descriptions of the pending updates.
    pub fn texts(&self) -> Vec<String> {
        let state = self.0.lock();
        state.refused.iter().chain(&state.unstored).chain(&state.restart).cloned().collect()
    }

    /// Returns true if the last attempt was refused for the same reason.
    pub(crate) fn is_repeated_refusal(&self, text: &str) -> bool {
        self.0.lock().refused.iter().any(|known| known == text)
    }

    /// Removes all refusals, because files have changed or an operator requests a reload. Refusals are then logged
    /// again.
    pub(crate) fn clear_refusals(&self) {
        let mut state = self.0.lock();
        state.refused.clear();
        state.failures = 0;
    }

    /// Sets the refusals of the last attempt.
    pub(crate) fn end_attempt(&self, refused: Vec<String>, now: Time) {
        let mut state = self.0.lock();
        state.refused = refused;
        state.failures = if state.is_empty() { 0 } else { state.failures.saturating_add(1) };
        state.not_before = now.plus_millis(pause_ms(state.failures));
    }

    /// Records the changed settings that need a restart.
    pub(crate) fn set_restart(&self, keys: &[String]) {
        let text = format!("the configuration is not in force, because these keys need a restart: {}", keys.join(", "));
        self.0.lock().restart = if keys.is_empty() { None } else { Some(text) };
    }

    /// Sets the reason why the current bundle is not stored. Returns true if the reason has changed.
    pub(crate) fn set_unstored(&self, text: Option<String>) -> bool {
        let mut state = self.0.lock();
        let is_new = state.unstored != text;
        state.unstored = text;
        is_new
    }

    /// Returns true if the current bundle is not stored.
    pub(crate) fn is_unstored(&self) -> bool {
        self.0.lock().unstored.is_some()
    }

    /// Returns true if it is time for another attempt.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        let state = self.0.lock();
        !state.is_empty() && now >= state.not_before
    }
}

/// Returns the pause after this number of consecutive failures. It doubles up to a limit.
fn pause_ms(failures: u32) -> u64 {
    Backoff { first: RELOAD_RETRY_MS_MIN, longest: RELOAD_RETRY_MS_MAX }.nth(failures.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_files_are_retried_with_growing_pauses() {
        let pending = Pending::default();
        let refused = || vec!["node.key: cannot be read".to_owned()];
        let mut now = Time(0);
        assert!(!pending.is_due(now), "there is nothing to try");
        for pause in [1, 2, 4, 8, 10, 10] {
            pending.end_attempt(refused(), now);
            assert!(pending.is_repeated_refusal(&refused()[0]));
            assert!(!pending.is_due(now.plus_millis(pause * 1_000 - 1)), "{pause}");
            now = now.plus_millis(pause * 1_000);
            assert!(pending.is_due(now), "{pause}");
        }
        pending.end_attempt(Vec::new(), now);
        assert!(!pending.is_due(now.plus_millis(60_000)));
        assert!(
            pending.set_unstored(Some("no space".to_owned())) && !pending.set_unstored(Some("no space".to_owned()))
        );
        assert!(pending.is_due(now.plus_millis(60_000)));
    }
}
