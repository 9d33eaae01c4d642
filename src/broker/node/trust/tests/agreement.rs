//! Tests that a broker and `glocal pki verify` give the same verdict on every chain, with the same principal or reason.

use glocal_core::access::bundle::{Head, Revocation};
use glocal_fabric::explain::explain;
use glocal_wire::bundle::Envelope;
use rcgen::ExtendedKeyUsagePurpose;

use super::*;

/// Broker, and the signed bundle that both it and `glocal pki verify` use.
pub(super) struct Judges {
    pub(super) trust: Trust,
    envelope: Envelope,
}

impl Judges {
    pub(super) fn new(fabric: &Fabric, roots: Roots, change: impl FnOnce(&mut Head, &mut Vec<Section>)) -> Self {
        let envelope = fabric.envelope(change);
        let bundle = load_bundle(&envelope.encode().unwrap(), &roots, 0, unix_now()).unwrap();
        let identity = fabric.identity("region-a/a1");
        Self { trust: Trust::new(roots, Arc::new(bundle), identity, plain(), unix_now()).unwrap(), envelope }
    }

    /// Returns the verdict of the broker's client port. Checks that `glocal pki verify` agrees.
    pub(super) fn verdict(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<Principal, Deny> {
        let as_client = self.trust.identify_client(chain, now);
        // The tool reports the port for which a certificate is valid.
        let broker = match as_client {
            Err(Deny::NodeOnClientPort) => self.trust.identify_dialler(chain, now),
            _ => as_client.clone(),
        };
        let tool = explain(chain, self.trust.configured_roots(), &self.envelope, now);
        assert_eq!(tool.principal.clone().ok_or(tool.deny()), broker.map_err(Some), "{:#?}", tool.steps);
        as_client
    }
}

#[test]
fn a_broker_and_the_tool_agree_on_every_chain() {
    let fabric = Fabric::with_root(&valid(authority_params("demo root"), -60, 43_200));
    let foreign = Fabric::new();
    let expired = issue(&valid(agent("acme", "region-a", "x"), -60, -1), &fabric.region_a).chain;
    // The leaf has ended a second before its own reading of the clock, so this reading must be the later one.
    let now = unix_now();
    let honest = fabric.agent("acme", "region-a", "x");
    let revoked = fabric.agent("acme", "region-a", "y");
    let judges = Judges::new(&fabric, fabric.roots(), |_, sections| {
        let serial = leaf_name(&revoked.chain[0]).unwrap().serial;
        sections[0].revocations.push(Revocation::Serial { issuer: authority_key(&fabric.region_a), serial });
    });
    let of = |params: &rcgen::CertificateParams| issue(params, &fabric.region_a).chain;
    let mut server = agent("acme", "region-a", "x");
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let mut for_tenant = broker("global/g1");
    for_tenant.distinguished_name.push(DnType::OrganizationName, "acme");
    let [leaf, ca] = [0, 1].map(|at| honest.chain[at].clone());
    let root = fabric.root.der().clone();
    let padded =
        |count: usize| std::iter::once(leaf.clone()).chain(std::iter::repeat_n(ca.clone(), count - 1)).collect();
    let after_root = UnixTime(now.0 + 50_000);
    let cases: Vec<(&str, Vec<CertificateDer<'_>>, UnixTime, Option<Deny>)> = vec![
        ("an agent", honest.chain.clone(), now, None),
        ("a broker", fabric.broker("global/g1").chain, now, Some(Deny::NodeOnClientPort)),
        ("a broker for a tenant", issue(&for_tenant, &fabric.global).chain, now, Some(Deny::NodeOnClientPort)),
        ("an expired root", honest.chain.clone(), after_root, Some(Deny::CertExpired)),
        ("before the root", honest.chain.clone(), UnixTime(now.0 - 1_000), Some(Deny::CertNotYetValid)),
        ("4 certificates", padded(4), now, None),
        ("5 certificates", padded(5), now, Some(Deny::Limit)),
        ("8 certificates", padded(8), now, Some(Deny::Limit)),
        ("a server's usage", of(&server), now, Some(Deny::CertUsage)),
        ("an expired leaf", expired, now, Some(Deny::CertExpired)),
        ("a foreign root", foreign.agent("acme", "region-a", "x").chain, now, Some(Deny::CertUntrusted)),
        ("revoked", revoked.chain.clone(), now, Some(Deny::CertRevoked)),
        ("the root before the CA", vec![leaf.clone(), root, ca.clone()], now, None),
        ("the CA before the leaf", vec![ca, leaf.clone()], now, Some(Deny::CertUsage)),
        ("no CA", vec![leaf], now, Some(Deny::CertUntrusted)),
        ("an unknown tenant", of(&agent("gamma", "region-a", "x")), now, Some(Deny::UnknownTenant)),
        ("nothing", vec![], now, Some(Deny::NoCertificate)),
    ];
    for (what, chain, at, expected) in cases {
        assert_eq!(judges.verdict(&chain, at).err(), expected, "{what}");
    }
}

#[test]
fn a_root_that_the_bundle_does_not_list_counts_for_neither() {
    let fabric = Fabric::new();
    let other = Fabric::new();
    let roots = fabric.root.pem() + &other.root.pem();
    let roots = roots_from_pem(roots.as_bytes(), unix_now()).unwrap();
    let judges = Judges::new(&fabric, roots, |_, sections| {
        sections[0].issuers.push(IssuerEntry { key: authority_key(&other.region_a), regions: vec![label("region-a")] });
    });
    let chain = other.agent("acme", "region-a", "x").chain;
    assert_eq!(judges.verdict(&chain, unix_now()), Err(Deny::CertUntrusted));
}
