//! `glocal kv put`, `delete` and `purge`.

use std::cmp::Ordering;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use glocal_client::{BucketError, Condition, KeyValue};
use glocal_settings::human::show_duration;
use serde_json::json;

use super::{KEY, buckets, open_origin};
use crate::shared::streams::bucket::{lifetime, name, nanos};
use crate::shared::streams::confirmation::confirm_single;
use crate::shared::streams::home::Home;
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::input::read_payload;
use crate::shared::terminal::output::complain;

/// Arguments of `glocal kv put`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal kv put config log.level debug
  glocal kv put config tls/ca --file ca.pem
  glocal kv put config log.level info --revision 7     only if nobody has changed it since
  glocal kv put locks backup host-3 --create --ttl 1m  takes a lock that expires

If the condition does not hold, nothing is stored, and the exit code is 1.
In a bucket with a history, --ttl needs --create, and lasts at least as long as --marker-ttl.")]
pub(super) struct Put {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// The key.
    #[arg(id = KEY, value_name = "KEY")]
    key: String,
    /// The value; standard input by default.
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    /// Stores the contents of a file.
    #[arg(short, long, value_name = "PATH", conflicts_with = "value")]
    file: Option<PathBuf>,
    /// Stores the value only if the key has none.
    #[arg(long, conflicts_with = "revision")]
    create: bool,
    /// Stores the value only if this is the latest revision of the key.
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Time after which the value expires, such as 10m; whole seconds.
    #[arg(long, value_name = "DURATION", value_parser = lifetime)]
    ttl: Option<Duration>,
}

/// Runs `glocal kv put`.
pub(super) async fn put(home: &Home, args: Put) -> anyhow::Result<ExitCode> {
    let Put { bucket, key, value, file, create, revision, ttl } = args;
    let (store, title) = open_origin(home, &bucket).await?;
    let value = read_payload(value.as_deref(), file.as_deref(), home.client.whoami().max_payload as usize).await?;
    let condition = if create { Condition::Absent } else { condition_of(revision) };
    let result = home.with_spinner(store.put_with(&key, value, condition, ttl)).await;
    if result.is_ok() {
        warn_of_lifetime(&store, &bucket, ttl);
    }
    KeyChange { home, bucket: &bucket, title: &title, key: &key, condition }.report(result, "stored")
}

/// Arguments of `glocal kv delete`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal kv delete config log.level
  glocal kv delete locks backup --revision 12    releases a lock, unless someone else holds it
  glocal kv delete config --bucket               the bucket with all its keys")]
pub(super) struct Delete {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// The key.
    #[arg(id = KEY, value_name = "KEY", required_unless_present = "is_whole")]
    key: Option<String>,
    /// Deletes the key only if this is its latest revision.
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Deletes the whole bucket.
    #[arg(long = "bucket", conflicts_with_all = [KEY, "revision"])]
    is_whole: bool,
    /// Does not ask for confirmation. A script needs this flag for --bucket.
    #[arg(short, long)]
    yes: bool,
}

/// Runs `glocal kv delete`.
pub(super) async fn delete(home: &Home, args: Delete) -> anyhow::Result<ExitCode> {
    let Delete { bucket, key, revision, yes, .. } = args;
    let Some(key) = key else { return buckets(home).delete(&bucket, yes).await };
    let (store, title) = open_origin(home, &bucket).await?;
    confirm_single(home, &format!("key {key} of {title}"), yes)?;
    let condition = condition_of(revision);
    let result = store.delete(&key, condition).await;
    KeyChange { home, bucket: &bucket, title: &title, key: &key, condition }.report(result, "deleted")
}

/// Arguments of `glocal kv purge`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal kv purge config db.password
  glocal kv purge config db.password --ttl 1h --yes    its marker expires after an hour

A marker without a value stays, so that watchers learn of the deletion.")]
pub(super) struct Purge {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// The key.
    #[arg(id = KEY, value_name = "KEY")]
    key: String,
    /// Purges the key only if this is its latest revision.
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Time after which the marker expires; whole seconds.
    #[arg(long, value_name = "DURATION", value_parser = lifetime)]
    ttl: Option<Duration>,
    /// Does not ask for confirmation on a terminal.
    #[arg(short, long)]
    yes: bool,
}

/// Runs `glocal kv purge`.
pub(super) async fn purge(home: &Home, args: Purge) -> anyhow::Result<ExitCode> {
    let Purge { bucket, key, revision, ttl, yes } = args;
    let (store, title) = open_origin(home, &bucket).await?;
    confirm_single(home, &format!("key {key} of {title} with its history"), yes)?;
    let condition = condition_of(revision);
    let result = store.purge(&key, condition, ttl).await;
    if result.is_ok() {
        warn_of_lifetime(&store, &bucket, ttl);
    }
    KeyChange { home, bucket: &bucket, title: &title, key: &key, condition }.report(result, "purged")
}

/// Warns if the bucket's settings give a revision a different lifetime than `--ttl` requests.
fn warn_of_lifetime(store: &KeyValue, bucket: &str, ttl: Option<Duration>) {
    let Some(requested) = ttl else { return };
    let kept = store.lifetime(requested);
    let cause = match kept.cmp(&requested) {
        Ordering::Equal => return,
        Ordering::Greater => "with a history, nothing expires before the bucket's --marker-ttl",
        Ordering::Less => "nothing outlives the bucket's --ttl",
    };
    let [kept, asked] = [kept, requested].map(nanos).map(show_duration);
    complain(
        "warning",
        &format!("the revision expires after {kept}, not {asked}: {cause}; see 'glocal kv info {bucket}'"),
    );
}

fn condition_of(revision: Option<u64>) -> Condition {
    revision.map_or(Condition::Always, Condition::Revision)
}

/// Change of one key.
struct KeyChange<'c> {
    home: &'c Home,
    bucket: &'c str,
    /// Display name of the bucket that stores the change, with its site.
    title: &'c str,
    key: &'c str,
    condition: Condition,
}

impl KeyChange<'_> {
    /// Prints the new revision, or explains the error. `done` is the verb for the change.
    fn report(self, result: Result<u64, BucketError>, done: &str) -> anyhow::Result<ExitCode> {
        let Self { home, bucket, title, key, condition } = self;
        let error = match (result, condition) {
            (Ok(revision), _) => {
                let value = json!({ "bucket": bucket, "key": key, "revision": revision });
                return home.print_result(&value, &format!("{key} is {done} in {title} as revision {revision}"));
            }
            (Err(BucketError::Conflict(_)), Condition::Revision(revision)) => {
                anyhow!("the latest revision of the key '{key}' is not {revision}")
            }
            (Err(BucketError::Conflict(_)), _) => anyhow!("the key '{key}' has a value"),
            (Err(error), _) => return Err(buckets(home).advised(bucket, error)),
        };
        Err(with_hint(error, format!("nothing is changed; 'glocal kv history {bucket} {key}' shows its revisions")))
    }
}
