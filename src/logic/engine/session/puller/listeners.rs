//! Reports a session's *listeners* to the broker that stores the tenant's streams (its *home*). A listener is a
//! subscription to the deliver subject of a JetStream push consumer.
//!
//! A listener acts like a pull that never expires. The broker resends its notice periodically, so the home can expire a
//! listener that is not refreshed. Notices above the tenant's rate limit are delayed.

use glocal_core::home::{LEAVE_SUBJECT, LISTEN_SUBJECT};
use glocal_core::limits::{LISTEN_REPEAT_MS, RELIABLE_TICK_MS, WORK_TABLE_NODE};
use glocal_core::name::QueueGroup;
use glocal_core::queue::listeners::Notice;
use glocal_core::time::Time;

use super::{Puller, StoreMessage};
use crate::deliver::batch::Batch;
use crate::deliver::home::pull::with_window;
use crate::limits::PULL_REVIEW_INBOXES_MAX;
use crate::message::Full;

impl Puller {
    /// Sends some of the notices that are due. Returns the time of the next call.
    pub(super) fn tend_listeners(&mut self, now: Time, batch: &mut Batch) -> Option<Time> {
        if self.refreshes_listeners_at.take_if(|time| *time <= now).is_some() {
            self.refresh_listeners(now, batch);
        }
        for _ in 0..PULL_REVIEW_INBOXES_MAX {
            if self.pulls.lock().listeners.has_notice() && !self.tenant.commands().pay_notice(now) {
                return Some(now.plus_millis(RELIABLE_TICK_MS));
            }
            let Some(notice) = self.pulls.lock().listeners.take_notice() else { return self.refreshes_listeners_at };
            if self.send_notice(&notice, now, batch).is_err() {
                self.pulls.lock().listeners.put_back(notice);
                return Some(now.plus_millis(RELIABLE_TICK_MS));
            }
        }
        Some(now)
    }

    fn refresh_listeners(&self, now: Time, batch: &mut Batch) {
        let mut pulls = self.pulls.lock();
        if pulls.listeners.is_empty() {
            return;
        }
        pulls.listeners.announce_all_again();
        batch.work.add_many(pulls.listeners.len(), WORK_TABLE_NODE);
        drop(pulls);

        // Without a credit message, the home would expire the window and send another full window to a session that is
        // not reading.
        if self.session.inbox().with(|lanes| lanes.bulk_bytes()) > 0 {
            for site in self.stores.keys() {
                // The store tolerates several missed refreshes, so a full queue can be ignored.
                let _ = self.send_credit(site.as_ref(), 0, now, batch);
            }
        }
    }

    fn send_notice(&mut self, notice: &Notice, now: Time, batch: &mut Batch) -> Result<(), Full> {
        let (Notice::Listen(listener) | Notice::Leave(listener)) = notice;
        let inbox = listener.subject.as_str();
        let payload = listener.group.as_ref().map_or("", QueueGroup::as_str).as_bytes();
        let site = listener.site.and_then(|broker| self.site_at(broker));
        let site = site.as_ref();
        self.follow_store(site, now);
        if matches!(notice, Notice::Leave(_)) {
            return self.send_to_store(
                StoreMessage { site, subject: LEAVE_SUBJECT, inbox, headers: b"", payload },
                now,
                batch,
            );
        }

        let window_bytes = self.window_bytes();
        self.pulls.lock().note_window(window_bytes);
        inbox.clone_into(&mut self.inbox);
        self.refreshes_listeners_at.get_or_insert(now.plus_millis(LISTEN_REPEAT_MS));
        let headers = with_window(b"", window_bytes).unwrap_or_default();
        self.send_to_store(
            StoreMessage { site, subject: LISTEN_SUBJECT, inbox, headers: &headers, payload },
            now,
            batch,
        )
    }
}
