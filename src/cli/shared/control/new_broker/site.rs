//! The flag `--site` of `glocal token`. It makes a new broker a *site*, a further stream store of its tenants, in the
//! same change that adds the broker.

use glocal_controller::edit::{Draft, NewSite};
use glocal_core::name::{NodeId, SiteName, TenantId};
use glocal_fabric::Plan;
use glocal_fabric::plan::{TenantPlan, site_name};
use glocal_settings::human::{self, show_size};

use crate::shared::control::controller::{self, Control};
use crate::shared::control::sites::name_of;
use crate::shared::terminal::output::note;

/// Flags of a broker that is a site.
#[derive(Debug, clap::Args)]
#[group(id = "as_site")]
pub(crate) struct Args {
    /// Makes the broker a site of its tenants, which stores their messages even during an outage.
    #[arg(long = "site")]
    pub(crate) is_site: bool,
    /// Name of the site; the broker's region by default.
    #[arg(long = "as", value_name = "NAME", requires = "is_site", value_parser = site_name)]
    site_name: Option<SiteName>,
    /// Maximum size of all messages that the site stores for each tenant; 1GiB for a new site.
    #[arg(long, value_name = "SIZE", requires = "is_site", value_parser = human::size)]
    stream_bytes: Option<u64>,
}

impl Args {
    /// Adds the sites to a draft that already contains the broker. Each `named` tenant gets a site. If `named` is
    /// empty, every tenant that the broker serves in its own region gets one.
    pub(crate) fn add(
        &self,
        control: &Control,
        draft: &mut Draft,
        broker: &NodeId,
        named: &[TenantId],
    ) -> anyhow::Result<()> {
        if !self.is_site {
            return Ok(());
        }
        // Parse the draft again, because a site can only be added to a broker that is in the parsed plan.
        let text = draft.text();
        let plan = control.directory.parse(&text).map_err(controller::advised)?;
        *draft = Draft::new(&text, plan.clone())?;
        let is_wanted = |tenant: &&TenantPlan| match named {
            [] => plan.node(broker).is_some_and(|node| node.is_site_of(tenant)),
            _ => named.contains(&tenant.id),
        };
        for tenant in plan.tenants.iter().filter(is_wanted) {
            let site = NewSite {
                name: name_of(Some(tenant), broker, self.site_name.as_ref())?,
                broker: broker.clone(),
                stream_bytes: self.stream_bytes,
                streams_max: None,
                consumers_max: None,
            };
            draft.add_site(&tenant.id, &site)?;
        }
        Ok(())
    }

    /// Prints the broker's sites, if `--site` is given.
    pub(crate) fn print_sites(&self, plan: &Plan, broker: &NodeId) {
        if !self.is_site {
            return;
        }
        for tenant in &plan.tenants {
            if let Some(site) = tenant.site_at(broker) {
                let size = show_size(site.terms.stream_bytes);
                note(&format!("site {} of {}: on {broker}, at most {size}", site.name, tenant.id));
            }
        }
    }
}
