//! Computes the result of a change of the fabric without writing anything, for checks and dry runs.

use glocal_core::access::bundle::Bundle;
use glocal_fabric::{Applied, Plan};

use super::{BUNDLE, Change, ChangeError, CheckedChange, DirectoryLock, configured, read_bundle, reports};

/// Result that a change would have.
#[derive(Debug)]
pub struct Preview {
    /// The bundle after the change. Newly generated keys will differ in the real apply.
    pub bundle: Bundle,
    /// Notes and warnings of the apply.
    pub applied: Applied,
    /// Rules and grants that the change adds to the plan, and that would have no effect, in words.
    pub overruled: Vec<String>,
}

impl DirectoryLock<'_> {
    /// Runs all checks of [`Self::apply`], and returns the result that the change would have.
    ///
    /// # Errors
    /// The same errors as [`Self::apply`].
    pub fn preview(&self, change: Change) -> Result<Preview, ChangeError> {
        let directory = self.directory;
        let CheckedChange { old, plan, options, .. } = self.check(change)?;
        let (mut applied, bundle) = glocal_fabric::apply::preview_bundle(&plan, &directory.fabric, &options)?;
        let bundle = match bundle {
            Some(bundle) => bundle,
            None => read_bundle(&directory.path(BUNDLE))?,
        };
        applied.warnings.extend(plan.gap_warnings());
        let Some(old) = old else { return Ok(Preview { bundle, applied, overruled: Vec::new() }) };
        let has_own_file = |node: &_| reports::may_have_joined(directory, node) || node.is_controller();
        applied.warnings.extend(configured::warnings(&old, &plan, has_own_file));
        Ok(Preview { overruled: overruled(&old, &plan, &bundle), bundle, applied })
    }
}

/// Describes the additions in the `new` plan that have no effect, because the tenant's administrators have taken over
/// its rules.
fn overruled(old: &Plan, new: &Plan, bundle: &Bundle) -> Vec<String> {
    let mut lines = Vec::new();
    for section in bundle.sections().filter(|section| section.administrators.revision > 0) {
        let id = &section.tenant;
        let rules = new.rules.iter().filter(|entry| entry.0 == *id && !section.rules.contains(&entry.1));
        for (_, rule) in rules.filter(|entry| !old.rules.contains(entry)) {
            lines.push(if rule.is_closing() { format!("'unlisted' of {id}") } else { format!("rule of {id}: {rule}") });
        }
        let grants = new.grants.iter().filter(|entry| entry.0 == *id && !section.grants.contains(&entry.1));
        lines.extend(
            grants.filter(|entry| !old.grants.contains(entry)).map(|(_, grant)| format!("grant of {id}: {grant}")),
        );
        let [old_value, new_value] =
            [old, new].map(|plan| plan.tenant(id.as_str()).is_some_and(|tenant| tenant.owner_only_replies));
        if new_value != old_value && new_value != section.owner_only_replies {
            lines.push(format!("'owner_only_replies' of {id}"));
        }
    }
    lines.dedup();
    lines
}
