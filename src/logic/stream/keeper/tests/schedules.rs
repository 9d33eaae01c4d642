//! Scheduled messages, and jumps of the wall clock.

use glocal_core::time::UnixTime;

use super::*;

fn scheduler() -> Home {
    let mut home = Home { is_cold: true, ..Home::new() };
    home.create("S", json!({ "subjects": ["now", "later.*"], "allow_msg_schedules": true, "retention": "workqueue" }));
    let config = json!({ "durable_name": "w", "ack_policy": "explicit", "filter_subject": "now" });
    home.ask("CONSUMER.CREATE.S.w", &json!({ "config": config }));
    home
}

fn after(seconds: u64) -> String {
    format!(
        "Nats-Schedule: @at {}\r\nNats-Schedule-Target: now",
        crate::clock::format_rfc3339(START_NS + seconds * 1_000_000_000)
    )
}

#[test]
fn a_schedule_is_published_once_unless_it_is_replaced_or_deleted() {
    let mut home = scheduler();
    for (subject, seconds, payload) in
        [("a", 1, "replaced"), ("a", 5, "second"), ("b", 3, "first"), ("c", 2, "deleted")]
    {
        home.publish_with(&format!("later.{subject}"), &after(seconds), payload);
    }
    home.ask("STREAM.PURGE.S", &json!({ "filter": "later.c" }));
    home.pass(2999);
    assert!(home.pull("S", "w", 9).is_empty());
    home.restart();
    home.keeper.quota.bytes = 0;
    home.fails = Some(true);
    home.pass(5000);
    let messages = home.pull("S", "w", 9);
    assert_eq!(payloads(&messages), ["first", "second"]);
    assert_eq!(messages[0].headers, "NATS/1.0\r\nNats-Scheduler: later.b\r\nNats-Schedule-Next: purge\r\n\r\n");
    assert_eq!(home.ask("USAGE", &json!({}))["messages"], 2);
}

/// Rights of the agent `press`, or of its store. A credential is the serial number of a certificate, or only the name.
#[derive(Clone, Copy, Default)]
struct Certified {
    credential: &'static [u8],
    revoked_serial: &'static [u8],
    /// Time before which all certificates of the name are revoked, in seconds after the start of the test.
    name_revoked_s: u64,
}

impl Permissions for Certified {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }

    fn author(&self) -> Author<'_> {
        Author::Agent("press")
    }

    fn of_agent(&self, _: &str) -> Option<Arc<dyn Permissions>> {
        Some(Arc::new(Self { credential: b"press", ..*self }))
    }

    fn credential(&self) -> &[u8] {
        self.credential
    }

    fn has_revocation(&self, credential: &[u8], used_at: UnixTime) -> bool {
        let revoked_at = UnixTime::of_millis(START_NS / 1_000_000 + self.name_revoked_s * 1000);
        credential == self.revoked_serial || (credential == b"press" && used_at < revoked_at)
    }
}

#[test]
fn the_schedules_of_a_revoked_author_stop_and_those_of_its_successor_run() {
    let by_serial = Certified { revoked_serial: b"1", ..Certified::default() };
    let by_name = Certified { name_revoked_s: 1, ..Certified::default() };
    // Without a credential, a schedule has only the rows that earlier releases wrote.
    let cases: [(&[u8], &[u8], _); 2] = [(b"1", b"2", by_serial), (b"", b"", by_name)];
    for (revoked, successor, store) in cases {
        let every = "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: now";
        let mut home = scheduler();
        home.permissions = Arc::new(Certified { credential: revoked, ..store });
        home.publish_with("later.a", every, "old");
        home.publish_with("later.b", &after(3), "once");
        home.pass(1500);
        assert_eq!(payloads(&home.pull("S", "w", 9)), ["old"]);

        home.permissions = Arc::new(Certified { credential: successor, ..store });
        home.publish_with("later.c", every, "new");
        home.restart();
        home.keeper.set_permissions(Arc::new(store));
        home.pass(3200);
        assert_eq!(payloads(&home.pull("S", "w", 9)), ["new"; 3]);
        let listed = home.ask("STREAM.SCHEDULES.S", &json!({}));
        assert_eq!([0, 1, 2].map(|index| listed["schedules"][index]["revoked"].clone()), [true, true, false]);

        home.ask("STREAM.PURGE.S", &json!({}));
        home.pass(1000);
        assert!(home.rows.keys().all(|key| key.kind != Kind::Schedule));
    }
}

#[test]
fn only_a_pattern_of_cron_has_a_time_zone() {
    let mut home = scheduler();
    let mut schedule = |pattern: &str, zone: &str| {
        let headers =
            format!("Nats-Schedule: {pattern}\r\nNats-Schedule-Target: now\r\nNats-Schedule-Time-Zone: {zone}");
        home.publish_with("later.a", &headers, "tick")["error"]["err_code"].clone()
    };
    assert_eq!([schedule("@daily", "Europe/Atlantis"), schedule("@every 1h", "UTC")], [10223, 10189]);
    // The test begins at 08:00 in UTC.
    assert_eq!(schedule("2,4 0 9 * * *", "Europe/Berlin"), Value::Null);
    home.pass(3000);
    home.restart();
    home.pass(3000);
    assert_eq!(payloads(&home.pull("S", "w", 9)), ["tick", "tick"]);
}

#[test]
fn a_repeated_schedule_skips_missed_periods_and_keeps_the_quota() {
    let mut home = scheduler();
    home.publish_with("later.a", "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: now", "tick");
    home.pass(3500);
    assert_eq!(home.pull("S", "w", 99).len(), 3);
    home.millis += 10_000;
    home.restart();
    assert_eq!(home.pull("S", "w", 99).len(), 1);
    home.keeper.quota.bytes = 0;
    home.pass(3000);
    assert!(home.pull("S", "w", 99).is_empty());
    home.ask("STREAM.DELETE.S", &json!({}));
    assert_eq!(home.rows.len(), 1);
}

#[test]
fn the_clock_jumps_forwards_but_not_back_to_1970_and_never_ends_leases() {
    let mut home = scheduler();
    home.publish("now", "leased");
    let leased = home.pull("S", "w", 1);
    home.publish_with("later.a", &after(3600), "a");
    home.publish_with("later.b", &after(3605), "b");
    home.start_ns += 3_600_000_000_000;
    assert_eq!(payloads(&home.pull("S", "w", 9)), ["a"]);
    home.start_ns = 0;
    home.restart();
    home.pass(5000);
    assert_eq!(payloads(&home.pull("S", "w", 9)), ["b"]);
    assert!(home.ack(&leased[0], ""));
}

const DAY_NS: u64 = 86_400_000_000_000;

#[test]
fn a_clock_that_was_ahead_recovers_with_or_without_a_restart() {
    for restarts in [false, true] {
        let mut home = scheduler();
        home.create("AGE", json!({ "subjects": ["age"], "max_age": 10_000_000_000_u64 }));
        home.start_ns += DAY_NS;
        home.publish_with("age", "Nats-Msg-Id: 1", "");
        assert!(home.keeper.output.clock_jump.take().is_some());
        home.publish_with("later.tick", "Nats-Schedule: @every 8s\r\nNats-Schedule-Target: now", "tick");
        home.publish("now", "delayed");
        let delayed = home.pull("S", "w", 1);
        home.ack(&delayed[0], "-NAK 5s");
        home.start_ns -= DAY_NS;
        if restarts {
            home.restart();
        }
        home.publish_with("later.a", &after(3600), "in an hour");
        assert!(home.keeper.output.clock_jump.take().is_some_and(|line| line.contains("it was ahead")));
        home.restart();
        assert!(home.pull("S", "w", 9).is_empty());
        home.pass(9999);
        assert_eq!(payloads(&home.pull("S", "w", 9)), ["delayed", "tick"]);
        assert_eq!(home.publish_with("age", "Nats-Msg-Id: 1", "")["duplicate"], true);
        home.pass(1);
        assert_eq!(home.count("AGE"), 0);
        assert_eq!(home.publish_with("age", "Nats-Msg-Id: 1", "")["seq"], 2);
    }
}

#[test]
fn a_publish_cancels_a_schedule_and_cannot_pose_as_its_copy() {
    let mut home = scheduler();
    home.publish_with("later.a", &after(5), "cancelled");
    home.publish("later.b", "no schedule");
    for header in [
        "Nats-Scheduler: later.a",
        "Nats-Schedule-Next: purge",
        "Nats-Schedule-Next: 2100-01-01T00:00:00Z\r\nNats-Scheduler: later.a",
        "Nats-Schedule-Next: purge\r\nNats-Scheduler: later.*",
        "Nats-Schedule-Next: purge\r\nNats-Scheduler: later.b",
        "Nats-Schedule-Next: purge\r\nNats-Scheduler: now",
    ] {
        assert_eq!(home.publish_with("now", header, "")["error"]["err_code"], 10212, "{header}");
    }
    home.publish_with("now", "Nats-Schedule-Next: purge\r\nNats-Scheduler: later.a", "instead");
    home.pass(6000);
    assert_eq!(payloads(&home.pull("S", "w", 9)), ["instead"]);
}

#[test]
fn no_limit_deletes_a_schedule_or_keeps_it_from_running() {
    for (mut config, kept) in [
        (json!({ "max_age": 2_000_000_000_u64 }), 0),
        (json!({ "max_msgs": 3 }), 3),
        (json!({ "max_bytes": 200 }), 6),
        (json!({ "max_msgs": 1, "discard": "new" }), 0),
    ] {
        let mut home = Home { is_cold: true, ..Home::new() };
        config["subjects"] = json!(["now", "later.*"]);
        config["allow_msg_schedules"] = true.into();
        home.create("S", config.clone());
        home.publish_with("later.a", &after(3), "due");
        for number in 0..20 {
            home.publish_with("now", "", "");
            if number == 10 {
                home.restart();
            }
        }
        home.pass(2999);
        assert_eq!(home.count("S"), 1 + kept, "{config}");
        home.pass(1);
        assert_eq!(home.send("$JS.API.DIRECT.GET.S.now", "", "")[0].payload, "due", "{config}");
        assert_eq!(home.ask("STREAM.MSG.GET.S", &json!({ "seq": 1 }))["error"]["err_code"], 10037);
    }
}
