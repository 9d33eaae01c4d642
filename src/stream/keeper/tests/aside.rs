//! Long requests, and the operations that overtake them.

use super::*;

/// Returns a home with 1,000 messages on each of `s.0` and `s.1`, of which none is in memory.
fn filled() -> Home {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s.*"] }));
    for number in 0..2000 {
        assert_eq!(begin(&mut home, &format!("s.{}", number % 2), ""), Step::Decided);
    }
    home.run(None);
    home.restart();
    home
}

/// Makes steps until an operation has left the queue.
fn begin(home: &mut Home, subject: &str, payload: &str) -> Step {
    let reply = Some(Address { inbox: Arc::from(subject), origin: 1, token: 2 });
    let payload = Bytes::from(payload.to_owned());
    let operation = Operation { subject: subject.into(), headers: Bytes::new(), payload, reply, rights: Arc::new(All) };
    loop {
        match home.keeper.step(Some(&operation), home.now()) {
            Step::Missing(range) => home.read(range),
            step @ (Step::Decided | Step::SetAside) => return step,
            Step::Worked | Step::Idle => {}
        }
    }
}

/// Completes all work, and returns the last answer.
fn last_answer(home: &mut Home) -> Value {
    let answers = home.run(None);
    model::check_rows(home);
    serde_json::from_slice(&answers.last().unwrap().payload).unwrap()
}

#[test]
fn a_long_purge_is_overtaken_and_spares_later_messages() {
    for (request, purged) in [
        (r#"{"filter":"s.0"}"#, 1000),
        (r#"{"filter":"s.0","keep":10}"#, 990),
        (r#"{"keep":10}"#, 1990),
        (r#"{"seq":9999}"#, 2000),
    ] {
        let mut home = filled();
        assert_eq!(begin(&mut home, "$JS.API.STREAM.PURGE.S", request), Step::SetAside);
        for _ in 0..5 {
            assert_eq!(begin(&mut home, "s.0", "later"), Step::Decided);
        }
        assert_eq!(last_answer(&mut home)["purged"], purged, "{request}");
        assert_eq!(home.count("S"), 2005 - purged, "{request}");
    }
}

#[test]
fn a_purge_keeps_the_newest_messages_while_others_delete_older_ones() {
    let mut home = filled();
    begin(&mut home, "$JS.API.STREAM.PURGE.S", r#"{"keep":10}"#);
    begin(&mut home, "$JS.API.STREAM.MSG.DELETE.S", r#"{"seq":1900}"#);
    assert_eq!(last_answer(&mut home)["purged"], 1989);
    assert_eq!(home.count("S"), 10);
}

#[test]
fn a_purge_never_reaches_a_new_stream_of_the_same_name() {
    let mut home = filled();
    home.create("Z", json!({}));
    begin(&mut home, "$JS.API.STREAM.PURGE.S", r#"{"filter":"s.0"}"#);
    begin(&mut home, "$JS.API.STREAM.DELETE.S", "");
    begin(&mut home, "$JS.API.STREAM.CREATE.S", r#"{"name":"S","subjects":["s.*"],"first_seq":1500}"#);
    begin(&mut home, "s.0", "new");
    home.run(None);
    assert_eq!(home.count("S"), 1);
}

#[test]
fn a_long_search_ignores_later_messages() {
    let mut home = filled();
    let request = r#"{"subjects_filter":">","deleted_details":true}"#;
    assert_eq!(begin(&mut home, "$JS.API.STREAM.INFO.S", request), Step::SetAside);
    assert_eq!(begin(&mut home, "s.0", "later"), Step::Decided);
    let state = &last_answer(&mut home)["state"];
    assert_eq!(state["subjects"]["s.1"], 1000);
    assert!(state["deleted"].is_null(), "{state}");
}
