//! Remembers that a proxy has refused a password, so that the password is not retried at once. Brokers and clients
//! redial every few seconds, which would lock the account at the proxy.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Time for which a refused password is not sent again. A different password is sent immediately.
const RESEND_PAUSE: Duration = Duration::from_secs(300);

/// The last refusal of a password, shared by all clones of a proxy. All values compare as equal and hash alike, so that
/// this state does not affect the comparison of proxies.
#[derive(Clone, Default)]
pub(super) struct LastRefusal(Arc<Mutex<Option<Refusal>>>);

struct Refusal {
    password: String,
    status: u16,
    at: Instant,
}

impl LastRefusal {
    pub(super) fn record(&self, password: String, status: u16) {
        let refusal = Refusal { password, status, at: Instant::now() };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(refusal);
    }

    /// Returns the status with which the proxy has recently refused this password.
    pub(super) fn status_for(&self, password: &str) -> Option<u16> {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let refusal = last.as_ref()?;
        if refusal.password == password && refusal.at.elapsed() < RESEND_PAUSE { Some(refusal.status) } else { None }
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
        last.clone().record("old".to_owned(), 407);
        assert_eq!([last.status_for("old"), last.status_for("new")], [Some(407), None]);
        tokio::time::advance(RESEND_PAUSE).await;
        assert_eq!(last.status_for("old"), None);
    }
}
