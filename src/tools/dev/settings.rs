//! The choices of the user: tenants, ports, and the address to listen on.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use glocal_core::name::TenantId;
use glocal_fabric::plan::tenant_name;

use crate::error::DevError;

/// Port that NATS clients dial by default.
pub const NATS_PORT_DEFAULT: u16 = 4222;
/// Port that MQTT clients without TLS dial by default.
pub const MQTT_PORT_DEFAULT: u16 = 1883;
/// Tenant of a new fabric if the user names none. `glocal init` has the same default.
const TENANT_DEFAULT: &str = "main";

/// Settings of a fabric.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Tenants that get ports, in the order of their ports. If the list is empty, the directory's tenants get them.
    pub tenants: Vec<TenantId>,
    /// Local address of all ports.
    pub listen: IpAddr,
    /// NATS port of the first tenant. With 0, the system chooses the port of each tenant.
    pub nats_port: u16,
    /// MQTT port of the first tenant. With 0, the system chooses the port of each tenant.
    pub mqtt_port: u16,
}

impl Settings {
    /// Returns true if other machines may reach the ports.
    #[must_use]
    pub const fn is_exposed(&self) -> bool {
        !self.listen.to_canonical().is_loopback()
    }

    /// Returns the address at which clients on this machine reach the ports.
    pub(crate) const fn host(&self) -> IpAddr {
        if self.listen.is_unspecified() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { self.listen }
    }

    /// Returns the tenants that get ports. `known` are those of earlier runs in the same directory.
    pub(crate) fn tenants_or(&self, known: &[TenantId]) -> Result<Vec<TenantId>, DevError> {
        let mut seen = BTreeSet::new();
        if let Some(repeated) = self.tenants.iter().find(|tenant| !seen.insert(*tenant)) {
            return Err(DevError::RepeatedTenant(repeated.clone()));
        }
        if !self.tenants.is_empty() {
            return Ok(self.tenants.clone());
        }
        if !known.is_empty() {
            return Ok(known.to_vec());
        }
        Ok(Vec::from_iter(tenant_name(TENANT_DEFAULT)))
    }
}
