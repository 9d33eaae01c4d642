//! Waits until the brokers have fetched a changed bundle, and reports the brokers that have not. The module also
//! invalidates the enrolment tokens of administrators that the change has removed or revoked.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context as _;
use glocal_controller::directory::Changed;
use glocal_controller::directory::reports::{self, Membership};
use glocal_core::access::bundle::Bundle;
use glocal_core::name::{NodeId, TenantId};
use glocal_enroll::api::TokenInfo;
use glocal_fabric::Plan;
use glocal_fabric::apply::now;
use glocal_fabric::plan::{NodePlan, sections_of};
use glocal_fabric::words::{join, join_first_few};
use glocal_protocol::revision::Revision;
use serde_json::{Value, json};

use super::{Control, POLL_INTERVAL, TIMEOUT, WaitArgs};
use crate::shared::terminal::output;

/// State of each broker after a change: whether it has the new bundle, and otherwise why not.
#[derive(Default)]
pub(crate) struct Rollout {
    version: u64,
    confirmed: Vec<NodeId>,
    /// Brokers that have reported an older version of the bundle.
    pending: Vec<NodeId>,
    /// Brokers without a report, see [`Membership`].
    absent: Vec<NodeId>,
    /// Pending and absent brokers that may be running with an older bundle.
    lacking: Vec<NodeId>,
    /// Absent brokers that are revoked.
    revoked: Vec<NodeId>,
    is_controller_running: bool,
    /// Tokens that became invalid because their administrators lost their permissions.
    ended: Vec<TokenInfo>,
    wait: WaitArgs,
}

impl Control {
    /// Makes the controller load a change, and waits for the other brokers to fetch it.
    pub(crate) fn spread(&self, changed: &Changed) -> anyhow::Result<Rollout> {
        let signed_at = now();
        self.tell_remarks(changed);
        let revision = Revision(changed.applied.bundle_version);
        self.await_controller_with(changed)?;
        // From here on, the controller creates no more tokens for an administrator that has lost its permissions.
        let ended = self.decide(|issuer| Ok(issuer.revoke_orphaned_tokens()?));
        let ended = ended.with_context(|| format!("bundle {revision} is signed, but the tokens were not checked"))?;

        let spread = self.await_brokers(changed)?;
        // A revocation covers the whole current second. Wait for the next, so that it does not cover a new token.
        while changed.revokes && now() == signed_at {
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(Rollout { ended, ..spread })
    }

    /// Waits for the brokers to fetch a change that the controller has loaded.
    pub(crate) fn await_brokers(&self, changed: &Changed) -> anyhow::Result<Rollout> {
        let version = changed.applied.bundle_version;
        let is_running = self.installation.is_running();
        let bundle = self.directory.bundle()?;
        let deadline = Instant::now() + self.wait.wait.unwrap_or(TIMEOUT);
        let mut spread = self.survey(&changed.plan, &bundle, version, is_running);
        while is_running && !spread.awaited().is_empty() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
            spread = self.survey(&changed.plan, &bundle, version, true);
        }
        Ok(spread)
    }

    fn survey(&self, plan: &Plan, bundle: &Bundle, version: u64, is_controller_running: bool) -> Rollout {
        let mut spread = Rollout { version, is_controller_running, wait: self.wait, ..Rollout::default() };
        for node in &plan.nodes {
            let standing = match node.is_controller() {
                true if is_controller_running => Membership::Reported(version),
                true => Membership::Reported(0),
                false => reports::membership(&self.directory, plan, bundle, node),
            };
            let list = match standing {
                Membership::Reported(reported) if reported >= version => &mut spread.confirmed,
                Membership::Reported(_) => &mut spread.pending,
                Membership::Silent | Membership::Revoked | Membership::NotJoined => &mut spread.absent,
            };
            list.push(node.id.clone());
            if standing.may_lack(version) {
                spread.lacking.push(node.id.clone());
            }
            if standing == Membership::Revoked {
                spread.revoked.push(node.id.clone());
            }
        }
        spread
    }
}

impl Rollout {
    /// Prints the result of a change, see [`Control::conclude`]. With `--wait`, it then fails unless all brokers have
    /// the change.
    pub(crate) fn print(
        &self,
        changed: &Changed,
        done: &[String],
        details: Value,
        json: bool,
    ) -> anyhow::Result<ExitCode> {
        let mut document = self.document();
        if let (Some(document), Value::Object(details)) = (document.as_object_mut(), details) {
            document.insert("warnings".to_owned(), json!(changed.applied.warnings));
            document.extend(details);
        }
        let code = output::print(json, &document, |out| {
            out.lines(done)?;
            out.lines(self.lines())
        })?;
        self.require("'glocal fabric apply --wait' waits again").map(|()| code)
    }

    /// Fails if `--wait` is given and a broker lacks the change. `next` is appended to the hint, and describes how to
    /// continue once these brokers are reachable.
    pub(crate) fn require(&self, next: &str) -> anyhow::Result<()> {
        let hint = format!("start or reconnect these brokers, or copy their bundles to them; {next}");
        self.wait.require(self.version, &names(&self.lacking), &hint)
    }

    /// Returns the version of the bundle with the change.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    /// Returns true if a broker has reported that it has the change.
    pub(crate) fn is_confirmed_by(&self, broker: &NodeId) -> bool {
        self.confirmed.contains(broker)
    }

    /// Returns true if a broker may be running with an older bundle. A broker that joins with a token does not count if
    /// it has not joined yet or is revoked.
    pub(crate) fn may_have_missed(&self, node: &NodePlan) -> bool {
        self.lacking.contains(&node.id) || (!node.join && self.absent.contains(&node.id))
    }

    /// Returns the brokers that may run with an older bundle: those of one tenant, or all.
    pub(crate) fn lacking(&self, plan: &Plan, tenant: Option<&TenantId>) -> Vec<String> {
        serving(&self.lacking, plan, tenant)
    }

    /// Returns the revoked brokers of a tenant.
    pub(crate) fn revoked(&self, plan: &Plan, tenant: &TenantId) -> Vec<String> {
        serving(&self.revoked, plan, Some(tenant))
    }

    /// Omits the invalidated tokens of one client, for a command that reports them itself.
    pub(crate) fn without_tokens_of(mut self, tenant: &TenantId, agent: &NodeId) -> Self {
        let start = format!("{tenant}/");
        self.ended.retain(|token| token.by != Some(agent.to_string()) || !token.purpose.name.starts_with(&start));
        self
    }

    /// Returns true if a token was invalidated, or if a broker may be running without the change.
    pub(crate) const fn needs_attention(&self) -> bool {
        !self.ended.is_empty() || !self.lacking.is_empty() || !self.pending.is_empty()
    }

    /// Returns the output lines that list the invalidated tokens and the state of the brokers.
    pub(crate) fn lines(&self) -> Vec<String> {
        let revision = Revision(self.version);
        let mut lines: Vec<_> = self.ended.iter().map(ended_line).collect();
        if !self.is_controller_running {
            lines.push(format!("bundle {revision} is signed; it takes effect when the controller starts"));
            return lines;
        }
        lines.push(format!("bundle {revision} is in force at {}", join_first_few(self.confirmed.iter())));
        if !self.pending.is_empty() {
            lines.push(format!(
                "no answer from {}: they fetch it when they reach the controller, and may follow the old rules until then",
                join(self.pending.iter())
            ));
        }
        let (silent, idle): (Vec<_>, Vec<_>) = self.absent.iter().partition(|node| self.lacking.contains(node));
        if !silent.is_empty() {
            lines.push(format!(
                "no report from {}: they may follow the old rules, with copied files, or after a join or a restore",
                join_first_few(silent.iter())
            ));
        }
        if !idle.is_empty() {
            lines.push(format!(
                "not told, because they have not joined yet or are revoked: {}",
                join_first_few(idle.iter())
            ));
        }
        lines
    }

    fn awaited(&self) -> &[NodeId] {
        if self.wait.wait.is_some() { &self.lacking } else { &self.pending }
    }

    fn document(&self) -> Value {
        json!({
            "version": self.version,
            "confirmed": names(&self.confirmed),
            "pending": names(&self.pending),
            "absent": names(&self.absent),
            "ended_tokens": self.ended,
        })
    }
}

/// Returns the names of the `nodes` that receive the section of `tenant`, or of all `nodes` if `tenant` is `None`.
fn serving(nodes: &[NodeId], plan: &Plan, tenant: Option<&TenantId>) -> Vec<String> {
    let serves = |node: &&NodeId| tenant.is_none_or(|tenant| sections_of(plan, node).contains(tenant));
    nodes.iter().filter(serves).map(NodeId::to_string).collect()
}

fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(NodeId::to_string).collect()
}

fn ended_line(token: &TokenInfo) -> String {
    let by = token.by.as_deref().unwrap_or_default();
    let ended = format!("token {} for {} has ended with the rights of {by}", token.id, token.purpose.name);
    if token.enrolled.is_empty() {
        return ended;
    }
    format!("{ended}; it has enrolled these clients, which only 'glocal revoke' ends: {}", token.enrolled.join(", "))
}
