//! Defines the results and errors of one *step*, a short piece of the work on a tenant's streams.
//!
//! Work that is not complete after a step returns [`Progress::More`]. The next step calls the same functions again from
//! the top, and they continue from the state in the rows or in the [`super::job::Job`].

use glocal_core::jetstream::ApiError;

use crate::store::KeyRange;

/// State of a piece of work after one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the step must end if the work is not done"]
pub(in crate::keeper) enum Progress<T = ()> {
    /// The work is complete.
    Done(T),
    /// A part of the work is done, and the next step continues it.
    More,
}

impl<T> Progress<T> {
    /// Converts the result of complete work.
    pub(in crate::keeper) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Progress<U> {
        match self {
            Self::Done(value) => Progress::Done(convert(value)),
            Self::More => Progress::More,
        }
    }
}

/// Returns the result of complete work, or ends the calling function with `Ok(Progress::More)`. Compare
/// [`std::task::ready`].
macro_rules! done {
    ($progress:expr) => {
        match $progress {
            Progress::Done(value) => value,
            Progress::More => return Ok(Progress::More),
        }
    };
}
pub(in crate::keeper) use done;

/// Reason why a step has failed.
#[derive(Debug)]
pub(in crate::keeper) enum StepError {
    /// These rows are not in memory. The step is repeated when they have been read.
    Missing(KeyRange),
    /// The work cannot be done.
    Refused(ApiError),
}

impl From<ApiError> for StepError {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

/// The only failure that is left after refusals have been handled, see [`StepError::Missing`].
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct MissingRows(pub(in crate::keeper) KeyRange);

impl From<MissingRows> for StepError {
    fn from(MissingRows(range): MissingRows) -> Self {
        Self::Missing(range)
    }
}
