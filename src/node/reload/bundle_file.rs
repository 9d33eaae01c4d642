//! Reads the configured bundle file, and decides if it counts as refused.
//!
//! A file that is older than the bundle in force is normal: the re-signer renews bundles, and neighbours pass on newer ones. Such a
//! file counts as refused only if the operator expects contents from it that are not in force.

use glocal_core::access::bundle::{Holding, Standing};
use glocal_core::time::UnixTime;

use super::stored::is_only_old;
use super::{BundleRefusal, Refused, Reloader};
use crate::config::Config;
use crate::context::Context;
use crate::trust::{BundleFile, BundleFileError, BundleLoadError, Roots, read_bundle_file, unix_now};

/// Result of reading the file. An older file can be refused, and still supply a section that the head in force lists.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) has_changed: bool,
    /// Reason for a refusal, already counted and logged.
    pub(super) refused: Option<Refused>,
}

impl Reloader {
    /// Reads the bundle file, and applies it.
    pub(super) async fn read_bundle_file(&self, context: &Context) -> Outcome {
        let config = context.config();
        let trust = context.trust();
        let path = config.bundle.display().to_string();
        let now = unix_now();
        let mut outcome = Outcome::default();
        let judged = match read_bundle_file(&config.bundle, trust.configured_roots(), config.bundle_min_version, now) {
            Ok(file) => {
                let complete = file.is_for(&config.node);
                match self.offer(context, file.signed.clone(), file.pieces.clone(), complete, &path).await {
                    Ok(has_changed) => outcome.has_changed = has_changed,
                    Err(refused) => outcome.refused = Some(refused),
                }
                if outcome.refused.is_none() { self.judge(&file) } else { None }
            }
            Err(error) => match read_superseded(&config, trust.configured_roots(), &error.source, &self.holding(), now)
            {
                Some(file) => self.judge(&file),
                None => Some(unreadable(&error)),
            },
        };
        if let Some(refused) = judged {
            self.refusals.record(&refused, &path, context.clock.now());
            outcome.refused = Some(refused);
        }
        self.refusals.set_file(&path, outcome.refused.is_some());
        outcome
    }

    /// Returns the refusal of a valid file, or remembers the file as accepted.
    fn judge(&self, file: &BundleFile) -> Option<Refused> {
        let digest = Some(file.signed.digest);
        let mut accepted = self.accepted_file.lock();
        let refused = refusal_of_older(&self.holding(), file, *accepted == digest);
        if refused.is_none() {
            *accepted = digest;
        }
        refused
    }
}

/// Returns the refusal of a file that is older than the bundle in force, and has contents that are not in force.
///
/// A file that `was_accepted` has been replaced by a later bundle of the operator, which is no refusal. But it is refused if one of
/// its revocations has no effect, or if it was signed after the bundle in force.
pub(super) fn refusal_of_older(held: &Holding, file: &BundleFile, was_accepted: bool) -> Option<Refused> {
    let head = &file.signed.head;
    if held.standing(head, &file.signed.digest) != Standing::Older {
        return None;
    }
    let lacking = held.bundle().lacks(head, &file.pieces)?;
    let in_force = &held.signed().head;
    if was_accepted && lacking.revocations == 0 && head.issued <= in_force.issued {
        return None;
    }
    let loss = match lacking.revocations {
        0 => "its contents differ".to_owned(),
        1 => "1 of its revocations has no effect".to_owned(),
        count => format!("{count} of its revocations have no effect"),
    };
    let text = format!(
        "bundle {}.{}, while {}.{} is in force: {loss}; copy the newest bundle, or apply the plan with --above {}",
        head.epoch, head.version, in_force.epoch, in_force.version, in_force.version
    );
    Some(Refused::new(BundleRefusal::Older, text))
}

/// Reads a file that has expired or is below the minimum version, only for a comparison. Returns `None` if the file has another
/// error, or is not older than the bundle in force.
pub(super) fn read_superseded(
    config: &Config,
    roots: &Roots,
    error: &BundleFileError,
    held: &Holding,
    now: UnixTime,
) -> Option<BundleFile> {
    if !is_only_old(error) {
        return None;
    }
    let read = |at| read_bundle_file(&config.bundle, roots, 0, at);
    let file = match read(now) {
        Err(BundleLoadError { source: BundleFileError::Expired(end), .. }) => read(UnixTime(end.0.saturating_sub(1))),
        other => other,
    };
    let file = file.ok()?;
    (held.standing(&file.signed.head, &file.signed.digest) == Standing::Older).then_some(file)
}

/// Returns the refusal of a file that cannot be used.
pub(super) fn unreadable(error: &BundleLoadError) -> Refused {
    Refused::new(BundleRefusal::of_file(&error.source), format!("{error}: {}", error.source))
}
