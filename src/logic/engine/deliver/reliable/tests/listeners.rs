//! Subscribers of deliver subjects, and what their brokers tell the home. The home is region-b.

use glocal_core::delivery::replies::Address;
use glocal_core::limits::{LISTEN_REPEAT_MS, PUBLISHER_IDLE_MS, SESSION_SUBSCRIPTIONS_MAX, SUBJECT_LISTENERS_MAX};

use super::*;
use crate::session::home_port::Port;

const SUBJECT: &str = "_INBOX.out";
const LISTEN: &str = "$JS.FC.LISTEN ";
const LEAVE: &str = "$JS.FC.LEAVE ";

impl Line {
    fn announce(&mut self, port: &mut Port, is_used: bool) {
        let home = &mut self.nodes[B];
        home.driver.apply(port.announce(&home.shared, SUBJECT.into(), is_used).unwrap());
        home.driver.commit(self.now);
        self.carry();
    }

    /// Returns a client with a subscription that other brokers do not learn of.
    fn listener(&mut self, at: usize) -> Client {
        let mut client = self.client(at, "alice");
        let subscribe =
            glocal_wire::control::Subscribe { sid: 1, filter: SUBJECT.into(), queue: None, local_only: true };
        self.say(at, &mut client, subscribe.into());
        client
    }

    /// Returns the subjects and payloads of the messages that a client's broker sends the home now.
    fn notices(&mut self, at: usize, client: &mut Client) -> Vec<String> {
        self.tend(at, client);
        let notices = self.requests().into_iter();
        notices.map(|notice| format!("{} {}", notice.subject, String::from_utf8_lossy(&notice.payload))).collect()
    }

    fn address(&mut self, at: usize, client: &mut Client) -> Address {
        self.tend(at, client);
        self.requests().remove(0).reply.unwrap()
    }
}

#[test]
fn a_subscriber_listens_whether_it_comes_before_or_after_the_consumer() {
    for (at, is_early) in [(A, true), (A, false), (B, true), (B, false)] {
        let (mut line, mut port) = Line::homed();
        let early = is_early.then(|| line.listener(at));
        line.announce(&mut port, true);
        let mut alice = early.unwrap_or_else(|| line.listener(at));
        let to = line.address(at, &mut alice);
        assert_eq!(&*to.inbox, SUBJECT);
        line.deliver(&mut port, &to, b"stored");
        line.carry();
        assert_eq!(messages(&alice.read()), [format!("{SUBJECT}=stored")]);

        line.say(at, &mut alice, Unsubscribe { sid: 1, max: None }.into());
        assert_eq!(line.notices(at, &mut alice), [LEAVE]);
    }
}

#[test]
fn other_subscriptions_cost_the_home_nothing_and_a_deliver_subject_attracts_no_messages() {
    let (mut line, mut port) = Line::homed();
    line.announce(&mut port, true);
    let mut alice = line.client(A, "alice");
    line.say(A, &mut alice, subscribe(1, "_INBOX.other"));
    assert!(line.is_unanswered(A, &mut alice, SUBJECT));
    line.say(A, &mut alice, subscribe(2, "_INBOX.*"));
    assert_eq!(line.notices(A, &mut alice), [""; 0]);
}

#[test]
fn a_broker_without_publishers_follows_the_home_alone() {
    let (mut line, mut port) = Line::homed();
    let mut other = line.client(G, "other");
    line.say(G, &mut other, subscribe(1, "other"));
    let mut alice = line.listener(A);
    let tenant = line.nodes[A].tenant("tenantA");
    let filters = |line: &Line| line.nodes[A].driver.control().interest().remote_filter_count(tenant.key());
    assert_eq!((filters(&line), tenant.table().in_sync()), (1, false));

    let mut publisher = line.client(A, "publisher");
    line.is_unanswered(A, &mut publisher, "nobody");
    assert_eq!((filters(&line), tenant.table().in_sync()), (2, true));
    line.nodes[A].driver.apply(Command::CloseSession { session: publisher.session.id() });
    line.follow_for(PUBLISHER_IDLE_MS);
    assert_eq!((filters(&line), tenant.table().in_sync()), (1, false));
    line.announce(&mut port, true);
    assert_eq!(line.notices(A, &mut alice), [LISTEN]);
}

#[test]
fn the_notice_is_repeated_until_the_subject_is_withdrawn() {
    let (mut line, mut port) = Line::homed();
    line.announce(&mut port, true);
    let mut alice = line.listener(A);
    let to = line.address(A, &mut alice);
    line.now = line.now.plus_millis(LISTEN_REPEAT_MS - 1);
    assert_eq!(line.notices(A, &mut alice), [""; 0]);
    line.now = line.now.plus_millis(1);
    assert_eq!(line.notices(A, &mut alice), [LISTEN]);

    line.deliver(&mut port, &to, b"unread");
    line.carry();
    line.now = line.now.plus_millis(LISTEN_REPEAT_MS);
    assert_eq!(line.notices(A, &mut alice), ["$JS.FC.CREDIT 0", LISTEN], "the home must keep the window");
    alice.read();

    line.announce(&mut port, false);
    assert_eq!(line.notices(A, &mut alice), [LEAVE]);
    line.now = line.now.plus_millis(LISTEN_REPEAT_MS);
    assert_eq!(line.notices(A, &mut alice), [""; 0]);
}

#[test]
fn the_notice_is_repeated_at_once_when_the_home_returns() {
    let (mut line, mut port) = Line::homed();
    line.announce(&mut port, true);
    let mut alice = line.listener(A);
    assert_eq!(line.notices(A, &mut alice), [LISTEN]);
    line.cut_region_a();
    assert_eq!(line.notices(A, &mut alice), [""; 0]);
    line.reconnect(0, [7, 7]);
    line.pass(0);
    assert_eq!(line.notices(A, &mut alice).last().unwrap(), LISTEN);
}

#[test]
fn the_members_of_a_group_in_one_session_take_turns_and_leave_with_the_last() {
    let (mut line, mut port) = Line::homed();
    line.announce(&mut port, true);
    let mut alice = line.client(A, "alice");
    for sid in 1..=2 {
        line.say(A, &mut alice, in_group(sid, SUBJECT, "g"));
    }
    let to = line.address(A, &mut alice);
    for _ in 0..4 {
        line.deliver(&mut port, &to, b"job");
    }
    line.carry();
    let sids = alice.read().into_iter().flat_map(|got| if let Got::Message { sids, .. } = got { sids } else { vec![] });
    assert_eq!(sids.collect::<Vec<_>>(), [1, 2, 1, 2]);

    line.say(A, &mut alice, Unsubscribe { sid: 1, max: None }.into());
    assert_eq!(line.notices(A, &mut alice), [""; 0]);
    line.say(A, &mut alice, Unsubscribe { sid: 2, max: None }.into());
    assert_eq!(line.notices(A, &mut alice), ["$JS.FC.LEAVE g"]);
}

#[test]
fn a_client_can_neither_announce_a_subject_nor_name_its_own_window() {
    let (mut line, _port) = Line::homed();
    let mut alice = line.client(B, "alice");
    let mut got = alice.say(&mut line.nodes[B], in_group(1, SUBJECT, "$JS.PUSH"));
    got.extend(alice.send(&mut line.nodes[B], &publish(None, None, LISTEN.trim(), SUBJECT, b"")));
    assert_eq!(denied(&got).into_iter().map(|(.., code)| code).collect::<Vec<_>>(), ["home-only"; 2]);
    assert!(line.requests().is_empty());
}

#[test]
fn subscriptions_above_the_limit_of_a_subject_are_counted() {
    let (mut line, mut port) = Line::homed();
    line.announce(&mut port, true);
    let alice = line.client(B, "alice");
    line.nodes[B].subscribe_many(&alice, std::iter::repeat_n(SUBJECT.to_owned(), SUBJECT_LISTENERS_MAX + 1));
    assert_eq!(line.nodes[B].tenant("tenantA").counters().class(Class::Ctrl).drops(DropReason::Interest), 1);
}

#[test]
fn notices_above_the_rate_of_their_tenant_wait() {
    let (mut line, mut port) = Line::homed();
    line.announce(&mut port, true);
    let tenant = line.nodes[B].tenant("tenantA");
    while tenant.commands().pay_notice(line.now) {}
    let mut alice = line.listener(B);
    assert_eq!(line.notices(B, &mut alice), [""; 0]);
    line.now = line.now.plus_millis(RELIABLE_TICK_MS);
    assert_eq!(line.notices(B, &mut alice), [LISTEN]);
}

#[test]
fn an_announcement_arrives_while_memory_is_full() {
    let (mut line, mut port) = Line::homed();
    let mut far = line.listener(A);
    let mut near = line.listener(B);
    for node in &line.nodes {
        let tenant = node.tenant("tenantA");
        for bits in (0..40).rev() {
            while tenant.memory().reserve(1 << bits) {}
        }
    }
    line.announce(&mut port, true);
    assert_eq!([line.notices(B, &mut near), line.notices(A, &mut far)], [[LISTEN]; 2]);
}

#[test]
fn a_lost_announcement_is_repeated() {
    let (mut line, mut port) = Line::homed();
    let mut far = line.listener(A);
    line.cut = true;
    line.announce(&mut port, true);
    line.cut = false;
    assert_eq!(line.notices(A, &mut far), [""; 0]);
    line.follow_for(5_000);
    assert_eq!(line.notices(A, &mut far), [LISTEN]);
}

// tier: complete
#[test]
fn a_home_announces_more_subjects_than_a_client_may_subscribe_to() {
    let (mut line, mut port) = Line::homed();
    let alice = line.listener(B);
    let home = &mut line.nodes[B];
    let subjects = (0..SESSION_SUBSCRIPTIONS_MAX).map(|number| number.to_string()).chain([SUBJECT.to_owned()]);
    for subject in subjects {
        home.driver.apply(port.announce(&home.shared, subject.into(), true).unwrap());
    }
    assert!(alice.session.handle().unwrap().pulls().is_some_and(|pulls| pulls.lock().listeners.has_notice()));
}
