//! `glocal fabric remove region`: closes a place with its brokers, sites and clients.
//!
//! The clients go first, so that nothing new arrives while the homes take the last messages of the sites.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use glocal_controller::directory::Change;
use glocal_controller::edit::removals;
use glocal_controller::names::Holder;
use glocal_core::access::bundle::{Revocation, Site};
use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_fabric::Plan;
use glocal_fabric::apply::now;
use glocal_fabric::bundle::Revocations;
use glocal_fabric::plan::TenantPlan;
use serde_json::json;

use super::last_usage::LastUsage;
use super::{RemoveArgs, confirm};
use crate::control::{Control, advised};
use crate::fabric::caution::status_of_home;
use crate::failure::with_hint;
use crate::input::is_interactive;
use crate::output::{complain, counted, note};

/// Time for which the sites must have nothing left. It exceeds the time for which a site on a metered edge holds messages back.
const QUIET: Duration = Duration::from_secs(5);
/// Longest wait for that, unless `--wait` is longer.
const PATIENCE: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(200);

pub(super) fn remove(control: &Control, region: &Label, args: &RemoveArgs) -> anyhow::Result<ExitCode> {
    let turn = control.turn()?;
    let mut draft = turn.draft().map_err(advised)?;
    draft.remove_region(region)?;
    let old = draft.before();
    // Nobody is revoked for a removal that would fail.
    turn.preview(Change { plan: Some(draft.text()), ..control.change() }).map_err(advised)?;
    drop(turn);
    let mut lost = removals(old, &control.directory.parse(&draft.text()).map_err(advised)?);
    lost.push(format!("all clients of region {region}"));
    check(obstacles(control, old, region, false), args.force, "nothing was changed")?;
    if !args.yes && is_interactive() {
        confirm(&lost)?;
    }

    let turn = control.turn()?;
    let changed = turn.revoke(revocations(control, old, region)?, control.change()).map_err(advised)?;
    drop(turn);
    let last_usage = LastUsage::of(control, old, region, changed.applied.bundle_version);
    let mut silent = control.spread(&changed)?.lacking(old, None);
    silent.retain(|broker| broker.split('/').next() == Some(region.as_str()));
    let mut left: Vec<_> = silent.iter().map(|broker| format!("{broker} has not confirmed the revocation")).collect();
    if left.is_empty() {
        left = await_sites(control, old, region, args.common.change.wait.wait.unwrap_or(PATIENCE));
    }
    check(left, args.force, "the clients are revoked, and the brokers stay")?;
    last_usage.wait(&silent);

    // A client may have joined meanwhile.
    let turn = control.turn()?;
    let mut draft = turn.draft().map_err(advised)?;
    draft.remove_region(region)?;
    let change =
        Change { plan: Some(draft.text()), revocations: revocations(control, old, region)?, ..control.change() };
    let changed = turn.apply(change).map_err(advised)?;
    drop(turn);
    last_usage.close();
    for node in old.nodes.iter().filter(|node| node.id.region() == region) {
        complain("note", &format!("stop {}, and erase its disk", node.id));
    }
    for tenant in old.tenants.iter().filter(|tenant| tenant.regions.contains(region) && tenant.has_own_ca()) {
        let text =
            format!("clients of the own CA of {} are not revoked, and return if it gets the region again", tenant.id);
        complain("warning", &text);
    }
    let done: Vec<_> = lost.iter().map(|what| format!("removed {what}")).collect();
    control.conclude(&changed, &done, json!({"removed": lost}), args.common.json)
}

/// Returns the revocations of the region's clients in all tenants.
fn revocations(control: &Control, plan: &Plan, region: &Label) -> anyhow::Result<Revocations> {
    control.decide(|issuer| {
        let mut revocations = Revocations::default();
        for tenant in plan.tenants.iter().filter(|tenant| tenant.regions.contains(region)) {
            // With an own CA, a revocation of the whole region would also hit each certificate that names no region.
            let all = if tenant.has_own_ca() {
                let clients = issuer.clients(Some(&tenant.id))?;
                let holders = clients.iter().filter_map(|client| Holder::agent(&client.name).ok());
                holders.filter(|one| one.place().region() == region).map(|one| issuer.revocation_of(&one)).collect()
            } else {
                let before = UnixTime(now().0 + 1);
                let whole = [Revocation::IssuedBefore { region: region.clone(), agent: None, before }];
                let mut all = control.directory.missed_by(&tenant.id, &whole, now());
                all.extend(whole);
                all
            };
            revocations.of_agents.insert(tenant.id.clone(), all);
        }
        Ok(revocations)
    })
}

fn check(obstacles: Vec<String>, is_forced: bool, state: &str) -> anyhow::Result<()> {
    obstacles.iter().for_each(|obstacle| complain("warning", obstacle));
    if obstacles.is_empty() || is_forced {
        return Ok(());
    }
    let hint = format!("{state}; run the command again when the link works, or give these messages up with --force");
    Err(with_hint(anyhow!("messages may be left in the region"), hint))
}

/// Waits until the homes have all messages of the region's sites. Returns the obstacles that remain.
fn await_sites(control: &Control, plan: &Plan, region: &Label, patience: Duration) -> Vec<String> {
    if sites_in(plan, region).next().is_none() {
        return Vec::new();
    }
    note("the clients are revoked; waiting for the last messages of the sites");
    let began = Instant::now();
    let mut quiet_since = began;
    loop {
        let found = obstacles(control, plan, region, true);
        if !found.is_empty() {
            if began.elapsed() > patience || !obstacles(control, plan, region, false).is_empty() {
                return found;
            }
            quiet_since = Instant::now();
        } else if quiet_since.elapsed() > QUIET {
            return found;
        }
        std::thread::sleep(LOOK);
    }
}

fn sites_in<'p>(plan: &'p Plan, region: &'p Label) -> impl Iterator<Item = (&'p TenantPlan, &'p Site)> {
    let sites = plan.tenants.iter().flat_map(|tenant| tenant.sites.iter().map(move |site| (tenant, site)));
    sites.filter(move |(_, site)| site.terms.home.brokers().iter().any(|broker| broker.region() == region))
}

/// Returns the reasons why a home may never get some messages. With `is_strict`, messages that are on their way count, too.
fn obstacles(control: &Control, plan: &Plan, region: &Label, is_strict: bool) -> Vec<String> {
    let bundle = control.directory.bundle().ok();
    let mut found = Vec::new();
    for (tenant, Site { name, .. }) in sites_in(plan, region) {
        let title = format!("site {name} of {}", tenant.id);
        let Some(status) = status_of_home(control, tenant) else {
            found.push(format!("only the home knows if {title} has a backlog; 'glocal stream list' shows it"));
            continue;
        };
        for copy in status.waiting_copies.iter().flatten().filter(|copy| copy.site == name.as_str()) {
            let is_moving = copy.cause.is_none();
            // A source for all sites also lists those that lack the stream. They have nothing to lose.
            if (is_strict || !is_moving) && (copy.state != "missing" || copy.lag > 0) {
                let lag = if copy.lag == 0 { "messages".to_owned() } else { counted(copy.lag, "message") };
                found.push(format!("{title} may have {lag} in {} that the home lacks ({})", copy.origin, copy.state));
            }
        }
        let has_queue = bundle.as_ref().and_then(|bundle| bundle.section(tenant.id.as_str())?.mqtt()).is_some();
        if is_strict && has_queue && !status.drained_sites.contains(&format!("{}/{name}", tenant.id)) {
            found.push(format!("{title} may have MQTT messages that the home lacks"));
        }
    }
    found
}

/// Says that the clients of a region outlast the removal of its last site or broker.
pub(super) fn tell_of_clients(old: &Plan, new: &Plan) {
    let count = |plan: &Plan, region: &Label| {
        (plan.nodes.iter().filter(|node| node.id.region() == region).count(), sites_in(plan, region).count())
    };
    let has_shrunk =
        |region: &&Label| count(old, region) != count(new, region) && old.tenants.len() == new.tenants.len();
    let is_of_controller = |region: &&Label| new.controller().is_some_and(|node| node.id.region() == *region);
    for region in old.regions.iter().filter(has_shrunk).filter(|region| !is_of_controller(region)) {
        let text = format!(
            "the clients of {region} keep working, at every broker of their tenant; if the place has closed, \
             'glocal fabric remove region {region}' ends them"
        );
        complain("note", &text);
    }
}
