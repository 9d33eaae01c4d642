//! Timing and fairness of commit cycles.

use glocal_core::name::SiteName;
use glocal_stream::home::Totals;
use glocal_stream::limits::{GIVE_WAY_TIMEOUT_US, GIVE_WAY_US_MAX};

use super::*;

const FIRST: TenantKey = TenantKey(0);
const SECOND: TenantKey = TenantKey(1);
const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.Q.w";

/// Fills the queue of the first tenant with small messages.
fn fill_queue(world: &mut World) {
    let payload = "x".repeat(256);
    while world.home.has_capacity(FIRST) {
        world.send(FIRST, "q.a", "", &payload);
    }
}

/// Returns the longest wait of an honest tenant's publish, in microseconds. `flood` is a subject and a payload.
fn longest_wait(flood: Option<(&str, &str)>) -> u64 {
    let mut world = World::new(1, 6, &json!({}));
    (0..2000).for_each(|number| _ = world.send(FIRST, &format!("q.{number}"), "", ""));
    world.pass(1000);
    world.backlog_ms = 10;
    let mut sent = Vec::new();
    for round in 0..100 {
        // An honest tenant publishes once in five rounds. The flood keeps its queue full, however fast the home takes
        // it.
        while let Some((subject, payload)) = flood.filter(|_| world.home.has_capacity(FIRST)) {
            world.send(FIRST, subject, "", payload);
            world.send(FIRST, "q.a", "", "");
        }
        sent.push((world.send(TenantKey(1 + round % 5), "q.a", "", "honest"), world.time));
        world.pass(1);
    }
    world.pass(20);
    sent.into_iter().map(|(token, time)| world.take(token).unwrap().time.micros_since(time)).max().unwrap()
}

#[test]
fn a_small_tenant_waits_for_no_commit_of_a_flood() {
    let alone = longest_wait(None);
    let large = "x".repeat(500_000);
    for flood in [("q.a", &large[..256]), ("q.a", &large), ("$JS.API.STREAM.INFO.Q", ""), (NEXT, "100")] {
        let beside = longest_wait(Some(flood));
        println!("{} of {} bytes: {beside} µs, {alone} without the flood", flood.0, flood.1.len());
        assert!(beside <= alone + glocal_stream::limits::COMMIT_PAUSE_US_MAX);
    }
}

#[test]
fn a_tenant_with_a_steady_trickle_leaves_the_commits_of_a_flood_after_its_burst() {
    let mut world = World::new(1, 2, &json!({}));
    world.backlog_ms = 10;
    let payload = "x".repeat(256);
    (0..100).for_each(|_| _ = world.send(SECOND, "q.a", "", &payload));
    let mut sent = Vec::new();
    for _ in 0..200 {
        fill_queue(&mut world);
        sent.push((world.send(SECOND, "q.a", "", "honest"), world.time));
        world.pass(1);
    }
    world.pass(100);
    let waits: Vec<_> = sent.iter().map(|(token, time)| world.take(*token).unwrap().time.micros_since(*time)).collect();
    let flood_commit_us = 1000 * world.backlog_ms;
    assert!(waits[0] > flood_commit_us, "the burst is a backlog");
    assert!(waits[100..].iter().all(|wait| *wait < flood_commit_us), "{waits:?}");
}

#[test]
fn a_flood_begins_its_commits_between_those_of_a_small_tenant() {
    let mut world = World::new(1, 2, &json!({}));
    world.backlog_ms = 1;
    for round in 0..200 {
        if round == 100 {
            world.starts.clear();
        }
        fill_queue(&mut world);
        world.send(SECOND, "q.a", "", "honest");
        world.pass(1);
    }
    let starts = |wanted| world.starts.iter().filter(move |(track, _)| *track == wanted).map(|(_, time)| *time);
    for small in starts(Track::Sparse) {
        let end = small.plus_millis(world.commit_ms);
        assert_eq!(starts(Track::Backlog).find(|flood| small < *flood && *flood < end), None);
    }
    assert!(starts(Track::Sparse).count() > 40 && starts(Track::Backlog).count() > 20);
}

/// Runs a flood beside a small tenant that publishes at this interval, and keeps the starts of the commits in the last
/// 100 ms. Returns the small tenant's longest wait in this time, in microseconds.
fn share_with_flood(world: &mut World, interval_ms: u64, flood: impl Fn(&mut World)) -> u64 {
    let mut sent = Vec::new();
    for round in 0..200 {
        if round == 100 {
            world.starts.clear();
            sent.clear();
        }
        flood(world);
        if round % interval_ms == 0 {
            sent.push((world.send(SECOND, "q.a", "", "honest"), world.time));
        }
        world.pass(1);
    }
    let starts = std::mem::take(&mut world.starts);
    world.pass(100);
    world.starts = starts;
    sent.into_iter().map(|(token, time)| world.take(token).unwrap().time.micros_since(time)).max().unwrap()
}

fn starts(world: &World, wanted: Track) -> Vec<Time> {
    world.starts.iter().filter(|(track, _)| *track == wanted).map(|(_, time)| *time).collect()
}

/// Sends a little more than the sparse track takes, but too little to fill a commit.
fn send_steadily(world: &mut World) {
    (0..70).for_each(|_| _ = world.send(FIRST, "q.a", "", &"x".repeat(256)));
}

#[test]
fn a_flood_that_the_store_keeps_up_with_does_not_set_the_pace_of_a_small_tenant() {
    let [alone, beside] = [|_: &mut World| {}, send_steadily].map(|flood| {
        let mut world = World::new(1, 2, &json!({}));
        world.commit_ms = 0;
        share_with_flood(&mut world, 1, flood)
    });
    assert_eq!(beside, alone);
}

#[test]
fn a_flood_begins_its_commits_in_the_gaps_between_those_of_a_small_tenant() {
    for flood in [fill_queue, send_steadily] {
        let mut world = World::new(1, 2, &json!({}));
        world.commit_ms = 1;
        share_with_flood(&mut world, 2, flood);
        let floods = starts(&world, Track::Backlog);
        for small in starts(&world, Track::Sparse) {
            let running = small..small.plus_millis(world.commit_ms);
            assert_eq!(floods.iter().find(|start| running.contains(start)), None);
        }
        assert!(starts(&world, Track::Sparse).len() >= 50 && floods.len() > 40, "{:?}", world.starts);
    }
}

#[test]
fn a_flood_gives_way_to_a_commit_that_is_ready_at_the_same_time() {
    let mut world = World::new(1, 2, &json!({}));
    share_with_flood(&mut world, 2, send_steadily);
    world.starts.clear();
    send_steadily(&mut world);
    world.send(SECOND, "q.a", "", "honest");
    world.pass(20);
    let [small, flood] = [Track::Sparse, Track::Backlog].map(|track| starts(&world, track)[0]);
    assert!(flood >= small.plus_millis(world.commit_ms), "{:?}", world.starts);
}

#[test]
fn a_flood_gets_its_commits_if_those_of_a_small_tenant_leave_no_gap() {
    for commit_ms in [1, 2, 3, 10] {
        let mut world = World::new(1, 2, &json!({}));
        world.commit_ms = commit_ms;
        share_with_flood(&mut world, 1, fill_queue);
        let floods = starts(&world, Track::Backlog);
        assert!(floods.len() > 5, "{} commits of {commit_ms} ms", floods.len());
        let longest_us = floods.windows(2).map(|pair| pair[1].micros_since(pair[0])).max().unwrap();
        // The simulated store reports a commit 100 µs after its time.
        let commit_us = 1000 * commit_ms + 100;
        let waiting_us_max = GIVE_WAY_TIMEOUT_US + commit_us.min(GIVE_WAY_US_MAX);
        assert!(longest_us <= commit_us + waiting_us_max, "{longest_us} µs between commits of {commit_ms} ms");
    }
}

#[test]
fn a_small_tenant_leaves_a_flood_of_large_messages_its_large_commits() {
    let large = "x".repeat(40_000);
    // Returns the most large messages that one commit has stored.
    let flood = |is_replicated: bool, has_company: bool| {
        let mut world = World::new(1, 2, &json!({}));
        world.quota.is_replicated = is_replicated;
        world.crash();
        for round in 0..60 {
            while world.home.has_capacity(FIRST) {
                world.send(FIRST, "q.a", "", &large);
            }
            if has_company && round % 5 == 0 {
                world.send(SECOND, "q.a", "", "honest");
            }
            world.pass(1);
        }
        let commits: Vec<_> = world.received.iter().filter(|got| got.tenant == FIRST).map(|got| got.commits).collect();
        // The first commits come before the home has met the other tenant.
        commits.chunk_by(|a, b| a == b).skip(6).map(<[_]>::len).max().unwrap()
    };
    assert!(flood(false, true) > 7 && flood(true, false) > 7);
    assert_eq!(flood(true, true), 7, "the database of a cell takes one commit at a time");
}

#[test]
fn while_the_store_is_behind_only_the_tenants_that_fill_it_wait() {
    for (floods, size) in [(1, 256), (1, 64_000), (20, 256)] {
        let mut world = World::new(1, floods + 1, &json!({}));
        let small = TenantKey(floods);
        let payload = "x".repeat(size);
        world.home.set_behind(true);
        for _ in 0..20 {
            for tenant in (0..floods).map(TenantKey) {
                while world.home.has_capacity(tenant) {
                    world.send(tenant, "q.a", "", &payload);
                }
            }
            let publish = world.send(small, "q.a", "", "");
            world.pass(15);
            assert!(world.take(publish).is_some(), "{floods} floods of {size} B");
        }
        let held = world.home.totals();
        assert!(held.bytes < 2 << 20, "{floods} floods of {size} B have stored {} B", held.bytes);
        world.home.set_behind(false);
        world.pass(20);
        assert!(world.home.totals().bytes > held.bytes + 64_000);
    }
}

#[test]
fn busy_tenants_share_the_commits_by_weight() {
    let mut world = World::new(1, 2, &json!({}));
    world.change_terms(SECOND, |terms| terms.weight = 3);
    for round in 0..60 {
        if round == 10 {
            // The first tenant has had the home to itself while the second one read its rows.
            world.received.clear();
        }
        for tenant in [FIRST, SECOND] {
            while world.home.has_capacity(tenant) {
                world.send(tenant, "q.a", "", &"x".repeat(256));
            }
        }
        world.pass(1);
    }
    let [one, three] = [FIRST, SECOND].map(|tenant| world.received.iter().filter(|got| got.tenant == tenant).count());
    assert!((285..=315).contains(&(100 * three / one)), "{one} and {three}");
}

#[test]
fn the_backlogs_of_copies_share_the_commits_by_weight() {
    let [mut origin, mut world] = [1, 2].map(|seed| World::new(seed, 2, &json!({})));
    origin.sites = Sites { own: SiteName::parse("plant").ok(), ..Sites::default() };
    world.sites.all.extend(origin.sites.own.clone());
    for (tenant, weight, backlog) in [(FIRST, 1, 2500), (SECOND, 3, 5000)] {
        world.change_terms(tenant, |terms| terms.weight = weight);
        origin.ask(tenant, "STREAM.CREATE.S", &json!({ "name": "S", "subjects": ["s"] }));
        (0..backlog).for_each(|_| _ = origin.send(tenant, "s", "", &"x".repeat(256)));
    }
    origin.pass(2000);
    origin.received.clear();
    // With a slow disk, the commits limit the copies, and not their windows.
    world.commit_ms = 20;
    for tenant in [FIRST, SECOND] {
        world.send(tenant, "$JS.API.STREAM.CREATE.S", "", r#"{"name":"S","sources":[{"name":"S","domain":"plant"}]}"#);
    }

    let [early, late] = [1500, 4500].map(|goal| {
        let counts = std::iter::repeat_with(|| {
            world.pass(1);
            origin.pass(1);
            world.exchange_with(&mut origin);
            [FIRST, SECOND].map(|tenant| world.home.totals_of(tenant).unwrap().messages)
        });
        counts.take(5000).find(|[_, second]| *second >= goal).unwrap()
    });
    let [one, three] = [0, 1].map(|tenant| late[tenant] - early[tenant]);
    assert!((270..=330).contains(&(100 * three / one)), "{one} and {three}");
}

#[test]
fn an_acknowledgement_without_reply_subject_is_stored_within_100_ms() {
    let mut world = World::new(1, 1, &json!({}));
    let pull = world.send(FIRST, NEXT, "", "");
    let publish = world.send(FIRST, "q.a", "", "job");
    world.pass(20);
    let delivery = world.take(pull).unwrap();
    let confirmation = world.take(publish).unwrap();
    assert_eq!(delivery.commits, confirmation.commits, "one commit stores and leases the message");
    let acknowledgement = Operation { reply: None, ..world.operation(&delivery.answer.reply, "", "") };
    world.home.offer(FIRST, acknowledgement);
    world.pass(100);
    world.crash();
    assert_eq!(world.ask(FIRST, "USAGE", &json!({}))["acknowledged"], 1);
    world.pass(5000);
    assert_eq!(world.home.wakes_at(), None, "an idle home has no timer");
}

#[test]
fn an_answer_without_changes_waits_for_the_running_commit() {
    let mut world = World::new(1, 1, &json!({}));
    world.commit_ms = 100;
    world.send(FIRST, "q.a", "Nats-Msg-Id: 1", "");
    world.pass(20);
    let repeated = world.send(FIRST, "q.a", "Nats-Msg-Id: 1", "");
    world.pass(20);
    assert!(world.received.is_empty());
    world.pass(80);
    assert_eq!(world.take(repeated).unwrap().json()["duplicate"], true);
}

#[test]
fn the_ids_of_all_tenants_stay_within_the_memory_of_the_broker_and_leave_room_for_sessions() {
    let mut world = World::new(1, 4, &json!({}));
    world.pool.set(MemoryLimits::of_node(2 << 20));
    let idle = world.pool.reserved();
    for tenant in (0..4).map(TenantKey) {
        (0..2500).for_each(|id| _ = world.send(tenant, "q.a", &format!("Nats-Msg-Id: {id}"), ""));
        world.pass(2000);
        assert_eq!(world.received.pop().unwrap().json()["error"]["err_code"], 10028);
        assert!(glocal_core::quota::memory::Reserved::new(world.pool.account(tenant).unwrap()).resize(64 * 1024));
    }
    assert!((1 << 19..1 << 20).contains(&world.pool.reserved()));
    world.pass(130_000);
    assert!(world.pool.reserved() <= idle);
}

#[test]
fn during_a_slow_commit_new_publishes_are_refused_and_heartbeats_continue() {
    let mut world = World::new(1, 2, &json!({ "filter_subject": "q.none" }));
    let pull = world.send(FIRST, NEXT, "", r#"{"expires":60000000000,"idle_heartbeat":1000000000}"#);
    world.commit_ms = 10_000;
    let early = world.send(FIRST, "q.a", "", "");
    world.pass(1100);
    let late = world.send(FIRST, "q.a", "", "");
    assert_eq!(world.ask(SECOND, "USAGE", &json!({}))["streams"], 1);
    assert_eq!(world.take(late).unwrap().json()["error"]["err_code"], 10008);
    assert!(world.take(pull).is_some() && world.take(early).is_none());
    world.pass(9000);
    assert_eq!(world.take(early).unwrap().json()["seq"], 1);
    assert_eq!(world.home.totals().messages, 1);
}

#[test]
fn a_tenant_with_slow_reads_delays_no_other_and_its_queue_keeps_moving() {
    let mut world = World::new(1, 2, &json!({}));
    world.slow_reader = Some(FIRST);
    while world.home.has_capacity(FIRST) {
        world.send(FIRST, "q.a", "", "");
    }
    let other = world.send(SECOND, "q.a", "", "");
    world.pass(15);
    assert_eq!(world.take(other).unwrap().json()["seq"], 1);
    world.pass(2000);
    assert!(world.home.has_capacity(FIRST));
    assert!(world.received.iter().all(|received| received.json()["error"]["err_code"] == 10008));
}

#[test]
fn a_tenant_that_loses_its_key_fails_alone_and_recovers() {
    let mut world = World::new(1, 2, &json!({}));
    let pull = world.send(FIRST, NEXT, "", "");
    world.pass(20);
    world.keyless = Some(FIRST);
    let [refused, stored] = [FIRST, SECOND].map(|tenant| world.send(tenant, "q.a", "", ""));
    world.pass(200);
    assert_eq!(world.take(refused).unwrap().json()["error"]["err_code"], 10008);
    assert!(world.take(pull).unwrap().answer.headers.starts_with(b"NATS/1.0 409 Leadership Change"));
    assert_eq!(world.take(stored).unwrap().json()["seq"], 1);
    assert!(world.home.refusals().eq([(FIRST, "no key")]));
    world.keyless = None;
    world.pass(1100);
    assert_eq!((world.home.refusals().count(), world.home.totals().streams), (0, 2));
}

/// Sends a message without a reply subject.
fn tell(world: &mut World, subject: &str) {
    let operation = Operation { reply: None, ..world.operation(subject, "", "") };
    world.home.offer(FIRST, operation);
}

/// Returns a world with slow commits, in which the queue `Q` has one delivered job, and the queue `B` has 16,000
/// messages.
fn with_large_stream() -> (World, String) {
    let mut world = World::new(1, 1, &json!({ "ack_wait": 1_000_000_000, "max_deliver": 1 }));
    world.create_queue(FIRST, "B", json!({}));
    for _ in 0..16_000 {
        tell(&mut world, "b.a");
    }
    world.pass(1000);
    let pull = world.send(FIRST, NEXT, "", "");
    tell(&mut world, "q.a");
    world.pass(20);
    world.commit_ms = 500;
    let reply = world.take(pull).unwrap().answer.reply;
    (world, reply)
}

#[test]
fn during_a_long_purge_all_streams_of_the_tenant_continue() {
    let (mut world, job) = with_large_stream();
    let purge = world.send(FIRST, "$JS.API.STREAM.PURGE.B", "", r#"{"filter":"b.a"}"#);
    tell(&mut world, &job);
    for subject in ["q.a", "b.a", "q.a"] {
        tell(&mut world, subject);
        let publish = world.send(FIRST, subject, "", "");
        world.pass(1600);
        assert!(world.take(publish).unwrap().json()["error"].is_null());
    }
    assert!(world.take(purge).is_none(), "the purge has taken all this time");
    world.commit_ms = 2;
    world.pass(2000);
    assert_eq!(world.take(purge).unwrap().json()["purged"], 16_000);
    let Totals { messages, acknowledged, dead, lost, .. } = world.home.totals();
    assert_eq!([messages, acknowledged, dead, lost], [6, 1, 0, 0]);
}

#[test]
fn behind_long_work_no_operation_is_dropped_and_no_lease_ends() {
    let (mut world, job) = with_large_stream();
    // The home must search all of `B` before it can decide each of these publishes.
    let condition = "Nats-Expected-Last-Subject-Sequence: 0\r\nNats-Expected-Last-Subject-Sequence-Subject: *.none";
    for _ in 0..20 {
        world.send(FIRST, "b.a", condition, "");
    }
    for _ in 0..2000 {
        tell(&mut world, "q.a");
    }
    tell(&mut world, &job);
    world.pass(3000);
    assert!(!world.home.has_capacity(FIRST), "publishers wait");
    world.commit_ms = 2;
    world.pass(2000);
    let Totals { messages, acknowledged, dead, lost, .. } = world.home.totals();
    assert_eq!([messages, acknowledged, dead, lost], [18_020, 1, 0, 0]);
}

#[test]
fn publishes_that_are_dropped_without_an_answer_are_counted() {
    let mut world = World::new(1, 1, &json!({}));
    world.home.set_full(true);
    tell(&mut world, "q.a");
    world.pass(20);
    world.home.set_full(false);
    world.keyless = Some(FIRST);
    for _ in 0..2 {
        tell(&mut world, "q.a");
        world.pass(200);
    }
    assert_eq!(world.home.totals().lost, 3);
}

#[test]
fn a_tenant_with_unsent_messages_waits_alone_and_loses_none() {
    const MESSAGES: usize = 200;
    let payload = "x".repeat(50_000);
    let mut world = World::new(1, 2, &json!({}));
    let stream = json!({ "name": "R", "subjects": ["r"], "republish": { "src": "r", "dest": "copy" } });
    assert_eq!(world.ask(FIRST, "STREAM.CREATE.R", &stream)["did_create"], true);
    world.unsent = Some(Vec::new());
    let publishes: Vec<_> = (0..MESSAGES).map(|_| world.send(FIRST, "r", "", &payload)).collect();
    let other = world.send(SECOND, "q.a", "", "");
    world.pass(200);
    assert!(world.take(other).is_some());

    let mut published = 0;
    let most = usize::try_from(glocal_stream::limits::HOME_UNSENT_BYTES_MAX).unwrap() / payload.len();
    while let Some(unsent) = world.unsent.replace(Vec::new()).filter(|unsent| !unsent.is_empty()) {
        assert!(unsent.len() <= most + 10, "{} wait", unsent.len());
        published += unsent.len();
        world.home.set_unsent(FIRST, 0);
        world.pass(200);
    }
    assert_eq!(published, MESSAGES);
    assert!(publishes.into_iter().all(|publish| world.take(publish).unwrap().json()["seq"].is_u64()));
}

#[test]
fn timed_work_waits_while_the_queue_is_overfull() {
    let mut world = World::new(1, 1, &json!({}));
    world.home.set_overfull(FIRST, true);
    let pull = world.send(FIRST, NEXT, "", "1000");
    (0..500).for_each(|_| _ = world.send(FIRST, "q.a", "", ""));
    world.pass(200);
    let first = world.received.iter().position(|got| got.token == pull).unwrap();
    assert!(first >= 500, "a delivery follows {first} confirmations");
}

#[test]
fn a_stream_with_many_consumers_is_deleted_in_many_steps() {
    const CONSUMERS: usize = 300;
    let mut world = World::new(1, 1, &json!({}));
    world.quota.consumers = 1000;
    world.crash();
    world.ask(FIRST, "STREAM.CREATE.S", &json!({ "name": "S" }));
    for number in 0..CONSUMERS {
        let request = json!({ "config": { "durable_name": number.to_string() } }).to_string();
        world.send(FIRST, &format!("$JS.API.CONSUMER.CREATE.S.{number}"), "", &request);
    }
    world.pass(1000);

    let deletion = world.send(FIRST, "$JS.API.STREAM.DELETE.S", "", "");
    let actions = world.home.poll(world.now());
    let left = usize::try_from(world.home.totals().consumers).unwrap();
    assert!((10..CONSUMERS).contains(&left), "{left} are left after one turn");
    actions.into_iter().for_each(|action| world.act(action));
    world.pass(1000);
    assert_eq!((&world.take(deletion).unwrap().json()["success"], world.home.totals().consumers), (&json!(true), 1));
}

/// Returns the publishes per second of four clients that await each acknowledgement.
fn awaited_rate(commit_us: u64) -> usize {
    let mut world = World::new(1, 1, &json!({}));
    world.commit_ms = 0;
    world.access_us = commit_us / 2;
    (0..4).for_each(|_| _ = world.send(FIRST, "q.a", "", ""));
    let mut acknowledged_in_20_ms = || {
        let mut acknowledged = 0;
        for _ in 0..2000 {
            world.pass_until(world.time.plus_micros(10));
            for _ in std::mem::take(&mut world.received) {
                world.send(FIRST, "q.a", "", "");
                acknowledged += 1;
            }
        }
        acknowledged
    };
    // This uses up the burst that an idle home allows.
    acknowledged_in_20_ms();
    50 * acknowledged_in_20_ms()
}

#[test]
fn the_pace_of_commits_follows_the_speed_of_the_disk() {
    let rates = [200, 40].map(awaited_rate);
    assert!(rates[0].abs_diff(6_667) < 400 && rates[1].abs_diff(25_000) < 400, "{rates:?}");
}

/// Returns the number of messages in the third commit of a flood with payloads of 256 KiB.
fn messages_in_a_commit(backlog_ms: u64, has_neighbour: bool) -> usize {
    let mut world = World::new(1, 2, &json!({}));
    world.backlog_ms = backlog_ms;
    let payload = "x".repeat(256 * 1024);
    if has_neighbour {
        world.send(FIRST, "q.a", "", &payload);
        world.pass(1);
        world.send(SECOND, "q.a", "", "honest");
        world.pass(5000);
        world.received.clear();
    }
    let third = world.commits + 3;
    while world.commits < third {
        while world.home.has_capacity(FIRST) {
            world.send(FIRST, "q.a", "", &payload);
        }
        world.pass_until(world.time.plus_micros(100));
    }
    world.pass(0);
    world.received.iter().filter(|received| received.commits == third).count()
}

#[test]
fn only_a_lone_tenant_on_a_fast_disk_gets_long_commits() {
    assert_eq!(messages_in_a_commit(10, false), 16);
    assert_eq!(messages_in_a_commit(10, true), 4);
    assert_eq!(messages_in_a_commit(100, false), 4);
}
