//! Encodes the key distribution of a *sealed* tenant, whose payloads only certain brokers, its *members*, can decrypt.
//! This extension of the signed rules lists the members, and the tenant key encrypted for each of them.
//!
//! ```text
//! key id [8] · members, each: length u8 · name · has a copy u8 · [public key [65] · wrapped key [113]]
//! ```

use super::{BundleError, Extension, SEALED, Section, Site};
use crate::limits::SEAL_MEMBERS_MAX;
use crate::name::NodeId;

/// Random id of a tenant key. A new id is generated whenever the members or their leaf keys change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TenantKeyId(pub [u8; 8]);

/// Members and key of a sealed tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sealing {
    /// Id of the tenant key.
    pub key_id: TenantKeyId,
    /// Brokers that may see the tenant's payloads, in strictly ascending order.
    pub members: Vec<Member>,
}

/// Broker that may see a sealed tenant's payloads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The broker.
    pub node: NodeId,
    /// The broker's copy of the tenant key; `None` if the broker has not joined yet, or is revoked.
    pub copy: Option<KeyCopy>,
}

/// Tenant key, encrypted for one leaf key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyCopy {
    /// The leaf key, as an uncompressed point of P-256.
    pub public: [u8; PUBLIC_KEY_BYTES],
    /// Output of HPKE.
    pub wrapped: [u8; WRAPPED_KEY_BYTES],
}

/// Size of an uncompressed point of P-256.
const PUBLIC_KEY_BYTES: usize = 65;
/// Size of a tenant key after encryption with HPKE, including the encapsulated key and the tag.
const WRAPPED_KEY_BYTES: usize = 113;

impl Sealing {
    /// Returns the entry of a broker, if it is a member.
    #[must_use]
    pub fn member(&self, node: &NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == *node)
    }

    /// Returns the extension with these contents.
    #[must_use]
    pub fn to_extension(&self) -> Extension {
        let mut bytes = self.key_id.0.to_vec();
        for Member { node, copy } in &self.members {
            let name = node.to_string();
            // A name has at most 127 bytes.
            bytes.push(u8::try_from(name.len()).unwrap_or(u8::MAX));
            bytes.extend_from_slice(name.as_bytes());
            bytes.push(copy.is_some().into());
            if let Some(KeyCopy { public, wrapped }) = copy {
                bytes.extend_from_slice(public);
                bytes.extend_from_slice(wrapped);
            }
        }
        Extension { kind: SEALED, critical: true, bytes }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (key_id, mut rest) = bytes.split_first_chunk()?;
        let mut members = Vec::new();
        while !rest.is_empty() && members.len() < SEAL_MEMBERS_MAX {
            let member;
            (member, rest) = take_member(rest)?;
            members.push(member);
        }
        let is_valid = rest.is_empty() && !members.is_empty() && members.is_sorted_by(|a, b| a.node < b.node);
        if is_valid { Some(Self { key_id: TenantKeyId(*key_id), members }) } else { None }
    }
}

/// Decodes one member, and returns it with the remaining bytes.
fn take_member(bytes: &[u8]) -> Option<(Member, &[u8])> {
    let (length, rest) = bytes.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*length))?;
    let node = NodeId::parse(std::str::from_utf8(name).ok()?).ok()?;
    // This byte is 1 if a copy of the key follows.
    match rest.split_first()? {
        (0, rest) => Some((Member { node, copy: None }, rest)),
        (1, rest) => {
            let (public, rest) = rest.split_first_chunk()?;
            let (wrapped, rest) = rest.split_first_chunk()?;
            Some((Member { node, copy: Some(KeyCopy { public: *public, wrapped: *wrapped }) }, rest))
        }
        _ => None,
    }
}

impl Section {
    /// Returns true if only some brokers may see the tenant's payloads.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.extension(SEALED).is_some()
    }

    /// Returns the members and the key. A sealed section of a checked bundle always has them.
    #[must_use]
    pub fn sealing(&self) -> Option<Sealing> {
        Sealing::decode(self.extension(SEALED)?)
    }

    /// Adds or replaces the members and the key.
    pub fn set_sealing(&mut self, sealing: &Sealing) {
        self.extensions.retain(|extension| extension.kind != SEALED);
        self.extensions.push(sealing.to_extension());
        self.extensions.sort_by_key(|extension| extension.kind);
    }

    /// Returns true if the tenant is sealed, and the broker is not one of its members.
    #[must_use]
    pub fn is_sealed_against(&self, node: &NodeId) -> bool {
        self.is_sealed() && self.sealing().is_none_or(|sealing| sealing.member(node).is_none())
    }

    /// Checks that the extension is valid and critical, and that every broker with a store of the tenant is a member.
    pub(super) fn check_sealing(&self) -> Result<(), BundleError> {
        if !self.is_sealed() {
            return Ok(());
        }
        let sealing = match self.sealing() {
            Some(sealing) if self.critical_types().contains(&SEALED) => sealing,
            _ => return Err(BundleError::Sealing(self.tenant.clone())),
        };
        let mut homes = self.streams.iter().flat_map(|terms| terms.home.brokers());
        if let Some(home) = homes.find(|home| sealing.member(home).is_none()) {
            return Err(BundleError::SealedHome(self.tenant.clone(), home.clone()));
        }
        match self.sites.iter().filter_map(Site::broker).find(|site| sealing.member(site).is_none()) {
            Some(site) => Err(BundleError::SealedSite(self.tenant.clone(), site.clone())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{node, section};

    fn sealing(names: &[&str]) -> Sealing {
        let copy = |name: &str| name.ends_with('a').then_some(KeyCopy { public: [4; 65], wrapped: [7; 113] });
        let members = names.iter().map(|name| Member { node: node(name), copy: copy(name) }).collect();
        Sealing { key_id: TenantKeyId([9; 8]), members }
    }

    fn check(extension: Extension) -> Result<(), BundleError> {
        Section { extensions: vec![extension], ..section("acme", &[]) }.check_sealing()
    }

    #[test]
    fn members_are_read_as_they_were_written() {
        let mut section = section("acme", &[]);
        assert!(!section.is_sealed_against(&node("r/c")));
        section.set_sealing(&sealing(&["r/a", "r/b"]));
        assert_eq!(section.sealing(), Some(sealing(&["r/a", "r/b"])));
        assert_eq!(section.check_sealing(), Ok(()));
        assert!(section.is_sealed_against(&node("r/c")) && !section.is_sealed_against(&node("r/b")));
    }

    #[test]
    fn malformed_members_are_refused() {
        let good = sealing(&["r/a"]).to_extension();
        for length in 0..good.bytes.len() {
            assert!(check(Extension { bytes: good.bytes[..length].to_vec(), ..good.clone() }).is_err(), "{length}");
        }
        assert!(check(Extension { critical: false, ..good }).is_err());
        assert!(check(sealing(&["r/b", "r/a"]).to_extension()).is_err());
        assert!(check(sealing(&["r/a", "r/a"]).to_extension()).is_err());

        let names: Vec<String> = (0..=SEAL_MEMBERS_MAX).map(|number| format!("r/n{number:03}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        assert!(check(sealing(&names[1..]).to_extension()).is_ok());
        assert!(check(sealing(&names).to_extension()).is_err());
    }
}
