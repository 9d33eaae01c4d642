//! Reports the usage of all tenants, or of one, from the controller's copies of all brokers' records.

use std::path::Path;

use glocal_core::limits::USAGE_DAYS_MAX;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::usage::{Day, GroupBy};
use glocal_fabric::FileError;
use glocal_fabric::plan::NodePlan;
use glocal_node::usage::{Question, Report, report};

use super::{Issuer, Refusal};
use crate::directory::reports;

impl Issuer<'_> {
    /// Returns the usage in a range of days. `state_dir` is the controller's state directory. `is_silent` returns true
    /// for a broker that is unreachable.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn usage(
        &self,
        state_dir: &Path,
        (from, to): (Day, Day),
        by: GroupBy,
        only: Option<&TenantId>,
        is_silent: impl Fn(&NodeId) -> bool,
    ) -> Result<Report, Refusal> {
        if !usize::try_from(to.0 - from.0).is_ok_and(|days| days < USAGE_DAYS_MAX) {
            return Err(Refusal::Invalid(format!("a report has 1 to {USAGE_DAYS_MAX} days")));
        }
        let controller =
            self.plan.controller().ok_or_else(|| Refusal::NotReady("the plan has no controller".to_owned()))?;
        let serves = |node: &&NodePlan| {
            only.is_none_or(|id| self.plan.tenant(id.as_str()).is_some_and(|tenant| self.plan.serves(node, tenant)))
        };
        let has_run = |node: &&NodePlan| !node.join || reports::read(self.directory, &node.id).is_some();
        let question = Question {
            from,
            to,
            today: Day::of(self.now),
            by,
            only: only.map(ToString::to_string),
            removals: self.directory.removed()?.times().clone(),
            expected: self.plan.nodes.iter().filter(serves).filter(has_run).map(|node| node.id.clone()).collect(),
            planned: Some(self.plan.nodes.iter().map(|node| node.id.clone()).collect()),
        };
        let has_today = (from..=to).contains(&question.today);
        let silent =
            question.expected.iter().filter(|broker| has_today && **broker != controller.id && is_silent(broker));
        let silent = silent.map(ToString::to_string).collect();
        Ok(Report { silent, ..report(state_dir, &controller.id, question).map_err(FileError::at(state_dir))? })
    }
}
