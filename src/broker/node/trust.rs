//! Decides whom a broker trusts. It verifies certificates against the roots and the bundle, and builds the TLS
//! configurations.
//!
//! [`Trust`] is immutable. Each *trust epoch*, the time between two changes, has one value, which all listeners and
//! diallers use. A change of the bundle creates a new value, and existing connections are checked against it. Every
//! principal comes from a chain that webpki has verified and that the bundle admits. Its issuer is taken from the
//! verified path, not from the presented chain. Names come from the certificate only. A bad certificate never counts as
//! a missing one.

mod chain_cache;
mod credential;
pub(crate) mod database;
pub(crate) mod ending;
mod incompatible;
mod link;
mod peer;
mod provider;
mod refusal;
mod signed;
mod signers;
mod signing;
pub mod successors;
mod tenant_leaf;
#[cfg(test)]
pub(crate) mod testing;
pub mod tls;
mod unproved;
mod verifier;

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use glocal_core::access::bundle::{Bundle, Connection};
use glocal_core::access::identity::{KeyId, LeafName, Principal, Role};
use glocal_core::deny::Deny;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::tenant::Tenants;
use glocal_core::time::{Time, UnixTime};
use glocal_pki::{CaAdvice, OwnCaIndex};
use glocal_protocol::revision::Revision;
use rustls_pki_types::CertificateDer;

use self::chain_cache::ChainCache;
use self::ending::ExpiryTracker;
use self::unproved::Unproved;

pub(crate) use credential::Flaw;
pub use credential::{CredentialError, NamedPem, NodeIdentity, load_roots, load_roots_with};
pub use glocal_pki::{HeadError, Roots, Usage, VerifiedChain};
pub use link::{LinkKeyError, NodeLinkCrypto, admit_by};
pub use peer::PeerChain;
pub(crate) use refusal::deny_of_tls;
pub use refusal::{Refusals, Side, deny_of_alert, deny_of_quic};
pub use signed::{
    BundleFile, BundleFileError, BundleLoadError, UnverifiedHead, read_bundle, read_bundle_file, section_piece,
    verify_head,
};
pub use signers::head_signed_under;
pub(crate) use signers::{check_signer, first_signers};
pub use signing::BundleSigner;
pub(crate) use signing::check_private;
pub use tenant_leaf::{ServerCertificates, load_tenant_leaf};

/// Local options, which can only narrow the bundle.
#[derive(Clone, Debug, Default)]
pub struct TrustOptions {
    /// Superuser tenants of this node, if the bundle lists them, too. `None` means all superuser tenants of the bundle.
    pub superusers: Option<Vec<TenantId>>,
    /// Tenant of connections without a certificate; `None` to refuse them.
    pub anonymous: Option<TenantId>,
    /// True if names within the only tenant besides superusers are not checked. With more tenants, this has no effect.
    pub unchecked: bool,
}

/// Reason why a trust epoch cannot begin.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// None of the configured roots is a root of the bundle.
    #[error("none of the configured roots is in the bundle")]
    NoCommonRoot,
    /// The bundle does not admit this node's own certificate.
    #[error("the bundle does not admit this certificate as broker {node}: {}", reason.template())]
    OwnCertificate {
        /// Node in the certificate.
        node: NodeId,
        /// Reason for the refusal.
        reason: Deny,
    },
    /// Clients without a certificate may not belong to this tenant.
    #[error("'{tenant}' may not be used without a certificate: {}", anonymous_obstacle(*reason, *is_superuser))]
    Anonymous {
        /// Tenant id.
        tenant: TenantId,
        /// Reason for the refusal.
        reason: Deny,
        /// True if the bundle lists the tenant as a superuser.
        is_superuser: bool,
    },
    /// The fabric has too many tenants for a broker without checks.
    #[error("the bundle has {0} tenants besides superusers; only a fabric with one tenant can do without these checks")]
    Unchecked(usize),
    /// The new bundle belongs to another fabric.
    #[error("the bundle is of another fabric")]
    OtherFabric,
    /// The new bundle is older than the current one.
    #[error("bundle {} is older than the one in use", Revision(*.version).in_epoch(*.epoch))]
    OlderBundle {
        /// Epoch of the new bundle.
        epoch: u64,
        /// Version of the new bundle.
        version: u64,
    },
    /// The new bundle has the epoch and version of the current one, but different contents. The signer has signed
    /// twice.
    #[error("two different bundles {}: the first is kept", Revision(*.version).in_epoch(*.epoch))]
    Equivocation {
        /// Epoch of both bundles.
        epoch: u64,
        /// Version of both bundles.
        version: u64,
    },
}

/// Returns the cause of [`TrustError::Anonymous`], and its remedy.
fn anonymous_obstacle(reason: Deny, is_superuser: bool) -> String {
    let cause = match reason {
        Deny::Role if is_superuser => "it is a superuser",
        Deny::Role => "its clients have certificates, and anybody could read and write their messages",
        Deny::UnknownTenant => "tenant is not in the fabric",
        other => return other.template().to_owned(),
    };
    format!("{cause}; add a [[tenant]] with regions = [] and without ca to the plan, apply it, and name that tenant")
}

/// Trust epoch of this node.
#[derive(Clone, Debug)]
pub struct Trust {
    configured_roots: Roots,
    roots: Roots,
    /// Links and roots that the controller has announced, see [`successors`].
    successors: Arc<[CertificateDer<'static>]>,
    bundle: Arc<Bundle>,
    /// Time at which this node adopted the bundle. No step of the wall clock changes it.
    bundle_since: Instant,
    /// Age of the initial bundle at `bundle_since`, in seconds. It is 0 for bundles that arrive while the node runs.
    bundle_age_seconds: u64,
    identity: NodeIdentity,
    /// Time at which the first certificate of this node's chain expires, including the root.
    identity_ends: UnixTime,
    options: TrustOptions,
    cache: Arc<ChainCache>,
    /// Built at the first refusal that needs it, so that later ones do not search all tenants.
    own_cas: Arc<OnceLock<OwnCaIndex>>,
    refusals: Arc<Refusals>,
    ending: Arc<ExpiryTracker>,
    unproved_clients: Arc<Unproved>,
}

impl Trust {
    /// Starts the first trust epoch.
    ///
    /// Only configured roots that the bundle lists are used.
    ///
    /// # Errors
    /// The reason for a refusal. The bundle must also admit this node's own certificate.
    pub fn new(
        roots: Roots,
        bundle: Arc<Bundle>,
        identity: NodeIdentity,
        options: TrustOptions,
        now: UnixTime,
    ) -> Result<Self, TrustError> {
        let used = roots.listed_in(&bundle.head().roots).ok_or(TrustError::NoCommonRoot)?;
        if options.unchecked && bundle.ordinary_tenant_count() > 1 {
            return Err(TrustError::Unchecked(bundle.ordinary_tenant_count()));
        }
        let mut trust = Self {
            own_cas: Arc::default(),
            configured_roots: roots,
            roots: used,
            successors: Arc::default(),
            bundle_since: Instant::now(),
            bundle_age_seconds: now.0.abs_diff(bundle.head().issued.0),
            bundle,
            identity_ends: identity.not_after(),
            identity,
            options,
            cache: Arc::default(),
            refusals: Arc::default(),
            ending: Arc::default(),
            unproved_clients: Arc::default(),
        };
        trust.check(now)?;
        Ok(trust)
    }

    /// Returns the next trust epoch, with a newer bundle, new local options and a new certificate of this node. Known
    /// chains are not verified again, only their admission is checked.
    ///
    /// # Errors
    /// The reason for a refusal. The current epoch then stays in use.
    pub fn renew(
        &self,
        bundle: Arc<Bundle>,
        options: TrustOptions,
        identity: NodeIdentity,
        now: UnixTime,
    ) -> Result<Self, TrustError> {
        let old = self.bundle.head();
        let new = bundle.head();
        let epoch = new.epoch;
        let version = new.version;
        if new.fabric != old.fabric {
            return Err(TrustError::OtherFabric);
        }
        if (epoch, version) < (old.epoch, old.version) {
            return Err(TrustError::OlderBundle { epoch, version });
        }
        if (epoch, version) == (old.epoch, old.version) && new != old {
            return Err(TrustError::Equivocation { epoch, version });
        }
        let roots = self.configured_roots.listed_in(&new.roots).ok_or(TrustError::NoCommonRoot)?;
        let (bundle_since, bundle_age_seconds) =
            if new == old { (self.bundle_since, self.bundle_age_seconds) } else { (Instant::now(), 0) };
        let mut trust = Self {
            own_cas: Arc::default(),
            roots,
            bundle,
            bundle_since,
            bundle_age_seconds,
            options,
            identity_ends: identity.not_after(),
            identity,
            ..self.clone()
        };
        trust.check(now)?;
        Ok(trust)
    }

    /// Returns this epoch with further configured roots, and with the present [`successors`]. Returns `None` if nothing
    /// is new.
    pub(crate) fn with_roots(&self, configured: &Roots, successors: Vec<CertificateDer<'static>>) -> Option<Self> {
        let configured_roots = self.configured_roots.union(configured);
        if configured_roots.keys().eq(self.configured_roots.keys()) && *successors == *self.successors {
            return None;
        }
        let roots = configured_roots.listed_in(&self.bundle.head().roots)?;
        Some(Self { configured_roots, roots, successors: successors.into(), ..self.clone() })
    }

    /// Checks that the bundle admits this node's certificate and the anonymous tenant. Updates `identity_ends`.
    fn check(&mut self, now: UnixTime) -> Result<(), TrustError> {
        let node = self.node().clone();
        // A broker both dials and accepts bridges, so its certificate must allow both.
        for usage in [Usage::Client, Usage::Server] {
            let admitted = self.verify(self.identity.chain(), usage, now).and_then(|chain| {
                // The expiry of a bundle is reported when it is read, and later by its state.
                self.bundle.admit_node(&chain.leaf, chain.issuer, Connection::Existing, now)?;
                Ok(chain.leaf.not_after)
            });
            match admitted {
                Ok(ends) => self.identity_ends = self.identity_ends.min(ends),
                Err(reason) => return Err(TrustError::OwnCertificate { node, reason }),
            }
        }
        match &self.options.anonymous {
            Some(tenant) => self.bundle.admit_anonymous(tenant.as_str(), Connection::New, now).map_err(|reason| {
                TrustError::Anonymous {
                    tenant: tenant.clone(),
                    reason,
                    is_superuser: self.bundle.is_superuser(tenant.as_str()),
                }
            }),
            None => Ok(()),
        }
    }

    /// Returns all locally configured roots, including those that the bundle does not list. They verify signatures
    /// before a head is decoded, but only [`Self::signers`] may sign a bundle that comes into force.
    pub const fn configured_roots(&self) -> &Roots {
        &self.configured_roots
    }

    /// Returns the configured roots that the bundle lists.
    pub const fn roots(&self) -> &Roots {
        &self.roots
    }

    /// Returns the roots that may certify the next bundle and the controller: those of [`Self::roots`], and their
    /// successors.
    pub fn signers(&self) -> Roots {
        self.roots.with_successors(&self.successors)
    }

    /// Returns the bundle.
    pub const fn bundle(&self) -> &Arc<Bundle> {
        &self.bundle
    }

    /// Refuses the sessions of a tenant whose site at this node is paused. The reason makes clients try again.
    pub(crate) fn check_pause(&self, tenant: &TenantId) -> Result<(), Deny> {
        let held_seconds = self.bundle_age_seconds + self.bundle_since.elapsed().as_secs();
        let is_paused = self.bundle.is_paused(tenant.as_str(), self.node(), held_seconds);
        if is_paused { Err(Deny::ShuttingDown) } else { Ok(()) }
    }

    /// Checks that this broker is not confined, or that the client belongs to its region. A broker with security
    /// disabled accepts every client.
    pub(crate) fn check_region(&self, client: &Principal) -> Result<(), Deny> {
        // The broker's own sessions have no certificate.
        let is_checked = client.issuer().is_some() && client.role() != Role::Unchecked;
        match self.bundle.section(client.tenant().as_str()) {
            Some(section) if is_checked => section.check_served_at(self.node(), client),
            _ => Ok(()),
        }
    }

    /// Returns this node's certificate and key.
    pub const fn identity(&self) -> &NodeIdentity {
        &self.identity
    }

    /// Returns the time at which this node's certificate or one above it expires, whichever is first.
    pub(crate) const fn identity_ends(&self) -> UnixTime {
        self.identity_ends
    }

    /// Returns the start of this node's certificate if it is after `now`. Either the issuer's clock was wrong, or this
    /// node's clock is.
    pub(crate) fn future_not_before(&self, now: UnixTime) -> Option<UnixTime> {
        let leaf = self.identity.chain().first()?;
        let begins = glocal_core::access::identity::certificate_facts(leaf).ok()?.not_before;
        if begins > now { Some(begins) } else { None }
    }

    /// Returns advice if this node's certificate is not valid yet, or is in the last third of its validity or beyond.
    /// With a controller, the advice begins only in the last quarter.
    pub(crate) fn certificate_advice(&self, now: UnixTime) -> Option<String> {
        if let Some(begins) = self.future_not_before(now) {
            return Some(format!(
                "this broker's certificate begins at {begins}, but the clock shows {now}: set the clock, or renew the certificate"
            ));
        }
        let ends = self.identity_ends;
        let identity = &self.identity;
        let controller = identity.controller();
        // A controller renews the certificate early in the last third, so the operator is needed only if this has
        // failed.
        let warning_divisor = if controller.is_some() { 4 } else { 3 };
        let is_ageing = now.0 > ends.0.saturating_sub(identity.validity_seconds() / warning_divisor);
        if !is_ageing {
            return None;
        }
        let remark = if now > ends {
            format!(
                "this broker's certificate, or a CA above it, expired at {ends}: nobody can connect until it is renewed"
            )
        } else if ends < identity.not_after() {
            format!("a CA above this broker's certificate expires at {ends}: renew the CA, and then the certificate")
        } else if let Some(controller) = controller {
            format!(
                "this broker's certificate expires at {ends}, and the controller at {controller} has not renewed it"
            )
        } else {
            format!("this broker's certificate expires at {ends}: replace its file with a new certificate")
        };
        Some(remark)
    }

    /// Gives the sealed tenants of which this node is a member their keys.
    pub(crate) fn unlock(&self, tenants: &Tenants, now: Time) {
        tenants.unlock(self.node(), now, |tenant, sealing| {
            let secret = self.identity.unwrap_key(&self.bundle.head().fabric, tenant, sealing);
            if secret.is_none() {
                tracing::warn!(%tenant, "the bundle has no key of the sealed tenant '{tenant}' for this broker's certificate");
            }
            secret
        });
    }

    /// Returns the node id from this node's certificate.
    pub const fn node(&self) -> &NodeId {
        self.identity.node()
    }

    /// Returns the counters of refused handshakes. All epochs share them.
    pub const fn refusals(&self) -> &Arc<Refusals> {
        &self.refusals
    }

    /// Returns the tracker of clients whose certificates expire soon, or have expired. All epochs share it.
    pub(crate) fn ending(&self) -> &ExpiryTracker {
        &self.ending
    }

    /// Returns the principal of a new client session. `chain` is the presented chain, leaf first; empty without a
    /// certificate.
    ///
    /// # Errors
    /// The reason for a refusal. A bad chain never counts as a missing one.
    pub fn identify_client(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<Principal, Deny> {
        self.admit_client(chain, Connection::New, now)
    }

    /// Returns the mistake in a refused chain, if a tenant's own CA has issued it.
    fn own_ca_advice(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Option<CaAdvice> {
        let index = self.own_cas.get_or_init(|| OwnCaIndex::new(&self.bundle));
        index.advice(&self.bundle, chain, now)
    }

    /// Returns the principal of an existing client session. It is called after changes and at intervals. The session
    /// must be closed if it is refused, or if its principal has changed.
    ///
    /// # Errors
    /// The reason why the session must be closed.
    pub fn retain_client(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<Principal, Deny> {
        self.admit_client(chain, Connection::Existing, now)
    }

    /// Returns the principal of the broker at the other end of a new bridge. `usage` depends on the side that dialled.
    ///
    /// # Errors
    /// The reason for a refusal. A broker without an edge to this node counts as unknown.
    pub fn identify_node(&self, chain: &[CertificateDer<'_>], usage: Usage, now: UnixTime) -> Result<Principal, Deny> {
        self.admit_neighbour(chain, usage, Connection::New, now, Bundle::admit_node)
    }

    /// Returns the principal of the broker on an existing bridge. It is called after changes and at intervals.
    ///
    /// # Errors
    /// The reason why the bridge must be closed.
    pub fn retain_node(&self, chain: &[CertificateDer<'_>], usage: Usage, now: UnixTime) -> Result<Principal, Deny> {
        self.admit_neighbour(chain, usage, Connection::Existing, now, Bundle::admit_node)
    }

    /// Returns the broker to which a chain belongs, for link state. It need not be a neighbour.
    ///
    /// # Errors
    /// The reason for a refusal.
    pub fn admit_broker(&self, chain: &[CertificateDer<'_>], usage: Usage, now: UnixTime) -> Result<NodeId, Deny> {
        let verified = self.verify(chain, usage, now)?;
        self.bundle.admit_node(&verified.leaf, verified.issuer, Connection::Existing, now)
    }

    /// Returns the principal of a broker with an edge to this node. `admission` is the rule of the bundle for its
    /// chain.
    fn admit_neighbour(
        &self,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        connection: Connection,
        now: UnixTime,
        admission: fn(&Bundle, &LeafName, KeyId, Connection, UnixTime) -> Result<NodeId, Deny>,
    ) -> Result<Principal, Deny> {
        let verified = self.verify(chain, usage, now)?;
        let own = self.node();
        let peer = admission(&self.bundle, &verified.leaf, verified.issuer, connection, now)?;
        let is_neighbour = peer != *own && self.bundle.edges_of(own).any(|edge| edge.a == peer || edge.b == peer);
        if !is_neighbour {
            return Err(Deny::UnknownNode);
        }
        // The principal uses the node id that the bundle has admitted.
        let leaf = LeafName { node: Some(peer), ..verified.leaf.clone() };
        Ok(Principal::from_leaf(leaf, Role::Node, verified.issuer, verified.fingerprint))
    }

    fn admit_client(
        &self,
        chain: &[CertificateDer<'_>],
        connection: Connection,
        now: UnixTime,
    ) -> Result<Principal, Deny> {
        if chain.is_empty() {
            let tenant = self.options.anonymous.clone().ok_or(Deny::NoCertificate)?;
            self.bundle.admit_anonymous(tenant.as_str(), connection, now)?;
            return Ok(Principal::anonymous(tenant).with_role(self.local_role(Role::Tenant)));
        }
        let verified = self.cache.verify_client(&self.roots, &self.bundle, chain, now)?;
        let role = self.bundle.admit_client(&verified.leaf, verified.issuer, connection, now)?;
        Ok(self.principal(&verified, role))
    }

    fn principal(&self, verified: &VerifiedChain, role: Role) -> Principal {
        let role = self.narrowed(&verified.leaf.tenant, role);
        Principal::from_leaf(verified.leaf.clone(), role, verified.issuer, verified.fingerprint)
    }

    /// Returns the role that the agents of a tenant have on this node.
    pub(crate) fn role_of(&self, tenant: &TenantId) -> Role {
        let is_listed = self.bundle.is_superuser(tenant.as_str());
        self.narrowed(tenant, if is_listed { Role::Superuser } else { Role::Tenant })
    }

    /// Applies the local options to the role that the bundle gives a tenant.
    fn narrowed(&self, tenant: &TenantId, role: Role) -> Role {
        let is_excluded_here = self.options.superusers.as_ref().is_some_and(|here| !here.contains(tenant));
        self.local_role(if role == Role::Superuser && is_excluded_here { Role::Tenant } else { role })
    }

    /// Turns a tenant's role into [`Role::Unchecked`] if security is disabled and the fabric has at most one ordinary
    /// tenant.
    fn local_role(&self, role: Role) -> Role {
        let is_unchecked = self.options.unchecked && self.bundle.ordinary_tenant_count() <= 1;
        if role == Role::Tenant && is_unchecked { Role::Unchecked } else { role }
    }

    /// Verifies a presented chain, leaf first, or returns the cached result. The own CAs of tenants do not count here.
    ///
    /// # Errors
    /// The reason why no path leads to a root, or why the leaf's name is invalid.
    pub fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Arc<VerifiedChain>, Deny> {
        self.cache.verify(&self.roots, chain, usage, now)
    }
}

#[cfg(test)]
mod tests;
