//! Restricts a client with a rule by purpose to its own consumers of a bucket, and to the names of its own streams.
//!
//! Client libraries generate the names of the consumers with which they watch a bucket, so the rule must allow every
//! name. Such a *watcher* can access only the consumers that it has created, and cannot create a durable one. The
//! creator is not stored. After a restart, a watcher finds no consumer and creates a new one, as it does after any loss
//! of its consumer.
//!
//! No rule limits the number of these names, so this file limits how many consumers a watcher has, and how long they
//! outlive it.

use glocal_core::jetstream::{ApiError, ErrorKind};

use super::{may_request, may_write_all};
use crate::config::{ConsumerConfig, limit};
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::{ConsumerId, Keeper, Permissions, StepError};

/// Maximum inactivity threshold and lease of a watcher's consumer, in nanoseconds. Client libraries request five
/// minutes.
const WATCHER_IDLE_NS_MAX: u64 = 600 * 1_000_000_000;
/// Maximum number of consumers that one watcher has in a store. An application may watch many keys individually.
const WATCHER_CONSUMERS_MAX: u64 = 128;
/// One client's share of a limit on consumers is that limit divided by this number.
const CLIENT_SHARE_DIVISOR: u64 = 4;
/// All watchers together must leave the quota divided by this number free, because a stolen site can forge client
/// identities.
const RESERVED_QUOTA_DIVISOR: u64 = 8;

impl Keeper {
    /// Returns the consumer that a request names, unless it is hidden from the sender.
    pub(in crate::keeper) fn find_consumer(
        &self,
        stream: &str,
        name: &str,
        permissions: &dyn Permissions,
    ) -> Result<ConsumerId, ApiError> {
        let id = self.catalog.consumer_id(stream, name)?;
        let is_hidden = self.is_watcher(stream, name, permissions) && !self.is_creator(id, permissions);
        if is_hidden { Err(ErrorKind::ConsumerNotFound.into()) } else { Ok(id) }
    }

    /// Refuses a watcher's request for a durable consumer, or for the name of another client's consumer. `old` is the
    /// existing consumer with this name.
    pub(in crate::keeper) fn check_watcher(
        &self,
        stream: &str,
        config: &ConsumerConfig,
        old: Option<ConsumerId>,
        permissions: &dyn Permissions,
    ) -> Result<(), ApiError> {
        let is_own = !config.is_durable() && old.is_none_or(|old| self.is_creator(old, permissions));
        if is_own || !self.is_watcher(stream, &config.name, permissions) {
            return Ok(());
        }
        let reason =
            "permission denied: a rule for a bucket allows only the client's own consumers, and no durable one";
        Err(ApiError::new(ErrorKind::NotPermitted, reason))
    }

    /// Caps each duration that would keep a watcher's consumer alive without its client.
    pub(in crate::keeper) fn limit_watcher_times(
        &self,
        stream: &str,
        config: &mut ConsumerConfig,
        permissions: &dyn Permissions,
    ) -> Result<(), ApiError> {
        if !self.is_watcher(stream, &config.name, permissions) {
            return Ok(());
        }
        if config.pause_ns() > self.clock.ns {
            let reason = "permission denied: a rule for a bucket allows no paused consumer; remove pause_until";
            return Err(ApiError::new(ErrorKind::NotPermitted, reason));
        }
        for time_ns in [&mut config.inactive_threshold, &mut config.ack_wait].into_iter().chain(&mut config.backoff) {
            *time_ns = WATCHER_IDLE_NS_MAX.min(*time_ns);
        }
        Ok(())
    }

    /// Keeps a watcher that adds a consumer within its share of the quota.
    ///
    /// Client libraries leave a consumer behind each time they list keys. At the limit, the client's least recently
    /// used idle consumer is therefore deleted.
    pub(in crate::keeper) fn enforce_watcher_share(
        &mut self,
        stream: &str,
        name: &str,
        permissions: &dyn Permissions,
    ) -> Result<(), StepError> {
        if !self.is_watcher(stream, name, permissions) {
            return Ok(());
        }
        let quota = u64::from(self.quota.consumers);
        let stream_id = self.catalog.stream_id(stream)?;
        let bucket_max = limit(self.catalog.stream(stream_id)?.row.config.max_consumers).unwrap_or(quota);
        self.cache.visit(self.catalog.consumers.len());

        let creator = Some(AccountId::of_sender(permissions));
        let is_bucket = |id| self.catalog.stream(id).is_ok_and(|stream| stream.row.config.is_bucket());
        let consumers = self.catalog.consumers.values();
        let watches: Vec<_> =
            consumers.filter(|consumer| !consumer.row.config.is_durable() && is_bucket(consumer.id.stream)).collect();
        let own: Vec<_> = watches.iter().filter(|consumer| consumer.creator == creator).collect();
        let in_bucket: Vec<_> = own.iter().copied().filter(|consumer| consumer.id.stream == stream_id).collect();
        let has_reached_share =
            |count: usize, max: u64| count as u64 >= (max / CLIENT_SHARE_DIVISOR).clamp(1, WATCHER_CONSUMERS_MAX);
        let (candidates, cause) = if has_reached_share(in_bucket.len(), bucket_max) {
            (in_bucket, "this client has its share of the bucket's watchers")
        } else if has_reached_share(own.len(), quota) {
            (own, "this client has its share of the tenant's watchers")
        } else if watches.len() as u64 >= quota - quota / RESERVED_QUOTA_DIVISOR {
            (own, "the rest of the tenant's consumers_max is kept for readers of streams")
        } else {
            return Ok(());
        };

        let unused = candidates.into_iter().filter(|consumer| consumer.pulls.queue.is_empty());
        let Some(oldest) = unused.min_by_key(|consumer| consumer.used_at).map(|consumer| consumer.id) else {
            let reason =
                format!("maximum consumers limit reached: {cause}; stop a watcher, or watch several keys with one");
            return Err(ApiError::new(ErrorKind::TooManyConsumers, reason).into());
        };
        self.delete_consumer(oldest)
    }

    /// Returns true if a client is restricted to its own consumers of a bucket. A client whose other rules let it reset
    /// this consumer is not restricted.
    fn is_watcher(&self, stream: &str, consumer: &str, permissions: &dyn Permissions) -> bool {
        let found = self.catalog.stream_id(stream).and_then(|id| self.catalog.stream(id));
        found.is_ok_and(|stream| stream.row.config.is_bucket())
            && permissions.keeps_to_own()
            && !may_write_all(permissions, &format!("$JS.API.CONSUMER.RESET.{stream}.{consumer}"))
    }

    fn is_creator(&self, id: ConsumerId, permissions: &dyn Permissions) -> bool {
        self.catalog.consumer(id).is_ok_and(|consumer| consumer.creator == Some(AccountId::of_sender(permissions)))
    }
}

/// Returns a predicate for the streams whose names a client may list. Client libraries search this list for the stream
/// of a subject.
pub(in crate::keeper) fn listed_for(permissions: &dyn Permissions) -> impl Fn(&str) -> bool {
    let sees_all = !permissions.keeps_to_own() || may_write_all(permissions, "$JS.API.STREAM.LIST");
    move |stream| sees_all || may_request(permissions, "INFO", stream)
}
