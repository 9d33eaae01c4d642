//! Brokers' private keys for tests and benchmarks of *sealed* tenants, whose payloads are encrypted between brokers.
//! The keys are used with the production cryptography.
//!
//! Other crates include this file by its path, because it is not part of the library.
#![allow(clippy::unwrap_used, reason = "only tests and benchmarks use this file")]

use std::collections::BTreeMap;

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
use glocal_core::access::bundle::Sealing;
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_core::seal::TenantSecret;
use glocal_pki::tenant_key;
use glocal_pki::wrap::UnwrappingKey;

/// The leaf key of each broker.
#[derive(Debug)]
pub(crate) struct Leaves(BTreeMap<NodeId, UnwrappingKey>);

impl Leaves {
    pub(crate) fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let leaf = || {
            let der: Pkcs8V1Der<'_> = PrivateKey::generate(&ECDH_P256).unwrap().as_der().unwrap();
            UnwrappingKey::new(&der.as_ref().try_into().unwrap()).unwrap()
        };
        Self(nodes.into_iter().map(|node| (node, leaf())).collect())
    }

    /// Makes a new tenant key for some of the brokers.
    pub(crate) fn seal(&self, tenant: &TenantId, is_member: impl Fn(&NodeId) -> bool) -> Sealing {
        let members = self.0.iter().filter(|(node, _)| is_member(node));
        let members: Vec<_> = members.map(|(node, leaf)| (node.clone(), Some(*leaf.public()))).collect();
        tenant_key::generate(&fabric(), tenant, &members).unwrap()
    }

    /// Decrypts a broker's copy of a tenant key.
    pub(crate) fn unwrap(&self, node: &NodeId, tenant: &TenantId, sealing: &Sealing) -> Option<Box<dyn TenantSecret>> {
        tenant_key::unwrap(&fabric(), tenant, sealing, node, self.0.get(node)?)
    }
}

fn fabric() -> Label {
    Label::parse("test").unwrap()
}
