//! Defines the replication protocol, with which a source or mirror (the *copy*) reads a stream (the *origin*) in any
//! store of its tenant.
//!
//! Each message that the origin still holds is replicated once and in order. A restore of either side can duplicate
//! messages, but never skips one silently. Requests and responses may be lost, delayed or duplicated.
//!
//! # Position
//!
//! The copy stores a [`Position`] in the same commit as the messages of a batch. The origin creates the positions. The
//! copy only adjusts them, for example when it has stored a part of a batch. A request is sent after its position is
//! committed, so it also acknowledges all messages up to that position. Only then does a work queue or a stream with
//! interest retention delete them.
//!
//! # Requests and batches
//!
//! The copy sends a [`Request`] to `$JS.<site>.API.GLOCAL.COPY.<stream>`. Each request is self-contained, so the origin
//! may discard everything except its rows at any time. The origin responds with a *run* of [`CopyBatch`]es, each with
//! the `number` of the request.
//!
//! | event at the copy | reaction of the copy |
//! | --- | --- |
//! | a batch has another number than the latest request | drops the batch |
//! | a batch [follows](Batch::follows) the position | stores it, and sends the new position with the same number |
//! | a batch does not follow, or cannot be decoded | assumes a loss, and sends a request with a new number |
//! | capacity is free again after a batch did not fit | sends a request with a new number |
//! | a bucket's mirror has long been full | sends a new number with the window [`Request::NO_CAPACITY`] |
//! | a start, or a new route to the origin | sends a request with a number that was not used recently |
//! | silence for twice [`COPY_IDLE_MS`](crate::limits::COPY_IDLE_MS) | retransmits the request, and keeps its parts |
//! | the parts of one batch arrive slowly | retransmits the request, so that the origin keeps the run |
//! | a refusal | reports the error, and sends a request with a new number after a pause |
//!
//! A request with the same number and reply subject continues the run. Any other request starts a new run at its
//! position. One request may confirm several batches. A batch is stored whole, not at all, or [in
//! part](Batch::position_after).
//!
//! **Window.** The origin stops when the unconfirmed batches fill its window. The window grows while confirmations
//! arrive in time, and shrinks when they are late. A request can limit the window. A copy therefore never buffers more
//! than its window plus one batch, and a full copy stops the origin by not confirming.
//!
//! **Idle wait.** New messages are sent at once. If the origin has sent nothing after a request, it sends an empty
//! batch within `COPY_IDLE_MS`. The empty batch shows that the origin is alive, and reveals a loss of the previous
//! batch. While nothing changes, the position stays the same, and neither side writes a row.
//!
//! **Metered edges.** A run with [`Request::METERED`] waits for `METERED_REFRESH_MS` instead, while all its batches are
//! confirmed and the copy has no lag. A retransmitted request still gets its batch within `COPY_IDLE_MS`. New messages
//! for a source are sent at most every `METERED_LINGER_MS`, unless they fill a batch. Messages for a mirror are never
//! delayed.
//!
//! **Interruptions.** A run begins with an immediate batch, even an empty one. An origin that loses a run, for example
//! after a failed commit, sends a message that is no batch.
//!
//! **Parts.** A batch is split into several messages if it exceeds the largest payload of the mesh, or if the link may
//! be too slow to carry it in a few seconds. An [`Assembly`] joins the parts. Each part shows that the origin is alive.
//!
//! **Compression.** If the number of the request has [`Request::TAKES_PACKED`], the origin may send any batch as
//! [`Packed`].
//!
//! **Refusals** are ordinary errors of the API in JSON, or a status of the mesh. They have no number, and end the run.
//!
//! # Selection
//!
//! Only messages that match the `filters` are sent. `start` applies to a request without a position. After a restart, a
//! start time applies again, but a start sequence does not, because it refers to the lost history.
//!
//! `lag` is the number of matching messages after a batch. `missed` is the number of matching messages that the origin
//! has deleted before it could send them. The copy adds `missed` to its total in the commit of the batch, so each
//! missed message counts once. If the origin has lost its count, it may be unable to determine whether deleted messages
//! have matched. Their number is then in the *origin's state*, a trailer of the batch. Counting begins with the first
//! request, or at a start sequence. A source gets no schedules, only the messages that they publish.
//!
//! # Restarts
//!
//! A stream begins a new *life* with its first message after its rows were loaded, so a restored stream never continues
//! the life that it has lost. A position lists the latest lives, each with the last sequence that the copy has from
//! that life. The origin continues after the last sequence that both sides have in a common life, or else at its first
//! message. If the copy has later messages, the first batch carries a [`Restart`]. A source counts the restart and
//! continues. A mirror gets only this notice: it deletes its messages, and sends a request with a new number and
//! without a position. A restored copy needs no restart. It sends its old position, and the messages that the origin
//! has deleted since are `missed`.
//!
//! A position holds only a few lives. The origin remembers many more, and the copy learns them from the *origin's
//! state* of a batch. If a restored origin recognises no life in the position, the copy adds a common life, and repeats
//! its request.
//!
//! A restore may lose only messages that were reported to the copy as lag, but were not sent yet. That is not a
//! restart. The origin's state says how many of the reported messages are left, and the copy counts the rest of its lag
//! as missed.
//!
//! # Deletions
//!
//! With [`Mode::Bucket`], the origin records where it has deleted messages, for any reason: a purge, a roll-up, a limit
//! or an age. After it has sent all messages, it reports the empty ranges of sequences at these places as `deleted`.
//! The mirror deletes its messages in these ranges. No value therefore vanishes before its successor has arrived, and a
//! partition of any length needs no restart. A bucket's mirror misses nothing, because it converges to the contents of
//! its origin. If the origin cannot determine which deletions the mirror has applied, or if a restore has undone a
//! deletion, the mirror gets [`Restart::Deletions`].
//!
//! A bucket's mirror does not delete messages for a client. It forwards the purge of one subject as
//! [`RequestPurpose::Purge`], which belongs to no run and is never retransmitted. The origin checks the permissions of
//! that client, deletes only messages up to the position, and responds in JSON.
//!
//! # Permissions and clean-up
//!
//! Only a store of the tenant may send requests. A request names the copy's `creator`, who must be allowed to read the
//! filters, to create a consumer and to acknowledge. The origin checks these permissions against its current rules, for
//! each request and each batch. For each request, it also checks that the creator may write the subjects that the copy
//! stores.
//!
//! The first request creates a consumer at the origin. [`RequestPurpose::End`] deletes the consumer, and gets no
//! response. If that request is lost, the consumer stays until a client deletes it, or until a later stream with the
//! same name and store sends a request.

use bytes::Bytes;

use crate::codec::{Read, Write};

mod batch;
mod definition;
mod migration;
mod origin_state;
mod packed;
mod parts;
mod position;
mod request;
#[cfg(test)]
mod tests;

pub use batch::{CopyBatch, Message, Restart};
pub(crate) use definition::{Definition, Verdict};
pub use migration::MigrationBatch;
pub(crate) use origin_state::OriginState;
pub use packed::Packed;
pub(crate) use packed::Packer;
pub(crate) use parts::parse_refusal;
pub use parts::{Assembly, Reply};
pub use position::Position;
pub(crate) use position::{Erased, HistoryEpoch, Horizon, Lives, MatchCount, Report};
pub use request::{Mode, Request, RequestPurpose, Start};

/// First byte of requests, parts of batches, and stored positions. No JSON begins with it.
const VERSION: u8 = 1;

/// Payload with which an origin interrupts a run. No copy can decode it, so the copy sends a new request at once.
pub(crate) const INTERRUPTION: &[u8] = &[VERSION];

/// Returns the name of a copy's consumer: `copy-<store>-<stream>-<number>`. Long names are truncated, so the number is
/// a hash that includes the full names.
#[must_use]
pub fn consumer_name(store: &str, stream: &str, copy: u64) -> String {
    const SHOWN_BYTES: usize = 100;
    let truncate = |name: &str| -> String {
        name.char_indices().take_while(|(index, _)| *index < SHOWN_BYTES).map(|(_, c)| c).collect()
    };
    // The name has the upper half of the hash.
    let number = digest(format!("{store} {stream} {copy}").as_bytes()) >> 32;
    format!("copy-{}-{}-{number:08x}", truncate(store), truncate(stream))
}

/// Returns a reader for the bytes after the version, or `None` if the version is unknown.
fn read_versioned(encoded: &[u8]) -> Option<Read<'_>> {
    encoded.strip_prefix(&[VERSION]).map(Read)
}

/// Reads a count, followed by that many items. Returns `None` if the count exceeds `max`.
fn read_list<'a, T>(
    read: &mut Read<'a>,
    max: usize,
    mut item: impl FnMut(&mut Read<'a>) -> Option<T>,
) -> Option<Vec<T>> {
    let count = usize::try_from(read.number()?).ok().filter(|count| *count <= max)?;
    (0..count).map(|_| item(read)).collect()
}

/// Returns a checksum. It detects accidental differences, but does not protect against forgery.
fn digest(bytes: &[u8]) -> u64 {
    siphasher::sip::SipHasher13::new().hash(bytes)
}

/// Appends a position that may be absent.
fn write_position(out: &mut Vec<u8>, position: Option<&Position>) {
    out.bytes(&position.map(Position::encode).unwrap_or_default());
}

/// Reads length-prefixed bytes without copying them. `read` must be a part of `whole`.
fn read_shared(read: &mut Read<'_>, whole: &Bytes) -> Option<Bytes> {
    read.bytes().map(|bytes| whole.slice_ref(bytes))
}
