//! Tests of the writer of a metered edge: frames share packets, and heads travel as differences.

use glocal_core::limits::{METERED_PACKET_LINGER_MS, METERED_PAUSE_MS};

use super::*;

impl Bridge {
    /// Returns the time in milliseconds for which the queued frames must wait, or `None` if the writer has taken some.
    fn wait_at(&mut self, ms: u64, max_bytes: usize) -> Option<u64> {
        let link = self.from.link(0);
        let now = NOW.plus_millis(ms);
        match link.inbox().with(|lanes| self.writer.next(&link, lanes, &self.from.shared, now, max_bytes)).unwrap() {
            Due::Writes(_) => None,
            Due::Later(until) => Some(until.micros_since(now) / 1000),
        }
    }

    /// Returns the bytes on the wire of a flow's fourth message, which has 10 bytes of payload.
    fn steady_bytes(&mut self) -> usize {
        let mut bytes = 0;
        for _ in 0..4 {
            self.push(0, Class::Ctrl, 10);
            bytes = self.fill(usize::MAX).iter().flat_map(|write| &write.parts).map(Bytes::len).sum();
        }
        bytes
    }
}

#[test]
fn only_the_first_frame_after_a_pause_waits_and_later_ones_leave_with_it() {
    let mut bridge = Bridge::metered();
    for ms in [0, METERED_PAUSE_MS - 1, 2 * METERED_PAUSE_MS - 2] {
        bridge.push(0, Class::Ctrl, 10);
        assert_eq!(bridge.wait_at(ms, usize::MAX), None);
    }

    bridge.push(0, Class::Ctrl, 10);
    assert_eq!(bridge.wait_at(10_000, usize::MAX), Some(METERED_PACKET_LINGER_MS));
    bridge.push(0, Class::Bulk, 10);
    assert_eq!(bridge.wait_at(10_005, usize::MAX), Some(METERED_PACKET_LINGER_MS - 5));
    assert_eq!(bridge.wait_at(10_000 + METERED_PACKET_LINGER_MS, usize::MAX), None);
    assert!(bridge.is_empty());
}

#[test]
fn neither_a_backlog_on_a_slow_link_nor_a_usual_edge_waits() {
    let mut slow = Bridge::metered();
    slow.push(0, Class::Bulk, 60_000);
    let mut usual = Bridge::new();
    for ms in [0, 10_000, 20_000] {
        usual.push(0, Class::Ctrl, 10);
        assert_eq!([slow.wait_at(ms, 1), usual.wait_at(ms, usize::MAX)], [None, None]);
    }
}

#[test]
fn heads_are_short_unless_the_tenant_refuses_that() {
    let plain_bytes = Bridge::new().steady_bytes();
    let short_bytes = Bridge::metered().steady_bytes();
    assert!(short_bytes < plain_bytes / 2, "{short_bytes} of {plain_bytes}");

    let mut uncompressed = Bridge::metered();
    let mut section = (**uncompressed.from.tenant(TENANTS[0]).section()).clone();
    section.set_compression(Some(false));
    uncompressed.from.shared.tenants().renew([Arc::new(section)]).unwrap();
    assert_eq!(uncompressed.steady_bytes(), plain_bytes);
}

#[test]
fn a_fill_takes_no_more_frames_because_their_heads_are_short() {
    let left_bytes = |mut bridge: Bridge| {
        bridge.steady_bytes();
        for _ in 0..1_000 {
            bridge.push(0, Class::Ctrl, 10);
        }
        bridge.fill(10_000);
        bridge.from.link(0).inbox().with(|lanes| lanes.sched().backlog_bytes())
    };
    assert_eq!(left_bytes(Bridge::metered()), left_bytes(Bridge::new()));
}

#[test]
fn a_payload_that_looks_like_frames_is_never_compared() {
    let mut bridge = Bridge::metered();
    bridge.steady_bytes();
    let link = bridge.from.link(0);
    let tenant = bridge.from.tenant(TENANTS[0]).key();
    // The second slice of this frame begins where its bytes read as data frames of 16 bytes.
    let lookalike = [12, 0, 0, 0, 0x42, 0, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0];
    let frame = QueuedFrame::new(lookalike.repeat(1_000).into());
    let pushed = link.inbox().with(|lanes| {
        *lanes = EdgeLanes::new(HdwrrConfig { slice_bytes_max: 8_000, ..HdwrrConfig::default() });
        lanes.push(tenant, Class::Ctrl, frame, &Handles::default(), &bridge.from.shared.brokers(), NOW)
    });
    assert_eq!(pushed, Pushed::Queued);
    bridge.fill(1);
    let rest: Vec<u8> = bridge.fill(usize::MAX).iter().flat_map(|write| write.parts.concat()).collect();
    assert_eq!(rest[glocal_wire::slice::SLICE_HEADER_BYTES..], lookalike.repeat(500));
}
