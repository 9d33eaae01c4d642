//! Verifies peers' certificates for rustls, with the current [`Trust`].
//!
//! The port decides the type of a connection: clients on native ports, and brokers on the bridge port. A dialler
//! accepts one broker only. Host names are never compared. The URI SAN identifies a broker.

use std::sync::Arc;

use glocal_client::dial::Foreign;
use glocal_core::access::identity::{Principal, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_os::clock::unix_now;
use glocal_os::live::Live;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName};

use super::provider::signature_algorithms;
use super::refusal::refuse;
use super::{Trust, Usage};

/// Verifier for the peers of one kind of connection. It uses the current trust epoch.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    pub(super) trust: Live<Trust>,
    pub(super) expected: Expected,
}

/// Peers that a verifier accepts.
#[derive(Debug)]
pub(super) enum Expected {
    /// Clients on the native, NATS and HTTP ports. They need a certificate, unless an anonymous tenant is configured.
    Client,
    /// Clients on `mqtt_port`, with the same rules as [`Self::Client`].
    Device,
    /// Peers on `enroll_port`. They may have no certificate, or an expired one. The handshake only proves possession of
    /// the key. The handler of each request verifies the chain, and reports the reason for a refusal.
    Applicant,
    /// Brokers that dial the bridge port.
    Dialler,
    /// Brokers that open a tunnel. The certificate of a single tenant is only valid inside it.
    Neighbour,
    /// The one broker that this side dials. On the connection of a single tenant, it may present a certificate for this
    /// tenant.
    Broker(NodeId, Option<TenantId>),
    /// The one broker to which this side opens a tunnel. A middlebox may respond in its place.
    Tunnel(NodeId),
}

impl PeerVerifier {
    /// Verifies a presented chain. Counts a refusal, and converts it to a rustls error.
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: rustls_pki_types::UnixTime,
    ) -> Result<(), Error> {
        let trust = self.trust.now();
        let chain: Vec<_> = std::iter::once(leaf).chain(intermediates).cloned().collect();
        let now = UnixTime(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
        let (port, result) = match &self.expected {
            Expected::Client => ("native", trust.identify_client(&chain, now)),
            Expected::Device => ("mqtt", trust.identify_client(&chain, now)),
            Expected::Applicant => return Ok(()),
            Expected::Dialler => ("bridge", trust.identify_dialler(&chain, now)),
            Expected::Neighbour => ("tunnel", trust.identify_node(&chain, Usage::Client, now)),
            Expected::Broker(node, tenant) => ("dial", identify_broker(&trust, node, tenant.as_ref(), &chain, now)),
            Expected::Tunnel(node) => ("dial", identify_broker(&trust, node, None, &chain, now)),
        };
        let Err(reason) = result else {
            trust.forget_unproved(leaf);
            return Ok(());
        };
        let uid = glocal_pki::fingerprint(leaf).uid();
        trust.refusals().record_with(reason, port, &uid, || self.remark(&trust, reason, &chain, now));
        // The refusal of a client outside its validity is deferred until it has proved possession of its key.
        if self.is_for_clients() && trust.await_proof(&chain, reason, now) {
            return Ok(());
        }
        Err(match self.describe_foreign(reason, leaf) {
            Some(foreign) => CertificateError::Other(OtherError(Arc::new(foreign))).into(),
            None => refuse(reason),
        })
    }

    const fn is_for_clients(&self) -> bool {
        matches!(self.expected, Expected::Client | Expected::Device)
    }

    /// Refuses a client that has proved possession of an expired or not yet valid certificate, see [`super::unproved`].
    fn check_after_proof(&self, leaf: &CertificateDer<'_>) -> Result<(), Error> {
        if self.is_for_clients() { self.trust.now().note_proof(leaf, unix_now()).map_err(refuse) } else { Ok(()) }
    }

    /// Returns a remark for the log about a refused client: its name if the fabric has certified it, or the likely
    /// mistake.
    fn remark(&self, trust: &Trust, reason: Deny, chain: &[CertificateDer<'_>], now: UnixTime) -> Option<String> {
        if self.is_for_clients()
            && matches!(reason, Deny::CertUntrusted | Deny::IssuerBinding)
            && let Some(advice) = trust.own_ca_advice(chain, now)
        {
            return Some(advice.to_string());
        }
        match (&self.expected, reason, chain) {
            (Expected::Client | Expected::Device, Deny::CertExpired | Deny::CertRevoked, [leaf, ..]) => {
                let while_valid = leaf_name(leaf).ok()?.not_before;
                let name = glocal_pki::verify_client(trust.roots(), trust.bundle(), chain, while_valid).ok()?.leaf;
                Some(format!("it is that of {}/{}/{}, and ends at {}", name.tenant, name.region?, name.agent?, name.not_after))
            }
            (Expected::Client | Expected::Device, Deny::CertUntrusted, [_]) => Some(
                "the client has sent no CA with it; unless it can send all of agent.pem, give a broker of its tenant an mqtt_port in the plan; \
                 a tenant's own CA needs 'glocal fabric add tenant TENANT --ca FILE'"
                    .to_owned(),
            ),
            _ => None,
        }
    }

    /// Describes a refused certificate that a tunnel's server has presented, if it belongs to no fabric.
    fn describe_foreign(&self, reason: Deny, leaf: &CertificateDer<'_>) -> Option<Foreign> {
        let is_unknown = matches!(reason, Deny::CertUntrusted | Deny::CertMalformed | Deny::CertUsage);
        if is_unknown && matches!(self.expected, Expected::Tunnel(_)) { Foreign::of(leaf) } else { None }
    }
}

/// Checks that a dialled broker is `expected`. With `tenant`, it may also present its certificate for that tenant.
fn identify_broker(
    trust: &Trust,
    expected: &NodeId,
    tenant: Option<&TenantId>,
    chain: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<Principal, Deny> {
    let principal = trust.identify_node(chain, Usage::Server, now).or_else(|reason| match tenant {
        Some(tenant) if reason == Deny::IssuerBinding => {
            let principal = trust.identify_tenant_leaf(chain, Usage::Server, now)?;
            if principal.tenant() == tenant { Ok(principal) } else { Err(reason) }
        }
        _ => Err(reason),
    })?;
    if principal.node() == Some(expected) { Ok(principal) } else { Err(Deny::UnknownNode) }
}

impl ClientCertVerifier for PeerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        match self.expected {
            Expected::Applicant => false,
            Expected::Client | Expected::Device => self.trust.now().options.anonymous.is_none(),
            Expected::Dialler | Expected::Neighbour | Expected::Broker(..) | Expected::Tunnel(_) => true,
        }
    }

    /// Returns no CA names. A list would reveal the tenants' own CAs to unauthenticated peers, and clients withhold a
    /// certificate whose CA is not listed.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: rustls_pki_types::UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let valid = verify_tls12_signature(message, cert, dss, &signature_algorithms())?;
        self.check_after_proof(cert).map(|()| valid)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let valid = verify_tls13_signature(message, cert, dss, &signature_algorithms())?;
        self.check_after_proof(cert).map(|()| valid)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: rustls_pki_types::UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &signature_algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &signature_algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
    }
}
