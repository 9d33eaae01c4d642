//! Remembers that a proxy has refused a password, so that it is not tried again at once. Brokers and clients dial again
//! every few seconds, which would lock the proxy's account.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Time for which a refused password is not sent again. Another password is sent at once.
const PAUSE: Duration = Duration::from_secs(300);

/// Last refusal of a password. All clones of a proxy share it, and it does not distinguish proxies.
#[derive(Clone, Default)]
pub(super) struct LastRefusal(Arc<Mutex<Option<Refusal>>>);

struct Refusal {
    password: String,
    status: u16,
    at: Instant,
}

impl LastRefusal {
    pub(super) fn note(&self, password: String, status: u16) {
        let refusal = Refusal { password, status, at: Instant::now() };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(refusal);
    }

    /// Returns the status with which the proxy has recently refused this password.
    pub(super) fn status_for(&self, password: &str) -> Option<u16> {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.as_ref().filter(|last| last.password == password && last.at.elapsed() < PAUSE).map(|last| last.status)
    }
}

impl PartialEq for LastRefusal {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LastRefusal {}

impl Hash for LastRefusal {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_refused_password_waits_and_only_for_a_time() {
        let last = LastRefusal::default();
        last.clone().note("old".to_owned(), 407);
        assert_eq!([last.status_for("old"), last.status_for("new")], [Some(407), None]);
        tokio::time::advance(PAUSE).await;
        assert_eq!(last.status_for("old"), None);
    }
}
