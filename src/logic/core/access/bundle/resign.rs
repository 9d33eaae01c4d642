//! Decides when the bundle must be signed again before it expires, and with which version. The broker that does this is
//! the *re-signer*.
//!
//! This module signs nothing itself. A renewed head differs from the old one only in version and dates, and in sections
//! that their tenants have changed (see [`super::TenantRequest`]). Its version is higher than that of the head in
//! force, and than every version that was reserved for signing before. There is no renewal if the broker has seen a
//! newer bundle that it could not accept, or if the clock is clearly wrong, because a renewal could then undo the
//! operator's decision.

use super::Head;
use crate::backoff::Backoff;
use crate::limits::{RESIGN_RETRY_MS_MAX, RESIGN_RETRY_MS_MIN, RESIGN_SETTLE_SECONDS_MAX};
use crate::name::NodeId;
use crate::time::UnixTime;

/// After its start, a re-signer waits for the bundle's validity period divided by this number, so that a newer bundle
/// can arrive first.
const SETTLE_DIVISOR: i64 = 8;

/// State of a re-signer besides the head in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignerState {
    /// Epoch for which the signing key is certified.
    pub key_epoch: u64,
    /// Epoch and version of the newest bundle with a verified signature, even if that bundle could not be accepted.
    pub newest_seen: (u64, u64),
    /// Most recently reserved epoch and version. They are stored on disk before signing.
    pub reserved: (u64, u64),
    /// Uptime of the re-signer, in whole seconds.
    pub uptime_seconds: u64,
}

/// Next step of a re-signer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resign {
    /// Wait until this time.
    Wait(UnixTime),
    /// Reserve the version of this head, then sign it.
    Sign(Box<Head>),
    /// Sign nothing, for a reason that may be temporary.
    Hold(ResignHold),
}

/// Reason why a re-signer signs nothing. Its text is for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum ResignHold {
    /// The head in force names another re-signer or none.
    #[error("the bundle does not name this broker as its re-signer")]
    NotNamed,
    /// The clock shows a time before the bundle was issued.
    #[error("the clock is earlier than the issue date of the bundle")]
    ClockBehind,
    /// The bundle has expired. Either the clock is wrong or the bundle was not signed in time; an operator must decide.
    #[error("the bundle has expired; an operator must sign it, or set the clock")]
    Expired,
    /// The key is certified for a different epoch.
    #[error("the signing key is of another epoch than the bundle")]
    OtherEpoch,
    /// The broker has seen a newer bundle but could not accept it.
    #[error("this broker has seen a newer bundle, but could not use it")]
    Outrun,
    /// The version is already the highest possible.
    #[error("the version has reached its maximum")]
    Exhausted,
}

impl ResignHold {
    /// Every reason.
    pub const ALL: [Self; 6] =
        [Self::NotNamed, Self::ClockBehind, Self::Expired, Self::OtherEpoch, Self::Outrun, Self::Exhausted];

    /// Returns the stable code, used as metric label and log field.
    pub const fn code(self) -> &'static str {
        match self {
            Self::NotNamed => "not-named",
            Self::ClockBehind => "clock-behind",
            Self::Expired => "expired",
            Self::OtherEpoch => "other-epoch",
            Self::Outrun => "outrun",
            Self::Exhausted => "exhausted",
        }
    }
}

/// Returns the next step of the re-signer `own` for the head in force at `now`.
#[must_use]
pub fn resign(own: &NodeId, held: &Head, state: &SignerState, now: UnixTime) -> Resign {
    if let Err(hold) = check_may_sign(own, held, state, now) {
        return Resign::Hold(hold);
    }
    let half_life = held.half_life();
    if now < half_life {
        return Resign::Wait(half_life);
    }
    let settle_seconds = RESIGN_SETTLE_SECONDS_MAX.min(lifetime(held) / SETTLE_DIVISOR);
    let remaining_seconds = settle_seconds.saturating_sub(i64::try_from(state.uptime_seconds).unwrap_or(i64::MAX));
    if remaining_seconds > 0 {
        return Resign::Wait(UnixTime(now.0.saturating_add(remaining_seconds)));
    }
    match successor(own, held, state, now) {
        Ok(head) => Resign::Sign(Box::new(head)),
        Err(hold) => Resign::Hold(hold),
    }
}

/// Returns the head after the one in force, with the same contents and validity. The re-signer must reserve its
/// version, and may sign it at once.
///
/// # Errors
/// The reason to sign nothing.
pub fn successor(own: &NodeId, held: &Head, state: &SignerState, now: UnixTime) -> Result<Head, ResignHold> {
    check_may_sign(own, held, state, now)?;
    let expires = UnixTime(now.0.saturating_add(lifetime(held)));
    Ok(Head { issued: now, expires, ..amendment(own, held, state)? })
}

/// Returns the head after the one in force, with the same dates. It needs no clock, so the re-signer can amend a bundle
/// at once even if the operator's clock is ahead.
///
/// # Errors
/// The reason to sign nothing.
pub fn amendment(own: &NodeId, held: &Head, state: &SignerState) -> Result<Head, ResignHold> {
    // With the time of issue as the current time, the checks of the clock always pass.
    check_may_sign(own, held, state, held.issued)?;
    if state.newest_seen > (held.epoch, held.version) {
        return Err(ResignHold::Outrun);
    }
    let (reserved_epoch, reserved_version) = state.reserved;
    let last_reserved = if reserved_epoch == held.epoch { reserved_version } else { 0 };
    let version = held.version.max(last_reserved).checked_add(1).ok_or(ResignHold::Exhausted)?;
    Ok(Head { version, ..held.clone() })
}

fn check_may_sign(own: &NodeId, held: &Head, state: &SignerState, now: UnixTime) -> Result<(), ResignHold> {
    if held.resigner.as_ref() != Some(own) {
        Err(ResignHold::NotNamed)
    } else if state.key_epoch != held.epoch {
        Err(ResignHold::OtherEpoch)
    } else if now < held.issued {
        Err(ResignHold::ClockBehind)
    } else if now >= held.expires {
        Err(ResignHold::Expired)
    } else {
        Ok(())
    }
}

const fn lifetime(head: &Head) -> i64 {
    head.expires.0.saturating_sub(head.issued.0)
}

/// Returns the backoff after `failures` consecutive failures, in milliseconds. It doubles up to a maximum.
#[must_use]
pub fn resign_backoff_ms(failures: u32) -> u64 {
    Backoff { first: RESIGN_RETRY_MS_MIN, longest: RESIGN_RETRY_MS_MAX }.nth(failures.saturating_sub(1))
}

#[cfg(test)]
mod tests;
