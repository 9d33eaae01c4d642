//! Reasons why a broker has refused a *bundle*, the fabric's signed rules, or a *section*, one tenant's part of it.
//! Each reason is counted, and logged at most once a minute.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use glocal_core::access::bundle::HeadRelation;
use glocal_core::count::Counter;
use glocal_core::time::Time;
use glocal_protocol::bundle::RefusedBundle;
use parking_lot::Mutex;

use crate::reasons::reasons;
use crate::trust::{BundleFileError, HeadError, TrustError};

reasons! {
    /// Reason why a bundle or a section was refused.
    pub enum BundleRefusal {
        /// The bundle is older than the current one.
        Older = "older",
        /// The bundle belongs to another fabric.
        Foreign = "foreign",
        /// The bundle has the version of the current one, but different contents.
        Equivocation = "equivocation",
        /// The bundle has expired.
        Expired = "expired",
        /// The bundle is older than the configured minimum version.
        BelowMinimum = "below-minimum",
        /// The bundle is not signed by a bundle key of a configured root.
        Signature = "signature",
        /// The bundle or section cannot be decoded, or its contents are invalid.
        Malformed = "malformed",
        /// The bundle does not admit this node's certificate.
        OwnCertificate = "own-certificate",
        /// The edge may not carry this section, or the head does not list it.
        Section = "section",
        /// The number of tenants, brokers or edges since the start of the node exceeds a limit.
        TooMany = "too-many",
        /// The file could not be read.
        File = "file",
    }
}

impl BundleRefusal {
    /// Returns false if the same bytes will always be refused.
    pub(crate) const fn is_retryable(self) -> bool {
        !matches!(self, Self::Older | Self::Foreign | Self::Equivocation | Self::Expired | Self::BelowMinimum)
    }

    /// Returns the reason to refuse a head with this relation to the current head, or `None` if it is newer or the
    /// same.
    pub(crate) const fn of_relation(standing: HeadRelation) -> Option<Self> {
        match standing {
            HeadRelation::Newer | HeadRelation::Same => None,
            HeadRelation::Older => Some(Self::Older),
            HeadRelation::Equivocates => Some(Self::Equivocation),
            HeadRelation::Foreign => Some(Self::Foreign),
        }
    }

    /// Converts an error of the verification.
    pub(crate) fn of_file(error: &BundleFileError) -> Self {
        match error {
            BundleFileError::Unreadable(error) if error.kind() == ErrorKind::FileTooLarge => Self::Malformed,
            BundleFileError::Unreadable(_) => Self::File,
            BundleFileError::Codec(_)
            | BundleFileError::Head(HeadError::Codec(_))
            | BundleFileError::SectionDigest { .. }
            | BundleFileError::Contents(_) => Self::Malformed,
            BundleFileError::Head(_) | BundleFileError::UnlistedRoot => Self::Signature,
            BundleFileError::BelowMinimum { .. } => Self::BelowMinimum,
            BundleFileError::Expired(_) => Self::Expired,
        }
    }

    /// Converts an error of a new trust epoch.
    pub(crate) const fn of_trust(error: &TrustError) -> Self {
        match error {
            TrustError::NoCommonRoot => Self::Signature,
            TrustError::OwnCertificate { .. } | TrustError::Anonymous { .. } | TrustError::Unchecked(_) => {
                Self::OwnCertificate
            }
            TrustError::OtherFabric => Self::Foreign,
            TrustError::OlderBundle { .. } => Self::Older,
            TrustError::Equivocation { .. } => Self::Equivocation,
        }
    }
}

/// Refused bundle, section or configuration.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Refused {
    /// Reason under which it is counted.
    pub reason: BundleRefusal,
    /// Description of the error.
    pub text: String,
}

impl Refused {
    pub(crate) fn new(reason: BundleRefusal, error: impl std::fmt::Display) -> Self {
        Self { reason, text: error.to_string() }
    }

    /// Returns the form for reports. `from` names the source of the bundle.
    pub(crate) fn report(&self, from: String) -> RefusedBundle {
        RefusedBundle { from, reason: self.reason.code().to_owned(), detail: self.text.clone() }
    }
}

/// Unresolved refusals. There is at most one for the bundle file and one for each neighbour.
#[derive(Debug, Default)]
struct Unresolved {
    by_source: BTreeMap<String, RefusedBundle>,
    /// Path of the bundle file.
    file: String,
}

/// Minimum time between two log lines with the same reason, in milliseconds.
const LOG_PAUSE_MS: u64 = 60_000;

/// Counters of refusals by reason.
#[derive(Debug, Default)]
pub struct BundleRefusals {
    counts: [Counter; BundleRefusal::ALL.len()],
    logged: Mutex<[Option<Time>; BundleRefusal::ALL.len()]>,
    open: Mutex<Unresolved>,
    /// Description of the last alarm. A file or a neighbour can offer the same bundle many times.
    last_alarm: Mutex<Option<String>>,
    /// Number of bundles that differ from the one in force, and have its version.
    pub alarms: Counter,
}

impl BundleRefusals {
    /// Counts a refusal, and keeps it for the status until its source supplies an update. `from` is a file or a peer.
    pub(crate) fn record(&self, refused: &Refused, from: &str, now: Time) {
        self.open.lock().by_source.insert(from.to_owned(), refused.report(from.to_owned()));
        self.count_and_log(refused, from, now);
    }

    /// Counts a refusal. Logs it, unless the same reason was logged recently.
    pub(crate) fn count_and_log(&self, refused: &Refused, from: &str, now: Time) {
        let index = refused.reason as usize;
        if let Some(counter) = self.counts.get(index) {
            counter.add(1);
        }
        let is_alarm = refused.reason == BundleRefusal::Equivocation;
        if is_alarm {
            self.count_alarm(&refused.text);
        }
        let mut logged = self.logged.lock();
        let Some(last) = logged.get_mut(index) else { return };
        if last.is_some_and(|last| now < last.plus_millis(LOG_PAUSE_MS)) {
            return;
        }
        *last = Some(now);
        drop(logged);
        let text = crate::log_text::escape(&refused.text);
        if is_alarm {
            tracing::error!(
                from,
                reason = refused.reason.code(),
                "bundle alarm: the same version was signed twice: \
             {text}"
            );
        } else {
            tracing::warn!(from, reason = refused.reason.code(), "bundle refused: {text}");
        }
    }

    fn count_alarm(&self, text: &str) {
        let last = self.last_alarm.lock().replace(text.to_owned());
        if last.as_deref() != Some(text) {
            self.alarms.add(1);
        }
    }

    /// Clears the refusal of a source that has supplied an accepted update. A newer head also clears the refusals of
    /// all neighbours. The file's refusal stays, because a renewal does not put the file's contents into effect.
    pub(crate) fn settle(&self, from: &str, is_newer: bool) {
        let Unresolved { by_source, file } = &mut *self.open.lock();
        by_source.retain(|source, _| {
            let is_settled = is_newer || source == from;
            source == file || !is_settled
        });
    }

    /// Notes that the bundle file was read. Its recorded refusal stays only if `is_refused` is true.
    pub(crate) fn set_file(&self, path: &str, is_refused: bool) {
        let Unresolved { by_source, file } = &mut *self.open.lock();
        if file != path {
            by_source.remove(file);
            path.clone_into(file);
        }
        if !is_refused {
            by_source.remove(path);
        }
    }

    /// Returns true if the bundle file is refused.
    pub(crate) fn is_file_refused(&self) -> bool {
        let open = self.open.lock();
        open.by_source.contains_key(&open.file)
    }

    /// Returns the unresolved refusals.
    pub fn unresolved(&self) -> Vec<RefusedBundle> {
        self.open.lock().by_source.values().cloned().collect()
    }

    /// Returns the number of refusals with this reason.
    #[must_use]
    pub fn count(&self, reason: BundleRefusal) -> u64 {
        self.counts.get(reason as usize).map_or(0, Counter::value)
    }
}
