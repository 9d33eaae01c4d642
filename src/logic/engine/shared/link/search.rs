//! Collects what the [search for a line](crate::shared::lines::LineSearch) needs to know about one edge, and applies
//! its result.
//!
//! Only a sender knows that it is congested. So it sends the peer a *notice* once a second, which names its backlogged
//! tenants. If the peer tries a downlink, it responds with an *invitation* to request credit. Both expire unless they
//! are repeated, so a broker that restarts or does not know them leaves nothing behind.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::keys::TenantKey;
use glocal_core::queue::sched::{Congestion, Direction, EdgeSample, FINDER_TICK_MS, PathTick};
use glocal_core::time::Time;

use super::{EdgeLanes, Link, WireReport};
use crate::shared::Shared;

/// Interval at which notices and invitations are repeated, and the time after which they expire, in milliseconds.
const REPEAT_MS: u64 = 1_000;
const EXPIRY_MS: u64 = 3_000;
/// Shortest tick of an edge, in microseconds. Each connection of a dedicated edge reports at a time of its own.
const TICK_MICROS_MIN: u64 = FINDER_TICK_MS * 900;
/// Part of the packets' data that is frames of tenants, in thousandths. Packets show the rate of a line, whereas frames
/// wait behind a lost packet, and then come in a burst.
const FRAMES_PER_MILLE: u64 = 975;

/// State of one edge in the search. It begins afresh with each bridge.
#[derive(Debug, Default)]
pub(super) struct EdgeSearch {
    congestion: Congestion,
    /// Traffic since the last tick, and the time of that tick.
    path: PathTick,
    ticked_at: Option<Time>,
    /// Bytes of each tenant's frames by direction, since the last sample. They are counted only during a search.
    tenant_bytes: Option<[BTreeMap<TenantKey, u64>; 2]>,
    /// Directions in which [`Lines`](crate::shared::lines::Lines) knows the edge as congested.
    is_listed: [bool; 2],
    /// Rates of this broker's found line, if the edge is on it.
    pub(super) found_rates: [Option<u64>; 2],
    /// Backlogged tenants of the peer's last notice, and the time at which it expires.
    peer_backlogged: Vec<TenantKey>,
    notice_expires_at: Time,
    invitation_expires_at: Time,
    /// Times of this broker's next notice and next invitation.
    notifies_at: Time,
    invites_at: Time,
    /// Rate that sizes the window for the peer's found downlink, while the edge is invited.
    pub(super) invited_rate: Option<u64>,
}

impl EdgeSearch {
    /// Counts the bytes of a tenant's slice.
    #[inline]
    pub(super) fn count(&mut self, direction: Direction, tenant: TenantKey, bytes: usize) {
        if let Some(tenant_bytes) = &mut self.tenant_bytes {
            *direction.of_mut(tenant_bytes).entry(tenant.own()).or_default() += bytes as u64;
        }
    }

    pub(super) fn on_notice(&mut self, backlogged: Vec<TenantKey>, now: Time) {
        self.peer_backlogged = backlogged;
        self.notice_expires_at = now.plus_millis(EXPIRY_MS);
    }

    pub(super) const fn on_invitation(&mut self, now: Time) {
        self.invitation_expires_at = now.plus_millis(EXPIRY_MS);
    }

    /// Returns true if this broker's frames take the credit of a found line.
    pub(super) const fn is_sending_on_line(&self) -> bool {
        Direction::Uplink.of(&self.found_rates).is_some() || self.invited_rate.is_some()
    }

    fn add_report(&mut self, report: &WireReport) {
        let data_bytes = [report.acknowledged_data_bytes, report.arrived_data_bytes];
        for (delivered_bytes, bytes) in self.path.delivered_bytes.iter_mut().zip(data_bytes) {
            *delivered_bytes += bytes * FRAMES_PER_MILLE / 1_000;
        }
        self.path.sent_packets += report.sent_packets;
        self.path.lost_packets += report.lost_packets;
        self.path.fastest_micros = self.path.fastest_micros.into_iter().chain(report.fastest_micros).min();
    }
}

impl EdgeLanes {
    /// Returns true if the edge is congested, and its path loses many packets.
    pub fn is_overrun(&self) -> bool {
        self.search.congestion.is_congested() && self.search.congestion.is_lossy()
    }

    /// Returns the tenants whose frames wait for the path.
    fn waiting_for_path(&self) -> BTreeSet<TenantKey> {
        // Two thirds of the edge's own rate count as all of it, because headers and acknowledgements take the rest.
        let is_at_own_rate = self.sched.shaped_rate().is_some_and(|rate| self.search.congestion.rate() >= rate / 3 * 2);
        if is_at_own_rate || self.sched.backlog_bytes() == 0 {
            return BTreeSet::new();
        }
        self.sched.waiting_for_path().collect()
    }
}

impl Link {
    /// Counts bytes of a tenant's frames that have arrived during a search.
    pub(crate) fn count_arrived(&self, tenant: TenantKey, bytes: usize) {
        self.inbox.with(|lanes| lanes.search.count(Direction::Downlink, tenant, bytes));
    }

    /// Applies a connection's report, and ends the edge's tick if that is due. The caller must fit the credit windows.
    pub(super) fn watch_congestion(&self, lanes: &mut EdgeLanes, report: &WireReport, shared: &Shared, now: Time) {
        lanes.search.add_report(report);
        let micros = now.micros_since(*lanes.search.ticked_at.get_or_insert(now));
        if micros < TICK_MICROS_MIN {
            return;
        }
        let waiting = lanes.waiting_for_path();
        let may_share = !lanes.line_rates().has_own_line;
        let search = &mut lanes.search;
        search.ticked_at = Some(now);
        search.congestion.tick(&waiting, std::mem::take(&mut search.path), micros, now);

        let is_congested = may_share && search.congestion.is_congested();
        if is_congested && now >= search.notifies_at {
            search.notifies_at = now.plus_millis(REPEAT_MS);
            self.credit_frames.push_batch(|frames| frames.notice = Some(search.congestion.backlogged().collect()));
        }
        // The peer's rate is unknown here, so the edge's own rate sizes its window of credit.
        let is_invited = may_share && now < search.invitation_expires_at;
        search.invited_rate = if is_invited { Some(search.congestion.rate()) } else { None };

        let is_listed = [is_congested, may_share && now < search.notice_expires_at];
        if std::mem::replace(&mut search.is_listed, is_listed) != is_listed {
            shared.lines.set_congested(self.edge.key(), is_listed);
        }
    }

    /// Returns the samples of the directions in which the edge is congested. An edge on a stated line takes credit in
    /// any case, so it counts, too.
    pub(crate) fn take_samples(&self) -> [Option<EdgeSample>; 2] {
        self.inbox.with(|lanes| {
            let rates = lanes.line_rates();
            let search = &mut lanes.search;
            let [sent, arrived] = search.tenant_bytes.replace(Default::default()).unwrap_or_default();
            let mut up = EdgeSample { tenants: sent, ..search.congestion.sample(self.edge.key(), Direction::Uplink) };
            let mut down =
                EdgeSample { tenants: arrived, ..search.congestion.sample(self.edge.key(), Direction::Downlink) };
            let [is_congested, is_peer_congested] = search.is_listed;
            up.backlogged.extend(search.congestion.backlogged());
            if is_peer_congested {
                down.backlogged.clone_from(&search.peer_backlogged);
            }
            [
                if is_congested || rates.uplink.is_some() { Some(up) } else { None },
                if is_peer_congested || rates.downlink.is_some() { Some(down) } else { None },
            ]
        })
    }

    /// Puts the edge on the found lines with these rates, and takes it off the others.
    pub(crate) fn set_found_rates(&self, rates: [Option<u64>; 2], is_searching: bool, now: Time) {
        let mut has_changed = false;
        self.inbox.with(|lanes| {
            let search = &mut lanes.search;
            let before = std::mem::replace(&mut search.found_rates, rates);
            has_changed = before.map(|rate| rate.is_some()) != rates.map(|rate| rate.is_some());
            if !is_searching {
                search.tenant_bytes = None;
            }
            let is_invited = Direction::Downlink.of(&rates).is_some() && *Direction::Downlink.of(&search.is_listed);
            if is_invited && now >= search.invites_at {
                search.invites_at = now.plus_millis(REPEAT_MS);
                self.credit_frames.push_batch(|frames| frames.invites = true);
            }
            lanes.fit_credit_windows();
        });
        if has_changed {
            self.inbox.wake();
        }
    }
}
