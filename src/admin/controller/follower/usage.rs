//! Sends a broker's usage records to its controller. Each finished record is sent once, and the open record is sent
//! when it has changed. Behind a metered edge, there is one call a day.
//!
//! After the clients of a whole region are revoked, the open record is sent unconditionally, because the removal of the
//! region waits for that record.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use glocal_core::backoff::Backoff;
use glocal_core::limits::USAGE_SAMPLE_MS;
use glocal_core::usage::{Day, Heading, RecordEnd};
use glocal_enroll::{EnrollError, api};
use glocal_node::context::Context;
use glocal_node::usage::RecordDirectory;

use super::health::NO_RECEIVER;
use super::kept::ReusedConnection;
use crate::limits::{USAGE_RECORD_BYTES_MAX, USAGE_UPLOAD_RECORDS_MAX};

/// Average rate at which a broker resends the record of the current day, in bytes per second.
const USAGE_UPLOAD_BYTES_PER_SECOND: u64 = 500;

/// Interval at which the broker checks its record files. It is short enough to send each new sample promptly.
const POLL_INTERVAL: Duration = Duration::from_millis(USAGE_SAMPLE_MS / 6);
const PAUSE_MAX: Duration = Duration::from_secs(crate::limits::USAGE_RETRY_SECONDS_MAX);
/// Start of the range of days if the broker has no finished record. No record is that late.
const NO_FIRST_DAY: &str = "9999-12-31";

/// The records that the controller has already received.
#[derive(Default)]
struct Sent {
    /// Names of the finished records; `None` if the list must be requested from the controller.
    finished: Option<BTreeSet<String>>,
    /// Heading of the open record that was last sent, and the earliest time for sending an update.
    open: Option<(Heading, Instant)>,
    /// Bundle version of the last region revocation after which the controller has received the open record.
    settled: u64,
}

/// Records for one call.
#[derive(Default)]
struct Upload {
    text: String,
    finished: Vec<String>,
    open: Option<Heading>,
}

/// Sends records for ever.
pub(super) async fn keep_sending(context: &Context) {
    let mut sent = Sent::default();
    let mut kept = ReusedConnection::new(context);
    let (mut last_receiver, mut pause, mut due) = (NO_RECEIVER, POLL_INTERVAL, Instant::now());
    loop {
        tokio::time::sleep(super::POLL_INTERVAL).await;
        let current_receiver = context.controller.enrolment.controller_incarnation.load(Ordering::Relaxed);
        let is_metered = context.edges.list().iter().any(|status| status.edge().is_metered());
        if current_receiver != NO_RECEIVER && current_receiver != last_receiver {
            // The controller has restarted. It may have been restored from a backup, or upgraded.
            last_receiver = current_receiver;
            due = Instant::now();
            if !is_metered {
                sent.open = None;
            }
        }
        if current_receiver == NO_RECEIVER || Instant::now() < due {
            continue;
        }
        let failure = send(context, &mut sent, &mut kept, is_metered).await.err();
        pause = match &failure {
            None => POLL_INTERVAL,
            Some(EnrollError::Refused(_)) => PAUSE_MAX,
            Some(_) => Backoff { first: POLL_INTERVAL, longest: PAUSE_MAX }.after(pause),
        };
        due = Instant::now() + pause;
        if let Some(error) = failure {
            tracing::info!("the controller lacks the usage at this broker: {error}");
        }
    }
}

/// Uploads the records that the controller lacks, if there are any, and updates `sent`.
async fn send(
    context: &Context,
    sent: &mut Sent,
    kept: &mut ReusedConnection,
    is_metered: bool,
) -> Result<(), EnrollError> {
    let state_dir = context.config().state_dir.clone();
    let of_files = |cause| EnrollError::File { path: state_dir.clone(), cause };
    let shelf = RecordDirectory::own(&state_dir);
    let mut controller = || {
        let options = super::credentials(&context.config(), context.trust().roots())?;
        super::credentials::controller(&context.config(), &options).map(|controller| kept.share(context, controller))
    };
    let local = shelf.finished(Day::default()).map_err(of_files)?;
    // Find the finished records that the controller lacks. A record's name begins with its day.
    let from = local.first().and_then(|name| name.split('.').next()).unwrap_or(NO_FIRST_DAY).to_owned();
    let path = format!("{}?from={from}", api::BROKER_USAGE);
    let mut known = match sent.finished.take() {
        Some(known) => known,
        None if local.is_empty() => BTreeSet::new(),
        None => controller()?.get(&path).await?,
    };
    known.retain(|name| *name >= from);

    let lacking = Vec::from_iter(local.difference(&known).cloned());
    // The version is read before the record, so the record has at least the counts up to that version.
    let settled = context.controller.enrolment.usage_settled.load(Ordering::Relaxed);
    let is_awaited = settled != sent.settled;
    let open = if is_awaited { None } else { sent.open };
    let collect = tokio::task::spawn_blocking(move || collect(&shelf, lacking, open, is_metered));
    let upload = collect.await.map_err(std::io::Error::other).flatten().map_err(of_files)?;
    if upload.text.is_empty() {
        sent.finished = Some(known);
        return Ok(());
    }
    let pause = Duration::from_secs(upload.text.len() as u64 / USAGE_UPLOAD_BYTES_PER_SECOND);
    let settles = is_awaited && upload.open.is_some();
    let path = if settles { format!("{path}&settled={settled}") } else { path };
    let answer = controller()?.post_bytes(&path, upload.text.into_bytes()).await?;
    if settles {
        sent.settled = settled;
    }
    known.extend(upload.finished);
    // The controller responds with its number of records. A different number means that it was restored.
    let held = serde_json::from_slice::<usize>(&answer).ok();
    sent.finished = if held == Some(known.len()) { Some(known) } else { None };
    sent.open = upload.open.map(|heading| (heading, Instant::now() + pause)).or(open);
    Ok(())
}

/// Builds one upload from the finished records in `lacking`, plus the open record if it is due and has changed.
fn collect(
    shelf: &RecordDirectory,
    lacking: Vec<String>,
    sent: Option<(Heading, Instant)>,
    is_metered: bool,
) -> std::io::Result<Upload> {
    let mut upload = Upload::default();
    for name in lacking {
        let text = shelf.text(&name)?;
        if upload.finished.len() + 1 == USAGE_UPLOAD_RECORDS_MAX
            || upload.text.len() + text.len() > USAGE_RECORD_BYTES_MAX
        {
            // The open record is held back, so that the controller never considers its predecessor abandoned.
            return Ok(upload);
        }
        // A damaged file would make the controller refuse the others, too.
        if glocal_core::usage::Record::parse(&text).is_ok() {
            upload.text += &text;
            upload.finished.push(name);
        }
    }
    let may_repeat = sent.is_none_or(|(_, due)| !is_metered && Instant::now() >= due);
    if upload.text.is_empty() && !may_repeat {
        return Ok(upload);
    }
    let current = shelf.current()?.and_then(Result::ok).filter(|record| record.heading.ending == RecordEnd::Open);
    if let Some(record) = current.filter(|record| sent.is_none_or(|(heading, _)| heading != record.heading)) {
        upload.text += &record.text();
        upload.open = Some(record.heading);
    }
    Ok(upload)
}
