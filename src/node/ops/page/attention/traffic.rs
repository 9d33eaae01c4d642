//! Finds problems for the operators' web page: recent drops and refusals, and limits for memory and sessions that are nearly
//! reached.

use glocal_core::count::{Drop as DropReason, Harm};
use glocal_core::deny::Deny;
use glocal_core::keys::TenantKey;
use glocal_core::tenant::Tenant;

use super::storage::NEARLY_FULL;
use super::{Attention, Inputs, Level, Problem, counted};
use crate::ops::page::incidents::{IncidentKind, Summary};
use crate::ops::page::tenants::name;

pub(super) fn find(inputs: &Inputs<'_>, attention: &mut Attention) {
    let kinds: [fn(&IncidentKind) -> bool; 4] = [
        |source| matches!(source, IncidentKind::Dropped(..)),
        |source| matches!(source, IncidentKind::Denied(..)),
        |source| matches!(source, IncidentKind::Certificate(_)),
        |source| !matches!(source, IncidentKind::Dropped(..) | IncidentKind::Denied(..) | IncidentKind::Certificate(_)),
    ];
    let recent = inputs.samples.incidents.recent(inputs.now);
    for is_of_kind in kinds {
        let found = recent.iter().filter(|(source, _)| is_of_kind(source));
        let ranked =
            found.map(|(source, summary)| ((level(*source) == Level::Critical, summary.events), (source, summary)));
        attention.add_largest(ranked, |(source, summary)| describe(inputs, *source, summary));
    }
    find_limits(inputs, attention);
}

fn level(source: IncidentKind) -> Level {
    match source {
        IncidentKind::Dropped(class, reason) if reason.harm(class) == Harm::Owed => Level::Critical,
        IncidentKind::BridgeFaults | IncidentKind::FailedCommits | IncidentKind::DamagedRows => Level::Critical,
        IncidentKind::Dropped(..)
        | IncidentKind::LostPublishes
        | IncidentKind::Denied(..)
        | IncidentKind::Certificate(_)
        | IncidentKind::Connections => Level::Warning,
    }
}

fn describe(inputs: &Inputs<'_>, source: IncidentKind, summary: &Summary) -> Problem {
    let count = |thing: &str| counted(summary.events, thing);
    let tenant = summary.leader.map(|tenant| name(inputs.tenants, tenant)).unwrap_or_default();
    let whose = match summary.tenants {
        0 | 1 => tenant.to_owned(),
        tenants => format!("{tenant} and {}", counted(tenants - 1, "other tenant")),
    };
    let (title, cause, command) = match source {
        IncidentKind::Dropped(class, reason) if reason.harm(class) == Harm::Refusal => {
            let things = count(if reason == DropReason::Interest { "subscription" } else { "retained value" });
            let (cause, words) = explain_drop(reason);
            let command = inputs.command(&format!("{words} --tenant {tenant}"));
            (format!("{things} of {whose} refused ({})", reason.code()), cause, command)
        }
        IncidentKind::Dropped(class, reason) => {
            let messages = count(&format!("{} message", class.as_str()));
            let is_queue_full = matches!(reason, DropReason::LaneFull | DropReason::Aged | DropReason::Congested);
            let is_at_edge = is_queue_full && summary.leader.is_some_and(|tenant| is_waiting_at_edge(inputs, tenant));
            let at_edge =
                ("The tenant's queue for an edge is full. The link or the tenant's cap is too slow.", "edges");
            let (cause, words) = if is_at_edge { at_edge } else { explain_drop(reason) };
            let command = inputs.command(&format!("{words} --tenant {tenant}"));
            (format!("{messages} of {whose} dropped ({})", reason.code()), cause, command)
        }
        IncidentKind::Denied(reason @ (Deny::Memory | Deny::Limit)) => {
            let title = format!("{} of {whose} refused ({})", count("operation"), reason.code());
            let leader = summary.leader.and_then(|key| inputs.tenants.by_key(key));
            let cause = explain_no_room(reason, leader.is_some_and(|tenant| tenant.section().sessions_max > 0));
            (title, cause, inputs.command(&format!("sessions --sort memory --tenant {tenant}")))
        }
        IncidentKind::Denied(reason) => {
            let title = format!("{} of {whose} refused ({})", count("operation"), reason.code());
            (title, reason.doc().trim(), Inputs::log_search(&format!("DENY .*tenant={tenant},")))
        }
        IncidentKind::Certificate(reason) => {
            let title = format!("{} refused ({})", count("handshake"), reason.code());
            (title, reason.doc().trim(), Inputs::log_search("handshake refused"))
        }
        IncidentKind::Connections => {
            let cause = "A tenant or the broker had no room for a session, or too many handshakes were unfinished. Refused tenants are listed apart.";
            (format!("{} refused", count("connection")), cause, inputs.command("top --sort memory"))
        }
        IncidentKind::BridgeFaults => {
            let cause = "A neighbour broke the protocol, or sent messages of a tenant that its edge does not allow.";
            (format!("{} closed for a fault", count("bridge")), cause, inputs.command("edges"))
        }
        IncidentKind::FailedCommits => {
            let cause = "The store could not write. Clients got errors. The broker's log has the reason.";
            (format!("{} failed", count("commit")), cause, inputs.command("status"))
        }
        IncidentKind::LostPublishes => {
            let cause = "A stream was full or not available, and these publishers had not asked for an answer.";
            (format!("Streams have lost {}", count("message")), cause, inputs.command("status"))
        }
        IncidentKind::DamagedRows => {
            let cause = "Stored data cannot be read. Nothing was deleted.";
            (format!("The store has {}", count("damaged row")), cause, inputs.command("stream check"))
        }
    };
    // The catalogue of reasons is written in Markdown.
    let cause = cause.replace('`', "") + &last_refusal(inputs, source, tenant).unwrap_or_default();
    Problem { last_s: Some(inputs.seconds_since(summary.last)), ..Problem::new(level(source), title, cause, command) }
}

/// Returns a sentence about the tenant's last refusal in the log, if `source` is a reason for refusals.
fn last_refusal(inputs: &Inputs<'_>, source: IncidentKind, tenant: &str) -> Option<String> {
    let IncidentKind::Denied(reason) = source else { return None };
    let refusal = inputs.tenants.ever(tenant)?.lines_so_far()?.last_refusal(reason)?;
    Some(format!(" The last one: {refusal}."))
}

fn is_waiting_at_edge(inputs: &Inputs<'_>, tenant: TenantKey) -> bool {
    inputs.samples.own_edges.values().any(|edge| edge.filled_by == Some(tenant))
}

/// Returns the cause of a drop, and the command that shows more.
const fn explain_drop(reason: DropReason) -> (&'static str, &'static str) {
    use DropReason as R;
    match reason {
        R::LaneFull | R::Aged | R::Congested => (
            "A subscriber or an edge is too slow, and its queue is full. The log names subscribers that have left.",
            "sessions --sort drops",
        ),
        R::Memory => ("Slow subscribers have used up the tenant's memory.", "sessions --sort backlog"),
        R::Rate => ("A publisher exceeds a rate limit.", "top"),
        R::TooLarge => ("A message is larger than max_payload. Its publisher got an error.", "status"),
        R::Behind => ("Messages from an edge need more than the tenant's share of the processor.", "top --sort cpu"),
        R::NoRoute | R::TargetGone | R::OriginGone => (
            "A broker was out of reach, or has restarted. Copies for the home of streams count as ctrl and bulk.",
            "routes",
        ),
        R::EdgeTenant | R::HopLimit => ("The next edge does not allow the tenant, or the path is too long.", "routes"),
        R::NoMember => ("The last member of a queue group has left.", "status"),
        R::NoKey | R::Unsealed | R::BadSeal | R::Replayed | R::SealedElsewhere => {
            ("The tenant is sealed, and a key or a seal is missing or wrong.", "status")
        }
        R::Interest => (
            "The tenant has no memory left for its subscriptions at other brokers, so those get all its messages. \
             Or a push consumer has too many subscribers, and the further ones get nothing.",
            "sessions --sort memory",
        ),
        R::NotRetained => {
            ("MQTT clients use retained messages, and the home is missing, out of reach or full.", "status")
        }
        R::ParkedFull => ("An MQTT client or a store is away or slow, and its queue is full.", "sessions --sort drops"),
        R::NotQueued => ("The store of MQTT sessions could not take messages for them. Is its disk full?", "status"),
        R::Damaged => ("A message in the queue of an MQTT session could not be read.", "status"),
        R::Unasked => ("A request of another tenant was answered twice or too late, or has lost its grant.", "top"),
        R::BadTarget | R::Malformed => ("A neighbour has sent a wrong frame.", "edges"),
        R::Late | R::Gone | R::Early | R::Repeat | R::Unsaid | R::Parked | R::Revoked | R::NoTopic => {
            ("No receiver was owed these copies.", "status")
        }
    }
}

/// Returns the cause of refused sessions or subscriptions, with its repair.
fn explain_no_room(reason: Deny, has_sessions_max: bool) -> &'static str {
    if reason == Deny::Memory {
        "Its sessions and subscriptions may reserve half of what other tenants have left, and at most a quarter of memory_bytes. \
         End some, or raise that."
    } else if has_sessions_max {
        "It has all sessions or subscriptions that it may have. End some, or raise its sessions_max."
    } else {
        "The broker has no further place for its sessions, or a session has too many subscriptions. End some, or raise memory_bytes \
         and LimitNOFILE."
    }
}

fn find_limits(inputs: &Inputs<'_>, attention: &mut Attention) {
    let is_near = |used: usize, max: usize| max > 0 && used as f64 >= max as f64 * NEARLY_FULL;
    let pool = inputs.tenants.memory();
    if is_near(pool.taken(), pool.bounds().node_bytes) {
        let cause = if pool.used() > pool.reserved() {
            "Slow subscribers lose messages, and new sessions may be refused. Disconnect some, or raise memory_bytes."
        } else {
            "Sessions and their buffers take most of it, and leave little for queues. End some, or raise memory_bytes."
        };
        attention.add(Problem::new(
            Level::Critical,
            "The broker's memory is nearly full",
            cause,
            inputs.command("top --sort memory"),
        ));
    }
    if is_near(inputs.context.counters.sessions.value(), inputs.context.places().sessions) {
        let cause = "Each needs a file descriptor, and 120 KiB of memory_bytes. Raise that, or LimitNOFILE.";
        attention.add(Problem::new(
            Level::Warning,
            "The broker has nearly all sessions that it can have",
            cause,
            inputs.command("top --sort memory"),
        ));
    }

    let memory = |tenant: &Tenant| tenant.memory().used() + tenant.memory().reserved();
    let full = inputs.tenants.iter().filter(|tenant| is_near(memory(tenant), tenant.memory().max()));
    attention.add_first(full, |tenant| {
        let cause = "Its slow subscribers lose messages. Disconnect them, or raise its memory_bytes.";
        let command = inputs.command(&format!("sessions --sort memory --tenant {}", tenant.id()));
        Problem::new(Level::Warning, format!("The memory of {} is nearly full", tenant.id()), cause, command)
    });
    let connected = inputs.tenants.iter().filter(|tenant| tenant.session_count() > 0);
    let full = connected.filter(|tenant| (1..=tenant.session_count()).contains(&tenant.section().sessions_max));
    attention.add_first(full, |tenant| {
        let title = format!("{} has as many sessions as it may have", tenant.id());
        let cause = "New ones are refused. Disconnect some, or raise its sessions_max in the plan.";
        Problem::new(
            Level::Warning,
            title,
            cause,
            inputs.command(&format!("sessions --sort memory --tenant {}", tenant.id())),
        )
    });
}
