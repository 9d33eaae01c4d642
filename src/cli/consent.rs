//! The flags that accept a [hazard](glocal_fabric::safeguard) of a change, and the advice for a change that lacks them.

use glocal_client::ConnectOptions;
use glocal_core::access::bundle::{Revocation, Section, TenantPart};
use glocal_core::access::identity::KeyId;
use glocal_core::name::{NodeId, TenantId};
use glocal_enroll::Chain;
use glocal_fabric::plan::tenant_name;
use glocal_fabric::safeguard::{Consent, Hazard, Hazards, Protection};

use crate::failure::with_hint;
use crate::reach;

/// Flags of all commands that can open a closed tenant, or take its last administrator.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ConsentArgs {
    /// Goes on although this closed tenant becomes open.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    open_tenant: Vec<TenantId>,
    #[command(flatten)]
    administrator: AdministratorArgs,
}

/// The flag of the commands that only revoke, and so change no rule.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AdministratorArgs {
    /// Goes on although this tenant loses its last administrator.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    no_administrator: Vec<TenantId>,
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

/// Refuses the hazards of an administrator's request that replaces the `held` part of its tenant by the `next` one.
///
/// The sender can act, so only a request that revokes the sender can take the last administrator. The controller then names the others.
/// Without its answer, the sender counts as the only one.
pub(crate) async fn check_request(
    options: &ConnectOptions,
    tenant: &TenantId,
    (held, next): (&TenantPart, &TenantPart),
    consent: &Consent,
) -> anyhow::Result<()> {
    let before = Section::new(tenant.clone(), [0; 32]).with_part(held.clone(), 0);
    let after = before.with_part(next.clone(), 0);
    let added: Vec<_> = before.lacking(&next.revocations).collect();
    let sender = revoked_sender(options, &added);
    let mut others = if sender.is_some() { reach::administrators(options).await } else { Vec::new() };
    others.retain(|place| Some(place) != sender.as_ref() && !added.iter().any(|one| names(one, place)));

    let before = Protection { section: &before, acting: Vec::from_iter(sender) };
    let hazards = before.hazards(&Protection { section: &after, acting: others });
    consent.check(hazards).map_err(|hazards| refused(&hazards))
}

/// Returns the sender's name if these revocations cover its certificate.
fn revoked_sender(options: &ConnectOptions, revocations: &[&Revocation]) -> Option<NodeId> {
    let chain = Chain::of(options).ok()?;
    let leaf = chain.name();
    let covers = |revocation: &&Revocation| match revocation {
        Revocation::Serial { serial, .. } => *serial == leaf.serial,
        Revocation::IssuedBefore { .. } => revocation.covers(leaf, KeyId([0; 32])),
    };
    revocations.iter().any(covers).then_some(NodeId::new(leaf.region.clone()?, leaf.agent.clone()?))
}

fn names(revocation: &Revocation, place: &NodeId) -> bool {
    let Revocation::IssuedBefore { region, agent, .. } = revocation else { return false };
    region == place.region() && agent.as_ref().is_none_or(|agent| agent == place.agent())
}

/// Returns the error with the ways to avoid the hazards, and with the flags that accept them.
pub(crate) fn refused(hazards: &Hazards) -> anyhow::Error {
    let flag = |hazard: &Hazard| match hazard {
        Hazard::Opens(tenant) => format!("--open-tenant {tenant}"),
        Hazard::LastAdministrator(tenant) | Hazard::EndsRules(tenant) => format!("--no-administrator {tenant}"),
    };
    let flags: Vec<_> = hazards.0.iter().map(flag).collect();
    let remedy = match hazards.0.first() {
        Some(Hazard::LastAdministrator(tenant) | Hazard::EndsRules(tenant)) => format!(
            "the operator can first name another one with 'glocal fabric add tenant {tenant} --administrators REGION/NAME'"
        ),
        Some(Hazard::Opens(_)) | None => "the line unlisted = \"deny\" keeps a tenant closed".to_owned(),
    };
    with_hint(
        hazards.clone().into(),
        format!("nothing was changed; {remedy}. If you mean it, pass {}", flags.join(" ")),
    )
}
