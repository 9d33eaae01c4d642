//! Loads and verifies the certificates that a broker may use for one tenant on a *dedicated edge*: a link between two
//! brokers with a QUIC connection for each tenant.
//!
//! Such a certificate contains the name of a broker and has the same issuers as the broker's own, but its `O` is the
//! tenant. It is valid only for this tenant's connection beside an existing *bridge*, the edge's main connection. It
//! cannot open a bridge or a session.

use std::sync::Arc;

use glocal_config::TenantCertificate;
use glocal_core::access::bundle::{Bundle, Connection};
use glocal_core::access::identity::{Principal, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::limits::TENANTS_MAX;
use glocal_core::name::NodeId;
use glocal_core::time::UnixTime;
use glocal_os::clock::unix_now;
use glocal_os::live::Live;
use hashbrown::HashMap;
use parking_lot::RwLock;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;

use super::credential::Flaw;
use super::{CredentialError, NodeIdentity, Trust, Usage};

/// Reads a configured certificate. It must belong to this node and to the configured tenant. The bundle is checked when
/// the certificate is used.
///
/// # Errors
/// The error, with the file name.
pub fn load_tenant_leaf(
    configured: &TenantCertificate,
    node: &NodeId,
    now: UnixTime,
) -> Result<NodeIdentity, CredentialError> {
    let identity = NodeIdentity::load(&configured.certificate, &configured.key, now)?;
    let flawed = |flaw: Flaw| Err(flaw.of(configured.certificate.display()));
    if identity.node() != node {
        return flawed(Flaw::OtherNode { certified: identity.node().clone(), node: node.clone() });
    }
    match identity.chain().first().ok_or(Deny::NoCertificate).and_then(|leaf| leaf_name(leaf)) {
        Ok(leaf) if leaf.tenant == configured.tenant => Ok(identity),
        Ok(leaf) => flawed(Flaw::OtherTenant { certified: leaf.tenant, tenant: configured.tenant.clone() }),
        Err(reason) => flawed(Flaw::BadCertificate(reason)),
    }
}

impl Trust {
    /// Reads a configured certificate for a new connection, and checks that the bundle admits it.
    ///
    /// # Errors
    /// An error of [`load_tenant_leaf`], or the bundle's reason for a refusal.
    pub fn tenant_leaf(&self, configured: &TenantCertificate, now: UnixTime) -> Result<NodeIdentity, CredentialError> {
        let identity = load_tenant_leaf(configured, self.node(), now)?;
        for usage in [Usage::Client, Usage::Server] {
            let admitted = self.verify(identity.chain(), usage, now);
            let admitted = admitted.and_then(|chain| {
                self.bundle().admit_tenant_leaf(&chain.leaf, chain.issuer, Connection::Existing, now)
            });
            admitted.map_err(|reason| Flaw::NotAdmitted(reason).of(configured.certificate.display()))?;
        }
        Ok(identity)
    }

    /// Returns the principal of a broker that uses a certificate for one tenant. The principal has that tenant.
    pub(super) fn identify_tenant_leaf(
        &self,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Principal, Deny> {
        self.admit_neighbour(chain, usage, Connection::New, now, Bundle::admit_tenant_leaf)
    }

    /// Like [`Trust::identify_tenant_leaf`], for an existing connection.
    pub(crate) fn retain_tenant_leaf(
        &self,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Principal, Deny> {
        self.admit_neighbour(chain, usage, Connection::Existing, now, Bundle::admit_tenant_leaf)
    }

    /// Returns the principal of a broker that dials the bridge port, with its own certificate or one for a tenant. The
    /// first frame must fit the certificate.
    ///
    /// # Errors
    /// The reason for a refusal.
    pub fn identify_dialler(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<Principal, Deny> {
        self.identify_node(chain, Usage::Client, now).or_else(|reason| match reason {
            // A certificate for a tenant fails in this way. If it is not one either, the first reason is reported.
            Deny::IssuerBinding => self.identify_tenant_leaf(chain, Usage::Client, now).map_err(|_| reason),
            reason => Err(reason),
        })
    }
}

/// Certificates that a broker presents on its ports. By default, it presents its own. On the bridge port, some server
/// names select the certificate for a tenant. Only the other end of a live bridge can know these names. The files are
/// read for every connection, so renewed ones are used at once.
#[derive(Debug)]
pub struct ServerCertificates {
    trust: Live<Trust>,
    named: RwLock<HashMap<String, TenantCertificate>>,
}

impl ServerCertificates {
    /// Presents the current certificate of the node for all server names.
    #[must_use]
    pub fn new(trust: &Live<Trust>) -> Arc<Self> {
        Arc::new(Self { trust: trust.clone(), named: RwLock::default() })
    }

    /// Presents this certificate for the server name `name` from now on. Does nothing if [`TENANTS_MAX`] names are set.
    pub fn insert(&self, name: String, certificate: TenantCertificate) {
        let mut named = self.named.write();
        if named.len() < TENANTS_MAX {
            named.insert(name, certificate);
        }
    }

    /// Presents the node's own certificate for the server name `name` again.
    pub fn remove(&self, name: &str) {
        self.named.write().remove(name);
    }
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let configured = hello.server_name().and_then(|name| self.named.read().get(name).cloned());
        let trust = self.trust.now();
        let Some(configured) = configured else { return Some(trust.identity().certified_key()) };
        match load_tenant_leaf(&configured, trust.node(), unix_now()) {
            Ok(identity) => Some(identity.certified_key()),
            Err(error) => {
                tracing::error!(tenant = %configured.tenant, "a tenant's connection is refused: {error}");
                None
            }
        }
    }
}
