//! Creates, lists and deletes enrolment tokens, and determines their state.
//!
//! A revocation does not change stored tokens. Instead, each use checks the token against the bundle, so every
//! revocation takes effect regardless of its author.

use glocal_core::limits::TOKEN_SECONDS_MAX;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_enroll::api::{CreatedToken, Extras, Purpose, TokenInfo};
use glocal_enroll::{Secret, Token};
use glocal_fabric::Plan;
use glocal_fabric::inspect::date;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::pki::{self, PkiError};
use glocal_fabric::removed::Removed;
use glocal_fabric::words::join_first_few;

use super::{Issuer, Refusal};
use crate::directory::tokens::{self, Creator, Record, TokenSettings};
use crate::names::{Holder, holder_of};

/// Retention time for the record of an expired token, in seconds. The record lists the agents that the token has
/// enrolled.
const TOKEN_RECORD_SECONDS: i64 = 90 * 86_400;
/// Maximum number of uses of one token. The limit keeps enrolment fast, because each use counts all earlier uses.
const TOKEN_USES_MAX: u32 = 10_000;
/// Maximum number of stored tokens that the administrators of one tenant have created. This limits their use of the
/// controller's disk.
const TENANT_TOKENS_MAX: usize = 5_000;
/// Maximum total number of uses of the tokens that the administrators of one tenant have created.
const TENANT_TOKEN_USES_MAX: u64 = 20_000;

/// State of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenState {
    Open,
    Used,
    Expired,
    /// The token's identity was revoked or removed after the token was created, its creator has lost its permissions,
    /// or a rekey has invalidated it.
    Revoked,
}

impl Issuer<'_> {
    /// Checks a token's settings against the limits.
    ///
    /// # Errors
    /// [`Refusal::Invalid`].
    pub fn check_settings(purpose: &Purpose, uses: u32, ttl_s: u64) -> Result<(), Refusal> {
        let invalid = |text: String| Err(Refusal::Invalid(text));
        if !(1..=TOKEN_SECONDS_MAX.unsigned_abs()).contains(&ttl_s) {
            return invalid(format!("a token lasts from 1 second to {} days", TOKEN_SECONDS_MAX / 86_400));
        }
        if !(1..=TOKEN_USES_MAX).contains(&uses) {
            return invalid(format!("a token has from 1 to {TOKEN_USES_MAX} uses"));
        }
        if uses > 1 && (purpose.broker || !purpose.name.ends_with('*')) {
            return invalid(
                "several uses need a client's name that ends with '*', so that each gets a name of its own".to_owned(),
            );
        }
        Ok(())
    }

    /// Creates a token. If `by` names an administrator, the caller must have checked that the token is for that
    /// administrator's tenant. The token then expires no later than the administrator's certificate.
    ///
    /// # Errors
    /// [`Refusal`], also if the bundle would refuse the token's certificates.
    pub fn create_token(
        &self,
        purpose: Purpose,
        uses: u32,
        ttl_s: u64,
        extras: Extras,
        by: Option<Creator>,
    ) -> Result<CreatedToken, Refusal> {
        Self::check_settings(&purpose, uses, ttl_s)?;
        self.check_extras(&purpose, extras)?;
        let holder = holder_of(&purpose)?;
        self.check_region(&holder, by.is_none())?;
        self.check_holder(&holder)?;
        let removed = self.directory.removed()?;
        let mut expires = self.now.0.saturating_add_unsigned(ttl_s);
        if let (Some(by), Holder::Agent(tenant, place)) = (&by, &holder) {
            if self.is_administrator(tenant, place) {
                return Err(Refusal::Forbidden("only the operator makes tokens for administrators".to_owned()));
            }
            self.check_capacity(tenant, uses, &removed)?;
            expires = expires.min(self.end_of_permissions(tenant, by));
        }
        let warnings = match &holder {
            Holder::Agent(tenant, place) => {
                let mut warnings = self.fleet_warnings(tenant, place, &purpose.name)?;
                warnings.extend(self.exposure_warning(tenant, place));
                warnings
            }
            Holder::Broker(_) => Vec::new(),
        };
        let secret = Secret(pki::random()?);
        let token = self.token(&holder, secret)?;
        let terms = TokenSettings { purpose, uses, created: self.now.0, expires, by, extras };
        let record = tokens::create(self.directory, secret.digest(), terms)?;
        // If logging fails, the secret is never returned. Every usable token therefore has an entry in the audit log.
        self.directory.record(&describe_creation(&record))?;
        Ok(CreatedToken { token: token.to_string(), info: self.info(&record, &removed)?, warnings })
    }

    /// Returns the tokens of one tenant's agents, or all tokens. A tenant does not see the tokens of a removed tenant
    /// with the same name.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn tokens(&self, tenant: Option<&TenantId>) -> Result<Vec<TokenInfo>, Refusal> {
        let removed = self.directory.removed()?;
        self.records(tenant, &removed)?.iter().map(|record| self.info(record, &removed)).collect()
    }

    /// Returns the names of a tenant's open tokens for single agents.
    pub(super) fn names_of_usable_tokens(&self, tenant: &TenantId) -> Result<Vec<String>, Refusal> {
        let removed = self.directory.removed()?;
        let mut names = Vec::new();
        for record in self.records(Some(tenant), &removed)?.into_iter().filter(|record| record.settings.uses == 1) {
            if self.state(&record, record.use_count()?, &removed)? == TokenState::Open {
                names.push(record.settings.purpose.name);
            }
        }
        Ok(names)
    }

    /// Deletes a token. If `tenant` is set, the token must belong to that tenant. A token that has been used is kept on
    /// record as expired.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] also for a token of another tenant.
    pub fn delete_token(&self, tenant: Option<&TenantId>, id: &str) -> Result<TokenInfo, Refusal> {
        let removed = self.directory.removed()?;
        let record = self.records(tenant, &removed)?.into_iter().find(|record| record.id() == id);
        let mut record = record.ok_or_else(|| Refusal::NotFound("there is no token with this id".to_owned()))?;
        let turn = tokens::lock_tokens(self.directory)?;
        // An attacker with an administrator's key must not be able to hide the agents that the token has enrolled.
        record.set_settings(TokenSettings {
            expires: record.settings.expires.min(self.now.0),
            ..record.settings.clone()
        })?;
        if record.use_count()? == 0 {
            record.delete()?;
        }
        // The enrolments of other tenants must not wait while thousands of uses are read.
        drop(turn);
        self.directory.record(&format!("revoked token {} for {}", record.id(), record.settings.purpose.name))?;
        self.info(&record, &removed)
    }

    /// Deletes the records of tokens that expired long ago.
    pub(crate) fn sweep_tokens(&self) -> Result<(), Refusal> {
        for record in tokens::list(self.directory)? {
            if self.now.0 - record.settings.expires > TOKEN_RECORD_SECONDS {
                self.preserve_enroller(&record)?;
                let _turn = tokens::lock_tokens(self.directory)?;
                record.delete()?;
            }
        }
        Ok(())
    }

    /// Returns true if the bundle lists an agent as an administrator of its tenant.
    pub(crate) fn is_administrator(&self, tenant: &TenantId, place: &NodeId) -> bool {
        self.bundle.section(tenant.as_str()).is_some_and(|section| section.administrators.agents.contains(place))
    }

    /// Returns the state of a token that has `count` uses.
    pub(super) fn state(&self, record: &Record, count: usize, removed: &Removed) -> Result<TokenState, Refusal> {
        let terms = &record.settings;
        Ok(if count >= terms.uses as usize {
            TokenState::Used
        } else if self.now.0 >= terms.expires {
            TokenState::Expired
        } else if record.is_marked_ended() || terms.is_removed(removed) || self.is_revoked(terms)? {
            TokenState::Revoked
        } else {
            TokenState::Open
        })
    }

    fn is_revoked(&self, terms: &TokenSettings) -> Result<bool, Refusal> {
        let holder = holder_of(&terms.purpose)?;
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
        // The operator may have named other administrators since.
        Ok(!self.has_permissions(tenant, by) || self.is_administrator(tenant, place))
    }

    fn check_extras(&self, purpose: &Purpose, extras: Extras) -> Result<(), Refusal> {
        let Plan { leaf_days, leaf_days_max, .. } = *self.plan;
        if purpose.broker && extras != Extras::default() {
            return Err(Refusal::Invalid("a broker has one name, and renews by itself".to_owned()));
        }
        if extras.chosen_names && !purpose.name.ends_with('*') {
            return Err(Refusal::Invalid("chosen names need a name that ends with '*'".to_owned()));
        }
        match extras.days {
            Some(days) if days < leaf_days => {
                Err(Refusal::Invalid(format!("certificates of this fabric last at least {leaf_days} days, not {days}")))
            }
            Some(days) if days > leaf_days_max => Err(Refusal::Forbidden(format!(
                "certificates of this fabric last at most {leaf_days_max} days; the operator allows more with the line \
                 'leaf_days_max = {days}' at the top of plan.toml, and 'glocal fabric apply'"
            ))),
            _ => Ok(()),
        }
    }

    /// Refuses an agent outside of its tenant's regions. An administrator does not learn which other regions exist.
    fn check_region(&self, holder: &Holder, is_operator: bool) -> Result<(), Refusal> {
        let Holder::Agent(id, place) = holder else { return Ok(()) };
        let region = place.region();
        let Some(tenant) = self.plan.tenant(id.as_str()).filter(|tenant| !tenant.regions.contains(region)) else {
            return Ok(());
        };
        let mistake = match join_first_few(tenant.regions.iter()) {
            regions if regions.is_empty() => format!("'{id}' has no regions"),
            regions => format!("'{id}' has no region '{region}', only {regions}"),
        };
        let advice = match (is_operator, self.plan.regions.contains(region)) {
            (false, _) => "the operator adds regions".to_owned(),
            (true, true) => format!("'glocal fabric add tenant {id} --regions {region}' adds it"),
            (true, false) => format!("the fabric's regions are {}", join_first_few(self.plan.regions.iter())),
        };
        Err(Refusal::Forbidden(format!("{mistake}; {advice}")))
    }

    /// Refuses a further token with `uses` uses if a tenant's administrators would exceed their limits.
    fn check_capacity(&self, tenant: &TenantId, uses: u32, removed: &Removed) -> Result<(), Refusal> {
        let mut records = self.records(Some(tenant), removed)?;
        records.retain(|record| record.settings.by.is_some());
        let promised: u64 = records.iter().map(|record| u64::from(record.settings.uses)).sum();
        if records.len() < TENANT_TOKENS_MAX && promised + u64::from(uses) <= TENANT_TOKEN_USES_MAX {
            return Ok(());
        }
        Err(Refusal::Forbidden(format!(
            "administrators of a tenant can have {TENANT_TOKENS_MAX} tokens with {TENANT_TOKEN_USES_MAX} uses in all; \
             delete unused ones, or ask the operator"
        )))
    }

    /// Builds the token that a machine joins with. It pins the controller's key.
    fn token(&self, holder: &Holder, secret: Secret) -> Result<Token, Refusal> {
        let known = self.plan.controller().zip(self.plan.controller_address());
        let (node, controller) = known.ok_or_else(|| Refusal::NotReady("the plan has no controller".to_owned()))?;
        let chain = read_certificates(&self.directory.path(format!("nodes/{}/node.pem", node.directory())))?;
        let pin = pki::key_id(chain.first().ok_or(PkiError::NoCertificate)?)?;
        Ok(Token { controller, region: holder.place().region().clone(), pin, secret })
    }

    /// Returns the stored tokens of a tenant, or all of them.
    fn records(&self, tenant: Option<&TenantId>, removed: &Removed) -> Result<Vec<Record>, Refusal> {
        let mut records = tokens::list(self.directory)?;
        if let Some(tenant) = tenant {
            // The owner of a broker's token is `<region>/<name>`, which equals no tenant's id.
            records.retain(|record| record.settings.owner() == tenant.as_str() && !record.settings.is_removed(removed));
        }
        Ok(records)
    }

    pub(super) fn info(&self, record: &Record, removed: &Removed) -> Result<TokenInfo, Refusal> {
        let state = match self.state(record, record.use_count()?, removed)? {
            TokenState::Open => "open",
            TokenState::Used => "used",
            TokenState::Expired => "expired",
            TokenState::Revoked => "revoked",
        };
        Ok(TokenInfo {
            id: record.id().to_owned(),
            purpose: record.settings.purpose.clone(),
            state: state.to_owned(),
            expires: date(UnixTime(record.settings.expires)),
            uses: record.settings.uses,
            enrolled: record.uses()?.into_iter().map(|used| used.name).collect(),
            by: record.settings.by.as_ref().map(|by| by.name.clone()),
            extras: record.settings.extras,
        })
    }
}

/// Describes the creation of a token for the audit log, without the secret.
fn describe_creation(record: &Record) -> String {
    let TokenSettings { purpose, uses, expires, extras, .. } = &record.settings;
    let kind = if purpose.broker { "broker" } else { "client" };
    let days = extras.days.map(|days| format!(", certificates for {days} days")).unwrap_or_default();
    let names = if extras.chosen_names { ", chosen names" } else { "" };
    let until = UnixTime(*expires);
    format!("created token {} for {kind} {}: {uses} uses until {until}{days}{names}", record.id(), purpose.name)
}
