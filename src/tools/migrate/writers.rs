//! Distinguishes the messages of clients from those that the NATS server writes by itself: results of schedules,
//! markers, and events. The server never stops writing these, so a migration does not wait for them. The command's
//! requests cause events, too.

use glocal_client::Headers;
use glocal_core::home::EVENT_PREFIX;
use glocal_stream::protocol::Message;

use crate::MigrateError;
use crate::account::Account;
use crate::info::Stream;
use crate::reader::{MessageParts, Reader};

/// Returns the number of messages that clients have published after a sequence.
pub(crate) async fn count_published(account: &mut Account, stream: &Stream, after: u64) -> Result<u64, MigrateError> {
    let all = stream.state.last_seq.saturating_sub(after);
    if stores_events(stream) && stream.subjects().all(is_event) {
        return Ok(0);
    }
    let writes_itself = stores_events(stream)
        || stream.is_enabled("allow_msg_schedules")
        || stream.is_enabled("subject_delete_marker_ttl");
    let mut reader = match Reader::open(account, stream, stream.state.unread_after(after), MessageParts::Headers).await
    {
        Err(MigrateError::TooLargeForLink { .. }) => return Ok(all),
        result => result?,
    };
    let (mut of_server, mut of_clients) = (0, 0);
    // Unless the server itself writes to this stream, reading stops at the first client message. The messages before it
    // may be events that another stream republishes.
    while writes_itself || of_clients == 0 {
        let messages = reader.next(account).await?;
        if messages.is_empty() {
            break;
        }
        let from_server = messages.iter().filter(|message| is_from_server(message)).count();
        of_server += from_server as u64;
        of_clients += (messages.len() - from_server) as u64;
    }
    reader.close(account).await?;
    // Messages that were not read, such as deleted ones, count as the server's if it writes to this stream, and
    // otherwise as the clients'.
    Ok(if writes_itself { of_clients } else { all.saturating_sub(of_server) })
}

/// Returns true if some subjects of the stream are those of advisories or metrics.
pub(crate) fn stores_events(stream: &Stream) -> bool {
    stream.subjects().any(is_event)
}

fn is_event(subject: &str) -> bool {
    subject.starts_with(EVENT_PREFIX)
}

fn is_from_server(message: &Message) -> bool {
    let headers = Headers::decode(&message.headers);
    is_event(&message.subject)
        || headers.value("Nats-Subject").is_some_and(is_event)
        || headers.value("Nats-Scheduler").is_some()
        || headers.value("Nats-Marker-Reason").is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::tests::message;

    #[test]
    fn events_results_of_schedules_and_markers_have_no_client() {
        assert!(is_from_server(&message(1, "$JS.EVENT.ADVISORY.API", &[])));
        for header in ["Nats-Subject: $JS.EVENT.ADVISORY.API", "Nats-Scheduler: a", "Nats-Marker-Reason: MaxAge"] {
            assert!(is_from_server(&message(1, "b", &[header])), "{header}");
        }
        for header in ["Nats-Subject: orders.new", "Nats-Schedule: @hourly", "KV-Operation: PURGE"] {
            assert!(!is_from_server(&message(1, "b", &[header])), "{header}");
        }
    }
}
