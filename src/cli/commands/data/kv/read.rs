//! `glocal kv get`, `keys`, `history` and `watch`.

use std::process::ExitCode;

use anyhow::anyhow;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use glocal_client::{Change, Entry, WatchFrom, Watched};
use serde_json::{Value, json};

use super::{KEY, buckets, open};
use crate::shared::streams::bucket::name;
use crate::shared::streams::home::Home;
use crate::shared::streams::listing::print_list;
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::fields::{text, without_nulls};
use crate::shared::terminal::output::{self, Out, escape, note};
use crate::shared::terminal::units::show_time;

/// Arguments of `glocal kv get`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal kv get config log.level
  glocal kv get config tls/ca --raw > ca.pem
  glocal kv get config log.level --json | jq .revision
  glocal kv get config log.level --revision 3

Without --raw, the value is one line with escapes. If the key has no value, the exit code is 1.")]
pub(super) struct Get {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// The key.
    #[arg(id = KEY, value_name = "KEY")]
    key: String,
    /// Revision to print; the latest by default.
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Prints the unchanged value, without a newline.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

/// Runs `glocal kv get`.
pub(super) async fn get(home: &Home, args: Get) -> anyhow::Result<ExitCode> {
    let Get { bucket, key, revision, raw } = args;
    let store = open(home, &bucket).await?;
    let found = match revision {
        Some(revision) => home.with_spinner(store.revision(&key, revision)).await,
        None => home.with_spinner(store.get(&key)).await,
    };
    let found = found.map_err(|error| buckets(home).advised(&bucket, error))?;
    let Some(entry) = found.filter(|entry| entry.change == Change::Put) else {
        let Some(revision) = revision else { return Err(no_value(&bucket, &key)) };
        let error = anyhow!("the key '{key}' has no value with revision {revision}");
        return Err(with_hint(error, format!("'glocal kv history {bucket} {key}' shows its revisions")));
    };
    output::print(home.json, &entry_json(&entry), |out| {
        if raw { out.raw(&entry.value) } else { out.line(&escape(&entry.value)) }
    })
}

/// Arguments of `glocal kv keys`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  glocal kv keys config\n  glocal kv keys config 'log.>'")]
pub(super) struct Keys {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// Keys to list: '*' matches one token, and a final '>' matches the rest.
    #[arg(default_value = ">")]
    filter: String,
}

/// Runs `glocal kv keys`.
pub(super) async fn keys(home: &Home, Keys { bucket, filter }: Keys) -> anyhow::Result<ExitCode> {
    let keys = open(home, &bucket).await?.keys(&filter).await.map_err(|error| buckets(home).advised(&bucket, error))?;
    buckets(home).warn_of_stale_mirror(&bucket).await;
    let keys: Vec<_> = keys.into_iter().map(|key| json!({ "key": key })).collect();
    print_list(home, &keys, &[""], |key| vec![text(key, "key")], "no keys; 'glocal kv put' sets one")
}

/// Arguments of `glocal kv history`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal kv history config log.level
  glocal kv history config log.level --json | jq -r .value

A bucket keeps one revision of each key, unless 'glocal kv create --history' sets a higher number.")]
pub(super) struct History {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// The key.
    #[arg(id = KEY, value_name = "KEY")]
    key: String,
}

/// Runs `glocal kv history`.
pub(super) async fn history(home: &Home, History { bucket, key }: History) -> anyhow::Result<ExitCode> {
    let store = open(home, &bucket).await?;
    let entries = store.history(&key).await.map_err(|error| buckets(home).advised(&bucket, error))?;
    buckets(home).warn_of_stale_mirror(&bucket).await;
    if entries.is_empty() {
        return Err(no_value(&bucket, &key));
    }
    let mut out = Out::new();
    if home.json {
        for entry in &entries {
            out.json(&entry_json(entry))?;
        }
    } else {
        let row = |entry: &Entry| {
            let value = escape(&entry.value);
            vec![entry.revision.to_string(), show_time(entry.time), change_name(entry.change).to_owned(), value]
        };
        out.table(&["REVISION", "TIME", "CHANGE", "VALUE"], &entries.iter().map(row).collect::<Vec<_>>())?;
    }
    out.finish()
}

/// Arguments of `glocal kv watch`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal kv watch config                         prints 'revision change key value' lines
  glocal kv watch config 'log.>' --json
  glocal kv watch config ready --new --count 1   waits for the next change of one key
  glocal kv watch config --from 42               continues after revision 41

The watch begins with the latest revision of each key, including deleted keys. It continues after a
restart of the home or the broker, without duplicates. It misses only revisions that the bucket has
deleted meanwhile; a longer --history of the bucket keeps more.")]
pub(super) struct Watch {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// Keys to watch: '*' matches one token, and a final '>' matches the rest.
    #[arg(default_value = ">")]
    filter: String,
    /// Prints only later changes.
    #[arg(long, conflicts_with = "from")]
    new: bool,
    /// First revision to print; 1 prints the whole history.
    #[arg(long, value_name = "REVISION")]
    from: Option<u64>,
    /// Exits after this number of lines.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

/// Runs `glocal kv watch`.
pub(super) async fn watch(home: &Home, args: Watch) -> anyhow::Result<ExitCode> {
    let advised = |error| buckets(home).advised(&args.bucket, error);
    let from = match args.from {
        _ if args.new => WatchFrom::Now,
        Some(revision) => WatchFrom::Revision(revision),
        None => WatchFrom::Latest,
    };
    let mut watch = open(home, &args.bucket).await?.watch(&args.filter, from).await.map_err(advised)?;
    let mut out = Out::new();
    let mut printed = 0;
    while args.count.is_none_or(|count| printed < count) {
        match watch.next().await.map_err(advised)? {
            Watched::Entry(entry) => {
                if home.json {
                    out.json(&entry_json(&entry))?;
                } else {
                    out.line(&watch_line(&entry))?;
                }
                out.flush()?;
                printed += 1;
            }
            // A script can wait for this line before it changes a key.
            Watched::CaughtUp => note("watching"),
            Watched::Interrupted(_) => home.note_outage(),
            Watched::Resumed => home.note_response(),
        }
    }
    watch.close().await;
    out.finish()
}

fn watch_line(entry: &Entry) -> String {
    let head = format!("{} {} {}", entry.revision, change_name(entry.change), escape(entry.key.as_bytes()));
    if entry.change == Change::Put { format!("{head} {}", escape(&entry.value)) } else { head }
}

/// Returns an entry as JSON. A value that is not UTF-8 is encoded in Base64.
fn entry_json(entry: &Entry) -> Value {
    let (text, base64) = match (entry.change, std::str::from_utf8(&entry.value)) {
        (Change::Put, Ok(text)) => (Some(text), None),
        (Change::Put, Err(_)) => (None, Some(BASE64_STANDARD.encode(&entry.value))),
        (Change::Delete | Change::Purge, _) => (None, None),
    };
    without_nulls(json!({
        "key": entry.key,
        "revision": entry.revision,
        "time": show_time(entry.time),
        "change": change_name(entry.change),
        "value": text,
        "value_base64": base64,
    }))
}

const fn change_name(change: Change) -> &'static str {
    match change {
        Change::Put => "put",
        Change::Delete => "delete",
        Change::Purge => "purge",
    }
}

fn no_value(bucket: &str, key: &str) -> anyhow::Error {
    with_hint(anyhow!("the key '{key}' has no value"), format!("'glocal kv keys {bucket}' shows the keys"))
}
