//! Mirrors of buckets. A mirror answers reads from its own store, also while its origin is out of reach. Changes go to the origin.

use std::time::Duration;

use glocal_core::site::ALL_SITES;

use super::{Bucket, BucketConfig, BucketError, BucketInfo, BucketKind};
use crate::streams::{Source, Streams, site};

/// Longest wait for the settings of an origin. A mirror can be created without them.
const ORIGIN_WAIT: Duration = Duration::from_secs(2);

impl Streams {
    /// Creates a bucket that mirrors the bucket `origin`, such as `config@home`. Changes nothing if it exists with these settings.
    ///
    /// The origin need not exist or be in reach. If it answers, its history and its time to live are the defaults of the mirror.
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
        let original = bucket.at(origin)?;
        let model = match bucket.info().await {
            Ok(existing) => existing.config,
            Err(BucketError::NoBucket(_)) => original.settings_for_mirror().await?,
            Err(error) => return Err(error),
        };
        let config =
            BucketConfig { history: config.history.or(model.history), ttl: config.ttl.or(model.ttl), ..config.clone() };
        let mut stream = origin.clone();
        stream.name = original.stream;
        let settings = config.over(kind, kind.mirror_settings(name, &stream))?;
        bucket.describe(&bucket.api("STREAM.CREATE", settings).await?)
    }
}

impl Bucket {
    /// Asks for the settings, and learns from them whether the bucket is a mirror.
    pub(super) async fn open(mut self) -> Result<(Self, BucketInfo), BucketError> {
        let info = self.info().await?;
        self.origin = info.origin.as_ref().map(|origin| self.at(origin)).transpose()?.map(Box::new);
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

    /// Returns the bucket that takes the changes.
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

    /// Returns the bucket that an origin names, as this bucket's store sees it.
    fn at(&self, origin: &Source) -> Result<Self, BucketError> {
        let streams = match origin.site_name() {
            None => self.streams.clone(),
            Some(ALL_SITES) => return Err(BucketError::Invalid("a mirror has one origin: name its site".to_owned())),
            Some(site) => self.streams.at_site(site)?,
        };
        Ok(Self { is_origin: true, ..Self::new(&streams, self.kind, &origin.name)? })
    }

    /// Returns the settings of an origin, or the defaults if it does not tell them.
    async fn settings_for_mirror(&self) -> Result<BucketConfig, BucketError> {
        let Ok(Ok(info)) = tokio::time::timeout(ORIGIN_WAIT, self.info()).await else {
            return Ok(BucketConfig::default());
        };
        match info.origin {
            // Readers derive the subjects from the name of the origin.
            Some(first) if first.name != info.name => Err(BucketError::Invalid(format!(
                "{} has the keys of {first} under another name; mirror {first} instead",
                self.title()
            ))),
            _ => Ok(info.config),
        }
    }
}
