//! Subscribes the store of persistent MQTT sessions to the filters whose messages it must queue, its *interests*.
//!
//! The filters of this store's MQTT clients are announced to other brokers, so their messages arrive even while the
//! clients are offline. The store also queues messages for the tenant's stores at other brokers. Those filters are not
//! announced, because they concern only the messages that are published at this broker.
//!
//! For the filter of a shared subscription, the store subscribes as its [stand-in](glocal_core::mqtt::share).

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::mqtt::share::ShareId;
use glocal_core::mqtt::stored::Interest;
use glocal_core::name::{ClassSet, Filter, RawFilter};
use glocal_core::policy::Read;

use super::Port;
use crate::driver::Command;
use crate::shared::Shared;

/// The two subscriptions of each filter: the announced one and the local one, each with its interest and its number.
pub(super) type Interests = BTreeMap<RawFilter, [(Interest, u32); 2]>;

impl Port {
    /// Appends the commands that subscribe the session store to exactly these interests.
    pub fn set_interests(&mut self, shared: &Shared, all: Vec<(RawFilter, Interest)>, commands: &mut Vec<Command>) {
        let mut wanted: BTreeMap<_, _> = self.interests.keys().map(|filter| (filter.clone(), Interest::NONE)).collect();
        wanted.extend(all);
        for (filter, interest) in wanted {
            self.set_interest(shared, filter, interest, commands);
        }
    }

    /// Appends the commands for a new interest of the session store in a filter.
    pub fn set_interest(
        &mut self,
        shared: &Shared,
        filter: RawFilter,
        interest: Interest,
        commands: &mut Vec<Command>,
    ) {
        let mut subs = self.interests.remove(&filter).unwrap_or_default();
        let announced = Interest(interest.0 & Interest::HERE.0);
        let local = Interest(interest.0 & !Interest::HERE.0);
        for ((known, sid), part) in subs.iter_mut().zip([announced, local]) {
            if *known == part {
                continue;
            }
            if part != Interest::NONE {
                commands.extend(self.subscribe_for_sessions(shared, &filter, part));
            }
            // The old subscription is removed last, so that no message is missed.
            if *known != Interest::NONE {
                commands.push(Command::Unsubscribe { session: self.session.id(), sid: *sid, max: None });
            }
            *known = part;
            *sid = self.last_sid;
        }
        if interest != Interest::NONE {
            self.interests.insert(filter, subs);
        }
    }

    fn subscribe_for_sessions(&mut self, shared: &Shared, filter: &RawFilter, interest: Interest) -> Option<Command> {
        self.last_sid = self.last_sid.wrapping_add(1);
        let share = ShareId::split(filter);
        let (raw, classes) = share.as_ref().map_or((filter, ClassSet::ALL), |(_, raw)| (raw, ClassSet::RELIABLE));
        let filter = Filter::qualify(self.tenant.id(), raw.as_str().as_bytes()).ok()?.in_classes(classes);
        let permit = shared.policy().authorize(self.session.principal(), Read(filter)).ok()?;
        Some(Command::Subscribe {
            session: Arc::clone(&self.session),
            sid: self.last_sid,
            tag: Box::new([interest.0]),
            permit,
            queue: share.map(|(share, _)| share.stand_in_group()),
            local_only: interest != Interest::HERE,
        })
    }
}
