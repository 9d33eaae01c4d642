//! `glocal stream purge` and `delete`: delete messages, consumers and streams.

use std::process::ExitCode;

use glocal_client::{Purge as Selection, StreamInfo};
use glocal_tenant::names::name;
use serde_json::{Value, json};

use super::filters::warn_of_no_match;
use super::quarantine::QuarantineSelection;
use crate::shared::streams::at_sites;
use crate::shared::streams::confirmation::{confirm, confirm_single};
use crate::shared::streams::copies::warn_of_consumers;
use crate::shared::streams::home::{Home, site};
use crate::shared::terminal::output::counted;

/// Arguments of `glocal stream purge`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream purge orders                          deletes all messages; consumers stay
  glocal stream purge events --subject 'events.test.>'
  glocal stream purge readings --quarantine           deletes only the quarantined messages
  glocal stream purge events --keep 1000 --yes")]
pub(super) struct Purge {
    /// Name of the stream.
    #[arg(value_parser = name)]
    stream: String,
    /// Deletes only messages that match this filter.
    #[arg(long, value_name = "FILTER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Deletes only messages before this sequence number.
    #[arg(long, value_name = "SEQUENCE", value_parser = clap::value_parser!(u64).range(1..))]
    before: Option<u64>,
    /// Keeps this number of newest messages.
    #[arg(long, value_name = "N", conflicts_with = "before")]
    keep: Option<u64>,
    /// Deletes the quarantined messages from sites, and no message of the stream itself.
    #[arg(long, conflicts_with_all = ["before", "keep"])]
    quarantine: bool,
    /// With --quarantine: only the messages of this site.
    #[arg(long, value_name = "SITE", value_parser = site, requires = "quarantine", conflicts_with_all = ["before", "keep"])]
    from: Option<String>,
    /// Does not ask for confirmation. A script needs this flag.
    #[arg(short, long)]
    yes: bool,
}

/// Runs `glocal stream purge`.
pub(super) async fn purge(home: &Home, args: Purge) -> anyhow::Result<ExitCode> {
    let Purge { stream, subject, before, keep, quarantine, from, yes } = args;
    let which = if subject.is_none() && from.is_none() && before.or(keep).is_none() { "all" } else { "the selected" };
    if quarantine {
        confirm(home, &format!("{which} messages in the quarantine of {stream}"), yes)?;
        return QuarantineSelection { stream: &stream, site: from.as_deref(), filter: subject.as_deref() }
            .discard(home)
            .await;
    }
    confirm(home, &format!("{which} messages of {stream}"), yes)?;
    let mut selection = Selection::all();
    if let Some(filter) = &subject {
        selection = selection.filter(filter);
    }
    if let Some(seq) = before {
        selection = selection.before(seq);
    }
    if let Some(count) = keep {
        selection = selection.keep(count);
    }
    let response = home.with_retry(&stream, || home.streams.purge_stream(&stream, &selection)).await?;
    if response.purged == 0
        && let Some(filter) = &subject
    {
        warn_of_no_match(home, &stream, filter).await;
    }
    home.print_result(
        response.json(),
        &format!("deleted {} of {}", counted(response.purged, "message"), home.with_site_name(&stream)),
    )
}

/// Arguments of `glocal stream delete`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream delete events                     with all its messages and consumers
  glocal stream delete events --consumer audit
  glocal stream delete events --message 7

The dead letters of a work queue are a stream of their own, '<STREAM>-dead', which stays.")]
pub(super) struct Delete {
    /// Name of the stream.
    #[arg(value_parser = name)]
    stream: String,
    /// Deletes only this consumer.
    #[arg(short, long, value_name = "NAME", value_parser = name)]
    consumer: Option<String>,
    /// Deletes only this message.
    #[arg(long, value_name = "SEQUENCE", conflicts_with = "consumer")]
    message: Option<u64>,
    /// Does not ask for confirmation. A script needs this flag, except with --message.
    #[arg(short, long)]
    yes: bool,
}

/// Runs `glocal stream delete`.
pub(super) async fn delete(home: &Home, args: Delete) -> anyhow::Result<ExitCode> {
    let stream = &args.stream;
    let (about, request) = match (&args.consumer, args.message) {
        (Some(name), _) => (format!("consumer {name} of {stream}"), format!("CONSUMER.DELETE.{stream}.{name}")),
        (_, Some(seq)) => (format!("message {seq} of {stream}"), format!("STREAM.MSG.DELETE.{stream}")),
        _ => (format!("stream {stream}"), format!("STREAM.DELETE.{stream}")),
    };
    if args.message.is_some() {
        confirm_single(home, &home.with_site_name(&about), args.yes)?;
    } else {
        confirm(home, &about, args.yes)?;
    }
    let deletes_stream = args.consumer.is_none() && args.message.is_none();
    let info = if deletes_stream { home.optional_stream_info(stream).await } else { None };
    let body = match args.message {
        Some(seq) => json!({ "seq": seq }),
        None => Value::Null,
    };
    let response = home.ask(&about, &request, body).await?;
    warn_of_consumers(info.iter().flat_map(StreamInfo::copies));
    at_sites::warn_of_namesakes(home, info.as_ref());
    home.print_result(&response, &format!("deleted {}", home.with_site_name(&about)))
}
