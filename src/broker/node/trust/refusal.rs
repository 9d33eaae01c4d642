//! Carries the reason for refusing a certificate through rustls and quinn errors, and counts refused handshakes.

use std::fmt;
use std::sync::Arc;

use glocal_core::count::Counter;
use glocal_core::deny::Deny;
use glocal_core::quota::rate::LineLimit;
use glocal_os::clock::Clock;
use rustls::{AlertDescription, CertificateError, OtherError};

/// Maximum number of log lines per second about refused certificates and connections. Suppressed ones are still
/// counted.
const REFUSAL_LOGS_PER_SECOND: u32 = 50;

/// Prefix of the code of a deny reason in texts that pass through rustls and quinn.
const DENY_PREFIX: &str = "deny:";

/// QUIC's code for a crypto error is this base plus the TLS alert (RFC 9001 section 4.8).
const CRYPTO_ERROR_BASE: u64 = 0x100;

/// Deny reason as the source of a rustls error.
#[derive(Clone, Copy)]
struct Refused(Deny);

/// rustls prints foreign errors with `Debug`, and quinn sends this text to the peer. It therefore contains only the
/// code.
impl fmt::Debug for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{DENY_PREFIX}{}", self.0.code())
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.template())
    }
}

impl std::error::Error for Refused {}

/// Returns the rustls error for a refusal. If TLS has an alert for the reason, the peer receives it.
pub(super) fn refuse(reason: Deny) -> rustls::Error {
    rustls::Error::InvalidCertificate(match reason {
        Deny::CertExpired => CertificateError::Expired,
        Deny::CertNotYetValid => CertificateError::NotValidYet,
        Deny::CertRevoked => CertificateError::Revoked,
        Deny::CertUntrusted => CertificateError::UnknownIssuer,
        Deny::CertUsage => CertificateError::InvalidPurpose,
        Deny::CertMalformed => CertificateError::BadEncoding,
        Deny::IssuerBinding => CertificateError::ApplicationVerificationFailure,
        other => CertificateError::Other(OtherError(Arc::new(Refused(other)))),
    })
}

/// Returns the reason why the peer refused our certificate, if its TLS alert contains one.
#[must_use]
pub const fn deny_of_alert(alert: AlertDescription) -> Option<Deny> {
    Some(match alert {
        // TLS has one alert for "expired" and "not yet valid" (RFC 8446 section 6.2).
        AlertDescription::CertificateExpired => Deny::CertExpired,
        AlertDescription::CertificateRevoked => Deny::CertRevoked,
        AlertDescription::UnknownCA => Deny::CertUntrusted,
        AlertDescription::UnsupportedCertificate => Deny::CertUsage,
        AlertDescription::BadCertificate => Deny::CertMalformed,
        AlertDescription::AccessDenied => Deny::IssuerBinding,
        AlertDescription::CertificateRequired => Deny::NoCertificate,
        AlertDescription::CertificateUnknown => Deny::Unidentified,
        _ => return None,
    })
}

/// The end of a connection that has refused the other end's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// This end.
    Local,
    /// The peer.
    Peer,
}

/// Returns the end that refused a certificate, and its reason, if this has closed a QUIC connection.
///
/// The text of the peer is not verified. Use it in log lines and states, not for decisions.
#[must_use]
pub fn deny_of_quic(error: &quinn::ConnectionError) -> Option<(Side, Deny)> {
    let (side, code, reason) = match error {
        quinn::ConnectionError::TransportError(error) => (Side::Local, error.code, error.reason.as_str()),
        quinn::ConnectionError::ConnectionClosed(close) => {
            (Side::Peer, close.error_code, std::str::from_utf8(&close.reason).unwrap_or_default())
        }
        _ => return None,
    };
    let alert = u8::try_from(u64::from(code).checked_sub(CRYPTO_ERROR_BASE)?).ok()?;
    // A reason in the text is more specific than the alert.
    let named = reason.split_once(DENY_PREFIX).and_then(|(_, rest)| {
        let code = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next()?;
        Deny::ALL.iter().copied().find(|reason| reason.code() == code)
    });
    Some((side, named.or_else(|| deny_of_alert(AlertDescription::from(alert)))?))
}

/// Returns the end that refused a certificate, and its reason, if this has ended a handshake over TCP.
pub(crate) fn deny_of_tls(error: &rustls::Error) -> Option<(Side, Deny)> {
    let reason = match error {
        rustls::Error::AlertReceived(alert) => return Some((Side::Peer, deny_of_alert(*alert)?)),
        rustls::Error::NoCertificatesPresented => Deny::NoCertificate,
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref::<Refused>()?.0,
        other => *Deny::ALL.iter().find(|reason| refuse(**reason) == *other)?,
    };
    Some((Side::Local, reason))
}

/// Counters of refused handshakes by reason. One limit for the whole node applies to log lines about unknown peers.
#[derive(Debug)]
pub struct Refusals {
    counters: [Counter; Deny::ALL.len()],
    lines: LineLimit,
    clock: Clock,
}

impl Default for Refusals {
    fn default() -> Self {
        Self {
            counters: std::array::from_fn(|_| Counter::default()),
            lines: LineLimit::new(REFUSAL_LOGS_PER_SECOND),
            clock: Clock::start(),
        }
    }
}

impl Refusals {
    /// Counts a refused handshake. The verifiers call this. Listeners call it only for a missing certificate, which the
    /// verifiers never see. `uid` contains the first digits of the leaf's fingerprint, because names of unknown peers
    /// are not logged. The span of the connection adds its address.
    pub fn record(&self, reason: Deny, port: &'static str, uid: &str) {
        self.record_with(reason, port, uid, || None);
    }

    /// Works as [`Self::record`], and adds a remark to the line. `remark` is called only if the line is logged, so it
    /// may be as expensive as a verification.
    pub(super) fn record_with(
        &self,
        reason: Deny,
        port: &'static str,
        uid: &str,
        remark: impl FnOnce() -> Option<String>,
    ) {
        if let Some(counter) = self.counters.get(reason.index()) {
            counter.add(1);
        }
        if self.may_log() {
            let remark = remark().map(|text| format!("; {text}")).unwrap_or_default();
            tracing::warn!(reason = reason.code(), port, uid, "handshake refused: {}{remark}", reason.template());
        }
    }

    /// Returns true if the log's rate limit allows another line about a connection of an unknown peer.
    pub fn may_log(&self) -> bool {
        self.lines.allow(self.clock.now())
    }

    /// Returns the number of lines that the limit has suppressed since the last call.
    pub fn take_left_out(&self) -> u64 {
        self.lines.take_omitted()
    }

    /// Returns the number of refusals for `reason`.
    #[must_use]
    pub fn count(&self, reason: Deny) -> u64 {
        self.counters.get(reason.index()).map_or(0, Counter::value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_survives_rustls() {
        for reason in Deny::ALL {
            assert_eq!(deny_of_tls(&refuse(*reason)), Some((Side::Local, *reason)));
        }
    }

    #[test]
    fn refusals_are_counted_by_reason() {
        let refusals = Refusals::default();
        for _ in 0..3 {
            refusals.record(Deny::CertExpired, "native", "-");
        }
        assert_eq!(refusals.count(Deny::CertExpired), 3);
        assert_eq!(refusals.count(Deny::CertRevoked), 0);
    }
}
