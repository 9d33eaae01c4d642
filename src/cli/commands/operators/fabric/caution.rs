//! Warns of side effects before a change of a running fabric, such as messages left behind in a store that is removed.
//! These effects are not visible in the *plan*, the file that describes the fabric.

use glocal_config::Config;
use glocal_controller::directory::configured::closed_ports;
use glocal_controller::issuer::Dependant;
use glocal_core::access::bundle::Site;
use glocal_core::listener::{Listener, Ports};
use glocal_fabric::Plan;
use glocal_fabric::plan::TenantPlan;
use glocal_protocol::Request;
use glocal_protocol::status::{Status, WaitingCopy};

use crate::shared::control::controller::Control;
use crate::shared::machine::socket;
use crate::shared::terminal::output::{complain, counted};

/// Warns if the controller's configuration lacks the single port that the `new` plan adds. Returns true if a warning
/// was printed.
pub(super) fn warn_of_single_port(control: &Control, old: &Plan, new: &Plan) -> bool {
    // Once the plan has the port, the running controller warns instead, and also considers its flags and environment.
    if old.controller().is_some_and(|node| node.ports.get(Listener::Single).is_some()) {
        return false;
    }
    // An unreadable configuration is reported elsewhere.
    let Ok(loaded) = Config::load(&control.installation.config(), &[], []) else { return false };
    let planned = new.controller().and_then(|node| node.ports.get(Listener::Single));
    let only_single = Ports::from_fn(|listener| if listener == Listener::Single { planned } else { None });
    let Some(warning) = closed_ports(&loaded.config, only_single) else { return false };
    complain("warning", &format!("with this plan, {warning}"));
    true
}

/// Warns of the brokers and clients that could no longer renew, because the `new` plan drops the controller address
/// that they use.
pub(super) fn warn_of_dependants(control: &Control, old: &Plan, new: &Plan) -> anyhow::Result<()> {
    let kept = new.controller_addresses();
    let dropped = Vec::from_iter(old.controller_addresses().into_iter().filter(|address| !kept.contains(address)));
    // Return early, because the search reads every client's file.
    if dropped.is_empty() {
        return Ok(());
    }
    let stranded = control.decide(|issuer| Ok(issuer.dependants(|address| dropped.contains(address))?))?;
    if !stranded.is_empty() {
        let advice = "they could not renew; keep it until 'glocal status' no longer names them";
        complain(
            "warning",
            &format!("this plan drops an address of the controller, but {}: {advice}", Dependant::describe(&stranded)),
        );
    }
    Ok(())
}

/// Warns of the unreplicated messages of each site that the `new` plan renames. Replication from such a site stops
/// until its streams are moved.
pub(super) fn warn_of_backlogs(control: &Control, old: &Plan, new: &Plan) {
    for tenant in &old.tenants {
        let Some(next) = new.tenant(tenant.id.as_str()) else { continue };
        let is_renamed = |site: &&Site| site.broker().is_some_and(|broker| next.site_at(broker).is_some());
        for site in tenant.sites.iter().filter(|site| next.site(&site.name).is_none()).filter(is_renamed) {
            let title = format!("site {} of {}", site.name, tenant.id);
            let Some(copies) = status_of_home(control, tenant).and_then(|status| status.waiting_copies) else {
                complain(
                    "note",
                    &format!("only the home knows if {title} has a backlog; 'glocal stream list' shows it"),
                );
                continue;
            };
            for copy in copies.iter().filter(|copy| copy.site == site.name.as_str()) {
                warn_of_backlog(&title, copy);
            }
        }
    }
}

/// Returns the status of a tenant's main store (*home*). Returns `None` unless this broker is the home, serves its
/// streams, and reports the state of their replication.
pub(super) fn status_of_home(control: &Control, tenant: &TenantPlan) -> Option<Status> {
    let status: Status =
        socket::ask(&control.installation.socket(), &Request::Status(Some(tenant.id.to_string()))).ok()?;
    let is_home = tenant.streams.as_ref()?.home.brokers().iter().any(|broker| broker.to_string() == status.node);
    let is_serving = status.refused_streams.is_empty() && status.cell.as_ref().is_none_or(|cell| cell.answers);
    if is_home && is_serving && status.waiting_copies.is_some() { Some(status) } else { None }
}

fn warn_of_backlog(site: &str, WaitingCopy { stream, origin, state, lag, .. }: &WaitingCopy) {
    let backlog = match lag {
        // A source that replicates from all sites also lists sites without the origin stream. These have no messages to
        // lose.
        0 if state == "missing" => return,
        0 => "may have messages".to_owned(),
        lag => format!("has at least {}", counted(*lag, "message")),
    };
    complain("warning", &format!("{site} {backlog} in {origin} that the home's {stream} has not copied ({state})"));
}
