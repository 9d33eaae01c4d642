//! Writes the fabric's plan, and applies it as `glocal fabric apply --out` does.
//!
//! A tenant never leaves the plan, because a removal would revoke its certificates. A run that does not name a tenant
//! opens no port for it, and keeps its streams.

use std::path::PathBuf;

use glocal_core::name::TenantId;
use glocal_fabric::apply::now;
use glocal_fabric::{FileError, Options, Plan, Renew};
use glocal_files::PUBLIC;

use crate::directory::Directory;
use crate::error::DevError;
use crate::settings::Settings;
use crate::urls::Credentials;

const PLAN_FILE: &str = "plan.toml";
/// Maximum size of the plan in bytes, which is enough for more tenants than there are ports.
const PLAN_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Folder that an apply writes for the broker `dev/broker`.
const BROKER_FOLDER: &str = "nodes/dev-broker";

/// Ports of the broker for clients with certificates, and of its dashboard.
#[derive(Debug, Default, PartialEq, Eq)]
struct BrokerPorts {
    native: u16,
    nats: u16,
    mqtt: u16,
    http: u16,
    dashboard: u16,
}

impl BrokerPorts {
    /// The usual ports of a broker, except for NATS, whose usual port belongs to the first tenant.
    const FIXED: Self = Self { native: 32010, nats: 4443, mqtt: 8883, http: 8443, dashboard: 32080 };

    /// Returns free ports, which cannot clash with a real broker. The exception is a container, which must know its
    /// ports in advance to publish them.
    fn of(settings: &Settings) -> Self {
        if settings.is_exposed() && settings.nats_port != 0 { Self::FIXED } else { Self::default() }
    }
}

/// Returns the tenants of earlier runs in this directory, the oldest first.
pub(crate) fn known_tenants(directory: &Directory) -> Result<Vec<TenantId>, DevError> {
    let file = directory.fabric().join(PLAN_FILE);
    let Some(bytes) = glocal_fabric::files::read(&file, PLAN_BYTES_MAX).map_err(FileError::at(&file))? else {
        return Ok(Vec::new());
    };
    let plan = Plan::parse_applied(&String::from_utf8_lossy(&bytes), &file.display().to_string())?;
    Ok(plan.tenants.iter().map(|tenant| tenant.id.clone()).collect())
}

/// Creates or updates the certificates, the bundle and the broker's configuration. `tenants` may have duplicates.
pub(crate) fn apply(directory: &Directory, settings: &Settings, tenants: Vec<&TenantId>) -> Result<(), DevError> {
    let out = directory.fabric();
    let text = text(settings, &tenants);
    let plan = Plan::parse(&text, PLAN_FILE)?;
    let file = out.join(PLAN_FILE);
    glocal_files::replace(&file, text.as_bytes(), PUBLIC).map_err(FileError::at(&file))?;

    // The broker's certificate names the address of `--listen`, which may have changed. An apply refuses a certificate
    // with other hosts, but issues a missing one.
    let certificate = out.join(BROKER_FOLDER).join("node.pem");
    if certificate.exists() {
        glocal_files::remove(&certificate).map_err(FileError::at(&certificate))?;
    }
    let options = Options { renew: Renew::Planned, ..Options::from(0) };
    glocal_fabric::apply_at(&plan, &out, options, now(), &mut |_| ())?;
    Ok(())
}

pub(crate) fn config_file(directory: &Directory) -> PathBuf {
    directory.fabric().join(BROKER_FOLDER).join("node.toml")
}

/// Returns the files of a tenant's only client.
pub(crate) fn credentials(directory: &Directory, tenant: &TenantId) -> Credentials {
    let folder = directory.fabric().join("agents").join(tenant.as_str());
    Credentials { root: folder.join("root.pem"), cert: folder.join("app@dev.pem"), key: folder.join("app@dev.key") }
}

/// Returns the plan. `max_payload` and `mqtt` are those of `glocal init`, so that an application meets the same limits
/// in a real fabric. Nothing renews the files during a run, so they have the longest lifetime that a plan allows.
fn text(settings: &Settings, tenants: &[&TenantId]) -> String {
    let BrokerPorts { native, nats, mqtt, http, dashboard } = BrokerPorts::of(settings);
    let listen = settings.listen;
    let ops_listen = std::net::SocketAddr::new(listen, dashboard);
    let mut hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let host = settings.host().to_string();
    if !hosts.contains(&host) {
        hosts.push(host);
    }
    let mut text = format!(
        r#"# 'glocal dev' writes this file at each start.
fabric = "dev"
operator = "glocal-dev"
resigner = "off"
leaf_days = 825
bundle_days = 825
max_payload = "2 MiB"

[[region]]
name = "dev"

[[node]]
name = "dev/broker"
role = "global"
hosts = {hosts:?}
listen = "{listen}"
broker_port = {native}
quic_port = 0
bridge_port = 0
nats_port = {nats}
mqtt_port = {mqtt}
http_port = {http}
ops_listen = "{ops_listen}"
"#
    );
    let mut seen = std::collections::BTreeSet::new();
    for tenant in tenants.iter().filter(|tenant| seen.insert(**tenant)) {
        text += &format!("\n[[tenant]]\nid = \"{tenant}\"\nregions = [\"dev\"]\nhome = \"dev/broker\"\n");
        text += &format!("\n[[agent]]\nname = \"app\"\nregion = \"dev\"\ntenant = \"{tenant}\"\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use glocal_core::listener::Listener;

    use super::*;

    #[test]
    fn only_a_container_gets_fixed_ports_for_its_broker() {
        let tenant = TenantId::parse("acme").unwrap();
        for (listen, nats_port, is_fixed) in [
            ("127.0.0.1", 4222, false),
            ("::1", 4222, false),
            ("0.0.0.0", 0, false),
            ("0.0.0.0", 4222, true),
            ("::", 1, true),
        ] {
            let settings =
                Settings { tenants: Vec::new(), listen: listen.parse().unwrap(), nats_port, mqtt_port: 1883 };
            let plan = Plan::parse(&text(&settings, &[&tenant]), PLAN_FILE).unwrap();
            let broker = &plan.nodes[0];
            let ports = [Listener::Native, Listener::Nats, Listener::Mqtt, Listener::Http];
            let expected = if is_fixed { [32010, 4443, 8883, 8443] } else { [0; 4] };
            assert_eq!(ports.map(|listener| broker.ports.port_or_zero(listener)), expected, "{listen}");
            assert_eq!(broker.ops_listen.ends_with(":32080"), is_fixed, "{listen}");
        }
    }
}
