//! Defines the replication protocol, with which a source or mirror (the *copy*) reads a stream (the *origin*) in any
//! store of its tenant.
//!
//! Each message that the origin still holds is copied once and in order. A restore of either end can repeat messages,
//! but skips none in silence. Requests and answers may be lost, late or repeated.
//!
//! # Position
//!
//! The copy stores a [`Position`] in the same commit as the messages of a batch. The origin makes the positions. The
//! copy only adjusts them, as when it has stored a part of a batch. A request leaves after the commit of the position
//! in it, so it also confirms all messages up to there: a work queue or a stream with retention by interest deletes
//! them only then.
//!
//! # Requests and batches
//!
//! The copy sends a [`Request`] to `$JS.<site>.API.GLOCAL.COPY.<stream>`. Each request is complete, so the origin may
//! forget everything but its rows at any time. The origin answers with a *run* of [`CopyBatch`]es, each with the
//! `number` of the request.
//!
//! | event at the copy | its reaction |
//! | --- | --- |
//! | a batch has another number than the latest request | it drops the batch |
//! | a batch [follows](Batch::follows) its position | it stores the batch, and sends the new position with the same number |
//! | a batch does not follow, or cannot be decoded | a batch was lost: it asks with a new number |
//! | it has stored nothing for lack of room, and has room again | it asks with a new number |
//! | the mirror of a bucket has had no room for long | it asks with a new number and the window [`Request::NO_CAPACITY`] |
//! | it has started, or has a new route to the origin | it asks with a number that it has not used lately |
//! | silence for twice [`COPY_IDLE_MS`](crate::limits::COPY_IDLE_MS) | it repeats the request, with the same number, and keeps the parts that it has |
//! | the parts of one batch take long to arrive | it repeats the request, so that the origin keeps the run |
//! | a refusal | it shows the error, and asks with a new number after a pause |
//!
//! The same number and reply subject continue the run, and anything else begins a new one at the position. One request
//! may confirm several batches. A batch is stored whole or not at all, or else [in part](Batch::position_after).
//!
//! **Window.** The origin stops when the unconfirmed batches fill its window. The window grows while confirmations come
//! in time, and shrinks when they are late. A request can limit it. So a copy never holds more than its window and one
//! batch of a run, and a full copy stops the origin by its silence.
//!
//! **Idle wait.** New messages leave at once. If the origin has sent nothing after a request, it sends an empty batch
//! within `COPY_IDLE_MS`. That shows the copy that the origin lives, and if the batch before was lost. While nothing
//! changes, the position stays equal, and neither end writes a row.
//!
//! **Metered edges.** A run with [`Request::METERED`] waits for `METERED_REST_MS` instead, while all its batches are
//! confirmed and the copy has no lag. A repeated request still gets its batch within `COPY_IDLE_MS`. New messages for a
//! source leave at most every `METERED_LINGER_MS`, unless they fill a batch. Those for a mirror never wait.
//!
//! **Interruptions.** A run begins with a batch at once, also an empty one. An origin that loses a run, as after a
//! failed commit, sends a batch that follows no position.
//!
//! **Parts.** A batch travels in several messages if it exceeds the largest payload of the mesh, or if the link may be
//! too thin to carry it in a few seconds. An [`Assembly`] joins them. Each part shows the copy that the origin lives.
//!
//! **Compression.** If the number of the request has [`Request::TAKES_PACKED`], the origin may send any batch as
//! [`Packed`].
//!
//! **Refusals** are ordinary errors of the API in JSON, or a status of the mesh. They have no number, and end the run.
//!
//! # Selection
//!
//! Only messages that match the `filters` are sent. `start` applies to a request without a position. After a restart a
//! start time applies again, but a start sequence does not: it has named a message of the lost history.
//!
//! `lag` is the number of matching messages after a batch. `missed` is the number of matching messages that the origin
//! has deleted before it could send them. The copy adds it up in the commit of the batch, so each such message counts
//! once. If the origin has lost its count, it may not know if deleted messages have matched. The *origin's state*, a
//! trailer of the batch, has their number. The count begins with the first request, or at a start sequence. A source
//! gets no schedules, only the messages that they publish.
//!
//! # Restarts
//!
//! A stream begins a new *life* with its first message after its rows were read, so a restored stream never continues
//! the life that it has lost. A position names the latest lives, each with the last sequence that the copy has of it.
//! The origin continues after the last sequence that both have in a common life, or else at its first message. If the
//! copy has more than that, the first batch has a [`Restart`]. A source counts it and goes on. A mirror gets nothing
//! but this notice: it empties itself, and asks without a position and with a new number. A restored copy needs no
//! restart. It names its old position, and the messages that the origin has deleted since are `missed`.
//!
//! A position has room for few lives. The origin remembers many more, and the copy learns them from the *origin's
//! state* of a batch. If a restored origin knows no life of the position, the copy puts a common one into it, and asks
//! again.
//!
//! A restore can also lose only messages that the copy has heard of, but has not got. That is no restart. The origin's
//! state says how many are left of those that the copy can know, and the copy counts the rest of its lag as missed.
//!
//! # Deletions
//!
//! With [`Mode::Bucket`], the origin notes where it has deleted messages, for whatever reason: a purge, a roll-up, a
//! limit or an age. When it has sent all messages, it reports the ranges of sequences there in which it has none, as
//! `deleted`. The mirror deletes what it has in these ranges. So no value vanishes before its successor has arrived,
//! and a cut of any length needs no restart. Such a mirror misses nothing, because it ends with the contents of its
//! origin. If the origin cannot tell which deletions the mirror has, or if a restore has undone one, the mirror gets
//! [`Restart::Deletions`].
//!
//! Such a mirror deletes nothing for a client. It passes the purge of one subject on as [`RequestPurpose::Purge`], which belongs
//! to no run and is never repeated. The origin checks the rights of that client, deletes only messages up to the
//! position, and answers in JSON.
//!
//! # Rights and the end
//!
//! Only a store of the tenant may ask. The request names the copy's `creator`, who must be allowed to read the filters,
//! to create a consumer and to acknowledge. The origin checks that by its current rules, at each request and for each
//! batch. At each request it also checks that the creator may write the subjects that the copy stores.
//!
//! The first request creates a consumer at the origin. [`RequestPurpose::End`] deletes it, and gets no answer. If that request is
//! lost, the consumer stays until a client deletes it, or until a later stream of the same name and store asks.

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
pub(crate) use parts::refusal;
pub use parts::{Assembly, Reply};
pub use position::Position;
pub(crate) use position::{Erased, HistoryEpoch, Horizon, Lives, MatchCount, Report};
pub use request::{Mode, Request, RequestPurpose, Start};

/// First byte of requests, parts of batches, and stored positions. No JSON begins with it.
const VERSION: u8 = 1;

/// Returns the name of a copy's consumer: `copy-<store>-<stream>-<number>`. Long names are cut, so the number depends
/// on them, too.
#[must_use]
pub fn consumer_name(store: &str, stream: &str, copy: u64) -> String {
    const SHOWN_BYTES: usize = 100;
    let cut = |name: &str| -> String {
        name.char_indices().take_while(|(index, _)| *index < SHOWN_BYTES).map(|(_, c)| c).collect()
    };
    let number = digest(format!("{store} {stream} {copy}").as_bytes()) >> 32;
    format!("copy-{}-{}-{number:08x}", cut(store), cut(stream))
}

/// Returns a reader for the rest of an encoding, if that has the known version.
fn open(encoded: &[u8]) -> Option<Read<'_>> {
    encoded.strip_prefix(&[VERSION]).map(Read)
}

/// Reads a list of at most `max` items after their number.
fn list<'a, T>(read: &mut Read<'a>, max: usize, mut item: impl FnMut(&mut Read<'a>) -> Option<T>) -> Option<Vec<T>> {
    let count = usize::try_from(read.number()?).ok().filter(|count| *count <= max)?;
    (0..count).map(|_| item(read)).collect()
}

/// Returns a checksum. It tells values apart, and is no protection against a forger.
fn digest(bytes: &[u8]) -> u64 {
    siphasher::sip::SipHasher13::new().hash(bytes)
}

/// Appends a position that may be absent.
fn write_position(out: &mut Vec<u8>, position: Option<&Position>) {
    out.bytes(&position.map(Position::encode).unwrap_or_default());
}

/// Reads bytes after their length, without a copy. `read` must be a part of `whole`.
fn shared(read: &mut Read<'_>, whole: &Bytes) -> Option<Bytes> {
    read.bytes().map(|bytes| whole.slice_ref(bytes))
}
