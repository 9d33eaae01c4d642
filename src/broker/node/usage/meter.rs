//! Periodically moves the counts of a running broker into its usage record. A failed write loses nothing while the
//! broker runs, because the record stays in memory.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use glocal_core::access::bundle::Revocation;
use glocal_core::deny::{Access, Deny};
use glocal_core::keys::TenantKey;
use glocal_core::limits::USAGE_SAMPLE_MS;
use glocal_core::name::SiteName;
use glocal_core::tenant::Tenant;
use glocal_core::usage::{Calendar, Day, Figure, Heading, Record, RecordEnd, RecordError, Row};
use glocal_os::clock::unix_now;
use glocal_os::random::rand_u64;
use glocal_stream::home::Survey;
use parking_lot::Mutex;

use super::RecordDirectory;
use crate::context::Context;

/// Minimum size of the appended changes before the file is compacted, in bytes. A large record allows more, see
/// [`APPENDED_RECORDS`].
const APPENDED_BYTES: usize = 256 * 1024;
/// Size of the appended changes before the file is compacted, as a multiple of the record's size.
const APPENDED_RECORDS: usize = 4;

/// Interval at which the task checks for a new day or a new bundle.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time within which the sessions of revoked clients are closed, in milliseconds.
const SETTLE_MS: u64 = 1_500;

/// Handle of a broker's current usage record.
#[derive(Clone, Debug)]
pub(crate) struct Meter(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    directory: RecordDirectory,
    record: Record,
    calendar: Calendar,
    /// Stored sizes at the last sample. They are carried over days without samples, because the record has only the
    /// day's peaks.
    latest: Record,
    /// Contents of the file with the latest sizes, if that file belongs to the current record.
    saved_sizes: Option<Record>,
    /// Finished records that are not saved yet.
    unsaved_records: Vec<Record>,
    /// Bytes that may still be appended. With `None`, the file must be rewritten.
    appendable_bytes: Option<usize>,
    /// Each tenant's count of refused writes at the last sample. Zeros are omitted.
    refusals: BTreeMap<TenantKey, u64>,
    /// Each tenant's [`last_region_revocation`] at the last sample. Zeros are omitted.
    revocation_times: BTreeMap<TenantKey, i64>,
    /// True if the last write has failed.
    has_failed: bool,
}

/// Result of a sample.
#[derive(Clone, Copy, Debug)]
enum Sampled {
    Saved,
    Unsaved,
    /// The clients of a whole region were revoked since the previous sample. Some may still be counting.
    NewRevocation,
}

/// Returns a random id for a record.
fn random_id() -> u32 {
    u32::try_from(rand_u64() >> 32).unwrap_or(0)
}

impl Meter {
    /// Finishes the record of the previous run, starts a new record, and spawns the task that samples the counts.
    pub(crate) fn start(context: &Context) -> Self {
        let directory = RecordDirectory::own(&context.config().state_dir);
        let mut record = Record::new(Day::of(unix_now()), random_id());
        let mut unsaved_records = Vec::new();
        let mut calendar = Calendar::default();
        let mut latest = Record::default();
        match directory.current() {
            Ok(None) => {}
            Ok(Some(Ok(mut previous))) => {
                if previous.heading.ending == RecordEnd::Open {
                    previous.heading.ending = RecordEnd::Killed;
                }
                record.heading.follows_loss = previous.heading.ending == RecordEnd::Killed;
                latest = directory.latest_sizes(&previous).unwrap_or_else(|| previous.clone());
                unsaved_records = calendar.change_day(previous, &latest, record.heading.day, random_id);
            }
            unreadable => {
                rename_unreadable(&directory, unreadable);
                record.heading.follows_loss = true;
            }
        }
        let mut revocation_times = BTreeMap::new();
        for tenant in context.shared.tenants().iter() {
            let revoked_at = last_region_revocation(tenant);
            if revoked_at != 0 {
                revocation_times.insert(tenant.key(), revoked_at);
            }
        }
        let mut state = State {
            directory,
            record,
            calendar,
            latest,
            saved_sizes: None,
            unsaved_records,
            appendable_bytes: None,
            refusals: BTreeMap::new(),
            revocation_times,
            has_failed: false,
        };
        state.save();
        let meter = Self(Arc::new(Mutex::new(state)));
        context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(meter.clone().run(context.clone())));
        meter
    }

    /// Takes a sample at each interval, and soon after each new day or new bundle.
    async fn run(self, context: Context) {
        let day_and_version = || (Day::of(unix_now()), context.trust().bundle().head().version);
        let (mut known_day, mut known_version) = day_and_version();
        // The first sample is due at once, because it records the stored bytes.
        let mut due = context.clock.now();
        let mut is_settling = false;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (day, version) = day_and_version();
            if day == known_day && version == known_version && context.clock.now() < due {
                continue;
            }
            // A new day also needs a sample soon, for its stored bytes.
            due = context.clock.now().plus_millis(if day == known_day { USAGE_SAMPLE_MS } else { 0 });
            known_day = day;
            known_version = version;
            let survey = context.streams.survey().await;
            let meter = self.clone();
            let sample_context = context.clone();
            let sample = move || meter.0.lock().sample(&sample_context, survey.as_ref(), Some(day));
            match tokio::task::spawn_blocking(sample).await {
                // The region may be that of this broker, whose removal then waits for its last counts.
                Ok(Sampled::NewRevocation) => {
                    is_settling = true;
                    due = due.min(context.clock.now().plus_millis(SETTLE_MS));
                }
                Ok(Sampled::Saved) if is_settling => {
                    is_settling = false;
                    context.controller.enrolment.usage_settled.store(version, Ordering::Relaxed);
                }
                Ok(Sampled::Saved | Sampled::Unsaved) | Err(_) => {}
            }
        }
    }

    /// Writes the final counts. All sessions must be closed.
    pub(crate) fn stop(&self, context: &Context, survey: Option<&Survey>) {
        self.0.lock().sample(context, survey, None);
    }
}

/// Renames a record file that this release cannot read, so that nothing overwrites it.
fn rename_unreadable(shelf: &RecordDirectory, result: io::Result<Option<Result<Record, RecordError>>>) {
    let cause = match result {
        Ok(read) => read.and_then(Result::err).map(|error| error.to_string()).unwrap_or_default(),
        Err(error) => error.to_string(),
    };
    let file = shelf.current_file();
    let kept = file.with_file_name(format!("unreadable-{:08x}", random_id()));
    let outcome = match glocal_files::rename(&file, &kept) {
        Ok(()) => format!("it is now {}", kept.display()),
        Err(error) => error.to_string(),
    };
    tracing::warn!("{}: {cause}; its usage is not counted: {outcome}", file.display());
}

/// Returns the time of the tenant's latest revocation of a whole region, or 0. It distinguishes the tenant from a
/// removed one with the same id.
fn last_region_revocation(tenant: &Tenant) -> i64 {
    let of_region = |revocation: &Revocation| match revocation {
        Revocation::IssuedBefore { agent: None, before, .. } => Some(before.0),
        _ => None,
    };
    tenant.section().revocations.iter().filter_map(of_region).max().unwrap_or(0)
}

/// Takes the numbers of bytes that were sent since the last sample, by tenant and name of the edge.
fn take_edge_bytes(context: &Context) -> BTreeMap<TenantKey, BTreeMap<String, u64>> {
    let mut edges = BTreeMap::<TenantKey, BTreeMap<String, u64>>::new();
    for link in context.shared.links().iter() {
        for (tenant, bytes) in link.inbox().with(|lanes| lanes.take_sent()) {
            *edges.entry(tenant.own()).or_default().entry(link.edge().name().to_string()).or_default() += bytes;
        }
    }
    edges
}

/// Returns the name and the size of the tenant's store at this broker, unless it is empty.
fn stored_bytes(context: &Context, survey: &Survey, tenant: &Tenant) -> Option<(String, u64)> {
    let bytes = survey.storage(tenant.key()).map(|storage| storage.bytes).filter(|bytes| *bytes > 0)?;
    let section = tenant.section();
    Some((SiteName::store_name(section.any_store_at(&context.shared.node)?.site).to_owned(), bytes))
}

impl State {
    /// Moves all tenants' counts into the record, and saves it. Finishes the record if `today` is another day, or
    /// `None`.
    fn sample(&mut self, context: &Context, survey: Option<&Survey>, today: Option<Day>) -> Sampled {
        if self.record.heading.ending != RecordEnd::Open {
            return Sampled::Unsaved;
        }
        let mut edges = take_edge_bytes(context);
        if survey.is_some() {
            self.latest = Record::default();
        }

        let mut has_new_revocation = false;
        for tenant in context.shared.tenants().iter_with_removed() {
            self.count_refusals(tenant);
            let row = Row {
                counts: tenant.usage().take(),
                stored: survey.and_then(|survey| stored_bytes(context, survey, tenant)),
                edges: edges.remove(&tenant.key()).unwrap_or_default(),
            };
            has_new_revocation |= self.add_row(tenant, row);
        }
        if today != Some(self.record.heading.day) {
            self.end_record(today);
        }
        self.save();
        match (has_new_revocation, self.has_failed) {
            (true, _) => Sampled::NewRevocation,
            (false, true) => Sampled::Unsaved,
            (false, false) => Sampled::Saved,
        }
    }

    /// Adds a tenant's counts to the record. Returns true if one of its regions was revoked since the last sample.
    fn add_row(&mut self, tenant: &Tenant, row: Row) -> bool {
        let key = tenant.key();
        let current = last_region_revocation(tenant);
        let previous =
            if current == 0 { self.revocation_times.remove(&key) } else { self.revocation_times.insert(key, current) }
                .unwrap_or(0);
        if row != Row::default() {
            let size = Row { stored: row.stored.clone(), ..Row::default() };
            self.latest.add(tenant.id().as_str(), current, size);
            // The counts may predate a change of the bundle, so they are recorded under the previous revocation time.
            self.record.add(tenant.id().as_str(), previous, row);
        }
        current > previous
    }

    /// Adds the writes that were refused since the last sample to the tenant's usage.
    fn count_refusals(&mut self, tenant: &Tenant) {
        let counters = tenant.counters();
        let reasons = counters.denials_by_reason().map(|(reason, _): (Deny, _)| reason);
        let all: u64 = reasons.map(|reason| counters.denials(Access::Write, reason)).sum();
        if all > 0 {
            let known = self.refusals.insert(tenant.key(), all).unwrap_or(0);
            tenant.usage().add(Figure::Refused, all - known);
        }
    }

    /// Finishes the record, and starts one for the day `next`, unless the broker is stopping.
    fn end_record(&mut self, next: Option<Day>) {
        self.record.take_changes();
        self.record.heading.ending = if next.is_some() { RecordEnd::Midnight } else { RecordEnd::Stopped };
        if let Some(day) = next {
            let ended = std::mem::replace(&mut self.record, Record::new(day, random_id()));
            self.unsaved_records.extend(self.calendar.change_day(ended, &self.latest, day, random_id));
            self.saved_sizes = None;
        } else {
            self.unsaved_records.push(self.record.clone());
        }
        self.appendable_bytes = None;
    }

    fn save(&mut self) {
        let result = self.write();
        if let Err(error) = &result {
            self.appendable_bytes = None;
            if !self.has_failed {
                tracing::warn!("the usage of tenants is not saved, and waits in memory: {error}");
            }
        }
        self.has_failed = result.is_err();
    }

    /// Saves the finished records, and then appends the changes to the current file or rewrites that file.
    fn write(&mut self) -> io::Result<()> {
        let changes = self.record.take_changes();
        // The file of the current record is replaced only after its predecessor has been saved.
        let has_finished = !self.unsaved_records.is_empty();
        while let Some(record) = self.unsaved_records.last() {
            self.directory.put(record.clone())?;
            self.unsaved_records.pop();
        }
        let changes = changes.unwrap_or_default();
        self.appendable_bytes = self.appendable_bytes.and_then(|room| room.checked_sub(changes.len()));
        if self.appendable_bytes.is_none() {
            let text = self.record.text();
            self.directory.write(&self.directory.current_file(), &text)?;
            self.appendable_bytes = Some(APPENDED_BYTES.max(APPENDED_RECORDS * text.len()));
        } else if !changes.is_empty() {
            let mut file = OpenOptions::new().append(true).open(self.directory.current_file())?;
            file.write_all(changes.as_bytes())?;
            file.sync_data()?;
        }
        self.write_sizes()?;
        if has_finished { self.directory.keep_latest_days() } else { Ok(()) }
    }

    /// Saves the latest sizes, unless the next start would find them anyway.
    fn write_sizes(&mut self) -> io::Result<()> {
        let Heading { day, id, revision, .. } = self.record.heading;
        let heading = Heading { day, id, ..Heading::default() };
        let latest = self.latest.sizes_with_heading(heading);
        let known = self.saved_sizes.as_ref().unwrap_or(&self.record).sizes_with_heading(heading);
        // A record without a sample has no peaks yet.
        if revision > 0 && latest != known {
            self.directory.set_latest_sizes(&latest)?;
            self.saved_sizes = Some(latest);
        }
        Ok(())
    }
}
