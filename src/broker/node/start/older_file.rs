//! Decides if a file with an older bundle than the one in force counts as refused, at the start and at each reload.
//!
//! Such a file is normal: one broker, the *re-signer*, renews bundles, and neighbours pass on newer ones. It counts as
//! refused only if the operator expects contents from it that are not in force.

use glocal_config::Config;
use glocal_core::access::bundle::{HeadRelation, HeldBundle};
use glocal_core::time::UnixTime;
use glocal_protocol::revision::Revision;

use crate::context::reloader::{BundleRefusal, Refused};
use crate::trust::{BundleFile, BundleFileError, BundleLoadError, Roots, read_bundle_file};

/// Returns the refusal of a file that is older than the bundle in force, and has contents that are not in force.
///
/// If the file `was_accepted`, a later bundle of the operator has replaced it, which is not a refusal. It is still
/// refused if one of its revocations has no effect, or if it was signed after the bundle in force.
pub(crate) fn refusal_of_older(held: &HeldBundle, file: &BundleFile, was_accepted: bool) -> Option<Refused> {
    let head = &file.signed.head;
    if held.relation_of(head, &file.signed.digest) != HeadRelation::Older {
        return None;
    }
    let lacking = held.bundle().not_in_force(head, &file.pieces)?;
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
        "bundle {}, while {} is in force: {loss}; copy the newest bundle, or apply the plan with --above {}",
        Revision(head.version).in_epoch(head.epoch),
        Revision(in_force.version).in_epoch(in_force.epoch),
        in_force.version
    );
    Some(Refused::new(BundleRefusal::Older, text))
}

/// Reads a file that has expired or is below the minimum version, only for a comparison. Returns `None` if the file has
/// another error, or is not older than the bundle in force.
pub(crate) fn read_superseded(
    config: &Config,
    roots: &Roots,
    error: &BundleFileError,
    held: &HeldBundle,
    now: UnixTime,
) -> Option<BundleFile> {
    if !is_merely_outdated(error) {
        return None;
    }
    // The minimum version is ignored, because the file is only compared.
    let read = |at| read_bundle_file(&config.bundle, roots, 0, at);
    let file = match read(now) {
        // Verify an expired file as of the last second in which it was valid.
        Err(BundleLoadError { source: BundleFileError::Expired(end), .. }) => read(UnixTime(end.0.saturating_sub(1))),
        other => other,
    };
    let file = file.ok()?;
    let is_older = held.relation_of(&file.signed.head, &file.signed.digest) == HeadRelation::Older;
    if is_older { Some(file) } else { None }
}

/// Returns the refusal of a file that cannot be used.
pub(crate) fn unreadable(error: &BundleLoadError) -> Refused {
    Refused::new(BundleRefusal::of_file(&error.source), format!("{error}: {}", error.source))
}

/// Returns true if the age of a file is its only error.
pub(super) const fn is_merely_outdated(error: &BundleFileError) -> bool {
    matches!(error, BundleFileError::Expired(_) | BundleFileError::BelowMinimum { .. })
}
