//! Revokes the certificates of clients, as the operator or as their tenant's administrator.

use std::collections::BTreeMap;
use std::time::Duration;

use glocal_client::ConnectOptions;
use glocal_controller::directory::Change;
use glocal_controller::names::Holder;
use glocal_core::access::bundle::{Revocation, TenantAnswer, TenantChange};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_fabric::bundle::Revocations;
use glocal_fabric::safeguard::Consent;

use super::actor::Actor;
use super::controller::{Control, WaitArgs, advised};
use super::desk::AdminSession;
use super::reach::Reporter;
use super::safeguard;
use crate::shared::terminal::output::complain;
use crate::shared::terminal::runtime::block_on;

/// Maximum time for each answer to a revocation.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Adds revocations to the administrator's own tenant. Returns the version of the bundle that has them.
pub(crate) fn revoke_as_administrator(
    options: &ConnectOptions,
    tenant: &TenantId,
    consent: &Consent,
    revocations: impl FnOnce() -> Vec<Revocation>,
) -> anyhow::Result<u64> {
    block_on(async {
        let desk = AdminSession::open(options.clone(), REVOKE_TIMEOUT).await?;
        anyhow::ensure!(desk.tenant == *tenant, "you can revoke only clients of '{}'", desk.tenant);
        let TenantAnswer { digest: base, part: held, .. } = desk.ask(None).await?;
        let revoked_at = now();
        let added = revocations();
        let mut part = held.clone();
        part.revocations.extend_from_slice(&added);
        safeguard::check_request(options, tenant, (&held, &part), consent).await?;
        if held.revocations.is_empty() {
            let text = "from now on, only 'glocal tenant apply' changes this tenant's rules; those in the operator's plan have no effect";
            complain("note", text);
        }
        let answer = desk.ask(Some(TenantChange { base, part })).await;
        desk.close().await;
        // A revocation covers the whole of its second, and would also hit the token that is made next.
        while now().0 <= revoked_at.0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let answer = answer?;
        warn_of_later_ends(tenant, &added, &answer);
        Ok(answer.version)
    })
}

/// Names the clients whose revocation the controller has extended, because it knows a certificate that begins later.
fn warn_of_later_ends(tenant: &TenantId, added: &[Revocation], answer: &TenantAnswer) {
    let parts = |revocation: &Revocation| match revocation {
        Revocation::IssuedBefore { region, agent: Some(agent), before } => {
            Some((format!("{tenant}/{region}/{agent}"), *before))
        }
        _ => None,
    };
    let asked: BTreeMap<_, _> = added.iter().filter_map(parts).collect();
    for (name, end) in answer.revocations().filter_map(parts) {
        if asked.get(&name).is_some_and(|asked| end > *asked) {
            warn_of_wait(&name, end);
        }
    }
}

/// Warns that the revocation of a name reaches into the future.
pub(crate) fn warn_of_wait(name: &str, end: UnixTime) {
    let text = format!("a certificate of {name} is newer than this clock, so the name gets no new one until {end}");
    complain("warning", &text);
}

/// Result of a revocation.
pub(crate) struct Revoked {
    pub(crate) version: u64,
    /// Brokers of the tenant that have not confirmed it, if that is known.
    pub(crate) open: Option<Vec<String>>,
}

pub(crate) fn revocations(control: &Control, tenant: &TenantId, places: &[NodeId]) -> anyhow::Result<Revocations> {
    let holders = Vec::from_iter(places.iter().map(|place| Holder::Agent(tenant.clone(), place.clone())));
    let of_agents = [(tenant.clone(), revocations_of(control, &holders)?)].into();
    Ok(Revocations { of_agents, ..Revocations::default() })
}

/// Revokes all certificates that these clients have so far, and waits for the brokers.
pub(crate) fn revoke(
    actor: &Actor,
    tenant: &TenantId,
    places: &[NodeId],
    consent: &Consent,
    wait: WaitArgs,
) -> anyhow::Result<Revoked> {
    match actor {
        Actor::Operator(control) => control.installation.as_owner(|| {
            let turn = control.turn()?;
            let change = Change { consent: consent.clone(), ..control.change() };
            let changed = turn.revoke(revocations(control, tenant, places)?, change).map_err(advised)?;
            drop(turn);
            let open = control.spread(&changed)?.lacking(&changed.plan, Some(tenant));
            Ok(Revoked { version: changed.applied.bundle_version, open: Some(open) })
        }),
        Actor::Administrator(options) => {
            let reporter = block_on(Reporter::open(options, wait))?;
            let version = revoke_as_administrator(options, tenant, consent, || places.iter().map(all_of).collect())?;
            let Some(reporter) = reporter else { return Ok(Revoked { version, open: None }) };
            Ok(Revoked { version, open: block_on(async { Ok(reporter.pending(version).await) })? })
        }
    }
}

/// Returns the revocation of all certificates of a name, up to the end of this second.
pub(crate) fn all_of(place: &NodeId) -> Revocation {
    Revocation::IssuedBefore {
        region: place.region().clone(),
        agent: Some(place.agent().clone()),
        before: UnixTime(now().0 + 1),
    }
}

/// Works as [`all_of`], and also covers the known certificates that begin later than the clock shows.
pub(crate) fn revocations_of(control: &Control, holders: &[Holder]) -> anyhow::Result<Vec<Revocation>> {
    let revocations: Vec<_> =
        control.decide(|issuer| Ok(holders.iter().map(|holder| issuer.revocation_of(holder)).collect()))?;
    for (holder, revocation) in holders.iter().zip(&revocations) {
        if let Revocation::IssuedBefore { before, .. } = revocation
            && before.0 > now().0 + 1
        {
            warn_of_wait(&holder.to_string(), *before);
        }
    }
    Ok(revocations)
}
