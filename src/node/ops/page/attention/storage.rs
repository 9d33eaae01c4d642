//! Finds problems for the operators' web page in the stream store, in consumers and in storage quotas.

use glocal_core::keys::TenantKey;
use glocal_core::name::SiteName;
use glocal_core::text::shell_word;
use glocal_stream::keeper::{Queue, QueueState, Storage};

use super::{Attention, Inputs, Level, Problem, counted};
use crate::ops::page::streams::own_site;
use crate::ops::page::tenants::{name, used_part};

/// Used part of a quota from which it needs attention.
pub(super) const NEARLY_FULL: f64 = 0.9;
/// Used part of the quota for bytes from which messages are probably refused.
const FULL: f64 = 0.99;

/// Tenant of a stream, and the name of its store here.
pub(super) struct Owner<'s> {
    pub(super) tenant: &'s str,
    /// `None` at the home.
    pub(super) site: Option<SiteName>,
}

impl<'s> Owner<'s> {
    pub(super) fn of(inputs: &Inputs<'s>, tenant: TenantKey) -> Self {
        Self {
            tenant: name(inputs.tenants, tenant),
            site: own_site(inputs.tenants, tenant, &inputs.context.shared.node),
        }
    }
}

pub(super) fn find(inputs: &Inputs<'_>, attention: &mut Attention) {
    find_in_store(inputs, attention);

    let survey = &inputs.samples.survey;
    let stuck = survey.queues.iter().filter(|(_, queue)| queue.backlog.state.is_stuck());
    attention.add_first(stuck, |(tenant, queue)| stuck_queue(&Owner::of(inputs, *tenant), queue));
    let giving_up = survey.queues.iter().filter(|(_, queue)| queue.backlog.state == QueueState::GivingUp);
    attention.add_first(giving_up, |(tenant, queue)| dying_queue(&Owner::of(inputs, *tenant), queue));

    let full = survey.tenants.iter().filter(|(_, storage)| used_part(storage) >= NEARLY_FULL);
    attention.add_largest(full.map(|of| (percent(&of.1), of)), |(tenant, storage)| {
        let owner = Owner::of(inputs, *tenant);
        let level = if used_part(storage) >= FULL { Level::Critical } else { Level::Warning };
        let title = format!("{} has used {} % of its storage", owner.tenant, percent(storage));
        let cause = "Its streams refuse the messages that do not fit. Purge or limit a stream, or raise stream_bytes in the plan.";
        for_agent_of(&owner, level, title, cause, "list", None)
    });

    let at_limit = survey.tenants.iter().filter_map(|(tenant, storage)| Some((tenant, exhausted(storage)?)));
    attention.add_first(at_limit, |(tenant, things)| {
        let owner = Owner::of(inputs, *tenant);
        let cause = format!("New ones are refused. Delete some, or raise {things}_max in the plan.");
        let title = format!("{} has as many {things} as it may have", owner.tenant);
        for_agent_of(&owner, Level::Warning, title, cause, "usage", None)
    });
}

fn find_in_store(inputs: &Inputs<'_>, attention: &mut Attention) {
    let status = inputs.command("status");
    if let Some(problem) = inputs.context.streams.store().cell_status().and_then(|cell| cell.problem) {
        attention.add(Problem::new(
            Level::Critical,
            "This broker cannot serve the streams of its cell",
            problem,
            &status,
        ));
    }
    if inputs.samples.is_home_silent {
        let cause = "Its task is overloaded. The figures of queues are older ones.";
        attention.add(Problem::new(Level::Critical, "The home of streams does not answer", cause, &status));
    }
    if inputs.context.streams.store().is_full() {
        let cause =
            "New messages are refused. Acknowledgements and deletions work. Free some space, or purge a stream.";
        let command = format!("df -h {}", inputs.directory);
        attention.add(Problem::new(Level::Critical, "The disk of the store is full", cause, command));
    }
    attention.add_first(inputs.context.streams.warnings(&inputs.context.trust(), None), |line| {
        Problem::new(Level::Critical, "Stored messages are missing", line, &status)
    });
    attention.add_first(&inputs.samples.refused_streams, |refusal| {
        Problem::new(Level::Critical, "A tenant cannot use its streams", refusal.to_string(), &status)
    });
}

fn stuck_queue(owner: &Owner<'_>, queue: &Queue) -> Problem {
    let tenant = owner.tenant;
    let backlog = &queue.backlog;
    let waiting = counted(backlog.messages(), "message");
    let title = format!("Queue {}/{} of {tenant} is stuck with {waiting}", queue.stream, queue.consumer);
    let cause = match backlog.state {
        QueueState::NoWorker => "No worker asks for messages. Start one, or pause the consumer if this is intended.",
        QueueState::Failing => {
            "Messages are delivered again and again, and none is acknowledged. Look at the workers' logs."
        }
        _ => "Workers are connected, but acknowledge nothing. They may hang, or not read their connections.",
    };
    for_agent_of(owner, Level::Warning, title, cause, "metrics", None).since(backlog.waiting_ms / 1000)
}

fn dying_queue(owner: &Owner<'_>, queue: &Queue) -> Problem {
    let tenant = owner.tenant;
    let dead = counted(queue.backlog.dead, "message");
    let title = format!("Queue {}/{} of {tenant} has given up {dead}", queue.stream, queue.consumer);
    let cause = "Workers have failed at them too often, or have terminated them. Repair the cause, and redrive them.";
    for_agent_of(owner, Level::Warning, title, cause, "dead", Some(&queue.stream))
}

/// Returns a problem with a subcommand of `glocal stream`. The reader must fill in the context, because the current one may be that
/// of another tenant.
pub(super) fn for_agent_of(
    owner: &Owner<'_>,
    level: Level,
    title: String,
    cause: impl Into<String>,
    subcommand: &str,
    stream: Option<&str>,
) -> Problem {
    let separator = if stream.is_some_and(|stream| stream.starts_with('-')) { " --" } else { "" };
    let stream = stream.map(|stream| format!(" {}", shell_word(stream))).unwrap_or_default();
    let site = owner.site.as_ref().map(|site| format!(" --site {}", shell_word(site.as_str()))).unwrap_or_default();
    let command = format!("glocal stream {subcommand} --context CONTEXT{site}{separator}{stream}");
    Problem::new(level, title, cause, command).place(format!("with the context of a client of {}", owner.tenant))
}

fn percent(storage: &Storage) -> u64 {
    storage.bytes.saturating_mul(100) / storage.quota.bytes.max(1)
}

/// Returns the things of which a tenant may create no more.
fn exhausted(&Storage { streams, consumers, quota, .. }: &Storage) -> Option<&'static str> {
    if streams >= quota.streams.into() {
        Some("streams")
    } else {
        (consumers > 0 && consumers >= quota.consumers.into()).then_some("consumers")
    }
}

#[cfg(test)]
mod tests {
    use glocal_stream::keeper::Backlog;

    use super::*;

    #[test]
    fn the_name_of_a_stream_cannot_change_the_command() {
        let state = QueueState::NoWorker;
        let backlog = Backlog { pending: 2, unacknowledged: 1, dead: 0, pulls: 0, waiting_ms: 61_000, state };
        let queue = Queue { stream: "-x;$(id)".into(), consumer: "w".into(), backlog };
        let owner = Owner { tenant: "acme", site: None };
        assert_eq!(dying_queue(&owner, &queue).command, "glocal stream dead --context CONTEXT -- '-x;$(id)'");
        let problem = stuck_queue(&owner, &queue);
        assert_eq!(problem.title, "Queue -x;$(id)/w of acme is stuck with 3 messages");
        assert_eq!(problem.since_s, Some(61));
    }
}
