//! Defines the audit events for clients' deletions and purges of streams. They wait for the commit as responses do, so
//! only a stored removal is logged.

use bytes::Bytes;

use crate::keeper::{Answer, Keeper, Permissions, Target};

/// Deletion or purge of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// Name of the stream.
    pub stream: String,
    /// Verified name of the client.
    pub by: String,
    /// Its effect.
    pub kind: RemovalKind,
}

/// Effect of a [`Removal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemovalKind {
    /// The stream is gone.
    Deletion {
        /// Number of messages that it had.
        messages: u64,
    },
    /// A request has deleted messages.
    Purge {
        /// Their subjects; empty for all.
        filter: String,
        /// Their number.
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
