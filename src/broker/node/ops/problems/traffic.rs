//! Finds problems in recent drops and refusals, and in limits for memory and sessions that are nearly reached.

use glocal_core::count::{Drop as DropReason, Harm};
use glocal_core::deny::Deny;
use glocal_core::name::Class;
use glocal_core::outcome::{ClientNames, Outcome};
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::{clients_suffix, counted};
use glocal_protocol::problems::{Level, Problem};

use super::facts::{Facts, Incident, TenantLoad};
use crate::context::problems::absences::DATABASE;
use crate::context::problems::incidents::IncidentKind;

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let mut found = Vec::new();
    for incident in &facts.incidents {
        let tenant = incident.tenant.as_deref().unwrap_or_default();
        let problem = match incident.kind {
            IncidentKind::Dropped(class, reason) => Some(dropped(facts, incident, tenant, class, reason)),
            IncidentKind::Denied(reason) => {
                found.extend(locked_out(facts, incident, tenant, reason));
                // If only locked-out clients were refused, their problem covers the whole incident.
                let is_reported = incident.locked_out.is_some() && incident.clients.is_empty();
                if is_reported { None } else { Some(denied(facts, incident, tenant, reason)) }
            }
            _ => broker_incident(facts, incident),
        };
        found.extend(problem.map(|problem| problem.last_event(incident.idle_ms)));
    }
    found.extend(broker_limit_warnings(facts));
    found.extend(facts.load.tenants.iter().flat_map(|load| tenant_limit_warnings(facts, load)));
    found
}

/// Returns the level and the reason of an incident. `reason` is replaced if a client has hit its own limit.
const fn classify(outcome: Outcome, incident: &Incident, reason: Reason) -> (Level, Reason) {
    match outcome {
        Outcome::Harmless | Outcome::Expected => (Level::Note, reason),
        Outcome::OwnLimit => (Level::Warning, Reason::ClientLimit),
        Outcome::Failed => (Level::of_failure(incident.idle_ms), reason),
    }
}

fn dropped(facts: &Facts, incident: &Incident, tenant: &str, class: Class, reason: DropReason) -> Problem {
    let (thing, verb) = match reason.harm(class) {
        Harm::Refusal if reason == DropReason::Interest => ("subscription".to_owned(), "refused"),
        Harm::Refusal => ("retained value".to_owned(), "refused"),
        _ => (format!("{} message", class.as_str()), "dropped"),
    };
    let is_queue_full = matches!(reason, DropReason::LaneFull | DropReason::Aged | DropReason::Congested);
    let mut fillers = facts.mesh.own_edges.iter().filter_map(|edge| edge.filled_by.as_ref());
    let (cause, words) = if is_queue_full && fillers.any(|(filler, _)| filler == tenant) {
        ("The tenant's queue for an edge is full. The link is too slow, or the tenant's cap is too low.", "edges")
    } else {
        explain_drop(reason)
    };
    let (level, kind) = classify(Outcome::of_drop(reason, class), incident, Reason::Dropped);
    let event = format!("of {tenant} {verb} ({}){}", reason.code(), clients_suffix(&incident.clients));
    let step = if words == "status" {
        facts.glocal_command(words)
    } else {
        facts.glocal_command(&format!("{words} --tenant {tenant}"))
    };
    let problem = Problem::new(level, kind, format!("{thing}s {event}"), cause, step);
    problem.title(format!("{} {event}", counted(incident.count, &thing))).tenant(tenant).clients(&incident.clients)
}

fn denied(facts: &Facts, incident: &Incident, tenant: &str, reason: Deny) -> Problem {
    let (cause, step) = if matches!(reason, Deny::Memory | Deny::Limit) {
        (
            explain_no_capacity(facts, tenant, reason).to_owned(),
            facts.glocal_command(&format!("sessions --sort memory --tenant {tenant}")),
        )
    } else {
        (explain_denial(reason), facts.search_log(&format!("DENY .*tenant={tenant},")))
    };
    let (level, kind) = classify(Outcome::of_denial(reason), incident, Reason::Refused);
    // The publisher knows of the refusal, so nothing is lost while the outage is within its grace period.
    let is_in_grace = incident.is_home_away || incident.lasted_ms < facts.grace.fabric_ms;
    let level = if level == Level::Critical && is_in_grace { Level::Warning } else { level };
    let event = format!("of {tenant} refused ({}){}", reason.code(), clients_suffix(&incident.clients));
    let mut problem = Problem::new(level, kind, format!("operations {event}"), cause, step);
    // A client chooses the name in the example, so it stays out of the text.
    if let Some(example) = &incident.example {
        problem.cause.push_str(&format!(" The last one: {example}."));
    }
    problem.title(format!("{} {event}", counted(incident.count, "operation"))).tenant(tenant).clients(&incident.clients)
}

/// Returns the problem of clients that were refused a connection although they are within their shares.
fn locked_out(facts: &Facts, incident: &Incident, tenant: &str, reason: Deny) -> Option<Problem> {
    let (clients, idle_ms): &(ClientNames, u64) = incident.locked_out.as_ref()?;
    let title = format!("connections of {tenant} refused ({}){}", reason.code(), clients_suffix(clients));
    let step = facts.glocal_command(&format!("sessions --sort memory --tenant {tenant}"));
    let cause = explain_no_capacity(facts, tenant, reason);
    let problem = Problem::new(Level::of_failure(*idle_ms), Reason::ConnectionsRefused, title, cause, step);
    Some(problem.tenant(tenant).clients(clients).last_event(*idle_ms))
}

/// Returns the problem of an incident that belongs to no tenant.
fn broker_incident(facts: &Facts, incident: &Incident) -> Option<Problem> {
    let failure = Level::of_failure(incident.idle_ms);
    let (level, reason, thing, event, cause, step) = match incident.kind {
        IncidentKind::Dropped(..) | IncidentKind::Denied(_) => return None,
        IncidentKind::Certificate(reason) => {
            let event = format!("refused ({})", reason.code());
            (
                Level::Note,
                Reason::Refused,
                "handshake",
                event,
                explain_denial(reason),
                facts.search_log("handshake refused"),
            )
        }
        // Unauthenticated peers can cause these refusals. A tenant's refused clients are reported separately.
        IncidentKind::Connections => {
            let cause = "A tenant or the broker had no capacity for a session, or too many handshakes were \
                         unfinished. Refused tenants are listed separately.";
            (
                Level::Note,
                Reason::Refused,
                "connection",
                "refused".into(),
                cause.into(),
                facts.glocal_command("top --sort memory"),
            )
        }
        IncidentKind::BridgeFaults => {
            let cause = "A neighbour broke the protocol, or sent messages of a tenant that its edge does not allow.";
            (
                failure,
                Reason::BridgeFault,
                "bridge",
                "closed for a fault".into(),
                cause.into(),
                facts.glocal_command("edges"),
            )
        }
        IncidentKind::FailedCommits => {
            let cause = "The store could not write. Clients got errors. The broker's log has the reason.";
            let level = if facts.grace.covers(DATABASE) { Level::Warning } else { failure };
            (level, Reason::CommitsFailed, "commit", "failed".into(), cause.into(), facts.glocal_command("status"))
        }
        IncidentKind::LostPublishes => {
            let cause = "A stream was full, was not available, or has refused a header, and these publishers had not \
                         asked for an acknowledgement.";
            (
                Level::Warning,
                Reason::Dropped,
                "message",
                "not stored".into(),
                cause.into(),
                facts.glocal_command("status"),
            )
        }
    };
    let problem = Problem::new(level, reason, format!("{thing}s {event}"), cause, step);
    Some(problem.title(format!("{} {event}", counted(incident.count, thing))))
}

/// Returns the explanation of a refusal as plain text. The catalogue of reasons is written in Markdown.
fn explain_denial(reason: Deny) -> String {
    reason.doc().trim().replace('`', "")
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
        R::Behind => ("Messages from an edge need more than the tenant's share of the CPU.", "top --sort cpu"),
        R::NoRoute | R::TargetGone | R::OriginGone => (
            "A broker was unreachable, has restarted, or has acknowledged nothing for minutes. Messages for the \
             home's streams count as ctrl and bulk.",
            "routes",
        ),
        R::EdgeTenant | R::HopLimit => ("The next edge does not allow the tenant, or the path is too long.", "routes"),
        R::NoMember => ("The last member of a queue group has left.", "status"),
        R::NoKey | R::Unsealed | R::BadSeal | R::Replayed | R::SealedElsewhere => {
            ("The tenant is sealed, and a key or a seal is missing or wrong.", "status")
        }
        R::Interest => (
            "The tenant has no memory left for its subscriptions at other brokers, so those get all its messages. Or \
             a push consumer has too many subscribers, and the excess ones get nothing.",
            "sessions --sort memory",
        ),
        R::NotRetained => {
            ("MQTT clients use retained messages, and the home is missing, unreachable or full.", "status")
        }
        R::ParkedFull => {
            ("An MQTT client or a store is disconnected or slow, and its queue is full.", "sessions --sort drops")
        }
        R::NotQueued => {
            ("The store of MQTT sessions could not queue messages for them. Check whether its disk is full.", "status")
        }
        R::Damaged => ("A message in the queue of an MQTT session could not be read.", "status"),
        R::Unasked => ("A response to another tenant's request came twice or too late, or its grant is gone.", "top"),
        R::Confined => (
            "A confined site has sent or asked for messages that its clients have no permission for. If no rule has \
             changed lately, it may be stolen. The log names its broker.",
            "edges",
        ),
        R::BadTarget | R::Malformed => ("A neighbour has sent an invalid frame.", "edges"),
        R::Late | R::Gone | R::Early | R::Repeat | R::Unsaid | R::Parked | R::Revoked | R::NoTopic | R::NoInbox => {
            ("These drops break no delivery guarantee.", "status")
        }
    }
}

/// Returns the cause of refused sessions or subscriptions, and its remedy.
fn explain_no_capacity(facts: &Facts, tenant: &str, reason: Deny) -> &'static str {
    if reason == Deny::Memory {
        "Its sessions and subscriptions may reserve half of what other tenants have left, and at most a quarter of \
         memory_bytes. Close some, or raise memory_bytes. Each client's memory for partly sent large messages is also \
         limited. A device needs only one client id."
    } else if facts.load.tenants.iter().any(|load| load.tenant == tenant && load.sessions.max > 0) {
        "It has reached its limit of sessions or subscriptions. Close some, or raise its sessions_max. A device needs \
         only one client id."
    } else {
        "The broker has no capacity for more of its sessions, or a session has too many subscriptions. Close some, or \
         raise memory_bytes and LimitNOFILE. A device needs only one client id."
    }
}

/// Returns warnings for the broker's limits that are nearly reached. A reached limit is reported through its refusals.
fn broker_limit_warnings(facts: &Facts) -> impl Iterator<Item = Problem> {
    let load = &facts.load;
    let warning = |reason, title, cause| {
        Problem::new(Level::Warning, reason, title, cause, facts.glocal_command("top --sort memory"))
    };
    let mut found = Vec::new();
    if load.memory.is_nearly_full() {
        let cause = if load.is_mostly_queued {
            "Slow subscribers lose messages, and new sessions may be refused. Disconnect some, or raise memory_bytes."
        } else {
            "Sessions and their buffers take most of it, and leave little for queues. Close some, or raise \
             memory_bytes."
        };
        found.push(warning(Reason::MemoryLow, "The broker's memory is nearly full", cause));
    }
    if load.sessions.is_nearly_full() {
        let cause =
            "Each session needs a file descriptor, and 120 KiB of memory_bytes. Raise memory_bytes or LimitNOFILE.";
        found.push(warning(Reason::SessionsLow, "The broker has nearly all sessions that it can have", cause));
    }
    found.into_iter()
}

fn tenant_limit_warnings(
    facts: &Facts,
    TenantLoad { tenant, memory, sessions }: &TenantLoad,
) -> impl Iterator<Item = Problem> + use<> {
    let warning = |title, cause| {
        let step = facts.glocal_command(&format!("sessions --sort memory --tenant {tenant}"));
        Problem::new(Level::Warning, Reason::TenantLow, title, cause, step).tenant(tenant)
    };
    let mut found = Vec::new();
    if memory.is_nearly_full() {
        let cause = "Its slow subscribers lose messages or their sessions. Disconnect them, or raise its memory_bytes.";
        found.push(warning(format!("The memory of {tenant} is nearly full"), cause));
    }
    if sessions.percent() >= 100 {
        let cause = "New ones are refused. Disconnect some, or raise its sessions_max in the plan.";
        found.push(warning(format!("{tenant} has as many sessions as it may have"), cause));
    }
    found.into_iter()
}
