//! Shared subscriptions with persistent members, for which the store of the site stands in.

use glocal_core::mqtt::share::ShareId;
use glocal_core::mqtt::stored::{self, Interest};
use glocal_core::name::RawFilter;

use super::stored::with_sessions;
use super::*;
use crate::session::mqtt::DisconnectKind;

const SHARE: &str = "$share/crew/jobs";
const AWAKE: Interest = Interest::HERE.with(Interest::CONNECTED);

fn with_members(interest: Interest) -> Line {
    let (mut line, _home, mut site) = with_sessions(Interest::NONE);
    let filter = RawFilter::parse(ShareId::of("crew").prefixed("jobs").as_bytes()).unwrap();
    let node = &mut line.nodes[A];
    let mut commands = Vec::new();
    site.set_interest(&node.shared, filter, interest, &mut commands);
    commands.into_iter().for_each(|command| _ = node.driver.apply(command));
    node.driver.commit(line.now);
    line.carry();
    line
}

impl Line {
    /// Confirms the publishes at the site's store, and returns the number of their jobs.
    fn stored_jobs(&mut self) -> usize {
        self.carry();
        let mut jobs = 0;
        for request in self.requests_at(A) {
            if let Some(stored::Request::Publish(publish)) = request.mqtt.as_deref() {
                jobs += publish.jobs.len();
                request.reply.iter().for_each(|_| self.confirm_queued(A, &request));
            }
        }
        jobs
    }
}

#[test]
fn a_job_is_acknowledged_after_its_commit_and_its_member_gets_only_qos_0_directly() {
    let mut line = with_members(AWAKE);
    let (mut member, _) = line.attached(Hello { is_clean: false, ..V3 }, Some(SHARE));
    let mut boss = line.device(A, V5, &[]);
    boss.publish(&mut line.nodes[A], "jobs=lossy", 0, 0);
    boss.publish(&mut line.nodes[A], "jobs=stored", 1, 1);
    assert_eq!([line.got(&mut boss), line.got(&mut member)].concat(), ["jobs=lossy"]);
    assert_eq!((line.stored_jobs(), line.got(&mut boss)), (1, vec!["PUBACK #1".to_owned()]));
}

#[test]
fn each_job_goes_either_to_the_store_or_to_a_live_member() {
    for (interest, boss_at, wanted) in [(AWAKE, A, 30..70), (AWAKE, G, 30..70), (Interest::HERE, A, 0..1)] {
        let mut line = with_members(interest);
        let mut worker = line.client(B, "worker");
        line.say(B, &mut worker, in_group(1, "jobs", "crew"));
        let mut boss = line.client(boss_at, "boss");
        boss.send(&mut line.nodes[boss_at], &publish(Some(Class::Live), None, "other", "", b""));
        let mut stored = line.stored_jobs();
        for _ in 0..100 {
            boss.send(&mut line.nodes[boss_at], &publish(Some(Class::Ctrl), None, "jobs", "", b""));
            stored += line.stored_jobs();
        }
        assert!(wanted.contains(&stored), "{stored} with {interest:?} at {boss_at}");
        assert_eq!(stored + worker.read().len(), 100);
    }
}

#[test]
fn the_last_clean_member_leaves_its_jobs_to_the_store() {
    let mut line = with_members(Interest::HERE);
    let (mut member, _) = line.attached(V3, Some(SHARE));
    line.device(A, V5, &[]).publish(&mut line.nodes[A], "jobs=", 1, 1);
    assert_eq!((line.stored_jobs(), line.got(&mut member).len()), (0, 1));
    member.part(&mut line.nodes[A], DisconnectKind::Lost);
    assert_eq!(line.stored_jobs(), 1);
}
