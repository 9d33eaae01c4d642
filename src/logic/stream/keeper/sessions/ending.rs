//! Ends the persistent sessions of a client at the request of an operator or an administrator.

use std::ops::Bound;
use std::sync::Arc;

use glocal_core::mqtt::stored::{End, Ended, Notice};

use super::Sessions;
use crate::keeper::{Keeper, Progress};

/// Progress of an [`End`].
#[derive(Debug, Default)]
pub(in crate::keeper) struct Ending {
    /// Key of the last session that was visited.
    last_visited: Option<Arc<str>>,
    ended: Ended,
}

impl Sessions {
    /// Ends the next session that the request matches. After the last session, it notifies the broker once the commit
    /// is stored.
    pub(super) fn end_sessions(&mut self, keeper: &mut Keeper, end: &Arc<End>) -> Progress {
        // Keys are sorted, so the matching sessions are adjacent. Without a client id, `prefix` ends after the owner.
        let prefix = format!("{} {}", end.owner, end.client_id.as_deref().unwrap_or_default());
        let last_visited = keeper.job().state::<Ending>().last_visited.as_deref();
        let from = last_visited.map_or(Bound::Included(prefix.as_str()), Bound::Excluded);
        let matches = |key: &str| if end.client_id.is_some() { key == prefix } else { key.starts_with(&prefix) };
        let next = self.by_key.range::<str, _>((from, Bound::Unbounded)).next().filter(|(key, _)| matches(key));
        let Some((key, number)) = next.map(|(key, number)| (Arc::clone(key), *number)) else {
            let ended = keeper.job().state::<Ending>().ended;
            keeper.notify(Notice::Ended(Arc::clone(end), ended));
            return Progress::Done(());
        };

        if self.clients.get(&number).is_some_and(|client| client.is_persistent) {
            let messages = self.queues.get(number).map_or(0, |queue| queue.size.messages);
            if self.discard(keeper, &key) == Progress::More {
                return Progress::More;
            }
            let ended = &mut keeper.job().state::<Ending>().ended;
            ended.sessions += 1;
            ended.messages += messages;
        }
        keeper.job().state::<Ending>().last_visited = Some(key);
        Progress::More
    }
}
