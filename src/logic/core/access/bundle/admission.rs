//! Decides whether a verified certificate may connect, as a client or as a broker. The bundle lists the allowed issuers
//! and the revoked certificates.
//!
//! The caller has verified the signatures, and takes the issuer from the verified path. Every function refuses unless
//! an entry of the bundle allows the leaf.

use super::checked::TenantEntry;
use super::{Bundle, BundleState};
use crate::access::identity::{KeyId, LeafName, Role};
use crate::deny::Deny;
use crate::guard::{self, Guard};
use crate::name::{Label, NodeId};
use crate::time::UnixTime;

/// Kind of a connection. It decides how long an expired bundle still admits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection {
    /// The connection is being opened now, which requires a valid bundle.
    New,
    /// The connection was admitted earlier. It may stay open during the grace period after the bundle's expiry.
    Existing,
}

/// Party that the `O=` of a broker certificate must name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Organisation {
    /// The broker's own organisation.
    Operator,
    /// Any tenant of the bundle, as on a dedicated edge.
    Tenant,
}

impl Bundle {
    /// Decides whether a leaf may have a client session, and in which role.
    ///
    /// The role is [`Role::Superuser`] when the head lists the tenant; local configuration may narrow that.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn admit_client(
        &self,
        leaf: &LeafName,
        issuer: KeyId,
        connection: Connection,
        now: UnixTime,
    ) -> Result<Role, Deny> {
        self.check_state(connection, now)?;
        if leaf.node.is_some() {
            return Err(Deny::NodeOnClientPort);
        }
        check_dates(leaf, now)?;
        let entry = self.tenant(&leaf.tenant).ok_or(Deny::UnknownTenant)?;
        if !entry.may_issue(issuer, leaf.region.as_ref()) && !guard::off(Guard::IssuerBinding) {
            return Err(Deny::IssuerBinding);
        }
        if entry.revocations.covers(leaf, issuer) {
            return Err(Deny::CertRevoked);
        }
        Ok(if self.is_superuser(leaf.tenant.as_str()) { Role::Superuser } else { Role::Tenant })
    }

    /// Decides whether a leaf may have a bridge, and as which broker.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn admit_node(
        &self,
        leaf: &LeafName,
        issuer: KeyId,
        connection: Connection,
        now: UnixTime,
    ) -> Result<NodeId, Deny> {
        self.check_state(connection, now)?;
        let node = match (&leaf.node, &leaf.region, &leaf.agent) {
            (Some(node), ..) => node.clone(),
            (None, Some(region), Some(agent)) if guard::off(Guard::NodeName) => {
                NodeId::new(region.clone(), agent.clone())
            }
            _ => return Err(Deny::ClientOnBridgePort),
        };
        self.check_node(&node, leaf, issuer, Organisation::Operator, now)?;
        Ok(node)
    }

    /// Decides whether a leaf may represent one tenant on a dedicated edge, where each tenant has its own connection.
    /// Returns the broker of the leaf. Such a leaf is a broker's leaf whose `O` names the tenant.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn admit_tenant_leaf(
        &self,
        leaf: &LeafName,
        issuer: KeyId,
        connection: Connection,
        now: UnixTime,
    ) -> Result<NodeId, Deny> {
        self.check_state(connection, now)?;
        let node = leaf.node.clone().ok_or(Deny::ClientOnBridgePort)?;
        self.check_node(&node, leaf, issuer, Organisation::Tenant, now)?;
        Ok(node)
    }

    /// Decides whether sessions without a certificate may connect as `tenant`. The tenant must be in the bundle, must
    /// have no issuers, and must not be a superuser.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn admit_anonymous(&self, tenant: &str, connection: Connection, now: UnixTime) -> Result<(), Deny> {
        self.check_state(connection, now)?;
        let section = self.section(tenant).ok_or(Deny::UnknownTenant)?;
        if self.is_superuser(tenant) || !section.issuers.is_empty() {
            return Err(Deny::Role);
        }
        Ok(())
    }

    fn check_state(&self, connection: Connection, now: UnixTime) -> Result<(), Deny> {
        let oldest = match connection {
            Connection::New => BundleState::Ageing,
            Connection::Existing => BundleState::Grace,
        };
        if self.state(now) <= oldest { Ok(()) } else { Err(Deny::BundleExpired) }
    }

    /// Checks a broker certificate, whose `O` must name `organisation`. The issuer must always be listed for the
    /// broker: the issuers of a tenant's clients cannot issue broker certificates.
    fn check_node(
        &self,
        node: &NodeId,
        leaf: &LeafName,
        issuer: KeyId,
        organisation: Organisation,
        now: UnixTime,
    ) -> Result<(), Deny> {
        check_dates(leaf, now)?;
        let entry = self.nodes.get(node).ok_or(Deny::UnknownNode)?;
        let tenant = self.tenant(&leaf.tenant);
        let for_tenant = organisation == Organisation::Tenant;
        if for_tenant && tenant.is_none() {
            return Err(Deny::UnknownTenant);
        }
        let is_bound = (for_tenant || entry.tenant == leaf.tenant) && entry.issuers.contains(&issuer);
        if !is_bound && !guard::off(Guard::IssuerBinding) {
            return Err(Deny::IssuerBinding);
        }
        // The operator's section may be missing here, so the head lists revoked brokers as well.
        let in_section = tenant.is_some_and(|tenant| tenant.revocations.covers(leaf, issuer));
        if in_section || self.node_revocations.covers(leaf, issuer) {
            return Err(Deny::CertRevoked);
        }
        Ok(())
    }
}

impl TenantEntry {
    /// Returns true if the key may issue agents of this tenant in the region. Without a region in the leaf, any region
    /// of the key suffices.
    fn may_issue(&self, issuer: KeyId, region: Option<&Label>) -> bool {
        let Ok(index) = self.issuers.binary_search_by_key(&issuer, |(key, _)| *key) else { return false };
        let Some((_, regions)) = self.issuers.get(index) else { return false };
        region.is_none_or(|region| regions.binary_search(region).is_ok())
    }
}

fn check_dates(leaf: &LeafName, now: UnixTime) -> Result<(), Deny> {
    if now < leaf.not_before {
        Err(Deny::CertNotYetValid)
    } else if now > leaf.not_after {
        Err(Deny::CertExpired)
    } else {
        Ok(())
    }
}
