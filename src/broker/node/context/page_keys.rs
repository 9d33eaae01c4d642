//! Authentication for the dashboard: one-time keys, and the session secrets for which browsers exchange them.
//!
//! Any user who may open the local socket can get a *key*. A browser exchanges the key once for a *secret*, which it
//! sends with each request. A URL in a terminal's scrollback or a browser's history is thus worthless after its first
//! use. A restart invalidates all keys and secrets.

use std::collections::VecDeque;
use std::net::SocketAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use glocal_core::count::Counter;
use glocal_core::quota::rate::TokenBucket;
use glocal_core::text::hex;
use glocal_core::time::Time;
use parking_lot::Mutex;

use crate::limits::PAGE_KEY_MS_MAX;

/// Time for which the secret of a browser is valid, in milliseconds: one shift.
const PAGE_SECRET_MS_MAX: u64 = 12 * 60 * 60 * 1000;
/// Maximum number of unused keys, and of secrets: enough for a team's browsers. One more evicts the oldest.
const PAGE_KEYS_MAX: usize = 16;
/// Requests per second with one secret: enough for a search while the operator types.
const PAGE_REQUESTS_PER_SECOND: u64 = 5;
/// Maximum burst of requests with one secret.
const PAGE_REQUESTS_BURST: u64 = 30;

/// Keys and secrets for the dashboard of one node.
#[derive(Debug)]
pub struct PageKeys {
    /// Address of `ops_listen`; `None` if it is off.
    pub(crate) address: Option<SocketAddr>,
    /// Requests that were refused.
    pub(crate) refused: Counter,
    keys: Mutex<Tokens>,
    secrets: Mutex<Tokens>,
}

/// Reason why a secret gives no access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoAccess {
    /// The secret was never issued, has expired, or was evicted.
    Unknown,
    /// The secret has exceeded its rate limit.
    TooFast,
}

/// Unpredictable text with 256 bits. It is never logged.
#[derive(Clone)]
pub(crate) struct Token(String);

/// Valid tokens of one kind, the oldest first.
#[derive(Debug, Default)]
struct Tokens(VecDeque<Issued>);

#[derive(Debug)]
struct Issued {
    token: Token,
    expires_at: Time,
    requests: TokenBucket,
}

impl PageKeys {
    pub(crate) fn new(address: Option<SocketAddr>) -> Self {
        Self { address, refused: Counter::default(), keys: Mutex::default(), secrets: Mutex::default() }
    }

    /// Makes a token valid as a key.
    pub(crate) fn issue(&self, key: Token, now: Time) {
        self.keys.lock().add(key, now, PAGE_KEY_MS_MAX);
    }

    /// Uses up a key, and makes a token valid as a secret. Returns false if the key is not valid.
    pub(crate) fn exchange(&self, key: &[u8], secret: Token, now: Time) -> bool {
        let mut keys = self.keys.lock();
        let Some(index) = keys.find(key, now) else { return false };
        keys.0.remove(index);
        self.secrets.lock().add(secret, now, PAGE_SECRET_MS_MAX);
        true
    }

    /// Admits one request with a secret.
    pub(crate) fn admit(&self, secret: &[u8], now: Time) -> Result<(), NoAccess> {
        let mut secrets = self.secrets.lock();
        let index = secrets.find(secret, now);
        let issued = index.and_then(|index| secrets.0.get_mut(index)).ok_or(NoAccess::Unknown)?;
        issued.requests.take(1, now).map_err(|_| NoAccess::TooFast)
    }
}

impl Token {
    /// Returns a new token, or `None` if the system has no random numbers.
    pub(crate) fn random() -> Option<Self> {
        let mut bytes = [0; 32];
        aws_lc_rs::rand::fill(&mut bytes).ok()?;
        Some(Self(hex(&bytes)))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token")
    }
}

impl Tokens {
    fn add(&mut self, token: Token, now: Time, lifetime_ms: u64) {
        if self.0.len() == PAGE_KEYS_MAX {
            self.0.pop_front();
        }
        let requests = TokenBucket::new(PAGE_REQUESTS_PER_SECOND, PAGE_REQUESTS_BURST, now);
        self.0.push_back(Issued { token, expires_at: now.plus_millis(lifetime_ms), requests });
    }

    /// Returns the index of a valid token. Tokens are compared in constant time, so timing reveals no matching prefix.
    fn find(&mut self, given: &[u8], now: Time) -> Option<usize> {
        self.0.retain(|issued| now < issued.expires_at);
        self.0.iter().position(|issued| verify_slices_are_equal(issued.token.0.as_bytes(), given).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time(0);

    fn token(text: &str) -> Token {
        Token(text.to_owned())
    }

    fn with_secret() -> PageKeys {
        let keys = PageKeys::new(None);
        keys.issue(token("key"), START);
        assert!(keys.exchange(b"key", token("secret"), START));
        keys
    }

    #[test]
    fn a_key_works_once_and_is_no_secret() {
        let keys = with_secret();
        assert!(!keys.exchange(b"key", token("second"), START));
        assert!(!keys.exchange(b"secret", token("second"), START), "a secret cannot prolong itself");
        keys.issue(token("unused"), START);
        for wrong in ["key", "unused", "second", "secre", "secrets", ""] {
            assert_eq!(keys.admit(wrong.as_bytes(), START), Err(NoAccess::Unknown), "{wrong}");
        }
        assert_eq!(keys.admit(b"secret", START), Ok(()));
    }

    #[test]
    fn keys_and_secrets_expire() {
        let keys = with_secret();
        keys.issue(token("early"), START);
        keys.issue(token("late"), START);
        assert!(keys.exchange(b"early", token("other"), Time::from_millis(PAGE_KEY_MS_MAX - 1)));
        assert!(!keys.exchange(b"late", token("other"), Time::from_millis(PAGE_KEY_MS_MAX)));
        assert_eq!(keys.admit(b"secret", Time::from_millis(PAGE_SECRET_MS_MAX - 1)), Ok(()));
        assert_eq!(keys.admit(b"secret", Time::from_millis(PAGE_SECRET_MS_MAX)), Err(NoAccess::Unknown));
    }

    #[test]
    fn the_oldest_key_gives_way_and_ends_no_secret() {
        let keys = with_secret();
        for number in 0..=PAGE_KEYS_MAX {
            keys.issue(token(&number.to_string()), START);
        }
        assert!(!keys.exchange(b"0", token("other"), START));
        assert!(keys.exchange(b"1", token("other"), START));
        assert_eq!(keys.admit(b"secret", START), Ok(()));
    }

    #[test]
    fn a_fast_browser_slows_only_itself() {
        let keys = with_secret();
        keys.issue(token("key"), START);
        assert!(keys.exchange(b"key", token("other"), START));
        assert!((0..PAGE_REQUESTS_BURST).all(|_| keys.admit(b"secret", START).is_ok()));
        assert_eq!(keys.admit(b"secret", START), Err(NoAccess::TooFast));
        assert_eq!(keys.admit(b"other", START), Ok(()));
        assert_eq!(keys.admit(b"secret", Time::from_millis(1000)), Ok(()));
    }

    #[test]
    fn tokens_differ_and_are_not_printed() {
        let [one, other] = [(); 2].map(|()| Token::random().unwrap());
        assert_ne!(one.as_str(), other.as_str());
        assert_eq!((one.as_str().len(), format!("{one:?}").as_str()), (64, "Token"));
    }
}
