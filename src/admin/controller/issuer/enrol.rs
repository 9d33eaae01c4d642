//! Enrolment: checks a token, and exchanges it for a certificate.

use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_enroll::api::Purpose;
use glocal_enroll::{Chain, Secret};
use glocal_fabric::diff::short;
use glocal_fabric::pki::{self, PkiError, PublicKey};
use rustls_pki_types::CertificateDer;

use super::tokens::TokenState;
use super::{Issuer, Refusal, key_id};
use crate::directory::tokens::{self, Record, TokenSettings, Use};
use crate::names::{Holder, holder_of};

const UNUSUAL_ENCODING: &str = "the key of the request has no standard encoding; make the request with another program";

impl Issuer<'_> {
    /// Returns the purpose of a token, even if it is used up, because the enrolled key may repeat its request.
    ///
    /// # Errors
    /// [`Refusal::UnknownToken`].
    pub fn purpose(&self, secret: &Secret) -> Result<Purpose, Refusal> {
        Ok(self.find_token(secret)?.settings.purpose)
    }

    /// Refuses a token that is no longer valid, unless this key has already used it. Takes no lock, and counts the uses
    /// only for a single-use token. Returns the token's tenant, or the name of its broker.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn precheck(&self, secret: &Secret, key: &PublicKey) -> Result<String, Refusal> {
        let record = self.find_token(secret)?;
        // Counting the uses of a larger token is left to the enrolment, which holds the lock.
        let count = match record.settings.uses {
            uses if record.is_marked_used() => uses as usize,
            1 => record.use_count()?,
            _ => 0,
        };
        // The use is read after the count, because a concurrent request with this key may be storing the last use.
        if record.use_by(key.id())?.is_none() {
            self.check_usable(&record, count)?;
        }
        Ok(record.settings.owner().to_owned())
    }

    /// Uses a token for a key. The same token with the same key returns the same certificate.
    ///
    /// # Errors
    /// [`Refusal`]. The token is then either unchanged, or used by this key.
    pub fn enrol(
        &self,
        secret: &Secret,
        region: &Label,
        key: &PublicKey,
        from: &str,
    ) -> Result<(String, Chain), Refusal> {
        self.enrol_as(secret, region, key, from, None)
    }

    /// Works like [`Self::enrol`]. `chosen` is the name that the sender requests. The token must allow chosen names.
    pub(crate) fn enrol_as(
        &self,
        secret: &Secret,
        region: &Label,
        key: &PublicKey,
        from: &str,
        chosen: Option<&Label>,
    ) -> Result<(String, Chain), Refusal> {
        // This check comes before the lock, so a sender without a valid token cannot make others wait.
        self.precheck(secret, key)?;
        let _turn = tokens::lock_tokens(self.directory)?;
        let record = self.find_token(secret)?;
        let used = match record.use_by(key.id())? {
            Some(used) => used,
            None => self.first_use(&record, region, key, from, chosen)?,
        };
        tokens::mark_issued(self.directory, key.id(), &used.certificate, Some(&record.settings.enroller()))?;
        if let Some(days) = record.settings.extras.days {
            tokens::set_days(self.directory, key.id(), days)?;
        }

        let chain = Chain::new(pki::certificates(used.certificate.as_bytes())?).ok_or(PkiError::Malformed)?;
        let issuer = key_id(&self.authority(region)?)?;
        // An old use may have been revoked since. If it has only expired, its holder can renew it.
        let name = glocal_core::access::identity::LeafName { not_after: self.now, ..chain.name().clone() };
        self.admit(&name, issuer)?;
        self.store_for_lookup(&chain, false);
        Ok((used.name, chain))
    }

    /// Renews the certificate of a key that never leaves its device. The sender must present a token that allows it to
    /// choose this name.
    pub(crate) fn renew_for(
        &self,
        secret: &Secret,
        name: &Label,
        old: &CertificateDer<'static>,
        key: &PublicKey,
    ) -> Result<(Holder, Chain), Refusal> {
        let record = self.find_token(secret)?;
        self.check_usable(&record, record.use_count()?)?;
        let holder = self.chosen_holder(&record.settings, name)?;
        let leaf = glocal_core::access::identity::leaf_name(old).map_err(Refusal::of_certificate)?;
        let is_of_tenant = matches!(&holder, Holder::Agent(tenant, _) if *tenant == leaf.tenant);
        if !is_of_tenant || leaf.node.is_some() || leaf.agent.as_ref() != Some(name) {
            return Err(Refusal::Forbidden(format!("the certificate is not that of {holder}")));
        }
        self.renew(old, holder.place().region(), key, None)
    }

    /// Issues a certificate for a key that has not used the token yet, and stores the use. The caller must hold the
    /// token lock.
    fn first_use(
        &self,
        record: &Record,
        region: &Label,
        key: &PublicKey,
        from: &str,
        chosen: Option<&Label>,
    ) -> Result<Use, Refusal> {
        let forbidden = |text: String| Err(Refusal::Forbidden(text));
        let uses = record.settings.uses as usize;
        let count = record.use_count()?;
        if count >= uses {
            record.mark_used();
        }
        self.check_usable(record, count)?;
        // A key is certified only once. A stolen key would otherwise become valid again with its owner's next token.
        let ids = key.ids_of_all_encodings().ok_or_else(|| Refusal::Invalid(UNUSUAL_ENCODING.to_owned()))?;
        if ids.into_iter().any(|id| tokens::is_issued(self.directory, id)) {
            return forbidden(
                "this key was certified under another token, or for another name; make a new key".to_owned(),
            );
        }
        let holder = match chosen {
            Some(name) => self.chosen_holder(&record.settings, name)?,
            None => holder_of(&record.settings.purpose)?,
        };
        if holder.place().region() != region {
            return forbidden(format!("the token is for region '{}'", holder.place().region()));
        }
        let chain = self.issue(&holder, key, record.settings.extras.days)?;
        let used = Use { name: holder.to_string(), at: self.now.0, from: from.to_owned(), certificate: chain.to_pem() };
        record.add_use(key.id(), &used)?;
        let directory = self.directory.on_behalf_of(format!("the token's holder at {from}"));
        directory.record(&format!("used token {} for {holder}, with the key {}", record.id(), short(&key.id())))?;
        if uses > 1 && count + 1 >= uses {
            record.mark_used();
        }
        Ok(used)
    }

    /// Returns the holder with the name that the sender has chosen. The name must fit the token's pattern, must not be
    /// an administrator's, and must not have been revoked since the token was made.
    fn chosen_holder(&self, terms: &TokenSettings, name: &Label) -> Result<Holder, Refusal> {
        let forbidden = |text: String| Err(Refusal::Forbidden(text));
        let pattern = &terms.purpose.name;
        let parts = pattern.strip_suffix('*').and_then(|stem| stem.rsplit_once('/'));
        let allowed = parts.filter(|(_, prefix)| terms.extras.chosen_names && name.as_str().starts_with(prefix));
        let Some((place, _)) = allowed else {
            return forbidden(format!("this token for {pattern} does not let you choose the name '{name}'"));
        };
        let holder = Holder::agent(&format!("{place}/{name}"))?;
        if let Holder::Agent(tenant, place) = &holder {
            if self.is_administrator(tenant, place) {
                return forbidden(format!("{holder} is an administrator, and needs a token of its own"));
            }
            let revoked = self.bundle.revoked_before(tenant, place.region(), name, false);
            // A normal revocation covers certificates up to the end of the current second. If this one reaches further,
            // a new token would not help, and `check` reports how long to wait.
            if revoked.is_some_and(|before| before.0 > self.now.0 + 1) {
                self.check_holder(&holder)?;
            }
            if revoked.is_some_and(|before| terms.created < before.0) {
                return forbidden(format!("{holder} was revoked after the token was made; ask for a new one"));
            }
        }
        Ok(holder)
    }

    /// Refuses a token with `count` uses that can enrol no further key.
    fn check_usable(&self, record: &Record, count: usize) -> Result<(), Refusal> {
        let text = match self.state(record, count, &self.directory.removed()?)? {
            TokenState::Open => return Ok(()),
            TokenState::Used => used_up_text(record)?,
            TokenState::Expired => format!("the token expired at {}", UnixTime(record.settings.expires)),
            TokenState::Revoked => "the token has ended with a revocation; ask for a new one".to_owned(),
        };
        Err(Refusal::Forbidden(text))
    }

    fn find_token(&self, secret: &Secret) -> Result<Record, Refusal> {
        tokens::find(self.directory, &secret.digest())?.ok_or(Refusal::UnknownToken)
    }
}

fn used_up_text(record: &Record) -> Result<String, Refusal> {
    let only_use = if record.settings.uses == 1 { record.any_use()? } else { None };
    Ok(match only_use {
        Some(used) => format!(
            "the token was used with another key at {} from {}; if that was not you, have {} revoked",
            UnixTime(used.at),
            used.from,
            used.name
        ),
        None => format!("the token was already used {} times", record.settings.uses),
    })
}
