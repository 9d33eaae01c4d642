//! Limits how many messages are fanned out at once while their tenant is out of memory, because each needs a list of
//! its subscribers. Further messages wait in order.
//!
//! The list of a message's subscribers is kept until all of them have the message, which may take many turns. If the
//! tenant has no memory for the lists, each message needs a *claim* in a queue. Only the first [`UNCHARGED_LISTS_MAX`]
//! claims of a queue may have a list.
//!
//! Each tenant has a queue for publishes of its sessions, and one for stored messages in each reliable class. Each data
//! stream of a bridge has a queue for its lanes. This avoids a deadlock: messages of other brokers never wait for a
//! local publish, which may itself wait for these brokers.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::limits::UNCHARGED_LISTS_MAX;
use crate::queue::session::SessionHandle;

/// Queue of claims, oldest first.
#[derive(Debug, Default)]
pub struct Claims(Mutex<Waiting>);

/// State of [`Claims`], behind its lock.
#[derive(Debug, Default)]
struct Waiting {
    newest_number: u64,
    /// Claims by number, with the session to wake.
    claims: VecDeque<(u64, Option<Arc<SessionHandle>>)>,
}

/// Position in the queue. It is released on drop.
#[derive(Debug)]
pub struct Claim {
    queue: Arc<Claims>,
    number: u64,
}

impl Claim {
    /// Joins a queue. `session` is woken when the claim is due.
    #[must_use]
    pub fn new(queue: &Arc<Claims>, session: Option<&Arc<SessionHandle>>) -> Self {
        let mut waiting = queue.0.lock();
        waiting.newest_number += 1;
        let number = waiting.newest_number;
        waiting.claims.push_back((number, session.cloned()));
        Self { queue: Arc::clone(queue), number }
    }

    /// Returns true if the claim's owner may build its list of subscribers now.
    pub fn is_due(&self) -> bool {
        self.queue.0.lock().claims.iter().take(UNCHARGED_LISTS_MAX).any(|(number, _)| *number == self.number)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut waiting = self.queue.0.lock();
        let claims = &mut waiting.claims;
        let Ok(position) = claims.binary_search_by_key(&self.number, |(number, _)| *number) else { return };
        let removed = claims.remove(position);
        // If this claim was due, its removal makes the next waiting claim due.
        let next = match claims.get(UNCHARGED_LISTS_MAX - 1) {
            Some((_, session)) if position < UNCHARGED_LISTS_MAX => session.clone(),
            _ => None,
        };
        // The lock is released before any session is dropped or woken.
        drop(waiting);
        drop(removed);
        if let Some(session) = next {
            session.retry();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::identity::Principal;
    use crate::queue::inbox::Inbox;
    use crate::queue::sched::SessionLanes;

    #[test]
    fn claims_are_due_in_order_and_the_next_session_is_woken() {
        let queue = Arc::default();
        let session = |id| {
            let principal = Arc::new(Principal::internal(crate::name::TenantId::parse("a").unwrap()));
            Arc::new(SessionHandle::new(id, principal, true, Inbox::new(SessionLanes::default())))
        };
        let sessions: Vec<_> = (0..4).map(session).collect();
        let mut claims: Vec<_> = sessions.iter().map(|session| Some(Claim::new(&queue, Some(session)))).collect();
        let mut due = |ended: Option<usize>| -> (Vec<bool>, Vec<bool>) {
            ended.into_iter().for_each(|ended| claims[ended] = None);
            let due = claims.iter().map(|claim| claim.as_ref().is_some_and(Claim::is_due));
            (due.collect(), sessions.iter().map(|session| session.take_retry()).collect())
        };
        let only = |n| (0..4).map(|at| at == n).collect::<Vec<_>>();
        assert_eq!(due(None), (only(0), only(9)));
        assert_eq!(due(Some(1)), (only(0), only(9)), "one that waits has left");
        assert_eq!(due(Some(0)), (only(2), only(2)));
        assert_eq!(due(Some(2)), (only(3), only(3)));
        assert_eq!(due(Some(3)), (only(9), only(9)));
        assert!(Claim::new(&queue, None).is_due());
    }
}
