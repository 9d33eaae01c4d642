//! Sends a broker's records of usage to its controller: each finished one once, and the present one when it has
//! changed. Behind a metered edge, there is one call a day.
//!
//! After the clients of a whole region were revoked, the present record is sent in any case. The removal of the region
//! waits for it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use glocal_core::backoff::Backoff;
use glocal_core::limits::USAGE_SAMPLE_MS;
use glocal_core::usage::{Day, Heading, RecordEnd};
use glocal_enroll::{EnrollError, api};
use glocal_node::context::Context;
use glocal_node::usage::RecordDirectory;

use super::kept::Kept;
use crate::limits::{USAGE_RECORD_BYTES_MAX, USAGE_UPLOAD_RECORDS_MAX};

/// Average rate at which a broker repeats the record of the present day, in bytes per second.
const USAGE_UPLOAD_BYTES_PER_SECOND: u64 = 500;

/// Interval at which the broker looks at its files.
const POLL_INTERVAL: Duration = Duration::from_millis(USAGE_SAMPLE_MS / 6);
const PAUSE_MAX: Duration = Duration::from_secs(crate::limits::USAGE_RETRY_SECONDS_MAX);

/// What the controller has.
#[derive(Default)]
struct Sent {
    /// Names of its finished records; `None` if it must be asked.
    finished: Option<BTreeSet<String>>,
    /// The open record, and the time before which a change of it is not sent.
    open: Option<(Heading, Instant)>,
    /// Version of the last revocation of a region after which it has got the open record.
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
    let receiver = || context.controller.enrolment.health_to.load(Ordering::Relaxed);
    let mut sent = Sent::default();
    let mut kept = Kept::new(context);
    let (mut last_receiver, mut pause, mut due) = (0, POLL_INTERVAL, Instant::now());
    loop {
        tokio::time::sleep(super::POLL_INTERVAL).await;
        let present = receiver();
        let is_metered = context.edges.list().iter().any(|status| status.edge().is_metered());
        if present != 0 && present != last_receiver {
            // The controller may be from a backup, or have a new release.
            last_receiver = present;
            due = Instant::now();
            sent.open = sent.open.filter(|_| is_metered);
        }
        if present == 0 || Instant::now() < due {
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

async fn send(context: &Context, sent: &mut Sent, kept: &mut Kept, is_metered: bool) -> Result<(), EnrollError> {
    let state_dir = context.config().state_dir.clone();
    let of_files = |cause| EnrollError::File { path: state_dir.clone(), cause };
    let shelf = RecordDirectory::own(&state_dir);
    let mut controller = || {
        let options = super::credentials(&context.config(), context.trust().roots())?;
        super::credentials::controller(&context.config(), &options).map(|controller| kept.share(context, controller))
    };
    let own = shelf.finished(Day::default()).map_err(of_files)?;
    let from = own.first().and_then(|name| name.split('.').next()).unwrap_or("9999-12-31").to_owned();
    let path = format!("{}?from={from}", api::BROKER_USAGE);
    let mut known = match sent.finished.take() {
        Some(known) => known,
        None if own.is_empty() => BTreeSet::new(),
        None => controller()?.get(&path).await?,
    };
    known.retain(|name| *name >= from);

    let lacking = Vec::from_iter(own.difference(&known).cloned());
    // This is read before the record, which so has at least the counts up to that version.
    let settled = context.controller.enrolment.usage_settled.load(Ordering::Relaxed);
    let is_awaited = settled != sent.settled;
    let open = sent.open.filter(|_| !is_awaited);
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
    // Another number means that the controller was restored.
    let held = serde_json::from_slice::<usize>(&answer).ok();
    sent.finished = (held == Some(known.len())).then_some(known);
    sent.open = upload.open.map(|heading| (heading, Instant::now() + pause)).or(open);
    Ok(())
}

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
            // The open record waits, so that the controller never takes its predecessor for abandoned.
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
