//! Passes the requests and grants of one edge between its lanes, this broker's [lines](crate::shared::lines) and the
//! peer.
//!
//! Both ends learn from the bundle which lines an edge uses, and may disagree while a change propagates. A disagreement
//! stalls no lane: a broker responds to every request, and charges traffic without a grant to its line afterwards.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use glocal_core::keys::TenantKey;
use glocal_core::limits::LINE_CREDITS_MAX;
use glocal_core::name::Class;
use glocal_core::queue::inbox::Lanes;
use glocal_core::queue::sched::{CreditWindow, Direction, LaneCredit};
use glocal_core::tenant::Tenants;
use glocal_core::time::Time;
use glocal_wire::control::{Control, LineCredit, LineGrant, LineRequest};

use super::{EdgeLanes, EdgeSearch, Link};
use crate::message::encoder::append;
use crate::shared::Shared;

/// Stated rates of the lines that one edge passes, in bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LineRates {
    /// Uplink of this broker.
    pub uplink: Option<u64>,
    /// Downlink of this broker.
    pub downlink: Option<u64>,
    /// Downlink of the peer.
    pub peer_downlink: Option<u64>,
    /// True if the plan says that the edge shares no line, so that it joins no found one either.
    pub has_own_line: bool,
}

/// Lines of one edge, and the state of its bridge that matters to them.
#[derive(Debug, Default)]
pub(super) struct EdgeLines {
    rates: LineRates,
    rtt_micros: u64,
}

/// Traffic of one connection since its last report.
#[derive(Clone, Copy, Debug, Default)]
pub struct WireReport {
    /// Sent bytes, with all headers.
    pub sent_bytes: u64,
    /// Received bytes, with all headers.
    pub received_bytes: u64,
    /// Received bytes without any headers.
    pub arrived_data_bytes: u64,
    /// Sent bytes that the peer has acknowledged, without any headers.
    pub acknowledged_data_bytes: u64,
    /// Sent packets.
    pub sent_packets: u64,
    /// Packets that were declared lost.
    pub lost_packets: u64,
    /// Smoothed round-trip time.
    pub rtt_micros: u64,
    /// Shortest round trip of a packet.
    pub fastest_micros: Option<u64>,
}

/// Requests and grants that wait for the control stream. They are summed per lane, which limits the size of the queue.
#[derive(Debug, Default)]
pub struct CreditFrames {
    requests: BTreeMap<(TenantKey, Class), usize>,
    grants: BTreeMap<(TenantKey, Class), usize>,
    /// Tenants of a [notice](super::search). It travels as a request of no bytes for each of them.
    pub(super) notice: Option<Vec<TenantKey>>,
    /// True if an invitation is due. It travels as a grant without lanes.
    pub(super) invites: bool,
}

impl Lanes for CreditFrames {
    fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.grants.is_empty() && self.notice.is_none() && !self.invites
    }
}

impl CreditFrames {
    /// Removes and returns all frames.
    pub fn take(&mut self, tenants: &Tenants) -> Vec<Bytes> {
        let Self { requests, grants, notice, invites } = std::mem::take(self);
        let mut frames = Vec::new();
        if invites {
            frames.push(encode(&LineGrant { lanes: Vec::new() }.into()));
        }
        if let Some(backlogged) = notice {
            let lanes = backlogged.into_iter().take(LINE_CREDITS_MAX).map(|tenant| ((tenant, Class::Bulk), 0));
            frames.push(encode(&LineRequest { lanes: to_wire(lanes.collect(), tenants) }.into()));
        }
        for lanes in to_wire(grants, tenants).chunks(LINE_CREDITS_MAX) {
            frames.push(encode(&LineGrant { lanes: lanes.to_vec() }.into()));
        }
        for lanes in to_wire(requests, tenants).chunks(LINE_CREDITS_MAX) {
            frames.push(encode(&LineRequest { lanes: lanes.to_vec() }.into()));
        }
        frames
    }

    pub(crate) fn grant(&mut self, credit: LaneCredit) {
        add(&mut self.grants, credit);
    }
}

impl EdgeLanes {
    /// Sets the lines that the edge passes. The caller must wake the drainer.
    pub fn set_line_rates(&mut self, rates: LineRates) {
        self.lines.rates = rates;
        self.fit_credit_windows();
    }

    /// Returns the rates of the lines that the edge passes.
    pub const fn line_rates(&self) -> LineRates {
        self.lines.rates
    }

    /// Returns true if the edge passes this broker's line, whether that is stated or found.
    pub fn is_on_line(&self, direction: Direction) -> bool {
        let LineRates { uplink, downlink, .. } = self.lines.rates;
        direction.of(&[uplink, downlink]).is_some() || direction.of(&self.search.found_rates).is_some()
    }

    pub(super) fn fit_credit_windows(&mut self) {
        let EdgeLines { rates, rtt_micros } = self.lines;
        let uplink = Direction::Uplink.of(&self.search.found_rates).or(rates.uplink);
        self.sched.set_credit_window(Direction::Uplink, uplink.map(CreditWindow::of_uplink));
        let downlink = self.search.invited_rate.or(rates.peer_downlink);
        let window = downlink.map(|rate| CreditWindow::of_downlink(rate, rtt_micros));
        self.sched.set_credit_window(Direction::Downlink, window);
    }
}

impl Link {
    /// Passes the new requests of `lanes`, which are those of this link, to their lines.
    pub(crate) fn request_credit(&self, lanes: &mut EdgeLanes, shared: &Shared) {
        for (direction, credit) in lanes.sched.take_requests() {
            match direction {
                Direction::Uplink => shared.lines.request(direction, self.edge.key(), credit),
                Direction::Downlink => _ = self.credit_frames.push_batch(|frames| add(&mut frames.requests, credit)),
            }
        }
    }

    /// Handles a frame of the peer's control stream. Returns the frame if it is neither a request nor a grant.
    pub fn on_credit_frame(&self, frame: Control, shared: &Shared, now: Time) -> Option<Control> {
        match frame {
            Control::LineRequest(notice) if notice.lanes.iter().all(|lane| lane.bytes == 0) => {
                let credits = self.credits_from_wire(&notice.lanes, shared);
                let backlogged = credits.iter().map(|credit| credit.tenant.own()).collect();
                self.inbox.with(|lanes| lanes.search.on_notice(backlogged, now));
            }
            Control::LineGrant(invitation) if invitation.lanes.is_empty() => {
                self.inbox.with(|lanes| lanes.search.on_invitation(now));
            }
            Control::LineRequest(request) => self.on_request(&request, shared),
            Control::LineGrant(grant) => {
                let credits = self.credits_from_wire(&grant.lanes, shared);
                self.inbox.push_batch(|lanes| {
                    for credit in credits {
                        lanes.sched.grant(Direction::Downlink, credit, now);
                    }
                });
            }
            other => return Some(other),
        }
        None
    }

    /// Charges the traffic of one of the edge's connections to the edge's rate and to this broker's line. Returns true
    /// if this broker's frames take the credit of a found line.
    pub fn report(&self, report: WireReport, shared: &Shared, now: Time) -> bool {
        let mut is_on_line = [false; 2];
        let (was_sending_on_line, is_sending_on_line) = self.inbox.with(|lanes| {
            let was_sending_on_line = lanes.search.is_sending_on_line();
            lanes.sched.report(report.sent_bytes, now);
            lanes.lines.rtt_micros = report.rtt_micros;
            self.watch_congestion(lanes, &report, shared, now);
            lanes.fit_credit_windows();
            is_on_line = Direction::ALL.map(|direction| lanes.is_on_line(direction));
            (was_sending_on_line, lanes.search.is_sending_on_line())
        });
        if was_sending_on_line != is_sending_on_line {
            self.inbox.wake();
        }
        for direction in Direction::ALL.into_iter().filter(|direction| *direction.of(&is_on_line)) {
            shared.lines.report(direction, *direction.of(&[report.sent_bytes, report.received_bytes]), now);
        }
        is_sending_on_line
    }

    /// Discards the requests and grants of a bridge that has closed.
    pub(crate) fn forget_credit(&self, shared: &Shared) {
        self.inbox.with(|lanes| {
            lanes.search = EdgeSearch::default();
            lanes.fit_credit_windows();
        });
        shared.lines.forget_edge(self.edge.key());
        self.credit_frames.with(std::mem::take);
    }

    /// Passes the peer's request to this broker's downlink, or grants it at once if the edge passes no downlink.
    fn on_request(&self, request: &LineRequest, shared: &Shared) {
        let is_on_line = self.inbox.with(|lanes| lanes.is_on_line(Direction::Downlink));
        for credit in self.credits_from_wire(&request.lanes, shared) {
            if is_on_line {
                shared.lines.request(Direction::Downlink, self.edge.key(), credit);
            } else {
                self.credit_frames.push_batch(|frames| frames.grant(credit));
            }
        }
    }

    /// Returns the credits of the tenants that the edge carries. The peer resets the lanes of any other tenant, and
    /// must not learn whether that tenant exists.
    fn credits_from_wire(&self, lanes: &[LineCredit], shared: &Shared) -> Vec<LaneCredit> {
        let mut credits = Vec::new();
        for lane in lanes {
            let Some(tenant) = shared.tenant(&lane.tenant) else { continue };
            let Some(class) = Class::from_code(lane.class) else { continue };
            let key = tenant.key();
            if self.edge.may_receive(key) {
                let tenant = if lane.is_granted { key.granted() } else { key };
                credits.push(LaneCredit { tenant, class, bytes: lane.bytes as usize });
            }
        }
        credits
    }
}

fn add(sums: &mut BTreeMap<(TenantKey, Class), usize>, LaneCredit { tenant, class, bytes }: LaneCredit) {
    let sum = sums.entry((tenant, class)).or_default();
    *sum = sum.saturating_add(bytes);
}

fn encode(control: &Control) -> Bytes {
    let mut frame = BytesMut::new();
    append(&mut frame, control);
    frame.freeze()
}

fn to_wire(sums: BTreeMap<(TenantKey, Class), usize>, tenants: &Tenants) -> Vec<LineCredit> {
    let mut credits = Vec::new();
    for ((key, class), bytes) in sums {
        let Some(tenant) = tenants.by_key(key) else { continue };
        credits.push(LineCredit {
            tenant: tenant.id().to_string(),
            is_granted: key.is_granted(),
            class: class.code(),
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
        });
    }
    credits
}
