//! Puts an operator's plan into force, in three steps.
//!
//! 1. [`PlanApply::begin`] lists the plan's removals, and the changes that a restored directory has missed. The
//!    operator confirms both lists.
//! 2. [`PlanApply::check`] runs all checks, and changes nothing. The caller then drains the removed sites.
//! 3. [`PlanApply::commit`] signs the bundle.
//!
//! A prompt or a drain can take minutes, so the directory is locked only during a step. The last step therefore makes
//! sure that the plan still removes exactly what the operator has confirmed.

use glocal_core::access::bundle::Bundle;
use glocal_fabric::diff::diff;
use glocal_fabric::files::FileError;
use glocal_fabric::{Above, Plan};

use super::restored::Missed;
use super::{Change, ChangeError, Changed, Directory, DirectoryLock, Preview};
use crate::edit::{dropped_cas, dropped_grants, removals};

/// An apply that has not changed anything yet.
pub struct PlanApply<'d> {
    directory: &'d Directory,
    text: String,
    change: Change,
    /// The new plan.
    pub plan: Plan,
    /// Everything that the new plan removes, in words.
    pub removals: Vec<String>,
    /// Changes to the fabric since this directory's last apply. If there are any, the apply is a *repair*.
    pub missed: Option<Missed>,
}

/// Reason why a plan does not come into force.
#[derive(Debug, thiserror::Error)]
pub enum PlanApplyError {
    /// The files of the last apply cannot be read.
    #[error(transparent)]
    Unreadable(#[from] ChangeError),
    /// The change is refused, or has failed.
    #[error(transparent)]
    Refused(ChangeError),
    /// The plan adds these rules to tenants whose administrators have taken over.
    #[error("administrators keep the tenant's rules, so these lines would have no effect: {}", .0.join("; "))]
    Overruled(Vec<String>),
    /// The plan's removals differ from the removals that the operator has confirmed.
    #[error("another command has changed the fabric meanwhile")]
    ConcurrentChange,
}

impl From<FileError> for PlanApplyError {
    fn from(error: FileError) -> Self {
        Self::Unreadable(error.into())
    }
}

impl<'d> PlanApply<'d> {
    /// Begins to apply `plan`, which is the parsed `text`. `change` has the operator's flags.
    ///
    /// # Errors
    /// [`PlanApplyError::Unreadable`].
    pub fn begin(directory: &'d Directory, text: String, plan: Plan, change: Change) -> Result<Self, PlanApplyError> {
        let removals = list_removals(directory, &plan)?;
        let newer_bundle = match &change.above {
            Some(Above::Bundle(file)) => Some(file.as_path()),
            Some(Above::Version(_)) | None => None,
        };
        let missed = directory.missed(newer_bundle)?;
        let change = Change { plan: Some(text.clone()), is_repair: missed.is_some(), ..change };
        Ok(Self { directory, text, change, plan, removals, missed })
    }

    /// Returns true if the apply repairs a restored directory. A repair may first have to finish a rekey, which
    /// [`Self::check`] cannot do. The caller may therefore skip the check for a repair.
    #[must_use]
    pub const fn is_repair(&self) -> bool {
        self.missed.is_some()
    }

    /// Makes all checks of [`Self::commit`], and returns the result that it would have.
    ///
    /// # Errors
    /// [`PlanApplyError::Refused`] or [`PlanApplyError::Overruled`].
    pub fn check(&self, turn: &DirectoryLock<'_>) -> Result<Preview, PlanApplyError> {
        let preview = turn.preview(self.change.clone()).map_err(PlanApplyError::Refused)?;
        if !self.is_repair() && !preview.overruled.is_empty() {
            return Err(PlanApplyError::Overruled(preview.overruled));
        }
        Ok(preview)
    }

    /// Returns the plan to compare with the new plan, to find the removed sites that must be drained.
    ///
    /// # Errors
    /// [`PlanApplyError::Unreadable`].
    pub fn previous_plan(&self) -> Result<Plan, PlanApplyError> {
        // A repair only repeats removals that were made after the backup, and those sites are already drained.
        if self.is_repair() { Ok(self.plan.clone()) } else { Ok(self.directory.applied()?) }
    }

    /// Ends a dry run. Adds the last warnings to `preview`, and returns the differences in words.
    ///
    /// # Errors
    /// [`PlanApplyError::Unreadable`] or [`PlanApplyError::ConcurrentChange`].
    pub fn dry_run(self, turn: &DirectoryLock<'_>, preview: &mut Preview) -> Result<Vec<String>, PlanApplyError> {
        let before = self.baseline(turn)?;
        let warnings = &mut preview.applied.warnings;
        warnings.extend(before.restart_warning(&preview.bundle));
        warnings.extend(self.removals.iter().map(|what| format!("the apply asks before it removes {what}")));
        Ok(before.differences(&preview.bundle))
    }

    /// Puts the plan into force. Returns the result, and the differences in words.
    ///
    /// # Errors
    /// Any [`PlanApplyError`] except `Overruled`.
    pub fn commit(self, turn: &DirectoryLock<'_>) -> Result<(Changed, Vec<String>), PlanApplyError> {
        let before = self.baseline(turn)?;
        let mut changed = turn.apply(self.change).map_err(PlanApplyError::Refused)?;
        let after = self.directory.bundle()?;
        changed.applied.warnings.extend(before.restart_warning(&after));
        Ok((changed, before.differences(&after)))
    }

    /// Reads the state before the change. The lock argument proves that no other change is running.
    fn baseline(&self, _turn: &DirectoryLock<'_>) -> Result<Baseline, PlanApplyError> {
        if list_removals(self.directory, &self.plan)? != self.removals {
            return Err(PlanApplyError::ConcurrentChange);
        }
        let outside_bundle = self.directory.changes_outside_bundle(&self.text);
        Ok(Baseline { bundle: self.directory.bundle().ok(), outside_bundle })
    }
}

/// The state with which the result of an apply is compared.
struct Baseline {
    /// The current bundle. `None` if the first apply was interrupted before it signed a bundle.
    bundle: Option<Bundle>,
    /// Changes of the plan that no bundle shows, in words.
    outside_bundle: Vec<String>,
}

impl Baseline {
    fn differences(self, after: &Bundle) -> Vec<String> {
        let in_bundle = self.bundle.map(|before| diff(&before, after));
        [in_bundle.unwrap_or_default(), self.outside_bundle].concat()
    }

    fn restart_warning(&self, after: &Bundle) -> Option<String> {
        if self.bundle.as_ref()?.head().max_payload_bytes == after.head().max_payload_bytes {
            return None;
        }
        Some(
            "max_payload takes effect at each broker when it restarts; 'glocal status' names those that wait"
                .to_owned(),
        )
    }
}

fn list_removals(directory: &Directory, plan: &Plan) -> Result<Vec<String>, ChangeError> {
    let mut removed = removals(&directory.applied()?, plan);
    if let Ok(bundle) = directory.bundle() {
        removed.extend(dropped_cas(&bundle, plan));
        removed.extend(dropped_grants(&bundle, plan));
    }
    Ok(removed)
}
