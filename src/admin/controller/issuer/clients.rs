//! Lists the clients to which the controller has issued a certificate, for one tenant or for all tenants.

use glocal_core::access::identity::{LeafName, expires_soon};
use glocal_core::name::{Label, TenantId};
use glocal_enroll::Chain;
use glocal_enroll::api::{ClientInfo, EarlierKey};
use glocal_fabric::diff::short;
use glocal_fabric::inspect::{Certificate, inspect};
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::pki::PkiError;
use glocal_fabric::rekey;
use glocal_fabric::removed::Removed;

use super::{Issuer, Refusal};
use crate::directory::agents;

impl Issuer<'_> {
    /// Returns the clients of one tenant or of all tenants, sorted by name. Omits the clients of a removed tenant with
    /// the same name, and the clients in regions that the tenant no longer has.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn clients(&self, only: Option<&TenantId>) -> Result<Vec<ClientInfo>, Refusal> {
        let removed = self.directory.removed()?;
        let mut clients = Vec::new();
        for tenant in self.plan.tenants.iter().filter(|tenant| only.is_none_or(|only| *only == tenant.id)) {
            let mut of_tenant = Vec::new();
            for region in &tenant.regions {
                of_tenant.extend(self.clients_in(&tenant.id, region, &removed)?);
            }
            self.mark_unconfined(&tenant.id, &mut of_tenant);
            clients.append(&mut of_tenant);
        }
        clients.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(clients)
    }

    /// Returns the clients of a tenant in one region.
    fn clients_in(&self, tenant: &TenantId, region: &Label, removed: &Removed) -> Result<Vec<ClientInfo>, Refusal> {
        let noted = agents::with_stored_certificate(self.directory, tenant, region);
        if noted.is_empty() {
            return Ok(Vec::new());
        }
        let certificates = read_certificates(&self.directory.path(format!("regions/{region}/ca.pem")))?;
        let ca = inspect(certificates.first().ok_or(PkiError::NoCertificate)?)?;
        // After a restore, the tenant's newest rules may still be missing.
        let section = self.bundle.section(tenant.as_str());
        // A tenant can replace the region CAs by its own.
        let is_trusted = section.map(|section| section.issuers.iter().any(|issuer| issuer.key == ca.key_id));
        let retired = rekey::retired_cas(&self.directory.path(""), region)?;
        let mut cas = retired.iter().map(|der| inspect(der)).collect::<Result<Vec<_>, _>>()?;
        cas.push(ca.clone());
        let mut clients = Vec::with_capacity(noted.len());
        for agent in noted {
            // One damaged file must not hide the others. The agent's next renewal replaces it.
            let latest = agents::latest(self.directory, tenant, &agent).inspect_err(|error| tracing::warn!("{error}"));
            let Ok(Some(latest)) = latest else {
                clients.push(ClientInfo::unreadable(format!("{tenant}/{agent}")));
                continue;
            };
            if removed.was_removed_after(tenant.as_str(), latest.not_before) {
                continue;
            }
            let leaf = LeafName {
                unusable_name: None,
                tenant: tenant.clone(),
                region: Some(region.clone()),
                agent: Some(agent.agent().clone()),
                node: None,
                serial: latest.serial,
                not_before: latest.not_before,
                not_after: latest.not_after.min(ca.not_after),
            };
            let state = match is_trusted {
                Some(true) => self.state_of(&leaf, &cas),
                Some(false) => "revoked",
                None => "unknown",
            };
            let earlier = agents::earlier_leaves(self.directory, tenant, &agent);
            let earlier =
                earlier.iter().filter(|leaf| !removed.was_removed_after(tenant.as_str(), leaf.name().not_before));
            let earlier_keys = if is_trusted == Some(true) {
                earlier.filter_map(|leaf| self.earlier_key(leaf, &cas)).collect()
            } else {
                Vec::new()
            };
            clients.push(ClientInfo {
                earlier_keys,
                name: format!("{tenant}/{agent}"),
                state: state.to_owned(),
                expires: leaf.not_after.to_string(),
                renewed: latest.is_renewal.then(|| latest.at.to_string()),
                unconfined: None,
                twin: None,
            });
        }
        Ok(clients)
    }

    /// Describes an earlier key of a client. Returns `None` if the key is revoked.
    fn earlier_key(&self, leaf: &Chain, cas: &[Certificate]) -> Option<EarlierKey> {
        let state = self.state_of(leaf.name(), cas);
        if state == "revoked" {
            return None;
        }
        Some(EarlierKey {
            key: short(&leaf.key()?),
            state: state.to_owned(),
            expires: leaf.name().not_after.to_string(),
        })
    }

    /// Returns the state of a leaf. `cas` are the region's CA and the CAs that rekeys have retired, whose holders can
    /// still renew.
    fn state_of(&self, leaf: &LeafName, cas: &[Certificate]) -> &'static str {
        // A renewed CA keeps its start of validity, so an older leaf was issued by a CA that was replaced manually.
        let is_replaced = cas.iter().all(|ca| leaf.not_before < ca.not_before);
        if is_replaced || cas.iter().any(|ca| self.bundle.revokes(leaf, ca.key_id)) {
            "revoked"
        } else if self.now < leaf.not_before {
            "future"
        } else if self.now > leaf.not_after {
            "expired"
        } else if expires_soon(leaf.not_before, leaf.not_after, self.now) {
            "ending"
        } else {
            "valid"
        }
    }
}
