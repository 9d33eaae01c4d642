//! Signs this broker's link-state records, and verifies those of other brokers. The signing key, the *link key*, is
//! generated for one run of the broker (*incarnation*), and certified with the key of the broker's certificate.

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use glocal_core::mesh::topology::{LinkCertifier, LinkCrypto, LinkKey, PublicKey, Signature};
use glocal_core::name::{Label, NodeId};
use glocal_os::clock::unix_now;
use rustls_pki_types::CertificateDer;

use super::{NodeIdentity, Usage};

/// Function that verifies a chain with the current trust epoch, and returns the broker to which it belongs.
pub(crate) type Admit = Box<dyn Fn(&[CertificateDer<'_>], Usage) -> Option<NodeId> + Send>;

/// Link key of this node, certified by its leaf certificate.
pub struct NodeLinkCrypto {
    pair: Ed25519KeyPair,
    own: LinkKey,
    admit: Admit,
}

impl std::fmt::Debug for NodeLinkCrypto {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeLinkCrypto").field("own", &self.own.node).finish_non_exhaustive()
    }
}

/// Reason why a node has no link key.
#[derive(Debug, thiserror::Error)]
pub enum LinkKeyError {
    /// The key could not be generated.
    #[error("no link key could be made")]
    Make,
    /// The node's private key cannot sign.
    #[error("the broker's key does not sign its link key")]
    Sign(#[source] rustls::Error),
}

impl NodeLinkCrypto {
    /// Generates the link key for one incarnation of this node, and signs it with the node's own key.
    ///
    /// # Errors
    /// An error if no key can be generated, or if the node's key cannot sign.
    pub fn generate(
        fabric: &Label,
        identity: &NodeIdentity,
        incarnation: u64,
        admit: Admit,
    ) -> Result<Self, LinkKeyError> {
        let pair = Ed25519KeyPair::generate().map_err(|_| LinkKeyError::Make)?;
        let key: PublicKey = pair.public_key().as_ref().try_into().map_err(|_| LinkKeyError::Make)?;
        let bytes = LinkKey::signed_bytes(fabric, identity.node(), incarnation, &key);
        let (chain, signature) = certify(identity, &bytes).map_err(LinkKeyError::Sign)?;
        let own = LinkKey { node: identity.node().clone(), incarnation, key, chain, signature };
        Ok(Self { pair, own, admit })
    }
}

impl LinkCertifier for NodeIdentity {
    fn certify(&self, bytes: &[u8]) -> Option<(Vec<Vec<u8>>, Vec<u8>)> {
        certify(self, bytes)
            .inspect_err(|error| tracing::error!("the broker's key does not sign its link key: {error}"))
            .ok()
    }
}

/// Returns a node's chain, and its signature over `bytes`.
fn certify(identity: &NodeIdentity, bytes: &[u8]) -> Result<(Vec<Vec<u8>>, Vec<u8>), rustls::Error> {
    let schemes = super::provider::signature_algorithms().supported_schemes();
    let signer = identity.certified_key().key.choose_scheme(&schemes);
    let signature = signer.ok_or_else(|| rustls::Error::General("no scheme fits".to_owned()))?.sign(bytes)?;
    Ok((identity.chain().iter().map(|certificate| certificate.to_vec()).collect(), signature))
}

impl LinkCrypto for NodeLinkCrypto {
    fn own_key(&self) -> LinkKey {
        self.own.clone()
    }

    fn sign(&self, bytes: &[u8]) -> Signature {
        let mut out = [0; 64];
        for (slot, byte) in out.iter_mut().zip(self.pair.sign(bytes).as_ref()) {
            *slot = *byte;
        }
        out
    }

    fn admits(&self, key: &LinkKey) -> bool {
        let chain: Vec<CertificateDer<'_>> = key.chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
        [Usage::Client, Usage::Server].iter().any(|usage| (self.admit)(&chain, *usage).as_ref() == Some(&key.node))
    }

    fn verify_key(&self, key: &LinkKey, bytes: &[u8]) -> bool {
        let Some(leaf) = key.chain.first().map(|der| CertificateDer::from(der.as_slice())) else { return false };
        glocal_pki::has_signed(&leaf, bytes, &key.signature)
    }

    fn is_own(&self, key: &LinkKey) -> bool {
        // A renewed certificate may contain the same key.
        let key_of = |chain: &[Vec<u8>]| glocal_pki::key_of(&CertificateDer::from(chain.first()?.as_slice()));
        let own = key_of(&self.own.chain);
        own.is_some() && own == key_of(&key.chain)
    }

    fn verify(&self, key: &PublicKey, bytes: &[u8], signature: &Signature) -> bool {
        UnparsedPublicKey::new(&ED25519, key).verify(bytes, signature).is_ok()
    }
}

/// Returns a function that checks, with the current value of `trust`, that a chain belongs to a broker of the fabric.
pub fn admit_by<T>(trust: impl Fn() -> T + Send + 'static) -> Admit
where
    T: std::ops::Deref<Target = super::Trust>,
{
    Box::new(move |chain, usage| trust().admit_broker(chain, usage, unix_now()).ok())
}
