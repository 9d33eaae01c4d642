//! Derives the list of problems from a broker's status. `glocal status` and the health report to the *controller*, which manages
//! the fabric, both take them from here. So a new kind of problem reaches the controller without further code.

use super::outlook::SOON_S;
use super::protocol::status::{Outlook, Status, WaitingCopy};
use super::{admin, reports};
use crate::context::Context;
use crate::controller::health::{Health, Kind, Problem};

/// Maximum number of lines of one kind that come from tenants. A store that does not open refuses all tenants.
const LINES_SHOWN: usize = 5;

/// Next step for a store that does not open.
const STORE_ADVICE: &str = "next step: if the reason above names none, check the owner and mode of streams.redb. \
    If it is damaged, stop the broker, move it away with streams.log and streams.values, start the broker, and restore \
    backups with 'glocal stream import'";

/// Returns this broker's report for its controller, and the time of its last backup.
pub async fn health(context: &Context) -> Option<(Health, Option<i64>)> {
    let status = reports::status(context, &admin::permit(context, None).ok()?).await;
    let release = [env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR"), env!("CARGO_PKG_VERSION_PATCH")];
    let problems = [in_figures(&status), lines(&status)].concat();
    let backup = status.backup.unwrap_or_default();
    let release = release.map(|number| number.parse().unwrap_or(0));
    Some((Health { release, backup_age_s: backup.age_s, problems, omitted: 0 }.bounded(), backup.at))
}

/// Returns the problems for which `glocal status` prints a line below its overview.
#[must_use]
pub fn lines(status: &Status) -> Vec<Problem> {
    let mut found = Found::default();
    found.warn(Kind::File, status.pending.iter().map(|text| format!("refused, and tried again: {text}")));
    found.warn(Kind::Certificate, status.certificate.clone());
    found.alarm(Kind::Duplicate, &status.duplicates);
    found.warn(Kind::Enrolment, &status.enrolment);
    found.alarm(Kind::Store, &status.stream_warnings);
    found.warn(Kind::Store, status.left_streams.iter().take(LINES_SHOWN));
    found.alarm(Kind::Store, stream_troubles(&status.refused_streams, status.store_failed));
    let damage = "the store has met damaged rows since the broker's start; run 'glocal stream check'";
    found.alarm(Kind::Store, status.damaged_rows.map(|_| damage));
    found.alarm(Kind::Queue, status.dropping_queues.iter().take(LINES_SHOWN));
    found.warn(Kind::Clients, status.session_shortages.iter().take(LINES_SHOWN));
    found.warn(Kind::Copy, stopped_copies(status.waiting_copies.as_deref().unwrap_or_default()));
    found.warn(Kind::Copy, status.site_gaps.iter().take(LINES_SHOWN));
    let expected = status.expected_streams.iter().take(LINES_SHOWN).map(|stream| {
        format!(
            "the home still expects the stream {stream}, but this site lacks it, so its messages may be stored nowhere; create it here \
             with --site, or at the home with --at-sites --update"
        )
    });
    found.alarm(Kind::Store, expected);
    found.warn(Kind::Bundle, &status.awaits_restart);
    found.warn(Kind::System, &status.system_advice);
    found.warn(Kind::Clients, status.device_advice.iter().take(LINES_SHOWN));
    found.warn(Kind::Clients, status.failing_devices.iter().take(LINES_SHOWN));
    let ending = status.ending_certificates.iter().take(LINES_SHOWN);
    found.warn(Kind::Clients, ending.map(|one| format!("certificates of {} end soon: {}", one.tenant, one.text())));
    // A refused file that is tried again is in both lists.
    let refused = status.bundle.refused.iter().filter(|refused| !status.pending.contains(&refused.to_string()));
    found.warn(Kind::Bundle, refused.map(|refused| format!("refused bundle from {refused}")));
    let undone = status.bundle.undone.iter().map(|tenant| {
        format!("not in force: changes by administrators of {tenant}; give this bundle to the re-signer, which adds them again")
    });
    found.warn(Kind::Bundle, undone);
    found.warn(Kind::File, status.backup.as_ref().and_then(|backup| backup.problem.as_ref()));
    found.0
}

/// Returns the problems that `glocal status` shows in its overview and its tables. No text has a figure that keeps changing.
fn in_figures(status: &Status) -> Vec<Problem> {
    let mut found = Found::default();
    found
        .alarm(Kind::Disk, status.disk_full.then_some("the disk of the store is full, so streams refuse new messages"));
    found.warn(Kind::Disk, status.outlook.iter().filter(|_| !status.disk_full).flat_map(ending_room));
    let unready = status.cell.iter().filter_map(|cell| cell.problem.as_ref());
    found.alarm(Kind::Cell, unready.map(|problem| format!("not ready: {problem}")));
    match status.bundle.state.as_str() {
        "fresh" => {}
        "ageing" => found.warn(Kind::Bundle, ["the bundle ends soon"]),
        _ => found.alarm(Kind::Bundle, ["the bundle has expired, so new sessions are refused"]),
    }
    for section in &status.bundle.awaited {
        found.add(Kind::Bundle, !section.in_force, [format!("the new rules of {} have not arrived", section.tenant)]);
    }
    // An edge that was never tried may wait for a broker that has not joined.
    let down =
        status.edges.iter().filter(|edge| !edge.up && edge.bridge.state != "connecting").map(|edge| &edge.bridge);
    found.warn(Kind::Edge, down.map(|edge| format!("edge {} to {} is down ({})", edge.name, edge.peer, edge.state)));
    found.0
}

#[derive(Default)]
struct Found(Vec<Problem>);

impl Found {
    fn add(&mut self, kind: Kind, critical: bool, texts: impl IntoIterator<Item = impl Into<String>>) {
        self.0.extend(texts.into_iter().map(|text| Problem { kind, critical, text: text.into() }));
    }

    fn warn(&mut self, kind: Kind, texts: impl IntoIterator<Item = impl Into<String>>) {
        self.add(kind, false, texts);
    }

    fn alarm(&mut self, kind: Kind, texts: impl IntoIterator<Item = impl Into<String>>) {
        self.add(kind, true, texts);
    }
}

fn ending_room(outlook: &Outlook) -> Vec<String> {
    let is_soon = |lasts_s: Option<u64>| lasts_s.is_some_and(|lasts_s| lasts_s < SOON_S);
    let sites = outlook.sites.iter().filter(|site| site.settled && is_soon(site.quota_lasts_s));
    let quotas = sites.map(|site| format!("site {} of {} reaches its quota within a day", site.site, site.tenant));
    let is_filling = outlook.settled && is_soon(outlook.disk_lasts_s);
    is_filling.then(|| "the store fills its disk within a day".to_owned()).into_iter().chain(quotas).collect()
}

/// Returns the lines about tenants whose streams the home refuses.
fn stream_troubles(refusals: &[String], has_store_failed: bool) -> Vec<String> {
    let mut lines: Vec<_> = refusals.iter().take(LINES_SHOWN).map(|line| format!("not available: {line}")).collect();
    if refusals.len() > LINES_SHOWN {
        lines.push(format!("not available: streams of {} more; --json lists all", refusals.len() - LINES_SHOWN));
    }
    // Errors of the database may have no advice. The other reasons name their next step.
    if has_store_failed && !refusals.is_empty() {
        lines.push(STORE_ADVICE.to_owned());
    }
    lines
}

/// Returns the lines about sources and mirrors that have stopped.
fn stopped_copies(copies: &[WaitingCopy]) -> Vec<String> {
    let line = |WaitingCopy { tenant, stream, origin, site, state, cause, .. }: &WaitingCopy| {
        Some(format!("not copied: {origin}@{site} into {stream} of {tenant} ({state}): {}", cause.as_ref()?))
    };
    let mut lines: Vec<_> = copies.iter().filter_map(line).collect();
    if lines.len() > LINES_SHOWN {
        let more = lines.drain(LINES_SHOWN..).count();
        lines.push(format!("not copied: {more} more; --json lists them"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_a_store_follows_its_state_and_not_the_words_of_a_refusal() {
        let has_advice = |refusal: &str, has_failed| {
            stream_troubles(&[refusal.to_owned()], has_failed).contains(&STORE_ADVICE.to_owned())
        };
        assert!(has_advice("streams of 'acme': in other words", true));
        assert!(!has_advice("streams of 'acme': the key file /streams.redb.key is missing", false));
    }
}
