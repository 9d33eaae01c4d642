//! Finds problems in the state of the store: its files, its disk, the tenants' quotas, and their consumers.

use std::collections::BTreeSet;

use glocal_core::keys::TenantKey;
use glocal_core::limits::PROBLEM_ONGOING_MS;
use glocal_core::outcome::StoreResource;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::counted;
use glocal_protocol::problems::{Level, Problem};
use glocal_protocol::status::SiteOutlook;
use glocal_settings::human::show_size;
use glocal_stream::keeper::{Overbooking, Queue, QueueState, Storage};

use super::facts::{Facts, LimitUsage, TenantStore};
use super::refusals::quota_remedy;
use crate::context::problems::absences::DATABASE;
use crate::limits::PROBLEM_CHECK_MS_MAX;

/// Forecast time until a quota or the disk is full, below which it is reported, in seconds.
const SOON_S: u64 = 24 * 60 * 60;

/// Next step for a store that does not open.
const STORE_ADVICE: &str = "next step: if the reason above names none, check the owner and mode of streams.redb. \
    If it is damaged, stop the broker, move it away with streams.log and streams.values, start the broker, and restore \
    backups with 'glocal stream import'";

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let store = &facts.store;
    let mut found = store_faults(facts);
    found.extend(disk_problem(facts));
    found.extend(quota_problems(facts));
    found.extend(store.owned(&store.survey.tenants).filter_map(|(owner, storage)| overbooked(owner, storage)));
    found.extend(store.owned(&store.survey.tenants).filter_map(|(owner, storage)| count_limit_reached(owner, storage)));
    found.extend(store.owned(&store.survey.queues).filter_map(|(owner, queue)| queue_problem(owner, queue)));
    found
}

/// Returns the advice for a store that does not open. It is listed after the refusals, whose errors may lack advice.
pub(super) fn advice(facts: &Facts) -> Option<Problem> {
    let has_refusals = facts.remarks.iter().any(|remark| remark.reason == Reason::StreamsRefused);
    if !facts.store.has_failed || !has_refusals {
        return None;
    }
    let title = "The files of the store cannot be used";
    let problem =
        Problem::new(Level::Critical, Reason::StoreFailed, title, STORE_ADVICE, facts.glocal_command("status"));
    Some(problem.text(STORE_ADVICE))
}

fn store_faults(facts: &Facts) -> Vec<Problem> {
    let store = &facts.store;
    let mut found = Vec::new();
    if let Some(cause) = store.cell.as_ref().and_then(|cell| cell.problem.as_ref()) {
        let title = "This broker cannot serve the streams of its cell";
        let level = Level::critical_if(!facts.grace.covers(DATABASE));
        let problem = Problem::new(level, Reason::CellNotReady, title, cause, facts.glocal_command("status"));
        found.push(problem.text(format!("not ready: {cause}")));
    }
    if let Some(silent_ms) = store.silent_ms {
        // A busy store can miss one request, and its last response may date from the previous inspection.
        let level = Level::critical_if(silent_ms >= PROBLEM_CHECK_MS_MAX + PROBLEM_ONGOING_MS);
        let cause = "Its task is overloaded. Its figures and problems shown here may be out of date.";
        let title = "The home of streams does not respond";
        found.push(
            Problem::new(level, Reason::StoreSilent, title, cause, facts.glocal_command("status"))
                .since(Some(silent_ms / 1000)),
        );
    }
    if let Some(rows) = store.damaged_rows {
        let title = format!("The store has {}", counted(rows, "damaged row"));
        let cause = "Stored data cannot be read. Nothing was deleted.";
        let problem =
            Problem::new(Level::Critical, Reason::StoreDamaged, title, cause, facts.glocal_command("stream check"));
        found.push(problem.text("the store has met damaged rows since the broker's start; run 'glocal stream check'"));
    }
    found
}

/// Returns a problem if the disk is full, or is forecast to be full within [`SOON_S`].
fn disk_problem(facts: &Facts) -> Option<Problem> {
    if facts.store.is_disk_full {
        let title = "The disk of the store is full";
        let cause =
            "New messages are refused. Acknowledgements and deletions work. Free some space, or purge a stream.";
        let problem = Problem::new(Level::Critical, Reason::DiskFull, title, cause, facts.disk_usage_command());
        return Some(problem.text("the disk of the store is full, so streams refuse new messages"));
    }
    let outlook = facts.store.outlook.as_ref().filter(|outlook| outlook.settled)?;
    let lasts_s = outlook.disk_lasts_s.filter(|lasts_s| *lasts_s < SOON_S)?;
    let title = format!("The store fills its disk within {}", hours(lasts_s));
    let cause = "All streams then refuse messages. Free some space, or limit a stream.";
    let problem = Problem::new(Level::Warning, Reason::DiskLow, title, cause, facts.disk_usage_command());
    Some(problem.text("the store fills its disk within a day"))
}

/// Returns one problem for each quota that is full or nearly full, unless its refusals are already reported.
fn quota_problems(facts: &Facts) -> Vec<Problem> {
    let store = &facts.store;
    let refusing = store.survey.refusals.iter().filter(|(_, refusal)| {
        refusal.resource == StoreResource::Quota && refusal.is_within_share && refusal.is_lasting
    });
    let refusing: BTreeSet<TenantKey> = refusing.map(|(key, _)| *key).collect();
    let mut found = Vec::new();
    let mut reported = BTreeSet::new();
    for (key, storage) in &store.survey.tenants {
        let Some(owner) = store.owners.get(key) else { continue };
        if refusing.contains(key) || storage.is_out_of_capacity {
            reported.insert(&owner.tenant);
        }
        if !refusing.contains(key) {
            found.extend(used_quota(owner, storage));
        }
    }
    let sites = store.outlook.iter().flat_map(|outlook| &outlook.sites);
    found.extend(sites.filter(|site| !reported.contains(&site.tenant)).filter_map(|site| quota_forecast(facts, site)));
    found
}

/// Returns a problem if the quota is full or nearly full.
fn used_quota(owner: &TenantStore, storage: &Storage) -> Option<Problem> {
    let used = LimitUsage { used: storage.bytes + storage.queued_bytes, max: storage.quota.bytes };
    let (level, reason, state, effect) = if storage.is_out_of_capacity {
        (Level::Critical, Reason::QuotaFull, "is full", "Its streams refuse new messages.")
    } else if used.is_nearly_full() {
        (Level::Warning, Reason::QuotaLow, "is nearly full", "Its streams refuse the messages that do not fit.")
    } else {
        return None;
    };
    let state = format!("the quota of {} {state}", owner.store());
    let problem = Problem::new(
        level,
        reason,
        state,
        format!("{effect} {}", quota_remedy(owner)),
        owner.command("stream list", None),
    );
    Some(problem.title(format!("{} has used {} % of its storage", owner.tenant, used.percent())).tenant(&owner.tenant))
}

/// Returns a problem if the size limits of a store exceed its quota together.
fn overbooked(owner: &TenantStore, storage: &Storage) -> Option<Problem> {
    let Overbooking { streams_bytes, mqtt_bytes, largest } = storage.overbooking.as_ref()?;
    let named = Vec::from_iter(largest.iter().map(|(name, bytes)| format!("{name} {}", show_size(*bytes))));
    let mqtt = if *mqtt_bytes > 0 { format!(", and MQTT may use {}", show_size(*mqtt_bytes)) } else { String::new() };
    let cause = format!(
        "The quota is {}, but the max_bytes of its streams add up to {} (largest: {}){mqtt}. A log may refuse messages \
         before it reaches its limit. Lower a max_bytes, or raise stream_bytes in the plan.",
        show_size(storage.quota.bytes),
        show_size(*streams_bytes),
        named.join(", ")
    );
    let state = format!("the limits at {} exceed its quota", owner.store());
    let problem = Problem::new(Level::Warning, Reason::QuotaLow, state, cause, owner.command("stream list", None));
    Some(problem.title(format!("The limits of {} exceed its quota", owner.tenant)).tenant(&owner.tenant))
}

/// Returns a problem if a site is forecast to reach its quota within [`SOON_S`].
fn quota_forecast(facts: &Facts, outlook: &SiteOutlook) -> Option<Problem> {
    let SiteOutlook { site, tenant, .. } = outlook;
    let lasts_s = outlook.quota_lasts_s.filter(|lasts_s| outlook.settled && *lasts_s < SOON_S)?;
    let title = format!("Site {site} of {tenant} reaches its quota within {}", hours(lasts_s));
    let cause =
        "Its streams then refuse messages. Limit or purge a stream, or raise the site's stream_bytes in the plan.";
    let problem = Problem::new(Level::Warning, Reason::QuotaLow, title, cause, facts.glocal_command("status"));
    Some(problem.text(format!("site {site} of {tenant} reaches its quota within a day")).tenant(tenant))
}

/// Formats a duration in whole hours, rounded up.
fn hours(seconds: u64) -> String {
    counted(seconds.div_ceil(3600).max(1), "hour")
}

/// Returns the problem of a tenant that may create no more streams or consumers.
fn count_limit_reached(owner: &TenantStore, &Storage { streams, consumers, quota, .. }: &Storage) -> Option<Problem> {
    let things = if streams >= quota.streams.into() {
        "streams"
    } else if consumers > 0 && consumers >= quota.consumers.into() {
        "consumers"
    } else {
        return None;
    };
    let title = format!("{} has as many {things} as it may have", owner.tenant);
    let cause = format!("New ones are refused. Delete some, or raise {things}_max in the plan.");
    let step = owner.command("stream usage", None);
    Some(Problem::new(Level::Warning, Reason::CountFull, title, cause, step).tenant(&owner.tenant))
}

/// Returns a problem if a consumer is stuck or gives up messages.
fn queue_problem(
    owner: &TenantStore,
    Queue { stream, consumer, serves_replication: is_of_copy, backlog }: &Queue,
) -> Option<Problem> {
    // The consumer of a source or mirror is reported by the replicating store, which knows why it waits.
    if *is_of_copy {
        return None;
    }
    // A forward has its own problems, except for dead letters that have moved to another stream.
    if backlog.forward.is_some_and(|forward| backlog.state != QueueState::GivingUp || backlog.dead <= forward.dead) {
        return None;
    }
    let queue = || format!("Queue {stream}/{consumer} of {}", owner.tenant);
    let stuck = |cause| {
        let step = owner.command("stream metrics", None);
        let problem = Problem::new(Level::Warning, Reason::QueueStuck, format!("{} is stuck", queue()), cause, step);
        let title = format!("{} is stuck with {}", queue(), counted(backlog.messages(), "message"));
        problem.title(title).since(Some(backlog.waiting_ms / 1000))
    };
    let problem = match backlog.state {
        QueueState::Ok | QueueState::Unused | QueueState::Paused => return None,
        QueueState::NoWorker => {
            stuck("No worker asks for messages. Start one, or pause the consumer if this is intended.")
        }
        QueueState::Failing => {
            stuck("Messages are delivered again and again, and none is acknowledged. Look at the workers' logs.")
        }
        QueueState::Unacknowledged => {
            stuck("Workers are connected, but acknowledge nothing. They may hang, or not read their connections.")
        }
        QueueState::GivingUp => {
            let cause =
                "Workers failed to process them too often, or terminated them. Fix the cause, and redrive them.";
            let (state, step) = (format!("{} gives messages up", queue()), owner.command("stream dead", Some(stream)));
            let title = format!("{} has given up {}", queue(), counted(backlog.dead, "message"));
            Problem::new(Level::Warning, Reason::DeadLetters, state, cause, step).title(title)
        }
    };
    Some(problem.tenant(&owner.tenant).stream(stream))
}
