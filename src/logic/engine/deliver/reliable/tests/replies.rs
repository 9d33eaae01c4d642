//! Replies that do not follow the route of their request.

use glocal_core::access::bundle::{AgentRule, Fleet, Site, StreamTerms};
use glocal_core::limits::INBOX_DELAY_MS;
use glocal_core::name::SiteName;

use super::*;
use crate::fixtures::{filter, node};
use crate::testing::{NODES, inbox};

impl Line {
    fn publish_at(&mut self, at: usize, client: &mut Client, name: &str, reply: &str) {
        client.send(&mut self.nodes[at], &publish(None, None, name, reply, b"p"));
        self.carry();
    }

    /// Returns a client whose broker follows the inboxes of the others.
    fn replier(&mut self, at: usize) -> Client {
        let mut client = self.client(at, "replier");
        self.publish_at(at, &mut client, "_INBOX.nobody", "");
        client
    }

    fn remote_filters(&self, at: usize) -> usize {
        self.nodes[at].driver.control().interest().remote_filter_count(self.nodes[at].tenant("tenantA").key())
    }
}

#[test]
fn an_inbox_is_announced_without_presence_and_a_literal_one_only_if_it_lasts() {
    let mut line = Line::new();
    let mut replier = line.replier(A);
    let mut caller = line.client(B, "caller");
    line.say(B, &mut caller, inbox(1, "_INBOX.shared.*"));
    line.say(B, &mut caller, inbox(2, "_INBOX.single"));
    line.say(B, &mut caller, inbox(3, "other"));
    line.say(B, &mut caller, inbox(4, "_INBOX.>"));
    assert_eq!(line.remote_filters(A), 1);
    line.follow_for(INBOX_DELAY_MS);
    assert_eq!(line.remote_filters(A), 2);
    assert_eq!(line.nodes[A].driver.control().present(line.nodes[A].tenant("tenantA").key()), []);

    line.say(B, &mut caller, Unsubscribe { sid: 4, max: None }.into());
    for name in ["_INBOX.shared.1", "_INBOX.single", "other", "_INBOX.gone", "_INBOX.gone", "_INBOX.gone"] {
        line.publish_at(A, &mut replier, name, "");
    }
    assert_eq!(messages(&caller.read()), ["_INBOX.shared.1=p", "_INBOX.single=p"]);
    assert_eq!(line.drops(A, Class::Live, DropReason::NoInbox), 4);
}

#[test]
fn a_site_gets_only_the_inboxes_that_ask_to_be_announced() {
    let mut line = Line::new();
    line.edit(|section| {
        section.streams = Some(StreamTerms::new(node(NODES[B])));
        section.set_sites(vec![Site::new(SiteName::parse("plant").unwrap(), node(NODES[A]))]);
    });
    let mut replier = line.replier(A);
    let mut caller = line.client(B, "caller");
    line.say(B, &mut caller, inbox(1, "_INBOX.quiet.*"));
    line.say(B, &mut caller, subscribe(2, "_INBOX.ordinary.*"));
    for name in ["_INBOX.quiet.1", "_INBOX.ordinary.1"] {
        line.publish_at(A, &mut replier, name, "");
    }
    assert_eq!(messages(&caller.read()), ["_INBOX.ordinary.1=p"]);
}

#[test]
fn an_inbox_that_gets_only_the_answers_of_stores_is_not_announced() {
    let mut line = Line::new();
    line.edit(|section| {
        let rule = |names| AgentRule {
            region: None,
            agent: None,
            deny: false,
            write: false,
            filter: filter(names),
            fleet: Fleet::default(),
        };
        section.rules = vec![rule(AgentRule::OWN_MARK), rule("_INBOX.0123456789abcdef.>")];
    });
    let _replier = line.replier(A);
    let mut caller = line.client(B, "caller");
    line.say(B, &mut caller, inbox(1, "_INBOX.fedcba9876543210.*"));
    assert_eq!((line.nodes[B].driver.control().subscription_count(), line.remote_filters(A)), (1, 0));
    line.say(B, &mut caller, inbox(2, "_INBOX.0123456789abcdef.*"));
    assert_eq!(line.remote_filters(A), 1);
}

#[test]
fn a_forwarded_request_inherits_its_route() {
    let mut line = Line::new();
    let [mut caller, mut dispatcher, mut worker] = [A, G, B].map(|at| line.client(at, "app"));
    line.say(G, &mut dispatcher, subscribe(1, "dispatch"));
    line.say(B, &mut worker, subscribe(1, "work"));
    // No time passes, so this inbox is never announced.
    line.say(A, &mut caller, inbox(1, "_INBOX.single"));
    line.publish_at(A, &mut caller, "dispatch", "_INBOX.single");
    line.publish_at(G, &mut dispatcher, "work", "_INBOX.single");
    line.publish_at(B, &mut worker, "_INBOX.single", "");
    assert_eq!(messages(&caller.read()), ["_INBOX.single=p"]);
}
