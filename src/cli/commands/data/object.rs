//! `glocal object`: object stores, which are buckets for files of any size, compatible with those of NATS clients.

use std::process::ExitCode;
use std::time::Duration;

use glocal_client::{BucketKind, ObjectInfo, ObjectStore};
use glocal_core::text::hex;
use glocal_settings::human::show_size;
use glocal_tenant::bucket_settings::BucketSettings;
use serde_json::{Value, json};

use crate::shared::streams::bucket::{Buckets, Compaction, Settings, lifetime, name, print_facts};
use crate::shared::streams::confirmation::confirm_single;
use crate::shared::streams::flags::Flags;
use crate::shared::streams::home::{Home, Remote};
use crate::shared::streams::listing::print_list;
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::fields::{text, without_nulls};
use crate::shared::terminal::output::{complain, counted};
use crate::shared::terminal::units::show_time;

mod get;
mod put;
mod target;

const EXAMPLES: &str = "\
Examples:
  glocal object create models
  glocal object put models small.bin     returns when the whole file is on disk
  glocal object list models
  glocal object get models small.bin     checks its SHA-256, and saves it in this directory

NATS clients read and write the same buckets. The commands work from any broker.";

/// Arguments of `glocal object`.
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
    /// Stores a file or standard input as an object.
    Put(Remote<put::Args>),
    /// Saves an object in a file, or prints it.
    Get(Remote<get::Args>),
    /// Lists the buckets of your tenant, or the objects of a bucket.
    #[command(visible_alias = "ls")]
    List(Remote<List>),
    /// Shows a bucket or an object.
    Info(Remote<Info>),
    /// Deletes an object or a bucket.
    #[command(visible_aliases = ["rm", "del"])]
    Delete(Remote<Delete>),
    /// Deletes the chunks that were left by killed uploads.
    Prune(Remote<Prune>),
    /// Removes the markers of deleted objects, to free space.
    Compact(Remote<Compact>),
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    match *args.command {
        Command::Create(remote) => remote.run(create),
        Command::Put(remote) => remote.reconnecting(|_| true).run(put::run),
        Command::Get(remote) => remote.reconnecting(|_| true).run(get::run),
        Command::List(remote) => remote.reconnecting(|_| true).run(list),
        Command::Info(remote) => remote.run(info),
        Command::Delete(remote) => remote.reconnecting(|_| true).run(delete),
        Command::Prune(remote) => remote.reconnecting(|_| true).run(prune),
        Command::Compact(remote) => {
            remote.reconnecting(|_| true).run(async |home, args| buckets(home).compact(args.compaction).await)
        }
    }
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal object create models
  glocal object create builds --ttl 30d --max-bytes 500MiB
  glocal object create builds --ttl 7d --update     changes one setting
  glocal object create models --site plant --mirror models@home

Lowering --ttl deletes older objects at once. A full bucket refuses new objects.")]
struct Create {
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    given: Flags<BucketSettings, false>,
}

async fn create(home: &Home, args: Create) -> anyhow::Result<ExitCode> {
    buckets(home).create(args.settings, args.given.0.config).await
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal object list                               the buckets
  glocal object list models                        the objects of one bucket
  glocal object list models --json | jq -r .name")]
struct List {
    /// Name of the bucket whose objects to list.
    #[arg(value_parser = name)]
    bucket: Option<String>,
}

async fn list(home: &Home, args: List) -> anyhow::Result<ExitCode> {
    let Some(bucket) = args.bucket else { return buckets(home).list().await };
    let listed = open(home, &bucket).await?.list_reporting().await;
    let (objects, malformed) = listed.map_err(|error| buckets(home).advised(&bucket, error))?;
    buckets(home).warn_of_stale_mirror(&bucket).await;
    let row = |object: &Value| {
        let size =
            if object["link"].is_null() { show_size(object["size"].as_u64().unwrap_or(0)) } else { "link".into() };
        vec![text(object, "name"), size, text(object, "time"), text(object, "description")]
    };
    let objects: Vec<_> = objects.iter().map(members).collect();
    let none = "no objects; 'glocal object put' stores one";
    let code = print_list(home, &objects, &["OBJECT", "SIZE", "TIME", "DESCRIPTION"], row, none)?;
    if malformed.is_empty() {
        return Ok(code);
    }
    malformed.iter().for_each(|error| complain("warning", &error.to_string()));
    let error = anyhow::anyhow!("the list lacks {}", counted(malformed.len(), "damaged object"));
    Err(with_hint(error, "put each again, or delete it"))
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal object info models
  glocal object info models small.bin --json | jq -r .sha256")]
struct Info {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// Name of the object; without it, the bucket is shown.
    name: Option<String>,
}

async fn info(home: &Home, Info { bucket, name }: Info) -> anyhow::Result<ExitCode> {
    let Some(name) = name else { return buckets(home).info(&bucket).await };
    let object = open(home, &bucket).await?.info(&name).await.map_err(|error| buckets(home).advised(&bucket, error))?;
    let link = object.link.as_ref().map(|link| match &link.name {
        Some(name) => format!("{name} in {}", link.bucket),
        None => format!("bucket {}", link.bucket),
    });
    let facts = [
        ("description", Some(object.meta.description.clone()).filter(|text| !text.is_empty())),
        ("size", if link.is_none() { Some(show_size(object.size)) } else { None }),
        ("link", link),
        ("time", Some(show_time(object.time))),
        ("sha256", object.sha256.map(|digest| hex(&digest))),
    ];
    let headers =
        object.meta.headers.iter().map(|(name, values)| ("header", Some(format!("{name}={}", values.join(", ")))));
    let metadata = object.meta.metadata.iter().map(|(name, value)| ("metadata", Some(format!("{name}={value}"))));
    print_facts(home, &members(&object), facts.into_iter().chain(headers).chain(metadata))
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal object delete models small.bin
  glocal object delete models --bucket --yes     the bucket with all its objects")]
struct Delete {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// Name of the object.
    #[arg(required_unless_present = "is_whole")]
    name: Option<String>,
    /// Deletes the whole bucket.
    #[arg(long = "bucket", conflicts_with = "name")]
    is_whole: bool,
    /// Does not ask for confirmation. A script needs this flag for --bucket.
    #[arg(short, long)]
    yes: bool,
}

async fn delete(home: &Home, Delete { bucket, name, yes, .. }: Delete) -> anyhow::Result<ExitCode> {
    let Some(name) = name else { return buckets(home).delete(&bucket, yes).await };
    let store = open_origin(home, &bucket).await?;
    let title = store.title();
    confirm_single(home, &format!("object {name} of {title}"), yes)?;
    store.delete(&name).await.map_err(|error| buckets(home).advised(&bucket, error))?;
    home.print_result(&json!({ "bucket": bucket, "name": name }), &format!("deleted object {name} of {title}"))
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal object prune models
  glocal object prune models --idle 0     if no put is running

A 'put' that fails or is interrupted deletes its own chunks. A 'put' that is killed leaves them.")]
struct Prune {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// Time without a new chunk after which an upload counts as abandoned.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = lifetime)]
    idle: Duration,
}

async fn prune(home: &Home, Prune { bucket, idle }: Prune) -> anyhow::Result<ExitCode> {
    let chunks = open(home, &bucket).await?.prune(idle).await.map_err(|error| buckets(home).advised(&bucket, error))?;
    let line = format!("deleted {} of {bucket}", counted(chunks, "unused chunk"));
    home.print_result(&json!({ "bucket": bucket, "chunks": chunks }), &line)
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal object compact builds
  glocal object compact builds --older-than 1d

A watcher that has not read a marker yet misses that deletion.")]
struct Compact {
    #[command(flatten)]
    compaction: Compaction,
}

const fn buckets(home: &Home) -> Buckets<'_> {
    Buckets { home, kind: BucketKind::Objects }
}

async fn open(home: &Home, bucket: &str) -> anyhow::Result<ObjectStore> {
    home.streams.object_store(bucket).await.map_err(|error| buckets(home).advised(bucket, error))
}

/// Opens the bucket that accepts writes for `bucket`: its origin if it is a mirror.
async fn open_origin(home: &Home, bucket: &str) -> anyhow::Result<ObjectStore> {
    open(home, bucket).await?.origin().await.map_err(|error| buckets(home).advised(bucket, error))
}

/// Returns an object's description as JSON.
fn members(object: &ObjectInfo) -> Value {
    let meta = &object.meta;
    without_nulls(json!({
        "bucket": object.bucket,
        "name": meta.name,
        "size": object.size,
        "chunks": object.chunks,
        "sha256": object.sha256.map(|digest| hex(&digest)),
        "time": show_time(object.time),
        "description": Some(&meta.description).filter(|text| !text.is_empty()),
        "headers": Some(&meta.headers).filter(|map| !map.is_empty()),
        "metadata": Some(&meta.metadata).filter(|map| !map.is_empty()),
        "link": object.link.as_ref().map(|link| json!({ "bucket": link.bucket, "name": link.name })),
    }))
}
