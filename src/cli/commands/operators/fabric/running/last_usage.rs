//! Collects the final usage counts from the brokers of a region that is being removed. After its removal, a broker can
//! no longer send them.

use std::time::{Duration, Instant};

use glocal_core::name::{Label, NodeId};
use glocal_fabric::Plan;
use glocal_node::usage::RecordDirectory;

use crate::shared::control::controller::{Control, Rollout};
use crate::shared::terminal::output::complain;

/// Timeout for the brokers' final counts. They need about eight seconds.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The brokers of a region that are running or have sent usage before, with the controller's copies of their records.
pub(super) struct LastUsage {
    brokers: Vec<(NodeId, RecordDirectory)>,
    /// Version of the bundle that has revoked all clients of the region. `None` if some can still work.
    version: Option<u64>,
}

impl LastUsage {
    /// Finds the brokers of `region`. `revocation` is the rollout of the bundle that has revoked the region's clients.
    pub(super) fn of(control: &Control, plan: &Plan, region: &Label, revocation: &Rollout) -> Self {
        let nodes = plan.nodes.iter().filter(|node| node.id.region() == region);
        let brokers = nodes.map(|node| (node.id.clone(), RecordDirectory::of(&control.installation.dir, &node.id)));
        let mut tenants = plan.tenants.iter().filter(|tenant| tenant.regions.contains(region)).peekable();
        let are_all_revoked = tenants.peek().is_some() && tenants.all(|tenant| !tenant.has_own_ca());
        // A broker that has just started may have counts, but has not sent its first record yet.
        let may_have_counts =
            |(broker, records): &(NodeId, RecordDirectory)| records.exists() || revocation.is_confirmed_by(broker);
        Self {
            brokers: brokers.filter(may_have_counts).collect(),
            version: if are_all_revoked { Some(revocation.version()) } else { None },
        }
    }

    /// Waits for the last counts of all brokers but the `silent` ones.
    pub(super) fn wait(&self, silent: &[String]) {
        let began = Instant::now();
        let is_awaited = |(broker, records): &(NodeId, RecordDirectory)| {
            !silent.contains(&broker.to_string()) && !self.is_complete(records)
        };
        while self.version.is_some() && self.brokers.iter().any(is_awaited) && began.elapsed() < TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Closes the records of the removed brokers, and warns of each broker whose final counts may be missing.
    pub(super) fn close(&self) {
        for (broker, records) in &self.brokers {
            if !records.exists() {
                complain("warning", &format!("{broker} has sent no usage, so 'glocal usage' lacks its counts"));
                continue;
            }
            let cause = if self.is_complete(records) {
                let Err(error) = records.close() else { continue };
                format!("the last record of {broker} cannot be closed: {error}")
            } else {
                format!("{broker} may not have sent its last counts")
            };
            complain("warning", &format!("{cause}; 'glocal usage' will mark its last day"));
        }
    }

    /// Returns true if a broker's records include all counts up to the revocation of its clients.
    fn is_complete(&self, records: &RecordDirectory) -> bool {
        self.version.is_some_and(|version| records.settled() >= version)
    }
}
