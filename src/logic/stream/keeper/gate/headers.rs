//! Removes the headers that a message must lose when it enters a stream, because they would act there beyond the rights
//! of its sender.
//!
//! The stream itself obeys only the headers of a publish. But its mirrors repeat roll-ups, and its readers take other
//! headers for facts about the stream.

use bytes::Bytes;
use glocal_core::home::{ACKS_HEADER, EXPECTED_SITE_HEADER, PATH_HEADER, SOURCE_HEADER};
use glocal_core::origin::{ORIGIN_HEADER, Stamp};
use glocal_core::sender;

use crate::keeper::publishing::directives::{Directives, Header, STALLED};
use crate::keeper::publishing::headers::{without, without_sender, without_status};
use crate::keeper::requests::answers::rewrite;

/// Beginnings of the headers of a message that has had its effects in another stream.
const SPENT: [&str; 5] = ["Nats-Expected-", "Nats-Rollup", "Nats-Schedule", "Nats-Batch-", ACKS_HEADER];

/// Beginning of the headers that tell the history of a dead letter.
const OF_LETTER: &str = "Glocal-Dead-";

/// Removes the headers that only stores write or read.
pub(super) fn of_client(block: &Bytes) -> Bytes {
    if block.is_empty() {
        return Bytes::new();
    }
    let reserved =
        [ORIGIN_HEADER, SOURCE_HEADER, PATH_HEADER, EXPECTED_SITE_HEADER, Header::DeadSender.name(), STALLED];
    without_sender(without(&without_status(block), &reserved))
}

/// A migration keeps the headers that a mirror keeps, but no claim of a sender.
pub(super) fn of_migrated(block: &Bytes) -> Bytes {
    without_sender(without_status(&without(&of_mirrored(block), &[Header::DeadSender.name()])))
}

/// An import also keeps a sender of its own tenant. Its administrator could as well give a certificate that name.
pub(super) fn of_imported(block: &Bytes, tenant: &str) -> Bytes {
    let is_own = |sender: &str| sender.split_once('/').is_some_and(|(of, _)| of == tenant);
    let is_letter_of_own = Directives::parse(block).text(Header::DeadSender).is_none_or(is_own);
    if is_letter_of_own && sender::claims_only(block, is_own) {
        without_status(&of_mirrored(block))
    } else {
        of_migrated(block)
    }
}

/// Removes the header that would make readers publish, and an origin that a store of release 0.8.0 has taken from a
/// client.
pub(super) fn of_mirrored(block: &Bytes) -> Bytes {
    without(block, if Stamp::is_in(block) { &[STALLED] } else { &[STALLED, ORIGIN_HEADER] })
}

pub(super) fn of_sourced(block: &Bytes) -> Bytes {
    dropping(&without(block, &[STALLED]), &["Nats-Expected-", "Nats-Rollup", ACKS_HEADER])
}

pub(super) fn of_republished(block: &Bytes) -> Bytes {
    dropping(&without(block, &[STALLED, ORIGIN_HEADER]), &SPENT)
}

/// Returns the headers of a message that becomes a dead letter, or goes back to its own stream, with `facts` in front.
pub(super) fn of_letter(block: &[u8], facts: &[(&str, &str)]) -> Bytes {
    rewrite(block, facts, &["Nats-Rollup", OF_LETTER])
}

/// Removes the origin of a dead letter that was copied itself. It is not that of the message in the letter.
pub(super) fn of_opened(block: &Bytes) -> Bytes {
    if Stamp::of(block).is_some() { without(block, &[ORIGIN_HEADER]) } else { of_mirrored(block) }
}

/// Returns the headers of a dead letter that enters another stream than the one that has given it up.
pub(super) fn of_redirected(block: &Bytes) -> Bytes {
    dropping(&dropping(&of_client(block), &SPENT), &[OF_LETTER])
}

/// Removes the headers whose names have one of these beginnings.
pub(super) fn dropping(block: &Bytes, beginnings: &[&str]) -> Bytes {
    let is_dropped = |line: &[u8]| beginnings.iter().any(|start| line.starts_with(start.as_bytes()));
    if block.split(|byte| *byte == b'\n').any(is_dropped) { rewrite(block, &[], beginnings) } else { block.clone() }
}
