//! Unacknowledged messages are known to have arrived, or are counted as lost.

use glocal_core::limits::{LOSS_REPORT_AGAIN_MS, LOSS_REPORT_GIVE_UP_MS, LOSS_REPORT_MS, PUBLISHER_WAIT_MS_MAX};
use glocal_wire::control::LossReport;

use super::*;

impl Line {
    /// Advances the clock and lets all brokers send their questions.
    fn ask(&mut self, millis: u64) {
        self.now = self.now.plus_millis(millis);
        self.nodes.iter().for_each(|node| crate::deliver::loss_report::tick(&node.shared, self.now));
        self.carry();
    }

    fn lost(&self, class: Class) -> u64 {
        self.nodes[A].tenant("tenantA").counters().class(class).lost.value()
    }

    fn is_settled(&self) -> bool {
        self.nodes[A].tenant("tenantA").loss_reports().is_settled()
    }

    /// Publishes from region-a. `cut` messages of every class are lost at the bridge of `edge`.
    fn losing(edge: usize, cut: u64) -> Self {
        let (mut line, mut alice, mut far) = Self::subscribed();
        for class in [Class::Live, Class::Tele] {
            line.publish(&mut alice, class, 1, b"arrives");
            line.carry();
            for number in 0..cut {
                line.publish(&mut alice, class, number, b"is lost");
            }
            // With edge 1, they reach the global broker and are in its lane when the next bridge ends.
            line.cut = edge == 0;
            line.carry_one(A_TO_G);
            line.cut = false;
            line.reconnect(edge, [7, 7]);
        }
        assert_eq!(messages(&far.read()), ["x.y=arrives", "x.y=arrives"]);
        line
    }
}

#[test]
fn arrived_copies_are_not_lost_and_end_the_queries() {
    let (mut line, mut alice, _far) = Line::subscribed();
    for class in [Class::Live, Class::Tele] {
        (0..100).for_each(|number| drop(line.publish(&mut alice, class, number, b"m")));
    }
    line.carry();
    assert!(!line.is_settled(), "nobody has said so yet");
    line.ask(LOSS_REPORT_MS);
    assert!(line.is_settled() && line.lost(Class::Live) == 0 && line.lost(Class::Tele) == 0);
    let sent = line.nodes[A].link(0).inbox().with(|lanes| lanes.sched().backlog_bytes());
    line.ask(LOSS_REPORT_MS);
    assert_eq!(sent, 0, "nothing is asked where nothing is open");
}

#[test]
fn copies_lost_with_a_remote_bridge_are_counted_at_their_origin() {
    for edge in 0..2 {
        let mut line = Line::losing(edge, 3);
        line.ask(LOSS_REPORT_MS);
        assert_eq!((line.lost(Class::Live), line.is_settled()), (0, false), "it may still come by another way");
        line.ask(LOSS_REPORT_AGAIN_MS);
        assert_eq!([line.lost(Class::Live), line.lost(Class::Tele)], [3, 3], "edge {edge}");
        assert!(line.is_settled());
        line.ask(LOSS_REPORT_MS);
        assert_eq!([line.lost(Class::Live), line.lost(Class::Tele)], [3, 3], "once");
    }
}

#[test]
fn copies_that_wait_for_a_silent_bridge_are_counted_once_after_its_end() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    let classes = [Class::Live, Class::Tele, Class::Ctrl];
    for class in classes {
        (0..3).for_each(|number| drop(line.publish(&mut alice, class, number, b"waits")));
    }
    line.reconnect(0, [7, 7]);
    line.pass(RELIABLE_BACKOFF_MS_MAX);
    line.ask(LOSS_REPORT_MS);
    line.ask(LOSS_REPORT_AGAIN_MS);
    assert_eq!(messages(&far.read()).len(), 3, "those of ctrl are sent again");

    let tenant = line.nodes[A].tenant("tenantA");
    let counted = |class| {
        let drops = tenant.counters().class(class).drops_by_reason().filter(|(reason, _)| !reason.is_harmless());
        line.lost(class) + drops.map(|(_, count)| count).sum::<u64>()
    };
    assert_eq!(classes.map(counted), [3, 3, 0]);
    let at_edge = |lanes: &mut crate::shared::link::EdgeLanes| {
        lanes.lost().filter(|(_, class, ..)| *class == Class::Live).map(|(.., frames)| frames).sum::<u64>()
    };
    assert_eq!(line.nodes[A].link(0).inbox().with(at_edge), 3 + 1, "with the announcement of their sender");
}

#[test]
fn copies_that_wait_for_minutes_are_not_lost() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    line.publish(&mut alice, Class::Tele, 1, b"late");
    for _ in 0..600 {
        line.now = line.now.plus_millis(1_000);
        crate::deliver::loss_report::tick(&line.nodes[A].shared, line.now);
    }
    line.carry();
    assert_eq!(messages(&far.read()), ["x.y=late"]);
    assert_eq!((line.lost(Class::Tele), line.is_settled()), (0, true));
}

#[test]
fn messages_for_an_unreachable_broker_count_as_lost() {
    let mut line = Line::losing(0, 2);
    line.cut = true;
    let edge = line.nodes[A].key(0);
    line.nodes[A].driver.apply(Command::EdgeDown { edge });
    line.nodes[A].driver.commit(line.now);
    line.follow_for(RELIABLE_GIVE_UP_MS);
    line.ask(LOSS_REPORT_MS);
    line.ask(LOSS_REPORT_GIVE_UP_MS);
    assert_eq!([line.lost(Class::Live), line.lost(Class::Tele)], [3, 3], "also what had arrived: nobody says so");
    assert!(line.is_settled());
}

// tier: complete
#[test]
fn messages_displaced_by_a_query_are_counted_for_the_tenant_and_the_edge() {
    let (mut line, mut alice, _far) = Line::subscribed();
    let lost = |line: &Line| {
        let lane_full = DropReason::LaneFull;
        let of_edge = line.nodes[A].link(0).inbox().with(|lanes| {
            let reasons =
                lanes.lost().filter(|(_, class, reason, _)| (*class, *reason) == (Class::Live, lane_full.code()));
            reasons.map(|(.., frames)| frames).sum::<u64>()
        });
        (line.drops(A, Class::Live, lane_full), of_edge)
    };
    line.nodes[A].link(0).inbox().with(|lanes| lanes.sched_mut().set_limits(1 << 20, 16 << 20));
    let mut number = 0;
    let mut waits = 0;
    while lost(&line).0 == 0 {
        let message = publish(Some(Class::Live), Some(number), "x.y", "", b"");
        alice.feed_at(&mut line.nodes[A], &message, line.now).unwrap();
        number += 1;
        if alice.effects.waits {
            waits += 1;
            line.now = line.now.plus_millis(PUBLISHER_WAIT_MS_MAX);
        }
    }
    assert_eq!(waits, 1, "the publisher waits once for an edge that takes nothing");
    let before = lost(&line);
    assert_eq!(before.0, before.1);
    for _ in 0..4 {
        line.now = line.now.plus_millis(LOSS_REPORT_MS);
        crate::deliver::loss_report::tick(&line.nodes[A].shared, line.now);
    }
    let after = lost(&line);
    assert!(after.0 > before.0, "a question found no room");
    assert_eq!(after.0, after.1);
}

#[test]
fn unrequested_reports_are_counted_and_change_nothing() {
    let line = Line::losing(0, 2);
    let bad = |line: &Line| line.drops(A, Class::Live, DropReason::BadTarget);
    let before = bad(&line);
    let tenant = line.nodes[A].tenant("tenantA");
    let say = |line: &Line, from, body: LossReport| {
        let shared = Arc::clone(&line.nodes[A].shared);
        crate::deliver::loss_report::on_routed(&shared, &tenant, from, 7, body.into(), NOW)
    };
    let own = line.nodes[A].shared.incarnation();
    let far = line.nodes[B].shared.own;
    let forged = LossReport { class: 0, incarnation: own, copies: u64::MAX, received: 0 };
    assert_eq!(say(&line, far, forged.clone()), None);
    assert_eq!(say(&line, far, LossReport { copies: 0, received: u64::MAX, ..forged.clone() }), None);
    assert_eq!(
        say(&line, line.nodes[G].shared.own, LossReport { copies: 1, ..forged.clone() }),
        None,
        "nobody's target"
    );
    assert_eq!(bad(&line) - before, 3);
    assert_eq!(
        say(&line, far, LossReport { incarnation: own - 1, copies: 1, ..forged }),
        None,
        "another incarnation's"
    );
    assert_eq!((bad(&line) - before, line.lost(Class::Live)), (3, 0));
}

#[test]
fn an_acknowledged_message_that_waits_for_its_path_is_not_counted_as_lost() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    let key = line.nodes[A].key(0);
    line.nodes[A].driver.apply(Command::EdgeDown { edge: key });
    line.publish(&mut alice, Class::Ctrl, 1, b"waits");
    line.pass(RELIABLE_TICK_MS);
    line.reconnect(0, [7, 7]);
    line.pass(RELIABLE_TICK_MS);
    assert_eq!(messages(&far.read()), ["x.y=waits"]);
    assert_eq!(line.drops(A, Class::Ctrl, DropReason::NoRoute), 0);
}

#[test]
fn messages_without_a_path_are_counted_at_their_origin() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    line.publish(&mut alice, Class::Live, 1, b"arrives");
    line.carry();
    let before = Class::ALL.map(|class| line.nodes[A].tenant("tenantA").counters().class(class).unmatched.value());
    let key = line.nodes[A].key(0);
    line.nodes[A].driver.apply(Command::EdgeDown { edge: key });
    // The table does not know yet that the edge is down. The drop must not count as forbidden to the tenant.
    for class in [Class::Live, Class::Tele] {
        (0..3).for_each(|number| drop(line.publish(&mut alice, class, number, b"has no way")));
        assert_eq!(line.drops(A, class, DropReason::NoRoute), 3);
        let unmatched = line.nodes[A].tenant("tenantA").counters().class(class).unmatched.value();
        assert_eq!(unmatched, before[class.index()], "they are wanted");
        assert_eq!(line.drops(A, class, DropReason::EdgeTenant), 0);
    }
    // A publish after the route is back must not use the earlier decision.
    line.reconnect(0, [7, 7]);
    line.publish(&mut alice, Class::Live, 4, b"arrives");
    line.carry();
    assert_eq!(line.drops(A, Class::Live, DropReason::NoRoute), 3);
    assert_eq!(messages(&far.read()), ["x.y=arrives", "x.y=arrives"]);
}
