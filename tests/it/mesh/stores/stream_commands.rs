//! The commands of `glocal stream` for tenants, two hops from the home. `docs/develop/streams.md` covers their ordinary
//! use.
//!
//! tier: complete

use std::process::Stdio;
use std::time::Duration;

use glocal_client::{Acknowledgement, ConsumerConfig, StreamError};
use glocal_core::limits::COMMAND_BATCH_MAX;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::support::fabric::Fabric;
use crate::support::node::{Mesh, REGION_B};
use crate::support::{TIMEOUT, eventually, soon};

/// Mesh in which tenantA has a home and tenantB has none. `andy` may not read `jobs.secret`.
struct Shell {
    mesh: Mesh,
    fabric: Fabric,
    agent: &'static str,
}

impl Shell {
    async fn start() -> Self {
        Self::with_quota("1 MiB").await
    }

    async fn with_quota(stream_bytes: &str) -> Self {
        let fabric = Fabric::new();
        let home = format!("id = \"tenantA\"\nhome = \"{REGION_B}\"\nstream_bytes = \"{stream_bytes}\"");
        let rule = "\n[[rule]]\ntenant = 'tenantA'\nagent = 'andy'\neffect = 'deny'\naccess = 'read'\nfilter = 'jobs.secret'\n";
        fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &home) + rule);
        let mesh = Mesh::start(&fabric).await;
        mesh.a.knows_way_to(&mesh.b, "tenantA").await;
        mesh.b.knows_way_to(&mesh.a, "tenantA").await;
        Self { mesh, fabric, agent: "alice" }
    }

    fn spawn(&self, line: &str) -> Child {
        let (cert, key) = self.fabric.agent_files(self.agent);
        let mut command = Command::new(env!("CARGO_BIN_EXE_glocal"));
        command.arg("stream").args(line.split(' ')).env_clear().kill_on_drop(true);
        command.env("GLOCAL_SERVER", self.mesh.a.at().native_tcp.to_string());
        command.env("GLOCAL_ROOT", cert.with_file_name("root.pem")).env("GLOCAL_CERT", cert).env("GLOCAL_KEY", key);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    /// Runs a command that must end with `code`. Returns its standard output, followed by its standard error.
    async fn run(&self, line: &str, input: &[u8], code: i32) -> Vec<u8> {
        let mut child = self.spawn(line);
        child.stdin.take().unwrap().write_all(input).await.unwrap();
        let output = soon(line, child.wait_with_output()).await.unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        [output.stdout, output.stderr].concat()
    }

    async fn ok(&self, line: &str) -> String {
        String::from_utf8(self.run(line, b"", 0).await).unwrap()
    }

    async fn json(&self, line: &str) -> Vec<Value> {
        self.ok(&format!("{line} --json")).await.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    }

    async fn fails(&self, line: &str, input: &[u8], error: &str, hint: &str) {
        let printed = String::from_utf8(self.run(line, input, 1).await).unwrap();
        let parts = printed.split_once("\nhint: ");
        assert!(
            parts.is_some_and(|(first, second)| first.contains(error) && second.contains(hint)),
            "{line}: {printed}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_next_step() {
    let mut shell = Shell::start().await;
    shell.ok("create jobs --queue --max-messages 2").await;
    shell.ok("create log").await;
    assert_eq!(shell.ok("create log --max-messages 0").await, "stream log exists\n");
    for (line, error, hint) in [
        ("put nosuch.a x", "no stream stores the subject 'nosuch.a'", "stream create nosuch"),
        ("put jobs x --in 1h --schedule other", "does not store the subject 'other'", "--schedule"),
        ("pull nosuch", "nosuch: stream not found", "stream list"),
        ("pull jobs -c nosuch", "jobs/nosuch: consumer not found", "--consumer"),
        ("pull log", "log has no consumer", "create log --consumer"),
        ("pull jobs --wait 0", "had no message", "--follow"),
        ("get log 7", "no message found", "stream info"),
        ("create other --subject jobs.a", "overlap", "--subject"),
        ("create jobs --max-messages 3", "other settings: max_msgs", "--update"),
        ("create jobs --max-age 1s --duplicate-window 2s --update --yes", "window", "--duplicate-window"),
        ("create jobs --lease 1,2,3 --deliveries 2 --update", "backoff", "--deliveries"),
        ("put jobs x --every 10ms", "pattern", "at least 1s"),
        ("create jobs -c second", "consumer second", "--filter"),
    ] {
        shell.fails(line, b"", error, hint).await;
    }
    shell.fails("put jobs.secret --lines", b"a\nb\nc\n", "message 2\nerror: line 3: maximum messages", "is full").await;
    shell.run("put log", &vec![0; 600_000], 0).await;
    shell.fails("put log", &vec![0; 600_000], "(10002)", "stream usage").await;
    shell.ok("pause jobs --for 10h").await;
    shell.fails("pull jobs --wait 0", b"", "is paused for 10h", "--resume").await;
    shell.agent = "andy";
    for line in ["get jobs", "pull jobs"] {
        shell.fails(line, b"", "ermission", "rules").await;
    }
    shell.agent = "bob";
    for line in ["list", "put jobs x"] {
        shell.fails(line, b"", "no broker serves the streams of tenant 'tenantB'", "home = ").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_keep_their_order_across_batches_and_bytes_stay_unchanged() {
    let shell = Shell::start().await;
    shell.ok("create jobs --queue").await;
    let count = 2 * COMMAND_BATCH_MAX + 1;
    let lines: String = (0..count).map(|n| format!("{n}\n")).collect();
    for _ in 0..2 {
        shell.run("put jobs --lines --id file", lines.as_bytes(), 0).await;
    }
    assert_eq!(shell.ok("pull jobs --ack --raw --count 1000 --wait 0").await, lines);
    let usage = &shell.json("usage").await[0];
    assert_eq!((&usage["messages"], &usage["acknowledged"]), (&json!(0), &json!(count)));

    let bytes = b"\x1b[2J\n\xff";
    shell.run("put jobs.image -H Kind=png", bytes, 0).await;
    assert_eq!(shell.run("get jobs --last --raw", b"", 0).await, bytes);
    assert_eq!(shell.ok("get jobs").await, format!("{} jobs.image \\u{{1b}}[2J\\n\\xff\n", count + 1));
    let mut follower = shell.spawn("pull jobs --ack --follow --json");
    let mut printed = BufReader::new(follower.stdout.take().unwrap()).lines();
    let first = soon("the stored message", printed.next_line()).await.unwrap().unwrap();
    for member in [r#""headers":[["Kind","png"]],"#, r#""payload_base64":"G1sySgr/""#] {
        assert!(first.contains(member), "{first}");
    }
    shell.ok("put jobs.later tick --every 1s").await;
    let second = soon("the scheduled message", printed.next_line()).await.unwrap().unwrap();
    assert!(second.contains(r#""subject":"jobs.later""#), "{second}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_of_queues_and_logs_are_listed_and_delivered_again() {
    let shell = Shell::start().await;
    for (name, kind) in [("jobs", "--queue"), ("log", "-c reader")] {
        shell.ok(&format!("create {name} {kind} --deliveries 2")).await;
        shell.ok(&format!("put {name}.a bad")).await;
        for _ in 0..2 {
            assert!(shell.json(&format!("dead {name}")).await.is_empty());
            assert_eq!(shell.ok(&format!("pull {name} --nak --count 5 --wait 0")).await, format!("1 {name}.a bad\n"));
        }
        let dead = shell.ok(&format!("dead {name}")).await;
        assert!(dead.starts_with(&format!("1\t{name}.a\t2\t")) && dead.ends_with("\tbad\n"), "{dead}");
        assert_eq!(shell.json(&format!("redrive {name}")).await, [json!({"redriven": 1})]);
        assert_eq!(shell.json(&format!("pull {name} --nak --delay 1h --wait 0")).await[0]["deliveries"], 1);
        shell.fails(&format!("pull {name} --wait 0"), b"", "no message", "leased or delayed: 1").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_and_deletions_touch_only_the_named_parts() {
    let shell = Shell::start().await;
    let create = "create log --max-age 1h -c one --ordered --lease 1m,2m";
    shell.ok(create).await;
    assert_eq!(shell.ok(create).await, "stream log exists\nconsumer one exists\n");
    shell.ok("create log --max-bytes 4KiB -c one --lease 5m --update --yes").await;
    assert!(
        shell.ok("info log").await.contains("max-bytes\t4 KiB\nmax-age\t1h\nordered\tone\n\none\t0\t0\t0\t5m\t5\t")
    );
    shell.run("put log.a --lines", b"1\n2\n3\n4\n5\n", 0).await;
    shell.ok("put log.b 6").await;
    shell.ok("create log -c two --filter log.b").await;
    shell.run("pull log", b"", 2).await;
    assert_eq!(shell.ok("pull log -c one --raw -n 9 -w 0").await, "1\n6\n");
    assert_eq!(shell.ok("pull log -c two --raw -n 9 -w 0").await, "6\n");
    assert_eq!(shell.ok("get log --from 2 -n 2 --raw").await, "2\n3\n");
    for (line, left) in [
        ("delete log -c two --yes", "123456"),
        ("delete log --message 3", "12456"),
        ("purge log --yes --before 2", "2456"),
        ("purge log --yes --subject log.a --keep 1", "56"),
        ("purge log --yes", ""),
    ] {
        shell.ok(line).await;
        assert_eq!(shell.ok("get log --raw").await.replace('\n', ""), left, "{line}");
    }
    assert!(shell.ok("create log --subject log.> --subject more --update").await.contains("warning: consumers keep"));
    assert_eq!(shell.ok("metrics").await, "log\t-\t0\t-\t-\t-\t-\t-\t0s\nlog\tone\t-\t0\t0\t0\t0\t0\t0s\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_reports_stale_leases_and_reads_all_pages() {
    let shell = Shell::start().await;
    shell.ok("create jobs --queue").await;
    shell.ok("put jobs x").await;
    let streams = shell.fabric.client(shell.mesh.a.at(), "alice").await.streams(TIMEOUT);
    let take = async || streams.pull("jobs", "workers", 1, TIMEOUT).await.unwrap().next().await.unwrap().unwrap();
    let first = take().await;
    streams.acknowledge(&first, Acknowledgement::InProgress).await.unwrap();
    streams.acknowledge(&first, Acknowledgement::Retry(Duration::ZERO)).await.unwrap();
    let second = take().await;
    assert_eq!(streams.acknowledge(&first, Acknowledgement::Done).await, Err(StreamError::Stale));
    assert_eq!(streams.acknowledge(&second, Acknowledgement::Done).await, Ok(()));

    // A page has 256 consumers.
    let create = async |n| {
        streams.api("CONSUMER.CREATE.jobs-dead", json!({"config": {"durable_name": format!("c{n:03}")}})).await
    };
    futures_util::future::try_join_all((0..260).map(create)).await.unwrap();
    let all = streams.list("CONSUMER.LIST.jobs-dead", "consumers").await.unwrap();
    assert_eq!((all.len(), &all[259]["name"]), (260, &json!("c259")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_syncs_keeps_the_other_settings_and_adds_no_stream() {
    let shell = Shell::start().await;
    shell.ok("create jobs --queue --ordered").await;
    shell.ok("create jobs --sync acks --update").await;
    assert!(shell.ok("info jobs").await.contains("ordered\tworkers\nsync-acks\tworkers\n"));
    let metadata =
        json!({ "glocal.dead_letter": "jobs-dead", "glocal.max_ack_pending_per_subject": "1", "glocal.sync": "acks" });
    assert_eq!(shell.json("info jobs").await[0]["consumers"][0]["config"]["metadata"], metadata);
    shell.run("create jobs --sync never --update", b"", 2).await;

    shell.ok("create plain --queue --no-consumer").await;
    let streams = shell.fabric.client(shell.mesh.a.at(), "alice").await.streams(TIMEOUT);
    streams.create_consumer("plain", &ConsumerConfig::durable("workers")).await.unwrap();
    assert!(!shell.ok("create plain --sync none --update").await.contains("plain-dead"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_create_leaves_nothing_and_changes_nothing() {
    let shell = Shell::start().await;
    shell.fails("create jobs --queue --lease 1,2,3 --deliveries 2", b"", "backoff", "--deliveries").await;
    assert!(shell.json("list").await.is_empty());
    shell.ok("create jobs --queue --lease 1s,10s,1m --deliveries 3 --max-messages 5").await;
    shell.fails("create jobs --max-messages 9 --deliveries 2 --update --yes", b"", "backoff", "--deliveries").await;
    assert_eq!(shell.json("list").await[0]["config"]["max_msgs"], 5);
    shell.ok("create log").await;
    shell.run("put log --lines", b"1\n2\n3\n", 0).await;
    let update = "create log --update --yes --max-messages 1 --lease 1,2,3 --deliveries";
    shell.fails(&format!("{update} 2"), b"", "backoff", "--deliveries").await;
    assert_eq!(shell.ok("get log").await.lines().count(), 3);
    assert!(shell.ok(&format!("{update} 3")).await.starts_with("updated stream log"));
    assert_eq!(shell.ok("get log").await.lines().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_messages_are_shown_by_every_command() {
    let shell = Shell::with_quota("10 MiB").await;
    shell.ok("create jobs --queue").await;
    // The first one moves to the dead letters. The second one has no room for their headers, and stays in place.
    for (seq, bytes) in [(1, 900_000), (2, 1024 * 1024)] {
        let payload: String = (b'a'..=b'w').map(char::from).cycle().take(bytes).collect();
        shell.run("put jobs.large", payload.as_bytes(), 0).await;
        assert!(shell.ok(&format!("get jobs {seq} --raw")).await == payload);
        assert!(shell.ok("pull jobs --raw --term large --wait 30s").await == payload);
        let dead = shell.json("dead jobs").await;
        assert!(dead.iter().any(|dead| dead["seq"] == seq && dead["payload"] == *payload));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_keeps_its_leases_while_its_reader_waits() {
    const JOBS: usize = 40;
    let shell = Shell::start().await;
    shell.ok("create jobs --queue --lease 3s").await;
    // Eight of these lines fill a pipe.
    let lines: String = (0..JOBS).map(|number| format!("{number:08000}\n")).collect();
    shell.run("put jobs --lines", lines.as_bytes(), 0).await;
    let mut follower = shell.spawn("pull jobs --ack --follow --json");
    let mut printed = BufReader::new(follower.stdout.take().unwrap()).lines();
    for seq in 1..=JOBS {
        let job: Value = serde_json::from_str(&soon("a job", printed.next_line()).await.unwrap().unwrap()).unwrap();
        assert_eq!((&job["seq"], &job["deliveries"]), (&json!(seq), &json!(1)));
        if seq == 1 {
            // The reader stops for longer than a lease.
            tokio::time::sleep(Duration::from_secs(5)).await;
            let info = shell.fabric.client(shell.mesh.a.at(), "alice").await.streams(TIMEOUT);
            let info = info.api("CONSUMER.INFO.jobs.workers", json!({})).await.unwrap();
            assert!(info["num_pending"].as_u64() > Some(0), "it has taken more than it can finish: {info}");
        }
    }
    let is_empty = async || (shell.json("usage").await[0]["messages"] == 0).then_some(());
    eventually("all acknowledgements", is_empty).await;
    assert_eq!(shell.json("usage").await[0]["delivered"], JOBS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipe_that_closes_loses_no_job_and_leaves_no_lease() {
    let shell = Shell::start().await;
    shell.ok("create jobs --queue --lease 1h").await;
    shell.run("put jobs --lines", b"one\ntwo\nthree\nfour\n", 0).await;
    let mut worker = shell.spawn("pull jobs --ack --raw --follow");
    let mut pipe = worker.stdout.take().unwrap();
    // The reader takes the first job and one byte of the second.
    soon("the first bytes", pipe.read_exact(&mut [0; 5])).await.unwrap();
    drop(pipe);
    assert!(soon("the end of the worker", worker.wait()).await.unwrap().success());
    // A parent may also wait first, and read afterwards.
    let mut rest = shell.spawn("pull jobs --ack --raw --count 9 --wait 0");
    assert!(soon("the end of an unread command", rest.wait()).await.unwrap().success());
    assert_eq!(rest.wait_with_output().await.unwrap().stdout, b"two\nthree\nfour\n");
    shell.ok("put jobs last").await;
    let mut idle = shell.spawn("pull jobs --ack --raw --follow");
    soon("the job", idle.stdout.take().unwrap().read_exact(&mut [0; 5])).await.unwrap();
    assert!(soon("the end of an idle follower", idle.wait()).await.unwrap().success());
    assert_eq!(shell.json("usage").await[0]["messages"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_batch_is_fetched_while_the_output_waits_and_is_given_back_if_the_pipe_closes() {
    // The first batch of such jobs is larger than a pipe.
    const JOB_BYTES: usize = 16 * 1024;
    const JOBS: u64 = 40;
    let shell = Shell::start().await;
    shell.ok("create jobs --queue --lease 1h").await;
    let lines: String = (0..JOBS).map(|_| "x".repeat(JOB_BYTES) + "\n").collect();
    shell.run("put jobs --lines", lines.as_bytes(), 0).await;

    let mut worker = shell.spawn("pull jobs --ack --raw --count 1000");
    let are_all_leased = async || (shell.json("usage").await[0]["delivered"] == JOBS).then_some(());
    eventually("the second batch", are_all_leased).await;
    drop(worker.stdout.take());
    soon("the end of the worker", worker.wait()).await.unwrap();

    let acknowledged = shell.json("usage").await[0]["acknowledged"].as_u64().unwrap();
    assert!(acknowledged < 8, "{acknowledged} jobs do not fit into a pipe");
    let rest = shell.json("pull jobs --ack --count 1000").await;
    let sequences: Vec<_> = rest.iter().map(|job| job["seq"].as_u64().unwrap()).collect();
    assert_eq!(sequences, Vec::from_iter(acknowledged + 1..=JOBS));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_lowers_the_window_and_a_lease_of_zero_is_refused() {
    let shell = Shell::start().await;
    shell.ok("create jobs --queue").await;
    for (flags, seconds) in [("--max-age 1m", 60_u64), ("--max-age 30s --queue", 30), ("--max-age 1h", 30)] {
        shell.ok(&format!("create jobs --update --yes {flags}")).await;
        assert_eq!(shell.json("list").await[0]["config"]["duplicate_window"], seconds * 1_000_000_000);
    }
    for lease in ["0s", "1s,0"] {
        let printed = shell.run(&format!("create jobs --update --lease {lease}"), b"", 2).await;
        assert!(String::from_utf8(printed).unwrap().contains("longer than 0"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_names_the_stream_that_is_full() {
    let shell = Shell::start().await;
    shell.ok("create jobs --queue --max-messages 1").await;
    shell.ok("put jobs bad").await;
    shell.ok("pull jobs --term bad").await;
    shell.ok("put jobs good").await;
    shell.fails("redrive jobs", b"", "error: jobs: maximum messages", "is full").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_schedules_of_all_agents_and_streams_are_listed_and_can_be_cancelled() {
    let mut shell = Shell::start().await;
    for stream in ["bells", "clocks"] {
        shell.ok(&format!("create {stream}")).await;
    }
    assert!(shell.ok("schedules").await.contains("no schedules"));
    shell.ok("put bells.once x --in 1h").await;
    shell.agent = "andy";
    shell.ok("put clocks.tick x --every 1h --schedule clocks-scheduled.tick").await;

    shell.agent = "alice";
    let listed = shell.json("schedules").await;
    assert_eq!(listed.iter().map(|one| one["target"].clone()).collect::<Vec<_>>(), ["bells.once", "clocks.tick"]);
    let row = shell.ok("schedules clocks").await;
    assert!(row.starts_with("clocks\t1\tclocks-scheduled.tick\t@every 3600000ms\tclocks.tick\t"), "{row}");
    shell.ok("delete clocks --message 1 --yes").await;
    assert_eq!(shell.json("schedules").await, listed[..1]);
}
