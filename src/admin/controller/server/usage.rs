//! Receives usage records from brokers. Each broker can write only to its own record directory, whose size is limited.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use glocal_core::name::NodeId;
use glocal_core::usage::{Day, Record, split_records};
use glocal_fabric::FileError;
use glocal_fabric::words::join_first_few;
use glocal_node::usage::RecordDirectory;

use super::Controller;
use super::call::{Call, Response, json};
use super::queues::{Queue, QueueHead};
use crate::directory::served;
use crate::issuer::{Issuer, Refusal};
use crate::limits::{USAGE_RECORD_BYTES_MAX, USAGE_UPLOAD_RECORDS_MAX};

/// Delay before each request. The requests of one broker are serialised, so it can send at most two per second.
const REQUEST_DELAY: Duration = Duration::from_millis(500);

/// Responds with the names of the broker's finished records, starting at the day in the query.
pub(super) async fn list(call: Call) -> Result<Response, Refusal> {
    let (broker, from, _turn) = admit(&call).await?;
    let directory = RecordDirectory::of(&call.controller.context.config().state_dir, &broker);
    call.controller.decide(move |_| Ok(json(&directory.finished(from).map_err(directory_error)?))).await
}

/// Stores the uploaded records, and responds with the number of names that [`list`] would return.
pub(super) async fn receive(mut call: Call) -> Result<Response, Refusal> {
    let (broker, from, turn) = admit(&call).await?;
    let body = call.body(USAGE_RECORD_BYTES_MAX).await?;
    let directory = RecordDirectory::of(&call.controller.context.config().state_dir, &broker);
    let settled = call.parameter("settled").and_then(|version| version.parse().ok());
    let controller = Arc::clone(&call.controller);
    let store = move |issuer: Issuer<'_>| {
        let _turn = turn;
        let malformed = || Refusal::Invalid("the records are malformed, too many, or of a later release".to_owned());
        let text = str::from_utf8(&body).map_err(|_| malformed())?;
        let texts = Vec::from_iter(split_records(text).take(USAGE_UPLOAD_RECORDS_MAX + 1));
        if texts.len() > USAGE_UPLOAD_RECORDS_MAX {
            return Err(malformed());
        }
        let mut records =
            texts.into_iter().map(Record::parse).collect::<Result<Vec<_>, _>>().map_err(|_| malformed())?;
        let foreign = remove_foreign(&issuer, &broker, &mut records)?;
        controller.note_foreign_usage(&broker, &foreign);
        records.into_iter().try_for_each(|record| directory.put(record)).map_err(directory_error)?;
        if let Some(version) = settled {
            directory.set_settled(version).map_err(directory_error)?;
        }
        if let deleted @ 1.. = directory.keep_within_limits().map_err(directory_error)? {
            tracing::warn!(
                "the {deleted} oldest records of the usage at {broker} are deleted, because they are above their limit"
            );
        }
        Ok(json(&directory.finished(from).map_err(directory_error)?.len()))
    };
    call.controller.decide(store).await
}

/// Removes the rows of the fabric's tenants that a broker has not served, and returns these tenants. Rows of unknown
/// tenants stay: they bill nobody, and a restored controller may learn of them later.
fn remove_foreign(issuer: &Issuer<'_>, broker: &NodeId, records: &mut [Record]) -> Result<BTreeSet<String>, Refusal> {
    let served = issuer.directory.served(broker, served::current_tenants(issuer.plan, issuer.bundle, broker), None)?;
    let mut foreign = BTreeSet::new();
    for record in records {
        let day = record.heading.day;
        foreign.extend(
            record.remove_tenants(|tenant| issuer.plan.tenant(tenant).is_some() && !served.includes(tenant, day)),
        );
    }
    Ok(foreign)
}

impl Controller {
    /// Warns about each broker whose last records contained the usage of a tenant that it does not serve.
    fn note_foreign_usage(&self, broker: &NodeId, tenants: &BTreeSet<String>) {
        let mut brokers = self.foreign_usage.lock();
        if tenants.is_empty() {
            brokers.remove(broker);
        } else if brokers.insert(broker.clone()) {
            tracing::warn!(
                "{broker} has reported the usage of {}, which it does not serve; it is ignored",
                join_first_few(tenants.iter())
            );
        }
        let named = join_first_few(brokers.iter());
        let warning =
            format!("{named} has reported the usage of tenants that it does not serve; revoke it if it may be stolen");
        self.context
            .controller
            .enrolment
            .set_warning("foreign usage", if named.is_empty() { None } else { Some(warning) });
    }
}

/// Authenticates a broker, and waits until its request may run. Returns the broker, the first day of the query, and the
/// position at the front of the broker's queue.
async fn admit(call: &Call) -> Result<(NodeId, Day, QueueHead), Refusal> {
    let broker = call.broker().map_err(Refusal::of_certificate)?;
    let from = call.parameter("from").and_then(Day::parse).unwrap_or_default();
    // Wait in the queue before reading the body, so that the controller buffers at most one body for each broker.
    let turn = call.controller.queues.wait_for_head(Queue::Usage(broker.clone())).await?;
    call.peer.authenticated.cancel();
    if let Some(older) = call.controller.usage_callers.lock().insert(broker.clone(), Arc::downgrade(&call.peer)) {
        call.peer.replace(&older);
    }
    tokio::time::sleep(REQUEST_DELAY).await;
    Ok((broker, from, turn))
}

fn directory_error(error: io::Error) -> Refusal {
    FileError::at(std::path::Path::new(glocal_node::usage::DIRECTORY))(error).into()
}
