//! `glocal stream pull` at a broker that is not the home, while one of the two is down.

use std::process::Stdio;

use glocal_client::Publish;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, BufReader, Lines};

use super::{Queue, STREAM, SUBJECT, as_alice};
use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Process, REGION_A};
use crate::support::{eventually, reserved_address, soon};

async fn next(lines: &mut Lines<impl AsyncBufRead + Unpin>) -> String {
    soon("a line", lines.next_line()).await.unwrap().expect("the follower to run")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_waits_for_the_home_at_its_start_and_outlasts_its_own_broker() {
    let fabric = Fabric::new();
    fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &format!("id = \"tenantA\"\nhome = \"{GLOBAL}\"")));
    let bridge = reserved_address();
    let port = reserved_address().port().to_string();
    fabric.point(REGION_A, bridge);
    let start_home = || Process::start_with(&fabric, GLOBAL, &[("bridge_port", &bridge.port().to_string())], &[]);
    let start_own = || Process::start_with(&fabric, REGION_A, &[("broker_port", &port)], &[]);
    let reach = async |own: &Process| {
        let queue = Queue::connect(&fabric, own, "alice").await;
        queue.served().await;
        queue
    };
    let mut home = start_home();
    let mut own = start_own();
    let alice = reach(&own).await;
    alice.create_stream().await.unwrap();
    alice.set_lease(1000).await;
    alice.0.publish(Publish::new(SUBJECT, "before")).await.unwrap();
    home.kill();
    own.kill();

    own = start_own();
    let mut command = as_alice(&fabric, &own, &format!("pull {STREAM} --ack --follow --raw"));
    let mut follower = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut jobs = BufReader::new(follower.stdout.take().unwrap()).lines();
    let mut notes = BufReader::new(follower.stderr.take().unwrap()).lines();
    assert_eq!(next(&mut notes).await, "note: the home of the streams does not answer; waiting for it");
    let cause = next(&mut notes).await;
    assert!(cause.contains(&format!("the broker {GLOBAL} is out of reach")), "{cause}");
    let _home = start_home();
    assert_eq!(next(&mut jobs).await, "before");
    assert_eq!(next(&mut notes).await, "note: the home answers again");
    let alice = reach(&own).await;
    eventually("the acknowledgement", async || (alice.served().await["messages"] == 0).then_some(())).await;

    own.kill();
    assert_eq!(next(&mut notes).await, format!("note: the connection to the broker {REGION_A} is lost; reconnecting"));
    own = start_own();
    reach(&own).await.0.publish(Publish::new(SUBJECT, "after")).await.unwrap();
    assert_eq!(next(&mut jobs).await, "after");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_that_the_home_has_not_answered_reports_no_empty_queue() {
    let fabric = Fabric::new();
    fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &format!("id = \"tenantA\"\nhome = \"{GLOBAL}\"")));
    let bridge = reserved_address();
    fabric.point(REGION_A, bridge);
    let start_home = || Process::start_with(&fabric, GLOBAL, &[("bridge_port", &bridge.port().to_string())], &[]);
    let mut home = start_home();
    let own = Process::start(&fabric, REGION_A);
    let alice = Queue::connect(&fabric, &own, "alice").await;
    alice.served().await;
    alice.create_stream().await.unwrap();
    alice.set_lease(1000).await;

    let mut command = as_alice(&fabric, &own, &format!("pull {STREAM} --count 2 --wait 10m"));
    let puller = command.stderr(Stdio::piped()).spawn().unwrap();
    let is_waiting = async || alice.0.list_consumers(STREAM).await.ok()?.pop().filter(|info| info.num_waiting == 1);
    eventually("the pull", is_waiting).await;
    home.kill();
    let _home = start_home();
    let printed = String::from_utf8(soon("its end", puller.wait_with_output()).await.unwrap().stderr).unwrap();
    assert!(printed.contains("no reply in time"), "{printed}");
}
