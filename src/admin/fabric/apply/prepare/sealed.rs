//! Keeps or replaces the encryption keys of *sealed* tenants, whose payloads only chosen brokers (the *members*) may
//! read, for the next version of the signed rules.
//!
//! A tenant keeps the key of the newest bundle as long as its members and their leaf keys are unchanged. Otherwise it
//! gets a new key, because the signer cannot decrypt the old key, and a replaced key must never be used again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use glocal_core::access::bundle::{Bundle, Revocation, Sealing};
use glocal_core::access::identity::leaf_name;
use glocal_core::name::NodeId;
use glocal_pki::tenant_key;
use glocal_pki::wrap::WrappingKey;
use rcgen::PublicKeyData as _;
use rustls_pki_types::CertificateDer;

use super::Work;
use crate::apply::shown_certificate;
use crate::bundle::{Contents, Issuers};
use crate::error::ApplyError;
use crate::files::FileError;
use crate::pki;
use crate::plan::tenants_of;
use crate::plan::{NodePlan, TenantPlan};
use crate::words::join_first_few;

const NOT_P256: &str = "has a key that is not of P-256, which a broker in sealed_at needs; give the broker a new key";

/// A member with its leaf key, if it has a valid one.
type Recipient = (NodeId, Option<WrappingKey>);

impl Work<'_> {
    /// Adds the keys of sealed tenants to the contents of the next bundle.
    pub(super) fn seal(
        &mut self,
        contents: &mut Contents,
        issuers: &Issuers,
        newest: Option<&Bundle>,
    ) -> Result<(), ApplyError> {
        let plan = self.plan;
        let sealed: Vec<&TenantPlan> = plan.tenants.iter().filter(|tenant| tenant.is_sealed()).collect();
        if let Some(id) = self.options.rotate.iter().find(|id| sealed.iter().all(|tenant| tenant.id != **id)) {
            let text = format!("the plan has no sealed tenant '{id}'");
            self.conflicts.push(FileError::at(Path::new("--rotate"))(text));
        }
        if sealed.is_empty() {
            return Ok(());
        }

        let revocations = contents.revocations_of_brokers(&plan.operator)?;
        let mut leaf_keys = BTreeMap::new();
        for node in plan.nodes.iter().filter(|node| sealed.iter().any(|tenant| tenant.may_decrypt_at(&node.id))) {
            leaf_keys.extend(self.leaf_key(node, issuers, &revocations)?.map(|key| (&node.id, key)));
        }
        let mut sealings = BTreeMap::new();
        for tenant in sealed {
            let recipient = |node: &NodeId| (node.clone(), leaf_keys.get(node).copied());
            let members: Vec<Recipient> = tenant.sealed_at.iter().map(recipient).collect();
            let held = newest.and_then(|bundle| bundle.section(tenant.id.as_str())?.sealing());
            let kept = held.filter(|held| has_members(held, &members) && !self.options.rotate.contains(&tenant.id));
            let sealing = match kept {
                Some(kept) => kept,
                None => self.new_tenant_key(tenant, &members)?,
            };
            sealings.insert(tenant.id.clone(), sealing);
        }
        Ok(contents.seal(&sealings)?)
    }

    /// Generates a key for a sealed tenant, and reports the members that do not get it.
    fn new_tenant_key(&mut self, tenant: &TenantPlan, members: &[Recipient]) -> Result<Sealing, ApplyError> {
        let id = &tenant.id;
        let keyless = join_first_few(members.iter().filter(|(_, key)| key.is_none()).map(|(node, _)| node));
        if !keyless.is_empty() {
            self.notes.push(format!(
                "tenant '{id}': the new key is not for {keyless}, because a member needs a certificate that is not revoked; a \
                 controller replaces the key when the broker joins"
            ));
        }
        let relays = |node: &&NodeId| !tenant.may_decrypt_at(node) && tenants_of(self.plan, node).contains(id);
        if let Some(resigner) = self.plan.resigner.as_ref().filter(relays) {
            self.warnings.push(format!(
                "{resigner} relays the sealed tenant '{id}', but it signs the rules, so it could make itself a member. Against a takeover \
                 of that broker, use a controller that carries no tenants, or seal end to end"
            ));
        }
        Ok(tenant_key::generate(&self.plan.fabric, id, members)?)
    }

    /// Returns the key that a broker has after this apply. Returns `None` if the broker has not joined, or is revoked.
    fn leaf_key(
        &mut self,
        node: &NodePlan,
        issuers: &Issuers,
        revocations: &[Revocation],
    ) -> Result<Option<WrappingKey>, ApplyError> {
        let directory = PathBuf::from("nodes").join(node.directory());
        // A broker that is about to join may still run with its copied files.
        let shown = if node.join { Some(shown_certificate(&node.id)) } else { None };
        for path in shown.into_iter().chain([directory.join("node.pem")]) {
            let Some(der) = self.certificate(&path)? else { continue };
            if !is_unrevoked(&der, &node.id, issuers, revocations) {
                return Ok(None);
            }
            return match WrappingKey::of(&der) {
                Some(key) => Ok(Some(key)),
                None => self.refuse(&path, NOT_P256),
            };
        }
        if node.join {
            return Ok(None);
        }

        // This apply issues the certificate.
        let path = directory.join("node.key");
        let spki = match self.key(&path) {
            Some(key) => key.subject_public_key_info(),
            None => self.early_keys.entry(path.clone()).or_insert(pki::new_key()?).subject_public_key_info(),
        };
        match WrappingKey::from_spki(&spki) {
            Some(key) => Ok(Some(key)),
            None => self.refuse(&path, NOT_P256),
        }
    }
}

/// Returns true if a certificate is that of `node`, and is not revoked. Its expiry does not count, because a renewal
/// keeps the key.
fn is_unrevoked(der: &CertificateDer<'_>, node: &NodeId, issuers: &Issuers, revocations: &[Revocation]) -> bool {
    let Ok(name) = leaf_name(der) else { return false };
    let is_revoked = |issuer| revocations.iter().any(|revocation| revocation.covers(&name, issuer));
    name.node.as_ref() == Some(node) && !issuers.keys_of(node.region()).any(is_revoked)
}

/// Returns true if a key was made for exactly these members and leaf keys.
fn has_members(sealing: &Sealing, members: &[Recipient]) -> bool {
    let held = sealing.members.iter().map(|member| (&member.node, member.copy.as_ref().map(|copy| &copy.public)));
    held.eq(members.iter().map(|(node, key)| (node, key.as_ref().map(WrappingKey::point))))
}
