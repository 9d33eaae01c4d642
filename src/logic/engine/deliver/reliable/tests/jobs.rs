//! Jobs that are queued for a member in region-a when its broker stops.

use glocal_core::queue::sched::Drops;

use super::*;
use crate::driver::Members;
use crate::limits::SHARED_PAYLOAD_BYTES_MIN;
use crate::session::client::Effects;
use crate::session::jobs::Handover;
use crate::session::machine::Machine;

const CLASSES: [Class; 3] = [Class::Ctrl, Class::Bulk, Class::Live];

impl Line {
    /// Publishes two small messages and a large one in each class, at the broker of the member.
    fn publish_jobs(&mut self, name: &str) -> Vec<(Class, String, Vec<u8>)> {
        let mut producer = self.client(A, "producer");
        let mut published = Vec::new();
        for class in CLASSES {
            let payloads = [vec![1], vec![2], vec![3; SHARED_PAYLOAD_BYTES_MIN]];
            let burst = payloads.iter().flat_map(|payload| publish(Some(class), None, name, "_INBOX.p", payload));
            producer.send(&mut self.nodes[A], &burst.collect::<Vec<_>>());
            published.extend(payloads.map(|payload| (class, name.to_owned(), payload)));
        }
        published
    }

    /// Closes a session in region-a, as a stopping broker does.
    fn close_and_hand_on(&mut self, client: &Client<impl Machine>) {
        let (handle, members) = (client.session.handle().unwrap(), Members::default());
        let node = &mut self.nodes[A];
        node.driver.apply(Command::ListMembers { session: handle.id(), members: members.clone() });
        node.driver.apply(Command::CloseSession { session: handle.id() });
        let mut handover = Handover::begin(&node.shared, handle, &members).unwrap();
        for command in handover.find_members() {
            node.driver.apply(command);
        }
        node.driver.commit(self.now);
        self.carry();
        while handover.take_turn(self.now, &mut Drops::new(), &mut Effects::default()).is_some() {}
        self.carry();
    }

    fn add_far_member(&mut self) -> Client {
        let mut far = self.client(B, "far");
        self.say(B, &mut far, in_group(1, "x.>", "crew"));
        far
    }

    fn dropped_as_gone(&self) -> [u64; 3] {
        CLASSES.map(|class| self.drops(A, class, DropReason::Gone))
    }
}

/// Returns the jobs of a member, in the order of [`CLASSES`].
fn jobs_of(member: &mut Client) -> Vec<(Class, String, Vec<u8>)> {
    let job = |got| match got {
        Got::Message { class, name, payload, reply, redelivered: true, .. } if reply == "_INBOX.p" => {
            (class, name, payload)
        }
        other => panic!("{other:?}"),
    };
    let mut jobs: Vec<_> = member.read().into_iter().map(job).collect();
    jobs.sort_by_key(|(class, ..)| CLASSES.iter().position(|one| one == class));
    jobs
}

#[test]
fn the_jobs_of_a_native_member_pass_on_and_its_other_messages_are_counted() {
    for filter in ["x.>", "T.tenantA.*.x.>"] {
        let mut line = Line::new();
        let mut member = line.client(A, "member");
        line.say(A, &mut member, in_group(1, filter, "crew"));
        line.say(A, &mut member, subscribe(2, "news"));
        let jobs = line.publish_jobs("x.y");
        line.publish_jobs("news");
        let mut far = line.add_far_member();
        line.close_and_hand_on(&member);
        assert_eq!(jobs_of(&mut far), jobs, "{filter}");
        assert_eq!(line.dropped_as_gone(), [3; 3]);
    }
}

#[test]
fn the_jobs_of_a_nats_member_pass_on_and_reach_no_plain_subscriber_again() {
    let mut line = Line::new();
    let mut member = line.nats_client("python");
    member.feed(&mut line.nodes[A], b"SUB x.> crew jobs\r\nPING\r\n").unwrap();
    let jobs = line.publish_jobs("x.y");
    let mut far = line.add_far_member();
    let mut plain = line.client(B, "plain");
    line.say(B, &mut plain, subscribe(1, "x.>"));
    line.close_and_hand_on(&member);
    assert_eq!(jobs_of(&mut far), jobs);
    assert_eq!(plain.read(), []);
    assert_eq!(line.dropped_as_gone(), [0; 3]);
}

#[test]
fn jobs_without_another_member_are_counted() {
    let mut line = Line::new();
    let mut member = line.client(A, "member");
    line.say(A, &mut member, in_group(1, "x.>", "crew"));
    line.publish_jobs("x.y");
    line.close_and_hand_on(&member);
    assert_eq!(line.dropped_as_gone(), [3; 3]);
}
