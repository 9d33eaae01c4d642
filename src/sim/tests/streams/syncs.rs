//! Commits that a job costs, and what a crash repeats with each value of `glocal.sync`.

use super::*;

const TENANT: TenantKey = TenantKey(0);
const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.Q.w";
const JOBS: u64 = 10;

/// Returns a world whose queue has some jobs. A commit takes 2 ms.
fn with_jobs(sync: &str) -> World {
    let mut world = World::new(1, 1, &json!({ "metadata": { "glocal.sync": sync } }));
    (0..=JOBS).for_each(|number| _ = world.send(TENANT, "q.a", "", &number.to_string()));
    world.pass(100);
    world.commits = 0;
    world
}

/// Returns the first answer to a request as soon as it has come.
fn answer(world: &mut World, token: u64) -> Answer {
    let answers = std::iter::repeat_with(|| {
        world.pass(1);
        world.take(token)
    });
    answers.take(100).flatten().next().unwrap().answer
}

fn exchange(world: &mut World, subject: &str, payload: &str) -> Answer {
    let token = world.send(TENANT, subject, "", payload);
    answer(world, token)
}

#[test]
fn an_acknowledgement_and_the_next_lease_share_a_commit() {
    let asks_at_once = |world: &mut World, job: &str| exchange(world, job, "+NXT");
    let does_not_wait = |world: &mut World, job: &str| {
        world.send(TENANT, job, "", "+ACK");
        exchange(world, NEXT, "")
    };
    let wants_no_answer = |world: &mut World, job: &str| {
        let acknowledgement = Operation { reply: None, ..world.operation(job, "", "+ACK") };
        world.home.offer(TENANT, acknowledgement);
        world.pass(10);
        exchange(world, NEXT, "")
    };
    for next in [asks_at_once, does_not_wait, wants_no_answer] {
        let mut world = with_jobs("all");
        let first = exchange(&mut world, NEXT, "");
        let last = (0..JOBS).fold(first, |job, _| next(&mut world, &job.reply));
        assert_eq!((world.commits, last.payload), (1 + JOBS, JOBS.to_string().into()));
    }
}

#[test]
fn a_worker_that_awaits_each_answer_has_the_commits_and_the_repeats_of_its_setting() {
    // After the crash, the next message is a new one, the last delivered one, or the first.
    for (sync, commits, next) in [("all", 2 * JOBS - 1, JOBS), ("acks", JOBS - 1, JOBS - 1), ("none", 0, 0)] {
        let mut world = with_jobs(sync);
        for _ in 1..JOBS {
            let job = exchange(&mut world, NEXT, "");
            exchange(&mut world, &job.reply, "+ACK");
        }
        exchange(&mut world, NEXT, "");
        assert_eq!(world.commits, commits, "{sync}");
        world.crash();
        assert_eq!(exchange(&mut world, NEXT, "").payload, next.to_string(), "{sync}");
    }
}

#[test]
fn without_syncs_a_job_is_stored_within_100_ms() {
    let mut world = with_jobs("none");
    let job = exchange(&mut world, NEXT, "");
    exchange(&mut world, &job.reply, "+ACK");
    world.pass(100);
    world.crash();
    assert_eq!(exchange(&mut world, NEXT, "").payload, "1");
}

#[test]
fn a_commit_that_hangs_stops_the_answers_without_syncs_after_100_ms() {
    let mut world = with_jobs("none");
    world.received.clear();
    world.commit_ms = 800;
    let mut pulls = Vec::new();
    for _ in 0..JOBS {
        pulls.push(world.send(TENANT, NEXT, "", ""));
        world.pass(30);
    }
    assert_eq!(world.received.len(), 4, "after 0, 30, 60 and 90 ms");
    world.pass(2000);
    assert!(pulls.into_iter().all(|pull| world.take(pull).is_some()));
}

#[test]
fn a_home_that_hands_over_answers_only_what_is_stored() {
    let mut world = with_jobs("none");
    world.home.set_leaving(true);
    let job = exchange(&mut world, NEXT, "");
    exchange(&mut world, &job.reply, "+ACK");
    world.crash();
    assert_eq!(exchange(&mut world, NEXT, "").payload, "1");
}

#[test]
fn no_setting_delivers_or_confirms_a_message_before_it_is_stored() {
    for delay_ms in [0, 10] {
        let mut world = World::new(1, 1, &json!({ "metadata": { "glocal.sync": "none" } }));
        world.commit_ms = 50;
        let publish = world.send(TENANT, "q.a", "", "job");
        // The pull comes in the same cycle, or while its commit runs.
        world.pass(delay_ms);
        let pull = world.send(TENANT, NEXT, "", "");
        world.pass(30);
        assert!(world.received.is_empty());
        assert!(answer(&mut world, publish).payload.starts_with(b"{") && answer(&mut world, pull).payload == "job");
    }
}
