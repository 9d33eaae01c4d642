//! Creates and opens *mirrors*, the read replicas of key-value and object buckets. A mirror serves reads from its own
//! store, also while the original bucket (its *origin*) is unreachable. Changes go to the origin.
//!
//! Every value in a mirror was once the origin's value. A missing key or a list is reliable only if the mirror is
//! complete.

use std::time::Duration;

use glocal_core::limits::BUCKET_HISTORY_MAX;
use glocal_core::site::ALL_SITES;
use tokio::time::{Instant, sleep};

use super::{Bucket, BucketConfig, BucketError, BucketInfo, BucketKind};
use crate::streams::{Source, Streams, site};

/// Longest wait for the settings of an origin. A mirror can be created without them.
const ORIGIN_WAIT: Duration = Duration::from_secs(2);
/// Maximum wait for a mirror that is catching up. The mirror of a busy bucket often lags briefly.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);
/// Interval at which a mirror's state is polled while it catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Streams {
    /// Creates a bucket that mirrors the bucket `origin`, such as `config@home`. Changes nothing if it exists with
    /// these settings.
    ///
    /// The origin need not exist or be reachable. If the origin responds, its history and its time to live become the
    /// mirror's defaults. Otherwise the mirror gets the longest history and no time to live, so that only deletions at
    /// the origin remove anything. The result then has [`BucketInfo::lacks_origin_settings`] set.
    ///
    /// The call waits up to 2 s for the contents to be replicated.
    ///
    /// # Errors
    /// As [`Self::create_bucket`].
    pub async fn create_bucket_mirror(
        &self,
        kind: BucketKind,
        name: &str,
        origin: &Source,
        config: &BucketConfig,
    ) -> Result<BucketInfo, BucketError> {
        let bucket = Bucket::new(self, kind, name)?;
        let original = bucket.origin_handle(origin)?;
        // An existing mirror supplies its own defaults, so that a repeated call changes nothing.
        let inherited = match bucket.info().await {
            Ok(existing) => Some(existing.config),
            Err(BucketError::NoBucket(_)) => original.settings_for_mirror().await?,
            Err(error) => return Err(error),
        };
        let lacks_origin_settings = inherited.is_none();
        let history_max = if kind == BucketKind::KeyValue { Some(BUCKET_HISTORY_MAX) } else { None };
        let defaults = inherited.unwrap_or_else(|| BucketConfig { history: history_max, ..BucketConfig::default() });
        let config = BucketConfig {
            history: config.history.or(defaults.history),
            ttl: config.ttl.or(defaults.ttl),
            ..config.clone()
        };
        let mut stream = origin.clone();
        stream.name = original.stream;
        let settings = config.apply_to(kind, kind.mirror_settings(name, &stream))?;
        let created = bucket.describe(&bucket.api("STREAM.CREATE", settings).await?)?;
        // The mirror exists now, so the call succeeds even if this query fails.
        let info = bucket.info_after_catch_up().await.unwrap_or(created);
        Ok(BucketInfo { lacks_origin_settings, ..info })
    }
}

impl Bucket {
    /// Fetches the bucket's settings, and records its origin if it is a mirror.
    pub(super) async fn open(mut self) -> Result<(Self, BucketInfo), BucketError> {
        let info = self.info().await?;
        self.origin = match &info.origin {
            Some(origin) => Some(Box::new(self.origin_handle(origin)?)),
            None => None,
        };
        Ok((self, info))
    }

    /// Opens the origin of a mirror. Returns `None` for any other bucket.
    pub(super) async fn open_origin(&self) -> Result<Option<(Self, BucketInfo)>, BucketError> {
        let Some(origin) = &self.origin else { return Ok(None) };
        let (origin, info) = origin.as_ref().clone().open().await?;
        match &info.origin {
            None => Ok(Some((origin, info))),
            Some(first) => Err(BucketError::Invalid(format!(
                "the origin {} is a mirror itself; make the change in {first}",
                origin.title()
            ))),
        }
    }

    /// Runs a read that may find nothing. On a mirror, `None` is returned only if the mirror is complete.
    pub(super) async fn find<T, F>(&self, read: impl Fn() -> F) -> Result<Option<T>, BucketError>
    where
        F: Future<Output = Result<Option<T>, BucketError>>,
    {
        let found = read().await?;
        if found.is_some() || self.origin.is_none() {
            return Ok(found);
        }
        self.require_complete().await?;
        // The mirror may have become complete only after the first read.
        read().await
    }

    /// Fails for a mirror that is known to lack contents of its origin.
    pub(super) async fn require_complete(&self) -> Result<(), BucketError> {
        let Some(origin) = &self.origin else { return Ok(()) };
        let info = self.info_after_catch_up().await?;
        let Some(mirror) = info.incomplete_mirror() else { return Ok(()) };
        let origin = origin.title();
        let lack = match mirror.lag {
            0 => format!("it has got nothing from {origin} yet"),
            1 => format!("it lacks 1 message of {origin}"),
            lag => format!("it lacks {lag} messages of {origin}"),
        };
        let cause = mirror.cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
        Err(BucketError::Incomplete { mirror: self.title(), reason: format!("{lack} ({}{cause})", mirror.state) })
    }

    /// Returns the state of the bucket. Waits briefly for an incomplete mirror to catch up, unless its replication has
    /// a fault.
    async fn info_after_catch_up(&self) -> Result<BucketInfo, BucketError> {
        // Use at most half of the request timeout, so that the caller gets a result before its own deadline.
        let ends_at = Instant::now() + CATCH_UP_WAIT.min(self.streams.timeout / 2);
        loop {
            let info = self.info().await?;
            if info.incomplete_mirror().is_none_or(|mirror| mirror.cause.is_some()) || Instant::now() >= ends_at {
                return Ok(info);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the bucket that accepts changes: the origin of a mirror, and otherwise this bucket.
    pub(super) fn writable(&self) -> &Self {
        self.origin.as_deref().unwrap_or(self)
    }

    /// Returns the name of the bucket in its subjects. A mirror has the subjects of its origin.
    pub(super) fn subject_name(&self) -> &str {
        &self.writable().name
    }

    /// Returns the name for errors, with the site.
    pub(super) fn title(&self) -> String {
        site::title(&self.name, self.streams.site_name())
    }

    /// Returns a handle for the bucket that `origin` names. An origin without a site is in this bucket's store.
    fn origin_handle(&self, origin: &Source) -> Result<Self, BucketError> {
        let streams = match origin.site_name() {
            None => self.streams.clone(),
            Some(ALL_SITES) => return Err(BucketError::Invalid("a mirror has one origin: name its site".to_owned())),
            Some(site) => self.streams.at_site(site)?,
        };
        Ok(Self { is_origin: true, ..Self::new(&streams, self.kind, &origin.name)? })
    }

    /// Returns this bucket's settings as defaults for a new mirror, or `None` if the request fails or times out.
    async fn settings_for_mirror(&self) -> Result<Option<BucketConfig>, BucketError> {
        let Ok(Ok(info)) = tokio::time::timeout(ORIGIN_WAIT, self.info()).await else {
            // An unreachable origin is no error here, and must not be reported as the cause of a later error.
            let _ = self.streams.client.take_cut_of_last_request();
            return Ok(None);
        };
        match info.origin {
            // Readers derive the subjects from the name of the origin.
            Some(first) if first.name != info.name => Err(BucketError::Invalid(format!(
                "{} has the keys of {first} under another name; mirror {first} instead",
                self.title()
            ))),
            _ => Ok(Some(info.config)),
        }
    }
}
