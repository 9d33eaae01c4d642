//! Charges a session's read buffer to its tenant's memory quota, while the session receives a large message or waits to queue it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Account, Charge};
use crate::limits::{READING_NODE_PARTS, READING_TENANT_PARTS, RELIABLE_WAIT_MS_MAX};
use crate::time::Time;

/// Answer to a session that asks for memory for a large message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// The session may read the message. The room is charged.
    Given,
    /// There is no room now. The session must not read more of the message before it asks again.
    Later,
    /// The session has waited for [`RELIABLE_WAIT_MS_MAX`] and must end, since the part of a message that was read
    /// cannot be given back.
    Never,
}

/// Memory of one session's read buffer, charged to its tenant.
///
/// A session asks for the memory of a whole large message before it reads most of it. So each message that was begun
/// can be finished, and memory does not fill with incomplete messages. A client may stop within a message, and its
/// memory then stays in use as long as its session. So messages that are being read may take only a part of a node's
/// memory, and half of a tenant's; the rest is for messages that wait to be sent. One message of each tenant may always
/// be read.
#[derive(Debug)]
pub struct Reading {
    account: Arc<Account>,
    charge: Charge,
    held: usize,
    /// Time since which there is no room for the requested buffer.
    short: Option<Time>,
}

impl Reading {
    /// Returns an account with nothing in use.
    #[must_use]
    pub fn new(account: Arc<Account>) -> Self {
        Self { charge: Charge::new(Arc::clone(&account)), account, held: 0, short: None }
    }

    /// Returns the size of the buffer, in bytes.
    pub const fn held(&self) -> usize {
        self.held
    }

    /// Asks for a buffer of `bytes` in place of the current one.
    pub fn ask(&mut self, bytes: usize, now: Time) -> Room {
        let account = &self.account;
        let pool = &self.account.pool;
        let held = self.held;
        let in_all = pool.used();
        let most_of_all = pool.unreserved() / READING_NODE_PARTS;
        let most = account.budget(in_all) / READING_TENANT_PARTS;
        let fits = account.used().saturating_sub(held).saturating_add(bytes) <= most
            && pool.usage.reading.load(Ordering::Relaxed).saturating_sub(held).saturating_add(bytes) <= most_of_all;
        let more = |reading: usize| (fits || reading == held).then_some(reading - held + bytes);
        if account.usage.reading.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok() {
            pool.usage.reading.fetch_add(bytes, Ordering::Relaxed);
            pool.usage.reading.fetch_sub(held, Ordering::Relaxed);
            self.held = bytes;
            self.short = None;
            self.charge.set_held(bytes);
            return Room::Given;
        }
        let since = *self.short.get_or_insert(now);
        if now < since.plus_millis(RELIABLE_WAIT_MS_MAX) { Room::Later } else { Room::Never }
    }

    /// Notes that the buffer has shrunk to `bytes`, which is no more than was granted.
    pub fn keep(&mut self, bytes: usize) {
        self.short = None;
        let less = self.held.saturating_sub(bytes);
        if less > 0 {
            self.account.usage.reading.fetch_sub(less, Ordering::Relaxed);
            self.account.pool.usage.reading.fetch_sub(less, Ordering::Relaxed);
            self.held -= less;
            self.charge.set_held(self.held);
        }
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.keep(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MEMORY_STEP_BYTES as STEP;
    use crate::quota::memory::Pool;
    use crate::quota::memory::tests::{account, charge, pool};

    fn sessions(pool: &Arc<Pool>, count: usize) -> (Arc<Account>, Vec<Reading>) {
        let account = account(pool);
        let sessions = (0..count).map(|_| Reading::new(Arc::clone(&account))).collect();
        (account, sessions)
    }

    fn begin(sessions: &mut [Reading], steps: usize) -> usize {
        sessions.iter_mut().filter_map(|one| (one.ask(steps * STEP, at(0)) == Room::Given).then_some(())).count()
    }

    const fn at(millis: u64) -> Time {
        Time::from_millis(7 + millis)
    }

    #[test]
    fn unfinished_messages_take_half_of_the_tenants_memory() {
        let pool = pool(10_000, 200);
        let (account, mut sessions) = sessions(&pool, 50);
        assert_eq!(begin(&mut sessions, 30), 3);
        assert_eq!((account.used(), account.room()), (90 * STEP, usize::MAX));
        // A finished session makes room for the next one.
        sessions[0].keep(0);
        assert_eq!(sessions[10].ask(30 * STEP, at(0)), Room::Given);
        assert_eq!(sessions[11].ask(30 * STEP, at(0)), Room::Later);
        assert_eq!(sessions[12].ask(10 * STEP, at(0)), Room::Given, "there is room for less");
        // A buffer of another size replaces the first one.
        assert_eq!(sessions[12].ask(11 * STEP, at(0)), Room::Later);
        assert_eq!(sessions[12].ask(5 * STEP, at(0)), Room::Given);
        sessions[12].keep(9 * STEP);
        assert_eq!(account.used(), 95 * STEP, "to keep gives nothing");
        drop(sessions);
        assert_eq!((account.used(), account.usage.reading.load(Ordering::Relaxed)), (0, 0));
        assert_eq!((pool.used(), pool.usage.reading.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn one_message_of_a_tenant_is_always_read() {
        let pool = pool(1_000, 10);
        let (account, mut sessions) = sessions(&pool, 2);
        let _full = charge(&account, 20 * STEP);
        assert_eq!(sessions[0].ask(64 * STEP, at(0)), Room::Given, "slow, but it goes on");
        assert_eq!(sessions[0].ask(65 * STEP, at(0)), Room::Given, "it is the same one");
        assert_eq!(sessions[1].ask(STEP, at(0)), Room::Later);
        sessions[0].keep(0);
        assert_eq!(sessions[1].ask(STEP, at(0)), Room::Given);
    }

    #[test]
    fn tenants_that_stop_within_messages_leave_the_most_of_a_node_and_one_message_to_each_other_one() {
        let pool = pool(1_250, 500);
        let mut stopped: Vec<_> = (0..10).map(|_| sessions(&pool, 100)).collect();
        let begun: usize = stopped.iter_mut().map(|(_, sessions)| begin(sessions, 10)).sum();
        assert_eq!(begun, 25 + 9, "a quarter, most of it of the first, and one of each other one");
        let (calm, mut reads) = sessions(&pool, 2);
        assert_eq!((begin(&mut reads, 10), calm.room()), (1, usize::MAX));
    }

    #[test]
    fn waiting_for_memory_ends_after_a_limit_that_restarts_when_room_is_given() {
        let pool = pool(1_000, 10);
        let (_, mut sessions) = sessions(&pool, 2);
        let [one, other] = sessions.as_mut_slice() else { panic!() };
        assert_eq!(other.ask(20 * STEP, at(0)), Room::Given);
        assert_eq!(one.ask(20 * STEP, at(0)), Room::Later);
        assert_eq!(one.ask(20 * STEP, at(RELIABLE_WAIT_MS_MAX - 1)), Room::Later);
        other.keep(0);
        assert_eq!(one.ask(20 * STEP, at(RELIABLE_WAIT_MS_MAX)), Room::Given);
        one.keep(0);
        assert_eq!(other.ask(20 * STEP, at(0)), Room::Given);
        assert_eq!(one.ask(20 * STEP, at(RELIABLE_WAIT_MS_MAX + 1)), Room::Later);
        assert_eq!(one.ask(20 * STEP, at(2 * RELIABLE_WAIT_MS_MAX)), Room::Later);
        assert_eq!(one.ask(20 * STEP, at(2 * RELIABLE_WAIT_MS_MAX + 1)), Room::Never);
    }
}
