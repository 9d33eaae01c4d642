//! Reports to the stream's store why the forward waits, so that `glocal status` can show the cause. Such a report is a
//! *note*: a pull request with a special header.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use glocal_client::{Class, Client, Publish};
use glocal_core::jetstream::forward::{Cause, NO_NOTE, NOTE_HEADER, NOTE_LIFETIME_MS, Note};
use tokio::time::{sleep, timeout};

use crate::consumer::{ConsumerSpec, is_tracked, streams_at};
use crate::end::End;
use crate::log::Log;

/// Interval at which a note is repeated, so that it does not expire.
const RESEND_INTERVAL: Duration = Duration::from_millis(NOTE_LIFETIME_MS / 4);
/// Shortest interval between two notes.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Sender of the notes for one consumer. Losing a note is harmless, because the store's alarms do not depend on it.
pub(crate) struct Notes<'f> {
    from: &'f End<'f>,
    log: &'f Log<'f>,
    site: Option<String>,
    stream: String,
    consumer: String,
    sent: Cell<Option<Note>>,
    /// True while the store refuses to deliver.
    is_unreadable: Cell<bool>,
}

impl<'f> Notes<'f> {
    pub(crate) fn new(from: &'f End<'f>, wanted: &ConsumerSpec, log: &'f Log<'f>) -> Self {
        let ConsumerSpec { site, stream, name, .. } = wanted;
        Self {
            from,
            log,
            site: site.clone(),
            stream: stream.clone(),
            consumer: name.clone(),
            sent: Cell::new(None),
            is_unreadable: Cell::new(false),
        }
    }

    /// Records whether the store refuses to deliver. Returns true if the state has changed.
    pub(crate) fn set_unreadable(&self, is_unreadable: bool) -> bool {
        self.is_unreadable.replace(is_unreadable) != is_unreadable
    }

    fn note(&self) -> Option<Note> {
        match self.log.note() {
            None if self.is_unreadable.get() => Some(Cause::Unreadable.into()),
            note => note,
        }
    }

    /// Sends each change, and repeats the note while the forward waits. A healthy forward sends nothing.
    pub(crate) async fn run(&self) -> Infallible {
        loop {
            let _ = timeout(RESEND_INTERVAL, self.log.note_changed()).await;
            self.refresh().await;
            sleep(INTERVAL_MIN).await;
        }
    }

    /// Repeats or withdraws the note, if there is or was one.
    pub(crate) async fn refresh(&self) {
        if self.note().is_none() && self.sent.get().is_none() {
            return;
        }
        let Some(client) = self.from.connected() else { return };
        let Ok(streams) = streams_at(&client, self.site.as_deref()) else { return };
        // Ask for the consumer first, because a note would mark a worker's consumer as that of a forward. A note to an
        // unreachable store would also count as a dropped message.
        let info = streams.consumer_info(&self.stream, &self.consumer).await;
        if info.is_ok_and(|info| is_tracked(&info)) {
            self.send(&client).await;
        }
    }

    /// Sends the current note. This also marks a declared consumer as that of a forward.
    pub(crate) async fn send(&self, client: &Client) {
        let Ok(streams) = streams_at(client, self.site.as_deref()) else { return };
        let subject = streams.api_subject(&format!("CONSUMER.MSG.NEXT.{}.{}", self.stream, self.consumer));
        let mut publish = Publish { class: Some(Class::Ctrl), ..Publish::new(subject, "") };
        let note = self.note();
        let value = match note {
            Some(note) => note.to_string(),
            None => NO_NOTE.to_owned(),
        };
        // The value has only letters, digits and spaces, so adding it cannot fail.
        let _ = publish.headers.add(NOTE_HEADER, &value);
        if client.publish_with(publish).await.is_ok() {
            self.sent.set(note);
        }
    }
}
