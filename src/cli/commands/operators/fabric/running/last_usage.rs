//! Gets the last counts of usage from the brokers of a region that closes. After its removal, a broker can send
//! nothing.

use std::time::{Duration, Instant};

use glocal_core::name::{Label, NodeId};
use glocal_fabric::Plan;
use glocal_node::usage::RecordDirectory;

use crate::shared::control::controller::{Control, Rollout};
use crate::shared::terminal::output::complain;

/// Longest wait for the brokers. They need about eight seconds.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The brokers of a region that run or have sent usage before, with the controller's copies of their records.
pub(super) struct LastUsage {
    brokers: Vec<(NodeId, RecordDirectory)>,
    /// Version of the bundle that has revoked all clients of the region. `None` if some can still work.
    version: Option<u64>,
}

impl LastUsage {
    /// `revocation` is the spread of the bundle that has revoked the region's clients.
    pub(super) fn of(control: &Control, plan: &Plan, region: &Label, revocation: &Rollout) -> Self {
        let nodes = plan.nodes.iter().filter(|node| node.id.region() == region);
        let brokers = nodes.map(|node| (node.id.clone(), RecordDirectory::of(&control.installation.dir, &node.id)));
        let mut tenants = plan.tenants.iter().filter(|tenant| tenant.regions.contains(region)).peekable();
        let are_all_revoked = tenants.peek().is_some() && tenants.all(|tenant| !tenant.has_own_ca());
        // A broker that has just started may have counts, but has not sent its first record yet.
        let may_have_counts =
            |(broker, shelf): &(NodeId, RecordDirectory)| shelf.exists() || revocation.is_confirmed_by(broker);
        Self {
            brokers: brokers.filter(may_have_counts).collect(),
            version: are_all_revoked.then_some(revocation.version()),
        }
    }

    /// Waits for the last counts of all brokers but the `silent` ones.
    pub(super) fn wait(&self, silent: &[String]) {
        let began = Instant::now();
        let is_awaited = |(broker, shelf): &(NodeId, RecordDirectory)| {
            !silent.contains(&broker.to_string()) && !self.is_whole(shelf)
        };
        while self.version.is_some() && self.brokers.iter().any(is_awaited) && began.elapsed() < TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Ends the records of the removed brokers, and names those whose last counts may be missing.
    pub(super) fn close(&self) {
        for (broker, shelf) in &self.brokers {
            if !shelf.exists() {
                complain("warning", &format!("{broker} has sent no usage, so 'glocal usage' lacks its counts"));
                continue;
            }
            let cause = match self.is_whole(shelf).then(|| shelf.close()) {
                Some(Ok(())) => continue,
                Some(Err(error)) => format!("the last record of {broker} cannot be closed: {error}"),
                None => format!("{broker} may not have sent its last counts"),
            };
            complain("warning", &format!("{cause}; 'glocal usage' will mark its last day"));
        }
    }

    fn is_whole(&self, shelf: &RecordDirectory) -> bool {
        self.version.is_some_and(|version| shelf.settled() >= version)
    }
}
