//! Encodes the extensions (optional fields) of a data frame into a reusable buffer.

use glocal_core::limits::{EXT_BYTES_MAX, QUEUE_GROUP_BYTES_MAX, TARGETS_MAX};
use smallvec::SmallVec;

use super::{
    GROUPS_ONLY, INCARNATION, INCARNATIONS, ORIGIN, REDELIVERED, REPLY_TOKEN, REQUESTER, SEAL, SENDER, SENDER_TEXT,
    SHOWN, STEPS, SUBS, TARGETS,
};
use crate::EncodeError;

/// Size of the extensions that a builder holds without an allocation, in bytes.
const INLINE_BYTES: usize = 128;
/// Encoder of extensions. [`ExtBuilder::clear`] makes it reusable for the next frame. [`ExtBuilder::bytes`] returns the
/// first error, if any.
///
/// The builder does not check that the extensions match the kind of frame. Receivers check this, and so does the frame
/// encoder in debug builds.
#[derive(Clone, Debug, Default)]
pub struct ExtBuilder {
    bytes: SmallVec<[u8; INLINE_BYTES]>,
    error: Option<EncodeError>,
}

impl ExtBuilder {
    /// Makes a builder without extensions.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Removes all extensions and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.error = None;
    }

    /// Returns the encoded extensions.
    ///
    /// # Errors
    /// [`EncodeError::PartTooLong`], [`EncodeError::TooManyTargets`] or [`EncodeError::BadExt`] from an earlier call.
    pub fn bytes(&self) -> Result<&[u8], EncodeError> {
        match &self.error {
            Some(error) => Err(error.clone()),
            None => Ok(&self.bytes),
        }
    }

    /// Adds [`ORIGIN`].
    pub fn origin(&mut self, handle: u32) -> &mut Self {
        self.raw(ORIGIN, &handle.to_le_bytes())
    }

    /// Adds [`INCARNATION`].
    pub fn incarnation(&mut self, incarnation: u64) -> &mut Self {
        self.raw(INCARNATION, &incarnation.to_le_bytes())
    }

    /// Adds [`STEPS`].
    pub fn steps(&mut self, steps: impl IntoIterator<Item = u32>) -> &mut Self {
        self.list(STEPS, steps.into_iter().map(u32::to_le_bytes))
    }

    /// Adds [`INCARNATIONS`].
    pub fn incarnations(&mut self, incarnations: impl IntoIterator<Item = u64>) -> &mut Self {
        self.list(INCARNATIONS, incarnations.into_iter().map(u64::to_le_bytes))
    }

    /// Adds [`SENDER`].
    pub fn sender(&mut self, handle: u32) -> &mut Self {
        self.raw(SENDER, &handle.to_le_bytes())
    }

    /// Adds [`REPLY_TOKEN`].
    pub fn reply_token(&mut self, token: u64) -> &mut Self {
        self.raw(REPLY_TOKEN, &token.to_le_bytes())
    }

    /// Adds [`REDELIVERED`] if `redelivered` is true.
    pub fn redelivered(&mut self, redelivered: bool) -> &mut Self {
        if redelivered { self.raw(REDELIVERED, &[1]) } else { self }
    }

    /// Adds [`GROUPS_ONLY`] if `groups_only` is true.
    pub fn groups_only(&mut self, groups_only: bool) -> &mut Self {
        if groups_only { self.raw(GROUPS_ONLY, &[1]) } else { self }
    }

    /// Adds [`SHOWN`] if there is a subject.
    #[inline]
    pub fn shown(&mut self, subject: Option<&str>) -> &mut Self {
        match subject {
            Some(subject) => self.raw(SHOWN, subject.as_bytes()),
            None => self,
        }
    }

    /// Adds [`REQUESTER`].
    pub fn requester(&mut self, broker: &str) -> &mut Self {
        self.raw(REQUESTER, broker.as_bytes())
    }

    /// Adds [`SEAL`].
    pub fn seal(&mut self, seal: &[u8]) -> &mut Self {
        self.raw(SEAL, seal)
    }

    /// Adds [`SUBS`].
    pub fn subs(&mut self, subs: impl IntoIterator<Item = u32>) -> &mut Self {
        self.list(SUBS, subs.into_iter().map(u32::to_le_bytes))
    }

    /// Adds [`SENDER_TEXT`].
    pub fn sender_text(&mut self, text: &str) -> &mut Self {
        self.raw(SENDER_TEXT, text.as_bytes())
    }

    /// Begins [`TARGETS`]. Dropping the returned builder completes the extension.
    pub fn targets(&mut self) -> TargetsBuilder<'_> {
        let start = self.begin(TARGETS);
        TargetsBuilder { ext: self, start, count: 0, groups_at: None }
    }

    /// Adds one extension of any type.
    pub fn raw(&mut self, ext: u8, value: &[u8]) -> &mut Self {
        let start = self.begin(ext);
        self.bytes.extend_from_slice(value);
        self.end(start);
        self
    }

    fn list<const N: usize>(&mut self, ext: u8, items: impl Iterator<Item = [u8; N]>) -> &mut Self {
        let start = self.begin(ext);
        for item in items {
            self.bytes.extend_from_slice(&item);
        }
        self.end(start);
        self
    }

    /// Appends the head of an extension, and returns the offset of its value.
    fn begin(&mut self, ext: u8) -> usize {
        // `end` replaces the zeros with the length of the value.
        self.bytes.extend_from_slice(&[ext, 0, 0]);
        self.bytes.len()
    }

    /// Writes the length of the value that began at `start`.
    fn end(&mut self, start: usize) {
        let bytes = self.bytes.len();
        let len = if bytes <= EXT_BYTES_MAX { u16::try_from(bytes - start).ok() } else { None };
        match (len, self.bytes.get_mut(start - size_of::<u16>()..start)) {
            (Some(len), Some(slot)) => slot.copy_from_slice(&len.to_le_bytes()),
            _ => self.fail(EncodeError::PartTooLong { part: "ext", bytes }),
        }
    }

    fn fail(&mut self, error: EncodeError) {
        // The first error is kept, because later ones may only follow from it.
        self.error.get_or_insert(error);
    }
}

/// Encoder of the targets in one extension block.
#[derive(Debug)]
pub struct TargetsBuilder<'a> {
    ext: &'a mut ExtBuilder,
    /// Offset of the extension's value.
    start: usize,
    count: usize,
    /// Offset of the byte that counts the groups of the last target.
    groups_at: Option<usize>,
}

impl TargetsBuilder<'_> {
    /// Adds a target without queue groups.
    pub fn target(&mut self, handle: u32) -> &mut Self {
        self.count += 1;
        if self.count > TARGETS_MAX {
            self.ext.fail(EncodeError::TooManyTargets);
            return self;
        }
        self.ext.bytes.extend_from_slice(&handle.to_le_bytes());
        self.groups_at = Some(self.ext.bytes.len());
        // This byte is the number of groups, which `group` increments.
        self.ext.bytes.push(0);
        self
    }

    /// Adds a queue group to the last target.
    pub fn group(&mut self, name: &str) -> &mut Self {
        let len = u8::try_from(name.len()).ok().filter(|len| (1..=QUEUE_GROUP_BYTES_MAX).contains(&usize::from(*len)));
        let count = self.groups_at.and_then(|at| self.ext.bytes.get_mut(at)).filter(|count| **count < u8::MAX);
        if let (Some(len), Some(count)) = (len, count) {
            *count += 1;
            self.ext.bytes.push(len);
            self.ext.bytes.extend_from_slice(name.as_bytes());
        } else {
            self.ext.fail(EncodeError::BadExt);
        }
        self
    }
}

impl Drop for TargetsBuilder<'_> {
    fn drop(&mut self) {
        // Receivers refuse an empty list of targets.
        if self.count == 0 {
            self.ext.fail(EncodeError::BadExt);
        }
        self.ext.end(self.start);
    }
}
