//! Revokes the certificates of clients, as the operator or as their tenant's administrator.

use std::collections::BTreeMap;
use std::time::Duration;

use glocal_client::ConnectOptions;
use glocal_controller::directory::Change;
use glocal_controller::names::Holder;
use glocal_core::access::bundle::{Occasion, Revocation, TenantAnswer, TenantChange};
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

/// Timeout for each request of a revocation.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval at which a command checks whether the second of its revocation has passed.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Revokes clients of the administrator's own tenant. Returns the version of the bundle that has them.
pub(crate) fn revoke_as_administrator(
    options: &ConnectOptions,
    tenant: &TenantId,
    places: &[NodeId],
    occasion: Occasion,
    consent: &Consent,
) -> anyhow::Result<u64> {
    block_on(async {
        let session = AdminSession::open(options.clone(), REVOKE_TIMEOUT).await?;
        anyhow::ensure!(session.tenant == *tenant, "you can revoke only clients of '{}'", session.tenant);
        let TenantAnswer { digest: base, part: held, .. } = session.ask(None).await?;
        // An entry that is already in force would keep its occasion, so wait for a new date.
        let (revoked_at, added) = loop {
            let added = Vec::from_iter(places.iter().map(revocation_of_all));
            if !added.iter().any(|revocation| held.revocations.contains(revocation)) {
                break (now(), added);
            }
            tokio::time::sleep(CLOCK_POLL_INTERVAL).await;
        };
        let mut part = held.clone();
        part.revocations.extend_from_slice(&added);
        safeguard::check_request(options, tenant, (&held, &part), consent).await?;
        if held.revocations.is_empty() {
            let text = "from now on, only 'glocal tenant apply' changes this tenant's rules; those in the operator's plan have no effect";
            complain("note", text);
        }
        if occasion == Occasion::Routine {
            part.revocations.push(Revocation::routine_mark());
        }
        let response = session.ask(Some(TenantChange { base, part })).await;
        session.close().await;

        // A revocation covers the whole current second. Wait for the next, so that it does not cover a new token.
        while now().0 <= revoked_at.0 {
            tokio::time::sleep(CLOCK_POLL_INTERVAL).await;
        }
        let response = response?;
        warn_of_later_ends(tenant, &added, &response);
        Ok(response.version)
    })
}

/// Warns about each client whose revocation the controller has extended to cover a certificate with a later start.
fn warn_of_later_ends(tenant: &TenantId, added: &[Revocation], answer: &TenantAnswer) {
    let parts = |revocation: &Revocation| match revocation {
        Revocation::IssuedBefore { region, agent: Some(agent), before } => {
            Some((format!("{tenant}/{region}/{agent}"), *before))
        }
        _ => None,
    };
    let requested: BTreeMap<_, _> = added.iter().filter_map(parts).collect();
    for (name, end) in answer.revocations().filter_map(parts) {
        if requested.get(&name).is_some_and(|requested_end| end > *requested_end) {
            warn_of_future_revocation(&name, end);
        }
    }
}

/// Warns that the revocation of a client identity extends into the future.
pub(crate) fn warn_of_future_revocation(name: &str, end: UnixTime) {
    let text = format!("a certificate of {name} is newer than this clock, so the name gets no new one until {end}");
    complain("warning", &text);
}

/// Result of a revocation.
pub(crate) struct Revoked {
    pub(crate) version: u64,
    /// Brokers of the tenant that have not confirmed the revocation, or `None` if they are unknown.
    pub(crate) unconfirmed_brokers: Option<Vec<String>>,
}

pub(crate) fn revocations(
    control: &Control,
    tenant: &TenantId,
    places: &[NodeId],
    occasion: Occasion,
) -> anyhow::Result<Revocations> {
    let holders = Vec::from_iter(places.iter().map(|place| Holder::Agent(tenant.clone(), place.clone())));
    Ok(Revocations::of_clients(tenant, revocations_of(control, &holders)?, occasion))
}

/// Revokes all certificates that these clients have so far, and waits for the brokers.
pub(crate) fn revoke(
    actor: &Actor,
    tenant: &TenantId,
    places: &[NodeId],
    occasion: Occasion,
    consent: &Consent,
    wait: WaitArgs,
) -> anyhow::Result<Revoked> {
    match actor {
        Actor::Operator(control) => control.installation.as_owner(|| {
            let turn = control.turn()?;
            let change = Change { consent: consent.clone(), ..control.change() };
            let changed = turn.revoke(revocations(control, tenant, places, occasion)?, change).map_err(advised)?;
            drop(turn);
            let open = control.spread(&changed)?.lacking(&changed.plan, Some(tenant));
            Ok(Revoked { version: changed.applied.bundle_version, unconfirmed_brokers: Some(open) })
        }),
        Actor::Administrator(options) => {
            let reporter = block_on(Reporter::open(options, wait))?;
            let version = revoke_as_administrator(options, tenant, places, occasion, consent)?;
            let Some(reporter) = reporter else { return Ok(Revoked { version, unconfirmed_brokers: None }) };
            Ok(Revoked { version, unconfirmed_brokers: block_on(async { Ok(reporter.pending(version).await) })? })
        }
    }
}

/// Returns a revocation of all certificates of a client that were issued up to the end of the current second.
fn revocation_of_all(place: &NodeId) -> Revocation {
    Revocation::IssuedBefore {
        region: place.region().clone(),
        agent: Some(place.agent().clone()),
        before: UnixTime(now().0 + 1),
    }
}

/// Like [`revocation_of_all`], but also covers known certificates whose validity starts in the future.
pub(crate) fn revocations_of(control: &Control, holders: &[Holder]) -> anyhow::Result<Vec<Revocation>> {
    let revocations: Vec<_> =
        control.decide(|issuer| Ok(holders.iter().map(|holder| issuer.revocation_of(holder)).collect()))?;
    for (holder, revocation) in holders.iter().zip(&revocations) {
        if let Revocation::IssuedBefore { before, .. } = revocation
            && before.0 > now().0 + 1
        {
            warn_of_future_revocation(&holder.to_string(), *before);
        }
    }
    Ok(revocations)
}
