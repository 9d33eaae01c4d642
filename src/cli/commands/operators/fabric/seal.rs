//! `glocal fabric seal`: manages a tenant's *sealing*, the encryption of its payloads between brokers. The command sets
//! the brokers that may see the payloads, rotates the key, or turns sealing off.

use std::process::ExitCode;

use anyhow::Context as _;
use glocal_controller::directory::{Change, Changed};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::text::hex;
use glocal_fabric::diff;
use glocal_fabric::plan::{TenantPlan, node_name, tenants_of};
use glocal_fabric::words::join;
use serde_json::json;

use super::running::Common;
use crate::shared::control::controller::{Control, advised, tenant_id};
use crate::shared::terminal::failure::{usage, with_hint};

const EXAMPLES: &str = "\
Examples:
  glocal fabric seal acme --at plant/b1,lab/b2
                                       these brokers are its members; the list replaces the last one
  glocal fabric seal acme --rotate     a new key for the same members
  glocal fabric seal acme --off

Only members accept the tenant's clients, and the tenant's home must be a member. Turning sealing on
or off interrupts the tenant's traffic briefly.
The exit code is 1 unless every broker of the tenant has confirmed the change.
With copied files, set 'sealed_at' in the plan, and use:
  glocal fabric apply --out DIR [--rotate TENANT]";

/// Arguments of `glocal fabric seal`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("action").required(true).multiple(true))]
pub(super) struct Args {
    /// Id or real name of the tenant.
    tenant: String,
    /// Brokers that may see its payloads.
    #[arg(long, value_name = "REGION/NAME", value_delimiter = ',', value_parser = node_name, group = "action")]
    at: Vec<NodeId>,
    /// Replaces the tenant's key. A change of the members does that, too.
    #[arg(long, group = "action")]
    rotate: bool,
    /// Lets every broker of the tenant see its payloads again.
    #[arg(long, group = "action", conflicts_with_all = ["at", "rotate"])]
    off: bool,
    /// Does not ask before further brokers can see the payloads of a sealed tenant.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let control = args.common.change.control()?;
    control.installation.as_owner(|| {
        let (id, changed) = change(&control, args)?;
        let bundle = control.directory.bundle()?;
        let section = bundle.section(id.as_str()).with_context(|| format!("the bundle lacks the rules of '{id}'"))?;
        let spread = control.spread(&changed)?;
        let missed = changed.plan.nodes.iter().filter(|node| spread.may_have_missed(node));
        let of_tenant = missed.filter(|node| tenants_of(&changed.plan, &node.id).contains(&id));
        let lacking: Vec<String> = of_tenant.map(|node| node.id.to_string()).collect();

        let sealing = section.sealing();
        let state =
            if sealing.is_some() { format!("sealed {}", diff::sealing(section)) } else { "not sealed".to_owned() };
        let members = sealing.iter().flat_map(|sealing| &sealing.members).map(|member| member.node.to_string());
        let details = json!({
            "tenant": id.as_str(),
            "sealed_at": members.collect::<Vec<_>>(),
            "key_id": sealing.as_ref().map(|sealing| hex(&sealing.key_id.0)),
            "lacking": lacking,
        });
        let code = spread.print(&changed, &[format!("tenant {id}: {state}")], details, args.common.json)?;
        if lacking.is_empty() {
            return Ok(code);
        }
        let error = anyhow::anyhow!(
            "{} did not confirm the new rules of '{id}', and may still use clear text or the old key",
            join(lacking.iter())
        );
        Err(with_hint(error, "the change is signed; start or reconnect these brokers, or copy their bundles to them"))
    })
}

/// Edits and applies the plan. Returns the tenant's id and the applied change.
fn change(control: &Control, args: &Args) -> anyhow::Result<(TenantId, Changed)> {
    let is_sealed = control.directory.applied()?.tenant(&args.tenant).is_some_and(TenantPlan::is_sealed);
    if is_sealed && !args.yes && (args.off || !args.at.is_empty()) {
        control.confirm_edit(|draft| Ok(draft.seal(&tenant_id(draft.before(), &args.tenant)?, &args.at)?))?;
    }
    let turn = control.turn()?;
    let mut draft = turn.draft().map_err(advised)?;
    let id = tenant_id(draft.before(), &args.tenant)?;
    if args.off || !args.at.is_empty() {
        draft.seal(&id, &args.at)?;
    } else if !draft.before().tenant(id.as_str()).is_some_and(|tenant| tenant.is_sealed()) {
        return Err(usage(format!("'{id}' is not sealed, so it has no key"), "name its members with --at"));
    }
    control.check_release(&draft.text())?;
    let rotate = if args.rotate { vec![id.clone()] } else { Vec::new() };
    let changed = turn.apply(Change { plan: Some(draft.text()), rotate, ..control.change() }).map_err(advised)?;
    Ok((id, changed))
}
