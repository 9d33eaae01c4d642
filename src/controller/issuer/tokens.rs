//! The life of a token: creation, state and end.
//!
//! A revocation does not touch tokens. Each use compares the token with the bundle instead, so it does not matter who has revoked.

use glocal_core::access::identity::{KeyId, LeafName};
use glocal_core::limits::{
    TENANT_TOKEN_USES_MAX, TENANT_TOKENS_MAX, TOKEN_RECORD_SECONDS, TOKEN_SECONDS_MAX, TOKEN_USES_MAX,
};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_enroll::api::{CreatedToken, Purpose, TokenInfo};
use glocal_enroll::{Secret, Token};
use glocal_fabric::inspect::date;
use glocal_fabric::issue::read_certificates;
use glocal_fabric::pki::{self, PkiError};

use super::{Issuer, Refusal};
use crate::directory::tokens::{self, Creator, Record, Terms};
use crate::names::{Holder, holder_of};

/// State of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Open,
    Used,
    Expired,
    /// Its name or its creator was revoked after its creation.
    Revoked,
}

impl Issuer<'_> {
    /// Checks the limits of a token's terms.
    ///
    /// # Errors
    /// [`Refusal::Invalid`].
    pub fn check_terms(purpose: &Purpose, uses: u32, ttl_s: u64) -> Result<(), Refusal> {
        let invalid = |text: String| Err(Refusal::Invalid(text));
        if !(1..=TOKEN_SECONDS_MAX.unsigned_abs()).contains(&ttl_s) {
            return invalid(format!("a token lasts from 1 second to {} days", TOKEN_SECONDS_MAX / 86_400));
        }
        if !(1..=TOKEN_USES_MAX).contains(&uses) {
            return invalid(format!("a token has from 1 to {TOKEN_USES_MAX} uses"));
        }
        if uses > 1 && (purpose.broker || !purpose.name.ends_with('*')) {
            return invalid(
                "several uses need an agent's name that ends with '*', so that each gets a name of its own".to_owned(),
            );
        }
        Ok(())
    }

    /// Makes a token. If an administrator asks, the caller has checked that the name is of its tenant.
    ///
    /// # Errors
    /// [`Refusal`], also if the bundle would refuse the token's certificates.
    pub fn create_token(
        &self,
        purpose: Purpose,
        uses: u32,
        ttl_s: u64,
        by: Option<Creator>,
    ) -> Result<CreatedToken, Refusal> {
        Self::check_terms(&purpose, uses, ttl_s)?;
        let holder = holder_of(&purpose).map_err(Refusal::Invalid)?;
        self.check(&holder)?;
        if let (Some(_), Holder::Agent(tenant, place)) = (&by, &holder) {
            if self.is_administrator(tenant, place) {
                return Err(Refusal::Forbidden("only the operator makes tokens for administrators".to_owned()));
            }
            self.check_room(tenant, uses)?;
        }
        let secret = Secret(pki::random()?);
        let token = self.token(&holder, secret)?;
        let terms =
            Terms { purpose, uses, created: self.now.0, expires: self.now.0.saturating_add_unsigned(ttl_s), by };
        let record = tokens::create(self.directory, secret.digest(), terms)?;
        Ok(CreatedToken { token: token.to_string(), info: self.info(&record)? })
    }

    /// Returns the tokens of one tenant's agents, or all.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn tokens(&self, tenant: Option<&TenantId>) -> Result<Vec<TokenInfo>, Refusal> {
        self.records(tenant)?.iter().map(|record| self.info(record)).collect()
    }

    /// Ends a token of one tenant's agents, or any. If it has enrolled somebody, its record stays as an expired one.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] also for a token of another tenant.
    pub fn delete_token(&self, tenant: Option<&TenantId>, id: &str) -> Result<TokenInfo, Refusal> {
        let record = self.records(tenant)?.into_iter().find(|record| record.id() == id);
        let mut record = record.ok_or_else(|| Refusal::NotFound("there is no token with this id".to_owned()))?;
        let _turn = tokens::turn(self.directory)?;
        // A thief of an administrator's key must not be able to hide the agents that it has enrolled.
        record.set_terms(Terms { expires: record.terms.expires.min(self.now.0), ..record.terms.clone() })?;
        let info = self.info(&record)?;
        if info.enrolled.is_empty() {
            record.delete()?;
        }
        Ok(info)
    }

    /// Deletes the records of tokens that expired long ago.
    pub(crate) fn sweep_tokens(&self) -> Result<(), Refusal> {
        for record in self.records(None)? {
            if self.now.0 - record.terms.expires > TOKEN_RECORD_SECONDS {
                let _turn = tokens::turn(self.directory)?;
                record.delete()?;
            }
        }
        Ok(())
    }

    /// Returns true if the bundle lists an agent as an administrator of its tenant.
    pub(crate) fn is_administrator(&self, tenant: &TenantId, place: &NodeId) -> bool {
        self.bundle.section(tenant.as_str()).is_some_and(|section| section.administrators.agents.contains(place))
    }

    pub(super) fn state(&self, record: &Record) -> Result<State, Refusal> {
        let terms = &record.terms;
        Ok(if record.count()? >= terms.uses as usize {
            State::Used
        } else if self.now.0 >= terms.expires {
            State::Expired
        } else if self.is_revoked(terms)? {
            State::Revoked
        } else {
            State::Open
        })
    }

    fn is_revoked(&self, terms: &Terms) -> Result<bool, Refusal> {
        let holder = holder_of(&terms.purpose).map_err(Refusal::Invalid)?;
        let place = holder.place();
        let tenant = match &holder {
            Holder::Agent(tenant, _) => tenant,
            Holder::Broker(_) => &self.plan.operator,
        };
        let revoked = self.bundle.revoked_before(tenant, place.region(), place.agent(), terms.purpose.broker);
        if revoked.is_some_and(|before| terms.created < before.0) {
            return Ok(true);
        }

        let Some(by) = &terms.by else { return Ok(false) };
        let Ok(creator) = NodeId::parse(&by.name) else { return Ok(true) };
        let certificate = LeafName {
            tenant: tenant.clone(),
            region: Some(creator.region().clone()),
            agent: Some(creator.agent().clone()),
            node: None,
            serial: by.serial.clone(),
            not_before: UnixTime(by.not_before),
            not_after: self.now,
        };
        // The operator may have named other administrators since.
        let has_right = self.is_administrator(tenant, &creator) && !self.is_administrator(tenant, place);
        Ok(!has_right || self.bundle.revokes(&certificate, KeyId(by.issuer)))
    }

    fn check_room(&self, tenant: &TenantId, uses: u32) -> Result<(), Refusal> {
        let mut records = self.records(Some(tenant))?;
        records.retain(|record| record.terms.by.is_some());
        let promised: u64 = records.iter().map(|record| u64::from(record.terms.uses)).sum();
        if records.len() < TENANT_TOKENS_MAX && promised + u64::from(uses) <= TENANT_TOKEN_USES_MAX {
            return Ok(());
        }
        Err(Refusal::Forbidden(format!(
            "administrators of a tenant can have {TENANT_TOKENS_MAX} tokens with {TENANT_TOKEN_USES_MAX} uses in all; \
             delete unused ones, or ask the operator"
        )))
    }

    fn token(&self, holder: &Holder, secret: Secret) -> Result<Token, Refusal> {
        let known = self.plan.controller().zip(self.plan.controller_address());
        let (node, controller) = known.ok_or_else(|| Refusal::NotReady("the plan has no controller".to_owned()))?;
        let chain = read_certificates(&self.directory.path(format!("nodes/{}/node.pem", node.directory())))?;
        let pin = pki::key_id(chain.first().ok_or(PkiError::NoCertificate)?)?;
        Ok(Token { controller, region: holder.place().region().clone(), pin, secret })
    }

    fn records(&self, tenant: Option<&TenantId>) -> Result<Vec<Record>, Refusal> {
        let mut records = tokens::list(self.directory)?;
        if let Some(tenant) = tenant {
            let start = format!("{tenant}/");
            records.retain(|record| !record.terms.purpose.broker && record.terms.purpose.name.starts_with(&start));
        }
        Ok(records)
    }

    fn info(&self, record: &Record) -> Result<TokenInfo, Refusal> {
        let state = match self.state(record)? {
            State::Open => "open",
            State::Used => "used",
            State::Expired => "expired",
            State::Revoked => "revoked",
        };
        Ok(TokenInfo {
            id: record.id().to_owned(),
            purpose: record.terms.purpose.clone(),
            state: state.to_owned(),
            expires: date(UnixTime(record.terms.expires)),
            uses: record.terms.uses,
            enrolled: record.uses()?.into_iter().map(|used| used.name).collect(),
            by: record.terms.by.as_ref().map(|by| by.name.clone()),
        })
    }
}
