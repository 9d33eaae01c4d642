//! Messages for the stores of a tenant with a site. The home is region-b, and the site `plant` is region-a.

use bytes::Bytes;
use glocal_core::access::bundle::Site;
use glocal_core::delivery::replies::Address;
use glocal_core::limits::{PUBLISHER_IDLE_MS, SESSION_LANE_BYTES_MAX};
use glocal_core::name::SiteName;

use super::home::{LARGE, PULL};
use super::*;
use crate::fixtures::node;
use crate::session::home_port::{Port, Response};
use crate::shared::home_queues::{Arrival, Request};
use crate::testing::NODES;

const SITE_PULL: &str = "$JS.plant.API.CONSUMER.MSG.NEXT.S.C";
const NONE: [&str; 0] = [];

impl Line {
    /// Returns a line in which the home stores `x.>`, and the site `names`. Also returns the ports of the home and the
    /// site.
    pub(super) fn with_site(names: Option<&str>) -> (Self, Port, Port) {
        let (mut line, home) = Self::homed();
        line.edit(|section| section.set_sites(vec![Site::new(SiteName::parse("plant").unwrap(), node(NODES[A]))]));
        let mut site = line.port(A);
        line.store(A, &mut site, names);
        line.carry();
        (line, home, site)
    }

    pub(super) fn requests_at(&self, at: usize) -> Vec<Request> {
        let request = |arrival| if let Arrival::Request(request) = arrival { Some(request) } else { None };
        self.arrivals(at).into_iter().filter_map(request).collect()
    }

    fn subjects_at(&self, at: usize) -> Vec<String> {
        self.requests_at(at).iter().map(|request| request.subject.to_string()).collect()
    }

    fn publish_all(&mut self, at: usize, names: &[&str]) {
        let mut client = self.client(at, "alice");
        for name in names {
            client.publish(&mut self.nodes[at], name, b"");
            self.carry();
        }
    }

    fn deliver_from(&mut self, at: usize, port: &mut Port, to: &Address, payload: &'static [u8]) {
        let (headers, payload) = (Bytes::new(), Bytes::from_static(payload));
        let shown = Some("x.y".into());
        let answer = Response { to: to.clone(), shown, reply: String::new(), headers, payload, is_delivery: true };
        let mut batch = Batch::default();
        port.send(&self.nodes[at].shared, answer, self.now, &mut batch);
        flush(&mut batch, &self.nodes[at].shared, self.now);
        self.carry();
    }

    fn set_unopened(&mut self, is_unopened: bool) {
        let tenant = self.nodes[A].tenant("tenantA").key();
        self.nodes[A].driver.apply(Command::SetUnopened { tenant, is_unopened });
        self.nodes[A].driver.commit(self.now);
    }
}

#[test]
fn a_site_stores_what_enters_there_and_the_home_the_rest() {
    let (mut line, mut home, mut site) = Line::with_site(Some("*.y"));
    assert_eq!(line.nodes[G].driver.control().present(line.nodes[G].tenant("tenantA").key()).len(), 1);
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, "x.y"));
    line.publish_all(A, &["x.y", "x.z", "w.y"]);
    assert_eq!(line.subjects_at(A), ["x.y", "w.y"]);
    assert_eq!(line.subjects_at(B), ["x.z"]);
    assert_eq!(messages(&far.read()), ["x.y="]);

    line.publish_all(G, &["x.y", "w.y"]);
    assert_eq!(line.subjects_at(A), NONE);
    assert_eq!(line.subjects_at(B), ["x.y"]);

    for name in ["$KV.y", "$O.y"] {
        line.store(A, &mut site, Some(name));
        line.store(B, &mut home, Some(name));
        line.carry();
        line.publish_all(A, &[name]);
        assert_eq!(line.subjects_at(A), NONE);
        assert_eq!(line.subjects_at(B), [name]);
    }
}

#[test]
fn a_site_takes_no_publish_that_another_broker_sends_to_a_home() {
    let (mut line, _home, mut site) = Line::with_site(None);
    // Only region-a knows that it is no longer the home.
    let moved = |line: &Line, at: usize, home: usize| {
        let mut section = glocal_core::access::bundle::Section::clone(&line.nodes[at].tenant("tenantA").section());
        section.streams.as_mut().unwrap().home = node(NODES[home]).into();
        line.nodes[at].shared.tenants().renew([Arc::new(section)]).unwrap();
    };
    moved(&line, G, A);
    moved(&line, A, A);
    line.store(A, &mut site, Some("w.y"));
    moved(&line, A, B);
    line.carry();
    let mut alice = line.client(G, "alice");
    line.is_unanswered(G, &mut alice, "before");
    assert!(line.is_unanswered(G, &mut alice, "w.y"));
    assert_eq!(line.subjects_at(A), NONE);
}

#[test]
fn a_site_that_is_cut_off_stores_without_a_loss() {
    let (mut line, _home, _site) = Line::with_site(Some("x.y"));
    // The site forgets the filters of the home's broker, and must presume subscribers there.
    line.follow_for(PUBLISHER_IDLE_MS);
    line.cut_region_a();
    let losses = |line: &Line| Class::ALL.map(|class| line.drops(A, class, DropReason::NoRoute)).iter().sum::<u64>();
    line.publish_all(A, &["x.y", "$JS.plant.API.INFO"]);
    assert_eq!(line.subjects_at(A), ["x.y", "$JS.API.INFO"]);
    assert_eq!(losses(&line), 0);
    line.follow_for(RELIABLE_GIVE_UP_MS);
    line.publish_all(A, &["x.z"]);
    assert_eq!(line.subjects_at(A), NONE);
    assert_eq!(line.drops(A, Class::Bulk, DropReason::NoRoute), 1);
}

#[test]
fn publishers_wait_while_a_site_opens_and_one_that_refuses_never_falls_back() {
    let (mut line, _home, mut site) = Line::with_site(Some("other"));
    let mut alice = line.publisher("alice");
    line.set_unopened(true);
    alice.publish(&mut line.nodes[A], "x.y", b"");
    assert!(alice.effects.waits);
    line.carry();
    assert_eq!([A, B].map(|at| line.subjects_at(at).len()), [0, 0]);
    line.set_unopened(false);
    let later = alice.effects.until.unwrap();
    alice.feed_at(&mut line.nodes[A], b"", later).unwrap();
    line.carry();
    assert_eq!([A, B].map(|at| line.subjects_at(at).len()), [0, 1]);

    line.store(A, &mut site, None);
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, "x.y"));
    line.publish_all(A, &["x.y"]);
    assert!(!line.is_unanswered(A, &mut alice, "w"));
    assert_eq!(line.subjects_at(A), ["x.y", "w"]);
    assert_eq!(line.subjects_at(B), NONE);
}

#[test]
fn a_name_with_a_store_reaches_it_from_every_broker_in_the_homes_form() {
    for at in [G, A, B] {
        let (mut line, _home, _site) = Line::with_site(Some("x.y"));
        let mut eve = line.client(at, "eve");
        line.say(at, &mut eve, subscribe(1, ">"));
        let for_site =
            ["$JS.plant.API.INFO", "$JS.ACK.plant._.S.C.1.1.1.1.0", "$JS.plant.API.$KV.b.k", "$JS.plant.FC.S.1"];
        line.publish_all(at, &for_site);
        line.publish_all(at, &["$JS.API.INFO", "$JS.home.API.$KV.b.k"]);
        assert_eq!(line.subjects_at(A), ["$JS.API.INFO", "$JS.ACK.S.C.1.1.1.1.0", "$KV.b.k", "$JS.FC.S.1"]);
        assert_eq!(line.subjects_at(B), ["$JS.API.INFO", "$KV.b.k"]);
        assert!(eve.read().is_empty());

        let mut alice = line.client(at, "alice");
        assert!(!line.is_unanswered(at, &mut alice, "$JS.typo.API.INFO"));
        assert!(line.is_unanswered(at, &mut alice, "$JS.typo.API.DIRECT.GET.S"));
        assert!(line.is_unanswered(at, &mut alice, "$JS.ACK.typo._.S.C.1.1.1.1.0"));
        assert_eq!(line.subjects_at(if at == A { A } else { B }), ["$JS.typo.API.INFO"]);
    }
}

#[test]
fn each_store_has_its_own_window_credit_and_end_of_pulls() {
    let (mut line, mut home, mut site) = Line::with_site(Some("x.y"));
    let (mut alice, from_home) = line.puller(G);
    line.say(G, &mut alice, subscribe(2, "_INBOX.b"));
    alice.feed(&mut line.nodes[G], &publish(None, None, SITE_PULL, "_INBOX.b", b"9")).unwrap();
    line.carry();
    let pull = line.requests_at(A).remove(0);
    assert_eq!(&*pull.subject, PULL);
    assert_eq!(pull.headers, format!("NATS/1.0\r\nGlocal-Window: {}\r\n\r\n", SESSION_LANE_BYTES_MAX / 4));

    let from_site = pull.reply.unwrap();
    line.deliver_from(B, &mut home, &from_home, LARGE);
    (0..4).for_each(|_| line.deliver_from(A, &mut site, &from_site, LARGE));
    assert_eq!(alice.read().len(), 5);
    line.tend(G, &mut alice);
    let credits = [B, A].map(|at| {
        let [credit] = &line.requests_at(at)[..] else { panic!("one credit") };
        assert_eq!(&*credit.subject, "$JS.FC.CREDIT");
        std::str::from_utf8(&credit.payload).unwrap().parse::<usize>().unwrap() / LARGE.len()
    });
    assert_eq!(credits, [1, 4]);

    line.say(G, &mut alice, Unsubscribe { sid: 2, max: None }.into());
    assert_eq!(line.subjects_at(A), ["$JS.FC.END.S.C"]);
    assert_eq!(line.subjects_at(B), NONE);
}

#[test]
fn a_pull_at_a_site_outlasts_the_return_of_the_home() {
    let (mut line, _home, _site) = Line::with_site(Some("x.y"));
    let mut alice = line.client(A, "alice");
    for (sid, name, inbox) in [(1, SITE_PULL, "_INBOX.a"), (2, PULL, "_INBOX.b")] {
        line.say(A, &mut alice, subscribe(sid, inbox));
        alice.feed(&mut line.nodes[A], &publish(None, None, name, inbox, b"1")).unwrap();
        line.carry();
    }
    assert_eq!([A, B].map(|at| line.subjects_at(at)), [[PULL], [PULL]]);
    line.cut_region_a();
    line.tend(A, &mut alice);
    line.reconnect(0, [7, 7]);
    line.tend(A, &mut alice);
    assert_eq!(line.subjects_at(B), ["$JS.FC.END.S.C", PULL]);
    assert_eq!(line.subjects_at(A), NONE);
}

#[test]
fn a_subscriber_listens_at_each_store_that_has_its_deliver_subject() {
    for at in [G, A, B] {
        let (mut line, mut home, mut site) = Line::with_site(Some("x.y"));
        let mut alice = line.client(at, "alice");
        line.say(at, &mut alice, subscribe(1, "out"));
        let mut announce = |store: usize, port: &mut Port, is_used| {
            let node = &mut line.nodes[store];
            node.driver.apply(port.announce(&node.shared, "out".into(), is_used).unwrap());
            node.driver.commit(line.now);
            line.carry();
            line.tend(at, &mut alice);
            [A, B].map(|at| line.subjects_at(at).concat())
        };
        assert_eq!(announce(A, &mut site, true), ["$JS.FC.LISTEN", ""]);
        assert_eq!(announce(B, &mut home, true), ["", "$JS.FC.LISTEN"]);
        assert_eq!(announce(A, &mut site, false), ["$JS.FC.LEAVE", ""]);
    }
}

#[test]
fn a_trace_names_the_site_that_takes_a_message() {
    let (mut line, _home, _site) = Line::with_site(Some("x.y"));
    let _alice = line.publisher("alice");
    for (name, broker, site, is_request) in [
        ("x.y", A, Some("plant"), false),
        ("x.z", B, None, false),
        ("$JS.plant.API.INFO", A, Some("plant"), true),
        ("$JS.plant.API.$KV.b.k", A, Some("plant"), false),
    ] {
        let step = line.trace(A, "alice", name);
        assert_eq!(
            (step.home.as_deref(), step.site.as_deref(), step.is_request),
            (Some(NODES[broker]), site, is_request)
        );
    }
}
