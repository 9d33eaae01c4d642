//! Writes large values to [segments](crate::segment), the files beside the database. Writing does not take the writer's
//! lock. It holds the `files` lock only to borrow a segment and to return it.

use std::sync::Arc;

use glocal_stream::key::Kind;
use glocal_stream::store::Row;

use super::{Embedded, Files};
use crate::StoreError;
use crate::edit::Edits;
use crate::segment::Appender;

/// Batch of values in a segment to which no stored row points yet. The segment is neither deleted nor compacted while
/// the batch exists.
#[derive(Debug)]
pub(crate) struct UnlinkedValues<'s> {
    store: &'s Embedded,
    pub(super) segment: u64,
    pin: Arc<()>,
}

impl UnlinkedValues<'_> {
    /// Returns false if the store was reopened, because reopening treats these values as dead.
    pub(crate) fn is_kept(&self) -> bool {
        self.store.with_files(|files| self.is_pinned_in(files)).unwrap_or(false)
    }

    fn is_pinned_in(&self, files: &Files) -> bool {
        files.pins.get(&self.segment).is_some_and(|pin| Arc::ptr_eq(pin, &self.pin))
    }
}

impl Files {
    /// Returns true while a batch of [`UnlinkedValues`] exists for the segment.
    pub(super) fn is_pinned(&self, segment: u64) -> bool {
        self.pins.get(&segment).is_some_and(|pin| Arc::strong_count(pin) > 1)
    }
}

impl Embedded {
    /// Moves the large values of a commit to a segment, if their total size justifies a separate sync.
    pub(crate) fn separate(&self, edits: &mut Edits) -> Result<Option<UnlinkedValues<'_>>, StoreError> {
        let mut rows = self.large_rows(edits);
        if rows.iter().map(|(_, row)| row.value.len()).sum::<usize>() < self.limits.batch_bytes {
            return Ok(None);
        }
        let _separating = self.separating.lock();
        self.append(&mut rows, |files| &mut files.appender)
    }

    /// Moves the large values of a checkpoint to a segment. Commits use a different segment, so they do not have to
    /// wait.
    pub(super) fn spill(&self, edits: &mut Edits) -> Result<Option<UnlinkedValues<'_>>, StoreError> {
        let mut rows = self.large_rows(edits);
        if rows.is_empty() { Ok(None) } else { self.append(&mut rows, |files| &mut files.spill) }
    }

    /// Returns the rows whose values belong in a segment, with their spaces.
    fn large_rows<'e>(&self, edits: &'e mut Edits) -> Vec<(u64, &'e mut Row)> {
        let is_large = |row: &Row| row.key.kind == Kind::Message && row.value.len() >= self.limits.large_value_bytes;
        let mut rows = Vec::new();
        for (space, edit) in edits {
            rows.extend(edit.written.iter_mut().filter(|row| is_large(row)).map(|row| (*space, row)));
        }
        rows
    }

    /// Replaces the values of rows with pointers. Returns `None` and changes nothing while the store is not open.
    fn append(
        &self,
        rows: &mut [(u64, &mut Row)],
        place: fn(&mut Files) -> &mut Option<Appender>,
    ) -> Result<Option<UnlinkedValues<'_>>, StoreError> {
        let Ok(borrowed) = self.with_files(|files| self.borrow_appender(files, place)) else { return Ok(None) };
        let (mut appender, batch) = borrowed?;
        appender.append(rows)?;
        // Return the segment unless it is full, or the store was reopened meanwhile.
        if let Some(files) = self.files.lock().as_mut().filter(|files| batch.is_pinned_in(files)) {
            files.note_growth(appender.number, appender.end);
            let has_capacity = appender.end < self.fitted_limits().segment_bytes;
            *place(files) = if has_capacity { Some(appender) } else { None };
        }
        Ok(Some(batch))
    }

    /// Takes the appender out of `place`, or creates a segment for a new one, and pins its segment.
    fn borrow_appender(
        &self,
        files: &mut Files,
        place: fn(&mut Files) -> &mut Option<Appender>,
    ) -> Result<(Appender, UnlinkedValues<'_>), StoreError> {
        let appender = match place(files).take() {
            Some(appender) => appender,
            // The file is created under the lock, so that a reopening cannot reuse its number.
            None => Appender::create(&self.disk, files.ledger.add_segment())?.stamped(files.stamper.last())?,
        };
        files.pins.retain(|_, pin| Arc::strong_count(pin) > 1);
        let pin = Arc::clone(files.pins.entry(appender.number).or_default());
        let batch = UnlinkedValues { store: self, segment: appender.number, pin };
        Ok((appender, batch))
    }
}
