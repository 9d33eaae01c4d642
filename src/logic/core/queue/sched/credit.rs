//! Credit-based flow control between the lanes of one edge and the [lines](super::line) that the edge passes.
//!
//! An edge can pass two lines: the uplink of this broker, and the downlink of its peer. A lane needs the credit of
//! both. It requests credit for its backlog, up to a window, and forfeits the credit that its backlog no longer needs.
//!
//! Requests and grants are increments. A line grants every request in the end, so none is ever repeated.

use std::collections::BTreeMap;

use hashbrown::HashMap;

use super::line::{Direction, LaneCredit, burst_bytes, quantum_bytes};
use super::shaper::bytes_in_micros;
use crate::keys::TenantKey;
use crate::limits::{LINE_REQUEST_BYTES_MAX, PACKET_BYTES_DEFAULT};
use crate::name::Class;

/// Time that a busy broker may add to the round trip of a request, in microseconds.
const DELAY_MICROS: u64 = 100_000;
/// Longest round trip that counts, in microseconds. A longer one is a queue, which a larger window would only fill.
const ROUND_TRIP_MICROS_MAX: u64 = 1_000_000;
/// Least request of a backlogged lane for a downlink, in bytes. Each request takes a packet on that line.
const DOWNLINK_STEP_BYTES_MIN: usize = 8 * PACKET_BYTES_DEFAULT;
/// Size of the window for an uplink, in bursts of the line. See [`CreditWindow::of_uplink`].
const UPLINK_WINDOW_BURSTS: usize = 3;

/// Rules by which the lanes of an edge request the credit of one line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreditWindow {
    /// Limit of a lane's unused and requested credit together, in bytes.
    bytes: usize,
    /// Least request of a lane whose backlog exceeds the window, in bytes. Smaller grants would not fill their packets.
    step_bytes: usize,
    /// Bytes that a lane may send ahead of its grants.
    advance_bytes: usize,
}

impl CreditWindow {
    /// Returns the window for this broker's uplink of `bytes_per_s`.
    ///
    /// The line may grant a burst and a quantum before a lane can request more. With a smaller window, a heavy tenant
    /// on one edge would run out of requests, and a light tenant on many edges would get the rest. The third burst
    /// keeps a full edge supplied while its request waits behind the grants of others.
    #[must_use]
    pub fn of_uplink(bytes_per_s: u64) -> Self {
        let bytes = UPLINK_WINDOW_BURSTS * burst_bytes(bytes_per_s);
        Self { bytes, step_bytes: quantum_bytes(bytes_per_s), advance_bytes: 0 }
    }

    /// Returns the window for the peer's downlink of `bytes_per_s`. It lets one lane fill the line.
    ///
    /// A lane may send two packets without a grant, so that sparse messages never wait for a round trip.
    #[must_use]
    pub fn of_downlink(bytes_per_s: u64, rtt_micros: u64) -> Self {
        let in_transit = bytes_in_micros(bytes_per_s, 2 * rtt_micros.min(ROUND_TRIP_MICROS_MAX) + DELAY_MICROS);
        let bytes = usize::try_from(in_transit).unwrap_or(usize::MAX).saturating_add(2 * burst_bytes(bytes_per_s));
        let quantum = quantum_bytes(bytes_per_s);
        let step_bytes = quantum.max(DOWNLINK_STEP_BYTES_MIN);
        Self {
            // A lane that waits for a larger step must not run out of requests meanwhile.
            bytes: bytes.saturating_add(step_bytes - quantum).min(LINE_REQUEST_BYTES_MAX),
            step_bytes,
            advance_bytes: 2 * PACKET_BYTES_DEFAULT,
        }
    }
}

/// Credit of one lane on one line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Account {
    /// Bytes that are granted and not sent. It is negative while the lane is ahead of its grants.
    balance: isize,
    /// Bytes that are requested and not granted.
    requested: usize,
}

impl Account {
    /// Adapts the account to the backlog of its lane. Returns the bytes to request now.
    fn settle(&mut self, window: CreditWindow, backlog_bytes: usize) -> usize {
        // Credit beyond the backlog is forfeited, so an idle lane cannot save up for a burst.
        self.balance = self.balance.min(backlog_bytes.cast_signed());
        let covered = self.balance.saturating_add_unsigned(self.requested);
        let missing = backlog_bytes.min(window.bytes).saturating_sub_signed(covered);
        // While half of the advance is left, many small messages share one request.
        let request_min = if backlog_bytes > window.bytes { window.step_bytes } else { window.advance_bytes / 2 };
        if missing < request_min {
            return 0;
        }
        self.requested += missing;
        missing
    }

    /// Returns the bytes that the lane may send now.
    const fn available(self, window: CreditWindow) -> usize {
        window.advance_bytes.saturating_add_signed(self.balance)
    }
}

/// Accounts of one tenant, by direction and class.
type Accounts = [[Account; 4]; 2];

/// Credit of all lanes of one edge.
#[derive(Debug, Default)]
pub(super) struct Credits {
    /// Windows by direction; `None` if the edge passes no such line.
    windows: [Option<CreditWindow>; 2],
    /// Tenants that have credit, a debt or a request.
    accounts: HashMap<TenantKey, Accounts>,
    /// Requests that have not been passed to their lines.
    unsent: BTreeMap<(Direction, TenantKey, Class), usize>,
}

impl Credits {
    /// Returns true if the edge passes a line.
    pub(super) const fn are_needed(&self) -> bool {
        matches!(self.windows, [Some(_), _] | [_, Some(_)])
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Sets the window for one line, or `None` if the edge does not pass it. Returns true if all lanes must be settled.
    pub(super) fn set_window(&mut self, direction: Direction, window: Option<CreditWindow>) -> bool {
        let had_window = direction.of(&self.windows).is_some();
        *direction.of_mut(&mut self.windows) = window;
        if had_window == window.is_some() {
            return false;
        }

        // The edge has joined or left the line, so its accounts for that line start from zero.
        self.unsent.retain(|(unsent_direction, ..), _| *unsent_direction != direction);
        for accounts in self.accounts.values_mut() {
            *direction.of_mut(accounts) = Default::default();
        }
        true
    }

    /// Adapts a tenant's accounts to the backlogs of its classes. Returns the bytes that each class may send now.
    pub(super) fn settle(&mut self, tenant: TenantKey, backlogs: [usize; 4]) -> [usize; 4] {
        let accounts = self.accounts.entry(tenant).or_default();
        let mut available = [usize::MAX; 4];
        for direction in Direction::ALL {
            let Some(window) = *direction.of(&self.windows) else { continue };
            for class in Class::ALL {
                let account = class.of_mut(direction.of_mut(accounts));
                let bytes = account.settle(window, *class.of(&backlogs));
                if bytes > 0 {
                    *self.unsent.entry((direction, tenant, class)).or_default() += bytes;
                }
                let limit = class.of_mut(&mut available);
                *limit = account.available(window).min(*limit);
            }
        }
        if *accounts == Accounts::default() {
            self.accounts.remove(&tenant);
        }
        available
    }

    /// Takes sent bytes from a lane's credit.
    pub(super) fn spend(&mut self, LaneCredit { tenant, class, bytes }: LaneCredit) {
        let accounts = self.accounts.entry(tenant).or_default();
        for direction in Direction::ALL.into_iter().filter(|direction| direction.of(&self.windows).is_some()) {
            let account = class.of_mut(direction.of_mut(accounts));
            account.balance = account.balance.saturating_sub_unsigned(bytes);
        }
    }

    /// Adds a grant to a lane's credit. Bytes that the lane has not requested are ignored.
    pub(super) fn grant(&mut self, direction: Direction, LaneCredit { tenant, class, bytes }: LaneCredit) {
        if let Some(accounts) = self.accounts.get_mut(&tenant) {
            let account = class.of_mut(direction.of_mut(accounts));
            let granted = bytes.min(account.requested);
            account.requested -= granted;
            account.balance = account.balance.saturating_add_unsigned(granted);
        }
    }

    /// Forgets the credit and the requests of a tenant whose lanes are reset.
    pub(super) fn forget(&mut self, tenant: TenantKey) {
        self.accounts.remove(&tenant);
        self.unsent.retain(|(_, unsent_tenant, _), _| *unsent_tenant != tenant);
    }

    /// Forgets the credit and the requests of all tenants.
    pub(super) fn clear(&mut self) {
        self.accounts.clear();
        self.unsent.clear();
    }

    /// Removes and returns the requests that have not been passed to their lines.
    pub(super) fn take_requests(&mut self) -> impl Iterator<Item = (Direction, LaneCredit)> + use<> {
        let unsent = std::mem::take(&mut self.unsent).into_iter();
        unsent.map(|((direction, tenant, class), bytes)| (direction, LaneCredit { tenant, class, bytes }))
    }
}
