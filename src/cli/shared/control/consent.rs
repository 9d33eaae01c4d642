//! The flags that accept a [hazard](glocal_fabric::safeguard) of a change, and the advice for a change that lacks them.

use glocal_core::name::TenantId;
use glocal_fabric::plan::tenant_name;
use glocal_fabric::safeguard::{Consent, Hazard, Hazards};

use crate::shared::terminal::failure::with_hint;

/// Flags of all commands that can open a closed tenant, or take its last administrator.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ConsentArgs {
    /// Proceeds even if this tenant loses unlisted = "deny", confine_sites or owner_only_replies.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    open_tenant: Vec<TenantId>,
    #[command(flatten)]
    administrator: AdministratorArgs,
}

/// The flag of the commands that only revoke, and so change no rule.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AdministratorArgs {
    /// Proceeds even if this tenant loses its last administrator.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    no_administrator: Vec<TenantId>,
}

/// The flag of the commands that can confine a region.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct CutOffArgs {
    /// Proceeds even if brokers of this tenant lose their path, for example behind a newly confined region.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    cut_off: Vec<TenantId>,
}

impl CutOffArgs {
    pub(crate) fn consent(&self) -> Consent {
        self.added_to(Consent::default())
    }

    pub(crate) fn added_to(&self, consent: Consent) -> Consent {
        Consent { cut_off: self.cut_off.clone(), ..consent }
    }
}

impl ConsentArgs {
    pub(crate) fn consent(&self) -> Consent {
        Consent { open: self.open_tenant.clone(), ..self.administrator.consent() }
    }
}

impl AdministratorArgs {
    pub(crate) fn consent(&self) -> Consent {
        Consent { no_administrator: self.no_administrator.clone(), ..Consent::default() }
    }
}

/// Returns the error for unaccepted hazards. Its hint gives a remedy, and the flags that accept the hazards.
pub(crate) fn refused(hazards: &Hazards) -> anyhow::Error {
    let flag = |hazard: &Hazard| match hazard {
        Hazard::Opens(tenant) | Hazard::EndsConfinement(tenant) | Hazard::SharesReplies(tenant) => {
            format!("--open-tenant {tenant}")
        }
        Hazard::ReusesName(tenant) => format!("--restore {tenant} or --fresh {tenant}"),
        Hazard::LastAdministrator(tenant) | Hazard::EndsRules(tenant) => format!("--no-administrator {tenant}"),
        Hazard::CutsOff(tenant, _) | Hazard::LoneSite { tenant, .. } => format!("--cut-off {tenant}"),
    };
    let mut flags: Vec<_> = hazards.0.iter().map(flag).collect();
    flags.dedup();
    let remedy = match hazards.0.first() {
        Some(Hazard::LastAdministrator(tenant) | Hazard::EndsRules(tenant)) => format!(
            "the operator can first name another one with 'glocal fabric add tenant {tenant} --administrators REGION/NAME'"
        ),
        Some(Hazard::CutsOff(..)) => {
            "a site confines its whole region, so keep sites out of the regions of relays, or first give these brokers \
             an edge to an unconfined one"
                .to_owned()
        }
        Some(Hazard::LoneSite { tenant, site, home, .. }) => {
            format!("connect {site} to {home} with edges that allow '{tenant}', directly or through unconfined brokers")
        }
        Some(Hazard::EndsConfinement(_)) => "the line confine_sites = true keeps the sites confined".to_owned(),
        Some(Hazard::SharesReplies(_)) => "the line owner_only_replies = true keeps replies private".to_owned(),
        Some(Hazard::ReusesName(tenant)) => {
            let hint = format!(
                "nothing was changed; pass --restore if the same organisation returns, and gets its data back. Pass \
                 --fresh for another one, whose stores then wait for 'glocal stream erase {tenant}'. With 'fabric \
                 apply', write {}",
                flags.join(", and ")
            );
            return with_hint(hazards.clone().into(), hint);
        }
        Some(Hazard::Opens(_)) | None => "the line unlisted = \"deny\" keeps a tenant closed".to_owned(),
    };
    with_hint(
        hazards.clone().into(),
        format!("nothing was changed; {remedy}. If you mean it, pass {}", flags.join(" ")),
    )
}
