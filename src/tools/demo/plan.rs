//! Defines the brokers, tenants and clients of `glocal demo`, and writes their files from a *plan*, the description of
//! a fabric.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use glocal_core::name::{Label, TenantId};
use glocal_fabric::Plan;

/// The global broker, which connects the two regions.
pub(super) const GLOBAL: &str = "global/broker-g";
/// The broker of region-a.
pub(super) const REGION_A: &str = "region-a/broker-a";
/// The broker of region-b.
pub(super) const REGION_B: &str = "region-b/broker-b";
/// Every broker, in the order of their start.
pub(super) const NODES: [&str; 3] = [GLOBAL, REGION_A, REGION_B];
/// Site of tenantA, on the broker of region-a.
pub(super) const SITE: &str = "plant";
/// Tenant with clients that may read all messages.
pub(super) const SUPERUSER: &str = "cresco-system";
/// Organisation in the certificates of brokers.
pub(super) const OPERATOR: &str = "operator";

/// One client of the demo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Agent {
    /// The `CN=` of its certificate.
    pub(super) name: &'static str,
    /// The `OU=`. The client connects to the broker of this region.
    pub(super) region: &'static str,
    /// The `O=`.
    pub(super) tenant: &'static str,
}

const fn agent(name: &'static str, region: &'static str, tenant: &'static str) -> Agent {
    Agent { name, region, tenant }
}

pub(super) const ALICE: Agent = agent("alice", "region-a", "tenantA");
pub(super) const ANNA: Agent = agent("anna", "region-b", "tenantA");
pub(super) const AMOS: Agent = agent("amos", "global", "tenantA");
pub(super) const BOB: Agent = agent("bob", "region-a", "tenantB");
pub(super) const BERTA: Agent = agent("berta", "region-b", "tenantB");
pub(super) const CAROL: Agent = agent("carol", "region-a", "tenantC");
pub(super) const CHRIS: Agent = agent("chris", "global", "tenantC");
pub(super) const CLEO: Agent = agent("cleo", "region-b", "tenantC");
pub(super) const ADMIN: Agent = agent("admin", "global", SUPERUSER);
/// All clients except those of the sealed tenant, in the order of their connections.
pub(super) const AGENTS: [Agent; 9] = [ALICE, ANNA, AMOS, BOB, BERTA, CAROL, CHRIS, CLEO, ADMIN];
/// Tenant that only the brokers of the two regions can read.
pub(super) const SEALED: &str = "tenantS";
/// Clients of the sealed tenant. They connect only during their own part of the demo.
pub(super) const SARA: Agent = agent("sara", "region-a", SEALED);
pub(super) const SVEN: Agent = agent("sven", "region-b", SEALED);

impl Agent {
    /// Returns the address, for example `alice@region-a`.
    pub(super) fn address(self) -> String {
        format!("{}@{}", self.name, self.region)
    }

    /// Returns the broker of the client's region.
    pub(super) fn node(self) -> &'static str {
        NODES.into_iter().find(|node| node.split('/').next() == Some(self.region)).unwrap_or(GLOBAL)
    }
}

/// Returns a tenant's weight, which decides its share of a full edge.
pub(super) fn weight(tenant: &str) -> u32 {
    if tenant == ALICE.tenant { 3 } else { 1 }
}

/// Returns the plan. Each broker binds any free ports; see [`Fabric::point`].
fn text() -> String {
    let mut text = format!(
        "fabric = \"demo\"\noperator = \"{OPERATOR}\"\nsuperusers = [\"{SUPERUSER}\"]\nleaf_days = 2\nbundle_days = 2\n"
    );
    for region in ["global", "region-a", "region-b"] {
        text += &format!("\n[[region]]\nname = \"{region}\"\n");
    }
    for node in NODES {
        let role = if node == GLOBAL { "global" } else { "region" };
        text += &format!(
            "\n[[node]]\nname = \"{node}\"\nrole = \"{role}\"\nhosts = [\"localhost\", \"127.0.0.1\"]\n\
             listen = \"127.0.0.1\"\nbroker_port = 0\nquic_port = 0\nbridge_port = 0\nhttp_port = 0\n\
             ops_listen = \"127.0.0.1:0\"\n"
        );
    }
    // Region-a's CA may issue tenantA to tenantC. Only other CAs may issue tenantD and the superuser.
    for (tenant, regions) in [
        ("tenantA", "\"global\", \"region-a\", \"region-b\""),
        ("tenantB", "\"region-a\", \"region-b\""),
        ("tenantC", "\"global\", \"region-a\", \"region-b\""),
        ("tenantD", "\"region-b\""),
        (SUPERUSER, "\"global\""),
    ] {
        text += &format!("\n[[tenant]]\nid = \"{tenant}\"\nregions = [{regions}]\nhome = \"{GLOBAL}\"\n");
        text += &format!("weight = {}\n", weight(tenant));
        if tenant == ALICE.tenant {
            text += &format!("\n[[tenant.site]]\nname = \"{SITE}\"\nbroker = \"{REGION_A}\"\n");
        }
    }
    text += &format!(
        "\n[[tenant]]\nid = \"{SEALED}\"\nregions = [\"region-a\", \"region-b\"]\nhome = \"{REGION_B}\"\n\
         sealed_at = [\"{REGION_A}\", \"{REGION_B}\"]\n"
    );
    for (name, dial, tenants) in [
        ("edge-a", REGION_A, "\"*\""),
        ("edge-b", REGION_B, "\"tenantA\", \"tenantB\", \"tenantD\", \"tenantS\", \"cresco-system\""),
    ] {
        text += &format!(
            "\n[[edge]]\nname = \"{name}\"\ndial = \"{dial}\"\naccept = \"{GLOBAL}\"\ntenants = [{tenants}]\n\
             # The demo puts the port of the running broker into each node.toml.\naddress = \"127.0.0.1:1\"\n"
        );
    }
    for Agent { name, region, tenant } in AGENTS.into_iter().chain([SARA, SVEN]) {
        text += &format!("\n[[agent]]\nname = \"{name}\"\nregion = \"{region}\"\ntenant = \"{tenant}\"\n");
    }
    text
}

/// Files of the fabric.
pub(super) struct Fabric {
    /// Output directory of the plan.
    pub(super) out: PathBuf,
    /// Number of files.
    pub(super) files: usize,
}

impl Fabric {
    /// Makes the certificates, the signed bundle and the configurations of all brokers in `dir`.
    pub(super) fn make(dir: &Path) -> anyhow::Result<Self> {
        let text = text();
        let file = dir.join("fabric.toml");
        let out = dir.join("fabric");
        std::fs::write(&file, &text).with_context(|| format!("cannot write '{}'", file.display()))?;
        let plan = Plan::parse(&text, "fabric.toml")?;
        let applied = glocal_fabric::apply(&plan, &out, &mut |_| ())?;
        Ok(Self { out, files: applied.made })
    }

    /// Makes a broker dial this address. The port of the global broker is known only when that broker has bound it.
    pub(super) fn point(&self, node: &str, bridge: SocketAddr) -> anyhow::Result<()> {
        let text = self.read_config(node)?;
        let addresses = format!("addresses = [\"{bridge}\"]");
        let lines = text.lines().map(|line| if line.starts_with("addresses = ") { &addresses } else { line });
        self.write_config(node, &(lines.collect::<Vec<_>>().join("\n") + "\n"))
    }

    /// Returns the text of a broker's configuration.
    pub(super) fn read_config(&self, node: &str) -> anyhow::Result<String> {
        let file = self.config(node);
        std::fs::read_to_string(&file).with_context(|| format!("cannot read '{}'", file.display()))
    }

    /// Replaces a broker's configuration atomically, so that a running broker never reads a partial file.
    pub(super) fn write_config(&self, node: &str, text: &str) -> anyhow::Result<()> {
        let file = self.config(node);
        let written = glocal_files::replace(&file, text.as_bytes(), glocal_files::PUBLIC);
        written.with_context(|| format!("cannot write '{}'", file.display()))
    }

    /// Returns the configuration file of a broker.
    pub(super) fn config(&self, node: &str) -> PathBuf {
        self.out.join("nodes").join(node.replace('/', "-")).join("node.toml")
    }

    /// Returns the root certificate.
    pub(super) fn root(&self) -> PathBuf {
        self.out.join("root").join("root.pem")
    }

    /// Returns a client's certificate chain and key.
    pub(super) fn identity(&self, agent: Agent) -> (PathBuf, PathBuf) {
        let stem = self.out.join("agents").join(agent.tenant).join(agent.address());
        let with = |suffix| PathBuf::from(format!("{}.{suffix}", stem.display()));
        (with("pem"), with("key"))
    }
}

/// Parses a label of the demo.
pub(super) fn label(text: &str) -> anyhow::Result<Label> {
    Label::parse(text).map_err(|error| anyhow::anyhow!("{text}: {error}"))
}

/// Parses a tenant id of the demo.
pub(super) fn tenant(text: &str) -> anyhow::Result<TenantId> {
    TenantId::parse(text).map_err(|error| anyhow::anyhow!("{text}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_chosen_before_its_broker_binds_it() {
        let dir = tempfile::tempdir().unwrap();
        let fabric = Fabric::make(dir.path()).unwrap();
        assert!(std::fs::read_to_string(fabric.config(GLOBAL)).unwrap().contains("\nbridge_port = 0\n"));
    }
}
