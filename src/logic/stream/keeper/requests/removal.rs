//! Defines the audit events for clients' deletions and purges of streams. Like responses, the events wait for the
//! commit, so a removal is logged only after it is stored.

use bytes::Bytes;

use crate::keeper::{Answer, Keeper, Permissions, Target};

/// Deletion or purge of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// Name of the stream.
    pub stream: String,
    /// Verified name of the client.
    pub by: String,
    /// Effect on the stream.
    pub kind: RemovalKind,
}

/// Effect of a [`Removal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemovalKind {
    /// The stream was deleted.
    Deletion {
        /// Number of messages that the stream had.
        messages: u64,
    },
    /// A request has deleted messages.
    Purge {
        /// Subject filter of the purge, or empty for all subjects.
        filter: String,
        /// Number of deleted messages.
        messages: u64,
    },
    /// A publish has replaced all earlier messages.
    Rollup,
}

impl Keeper {
    pub(in crate::keeper) fn note_removal(&mut self, stream: &str, kind: RemovalKind, permissions: &dyn Permissions) {
        let by = permissions.sender().unwrap_or_else(|| "a client without a name".to_owned());
        let removal = Box::new(Removal { stream: stream.to_owned(), by, kind });
        self.output.answers.push(Answer::new(Target::Log(removal), Bytes::new()));
    }
}
