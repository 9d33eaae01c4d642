//! Messages between a client in region-a and a cell of the two other brokers.

use glocal_core::access::bundle::{Home, StreamTerms};
use glocal_core::mesh::topology::{Consent, HomeRecord, LinkCrypto as _, LinkMessage, LinkRecord};

use super::home::PULL;
use super::*;
use crate::fake_link_crypto::FakeLinkCrypto;
use crate::fixtures::node;
use crate::session::home_port::Port;
use crate::shared::home_queues::Arrival;
use crate::testing::{NODES, head};

impl Line {
    /// Returns a line in which region-b is active in term 1, and stores `x.>`.
    fn with_cell() -> (Self, Port) {
        let mut line = Self::new();
        let cell = Home::cell(vec![node(NODES[G]), node(NODES[B])]).unwrap();
        line.edit(|section| section.set_streams(Some(StreamTerms::new(cell.clone()))));
        line.nodes.iter_mut().for_each(Node::end_startup);
        let mut port = line.port(B);
        line.store(B, &mut port, Some("x.>"));
        line.tell_term(B, 1, 1, &[G, A, B]);
        line.carry();
        (line, port)
    }

    /// Lets some brokers know the term of one, and transfers nothing else.
    fn tell_term(&mut self, of: usize, seq: u64, term: u64, informed: &[usize]) {
        let name = node(NODES[of]);
        let signature =
            FakeLinkCrypto::new(&name, 7).sign(&HomeRecord::signed_bytes(&head().fabric, &name, 7, seq, term));
        let record = HomeRecord { node: name, seq, term, end: Consent { incarnation: 7, signature } };
        for at in informed {
            let node = &mut self.nodes[*at];
            let edge = node.key(node.edges[0]);
            let message = LinkMessage::Record(LinkRecord::Home(record.clone()));
            node.driver.apply(if *at == of { Command::Term(term) } else { Command::LinkState { edge, message } });
            node.driver.commit(self.now);
        }
    }

    /// Returns the subjects that have reached the global broker, and those that have reached region-b.
    fn at_cell(&self) -> [Vec<String>; 2] {
        let subject = |arrival| if let Arrival::Request(one) = arrival { one.subject.to_string() } else { panic!() };
        [G, B].map(|at| self.arrivals(at).into_iter().map(subject).collect())
    }

    /// Returns a client in region-a, whose broker knows the interest of all others.
    fn known_publisher(&mut self) -> Client {
        let mut alice = self.client(A, "alice");
        assert!(!self.is_unanswered(A, &mut alice, "x.0"));
        assert!(self.is_unanswered(A, &mut alice, "other"));
        assert_eq!(self.at_cell(), [vec![], vec!["x.0"]]);
        alice
    }
}

#[test]
fn the_highest_term_gets_the_messages_even_before_its_subjects_are_known() {
    let (mut line, _port) = Line::with_cell();
    let mut alice = line.known_publisher();
    let mut port = line.port(G);
    line.store(G, &mut port, Some("x.>"));
    line.tell_term(G, 1, 2, &[G, A]);
    assert!(!line.is_unanswered(A, &mut alice, "x.1"));
    assert!(!line.is_unanswered(A, &mut alice, "$JS.API.INFO"));
    assert!(line.is_unanswered(A, &mut alice, "other"));
    assert_eq!(line.at_cell(), [vec!["x.1", "$JS.API.INFO"], vec![]]);
}

#[test]
fn a_broker_that_stands_by_takes_what_was_on_its_way_so_that_it_can_refuse_it() {
    let (mut line, _port) = Line::with_cell();
    let mut alice = line.known_publisher();
    line.tell_term(B, 2, 0, &[B]);
    line.tell_term(G, 1, 2, &[G, B]);
    assert!(!line.is_unanswered(A, &mut alice, "x.1"));
    assert!(!line.is_unanswered(A, &mut alice, "$JS.API.INFO"));
    assert_eq!(line.at_cell(), [vec![], vec!["x.1", "$JS.API.INFO"]]);
}

#[test]
fn without_an_active_broker_the_nearest_one_gets_the_requests_that_nobody_else_answers() {
    let (mut line, mut port) = Line::with_cell();
    let mut alice = line.known_publisher();
    let mut service = line.client(A, "service");
    line.say(A, &mut service, subscribe(1, "*.served"));
    line.tell_term(B, 2, 0, &[G, A, B]);
    for name in ["x.1", "x.served", "y.served", "other", "$JS.API.INFO"] {
        assert!(!line.is_unanswered(A, &mut alice, name), "{name}");
    }
    assert_eq!(line.at_cell(), [vec!["x.1", "x.served", "other", "$JS.API.INFO"], vec![]]);

    line.store(B, &mut port, Some("z"));
    line.carry();
    assert!(!line.is_unanswered(A, &mut alice, "x.2"));
    assert_eq!(line.at_cell(), [vec!["x.2"], vec![]]);
}

#[test]
fn a_pull_is_repeated_at_each_new_term_and_waits_while_there_is_none() {
    let (mut line, _port) = Line::with_cell();
    let (mut alice, _) = line.puller(A);
    let repeated = vec!["$JS.FC.END.S.C", PULL];
    line.tell_term(B, 2, 0, &[G, A, B]);
    line.tend(A, &mut alice);
    assert_eq!(line.at_cell(), [[""; 0]; 2]);
    for term in [2, 3] {
        line.tell_term(G, term, term, &[G, A, B]);
        line.tend(A, &mut alice);
        assert_eq!(line.at_cell(), [repeated.clone(), vec![]]);
    }
}

#[test]
fn a_trace_names_the_active_broker_or_says_that_there_is_none() {
    let (mut line, _port) = Line::with_cell();
    let _alice = line.known_publisher();
    assert_eq!(line.trace(A, "alice", "x.1").home.as_deref(), Some(NODES[B]));
    line.tell_term(B, 2, 0, &[G, A, B]);
    let step = line.trace(A, "alice", "x.1");
    assert_eq!((step.home, step.stops[0].cause.as_str()), (None, "no-home"));
}
