//! Removes the headers that a message must lose when it enters a stream, because their effects there would exceed the
//! permissions of its sender.
//!
//! The stream itself acts only on the headers of a publish. But its mirrors apply roll-ups, and its readers trust other
//! headers as facts about the stream.

use bytes::Bytes;
use glocal_core::home::{ACKS_HEADER, EXPECTED_SITE_HEADER, PATH_HEADER, SOURCE_HEADER};
use glocal_core::origin::{ORIGIN_HEADER, Stamp};
use glocal_core::sender;

use crate::keeper::publishing::directives::{Directives, Header, STALLED};
use crate::keeper::publishing::headers::{without, without_sender, without_status};
use crate::keeper::requests::answers::rewrite_headers;

/// Prefixes of the headers that have already taken effect in another stream.
const APPLIED_PREFIXES: [&str; 5] = ["Nats-Expected-", "Nats-Rollup", "Nats-Schedule", "Nats-Batch-", ACKS_HEADER];

/// Prefix of the headers that record the history of a dead letter.
const DEAD_LETTER_PREFIX: &str = "Glocal-Dead-";

/// Removes the headers that only stores write or read.
pub(super) fn of_client(block: &Bytes) -> Bytes {
    if block.is_empty() {
        return Bytes::new();
    }
    let reserved =
        [ORIGIN_HEADER, SOURCE_HEADER, PATH_HEADER, EXPECTED_SITE_HEADER, Header::DeadSender.name(), STALLED];
    without_sender(without(&without_status(block), &reserved))
}

/// Returns the headers of a migrated message: those that a mirror keeps, without any claimed sender.
pub(super) fn of_migrated(block: &Bytes) -> Bytes {
    without_sender(without_status(&without(&of_mirrored(block), &[Header::DeadSender.name()])))
}

/// Returns the headers of an imported message. Unlike a migration, an import keeps a sender of its own tenant, because
/// the administrator could issue a certificate with that name anyway.
pub(super) fn of_imported(block: &Bytes, tenant: &str) -> Bytes {
    let is_own = |sender: &str| sender.split_once('/').is_some_and(|(sender_tenant, _)| sender_tenant == tenant);
    let is_letter_of_own = Directives::parse(block).text(Header::DeadSender).is_none_or(is_own);
    if is_letter_of_own && sender::claims_only(block, is_own) {
        without_status(&of_mirrored(block))
    } else {
        of_migrated(block)
    }
}

/// Removes the header [`STALLED`], to which client libraries respond with a publish. Also removes an invalid origin,
/// which a client may have set in an old stored message.
pub(super) fn of_mirrored(block: &Bytes) -> Bytes {
    without(block, if Stamp::is_in(block) { &[STALLED] } else { &[STALLED, ORIGIN_HEADER] })
}

/// Returns the headers of a message that a source stores, without conditions, roll-ups and acknowledgements.
pub(super) fn of_sourced(block: &Bytes) -> Bytes {
    without_prefixes(&without(block, &[STALLED]), &["Nats-Expected-", "Nats-Rollup", ACKS_HEADER])
}

/// Returns the headers of a republished message, without its origin and the headers that have already taken effect.
pub(super) fn of_republished(block: &Bytes) -> Bytes {
    without_prefixes(&without(block, &[STALLED, ORIGIN_HEADER]), &APPLIED_PREFIXES)
}

/// Returns the headers of a message that becomes a dead letter, or returns to its own stream, with `added` in front.
pub(super) fn of_letter(block: &[u8], added: &[(&str, &str)]) -> Bytes {
    rewrite_headers(block, added, &["Nats-Rollup", DEAD_LETTER_PREFIX])
}

/// Removes the origin of a dead letter that was itself replicated, because it does not describe the original message.
pub(super) fn of_redriven(block: &Bytes) -> Bytes {
    if Stamp::from_block(block).is_some() { without(block, &[ORIGIN_HEADER]) } else { of_mirrored(block) }
}

/// Returns the headers of a dead letter that is redriven into a stream other than its original one.
pub(super) fn of_redirected(block: &Bytes) -> Bytes {
    without_prefixes(&without_prefixes(&of_client(block), &APPLIED_PREFIXES), &[DEAD_LETTER_PREFIX])
}

/// Removes the headers whose names start with one of these prefixes.
pub(super) fn without_prefixes(block: &Bytes, prefixes: &[&str]) -> Bytes {
    let is_dropped = |line: &[u8]| prefixes.iter().any(|prefix| line.starts_with(prefix.as_bytes()));
    if block.split(|byte| *byte == b'\n').any(is_dropped) {
        rewrite_headers(block, &[], prefixes)
    } else {
        block.clone()
    }
}
