//! Subscribers: viewers with QoS 0, and shared subscriptions.

use glocal_core::limits::SLOW_CONSUMER_MS_MAX;

use super::*;
use crate::session::mqtt::DisconnectKind;

/// Returns the payloads of some packets.
fn payloads(packets: &[String]) -> Vec<&str> {
    packets.iter().filter_map(|packet| packet.split_once('=')?.1.split(' ').next()).collect()
}

impl Line {
    pub(super) fn without_home() -> Self {
        let mut line = Self::new();
        line.nodes.iter_mut().for_each(Node::end_startup);
        line
    }
}

#[test]
fn a_viewer_with_qos_0_that_reads_nothing_loses_messages_and_slows_nobody() {
    let picture = format!("camera={}", "x".repeat(60_000));
    for at in [A, B] {
        let mut line = Line::without_home();
        let mut viewer = line.device(at, Hello { id: "viewer", ..V3 }, &[("#", 0), ("orders", 1)]);
        let mut camera = line.device(A, V5, &[]);
        for _ in 0..200 {
            let answers = [camera.publish(&mut line.nodes[A], &picture, 1, 1), line.got(&mut camera)];
            assert_eq!(answers.concat(), ["PUBACK #1"]);
        }
        camera.publish(&mut line.nodes[A], "orders=1", 1, 2);
        line.carry();
        let got = viewer.read(&mut line.nodes[at]);
        assert!(got.iter().any(|packet| packet == "orders=1 q1 #1"));
        let lost = line.drops(at, Class::Live, DropReason::LaneFull);
        assert!(lost > 0 && got.len() as u64 + lost == 201, "{} and {lost}", got.len());
    }
}

#[test]
fn a_viewer_with_qos_0_behind_a_slow_edge_slows_nobody_unlike_one_with_qos_1() {
    let picture = format!("camera={}", "x".repeat(20_000));
    let mut line = Line::without_home();
    let mut viewer = line.device(B, Hello { id: "viewer", ..V3 }, &[("#", 0)]);
    let mut camera = line.device(A, V5, &[]);
    for _ in 0..100 {
        line.now = line.now.plus_millis(40);
        line.nodes[A].now = line.now;
        assert_eq!(camera.publish(&mut line.nodes[A], &picture, 1, 1), ["PUBACK #1"]);
    }
    line.carry();
    let lost = line.drops(A, Class::Ctrl, DropReason::Congested);
    assert!(lost > 0 && viewer.read(&mut line.nodes[B]).len() as u64 + lost == 100);

    let _recorder = line.device(B, Hello { id: "recorder", ..V3 }, &[("#", 1)]);
    assert_eq!(camera.publish(&mut line.nodes[A], &picture, 1, 1), NONE);
    assert_eq!(line.got(&mut camera), ["PUBACK #1"]);
}

#[test]
fn a_member_that_drops_gives_its_unanswered_and_unsent_jobs_to_another() {
    let hung = Hello { id: "hung", properties: b"\x21\0\x02", ..V5 };
    for at in [A, B] {
        let mut line = Line::without_home();
        let mut member = line.device(A, hung, &[("$share/crew/jobs/#", 1), ("news", 1)]);
        let mut boss = line.device(A, V3, &[]);
        for message in ["jobs=1", "jobs/a=2", "news=3", "jobs/a=4"] {
            boss.publish(&mut line.nodes[A], message, 1, 1);
        }
        assert_eq!(payloads(&line.got(&mut member)), ["1", "2"]);
        for _ in 0..300 {
            boss.publish(&mut line.nodes[A], "jobs/b=5", 1, 1);
        }
        let mut other = line.device(at, Hello { id: "other", ..V3 }, &[("$share/crew/jobs/#", 1)]);
        member.part(&mut line.nodes[A], DisconnectKind::Lost);
        line.carry();
        assert_eq!(payloads(&other.read(&mut line.nodes[at])), [&["1", "2", "4"][..], &["5"; 300]].concat());
    }
}

#[test]
fn a_job_keeps_its_sender_and_its_expiry_and_one_of_qos_2_is_never_sent_twice() {
    let mut line = Line::without_home();
    let share = [("$SENDER/$share/crew/jobs", 2)];
    let mut member = line.device(A, Hello { agent: "hung", ..V5 }, &share);
    let mut boss = line.device(A, Hello { agent: "boss", ..V5 }, &[]);
    boss.publish(&mut line.nodes[A], "jobs=begun", 2, 1);
    boss.publish_with(&mut line.nodes[A], "jobs=late", 1, 2, b"\x02\0\0\0\x02");
    boss.publish_with(&mut line.nodes[A], "jobs=valid", 1, 3, b"\x02\0\0\0\x09");
    assert_eq!(line.got(&mut member).len(), 3);
    let mut other = line.device(A, V5, &share);
    line.pass(2_000);
    line.got(&mut member);
    member.part(&mut line.nodes[A], DisconnectKind::Lost);
    let [job] = line.got(&mut other).try_into().unwrap();
    assert!(job.starts_with(r"jobs=valid q1 #1 [\x02\x00\x00\x00\x07") && job.contains("region-a/boss"), "{job}");
    assert_eq!(line.drops(A, Class::Ctrl, DropReason::Aged), 1);
}

#[test]
fn a_member_with_a_full_queue_loses_no_job_before_it_is_given_up() {
    let job = format!("jobs={}", "x".repeat(60_000));
    let mut line = Line::without_home();
    let mut hung = line.device(A, Hello { id: "hung", properties: b"\x21\0\x01", ..V5 }, &[("$share/crew/jobs", 1)]);
    let mut boss = line.device(A, V3, &[]);
    boss.publish(&mut line.nodes[A], &job, 1, 1);
    line.got(&mut hung);
    assert!((0..200).any(|_| boss.publish(&mut line.nodes[A], &job, 1, 1).is_empty()), "the publisher waits");
    line.got(&mut hung);
    let mut other = line.device(A, Hello { id: "other", ..V5 }, &[("$share/crew/jobs", 0)]);
    line.pass(SLOW_CONSUMER_MS_MAX - 1);
    line.got(&mut hung);
    line.pass(1);
    line.got(&mut boss);
    for _ in 0..9 {
        boss.publish(&mut line.nodes[A], &job, 1, 1);
    }
    assert_eq!((line.got(&mut other).len(), line.drops(A, Class::Ctrl, DropReason::LaneFull)), (10, 0));
}

#[test]
fn a_share_is_its_name_and_its_filter() {
    let long = format!("$share/{}/plant/#", "ü".repeat(62));
    for at in [A, B] {
        let mut line = Line::without_home();
        let mut members = ["$share/app/plant/#", "$share/app/plant/+/alarm", "$share/app/plant/7/alarm", &long]
            .map(|filter| line.device(at, Hello { id: filter, ..V5 }, &[(filter, 0)]));
        let mut worker = line.client(at, "worker");
        line.say(at, &mut worker, in_group(1, "plant.>", "app/plant.>"));
        let mut sensor = line.device(A, V3, &[]);
        for _ in 0..100 {
            sensor.publish(&mut line.nodes[A], "plant/7/alarm=1", 0, 0);
        }
        line.carry();
        assert_eq!(members.each_mut().map(|member| member.read(&mut line.nodes[at]).len()), [50, 100, 100, 100]);
        assert_eq!(worker.read().len(), 50, "a client of another protocol can join a share");
    }
}
