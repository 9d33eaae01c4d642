//! Messages between clients and the home of their tenant, which is region-b.

use bytes::Bytes;
use glocal_core::access::bundle::{AgentRule, Section, StreamTerms};
use glocal_core::access::naming::NamingMode;
use glocal_core::delivery::replies::Address;
use glocal_core::deny::Deny;
use glocal_core::limits::{HOME_COPIES_MAX, PUBLISHER_IDLE_MS, SLOW_CONSUMER_MS_MAX};
use glocal_core::name::RawName;
use glocal_core::quota::rate::RateLimits;

use super::*;
use crate::fixtures::{filter, grant, label, node};
use crate::limits::{
    HOME_HELD_BYTES_MAX, HOME_OUTBOX_BYTES_MAX, HOME_OUTBOX_MS_MAX, HOME_QUEUE_BYTES_MAX, HOME_TAKEN_BYTES_MAX,
    REQUESTS_KEPT_MS,
};
use crate::session::advisory::Advisor;
use crate::session::home_port::{Port, Report, Response};
use crate::session::nats::{Listening, NatsSession, info};
use crate::shared::home_queues::{Arrival, Request};
use crate::testing::{NODES, principal};

pub(super) const PULL: &str = "$JS.API.CONSUMER.MSG.NEXT.S.C";
const ACK: &str = "$JS.ACK.S.C.1.1.1.1.0";
pub(super) const LARGE: &[u8] = &[0; 60_000];

impl Line {
    /// Returns a line in which region-b stores `x.>` for tenantA.
    pub(super) fn homed() -> (Self, Port) {
        let mut line = Self::new();
        line.edit(|section| section.streams = Some(StreamTerms::new(node(NODES[B]))));
        line.nodes.iter_mut().for_each(Node::end_startup);
        let mut port = line.port(B);
        line.store(B, &mut port, Some("x.>"));
        line.carry();
        (line, port)
    }

    /// Lets a little more than this time pass for the control state of all brokers.
    pub(super) fn follow_for(&mut self, millis: u64) {
        for _ in 0..=millis / 500 {
            self.now = self.now.plus_millis(500);
            for node in &mut self.nodes {
                node.driver.fast_tick(self.now);
                node.driver.commit(self.now);
            }
            self.carry();
        }
    }

    /// Changes the section of tenantA on all brokers.
    pub(super) fn edit(&self, change: impl Fn(&mut Section)) {
        for node in &self.nodes {
            let mut section = Section::clone(&node.tenant("tenantA").section());
            change(&mut section);
            node.shared.tenants().renew([Arc::new(section)]).unwrap();
            node.name_as(NamingMode::Namespaced);
        }
    }

    pub(super) fn port(&self, at: usize) -> Port {
        Port::open(&self.nodes[at].shared, self.nodes[at].tenant("tenantA"))
    }

    /// Changes the subscription of a home, without transferring its interest.
    pub(super) fn store(&mut self, at: usize, port: &mut Port, names: Option<&str>) {
        let node = &mut self.nodes[at];
        let names = names.map(filter);
        for command in port.subscribe(&node.shared, names.as_ref().map(std::slice::from_ref)) {
            node.driver.apply(command);
        }
        node.driver.commit(self.now);
    }

    /// Publishes in `live`. Returns true if the client learns that there are no responders.
    pub(super) fn is_unanswered(&mut self, at: usize, client: &mut Client, name: &str) -> bool {
        let body = if name == PULL { b"1" } else { b"?" };
        client.feed(&mut self.nodes[at], &publish(None, None, name, "_INBOX.a", body)).unwrap();
        self.carry();
        has_no_responders(client)
    }

    pub(super) fn arrivals(&self, at: usize) -> Vec<Arrival> {
        let node = &self.nodes[at];
        let earlier = node.stub_store.lock().as_mut().map(|stub| std::mem::take(&mut stub.for_streams));
        earlier
            .into_iter()
            .flatten()
            .chain(node.shared.reliable.home.take(node.tenant("tenantA").key()).arrivals)
            .collect()
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        let request = |arrival| if let Arrival::Request(request) = arrival { request } else { panic!("{arrival:?}") };
        self.arrivals(B).into_iter().map(request).collect()
    }

    fn subjects(&self) -> Vec<String> {
        self.requests().iter().map(|request| request.subject.to_string()).collect()
    }

    /// Returns a client that has pulled, with its address.
    pub(super) fn puller(&mut self, at: usize) -> (Client, Address) {
        let mut client = self.client(at, "alice");
        self.say(at, &mut client, subscribe(1, "_INBOX.a"));
        assert!(!self.is_unanswered(at, &mut client, PULL));
        (client, self.requests().remove(0).reply.unwrap())
    }

    /// Sends a stored message of `x.y`, without transferring it.
    pub(super) fn deliver(&self, port: &mut Port, to: &Address, payload: &'static [u8]) {
        let shown = Some("x.y".into());
        let reply = ACK.to_owned();
        let payload = Bytes::from_static(payload);
        let answer = Response { to: to.clone(), shown, reply, headers: Bytes::new(), payload, is_delivery: true };
        self.at_home(|shared, batch| port.send(shared, answer, self.now, batch));
    }

    pub(super) fn at_home(&self, work: impl FnOnce(&Shared, &mut Batch)) {
        let mut batch = Batch::default();
        work(&self.nodes[B].shared, &mut batch);
        flush(&mut batch, &self.nodes[B].shared, self.now);
    }

    /// Returns the number of deliveries to an address that the home knows to be lost.
    fn undelivered(&mut self, port: &mut Port, to: &Address) -> usize {
        self.carry();
        let far = self
            .arrivals(B)
            .into_iter()
            .filter(|one| matches!(one, Arrival::Undelivered(of, reply) if of == to && reply == ACK));
        far.count()
            + port.take_reports().iter().filter(|one| **one == Report::Undelivered(to.clone(), ACK.into())).count()
    }
}

fn has_no_responders(client: &mut Client) -> bool {
    client.read().iter().any(|got| matches!(got, Got::Control(Control::NoResponders(_))))
}

fn rule(deny: bool, write: bool, names: &str) -> AgentRule {
    AgentRule {
        region: None,
        agent: Some(label("alice")),
        deny,
        write,
        filter: filter(names),
        fleet: Default::default(),
    }
}

#[test]
fn the_home_gets_one_acknowledged_copy_and_subscribers_get_theirs() {
    for class in Class::ALL {
        let (mut line, _port) = Line::homed();
        let mut alice = line.publisher("alice");
        let mut far = line.client(B, "far");
        line.say(B, &mut far, subscribe(1, "x.>"));
        // Later messages of a name could use prepared copies.
        (0..3).for_each(|_| alice.feed(&mut line.nodes[A], &publish(Some(class), None, "x.y", "", b"")).unwrap());
        line.publish(&mut alice, class, 1, b"");
        line.carry();
        assert_eq!(line.subjects(), ["x.y"; 4]);
        let classes: Vec<_> =
            far.read().iter().map(|got| matches!(got, Got::Message { class: of, .. } if *of == class)).collect();
        assert_eq!(classes, [true; 4]);
        assert_eq!(acks(&alice.read()).len(), usize::from(class.is_reliable()));
        assert!(line.is_idle());
    }
}

#[test]
fn live_messages_for_the_home_survive_the_loss_of_a_bridge() {
    let (mut line, _port) = Line::homed();
    let mut alice = line.publisher("alice");
    for (name, class) in [("x.y", Class::Bulk), (ACK, Class::Ctrl)] {
        alice.publish(&mut line.nodes[A], name, b"");
        let windows = line.nodes[A].shared.reliable.windows(line.nodes[A].tenant("tenantA").key(), NOW);
        assert_eq!(windows.iter().map(|(class, _)| *class).collect::<Vec<_>>(), [class]);
        line.reconnect(0, [7, 7]);
        line.pass(RELIABLE_TICK_MS);
        assert_eq!(line.subjects(), [name]);
    }
}

#[test]
fn a_delivery_that_is_lost_with_its_workers_broker_is_no_lost_publish() {
    let (mut line, mut port) = Line::homed();
    let (_worker, address) = line.puller(A);
    line.deliver(&mut port, &address, b"job");
    line.cut = true;
    set_incarnation(&line.nodes[B].shared, line.nodes[A].shared.own, 8);
    line.pass(RELIABLE_TICK_MS);
    assert_eq!([DropReason::TargetGone, DropReason::Gone].map(|reason| line.drops(B, Class::Bulk, reason)), [0, 1]);
}

#[test]
fn a_broker_without_the_homes_interest_sends_it_everything() {
    let (mut line, _port) = Line::homed();
    // After a change of the home's subjects, all brokers follow it for this time.
    line.follow_for(PUBLISHER_IDLE_MS);
    let mut alice = line.client(A, "alice");
    for name in ["x.y", "other"] {
        alice.publish(&mut line.nodes[A], name, b"");
    }
    assert!(!line.nodes[A].tenant("tenantA").table().in_sync());
    line.carry();
    line.pass(RELIABLE_TICK_MS);
    assert_eq!(line.subjects(), ["x.y"]);
    assert!(line.is_idle());
}

#[test]
fn no_responders_means_that_nothing_was_stored() {
    let (mut line, mut port) = Line::homed();
    let mut alice = line.publisher("alice");
    assert!(line.is_unanswered(A, &mut alice, "other"));
    assert!(!line.is_unanswered(A, &mut alice, "x.y"));
    line.store(B, &mut port, Some("z"));
    assert!(line.is_unanswered(A, &mut alice, "x.late"), "the stream has ended while the message was on its way");
    assert_eq!(line.subjects(), ["x.y"]);

    alice.feed(&mut line.nodes[A], &publish(None, None, "z", "_INBOX.a", b"")).unwrap();
    line.cut = true;
    set_incarnation(&line.nodes[A].shared, line.nodes[B].shared.own, 8);
    line.pass(RELIABLE_TICK_MS);
    assert_eq!(line.drops(A, Class::Bulk, DropReason::TargetGone), 0, "it is sent again");
    line.pass(glocal_core::limits::RELIABLE_SILENT_MS_MAX);
    assert_eq!(line.drops(A, Class::Bulk, DropReason::TargetGone), 1);
    assert!(!has_no_responders(&mut alice), "the home may have stored it before its restart");

    line.cut_region_a();
    assert!(!line.is_unanswered(A, &mut alice, "z"), "it is kept for the home");
    line.follow_for(RELIABLE_GIVE_UP_MS);
    assert!(line.is_unanswered(A, &mut alice, "z") && line.is_unanswered(A, &mut alice, PULL));
    let mut homeless = line.nodes[B].client("tenantB", "bob");
    assert!(line.is_unanswered(B, &mut homeless, PULL));
}

#[test]
fn only_the_bundles_home_gets_its_messages() {
    let (mut line, _port) = Line::homed();
    let mut alice = line.publisher("alice");
    let mut eve = line.client(A, "eve");
    let reserved = ["$JS.API.>", "$JS.ACK.S.>", "T.tenantA.*.$JS.FC.x"].map(|names| subscribe(1, names));
    for asked in reserved.into_iter().chain(["$JS", "$JS.UNKNOWN"].map(|group| in_group(1, "x.>", group))) {
        assert_eq!(denied(&line.say(A, &mut eve, asked)), [(0, 1, "home-only".to_owned())]);
    }
    line.say(A, &mut eve, subscribe(2, ">"));
    line.say(A, &mut eve, in_group(3, "$JS.>", "workers"));
    let mut usurper = line.port(G);
    line.store(G, &mut usurper, Some(">"));
    line.carry();
    for name in [PULL, ACK, "x.y", "other"] {
        line.is_unanswered(A, &mut alice, name);
    }
    assert_eq!(messages(&eve.read()), ["x.y=?", "other=?"]);
    // Nobody subscribes to the pull's inbox, so its broker ends it.
    assert_eq!(line.subjects(), [PULL, "$JS.FC.END.S.C", ACK, "x.y"]);
    assert!(line.arrivals(G).is_empty());
}

#[test]
fn a_grant_stores_messages_but_makes_no_requests() {
    let (mut line, _port) = Line::homed();
    line.edit(|section| section.grants.push(grant("all", "private", "any", ">")));
    let mut guest = line.nodes[A].client("private", "alice");
    for name in [PULL, ACK] {
        let got = guest.publish(&mut line.nodes[A], &format!("T.tenantA.ctrl.{name}"), b"");
        assert_eq!(denied(&got), [(1, 0, "cross-tenant".to_owned())]);
    }
    guest.publish(&mut line.nodes[A], "T.tenantA.live.x.y", b"");
    line.carry();
    assert_eq!(line.requests()[0].caller.check_read(&filter("x.y")), Err(Deny::CrossTenant));
}

#[test]
fn the_true_sender_has_the_rights_of_the_rules_in_force() {
    let (mut line, _port) = Line::homed();
    for agent in ["alice", "andy"] {
        let mut client = line.client(A, agent);
        line.is_unanswered(A, &mut client, PULL);
    }
    let [alice, andy] = <[_; 2]>::try_from(line.requests()).unwrap().map(|request| request.caller);
    line.edit(|section| {
        section.rules = vec![rule(false, false, "x.>"), rule(true, false, "x.*.secret"), rule(true, true, "y")];
    });
    for (names, checked) in [("x.*", Ok(())), ("x.a.*", Err(Deny::DenyList)), ("*.a", Err(Deny::NotInAllowList))] {
        assert_eq!((alice.check_read(&filter(names)), andy.check_read(&filter(names))), (checked, Ok(())));
    }
    let writes = [alice, andy].map(|caller| caller.check_write(&line.nodes[B].shared, RawName::parse(b"y").unwrap()));
    assert_eq!(writes, [Err(Deny::DenyList), Ok(())]);
}

#[test]
fn an_answer_reaches_only_its_requester_and_needs_no_reply_route() {
    for at in [A, B] {
        let (mut line, mut port) = Line::homed();
        let (mut alice, to) = line.puller(at);
        let mut eve = line.client(at, "eve");
        line.say(at, &mut eve, subscribe(1, ">"));
        line.deliver(&mut port, &to, b"job");
        assert_eq!(line.undelivered(&mut port, &to), 0);
        assert_eq!(messages(&alice.read()), ["_INBOX.a=job"]);
        assert!(line.nodes.iter().all(|node| node.tenant("tenantA").replies().is_empty()));

        line.edit(|section| section.rules = vec![rule(true, false, "x.y")]);
        line.deliver(&mut port, &to, b"forbidden since the pull");
        assert_eq!(line.undelivered(&mut port, &to), 1);
        line.edit(|section| section.rules.clear());
        line.say(at, &mut alice, Unsubscribe { sid: 1, max: None }.into());
        line.deliver(&mut port, &to, b"late");
        assert_eq!(line.undelivered(&mut port, &to), 1);
        assert!(eve.read().is_empty() && alice.read().is_empty());

        (1..20).for_each(|sid| drop(line.say(at, &mut alice, subscribe(sid, "_INBOX.*"))));
        line.deliver(&mut port, &to, b"many");
        line.carry();
        assert_eq!(alice.read().len(), HOME_COPIES_MAX);
    }
}

#[test]
fn a_session_of_a_later_incarnation_gets_no_old_answers() {
    let (mut line, mut port) = Line::homed();
    let (_alice, to) = line.puller(B);
    line.nodes[B].shared.set_incarnation(8);
    line.deliver(&mut port, &to, b"job");
    assert_eq!(line.undelivered(&mut port, &to), 1);
}

#[test]
fn nats_clients_see_stored_subjects_and_statuses_in_every_naming_mode() {
    for mode in [NamingMode::Namespaced, NamingMode::Flat, NamingMode::Transition, NamingMode::Strict] {
        let (mut line, mut port) = Line::homed();
        line.nodes.iter().for_each(|node| node.name_as(mode));
        let shared = Arc::clone(&line.nodes[A].shared);
        let info = info(&shared, &Listening { host: String::new(), port: 1 }, 1, "");
        assert!(info.jetstream);
        let alice = principal("tenantA", "alice", glocal_core::access::identity::Role::Tenant);
        let mut alice = Client::new(NatsSession::new(shared, alice, info, false, None));
        let connect = "CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB _INBOX.* 1\r\nSUB $JS.EVENT.> 2\r\n";
        alice.feed(&mut line.nodes[A], format!("{connect}PUB {PULL} _INBOX.a 0\r\n\r\n").as_bytes()).unwrap();
        line.carry();
        let to = line.requests().remove(0).reply.unwrap();
        line.deliver(&mut port, &to, b"job");
        let headers = Bytes::from_static(b"NATS/1.0 404\r\n\r\n");
        let status =
            Response { to, shown: None, reply: String::new(), headers, payload: Bytes::new(), is_delivery: true };
        line.at_home(|shared, batch| port.send(shared, status, NOW, batch));
        // Both are retransmitted.
        line.reconnect(1, [7, 7]);
        line.pass(RELIABLE_TICK_MS);
        let wanted = format!("MSG x.y 1 {ACK} 3\r\njob\r\nHMSG _INBOX.a 1 16 16\r\nNATS/1.0 404\r\n\r\n\r\n");
        assert_eq!(String::from_utf8(alice.read_bytes()).unwrap(), wanted);
    }
}

#[test]
fn the_home_learns_when_publishers_know_its_first_stream() {
    let mut line = Line::new();
    line.edit(|section| section.streams = Some(StreamTerms::new(node(NODES[B]))));
    let _alice = line.publisher("alice");
    let mut port = line.port(B);
    let tenant = line.nodes[B].tenant("tenantA").key();
    let is_known = |line: &Line, until| line.nodes[B].driver.control().is_home_known(tenant, until);
    line.store(B, &mut port, Some("x.>"));
    assert!(!is_known(&line, NOW.plus_millis(1)) && is_known(&line, NOW));
    line.carry();
    assert!(is_known(&line, NOW.plus_millis(1)));

    assert_eq!((0..100).filter(|_| port.hold(LARGE)).count(), HOME_HELD_BYTES_MAX.div_ceil(LARGE.len()));
    port.release(LARGE);
    assert!(port.hold(LARGE));
}

#[test]
fn a_home_without_its_subjects_gets_only_requests_without_other_responders() {
    for at in [A, B] {
        let (mut line, mut port) = Line::homed();
        line.store(B, &mut port, None);
        let mut alice = line.client(at, "alice");
        let mut service = line.client(G, "service");
        alice.publish(&mut line.nodes[at], "plain", b"");
        line.say(G, &mut service, subscribe(1, "served"));
        alice.publish(&mut line.nodes[at], "plain", b"");
        assert!(!line.is_unanswered(at, &mut alice, "served") && !line.is_unanswered(at, &mut alice, "x.y"));
        assert_eq!(line.subjects(), ["x.y"]);
    }
}

#[test]
fn a_message_for_a_known_stream_of_a_home_that_cannot_read_it_is_counted() {
    let (mut line, mut port) = Line::homed();
    line.store(B, &mut port, None);
    line.carry();
    let mut alice = line.client(A, "alice");
    for name in ["x.y", "other"] {
        alice.publish(&mut line.nodes[A], name, b"");
    }
    assert_eq!(line.drops(A, Class::Bulk, DropReason::NoRoute), 1);
}

#[test]
fn messages_of_the_broker_above_the_maximum_payload_reach_no_edge() {
    const TOO_LARGE: &[u8] = &[0; 64 * 1024 + 1];
    let (mut line, mut port) = Line::homed();
    let (mut alice, to) = line.puller(B);
    line.deliver(&mut port, &to, TOO_LARGE);
    let advisor = Advisor::new(Arc::clone(&line.nodes[B].shared));
    advisor.publish(&line.nodes[B].tenant("tenantA"), "_INBOX.a".into(), Bytes::from_static(TOO_LARGE), NOW);
    assert!(advisor.say_all(NOW).is_empty());
    assert!(alice.read().is_empty());
    assert_eq!([Class::Bulk, Class::Ctrl].map(|class| line.drops(B, class, DropReason::TooLarge)), [1, 1]);
}

#[test]
fn answers_without_room_wait_for_their_own_broker_within_limits() {
    let (mut line, mut port) = Line::homed();
    let (mut slow, to) = line.puller(A);
    let (mut near, to_near) = line.puller(B);
    (0..6).for_each(|_| line.deliver(&mut port, &to, LARGE));
    line.deliver(&mut port, &to, b"last");
    line.deliver(&mut port, &to_near, b"job");
    assert_eq!((port.take_reports(), near.read().len()), (vec![Report::Backlogged(to.clone(), true)], 1));
    line.carry();
    line.at_home(|shared, batch| port.retry(shared, NOW, batch));
    line.carry();
    assert_eq!(port.take_reports(), [Report::Backlogged(to.clone(), false)]);
    assert_eq!(messages(&slow.read())[6..], ["_INBOX.a=last"]);

    let sent = HOME_OUTBOX_BYTES_MAX / LARGE.len() + 100;
    line.cut = true;
    (0..sent).for_each(|_| line.deliver(&mut port, &to, LARGE));
    let dropped = line.undelivered(&mut port, &to);
    assert!((50..sent / 2).contains(&dropped), "{dropped}");
    line.at_home(|shared, batch| port.retry(shared, NOW.plus_millis(HOME_OUTBOX_MS_MAX), batch));
    assert!(!port.is_waiting() && dropped + line.undelivered(&mut port, &to) > sent - 50);
}

#[test]
fn a_job_overtakes_the_download_of_another_session() {
    let (mut line, mut port) = Line::homed();
    let (mut downloader, to_downloader) = line.puller(A);
    let (mut worker, to_worker) = line.puller(A);
    (0..60).for_each(|_| line.deliver(&mut port, &to_downloader, LARGE));
    line.deliver(&mut port, &to_worker, b"job");

    line.carry();
    assert!(messages(&downloader.read()).len() < 6, "one window");
    line.at_home(|shared, batch| port.retry(shared, NOW, batch));
    line.carry();
    assert_eq!(messages(&worker.read()), ["_INBOX.a=job"]);
    let reports = [(&to_downloader, true), (&to_worker, true), (&to_worker, false)];
    assert_eq!(port.take_reports(), reports.map(|(to, is_backlogged)| Report::Backlogged(to.clone(), is_backlogged)));
}

#[test]
fn a_full_queue_slows_publishers_but_not_requests_and_not_for_ever() {
    let (mut line, _port) = Line::homed();
    let mut alice = line.client(B, "alice");
    let mut worker = line.client(B, "worker");
    let fill = |line: &mut Line, alice: &mut Client| {
        (0..1_000).position(|_| alice.publish(&mut line.nodes[B], "x.y", LARGE).is_empty() && alice.effects.waits)
    };
    assert_eq!(fill(&mut line, &mut alice), Some(HOME_QUEUE_BYTES_MAX / LARGE.len()));
    worker.publish(&mut line.nodes[B], ACK, b"");
    assert_eq!(line.subjects()[HOME_TAKEN_BYTES_MAX.div_ceil(LARGE.len())..], [ACK]);
    assert!(alice.session.handle().unwrap().take_retry());
    fill(&mut line, &mut alice).unwrap();
    alice.feed_at(&mut line.nodes[B], b"", NOW.plus_millis(SLOW_CONSUMER_MS_MAX)).unwrap();
    assert_eq!((alice.effects.waits, line.drops(B, Class::Bulk, DropReason::Congested)), (false, 1));
}

#[test]
fn at_the_rate_limit_requests_wait_and_acknowledgements_cost_only_bytes() {
    let (mut line, _port) = Line::homed();
    line.nodes[B]
        .limit("tenantA", RateLimits { messages_per_s: Some(1), bytes_per_s: Some(1_000), ..RateLimits::NONE });
    let mut alice = line.client(B, "alice");
    let mut worker = line.client(B, "worker");
    let requests = publish(None, None, "x.y", "_INBOX.a", b"").repeat(2);
    assert!(alice.send(&mut line.nodes[B], &requests).is_empty() && alice.effects.waits);
    (0..10).for_each(|_| drop(worker.publish(&mut line.nodes[B], ACK, b"")));
    assert_eq!(line.subjects().len(), 11);
    let later = alice.effects.until.unwrap();
    alice.feed_at(&mut line.nodes[B], b"", later).unwrap();
    assert_eq!(line.subjects(), ["x.y"]);

    let acks = publish(None, None, ACK, "", &[0; 20_000]).repeat(2);
    worker.feed_at(&mut line.nodes[B], &acks, later).unwrap();
    let mut now = later;
    while let Some(until) = worker.effects.until {
        now = until;
        worker.feed_at(&mut line.nodes[B], b"", now).unwrap();
    }
    assert!(now > later.plus_millis(2 * RELIABLE_WAIT_MS_MAX));
    assert_eq!(line.subjects(), [ACK; 2]);
}

#[test]
fn the_timer_visits_only_flows_with_work() {
    let (mut line, mut alice, _far) = Line::subscribed();
    let visited = |line: &Line| line.nodes.iter().map(|node| node.shared.reliable.active.read().len()).sum::<usize>();
    line.publish(&mut alice, Class::Bulk, 1, b"");
    line.carry();
    assert_eq!(visited(&line), 2);
    line.pass(REQUESTS_KEPT_MS);
    assert_eq!(visited(&line), 0);
    let tickers = [A, B].map(|at| Ticker::asleep(&line.nodes[at]).unwrap());
    line.publish(&mut alice, Class::Bulk, 2, b"");
    line.cut = true;
    line.pass(RELIABLE_TICK_MS);
    assert_eq!(visited(&line), 1);
    assert_eq!(tickers.map(|ticker| ticker.is_woken()), [true, false]);
    assert!(Ticker::asleep(&line.nodes[A]).is_none());
}
