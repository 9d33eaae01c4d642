//! The store behind brokers in separate processes: crashes, failing disks and clocks, encryption, and the operator's
//! commands.
//!
//! tier: complete

mod at_rest;
mod commands;
mod cost;
mod crashes;
mod damage;
mod failures;
mod losses;
mod outages;
mod readers;

use std::path::PathBuf;

use glocal_client::{Acknowledgement, Publish, Pulled, StreamError, Streams};
use serde_json::{Value, json};

use crate::support::fabric::Fabric;
use crate::support::node::{Process, REGION_A, http};
use crate::support::{TIMEOUT, eventually, message};

const STREAM: &str = "secret-stream";
const CONSUMER: &str = "secret-consumer";
const SUBJECT: &str = "secret-subject";
const UNAVAILABLE: u64 = 10008;
const DISK_FULL: u64 = 10047;

/// Returns a fabric with one broker, which is the home of alice's and bob's tenants.
fn single() -> Fabric {
    let mut plan = format!(
        "fabric = \"trial\"\noperator = \"operator\"\n[[region]]\nname = \"region-a\"\n\
         [[node]]\nname = \"{REGION_A}\"\nrole = \"region\"\nhosts = [\"localhost\", \"127.0.0.1\"]\n\
         listen = \"127.0.0.1\"\nbroker_port = 0\nquic_port = 0\nbridge_port = 0\nops_listen = \"127.0.0.1:0\"\n"
    );
    for (agent, tenant) in [("alice", "tenantA"), ("bob", "tenantB")] {
        plan += &format!("[[tenant]]\nid = \"{tenant}\"\nregions = [\"region-a\"]\n");
        plan += &format!("[[agent]]\nname = \"{agent}\"\nregion = \"region-a\"\ntenant = \"{tenant}\"\n");
    }
    Fabric::planned(plan)
}

fn state_dir(fabric: &Fabric) -> PathBuf {
    fabric.node_dir(REGION_A).join("state")
}

/// One agent's access to the work queue of its tenant. Jobs are numbers.
#[derive(Clone)]
struct Queue(Streams);

impl Queue {
    async fn connect(fabric: &Fabric, node: &Process, agent: &str) -> Self {
        Self(fabric.client(&node.at, agent).await.streams(TIMEOUT))
    }

    async fn create(fabric: &Fabric, node: &Process, agent: &str) -> Self {
        let queue = Self::connect(fabric, node, agent).await;
        queue.create_stream().await.unwrap();
        queue.set_lease(600_000).await;
        queue
    }

    async fn create_stream(&self) -> Result<Value, StreamError> {
        let config = json!({ "name": STREAM, "subjects": [SUBJECT], "retention": "workqueue" });
        self.0.api(&format!("STREAM.CREATE.{STREAM}"), config).await
    }

    async fn set_lease(&self, millis: u64) {
        let config = json!({ "durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": millis * 1_000_000 });
        let request = json!({ "stream_name": STREAM, "config": config });
        self.0.api(&format!("CONSUMER.CREATE.{STREAM}.{CONSUMER}"), request).await.unwrap();
    }

    /// Stores a job, and returns its sequence.
    async fn put(&self, number: u64) -> Result<u64, StreamError> {
        Ok(self.0.publish(job(number)).await?.seq)
    }

    async fn put_all(&self, numbers: std::ops::Range<u64>) {
        let mut sent = Vec::new();
        for number in numbers {
            sent.push(self.0.send(job(number)).await.unwrap());
        }
        for storing in sent {
            storing.stored().await.unwrap();
        }
    }

    /// Leases jobs that are ready, and checks their content.
    async fn take(&self, batch: usize) -> Result<Vec<(u64, Pulled)>, StreamError> {
        let mut pull = self.0.pull(STREAM, CONSUMER, batch, std::time::Duration::ZERO).await?;
        let mut jobs = Vec::new();
        while let Some(pulled) = pull.next().await? {
            let text = std::str::from_utf8(pulled.message.payload()).unwrap();
            let number = text.split(' ').next().unwrap().parse().unwrap();
            assert!(text == payload(number), "job {number} is damaged");
            jobs.push((number, pulled));
        }
        Ok(jobs)
    }

    async fn finish(&self, pulled: &Pulled) -> Result<(), StreamError> {
        self.0.acknowledge(pulled, Acknowledgement::Done).await
    }

    /// Acknowledges all jobs that are ready, and returns them.
    async fn drain(&self) -> Vec<u64> {
        let mut numbers = Vec::new();
        loop {
            let mut finishing = tokio::task::JoinSet::new();
            for (number, pulled) in self.take(100).await.unwrap() {
                let queue = self.clone();
                finishing.spawn(async move { queue.finish(&pulled).await.unwrap() });
                numbers.push(number);
            }
            if finishing.join_all().await.is_empty() {
                return numbers;
            }
        }
    }

    async fn usage(&self) -> Result<Value, StreamError> {
        self.0.api("USAGE", Value::Null).await
    }

    async fn served(&self) -> Value {
        eventually("the home to serve the tenant", async || self.usage().await.ok()).await
    }
}

/// Returns about 250 bytes, 9 kB or 30 kB.
fn payload(number: u64) -> String {
    format!("{number:09} secret-payload ").repeat([10, 360, 360, 1200][(number % 4) as usize])
}

fn job(number: u64) -> Publish {
    let mut publish = Publish::new(SUBJECT, payload(number));
    publish.headers.add("Nats-Msg-Id", &format!("secret-id-{number}")).unwrap();
    publish
}

/// Returns the number of the home's error, or 0 for success.
#[track_caller]
fn code<T>(result: Result<T, StreamError>) -> u64 {
    match result {
        Ok(_) => 0,
        Err(StreamError::Refused { err_code, .. }) => err_code,
        Err(error) => panic!("no answer of the home: {error}"),
    }
}

async fn readiness(node: &Process, status: u16, reason: &str) {
    let ask = async || http(node.at.ops?, "/readyz").filter(|answer| answer.0 == status && answer.1.contains(reason));
    eventually(&format!("/readyz to answer {status} {reason}"), ask).await;
}

async fn unstored_traffic_continues(fabric: &Fabric, node: &Process) {
    use glocal_core::name::Class;
    for agent in ["alice", "bob"] {
        let sender = fabric.client(&node.at, agent).await;
        let receiver = fabric.client(&node.at, agent).await;
        let mut news = receiver.subscribe("news", None).await.unwrap();
        for class in [Class::Live, Class::Ctrl, Class::Bulk] {
            sender.publish_with(Publish { class: Some(class), ..Publish::new("news", "hello") }).await.unwrap();
            assert_eq!(message(&mut news).await.payload(), b"hello");
        }
    }
}

/// Returns the command `glocal stream …` of alice at a broker.
fn as_alice(fabric: &Fabric, node: &Process, arguments: &str) -> tokio::process::Command {
    let (cert, key) = fabric.agent_files("alice");
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_glocal"));
    command.arg("stream").args(arguments.split(' ')).env_clear().kill_on_drop(true);
    command.env("GLOCAL_SERVER", node.at.native_tcp.to_string()).env("GLOCAL_ROOT", cert.with_file_name("root.pem"));
    command.env("GLOCAL_CERT", cert).env("GLOCAL_KEY", key);
    command
}

/// Runs `glocal …` in the directory of the broker in region-a, and returns its standard output.
async fn printed(fabric: &Fabric, arguments: &str) -> String {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_glocal"));
    command.args(arguments.split(' ')).current_dir(fabric.node_dir(REGION_A)).kill_on_drop(true);
    String::from_utf8(crate::support::soon(arguments, command.output()).await.unwrap().stdout).unwrap()
}

/// Runs `glocal stream …` as the operator of a broker, in the fabric's directory. An error has the command's complaint.
async fn operate(fabric: &Fabric, node: &str, arguments: &str) -> Result<(), String> {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_glocal"));
    command.arg("stream").args(arguments.split(' ')).arg("--state-dir").arg(fabric.node_dir(node).join("state"));
    let output = crate::support::soon(arguments, command.current_dir(fabric.path()).kill_on_drop(true).output());
    let output = output.await.unwrap();
    output.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
}
