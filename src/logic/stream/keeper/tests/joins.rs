//! Effects of headers on a subject under which a transform stores several names.

use super::stores::{HOME, Stores};
use super::*;

/// Rights of an agent that may write the names of some filters, and read those of others.
struct Ruled {
    name: &'static str,
    writes: &'static [&'static str],
    reads: &'static [&'static str],
}

fn covers(rules: &[&str], filter: &str) -> bool {
    let parse = |text: &str| RawFilter::parse(text.as_bytes()).unwrap();
    rules.iter().any(|rule| parse(rule).covers(&parse(filter)))
}

impl Permissions for Ruled {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        covers(self.reads, filter.as_str())
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        covers(self.writes, name.as_str())
    }

    fn author(&self) -> Author<'_> {
        Author::Agent(self.name)
    }
}

fn writer(name: &'static str, writes: &'static [&'static str]) -> Arc<dyn Permissions> {
    Arc::new(Ruled { name, writes, reads: &[] })
}

fn mapped(subjects: &[&str], src: &str, dest: &str) -> Home {
    let mut home = Home { is_cold: true, ..Home::new() };
    let transform = json!({ "src": src, "dest": dest });
    let config = json!({ "subjects": subjects, "subject_transform": transform, "allow_rollup_hdrs": true, "allow_atomic": true });
    home.create("S", config);
    home
}

#[test]
fn a_roll_up_needs_the_right_to_write_all_names_of_its_subject() {
    // Subjects, rule, name of another client's message, name of the roll-up, its sender's rights, and true if these are
    // enough.
    type Case = (&'static [&'static str], [&'static str; 4], &'static [&'static str], bool);
    let cases: [Case; 14] = [
        (&["in.*"], ["in.*", "joined", "in.other", "in.mine"], &["in.mine"], false),
        (&["in.*"], ["in.*", "joined", "in.other", "in.mine"], &["in.mine", "joined"], false),
        (&["in.*"], ["in.*", "joined", "in.other", "in.mine"], &["in.*"], true),
        (&["in.*"], ["in.*", "joined", "in.other", "in.mine"], &["in.mine", "$JS.API.STREAM.PURGE.S"], true),
        (&["in.a", "in.b"], ["*.*", "joined", "in.a", "in.b"], &["in.a", "in.b"], true),
        (&["in.*", "joined"], ["in.*", "joined", "joined", "in.mine"], &["in.*"], false),
        (&["in.*", "joined"], ["in.*", "joined", "in.other", "joined"], &["joined"], false),
        (&["in.>"], ["in.*.*", "out.$2", "in.b.x", "in.a.x"], &["in.a.*"], false),
        (&["in.>"], ["in.*.*", "out.$2", "in.b.x", "in.a.x"], &["in.*.x"], true),
        (&["in.>"], ["in.*.>", "out.>", "in.b.x.y", "in.a.x.y"], &["in.a.>"], false),
        (&["in.*"], ["in.*", "{{partition(1,1)}}", "in.other", "in.mine"], &["in.mine"], false),
        (&["in.*"], ["in.*", "{{partition(4,1)}}.$1", "in.mine", "in.mine"], &["in.mine"], true),
        (&["in.>"], ["in.>", "out.>", "in.mine", "in.mine"], &["in.mine"], true),
        (&["old.*", "new.*"], ["old.*", "new.$1", "new.x", "old.x"], &["old.x"], false),
    ];
    let in_batch = "Nats-Rollup: sub\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1";
    for case @ (subjects, [src, dest, other, own], writes, is_allowed) in cases {
        for header in ["Nats-Rollup: sub", in_batch] {
            let mut home = mapped(subjects, src, dest);
            home.publish(other, "of another client");
            home.permissions = writer("eve", writes);
            let answer = home.publish_with(own, header, "");
            assert_eq!(answer["error"]["code"].as_u64(), (!is_allowed).then_some(403), "{case:?}: {answer}");
            let state = home.keeper.state(StreamId(1)).unwrap();
            assert_eq!((state.messages, state.first), (1, 1 + u64::from(is_allowed)), "{case:?}");
        }
    }
}

#[test]
fn a_condition_on_a_joined_subject_tells_nothing_to_a_writer_of_one_name() {
    let mut home = mapped(&["in.*"], "in.*", "joined");
    home.publish("in.other", "");
    let expects = |seq: u64| format!("Nats-Expected-Last-Subject-Sequence: {seq}");
    let named = |seq: u64| format!("{}\r\nNats-Expected-Last-Subject-Sequence-Subject: joined", expects(seq));
    home.permissions = writer("eve", &["in.mine"]);
    for header in [expects(0), expects(1), named(0), named(1)] {
        assert_eq!(home.publish_with("in.mine", &header, "")["error"]["code"], 403, "{header}");
    }
    home.permissions = writer("anna", &["in.*"]);
    assert_eq!(home.publish_with("in.mine", &expects(1), "")["seq"], 2);
    home.permissions = Arc::new(Ruled { name: "bob", writes: &["in.mine"], reads: &["joined"] });
    assert_eq!(home.publish_with("in.mine", &named(2), "")["seq"], 3);
}

#[test]
fn an_id_on_a_joined_subject_suppresses_only_what_its_sender_could_write() {
    let mut home = mapped(&["in.*", "more"], "in.*", "joined");
    let mut is_duplicate = |permissions: Arc<dyn Permissions>, name: &str, id: &str| {
        home.permissions = permissions;
        home.publish_with(name, &format!("Nats-Msg-Id: {id}"), "")["duplicate"] == true
    };
    assert!(!is_duplicate(writer("eve", &["in.eve"]), "in.eve", "1"));
    assert!(!is_duplicate(writer("bob", &["in.bob"]), "in.bob", "1"));
    assert!(!is_duplicate(Arc::new(All), "in.any", "1"));

    assert!(!is_duplicate(writer("eve", &["in.eve"]), "in.eve", "2"));
    for permissions in
        [writer("eve", &["in.eve"]), writer("twin", &["in.eve"]), writer("anna", &["in.*"]), Arc::new(All)]
    {
        assert!(is_duplicate(permissions, "in.eve", "2"));
    }

    assert!(!is_duplicate(writer("anna", &["in.*"]), "in.a", "3"));
    assert!(is_duplicate(writer("carl", &["in.*"]), "in.b", "3"));
    assert!(is_duplicate(writer("bob", &["in.bob"]), "in.bob", "3"));
}

#[test]
fn a_mirror_repeats_a_roll_up_only_on_a_subject_of_one_name() {
    let rule = |src: &str, dest: &str| json!({ "src": src, "dest": dest });
    for (rules, expected) in [
        (json!([rule("in.*", "joined")]), "other old new"),
        (json!([rule("in.mine", "joined"), rule("in.other", "joined")]), "other old new"),
        (json!([rule("in.*", "out.$1")]), "other new"),
    ] {
        let mut stores = Stores::new(true);
        stores.create(HOME, "S", json!({ "subjects": ["in.*"], "allow_rollup_hdrs": true }));
        let mirror = json!({ "name": "S", "subject_transforms": rules });
        stores.create(HOME, "M", json!({ "mirror": mirror, "allow_rollup_hdrs": true }));
        stores.create(HOME, "N", json!({ "mirror": { "name": "M" }, "allow_rollup_hdrs": true }));
        stores.publish(HOME, "in.other", "other");
        stores.publish(HOME, "in.mine", "old");
        stores.pass(1000);
        stores.send(HOME, "in.mine", "Nats-Rollup: sub", "new");
        stores.pass(1000);
        assert_eq!([stores.words(HOME, "M"), stores.words(HOME, "N")], [expected; 2], "{rules}");
    }
}
