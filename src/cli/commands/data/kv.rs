//! `glocal kv`: key-value buckets, compatible with those of NATS clients.

use std::process::ExitCode;

use glocal_client::{BucketKind, KeyValue};
use glocal_tenant::bucket_settings::BucketSettings;

use crate::shared::streams::bucket::{Buckets, Compaction, Settings, name};
use crate::shared::streams::flags::Flags;
use crate::shared::streams::home::{Home, Remote};
use crate::shared::terminal::output::complain;

mod read;
mod write;

const EXAMPLES: &str = "\
Examples:
  glocal kv create config --history 5      a bucket that keeps five revisions of each key
  glocal kv put config log.level debug     returns when the value is on disk
  glocal kv get config log.level
  glocal kv watch config 'log.>'           prints the values, and then every change
  glocal kv get config mode --site plant   reads a site's mirror, even during an outage

A key consists of dot-separated tokens of ASCII letters, digits, '-', '_', '/' and '='.
NATS clients read and write the same buckets. The commands work from any broker.";

/// Id of the argument with the key. The id `key` belongs to the flag for the client's private key.
const KEY: &str = "entry";

/// Arguments of `glocal kv`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Box<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Creates or changes a bucket.
    #[command(visible_alias = "add")]
    Create(Remote<Create>),
    /// Sets the value of a key.
    Put(Remote<write::Put>),
    /// Prints the value of a key.
    Get(Remote<read::Get>),
    /// Lists the keys that have a value.
    Keys(Remote<read::Keys>),
    /// Lists the revisions of a key.
    History(Remote<read::History>),
    /// Prints values, and then every change.
    Watch(Remote<read::Watch>),
    /// Deletes a key and keeps its history, or deletes a bucket.
    #[command(visible_aliases = ["rm", "del"])]
    Delete(Remote<write::Delete>),
    /// Deletes a key with its history.
    Purge(Remote<write::Purge>),
    /// Removes the markers of deleted keys, to free space.
    Compact(Remote<Compact>),
    /// Lists the buckets of your tenant.
    #[command(visible_alias = "ls")]
    List(Remote<List>),
    /// Shows the settings and the size of a bucket.
    #[command(visible_alias = "status")]
    Info(Remote<Info>),
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    match *args.command {
        Command::Create(remote) => remote.run(create),
        Command::Put(remote) => remote.run(write::put),
        Command::Get(remote) => remote.run(read::get),
        Command::Keys(remote) => remote.reconnecting(|_| true).run(read::keys),
        Command::History(remote) => remote.reconnecting(|_| true).run(read::history),
        Command::Watch(remote) => remote.reconnecting(|_| true).run(read::watch),
        Command::Delete(remote) => remote.run(write::delete),
        Command::Purge(remote) => remote.run(write::purge),
        Command::Compact(remote) => {
            remote.reconnecting(|_| true).run(async |home, args| buckets(home).compact(args.compaction).await)
        }
        Command::List(remote) => remote.run(async |home, _| buckets(home).list().await),
        Command::Info(remote) => remote.run(async |home, args| buckets(home).info(&args.bucket).await),
    }
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal kv create config --history 5
  glocal kv create sessions --ttl 30m --marker-ttl 1m    notifies watchers of expired keys
  glocal kv create config --history 10 --update          changes one setting
  glocal kv create config --at-sites                     each site can read it, even in an outage
  glocal kv create config --site plant --mirror config@home

Lowering --history or --ttl deletes data at once. A full bucket refuses writes. A mirror inherits
--history and --ttl from its origin, if the origin is reachable when the mirror is created.")]
struct Create {
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    given: Flags<BucketSettings>,
}

async fn create(home: &Home, args: Create) -> anyhow::Result<ExitCode> {
    let Create { settings, given: Flags(BucketSettings { config, .. }) } = args;
    if config.marker_ttl.is_some_and(|ttl| ttl.as_secs() > 0 && ttl.subsec_nanos() > 0) {
        complain("warning", "--marker-ttl counts only whole seconds");
    }
    buckets(home).create(settings, config).await
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal kv compact sessions
  glocal kv compact config --older-than 1d

The history of deleted keys is removed with their markers. Keys with a value do not change.
A watcher that has not read a marker yet misses that deletion.")]
struct Compact {
    #[command(flatten)]
    compaction: Compaction,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  glocal kv list\n  glocal kv list --json | jq -r .bucket")]
struct List {}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal kv info config
  glocal kv info config --json | jq .revision

The entries include older revisions, and the markers of deleted keys.")]
struct Info {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
}

const fn buckets(home: &Home) -> Buckets<'_> {
    Buckets { home, kind: BucketKind::KeyValue }
}

async fn open(home: &Home, bucket: &str) -> anyhow::Result<KeyValue> {
    let opened = home.streams.key_value(bucket).await.map_err(|error| buckets(home).advised(bucket, error))?;
    home.note_response();
    Ok(opened)
}

/// Opens the bucket that accepts writes for `bucket`: its origin if it is a mirror. Also returns that bucket's display
/// name.
async fn open_origin(home: &Home, bucket: &str) -> anyhow::Result<(KeyValue, String)> {
    let opened = open(home, bucket).await?;
    let origin = opened.origin().await.map_err(|error| buckets(home).advised(bucket, error))?;
    let title = origin.title();
    Ok((origin, title))
}
