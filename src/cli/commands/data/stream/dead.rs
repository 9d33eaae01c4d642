//! `glocal stream dead` and `redrive`: list the messages that a consumer has given up (dead letters), and deliver them
//! again.
//!
//! A consumer with a dead-letter subject moves dead messages to another stream. Any other consumer leaves them in
//! place. Both commands look in both places.

use std::process::ExitCode;

use glocal_client::ErrorKind;
use serde_json::{Value, json};

use super::consumer::{Consumer, ConsumerArgs};
use super::get::Entry;
use super::quarantine::QuarantineArgs;
use crate::shared::streams::home::{Home, at, number};
use crate::shared::streams::listing::print_list;
use crate::shared::terminal::fields::{cells, text};
use crate::shared::terminal::output::{complain, counted};

/// Arguments of `glocal stream dead`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream dead orders
  glocal stream dead orders --json | jq -r .reason
  glocal stream dead readings --quarantine            quarantined messages from sites
  glocal stream purge orders-dead                     deletes the dead letters of a work queue

If there are more than --count messages, a note gives the number left out, as does 'omitted' in the
last object of --json. With --quarantine, that object has 'more' instead.")]
pub(super) struct Dead {
    #[command(flatten)]
    choice: ConsumerArgs,
    /// Maximum number of messages.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100)]
    count: usize,
    #[command(flatten)]
    quarantine: QuarantineArgs,
}

/// Runs `glocal stream dead`.
pub(super) async fn list(home: &Home, args: Dead) -> anyhow::Result<ExitCode> {
    if let Some(selected) = args.quarantine.selection(&args.choice.stream) {
        return selected.list(home, args.count).await;
    }
    let consumer = args.choice.find(home).await?;
    let Consumer { stream, name, title, .. } = &consumer;
    let mut found = Vec::new();
    // Dead messages that have stayed in their own stream come first, then those in the dead-letter stream.
    let in_place = home.list(title, &format!("CONSUMER.DEAD.{stream}.{name}"), "messages").await?;
    let mut omitted = in_place.len().saturating_sub(args.count) as u64;
    for dead in in_place.iter().take(args.count) {
        let seq = number(dead, "/seq");
        let Some(mut entry) = Entry::read_if_undamaged(home, stream, seq).await? else {
            found
                .push(json!({ "seq": seq, "deliveries": at(dead, "/deliveries"), "reason": "damaged", "payload": "" }));
            continue;
        };
        entry.facts.push(("deliveries", at(dead, "/deliveries").clone()));
        found.push(entry.json());
    }
    if let Some((letters, subject)) = dead_letter_location(home, &consumer).await? {
        let mut next_seq = 1;
        let mut scanned = 0;
        while let Some(letter) = Entry::next(home, &letters, subject, &mut next_seq).await? {
            if let Some(original) = original_message(letter, &consumer) {
                if found.len() >= args.count {
                    // At least this letter is omitted, even if the stream has shrunk since it was read.
                    omitted += count_of(home, &letters, subject).await?.saturating_sub(scanned).max(1);
                    break;
                }
                found.push(original);
            }
            scanned += 1;
        }
    }
    if omitted > 0 {
        // The number is an upper limit, because other consumers may send their dead letters to the same subject.
        complain("note", &format!("there are more dead letters, up to {omitted}; a higher --count shows them"));
        if let Some(last) = found.last_mut().and_then(Value::as_object_mut) {
            last.insert("omitted".to_owned(), omitted.into());
        }
    }
    let row = |dead: &Value| {
        let payload = if dead.get("payload").is_some() { text(dead, "payload") } else { "(binary)".to_owned() };
        [cells(dead, &["seq", "subject", "deliveries", "reason"]), vec![payload]].concat()
    };
    let header = ["SEQUENCE", "SUBJECT", "DELIVERIES", "REASON", "PAYLOAD"];
    print_list(home, &found, &header, row, &format!("{title} has no dead letters"))
}

/// Returns the number of a stream's messages with one subject.
async fn count_of(home: &Home, stream: &str, subject: &str) -> anyhow::Result<u64> {
    let info = home.ask(stream, &format!("STREAM.INFO.{stream}"), json!({ "subjects_filter": subject })).await?;
    Ok(at(&info, "/state/subjects").get(subject).and_then(Value::as_u64).unwrap_or(0))
}

/// Returns the stream and the subject of a consumer's dead letters.
async fn dead_letter_location<'c>(home: &Home, consumer: &'c Consumer) -> anyhow::Result<Option<(String, &'c str)>> {
    let Some(subject) = consumer.info.config.dead_letter_subject() else { return Ok(None) };
    Ok(home.stream_of(subject).await?.map(|stream| (stream, subject)))
}

/// Returns a dead letter as JSON with its original sequence and subject, or `None` if it belongs to another consumer.
fn original_message(mut letter: Entry, consumer: &Consumer) -> Option<Value> {
    let fact = |name| letter.headers.value(&format!("Glocal-Dead-{name}"));
    if fact("Stream")? != consumer.stream || fact("Consumer")? != consumer.name {
        return None;
    }
    letter.seq = fact("Sequence")?.parse().ok()?;
    letter.subject = fact("Subject")?.to_owned();
    let deliveries = fact("Deliveries")?.parse::<u64>().ok();
    // The origin is dropped because it describes the dead letter, while the other members describe the original
    // message.
    letter.facts.retain(|(name, _)| *name != "origin");
    letter.facts.push(("deliveries", deliveries.into()));
    letter.facts.push(("reason", fact("Reason").into()));
    Some(letter.json())
}

/// Arguments of `glocal stream redrive`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream redrive orders
  glocal stream redrive readings --quarantine   releases the messages that the stream now accepts

Each message's delivery count starts again. If several consumers share one dead-letter stream, the
dead letters of all of them are delivered again.")]
pub(super) struct Redrive {
    #[command(flatten)]
    choice: ConsumerArgs,
    #[command(flatten)]
    quarantine: QuarantineArgs,
}

/// Runs `glocal stream redrive`.
pub(super) async fn redrive(home: &Home, args: Redrive) -> anyhow::Result<ExitCode> {
    if let Some(selected) = args.quarantine.selection(&args.choice.stream) {
        return selected.release(home).await;
    }
    let consumer = args.choice.find(home).await?;
    let Consumer { stream, name, title, .. } = &consumer;
    let mut count = home.with_retry(title, || home.streams.redrive_consumer(stream, name)).await?;
    if let Some((letters, _)) = dead_letter_location(home, &consumer).await? {
        count += home.streams.redrive_stream(&letters).await.map_err(|error| match error.kind() {
            // These errors concern the limits of the stream that receives the messages.
            Some(ErrorKind::StreamFull | ErrorKind::MessageTooLarge) => home.advised(stream, error),
            _ => home.advised(&format!("from {letters} to {stream}"), error),
        })?;
    }
    home.print_result(&json!({ "redriven": count }), &format!("{} will be delivered again", counted(count, "message")))
}
