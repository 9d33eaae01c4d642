//! An entry of the routing table: the subscribers of one filter. Nearly always this is one local subscription or one
//! remote broker, which needs no allocation of its own.

use std::ops::Bound;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use super::tree::Value;
use crate::mesh::interest::Members;
use crate::mesh::routes::BrokerIndex;
use crate::name::{ClassSet, QueueGroup};
use crate::queue::session::Subscription;

/// Interest of a remote broker in one filter; a broker has at most one entry for each distinct value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RemoteInterest {
    /// The broker.
    pub broker: BrokerIndex,
    /// The queue group, `None` for plain subscribers.
    pub queue: Option<QueueGroup>,
    /// The classes wanted.
    pub classes: ClassSet,
    /// True if all subscribers there are observers: they receive copies but do not count as responders.
    pub observer: bool,
    /// Number of members of the queue group there.
    pub members: Members,
    /// Number of the list that the entry belongs to. Only entries of the origin's current list count.
    pub list: u8,
}

/// Subscribers of one filter.
#[derive(Clone, Debug, Default)]
pub(super) enum Leaf {
    /// No subscriber.
    #[default]
    Empty,
    /// One local subscription.
    Local(Arc<Subscription>),
    /// One remote broker.
    Remote(RemoteInterest),
    /// Several subscribers.
    Many(Arc<Many>),
}

/// Several subscribers.
#[derive(Clone, Debug, Default)]
pub(super) struct Many {
    /// Local subscriptions by session and subscription number.
    locals: RedBlackTreeMapSync<SubKey, Arc<Subscription>>,
    /// Remote interest.
    remotes: RedBlackTreeMapSync<RemoteInterest, ()>,
}

/// Number of a session, and of its subscription.
pub(super) type SubKey = (u64, u32);

pub(super) fn key(sub: &Subscription) -> SubKey {
    (sub.session().id(), sub.sid())
}

/// Returns the range of all keys after `after`, or of all keys for `None`.
fn range_after<K>(after: Option<K>) -> (Bound<K>, Bound<K>) {
    match after {
        Some(after) => (Bound::Excluded(after), Bound::Unbounded),
        None => (Bound::Unbounded, Bound::Unbounded),
    }
}

impl Leaf {
    /// Adds a local subscription. It replaces one with the same number of the same session.
    pub(super) fn insert_local(&mut self, sub: Arc<Subscription>) {
        match self {
            Self::Empty => *self = Self::Local(sub),
            Self::Local(known) if key(known) == key(&sub) => *known = sub,
            _ => self.update_many(|many| many.locals.insert_mut(key(&sub), Arc::clone(&sub))),
        }
    }

    /// Removes a local subscription.
    pub(super) fn remove_local(&mut self, session: u64, sid: u32) {
        match self {
            Self::Local(known) if key(known) == (session, sid) => *self = Self::Empty,
            Self::Many(_) => self.update_many(|many| _ = many.locals.remove_mut(&(session, sid))),
            _ => {}
        }
    }

    /// Adds interest of a remote broker.
    pub(super) fn insert_remote(&mut self, interest: &RemoteInterest) {
        match self {
            Self::Empty => *self = Self::Remote(interest.clone()),
            Self::Remote(known) if known == interest => {}
            _ => self.update_many(|many| many.remotes.insert_mut(interest.clone(), ())),
        }
    }

    /// Removes interest of a remote broker.
    pub(super) fn remove_remote(&mut self, interest: &RemoteInterest) {
        match self {
            Self::Remote(known) if known == interest => *self = Self::Empty,
            Self::Many(_) => self.update_many(|many| _ = many.remotes.remove_mut(interest)),
            _ => {}
        }
    }

    /// Converts the leaf to [`Many`] and applies a change. Converts it back to a compact variant if at most one
    /// subscriber is left.
    fn update_many(&mut self, change: impl FnOnce(&mut Many)) {
        let mut many = Arc::<Many>::default();
        match std::mem::take(self) {
            Self::Empty => {}
            Self::Local(sub) => Arc::make_mut(&mut many).locals.insert_mut(key(&sub), sub),
            Self::Remote(interest) => Arc::make_mut(&mut many).remotes.insert_mut(interest, ()),
            Self::Many(known) => many = known,
        }
        change(Arc::make_mut(&mut many));
        *self = match (many.locals.size(), many.remotes.size()) {
            (0, 0) => Self::Empty,
            (1, 0) => many.locals.values().next().map_or(Self::Empty, |sub| Self::Local(Arc::clone(sub))),
            (0, 1) => many.remotes.keys().next().map_or(Self::Empty, |interest| Self::Remote(interest.clone())),
            _ => Self::Many(many),
        };
    }

    /// Returns the local subscriptions after `after`, by session and number.
    pub(super) fn locals_after(&self, after: Option<SubKey>) -> impl Iterator<Item = &Arc<Subscription>> {
        let (one, many) = match self {
            Self::Local(sub) if after.is_none_or(|after| key(sub) > after) => (Some(sub), None),
            Self::Many(many) => (None, Some(many.locals.range(range_after(after)))),
            Self::Empty | Self::Local(_) | Self::Remote(_) => (None, None),
        };
        one.into_iter().chain(many.into_iter().flatten().map(|(_, sub)| sub))
    }

    /// Returns the subscriptions of one session, by number.
    pub(super) fn of_session(&self, session: u64) -> impl Iterator<Item = &Arc<Subscription>> {
        let before = session.checked_sub(1).map(|before| (before, u32::MAX));
        self.locals_after(before).take_while(move |sub| sub.session().id() == session)
    }

    /// Returns the interest of remote brokers after `after`, in order.
    pub(super) fn remotes_after(&self, after: Option<&RemoteInterest>) -> impl Iterator<Item = &RemoteInterest> {
        let (one, many) = match self {
            Self::Remote(interest) if after.is_none_or(|after| interest > after) => (Some(interest), None),
            Self::Many(many) => (None, Some(many.remotes.range::<RemoteInterest, _>(range_after(after)))),
            Self::Empty | Self::Local(_) | Self::Remote(_) => (None, None),
        };
        one.into_iter().chain(many.into_iter().flatten().map(|(interest, ())| interest))
    }
}

impl Value for Leaf {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }
}
