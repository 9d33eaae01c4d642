//! `glocal fabric remove region`: removes a region with its brokers, sites and clients.
//!
//! The clients are revoked first, so that no new messages arrive while the homes drain the sites. The
//! revocations are routine, so the messages that these clients have published are still delivered.

use std::process::ExitCode;

use glocal_controller::directory::Change;
use glocal_controller::edit::removals;
use glocal_controller::names::Holder;
use glocal_core::access::bundle::{Occasion, Revocation, Site};
use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_fabric::Plan;
use glocal_fabric::apply::now;
use glocal_fabric::bundle::Revocations;
use glocal_fabric::plan::TenantPlan;
use serde_json::json;

use super::drain::Drain;
use super::last_usage::LastUsage;
use super::{RemoveArgs, confirm};
use crate::shared::control::controller::{Control, advised};
use crate::shared::terminal::output::complain;

pub(super) fn remove(control: &Control, region: &Label, args: &RemoveArgs) -> anyhow::Result<ExitCode> {
    let turn = control.turn()?;
    let mut draft = turn.draft().map_err(advised)?;
    draft.remove_region(region)?;
    let old = draft.before();
    // Check the plan first, so that no client is revoked for a removal that would fail.
    turn.preview(Change { plan: Some(draft.text()), ..control.change() }).map_err(advised)?;
    drop(turn);
    let new = control.directory.parse(&draft.text()).map_err(advised)?;
    let mut lost = removals(old, &new);
    lost.push(format!("all clients of region {region}"));
    let drain = Drain::between(control, old, &new, args.force)?;
    drain.check_links()?;
    if args.needs_consent() {
        confirm(&lost)?;
    }

    // Revoke the clients, and drain the sites once the region's brokers enforce the revocation.
    let turn = control.turn()?;
    let changed = turn.revoke(revocations(control, old, region)?, control.change()).map_err(advised)?;
    drop(turn);
    let spread = control.spread(&changed)?;
    let last_usage = LastUsage::of(control, old, region, &spread);
    let mut unconfirmed = spread.lacking(old, None);
    unconfirmed.retain(|broker| broker.split('/').next() == Some(region.as_str()));
    let blockers: Vec<_> =
        unconfirmed.iter().map(|broker| format!("{broker} has not confirmed the revocation")).collect();
    let state = "the clients are revoked, and the brokers stay";
    drain.ensure_no_obstacles(&blockers, state)?;
    // Clients of other regions, and those of a tenant's own CA, may still use these brokers.
    if blockers.is_empty() {
        drain.run(state)?;
    }
    last_usage.wait(&unconfirmed);
    // Compute the revocations again, because a client may have joined during the drain.
    let turn = control.turn()?;
    let mut draft = turn.draft().map_err(advised)?;
    draft.remove_region(region)?;
    let change =
        Change { plan: Some(draft.text()), revocations: revocations(control, old, region)?, ..control.change() };
    let changed = turn.apply(change).map_err(advised)?;
    drop(turn);
    last_usage.close();
    print_remaining_steps(old, region);
    let done: Vec<_> = lost.iter().map(|what| format!("removed {what}")).collect();
    control.conclude(&changed, &done, json!({"removed": lost}), args.common.json)
}

/// Prints the effects that the removal cannot have by itself: on the brokers' disks, and on clients of own CAs.
fn print_remaining_steps(old: &Plan, region: &Label) {
    for node in old.nodes.iter().filter(|node| node.id.region() == region) {
        complain("note", &format!("stop {}, and erase its disk", node.id));
    }
    for tenant in old.tenants.iter().filter(|tenant| tenant.regions.contains(region) && tenant.has_own_ca()) {
        let text =
            format!("clients of the own CA of {} are not revoked, and return if it gets the region again", tenant.id);
        complain("warning", &text);
    }
}

/// Returns the revocations of the region's clients in all tenants.
fn revocations(control: &Control, plan: &Plan, region: &Label) -> anyhow::Result<Revocations> {
    control.decide(|issuer| {
        let mut revocations = Revocations::default();
        for tenant in plan.tenants.iter().filter(|tenant| tenant.regions.contains(region)) {
            // If the tenant has its own CA, a revocation of the whole region would also match every certificate that
            // names no region. Revoke the known clients individually instead.
            let all = if tenant.has_own_ca() {
                let clients = issuer.clients(Some(&tenant.id))?;
                let holders = clients.iter().filter_map(|client| Holder::agent(&client.name).ok());
                holders.filter(|one| one.place().region() == region).map(|one| issuer.revocation_of(&one)).collect()
            } else {
                // One second is added, so that certificates from the current second are covered, too.
                let before = UnixTime(now().0 + 1);
                let whole = [Revocation::IssuedBefore { region: region.clone(), agent: None, before }];
                let mut all = control.directory.missed_by(&tenant.id, &whole, now());
                all.extend(whole);
                all
            };
            revocations.add_clients(&tenant.id, all, Occasion::Routine);
        }
        Ok(revocations)
    })
}

fn sites_in<'p>(plan: &'p Plan, region: &'p Label) -> impl Iterator<Item = (&'p TenantPlan, &'p Site)> {
    let sites = plan.tenants.iter().flat_map(|tenant| tenant.sites.iter().map(move |site| (tenant, site)));
    sites.filter(move |(_, site)| site.terms.home.brokers().iter().any(|broker| broker.region() == region))
}

/// Prints a note that the clients of a region keep working after a site or broker of the region is removed.
pub(super) fn note_remaining_clients(old: &Plan, new: &Plan) {
    let count = |plan: &Plan, region: &Label| {
        (plan.nodes.iter().filter(|node| node.id.region() == region).count(), sites_in(plan, region).count())
    };
    for region in &old.regions {
        let has_shrunk = count(old, region) != count(new, region) && old.tenants.len() == new.tenants.len();
        let has_controller = new.controller().is_some_and(|node| node.id.region() == region);
        if !has_shrunk || has_controller {
            continue;
        }
        let text = format!(
            "the clients of {region} keep working, at every broker of their tenant; if the place has closed, \
             'glocal fabric remove region {region}' ends them"
        );
        complain("note", &text);
    }
}
