//! Handles the JetStream pull requests of a session. They are ordinary publishes that the broker also tracks for flow
//! control, see [`Puller`].

use glocal_core::access::naming::written_raw;
use glocal_core::deny::Deny;
use glocal_core::home::STREAMS_PREFIX;
use glocal_core::name::SiteName;
use glocal_core::site::Addressed;
use glocal_core::time::Time;

use super::{Client, Effects, Identity, Outgoing, Published, Unpublished};
use crate::deliver::home::pull::{Pull, with_window};
use crate::limits::WORK_PULL_BYTE;
use crate::session::puller::Puller;

impl Client {
    /// Returns true if a message could be a pull.
    #[inline]
    pub(super) fn may_be_pull(outgoing: &Outgoing<'_>) -> bool {
        !outgoing.reply.is_empty() && written_raw(outgoing.name).starts_with(STREAMS_PREFIX.as_bytes())
    }

    /// Publishes a request for the home. A pull is counted, and gets the session's window.
    ///
    /// # Errors
    /// [`Unpublished`].
    #[inline(never)]
    pub(super) fn publish_request<'m>(
        &mut self,
        identity: &Identity,
        outgoing: &Outgoing<'m>,
        now: Time,
        effects: &mut Effects,
    ) -> Result<Published, Unpublished<'m>> {
        let raw = written_raw(outgoing.name);
        let addressed = addressed(raw);
        let store = addressed.map_or(SiteName::HOME, |name| name.store);
        // The outer `None` is an unknown store, and the inner one is the home.
        let site = self.quota.tenant.section().store_named(store).map(|store| store.site.cloned());
        let at_home = addressed.map(|name| name.home_form());
        let pull = Pull::parse(at_home.as_ref().map_or(raw, |name| name.as_bytes()), outgoing.payload);
        let (Some(pull), Some(site), Ok(inbox)) = (pull, site, std::str::from_utf8(outgoing.reply)) else {
            return self.publish(identity, outgoing, true, now, effects);
        };

        effects.batch.work.add_many(outgoing.payload.len(), WORK_PULL_BYTE);
        let puller = self.open_puller(identity);
        let era = puller.follow_store(site.as_ref(), now);
        let Some(headers) = with_window(outgoing.headers, puller.window_bytes()) else {
            return Err(Unpublished::Denied(outgoing.name, Deny::HeadersTooLarge));
        };

        // The pull is registered before it is published, and withdrawn if the publish fails or must be retried.
        puller.expect(inbox, pull, site, era, now);
        let windowed = Outgoing { headers: &headers, ..*outgoing };
        self.publish(identity, &windowed, true, now, effects).map_err(|unpublished| {
            if let Some(puller) = &self.puller {
                puller.withdraw(inbox, pull);
            }
            unpublished.for_original(outgoing)
        })
    }

    fn open_puller(&mut self, identity: &Identity) -> &mut Puller {
        let open = || Box::new(Puller::new(&identity.shared, &self.quota.tenant, &self.session, &self.sender));
        self.puller.get_or_insert_with(open)
    }

    /// Notes that subscriptions end, so that their pulls end, too.
    pub(crate) fn note_unsubscribe(&mut self) {
        if let Some(puller) = &mut self.puller {
            puller.review_at(Time::IMMEDIATELY);
        }
    }

    /// See [`crate::session::machine::Machine::tend`].
    pub(crate) fn tend(&mut self, identity: &Identity, now: Time, effects: &mut Effects) -> Option<Time> {
        self.session.pulls()?;
        let has_closed = !self.is_closed && self.session.inbox().is_closed();
        self.is_closed |= has_closed;
        let puller = self.open_puller(identity);
        if has_closed {
            puller.review_at(now);
        }
        effects.batch.work.begin();
        puller.tend(now, &mut effects.batch)
    }
}

/// Returns the store that a name addresses, before the name is checked.
pub(super) fn addressed(raw: &[u8]) -> Option<Addressed<'_>> {
    if !raw.starts_with(STREAMS_PREFIX.as_bytes()) {
        return None;
    }
    Addressed::parse(std::str::from_utf8(raw).ok()?)
}

impl Unpublished<'_> {
    /// Returns the same result for the message from which the published one was copied.
    pub(super) fn for_original<'m>(self, original: &Outgoing<'m>) -> Unpublished<'m> {
        match self {
            Self::Denied(name, reason) if name == original.reply => Unpublished::Denied(original.reply, reason),
            Self::Denied(_, reason) => Unpublished::Denied(original.name, reason),
            Self::Wait(until) => Unpublished::Wait(until),
            Self::Later => Unpublished::Later,
            Self::Over { retry_after_ms, is_reported } => Unpublished::Over { retry_after_ms, is_reported },
        }
    }
}
