//! The record of refusals for the operator: whose fault each one is, and how long it lasts.

use glocal_core::limits::PROBLEM_RECENT_MS;
use glocal_core::outcome::StoreResource;

use super::*;

/// Returns room, share, lasting and clients of each recent refusal.
fn refusals(home: &mut Home) -> Vec<(StoreResource, bool, bool, String)> {
    let reports = home.keeper.survey_refusals(home.now().time);
    reports.into_iter().map(|of| (of.resource, of.is_within_share, of.is_lasting, of.clients.to_string())).collect()
}

fn is_refused(home: &mut Home, name: &'static str, subject: &str, bytes: usize) -> bool {
    home.permissions = Arc::new(Narrow { name, filter: ">", others: ">" });
    home.publish_with(subject, "", &"x".repeat(bytes))["error"].is_object()
}

fn small_home() -> Home {
    let mut home = Home::new();
    home.keeper.quota.bytes = 100_000;
    home.create("readings", json!({ "subjects": ["readings"] }));
    home
}

#[test]
fn a_quota_that_another_stream_has_filled_is_a_failure_until_there_is_room() {
    let mut home = small_home();
    home.create("files", json!({ "subjects": ["files"] }));
    while !is_refused(&mut home, "plant/filler", "files", 500) {}
    assert!(is_refused(&mut home, "plant/press", "readings", 500));
    let each = |is_lasting| {
        ["plant/press", "plant/filler"].map(|name| (StoreResource::Quota, true, is_lasting, name.to_owned()))
    };
    assert_eq!(refusals(&mut home), each(true), "each stream has its own clients");
    home.pass(PROBLEM_RECENT_MS - 1);
    assert!(refusals(&mut home)[0].2, "time alone ends no cause");

    home.ask("STREAM.PURGE.files", &json!({}));
    assert_eq!(refusals(&mut home), each(false));
    home.pass(1);
    assert_eq!(refusals(&mut home), []);
}

#[test]
fn a_full_quota_shows_after_a_restart_unless_a_stream_is_at_its_own_limit() {
    for (max_bytes, is_out_of_capacity) in [(-1, true), (100_000, false)] {
        let mut home = small_home();
        home.create("files", json!({ "subjects": ["files"], "max_bytes": max_bytes }));
        (0..250).for_each(|_| _ = is_refused(&mut home, "plant/filler", "files", 500));
        home.restart();
        assert!(home.count("files") > 0);
        assert_eq!(home.keeper.survey(home.now()).0.is_out_of_capacity, is_out_of_capacity);
    }
}

#[test]
fn a_limit_of_the_owner_or_a_huge_message_is_the_clients_own_affair() {
    let mut home = small_home();
    home.create("jobs", json!({ "subjects": ["jobs"], "discard": "new", "max_msgs": 1 }));
    assert!(!is_refused(&mut home, "plant/packer", "jobs", 1) && is_refused(&mut home, "plant/packer", "jobs", 1));
    assert!(is_refused(&mut home, "plant/camera", "readings", 200_000));
    home.permissions = Arc::new(Narrow { name: "hq/alice", filter: ">", others: ">" });
    let above_quota = json!({ "name": "large", "subjects": ["large"], "max_bytes": 1 << 30 });
    assert!(home.ask("STREAM.CREATE.large", &above_quota)["error"].is_object());
    let found: Vec<_> =
        refusals(&mut home).into_iter().map(|(room, is_within, _, names)| (room, is_within, names)).collect();
    let expected = [
        (StoreResource::Quota, "plant/camera"),
        (StoreResource::Stream, "plant/packer"),
        (StoreResource::Request, "hq/alice"),
    ];
    assert_eq!(found, expected.map(|(room, name)| (room, false, name.to_owned())));
}

#[test]
fn a_forbidden_or_wrong_request_is_not_recorded() {
    let mut home = small_home();
    assert!(home.publish_with("readings", "Nats-Expected-Last-Sequence: 9", "x")["error"].is_object());
    assert!(home.ask("STREAM.INFO.absent", &json!({}))["error"].is_object());
    assert_eq!(refusals(&mut home), []);
}
