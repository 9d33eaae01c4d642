//! Publishes that acknowledge jobs.

use super::queues::queue;
use super::*;
use crate::rows::INDEX_BLOCK;

fn acks(jobs: &[&Answer]) -> String {
    let subjects: Vec<_> = jobs.iter().map(|job| job.reply.as_str()).collect();
    format!("Glocal-Acks: {}", subjects.join(" "))
}

/// Returns a home with the stream `OUT` for results, and with some delivered jobs.
fn with_jobs(count: u64) -> (Home, Vec<Answer>) {
    let mut home = queue(json!({ "ack_wait": 1_000_000_000_u64 }));
    home.create("OUT", json!({ "subjects": ["out"] }));
    for _ in 0..count {
        home.publish("q", "job");
    }
    let jobs = home.pull("Q", "w", count);
    (home, jobs)
}

fn counts(home: &mut Home) -> [u64; 2] {
    [home.count("Q"), home.count("OUT")]
}

#[test]
fn a_result_and_its_acknowledgements_are_stored_together_or_not_at_all() {
    for is_stored in [false, true] {
        let (mut home, jobs) = with_jobs(3);
        let headers = format!("Nats-Msg-Id: 1\r\n{}", acks(&[&jobs[0], &jobs[2]]));
        // With a commit after each step, a second step would be seen here.
        home.is_cold = true;
        home.fails = Some(is_stored);
        home.send("out", format!("NATS/1.0\r\n{headers}\r\n\r\n"), "result");
        home.restart();
        assert_eq!(counts(&mut home), if is_stored { [1, 1] } else { [3, 0] });

        let repeated = home.publish_with("out", &headers, "result");
        assert_eq!((&repeated["seq"], repeated["duplicate"] == true), (&json!(1), is_stored), "{repeated}");
        assert_eq!(counts(&mut home), [1, 1]);
        assert_eq!(home.ask("USAGE", &json!({}))["acknowledged"], 2);
    }
}

#[test]
fn of_two_workers_with_one_job_only_the_latest_stores_a_result() {
    let (mut home, first) = with_jobs(2);
    home.pass(1000);
    let second = home.pull("Q", "w", 2);
    let refused = home.publish_with("out", &acks(&[&second[0], &first[1]]), "late");
    assert_eq!(refused["error"]["code"], 412, "{refused}");
    assert!(refused["error"]["description"].as_str().unwrap().contains(&first[1].reply));
    assert_eq!(counts(&mut home), [2, 0]);

    let both = format!("Kept: yes\r\nGlocal-Acks: {},{}, {0}", second[0].reply, second[1].reply);
    assert_eq!(home.publish_with("out", &both, "result")["seq"], 1);
    assert_eq!(home.publish_with("out", &both, "again")["error"]["code"], 412);
    assert_eq!(counts(&mut home), [0, 1]);
    let stored = home.ask("STREAM.MSG.GET.OUT", &json!({ "seq": 1 }));
    assert_eq!(stored["message"]["hdrs"], "TkFUUy8xLjANCktlcHQ6IHllcw0KDQo=", "only 'Kept: yes' is stored");
}

#[test]
fn a_job_whose_result_is_a_duplicate_is_finished() {
    let (mut home, jobs) = with_jobs(2);
    for job in &jobs {
        assert_eq!(home.publish_with("out", &format!("Nats-Msg-Id: same\r\n{}", acks(&[job])), "")["seq"], 1);
    }
    assert_eq!(counts(&mut home), [0, 1]);
}

#[test]
fn a_refused_result_finishes_no_job() {
    let (mut home, jobs) = with_jobs(1);
    let too_many = acks(&[&jobs[0]; 65]);
    for (header, text) in [
        (format!("Nats-Expected-Last-Sequence: 7\r\n{}", acks(&[&jobs[0]])), "wrong last sequence"),
        (format!("{} q.1", acks(&[&jobs[0]])), "subjects of acknowledgements"),
        (format!("{} $JS.ACK.Q.gone.1.1.1.1.0", acks(&[&jobs[0]])), "stale"),
        (too_many, "at most 64"),
    ] {
        let answer = home.publish_with("out", &header, "");
        assert!(answer["error"]["description"].as_str().unwrap().contains(text), "{answer}");
        assert_eq!(counts(&mut home), [1, 0]);
    }

    home.publish("out", "");
    home.ask("CONSUMER.CREATE.OUT.all", &json!({ "config": { "durable_name": "all", "ack_policy": "all" } }));
    let read = home.pull("OUT", "all", 1);
    let answer = home.publish_with("out", &acks(&[&read[0]]), "");
    assert!(answer["error"]["description"].as_str().unwrap().contains("explicit"), "{answer}");
}

/// Agent that lacks one of three rights.
struct Lacks(&'static str);

impl Permissions for Lacks {
    fn is_own(&self) -> bool {
        self.0 != "own"
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        self.0 != "read"
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        self.0 != "write"
    }
}

#[test]
fn a_publish_acknowledges_only_with_the_rights_of_a_worker() {
    let (mut home, jobs) = with_jobs(1);
    for right in ["own", "read", "write"] {
        home.permissions = Arc::new(Lacks(right));
        assert_eq!(home.publish_with("out", &acks(&[&jobs[0]]), "")["error"]["code"], 403, "{right}");
    }
    home.permissions = Arc::new(All);
    assert_eq!(counts(&mut home), [1, 0]);
}

#[test]
fn workers_can_empty_a_queue_that_is_full() {
    let (mut home, jobs) = with_jobs(3);
    home.keeper.quota.bytes = home.keeper.catalog.tenant.bytes;
    assert_eq!(home.publish_with("out", "", "")["error"]["err_code"], 10002);
    assert_eq!(home.publish_with("out", &acks(&[&jobs[0]]), "")["seq"], 1);
    assert_eq!(home.publish_with("out", &acks(&[&jobs[1]]), &"x".repeat(99))["error"]["err_code"], 10002);

    home.keeper.quota.bytes = u64::MAX;
    let full = json!({ "name": "Q", "subjects": ["q"], "retention": "workqueue", "discard": "new", "max_msgs": 2 });
    home.ask("STREAM.UPDATE.Q", &full);
    assert_eq!(home.publish_with("q", "", "")["error"]["err_code"], 10077);
    assert_eq!(home.publish_with("q", &acks(&[&jobs[2]]), "next")["seq"], 4);
    assert_eq!(counts(&mut home), [2, 1]);
}

#[test]
fn jobs_in_any_blocks_of_the_index_are_finished_in_one_step() {
    for last in [6 * INDEX_BLOCK - 2, 6 * INDEX_BLOCK - 1, 6 * INDEX_BLOCK] {
        let (mut home, jobs) = with_jobs(last);
        // Each open job is alone in its block, and a deleted block follows. So each removal must search for the next
        // job.
        let is_open = |index: usize| index as u64 % (2 * INDEX_BLOCK) == 5;
        for (_, job) in jobs.iter().enumerate().filter(|(index, _)| !is_open(*index)) {
            assert!(home.ack(job, ""));
        }
        let open: Vec<_> = jobs.iter().enumerate().filter(|(index, _)| is_open(*index)).map(|(_, job)| job).collect();
        home.restart();
        home.is_cold = true;
        home.read_bytes = 1;
        assert_eq!(home.publish_with("q", &acks(&open), "next")["seq"], last + 1);
        assert_eq!(payloads(&home.pull("Q", "w", 5)), ["next"]);
    }
}

#[test]
fn the_jobs_of_a_publish_are_read_together() {
    let mut home = queue(json!({ "max_ack_pending": 10_000 }));
    home.create("OUT", json!({ "subjects": ["out"] }));
    costs::fill(&mut home, (0..2 * 64 * INDEX_BLOCK).map(|_| "q".to_owned()));
    let jobs = home.pull("Q", "w", 2 * 64 * INDEX_BLOCK);
    // From the last to the first, no read of a range brings the block of the next job.
    let chosen: Vec<_> = jobs.iter().rev().step_by(128).collect();
    home.keeper.cache.evict();
    home.reads = 0;
    assert_eq!(home.publish_with("out", &acks(&chosen), "result")["seq"], 1);
    assert!(chosen.len() == 64 && home.reads <= 4, "{} reads", home.reads);
}

#[test]
fn a_publish_finishes_a_job_and_cancels_the_schedule_before_it_in_one_step() {
    let mut home = Home::new();
    home.create("Q", json!({ "subjects": ["q.*"], "retention": "workqueue", "allow_msg_schedules": true }));
    let config = json!({ "durable_name": "w", "ack_policy": "explicit", "filter_subject": "q.job" });
    home.ask("CONSUMER.CREATE.Q.w", &json!({ "config": config }));
    home.publish_with("q.plan", "Nats-Schedule: @every 1h\r\nNats-Schedule-Target: q.job", "");
    costs::fill(&mut home, (0..6 * INDEX_BLOCK).map(|_| "q.job".to_owned()));
    let jobs = home.pull("Q", "w", 4 * INDEX_BLOCK);
    for job in &jobs[1..] {
        assert!(home.ack(job, ""));
    }
    home.restart();
    home.is_cold = true;
    home.read_bytes = 1;
    let headers = format!("{}\r\nNats-Schedule-Next: purge\r\nNats-Scheduler: q.plan", acks(&[&jobs[0]]));
    assert_eq!(home.publish_with("q.done", &headers, "")["seq"], 6 * INDEX_BLOCK + 2);
    assert_eq!(home.ask("STREAM.INFO.Q", &json!({}))["state"]["first_seq"], 4 * INDEX_BLOCK + 2);
}
