//! Compact encoding of a client's identity. It is stored with MQTT sessions and messages, so that permissions and
//! revocations can be checked long after the connection has closed.

use bytes::{Buf as _, BufMut as _};

use super::{KeyId, LeafName, Principal, Role};
use crate::name::{Label, TenantId};
use crate::time::UnixTime;

/// A client's identity, and the certificate fields that revocation checks need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    /// The certificate. The encoded form omits its expiry.
    pub leaf: LeafName,
    /// Key that issued the certificate. For a client of another broker, only the announced prefix is known, and the
    /// rest is zero.
    pub issuer: KeyId,
}

/// Initial capacity of an encoded credential. It suffices for names of usual length.
const ENCODED_BYTES_TYPICAL: usize = 128;

impl Credential {
    /// Returns the credential of a principal, including the expiry, or `None` if the principal has no certificate.
    #[must_use]
    pub fn of(principal: &Principal) -> Option<Self> {
        let not_after = principal.not_after?;
        let Self { leaf, issuer } = Self::decode(&Self::encode(principal), not_after)?;
        Some(Self { leaf: LeafName { not_after, ..leaf }, issuer })
    }

    /// Returns the encoded credential of a principal: tenant, region, agent and serial number, each with a one-byte
    /// length prefix, and then the certificate's issuer and start of validity, if they are known.
    #[must_use]
    pub fn encode(principal: &Principal) -> Vec<u8> {
        let Principal { tenant, region, agent, serial, issuer, not_before, .. } = principal;
        let [region, agent] = [region, agent].map(|label| label.as_ref().map_or("", Label::as_str).as_bytes());
        let agent = principal.unusable_name().map_or(agent, str::as_bytes);
        let mut out = Vec::with_capacity(ENCODED_BYTES_TYPICAL);
        for text in [tenant.as_str().as_bytes(), region, agent, serial.as_deref().unwrap_or_default()] {
            let length = u8::try_from(text.len()).unwrap_or(u8::MAX);
            out.put_u8(length);
            out.extend(text.iter().take(length.into()));
        }
        if let Some((issuer, not_before)) = issuer.zip(*not_before) {
            out.put_slice(&issuer.0);
            out.put_i64(not_before.0);
        }
        out
    }

    /// Returns the encoded credential of a sender, from the names and the `uid` that its broker has announced.
    #[must_use]
    pub fn encode_announced(names: &Principal, uid: &str) -> Vec<u8> {
        Self::encode(&names.clone().with_announced(uid))
    }

    /// Reverses [`Self::encode`]. If the start of validity is unknown, it is set to `used_at`, a time at which the
    /// certificate was in use.
    #[must_use]
    pub fn decode(mut rest: &[u8], used_at: UnixTime) -> Option<Self> {
        let tenant = TenantId::parse(std::str::from_utf8(take_field(&mut rest)?).ok()?).ok()?;
        let region = parse_label(take_field(&mut rest)?);
        let name = take_field(&mut rest)?;
        let agent = parse_label(name);
        let unusable_name = match std::str::from_utf8(name) {
            Ok(name) if agent.is_none() && !name.is_empty() => Some(Box::from(name)),
            _ => None,
        };
        let serial = take_field(&mut rest)?.to_vec();
        let (issuer, not_before) = match rest.split_first_chunk() {
            Some((issuer, mut start)) => (KeyId(*issuer), UnixTime(start.try_get_i64().ok()?)),
            None => (KeyId([0; 32]), used_at),
        };
        let leaf = LeafName {
            tenant,
            region,
            agent,
            unusable_name,
            node: None,
            serial,
            not_before,
            not_after: UnixTime(i64::MAX),
        };
        Some(Self { leaf, issuer })
    }

    /// Returns the client as a principal. `role` is the role of the client's tenant.
    #[must_use]
    pub fn principal(&self, role: Role) -> Principal {
        let LeafName { tenant, region, agent, .. } = &self.leaf;
        let named = Principal::announced(tenant.clone(), region.clone(), agent.clone());
        Principal { unusable_name: self.leaf.unusable_name.clone(), ..named.with_role(role) }
    }
}

/// Reads one field with a one-byte length prefix.
fn take_field<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = bytes.try_get_u8().ok()?;
    bytes.split_off(..usize::from(length))
}

fn parse_label(bytes: &[u8]) -> Option<Label> {
    Label::parse(std::str::from_utf8(bytes).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::super::Fingerprint;
    use super::*;

    #[test]
    fn a_credential_keeps_what_a_revocation_needs() {
        let tenant = TenantId::parse("acme").unwrap();
        let [region, agent] = ["east", "alice"].map(|text| Label::parse(text).ok());
        let (not_before, not_after) = (UnixTime(5), UnixTime(i64::MAX));
        let leaf = LeafName {
            tenant,
            region,
            agent,
            unusable_name: None,
            node: None,
            serial: vec![1, 2],
            not_before,
            not_after,
        };
        let principal = Principal::from_leaf(leaf.clone(), Role::Tenant, KeyId([7; 32]), Fingerprint([8; 32]));
        let local = Credential::decode(&Credential::encode(&principal), UnixTime(9)).unwrap();
        assert_eq!(local, Credential { leaf, issuer: KeyId([7; 32]) });

        let announced = local.principal(Role::Tenant);
        let remote = Credential::decode(&Credential::encode(&announced), UnixTime(9)).unwrap();
        assert_eq!((remote.principal(Role::Tenant), remote.leaf.not_before), (announced, UnixTime(9)));
        assert_eq!(Credential::decode(b"", UnixTime(9)), None);
    }
}
