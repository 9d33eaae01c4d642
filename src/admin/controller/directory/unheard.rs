//! Records which brokers have not contacted the controller since its directory was restored. Each of these brokers may
//! hold revocations that the backup lacks.
//!
//! The empty file `brokers/<region>/<name>.unheard` marks each of them. A mark never expires. It is removed only when
//! the broker contacts the controller, is revoked or is removed.

use std::path::PathBuf;

use glocal_core::name::NodeId;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_fabric::plan::NodePlan;
use glocal_fabric::{FileError, Plan};

use super::{Directory, reports, write};

/// File with the time of the last restore, in seconds since 1970.
const RESTORED: &str = "restored";

impl Directory {
    /// Marks all brokers that can contact the controller, if the directory was restored and has not been checked since.
    pub(crate) fn record_restore(&self, plan: &Plan) -> Result<(), FileError> {
        if !self.is_restored() {
            return Ok(());
        }
        self.write(RESTORED, &format!("{}\n", now().0))?;
        let may_call = |node: &&NodePlan| node.join || reports::read(self, &node.id).is_some();
        plan.nodes.iter().filter(may_call).try_for_each(|node| self.mark_unheard(&node.id))
    }

    /// Returns the time of the last restore. The directory lacks the clients that have joined between its backup and
    /// that time.
    pub(crate) fn restored_at(&self, now: UnixTime) -> Option<UnixTime> {
        if self.is_restored() {
            return Some(now);
        }
        self.text(RESTORED).ok()?.trim().parse().ok().map(UnixTime)
    }

    /// Returns the marked brokers.
    pub(crate) fn unheard<'p>(&self, plan: &'p Plan) -> impl Iterator<Item = &'p NodePlan> {
        plan.nodes.iter().filter(|node| self.unheard_path(&node.id).exists())
    }

    /// Returns true if other brokers may have changes that the directory lacks.
    pub(super) fn is_in_doubt(&self, plan: &Plan) -> bool {
        self.is_unchecked_copy_for(plan) || self.unheard(plan).next().is_some()
    }

    pub(super) fn mark_unheard(&self, node: &NodeId) -> Result<(), FileError> {
        write(&self.unheard_path(node), &[])
    }

    /// Removes the mark of a broker.
    pub(crate) fn clear_unheard(&self, node: &NodeId) {
        // The error is ignored: a leftover mark only keeps the directory in doubt, which is the safe state.
        let _ = std::fs::remove_file(self.unheard_path(node));
    }

    pub(crate) fn unheard_path(&self, node: &NodeId) -> PathBuf {
        self.path(format!("brokers/{node}.unheard"))
    }
}
