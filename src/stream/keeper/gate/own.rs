//! Keeps a client with a rule by purpose to its own consumers of a bucket, and to the names of its own streams.
//!
//! Libraries make up the names of the consumers with which they watch a bucket, so the rule must allow every name. Such a *watcher* finds
//! only the consumers that it has made, and can make no durable one. The creator is not stored: after a restart, a watcher finds none,
//! and makes a new one, as it does after any loss of its consumer.

use glocal_core::jetstream::{ApiError, ErrorKind};

use super::{may_request, writes};
use crate::config::ConsumerConfig;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::{ConsumerId, Keeper, Rights};

impl Keeper {
    /// Returns the consumer that a request names, unless it is hidden from the sender.
    pub(in crate::keeper) fn find_consumer(
        &self,
        stream: &str,
        name: &str,
        rights: &dyn Rights,
    ) -> Result<ConsumerId, ApiError> {
        let id = self.catalog.consumer_id(stream, name)?;
        let is_hidden = self.is_watcher(stream, name, rights) && !self.has_made(id, rights);
        if is_hidden { Err(ErrorKind::ConsumerNotFound.into()) } else { Ok(id) }
    }

    /// Refuses a watcher a durable consumer, and the name of another's. `old` is the consumer that has this name already.
    pub(in crate::keeper) fn check_watcher(
        &self,
        stream: &str,
        config: &ConsumerConfig,
        old: Option<ConsumerId>,
        rights: &dyn Rights,
    ) -> Result<(), ApiError> {
        let is_own = !config.is_durable() && old.is_none_or(|old| self.has_made(old, rights));
        if is_own || !self.is_watcher(stream, &config.name, rights) {
            return Ok(());
        }
        let reason =
            "permission denied: a rule for a bucket allows only the client's own consumers, and no durable one";
        Err(ApiError::new(ErrorKind::NotPermitted, reason))
    }

    /// A client whose other rules let it move this consumer is no mere watcher.
    fn is_watcher(&self, stream: &str, consumer: &str, rights: &dyn Rights) -> bool {
        let found = || self.catalog.stream_id(stream).and_then(|id| self.catalog.stream(id));
        found().is_ok_and(|stream| stream.row.config.is_bucket())
            && rights.keeps_to_own()
            && !writes(rights, &format!("$JS.API.CONSUMER.RESET.{stream}.{consumer}"))
    }

    fn has_made(&self, id: ConsumerId, rights: &dyn Rights) -> bool {
        self.catalog.consumer(id).is_ok_and(|consumer| consumer.creator == Some(AccountId::of_sender(rights)))
    }
}

/// Returns a test for the streams whose names a client may list. Libraries look for the stream of a subject in this list.
pub(in crate::keeper) fn listed_for(rights: &dyn Rights) -> impl Fn(&str) -> bool {
    let sees_all = !rights.keeps_to_own() || writes(rights, "$JS.API.STREAM.LIST");
    move |stream| sees_all || may_request(rights, "INFO", stream)
}
