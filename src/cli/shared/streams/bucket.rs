//! Code that `glocal kv` and `glocal object` share: managing *buckets*, the streams that hold keys or files, and advice
//! about errors.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use glocal_client::{BucketConfig, BucketError, BucketInfo, BucketKind, ErrorKind, Source};
use glocal_settings::human::{duration_ns, show_duration, show_size};
use glocal_tenant::bucket_settings::differences;
use glocal_tenant::site_mark;
use glocal_tenant::steps::bucket_losses;
use serde_json::{Value, json};

use super::confirmation::confirm;
use super::home::{Home, refuse_old_store};
use super::listing::{print_list, warn_of_closed};
use super::site_data::SiteData;
use super::{at_sites, copies};
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::fields::{text, without_nulls};
use crate::shared::terminal::input::require_consent;
use crate::shared::terminal::output::{self, counted};
use crate::shared::terminal::units::show_time;

/// Arguments of `create` for both kinds of buckets.
#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// Changes the given settings if the bucket exists.
    #[arg(long)]
    update: bool,
    /// Does not ask before --update lowers a limit, which can delete data.
    #[arg(short, long)]
    yes: bool,
    /// Bucket to mirror, as NAME@SITE; the site may be 'home'. The mirror serves reads, and passes writes on to this
    /// origin.
    #[arg(long, value_name = "ORIGIN", value_parser = origin)]
    mirror: Option<Source>,
    #[command(flatten)]
    sites: at_sites::Args,
}

/// Arguments of `compact` for both kinds of buckets.
#[derive(Debug, clap::Args)]
pub(crate) struct Compaction {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// Removes only markers that are older than this, such as 30m, so that slow watchers can still read the others.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = lifetime)]
    older_than: Duration,
    /// Does not ask for confirmation. A script needs this flag.
    #[arg(short, long)]
    yes: bool,
}

/// Parses the name of a bucket.
pub(crate) fn name(text: &str) -> Result<String, String> {
    BucketKind::KeyValue.check_name(text).map_err(|error| error.to_string())?;
    Ok(text.to_owned())
}

/// Parses the origin of a mirror.
fn origin(text: &str) -> Result<Source, String> {
    let origin = text.parse::<Source>().map_err(|error| error.to_string())?;
    name(&origin.name)?;
    Ok(origin)
}

/// Parses a time to live.
pub(crate) fn lifetime(text: &str) -> Result<Duration, String> {
    duration_ns(text).map(Duration::from_nanos)
}

/// The tenant's buckets of one kind, as a command sees them.
#[derive(Clone, Copy)]
pub(crate) struct Buckets<'h> {
    pub(crate) home: &'h Home,
    pub(crate) kind: BucketKind,
}

impl Buckets<'_> {
    /// Creates a bucket. If it exists, compares it with `config`, and updates it if `--update` is given. `config` holds
    /// the settings of [`bucket_settings::Bucket`].
    pub(crate) async fn create(self, settings: Settings, config: BucketConfig) -> anyhow::Result<ExitCode> {
        let Settings { bucket, update, yes, mirror, sites } = settings;
        self.check_mark(&bucket, sites.mark(), update, mirror.is_some()).await?;
        let streams = &self.home.streams;
        let about = self.home.with_site_name(&format!("bucket {bucket}"));
        let (result, mut line) = match streams.bucket_info(self.kind, &bucket).await {
            Err(BucketError::NoBucket(_)) => match &mirror {
                None => (streams.create_bucket(self.kind, &bucket, &config).await, format!("created {about}")),
                Some(origin) => {
                    let created = streams.create_bucket_mirror(self.kind, &bucket, origin, &config).await;
                    (created, format!("created {about} as a mirror of {origin}"))
                }
            },
            Err(error) => return Err(self.advised(&bucket, error)),
            Ok(old)
                if mirror.is_some()
                    && mirror.as_ref().map(Source::to_string) != old.origin.as_ref().map(Source::to_string) =>
            {
                let state = old.origin.map_or_else(|| "no mirror".to_owned(), |origin| format!("a mirror of {origin}"));
                return Err(with_hint(
                    anyhow!("{about} exists, and is {state}"),
                    "delete it first, or choose another name",
                ));
            }
            Ok(old) => match differences(&config, &old.config).as_slice() {
                [] => (Ok(old), format!("{about} exists")),
                _ if update => {
                    require_consent(&bucket_losses(&old.config, &config), yes)?;
                    (streams.update_bucket(self.kind, &bucket, &config).await, format!("updated {about}"))
                }
                flags => {
                    let error = anyhow!("{about} exists with other settings: {}", flags.join(", "));
                    return Err(with_hint(error, "add --update to change them, or choose another name"));
                }
            },
        };
        let info = result.map_err(|error| self.advised(&bucket, error))?;
        if let Some(is_marked) = sites.mark() {
            at_sites::mark_stream(self.home, &info.stream, is_marked).await?;
            line.push_str(if is_marked { ", at every site" } else { ", and goes to no further site" });
        }
        let code = self.home.print_result(&bucket_json(&info), &line)?;
        sites.wait_and_report(self.home, &info.stream, update).await?;
        if mirror.is_some() {
            copies::warn_of_origins(self.home, &info.stream).await;
        }
        if info.lacks_origin_settings && config.ttl.is_none() {
            Self::warn_of_unknown_origin_settings(&info);
        }
        Ok(code)
    }

    /// Warns that a mirror has default settings, because its origin has not reported any.
    fn warn_of_unknown_origin_settings(info: &BucketInfo) {
        let history = info.config.history.map(|limit| format!("keeps up to {limit} revisions of a key, and "));
        let warning = format!(
            "the origin has not told its settings, so the mirror {}has no time to live. It repeats the origin's deletions, but \
             nothing expires in a cut; --update changes the settings",
            history.unwrap_or_default()
        );
        output::complain("warning", &warning);
    }

    /// Refuses `--at-sites` before any change, if the bucket cannot have the mark, or if the mark would change an
    /// existing bucket without `--update`.
    async fn check_mark(
        self,
        bucket: &str,
        mark: Option<bool>,
        may_update: bool,
        is_mirror: bool,
    ) -> anyhow::Result<()> {
        if mark != Some(true) {
            return Ok(());
        }
        refuse_old_store(self.home).await?;
        let old = self.home.streams.bucket_info(self.kind, bucket).await.ok();
        // At the home, the mark needs an ordinary bucket. At a site, it needs a mirror.
        let will_be_mirror = is_mirror || old.as_ref().is_some_and(|old| old.origin.is_some());
        if will_be_mirror != self.home.site().is_some() {
            return Err(usage(
                "--at-sites is for a bucket of the home, or for its mirror at a site",
                "leave out --site and --mirror",
            ));
        }
        if may_update {
            return Ok(());
        }
        let Some(old) = old else { return Ok(()) };
        if self.home.optional_stream_info(&old.stream).await.is_some_and(|info| site_mark::is_marked(&info.config)) {
            return Ok(());
        }
        Err(with_hint(anyhow!("bucket {bucket} exists with other settings: --at-sites"), "add --update to change them"))
    }

    /// Lists the buckets.
    pub(crate) async fn list(self) -> anyhow::Result<ExitCode> {
        let buckets = self.home.streams.buckets(self.kind).await.map_err(|error| self.advised("buckets", error))?;
        let has_mirrors = buckets.iter().any(|bucket| bucket.origin.is_some());
        let row = |bucket: &Value| {
            let size = show_size(bucket["bytes"].as_u64().unwrap_or(0));
            let ttl = bucket["ttl"].as_u64().map_or_else(|| "-".to_owned(), show_duration);
            let mirror = has_mirrors.then(|| match bucket.get("mirror") {
                Some(mirror) => format!("{} ({})", text(bucket, "origin"), text(mirror, "state")),
                None => "-".to_owned(),
            });
            [text(bucket, "bucket"), size, ttl].into_iter().chain(mirror).chain([text(bucket, "description")]).collect()
        };
        let mirrors = has_mirrors.then_some("MIRROR OF");
        let header: Vec<_> = ["BUCKET", "SIZE", "TTL"].into_iter().chain(mirrors).chain(["DESCRIPTION"]).collect();
        let create = format!("glocal {} create NAME{}", self.command(), self.home.site_flag());
        let none = format!("{}; '{create}' makes one", self.home.with_site_name("no buckets"));
        warn_of_closed(self.home).await?;
        print_list(self.home, &buckets.iter().map(bucket_json).collect::<Vec<_>>(), &header, row, &none)
    }

    /// Shows a bucket.
    pub(crate) async fn info(self, bucket: &str) -> anyhow::Result<ExitCode> {
        let info = self.home.streams.bucket_info(self.kind, bucket).await;
        let info = info.map_err(|error| self.advised(bucket, error))?;
        let config = &info.config;
        let has_keys = self.kind == BucketKind::KeyValue;
        let facts = [
            ("description", config.description.clone()),
            ("stream", Some(info.stream.clone())),
            ("site", self.home.site().map(str::to_owned)),
            ("mirror", info.origin.as_ref().map(Source::to_string)),
            ("size", Some(show_size(info.bytes))),
            ("entries", has_keys.then(|| info.messages.to_string())),
            ("revision", has_keys.then(|| info.revision.to_string())),
            ("history", config.history.map(|history| history.to_string())),
            ("ttl", config.ttl.map(nanos).map(show_duration)),
            ("marker-ttl", config.marker_ttl.map(nanos).map(show_duration)),
            ("max-bytes", config.max_bytes.map(show_size)),
            ("max-value-bytes", config.max_value_bytes.map(show_size)),
            ("sealed", info.is_sealed.then(|| "yes".to_owned())),
        ];
        let stream = self.home.with_retry(bucket, || self.home.streams.stream_info(&info.stream)).await?;
        let data = SiteData::of(self.home, &stream).await;
        let mut all = bucket_json(&info);
        if let Some((all, sites)) = all.as_object_mut().zip(data.added_to(&stream, "sites")) {
            all.insert("sites".to_owned(), sites);
        }
        output::print(self.home.json, &all, |out| {
            out.table(&["", ""], &known_fact_rows(facts))?;
            at_sites::print(out, &stream, &data)?;
            copies::print(out, &info.mirror, &data)
        })
    }

    /// Warns if the bucket is a mirror whose replication is interrupted, so that its contents may be stale.
    pub(crate) async fn warn_of_stale_mirror(self, bucket: &str) {
        let Ok(BucketInfo { mirror: Some(mirror), .. }) = self.home.streams.bucket_info(self.kind, bucket).await else {
            return;
        };
        let Some(cause) = &mirror.cause else { return };
        let since =
            mirror.last_contact.map(|since| format!(", {} ago", show_duration(nanos(since)))).unwrap_or_default();
        let text = format!("this is {} as of the last contact{since} ({}): {cause}", mirror.origin(), mirror.state);
        output::complain("warning", &text);
    }

    /// Deletes a bucket.
    pub(crate) async fn delete(self, bucket: &str, is_confirmed: bool) -> anyhow::Result<ExitCode> {
        confirm(self.home, &format!("bucket {bucket} with all its contents"), is_confirmed)?;
        let info =
            self.home.streams.bucket_info(self.kind, bucket).await.map_err(|error| self.advised(bucket, error))?;
        let stream = self.home.optional_stream_info(&info.stream).await;
        self.home.streams.delete_bucket(self.kind, bucket).await.map_err(|error| self.advised(bucket, error))?;
        copies::warn_of_consumers(&info.mirror);
        at_sites::warn_of_namesakes(self.home, stream.as_ref());
        self.home
            .print_result(&json!({ "bucket": bucket }), &format!("deleted bucket {}", self.home.with_site_name(bucket)))
    }

    /// Removes the delete markers (tombstones) of a bucket.
    pub(crate) async fn compact(self, Compaction { bucket, older_than, yes }: Compaction) -> anyhow::Result<ExitCode> {
        confirm(self.home, &format!("the markers of {bucket}, and the history behind them"), yes)?;
        let streams = &self.home.streams;
        let compacted = async {
            match self.kind {
                BucketKind::KeyValue => streams.key_value(&bucket).await?.compact(older_than).await,
                BucketKind::Objects => streams.object_store(&bucket).await?.compact(older_than).await,
            }
        };
        let markers = compacted.await.map_err(|error| self.advised(&bucket, error))?;
        let line = format!("removed {} of {bucket}", counted(markers, "marker"));
        self.home.print_result(&json!({ "bucket": bucket, "markers": markers }), &line)
    }

    /// Adds a hint to an error about a bucket or its contents.
    pub(crate) fn advised(self, bucket: &str, error: BucketError) -> anyhow::Error {
        let hint = self.advice(bucket, &error);
        self.home.set_may_be_wrong_store(matches!(error, BucketError::NoBucket(_)));
        match (error, hint) {
            (BucketError::Invalid(rule), _) => usage(rule, format!("see 'glocal {} --help'", self.command())),
            (BucketError::Stream(error), None) => self.home.advised(bucket, error),
            (BucketError::Stream(error), Some(hint)) => {
                with_hint(anyhow!("{}: {error}", self.home.with_site_name(bucket)), hint)
            }
            (error, Some(hint)) => with_hint(error.into(), hint),
            (error, None) => error.into(),
        }
    }

    fn advice(self, bucket: &str, error: &BucketError) -> Option<String> {
        let command = format!("glocal {}", self.command());
        Some(match error {
            BucketError::NoBucket(_) => format!("'{command} list' shows the buckets, and '{command} create' makes one"),
            BucketError::OriginAway(_) => {
                "nothing is changed, and the mirror still serves reads; repeat the change when the link is up"
                    .to_owned()
            }
            BucketError::Incomplete { .. } => format!("'{command} info {bucket}' shows the mirror's progress"),
            BucketError::Replaced(_) | BucketError::Changed(_) => "run the command again".to_owned(),
            BucketError::NoObject(_) | BucketError::Link { .. } => {
                format!("'{command} list {bucket}' shows its objects")
            }
            BucketError::Damaged { .. } => "put the object again, or delete it".to_owned(),
            BucketError::Stream(error) => match error.kind()? {
                ErrorKind::StreamFull => format!(
                    "each deletion leaves a marker that uses space, and '{command} compact {bucket}' removes the \
                     markers; or raise the limit: {command} create {bucket} --update --max-bytes SIZE"
                ),
                ErrorKind::MessageTooLarge => {
                    format!("'{command} info {bucket}' shows its limits; 'glocal object' stores large files")
                }
                ErrorKind::InvalidStreamConfig => "--ttl needs at least 100ms, and --marker-ttl at least 1s".to_owned(),
                ErrorKind::StreamExists | ErrorKind::SubjectsOverlap => {
                    "another stream has its name or its subjects; see 'glocal stream list'".to_owned()
                }
                ErrorKind::SealedStream => "the bucket is sealed; use another one".to_owned(),
                ErrorKind::NoTtl => {
                    format!("allow keys to expire (irreversible): {command} create {bucket} --update --marker-ttl 1s")
                }
                _ => return None,
            },
            BucketError::NotStored(cause) => self.advice_after_put(bucket, cause),
            _ => return None,
        })
    }

    fn advice_after_put(self, bucket: &str, cause: &BucketError) -> String {
        let general = match cause {
            BucketError::Damaged { .. } => {
                return "put it again; the bucket's --ttl must be longer than the upload takes".to_owned();
            }
            BucketError::Stream(error) => self.home.advice(error),
            _ => None,
        };
        self.advice(bucket, cause).or(general).unwrap_or_else(|| format!("check that {} is up", self.home.store()))
    }

    const fn command(self) -> &'static str {
        match self.kind {
            BucketKind::KeyValue => "kv",
            BucketKind::Objects => "object",
        }
    }
}

/// Prints a value as JSON, or a table of the facts that are known.
pub(crate) fn print_facts<'k>(
    home: &Home,
    value: &Value,
    facts: impl IntoIterator<Item = (&'k str, Option<String>)>,
) -> anyhow::Result<ExitCode> {
    output::print(home.json, value, |out| out.table(&["", ""], &known_fact_rows(facts)))
}

fn known_fact_rows<'k>(facts: impl IntoIterator<Item = (&'k str, Option<String>)>) -> Vec<Vec<String>> {
    facts.into_iter().filter_map(|(key, fact)| Some(vec![key.to_owned(), fact?])).collect()
}

/// Returns a bucket as a JSON object. Times are in nanoseconds, as for streams.
fn bucket_json(info: &BucketInfo) -> Value {
    let config = &info.config;
    without_nulls(json!({
        "bucket": info.name,
        "stream": info.stream,
        "created": show_time(info.created),
        "messages": info.messages,
        "bytes": info.bytes,
        "revision": info.revision,
        "sealed": info.is_sealed,
        "origin": info.origin.as_ref().map(Source::to_string),
        "mirror": info.mirror.as_ref().map(copies::to_json),
        "description": config.description,
        "history": config.history,
        "ttl": config.ttl.map(nanos),
        "marker_ttl": config.marker_ttl.map(nanos),
        "max_bytes": config.max_bytes,
        "max_value_bytes": config.max_value_bytes,
    }))
}

/// Converts a duration to nanoseconds, the unit of the stream API. The result saturates.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
