//! Charges a session's read buffer to its tenant and its client identity, while the session receives a large message or
//! waits to queue it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Account, Charge, Owner};
use crate::limits::{
    READING_CLIENTS_WITHOUT_MEMORY, READING_NODE_DIVISOR, READING_TENANT_DIVISOR, RELIABLE_WAIT_MS_MAX,
};
use crate::time::Time;

/// Response to a session's request for memory for a large message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadGrant {
    /// The session may read the message. The memory is charged.
    Given,
    /// No memory is free now. The session must stop reading the message, and retry later.
    Later,
    /// The session has waited for [`RELIABLE_WAIT_MS_MAX`] and must be closed, because a partly read message cannot be
    /// returned to the client.
    Never,
}

/// Memory of one session's read buffer.
///
/// A session requests the memory for a whole large message before it reads most of the message. So each started message
/// can be finished, and memory does not fill with incomplete messages. A client may stall within a message, and its
/// memory then stays in use as long as its session. So partly read messages may take only a fraction of a node's
/// memory, and half of a tenant's; the rest is for messages that wait to be sent.
///
/// A client identity gets an additional buffer only if the remaining free memory is at least the size of its other
/// buffers. So one identity may use about half of the capacity, and its first message may have any size. If no memory
/// is free, [`READING_CLIENTS_WITHOUT_MEMORY`] identities of each tenant may still read one message each.
#[derive(Debug)]
pub struct Reading {
    account: Arc<Account>,
    owner: Owner,
    charge: Charge,
    held: usize,
    /// Time since which the requested buffer has not been available.
    waiting_since: Option<Time>,
}

impl Reading {
    /// Returns the state of a session without a buffer.
    #[must_use]
    pub fn new(account: Arc<Account>, owner: Owner) -> Self {
        Self { charge: Charge::new(Arc::clone(&account)), account, owner, held: 0, waiting_since: None }
    }

    /// Returns the size of the buffer, in bytes.
    pub const fn held(&self) -> usize {
        self.held
    }

    /// Requests a buffer of `bytes` in place of the current one.
    pub fn request(&mut self, bytes: usize, now: Time) -> ReadGrant {
        if self.claim(bytes) {
            self.waiting_since = None;
            self.charge_for(bytes);
            return ReadGrant::Given;
        }
        let since = *self.waiting_since.get_or_insert(now);
        if now < since.plus_millis(RELIABLE_WAIT_MS_MAX) { ReadGrant::Later } else { ReadGrant::Never }
    }

    /// Notes that the buffer has shrunk to `bytes`, which is no more than was granted.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.waiting_since = None;
        if bytes < self.held {
            self.account.reading_by_owner.lock().replace(self.owner, self.held, bytes);
            self.charge_for(bytes);
        }
    }

    /// Counts a buffer of `bytes` for the owner. Returns false if it may not have one.
    fn claim(&self, bytes: usize) -> bool {
        let mut readers = self.account.reading_by_owner.lock();
        let other_buffers_bytes = readers.held(self.owner).saturating_sub(self.held);
        let fits = self.free_after(bytes).is_some_and(|free_bytes| other_buffers_bytes <= free_bytes);
        let needs_no_capacity = other_buffers_bytes == 0 && readers.others(self.owner) < READING_CLIENTS_WITHOUT_MEMORY;
        if !fits && !needs_no_capacity {
            return false;
        }
        readers.replace(self.owner, self.held, bytes);
        true
    }

    /// Returns the memory that tenant and node would have left with a buffer of `bytes`. Returns `None` if the buffer
    /// does not fit.
    fn free_after(&self, bytes: usize) -> Option<usize> {
        let pool = &self.account.pool;
        let free = |limit: usize, used: usize| limit.checked_sub(used.saturating_sub(self.held).saturating_add(bytes));
        let of_tenant = free(self.account.budget(pool.used()) / READING_TENANT_DIVISOR, self.account.used())?;
        let of_node = free(pool.unreserved() / READING_NODE_DIVISOR, pool.reading.load(Ordering::Relaxed))?;
        Some(of_tenant.min(of_node))
    }

    fn charge_for(&mut self, bytes: usize) {
        self.account.pool.reading.fetch_add(bytes, Ordering::Relaxed);
        self.account.pool.reading.fetch_sub(self.held, Ordering::Relaxed);
        self.held = bytes;
        self.charge.set_held(bytes);
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MEMORY_STEP_BYTES as STEP;
    use crate::quota::memory::Pool;
    use crate::quota::memory::tests::{account, charge, pool};

    /// Returns a tenant with sessions of `count` names.
    fn sessions(pool: &Arc<Pool>, count: u64) -> (Arc<Account>, Vec<Reading>) {
        let account = account(pool);
        let sessions = (0..count).flat_map(|name| of_name(&account, name, 1)).collect();
        (account, sessions)
    }

    fn of_name(account: &Arc<Account>, name: u64, count: usize) -> Vec<Reading> {
        (0..count).map(|_| Reading::new(Arc::clone(account), Owner::Client(name))).collect()
    }

    fn begin(sessions: &mut [Reading], steps: usize) -> usize {
        sessions
            .iter_mut()
            .filter_map(|one| (one.request(steps * STEP, at(0)) == ReadGrant::Given).then_some(()))
            .count()
    }

    const fn at(millis: u64) -> Time {
        Time::from_millis(7 + millis)
    }

    #[test]
    fn unfinished_messages_take_half_of_the_tenants_memory() {
        let pool = pool(10_000, 200);
        let (account, mut sessions) = sessions(&pool, 50);
        assert_eq!(begin(&mut sessions, 30), 3);
        assert_eq!((account.used(), account.holder_capacity()), (90 * STEP, usize::MAX));
        // A finished session makes room for the next one.
        sessions[0].shrink_to(0);
        assert_eq!(sessions[10].request(30 * STEP, at(0)), ReadGrant::Given);
        assert_eq!(sessions[11].request(30 * STEP, at(0)), ReadGrant::Later);
        assert_eq!(sessions[12].request(10 * STEP, at(0)), ReadGrant::Given, "there is room for less");
        // A buffer of another size replaces the first one.
        assert_eq!(sessions[12].request(11 * STEP, at(0)), ReadGrant::Later);
        assert_eq!(sessions[12].request(5 * STEP, at(0)), ReadGrant::Given);
        sessions[12].shrink_to(9 * STEP);
        assert_eq!(account.used(), 95 * STEP, "to keep gives nothing");
        drop(sessions);
        assert_eq!((account.used(), account.reading_by_owner.lock().others(Owner::OtherBrokers)), (0, 0));
        assert_eq!((pool.used(), pool.reading.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn a_name_that_stops_within_many_messages_leaves_half_of_the_room_to_its_neighbours() {
        let pool = pool(10_000, 200);
        let (account, mut neighbours) = sessions(&pool, 20);
        let mut greedy = of_name(&account, 99, 25);
        assert_eq!(begin(&mut greedy, 10), 5);
        assert_eq!(begin(&mut neighbours, 5), 10);
    }

    #[test]
    fn a_name_without_room_reads_one_message_and_keeps_no_neighbour_from_reading() {
        let pool = pool(1_000, 10);
        let (account, mut neighbours) = sessions(&pool, 2);
        let mut greedy = of_name(&account, 99, 25);
        assert_eq!(begin(&mut greedy, 64), 1);
        assert_eq!(begin(&mut neighbours, 64), 1, "they take turns");
        neighbours[0].shrink_to(0);
        assert_eq!(begin(&mut greedy, 64), 1, "it is the same one");
        assert_eq!(neighbours[1].request(64 * STEP, at(0)), ReadGrant::Given);
    }

    #[test]
    fn one_message_of_a_name_alone_is_always_read() {
        let pool = pool(1_000, 10);
        let account = account(&pool);
        let mut sessions = of_name(&account, 1, 2);
        let _full = charge(&account, 20 * STEP);
        assert_eq!(sessions[0].request(64 * STEP, at(0)), ReadGrant::Given, "slow, but it goes on");
        assert_eq!(sessions[0].request(65 * STEP, at(0)), ReadGrant::Given, "it is the same one");
        assert_eq!(sessions[1].request(STEP, at(0)), ReadGrant::Later);
        sessions[0].shrink_to(0);
        assert_eq!(sessions[1].request(STEP, at(0)), ReadGrant::Given);
    }

    #[test]
    fn tenants_that_stop_within_messages_leave_the_most_of_a_node_and_two_messages_to_each_other_one() {
        let pool = pool(1_250, 500);
        let mut stopped: Vec<_> = (0..10).map(|_| sessions(&pool, 100)).collect();
        let begun: usize = stopped.iter_mut().map(|(_, sessions)| begin(sessions, 10)).sum();
        assert_eq!(begun, 25 + 2 * 9, "a quarter, most of it of the first, and two of each other one");
        let (calm, mut reads) = sessions(&pool, 3);
        assert_eq!((begin(&mut reads, 10), calm.holder_capacity()), (2, usize::MAX));
    }

    #[test]
    fn waiting_for_memory_ends_after_a_limit_that_restarts_when_room_is_given() {
        let pool = pool(1_000, 10);
        let mut sessions = of_name(&account(&pool), 1, 2);
        let [one, other] = sessions.as_mut_slice() else { panic!() };
        assert_eq!(other.request(20 * STEP, at(0)), ReadGrant::Given);
        assert_eq!(one.request(20 * STEP, at(0)), ReadGrant::Later);
        assert_eq!(one.request(20 * STEP, at(RELIABLE_WAIT_MS_MAX - 1)), ReadGrant::Later);
        other.shrink_to(0);
        assert_eq!(one.request(20 * STEP, at(RELIABLE_WAIT_MS_MAX)), ReadGrant::Given);
        one.shrink_to(0);
        assert_eq!(other.request(20 * STEP, at(0)), ReadGrant::Given);
        assert_eq!(one.request(20 * STEP, at(RELIABLE_WAIT_MS_MAX + 1)), ReadGrant::Later);
        assert_eq!(one.request(20 * STEP, at(2 * RELIABLE_WAIT_MS_MAX)), ReadGrant::Later);
        assert_eq!(one.request(20 * STEP, at(2 * RELIABLE_WAIT_MS_MAX + 1)), ReadGrant::Never);
    }
}
