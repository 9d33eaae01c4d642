//! Finds problems in the requests that the store has recently refused for lack of capacity.

use glocal_core::outcome::StoreResource;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::{Step, clients_suffix};
use glocal_protocol::problems::{Level, Problem};
use glocal_stream::keeper::RefusalReport;

use super::facts::{Facts, TenantStore};
use crate::context::home::shortages::Shortage;

/// Returns the remedy for a full quota. A purge at a site would delete the messages that the home lacks.
pub(super) const fn quota_remedy(owner: &TenantStore) -> &'static str {
    if owner.site.is_some() {
        return "Let the home collect its messages, or raise the site's stream_bytes in the plan and run \
                'glocal fabric apply'. A purge loses the messages that the home does not have yet.";
    }
    "Purge or limit a stream, or raise stream_bytes in the plan and run 'glocal fabric apply'."
}

pub(super) fn find(facts: &Facts) -> impl Iterator<Item = Problem> {
    let store = &facts.store;
    store.owned(&store.survey.refusals).filter_map(|(owner, refusal)| describe(facts, owner, refusal))
}

/// Explanation of a refusal.
struct Diagnosis {
    reason: Reason,
    /// Sentence that says which resource is exhausted.
    shortage: String,
    remedy: &'static str,
    step: Step,
}

/// Returns the problem of a refusal, or `None` if another check reports it.
fn describe(facts: &Facts, owner: &TenantStore, refusal: &RefusalReport) -> Option<Problem> {
    let RefusalReport { is_within_share, is_lasting, clients, stream, .. } = refusal;
    // Shortages and the store's own work, such as replication into a full work queue, are reported elsewhere.
    let is_reported = Shortage::of_refusal(refusal).is_some() || (!is_within_share && clients.is_empty());
    if is_reported {
        return None;
    }
    let Diagnosis { reason, shortage, remedy, step } = if *is_within_share {
        diagnose_full_store(facts, owner, refusal)
    } else {
        diagnose_client_limit(owner, refusal)
    };
    let verb = if *is_lasting { "refuses" } else { "has lately refused" };
    let work = match stream {
        Some(stream) => format!("messages of {stream}"),
        None => "requests".to_owned(),
    };
    let title = format!("{} {verb} {work}{}", owner.store(), clients_suffix(clients));
    let level = Level::critical_if(*is_within_share && *is_lasting);
    let is_over = *is_within_share && !is_lasting;
    let cause = if is_over { format!("{shortage} If that repeats: {remedy}") } else { format!("{shortage} {remedy}") };
    let problem = Problem::new(level, reason, title, cause, step);
    Some(Problem {
        stream: stream.clone(),
        ..problem.tenant(&owner.tenant).clients(clients).last_event(refusal.idle_ms)
    })
}

/// Explains a refusal of clients that are within their shares, which means that the store itself is full.
fn diagnose_full_store(facts: &Facts, owner: &TenantStore, refusal: &RefusalReport) -> Diagnosis {
    let holders = || facts.glocal_command(&format!("sessions --sort backlog --tenant {}", owner.tenant));
    let (reason, resource, remedy, step) = match refusal.resource {
        StoreResource::Quota | StoreResource::Backlog => {
            (Reason::QuotaFull, "Its quota", quota_remedy(owner), owner.command("stream list", None))
        }
        StoreResource::Disk => {
            (Reason::DiskFull, "The disk", "Free some space, or purge a stream.", facts.disk_usage_command())
        }
        StoreResource::Retained => {
            let remedy = "Delete some, or raise retained_percent in the plan. At a site, they also wait for the link.";
            (Reason::NoCapacity, "Its space for retained messages", remedy, holders())
        }
        StoreResource::SessionMemory => {
            let remedy = "Delete the stored sessions of the clients that use the most, or raise memory_bytes.";
            (Reason::NoCapacity, "Its memory for stored MQTT sessions", remedy, holders())
        }
        StoreResource::StreamMemory | StoreResource::Stream | StoreResource::Count | StoreResource::Request => {
            let remedy = "Delete consumers, shorten a duplicate_window, or raise memory_bytes.";
            (Reason::NoCapacity, "Its memory for streams", remedy, owner.command("stream usage", None))
        }
    };
    let shortage = format!("{resource} {} full.", if refusal.is_lasting { "is" } else { "was" });
    Diagnosis { reason, shortage, remedy, step }
}

/// Explains a refusal of clients that exceed their shares, or a limit that their owner has set.
fn diagnose_client_limit(owner: &TenantStore, refusal: &RefusalReport) -> Diagnosis {
    let stream = refusal.stream.as_deref();
    let (shortage, remedy) = match refusal.resource {
        StoreResource::Stream => return diagnose_full_stream(owner, stream),
        StoreResource::Backlog => (
            "Their backlog for the home is far larger than that of other writers. The site reserves its remaining \
             space for the others.",
            "Slow them down, repair the link, or raise the site's stream_bytes in the plan.",
        ),
        StoreResource::Count => ("A limit of streams or consumers is reached.", "Delete some, or raise the limit."),
        StoreResource::StreamMemory | StoreResource::SessionMemory | StoreResource::Retained => (
            "They need more than their share of the store's memory.",
            "Use fewer consumers, message ids and batches, or raise memory_bytes.",
        ),
        StoreResource::Request | StoreResource::Quota | StoreResource::Disk => {
            ("They exceed a size or rate limit.", "The client's error names the limit.")
        }
    };
    let step = owner.command(if stream.is_some() { "stream info" } else { "stream usage" }, stream);
    Diagnosis { reason: Reason::ClientLimit, shortage: shortage.to_owned(), remedy, step }
}

/// Explains a refusal by a stream that has reached its own limit. The prefix of its name identifies a bucket.
fn diagnose_full_stream(owner: &TenantStore, stream: Option<&str>) -> Diagnosis {
    const MARKERS: &str = "Delete keys, remove the markers of deleted ones, or raise its max_bytes.";
    let (thing, remedy, step) = match stream.and_then(|stream| stream.split_once('_')) {
        Some(("KV", bucket)) => ("bucket", MARKERS, owner.command("kv compact", Some(bucket))),
        Some(("OBJ", bucket)) => ("bucket", MARKERS, owner.command("object compact", Some(bucket))),
        _ => ("stream", "Let workers catch up, purge it, or raise the limit.", owner.command("stream info", stream)),
    };
    let shortage = format!("The {thing} has reached one of its own limits.");
    Diagnosis { reason: Reason::StreamFull, shortage, remedy, step }
}
