//! Checks that the administrator who created an enrolment token still has its permissions. The token becomes invalid
//! when the administrator loses them.

use glocal_core::access::identity::{KeyId, LeafName};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_enroll::api::TokenInfo;
use glocal_fabric::own_ca;

use super::{Issuer, Refusal};
use crate::directory::tokens::{self, Creator};
use crate::names::{Holder, holder_of};

impl Issuer<'_> {
    /// Permanently invalidates the tokens whose administrators have lost their permissions. Returns the newly
    /// invalidated tokens that had not expired or had enrolled a client.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn revoke_orphaned_tokens(&self) -> Result<Vec<TokenInfo>, Refusal> {
        let removed = self.directory.removed()?;
        let mut ended = Vec::new();
        for record in tokens::list(self.directory)? {
            let (Some(by), Ok(Holder::Agent(tenant, _))) = (&record.settings.by, holder_of(&record.settings.purpose))
            else {
                continue;
            };
            // A missing section may still arrive. If the tenant was removed, all of its agents are already revoked.
            let is_known = self.bundle.section(tenant.as_str()).is_some() && !record.settings.is_removed(&removed);
            if !is_known || record.is_marked_ended() || self.has_permissions(&tenant, by) {
                continue;
            }
            let turn = tokens::lock_tokens(self.directory)?;
            // The token may have been deleted before the lock was taken.
            if tokens::find(self.directory, &record.digest)?.is_none() {
                continue;
            }
            record.mark_ended()?;
            drop(turn);
            let info = self.info(&record, &removed)?;
            if self.now.0 < record.settings.expires || !info.enrolled.is_empty() {
                ended.push(info);
            }
        }
        Ok(ended)
    }

    /// Returns true if the bundle lists the creator as an administrator, trusts the creator's CA in the creator's
    /// region, and does not revoke the creator's certificate.
    pub(super) fn has_permissions(&self, tenant: &TenantId, by: &Creator) -> bool {
        let Ok(creator) = NodeId::parse(&by.name) else { return false };
        let issuers = self.bundle.section(tenant.as_str()).map_or(&[][..], |section| &section.issuers);
        let is_trusted = issuers.iter().any(|ca| ca.key == KeyId(by.issuer) && ca.regions.contains(creator.region()));
        let certificate = LeafName {
            unusable_name: None,
            tenant: tenant.clone(),
            region: Some(creator.region().clone()),
            agent: Some(creator.agent().clone()),
            node: None,
            serial: by.serial.clone(),
            not_before: UnixTime(by.not_before),
            not_after: self.now,
        };
        is_trusted && self.is_administrator(tenant, &creator) && !self.bundle.revokes(&certificate, KeyId(by.issuer))
    }

    /// Returns the time at which the creator's certificate, or the tenant's own CA that has issued it, expires.
    pub(super) fn end_of_permissions(&self, tenant: &TenantId, by: &Creator) -> i64 {
        let cas = self.bundle.section(tenant.as_str()).map(own_ca::certificates).unwrap_or_default();
        let of_ca = cas.iter().filter(|ca| ca.key_id == KeyId(by.issuer)).map(|ca| ca.not_after.0).max();
        of_ca.into_iter().chain(by.not_after).min().unwrap_or(i64::MAX)
    }
}
