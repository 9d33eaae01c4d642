//! Reads the messages of a stream on the NATS server, and changes none.

mod gets;
mod pulls;
mod ways;

use std::ops::RangeInclusive;

use glocal_core::text::printable;
use glocal_stream::protocol::Message;

use self::gets::Gets;
use self::pulls::Pulls;
use self::ways::{ReadMethod, read_methods};
use crate::MigrateError;
use crate::account::Account;
use crate::info::Stream;

/// Parts of a message that the caller needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageParts {
    Everything,
    /// All but the payload. The server may add a header with its size.
    Headers,
}

/// State of the chosen read method.
#[derive(Debug)]
enum Method {
    Nothing,
    Pulls(Pulls),
    Gets(Gets),
}

/// Reader of a range of sequences in one stream.
#[derive(Debug)]
pub(crate) struct Reader<'s> {
    stream: &'s Stream,
    /// Sequences that have not been read yet.
    unread: RangeInclusive<u64>,
    method: Method,
}

impl<'s> Reader<'s> {
    /// Starts to read the sequences in `unread`. The stream's last sequence must not be below the end of that range.
    pub(crate) async fn open(
        account: &mut Account,
        stream: &'s Stream,
        unread: RangeInclusive<u64>,
        wanted: MessageParts,
    ) -> Result<Self, MigrateError> {
        if unread.is_empty() {
            return Ok(Self { stream, unread, method: Method::Nothing });
        }
        for method in read_methods(stream, unread.end() - unread.start(), account.message_bytes_max()) {
            let source = match method {
                ReadMethod::Gets(kind) => Method::Gets(Gets::new(kind)),
                ReadMethod::Consumer => match Pulls::open(account, stream, *unread.start(), wanted).await {
                    Ok(pulls) => Method::Pulls(pulls),
                    // A limit or a permission forbids the consumer, so try the next method. During an outage, that is
                    // safe only if no leaf node's link is involved.
                    Err(error @ MigrateError::Api { .. }) if !error.is_outage() => continue,
                    Err(MigrateError::Api { .. }) if stream.link_bytes_max.is_none() => continue,
                    Err(MigrateError::Refused(_)) => continue,
                    Err(error) => return Err(error),
                },
            };
            return Ok(Self { stream, unread, method: source });
        }
        Err(too_large_for_link(stream))
    }

    /// Returns the next messages, with increasing sequences. Returns an empty list at the end.
    pub(crate) async fn next(&mut self, account: &mut Account) -> Result<Vec<Message>, MigrateError> {
        let read = match &mut self.method {
            Method::Pulls(pulls) if !self.unread.is_empty() => pulls.next(account, self.stream, &self.unread).await,
            Method::Gets(gets) if !self.unread.is_empty() => gets.next(account, self.stream, &self.unread).await,
            _ => return Ok(Vec::new()),
        };
        if matches!(read, Err(MigrateError::Connection(_))) {
            account.reduce_read_size();
        }
        let mut messages = read?;
        let is_ordered = messages.is_sorted_by(|one, other| one.seq < other.seq);
        if !is_ordered || messages.first().is_some_and(|first| first.seq < *self.unread.start()) {
            return Err(MigrateError::Interrupted("has sent messages out of order"));
        }
        // An empty response means that the rest of the range is deleted.
        let last = *self.unread.end();
        let through = match messages.last() {
            Some(message) => message.seq.min(last),
            None => last,
        };
        self.unread = through.saturating_add(1)..=last;
        messages.retain(|message| message.seq <= last);
        Ok(messages)
    }

    /// Deletes the consumer that the reader has created, if any.
    pub(crate) async fn close(self, account: &mut Account) -> Result<(), MigrateError> {
        match self.method {
            Method::Pulls(pulls) => pulls.close(account, self.stream).await,
            Method::Nothing | Method::Gets(_) => Ok(()),
        }
    }
}

/// Refuses a stream that no read method supports.
pub(crate) fn check_readable(account: &Account, stream: &Stream) -> Result<(), MigrateError> {
    let has_method = !read_methods(stream, stream.state.messages, account.message_bytes_max()).is_empty();
    if has_method || stream.state.messages == 0 { Ok(()) } else { Err(too_large_for_link(stream)) }
}

fn too_large_for_link(stream: &Stream) -> MigrateError {
    let payload_bytes_max = stream.link_bytes_max.unwrap_or_default();
    MigrateError::TooLargeForLink { stream: printable(stream.name().as_bytes()), payload_bytes_max }
}
