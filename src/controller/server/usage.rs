//! Takes the records of usage from brokers. Each broker writes only on its own shelf, within a limit.

use std::io;
use std::time::Duration;

use glocal_core::limits::{USAGE_RECORD_BYTES_MAX, USAGE_UPLOAD_RECORDS_MAX};
use glocal_core::name::NodeId;
use glocal_core::usage::{Day, Record, split_records};
use glocal_fabric::FileError;
use glocal_node::usage::Shelf;

use super::call::{Call, Response, json};
use super::queues::{Queue, Turn};
use crate::issuer::Refusal;

/// Pause before each request. Those of one broker take turns, so it can cause at most two in a second.
const PAUSE: Duration = Duration::from_millis(500);

/// Answers with the names of the broker's finished records, from the day in the query on.
pub(super) async fn list(call: Call) -> Result<Response, Refusal> {
    let (broker, from, _turn) = admit(&call).await?;
    let shelf = Shelf::of(&call.controller.context.config().state_dir, &broker);
    call.controller.decide(move |_| Ok(json(&shelf.finished(from).map_err(of_shelf)?))).await
}

/// Stores records, and answers with the number of names in that list.
pub(super) async fn take(mut call: Call) -> Result<Response, Refusal> {
    let (broker, from, turn) = admit(&call).await?;
    let body = call.body(USAGE_RECORD_BYTES_MAX).await?;
    let shelf = Shelf::of(&call.controller.context.config().state_dir, &broker);
    let settled = call.parameter("settled").and_then(|version| version.parse().ok());
    let store = move || {
        let _turn = turn;
        let malformed = || Refusal::Invalid("the records are malformed, too many, or of a later release".to_owned());
        let texts = Vec::from_iter(
            split_records(str::from_utf8(&body).map_err(|_| malformed())?).take(USAGE_UPLOAD_RECORDS_MAX + 1),
        );
        if texts.len() > USAGE_UPLOAD_RECORDS_MAX {
            return Err(malformed());
        }
        let records = texts.into_iter().map(Record::parse).collect::<Result<Vec<_>, _>>().map_err(|_| malformed())?;
        records.into_iter().try_for_each(|record| shelf.put(record)).map_err(of_shelf)?;
        settled.map_or(Ok(()), |version| shelf.set_settled(version)).map_err(of_shelf)?;
        if let deleted @ 1.. = shelf.keep_within_limits().map_err(of_shelf)? {
            tracing::warn!(
                "the {deleted} oldest records of the usage at {broker} are deleted, because they are above their limit"
            );
        }
        Ok(json(&shelf.finished(from).map_err(of_shelf)?.len()))
    };
    call.controller.decide(|_| store()).await
}

async fn admit(call: &Call) -> Result<(NodeId, Day, Turn), Refusal> {
    let broker = call.broker().map_err(Refusal::of_certificate)?;
    let from = call.parameter("from").and_then(Day::parse).unwrap_or_default();
    // The turn comes before the body, so the controller holds one body of each broker.
    let turn = call.controller.queues.turn(Queue::Usage(broker.clone())).await?;
    call.peer.known.cancel();
    tokio::time::sleep(PAUSE).await;
    Ok((broker, from, turn))
}

fn of_shelf(error: io::Error) -> Refusal {
    FileError::at(std::path::Path::new(glocal_node::usage::DIRECTORY))(error).into()
}
