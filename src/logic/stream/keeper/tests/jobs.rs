//! Jobs for the persistent members of shared subscriptions.

use glocal_core::count::Drop as DropReason;
use glocal_core::mqtt::share::ShareId;

use super::devices::{Devices, Packet};
use super::stores::{HOME, MILL, PLANT};
use super::*;

/// Returns the stores with a member at each of `places`, and the number of a publisher at `boss_at`.
fn crew<const N: usize>(places: [usize; N], qos: u8, boss_at: usize) -> (Devices, [usize; N], usize) {
    let mut devices = Devices::new(true, MqttTerms::default());
    let share = ShareId::of("crew");
    let members = places.map(|store| devices.add_session("worker", store));
    for member in members {
        devices.subscribe(member, &share.prefixed("jobs.>"), qos);
    }
    let boss = devices.add("boss", boss_at);
    devices.all[boss].jobs = [share].into();
    devices.pass(1000);
    (devices, members, boss)
}

#[test]
fn connected_members_take_turns_and_plain_subscribers_get_each_job_once() {
    let (mut devices, members, boss) = crew([HOME, HOME, HOME], 1, PLANT);
    let viewer = devices.add_subscriber("viewer", HOME, ">", 1);
    devices.disconnect(members[1]);
    devices.publish(boss, "jobs.a", "1 2 3 4");
    devices.pass(1000);
    assert_eq!(members.map(|member| devices.words(member)), ["1 3", "", "2 4"]);
    assert_eq!(devices.words(viewer), "1 2 3 4");
}

#[test]
fn jobs_for_a_sleeping_member_outlast_a_cut_and_a_kill_of_each_store() {
    let (mut devices, [member], boss) = crew([MILL], 1, PLANT);
    devices.disconnect(member);
    devices.cut(Some(PLANT));
    devices.publish(boss, "jobs.a", "1 2 3");
    devices.kill(PLANT);
    devices.cut(None);
    for store in [HOME, MILL] {
        devices.pass(8000);
        devices.kill(store);
    }
    devices.connect(member);
    assert_eq!((devices.words(member).as_str(), devices.lost()), ("1 2 3", 0));
}

#[test]
fn a_connected_member_at_another_store_precedes_a_sleeping_one_here() {
    let (mut devices, [near, far], boss) = crew([PLANT, MILL], 1, PLANT);
    devices.publish(boss, "jobs.a", "1");
    devices.disconnect(near);
    devices.pass(1000);
    devices.publish(boss, "jobs.a", "2");
    devices.pass(1000);
    devices.connect(near);
    assert_eq!([near, far].map(|member| devices.words(member)), ["1", "2"]);
}

#[test]
fn a_member_that_disconnects_hands_on_its_jobs_but_no_begun_delivery_with_qos_2() {
    for (other_at, qos, wanted) in [(PLANT, 1, "1 2"), (MILL, 1, "1 2"), (PLANT, 2, "")] {
        let (mut devices, [hung, other], boss) = crew([PLANT, other_at], qos, PLANT);
        devices.disconnect(other);
        devices.all[hung].is_slow = true;
        for payload in ["1", "2"] {
            devices.send(boss, Packet { name: "jobs.a", payload, qos, ..Packet::default() });
        }
        devices.connect(other);
        devices.pass(1000);
        devices.disconnect(hung);
        devices.pass(1000);
        assert_eq!(devices.words(other), wanted);
        assert_eq!(devices.queued(PLANT), if qos == 2 { 2 } else { 0 });
    }
}

#[test]
fn the_jobs_of_an_ended_session_go_to_any_member_and_those_of_the_last_one_are_counted() {
    let (mut devices, members, boss) = crew([HOME, HOME], 1, HOME);
    members.into_iter().for_each(|member| devices.disconnect(member));
    devices.publish(boss, "jobs.a", "1 2 3 4");
    assert_eq!(devices.end("worker", Some("1")).0, 1);
    devices.pass(100);
    assert_eq!((devices.queued(HOME), devices.dropped(DropReason::Gone)), (4, 0));
    devices.end("worker", None);
    devices.publish(boss, "jobs.a", "5");
    devices.pass(100);
    assert_eq!([DropReason::Gone, DropReason::NoMember].map(|reason| devices.dropped(reason)), [4, 1]);
}

#[test]
fn the_home_makes_the_jobs_that_a_new_site_could_not_know_of_and_no_others() {
    let (mut devices, [member], boss) = crew([HOME], 1, PLANT);
    devices.add_subscriber("archive", HOME, ">", 1);
    devices.publish(boss, "jobs.a", "known");
    devices.pass(1000);
    devices.cut(Some(PLANT));
    devices.restore(PLANT, &BTreeMap::new());
    let boss = devices.add("boss", PLANT);
    devices.publish(boss, "jobs.a", "unknown");
    devices.publish(boss, "other", "unwanted");
    devices.cut(None);
    devices.pass(8000);
    assert_eq!(devices.words(member), "known unknown");
}

#[test]
fn the_first_member_that_connects_gets_the_jobs_of_the_sleeping_ones() {
    for first_at in [HOME, MILL] {
        let (mut devices, members @ [first, _], boss) = crew([first_at, HOME], 1, PLANT);
        members.into_iter().for_each(|member| devices.disconnect(member));
        devices.pass(1000);
        devices.publish(boss, "jobs.a", "1 2 3 4");
        devices.pass(1000);
        devices.connect(first);
        devices.pass(1000);
        assert_eq!(devices.all[first].received.len(), 4);
    }
}
