//! Looks up a client's public keys by its identity at the controller, and caches them, so that messages can be
//! encrypted (*sealed*) for that client.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use glocal_client::{ConnectOptions, Recipient};
use glocal_core::limits::AGENT_KEYS_MAX;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use crate::{Chain, Controller, EnrollError, api};

/// Time for which a recipient's keys are cached, in seconds. Messages can be sealed for a revoked key for this long.
const ADDRESS_BOOK_SECONDS: i64 = 300;
/// Maximum number of cached recipients. Further recipients are looked up on every call.
const ADDRESS_BOOK_NAMES_MAX: usize = 16_384;

/// Queries the controller for the keys of other clients of the same tenant, and caches each result for five minutes.
///
/// The address book trusts the controller, which holds the CAs of all regions anyway. Call [`Self::find`] for every
/// message, so that messages are no longer sealed for a key soon after it is revoked.
#[derive(Debug)]
pub struct AddressBook {
    options: ConnectOptions,
    cache: Mutex<BTreeMap<NodeId, CacheEntry>>,
}

#[derive(Debug)]
struct CacheEntry {
    /// Time of the query. This is wall-clock time, which also advances while the machine is suspended.
    queried_at: UnixTime,
    recipients: Vec<Recipient>,
}

impl CacheEntry {
    fn is_fresh(&self, now: UnixTime) -> bool {
        (0..ADDRESS_BOOK_SECONDS).contains(&now.0.saturating_sub(self.queried_at.0))
    }
}

impl AddressBook {
    /// Creates an empty address book. It uses the controller that the client certificate in `options` names.
    #[must_use]
    pub const fn new(options: ConnectOptions) -> Self {
        Self { options, cache: Mutex::new(BTreeMap::new()) }
    }

    /// Returns a recipient for each valid key of the agent `<region>/<agent>`. There is at least one.
    ///
    /// # Errors
    /// [`EnrollError`]. An expired cache entry is never used as a fallback.
    pub async fn find(&self, name: &str) -> Result<Vec<Recipient>, EnrollError> {
        let agent = NodeId::parse(name)
            .map_err(|_| EnrollError::Recipient(format!("'{}' is not <region>/<name>", name.escape_debug())))?;
        let now = crate::now();
        if let Some(entry) = self.lock_cache().get(&agent)
            && entry.is_fresh(now)
        {
            return Ok(entry.recipients.clone());
        }
        let recipients = self.query_controller(&agent).await?;
        let mut cache = self.lock_cache();
        if cache.len() >= ADDRESS_BOOK_NAMES_MAX {
            cache.retain(|_, entry| entry.is_fresh(now));
        }
        if cache.len() < ADDRESS_BOOK_NAMES_MAX {
            cache.insert(agent, CacheEntry { queried_at: now, recipients: recipients.clone() });
        }
        Ok(recipients)
    }

    async fn query_controller(&self, agent: &NodeId) -> Result<Vec<Recipient>, EnrollError> {
        // Read the files for each call, because the client certificate may have been renewed.
        let own = Chain::of(&self.options)?;
        let address = own.controller().ok_or_else(|| {
            EnrollError::Recipient(format!("the own certificate names no controller that could know {agent}"))
        })?;
        let response = Controller::at(address, &self.options)?.get(&format!("{}/{agent}", api::AGENTS)).await?;
        recipients(&response, &own.name().tenant, agent)
    }

    fn lock_cache(&self) -> MutexGuard<'_, BTreeMap<NodeId, CacheEntry>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Converts the controller's response to recipients, and checks that each certificate names the requested client.
fn recipients(response: &api::Certificates, tenant: &TenantId, agent: &NodeId) -> Result<Vec<Recipient>, EnrollError> {
    let bad_response = |text: &str| EnrollError::BadAnswer(text.to_owned());
    if !(1..=AGENT_KEYS_MAX).contains(&response.certificates.len()) {
        return Err(bad_response("it has no certificate, or too many"));
    }

    let expected_identity = format!("{tenant}/{agent}");
    let mut recipients = Vec::new();
    for pem in &response.certificates {
        let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| bad_response("it is not PEM"))?;
        let recipient = Recipient::from_der(&leaf).map_err(|error| EnrollError::Recipient(error.to_string()))?;
        if recipient.agent().to_string() != expected_identity {
            return Err(bad_response("it is for another client"));
        }
        recipients.push(recipient);
    }
    Ok(recipients)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_lasts_five_minutes_and_ends_if_the_clock_is_set_back() {
        let known = CacheEntry { queried_at: UnixTime(1_000), recipients: Vec::new() };
        assert_eq!([999, 1_000, 1_299, 1_300].map(|now| known.is_fresh(UnixTime(now))), [false, true, true, false]);
    }
}
