//! `glocal fabric add site`: gives a tenant a *site*, a further stream store on one broker, or changes the site's
//! quotas.

use std::process::ExitCode;

use anyhow::Context as _;
use glocal_controller::edit::{Draft, NewSite};
use glocal_core::name::{NodeId, SiteName};
use glocal_fabric::plan::{TenantPlan, node_name, site_name};
use glocal_settings::human;
use serde_json::json;

use super::Common;
use crate::shared::control::consent::CutOffArgs;
use crate::shared::control::controller::tenant_id;
use crate::shared::control::sites::{describe, document, name_of};

const EXAMPLES: &str = "\
Examples:
  glocal fabric add site acme plant/b1                   the site 'plant', after the broker's region
  glocal fabric add site acme plant/b2 --as hall2 --stream-bytes 20GiB

A site stores the messages that are published at its broker, even while it is disconnected from the
tenant's home.
Run the command again to change its quotas.";

/// Arguments of `glocal fabric add site`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Id or real name of the tenant.
    tenant: String,
    /// Broker that stores the site's streams.
    #[arg(value_name = "REGION/NAME", value_parser = node_name)]
    broker: NodeId,
    /// Name of the site, which NATS clients use as their domain; the broker's region by default.
    #[arg(long = "as", value_name = "NAME", value_parser = site_name)]
    name: Option<SiteName>,
    /// Maximum size of all messages that the site stores; 1GiB for a new site.
    #[arg(long, value_name = "SIZE", value_parser = human::size)]
    stream_bytes: Option<u64>,
    /// Maximum number of streams; 1000 for a new site.
    #[arg(long, value_name = "COUNT")]
    streams_max: Option<u32>,
    /// Maximum number of consumers; 10000 for a new site.
    #[arg(long, value_name = "COUNT")]
    consumers_max: Option<u32>,
    /// Does not ask before it lowers --stream-bytes, which can delete queued MQTT messages.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    cut_off: CutOffArgs,
    #[command(flatten)]
    common: Common,
}

pub(super) fn add(args: &Args) -> anyhow::Result<ExitCode> {
    let control = args.common.change.control()?.with(args.cut_off.consent());
    control.installation.as_owner(|| {
        let edit = |draft: &mut Draft| {
            let id = tenant_id(draft.before(), &args.tenant)?;
            let site = new_site(draft.before().tenant(id.as_str()), args)?;
            Ok(draft.add_site(&id, &site)?)
        };
        if args.stream_bytes.is_some() && !args.yes {
            control.confirm_edit(edit)?;
        }
        let changed = control.edit(edit)?;
        let tenant = changed.plan.tenant(&args.tenant).context("the plan lacks the tenant")?;
        let site = tenant.site_at(&args.broker).context("the plan lacks the new site")?;
        let done = format!("site {} of {}: {}", site.name, tenant.id, describe(site));
        let details = json!({"tenant": tenant.id.as_str(), "site": document(site)});
        control.conclude(&changed, &[done], details, args.common.json)
    })
}

fn new_site(tenant: Option<&TenantPlan>, args: &Args) -> anyhow::Result<NewSite> {
    let Args { stream_bytes, streams_max, consumers_max, .. } = *args;
    let name = name_of(tenant, &args.broker, args.name.as_ref())?;
    Ok(NewSite { name, broker: args.broker.clone(), stream_bytes, streams_max, consumers_max })
}
