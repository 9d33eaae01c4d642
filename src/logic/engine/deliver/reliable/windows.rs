//! Decides for which send windows a reliable message waits.
//!
//! A message waits for the window of each target that responds. An outage of one target must not stop the messages for
//! the others, so its copies are kept beyond its window while the tenant has spare memory. Without such memory, they
//! are given up once the target has been unreachable for [`RELIABLE_WAIT_MS_MAX`].
//!
//! A message that has no other receiver waits instead, because its publisher loses nothing by backpressure. It may use
//! half of the spare memory while its target is unreachable, so that it does not hold up the publisher's other messages.

use std::sync::Arc;

use glocal_core::delivery::reliable::outgoing::Outgoing;
use glocal_core::limits::{RELIABLE_KEPT_BYTES_MAX, RELIABLE_WAIT_MS_MAX};
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use smallvec::SmallVec;

use crate::deliver::health::responds;
use crate::shared::Shared;
use crate::shared::flows::{Flow, StoredMessage, Waiting};

/// Maximum number of bytes that a tenant may keep beyond its windows.
const SPARE_BYTES_MAX: usize = RELIABLE_KEPT_BYTES_MAX / 4;
/// Divisor of a tenant's memory for messages: at most that part is kept beyond its windows.
const SPARE_TENANT_PARTS: usize = 8;

/// Attempt of one publisher to get capacity in the windows of a flow.
pub(crate) struct WindowTurn<'t> {
    pub(crate) shared: &'t Shared,
    pub(crate) tenant: &'t Tenant,
    pub(crate) flow: &'t Flow,
    /// Session number that identifies the publisher in the queue of a full window.
    pub(crate) publisher: u64,
    pub(crate) now: Time,
}

impl WindowTurn<'_> {
    /// Returns true if a message of `bytes` for `targets` may be accepted now. Otherwise the publisher has a place in
    /// the queue of each full window. `has_sessions` is true if sessions here get the message too.
    pub(crate) fn take(
        &self,
        outgoing: &mut Outgoing<Arc<StoredMessage>, Waiting>,
        targets: &[BrokerIndex],
        has_sessions: impl FnOnce() -> bool,
        bytes: usize,
    ) -> bool {
        if outgoing.take_turn(self.publisher, targets.iter().copied(), bytes, self.now) {
            return true;
        }

        // A window is full. The message may still pass if only silent targets hold it up.
        let (responding, silent): (SmallVec<[_; 4]>, SmallVec<[_; 4]>) =
            targets.iter().copied().partition(|target| responds(self.shared, self.tenant, *target));
        if silent.is_empty() {
            return false;
        }
        let table = self.tenant.table();
        let routes = table.routes();
        let needed_bytes = self.flow.budget.used() + bytes;
        let may_pass = if !responding.is_empty() || has_sessions() {
            needed_bytes <= spare_bytes(self.tenant)
                || silent.iter().all(|target| is_overdue(routes, *target, self.now))
        } else {
            needed_bytes <= spare_bytes(self.tenant) / 2 && silent.iter().all(|target| routes.is_missed(*target))
        };
        if !may_pass || !outgoing.take_turn(self.publisher, responding, bytes, self.now) {
            return false;
        }
        for target in silent {
            outgoing.overdraw(target, self.publisher, bytes);
        }
        true
    }
}

/// Returns true if a broker has been unreachable for so long that messages with other receivers do not wait for it.
pub(crate) fn is_overdue(routes: &Routes, broker: BrokerIndex, now: Time) -> bool {
    routes.is_missed_for(broker, RELIABLE_WAIT_MS_MAX, now)
}

/// Returns the bytes that a tenant may keep beyond its windows. The rest of its memory stays free for brokers that keep
/// up.
pub(crate) fn spare_bytes(tenant: &Tenant) -> usize {
    SPARE_BYTES_MAX.min(tenant.memory().messages_max() / SPARE_TENANT_PARTS)
}
