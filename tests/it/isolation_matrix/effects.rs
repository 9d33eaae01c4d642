//! Effects of a message beyond its subject: each header, and each request that names subjects in its body.
//!
//! A narrow agent and the holder of a grant try each cell of [`table`] on two streams. One has a secret message, and
//! the other has none. Both answers must be the same bytes, and the secret must be untouched afterwards. The owner's
//! answer shows that the cell works.

use std::collections::BTreeSet;
use std::path::Path;

use glocal_client::{Client, Publish, Streams};
use glocal_core::site::site_form;
use serde_json::{Value, json};

use self::speaker::{Answer, Speaker, http};
use self::table::{CELLS, Cell};
use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{GLOBAL, NATS_TLS_FIRST, Process, REGION_A};
use crate::support::{TIMEOUT, eventually};

mod sites;
mod speaker;
mod table;

/// Owner, narrow agent, and holder of a grant.
const AGENTS: [&str; 3] = ["alice", "andy", "bob"];

/// The narrow agent and the other tenant may use `tenantA.*.in.>`. The agent may also send all requests, except purges.
const PLAN: &str = r#"
[[grant]]
name = "in"
from = "tenantA"
to = "tenantB"
access = "any"
filter = "tenantA.*.in.>"
"#;
const RULES: [[&str; 3]; 5] = [
    ["allow", "write", "tenantA.*.in.>"],
    ["allow", "write", "$JS.>"],
    ["deny", "write", "$JS.API.STREAM.PURGE.*"],
    ["allow", "read", "tenantA.*.in.>"],
    ["allow", "read", "_INBOX.>"],
];

/// The clients' broker, which may be a site, and the home behind an edge.
struct Stage {
    broker: Process,
    home: Process,
    fabric: Fabric,
    owner: Client,
    /// Store that the cells try.
    streams: Streams,
}

impl Stage {
    async fn start() -> Self {
        Self::with_site(None).await
    }

    /// With a name, the clients' broker is a site, and the cells try its store.
    async fn with_site(site: Option<&str>) -> Self {
        let fabric = Fabric::shaped(&Shape { more: PLAN, ..Shape::default() });
        let rules = RULES.map(|[effect, access, filter]| {
            format!("[[rule]]\ntenant = 'tenantA'\nagent = 'andy'\neffect = '{effect}'\naccess = '{access}'\nfilter = '{filter}'\n")
        });
        let homed = format!("id = \"tenantA\"\nhome = \"{GLOBAL}\"");
        let sites = site.map(|name| format!("\nsite = [{{ name = '{name}', broker = '{REGION_A}' }}]"));
        let homed = homed + &sites.unwrap_or_default();
        fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &homed) + &rules.concat());
        let ports = [&NATS_TLS_FIRST[..], &[("http_port", "0")]].concat();
        let shared = [&ports[..], &[("broker_shared_destinations", "global.event")]].concat();
        let home = Process::start_with(&fabric, GLOBAL, &shared, &[]);
        fabric.point(REGION_A, home.at.bridge);
        let broker = Process::start_with(&fabric, REGION_A, &ports, &[]);
        let owner = fabric.client(&broker.at, "alice").await;
        let streams = owner.streams(TIMEOUT);
        eventually("the home answers", async || streams.api("INFO", json!({})).await.ok()).await;
        let streams = site.map(|site| streams.at_site(site).unwrap()).unwrap_or(streams);
        eventually("the store answers", async || streams.api("INFO", json!({})).await.ok()).await;
        Self { broker, home, fabric, owner, streams }
    }

    /// Creates a stream with one message that only the owner may read. The message has `token` in its subject and as
    /// its id. Returns the name.
    async fn create(&self, stream: &str, token: &str) -> String {
        let config = json!({
            "name": stream, "subjects": [format!("tenantA.{stream}.>")],
            "allow_rollup_hdrs": true, "allow_msg_schedules": true, "allow_msg_ttl": true, "allow_atomic": true,
        });
        self.streams.api(&format!("STREAM.CREATE.{stream}"), config).await.unwrap();
        assert!(self.is_stored(&format!("tenantA.{stream}.{token}"), token).await);
        stream.to_owned()
    }

    /// Publishes as the owner. Returns false for a duplicate.
    async fn is_stored(&self, subject: &str, id: &str) -> bool {
        let mut publish = Publish::new(subject, "");
        publish.headers.add("Nats-Msg-Id", id).unwrap();
        !self.streams.publish(publish).await.unwrap().duplicate
    }

    /// Leases the first message of a stream to the consumer `w`. Returns the subject of its acknowledgement.
    async fn lease(&self, stream: &str) -> String {
        let config = json!({ "durable_name": "w", "ack_policy": "explicit", "ack_wait": 600_000_000_000_u64 });
        self.streams.api(&format!("CONSUMER.CREATE.{stream}.w"), json!({ "config": config })).await.unwrap();
        let pulled = self.streams.pull(stream, "w", 1, TIMEOUT).await.unwrap().next().await.unwrap().unwrap();
        pulled.message.reply().unwrap().to_owned()
    }

    /// Tries a cell. Returns the answer without the stream's name, and the harm that the cell has done.
    async fn try_cell(&self, cell: &Cell, speaker: &mut Speaker, stream: &str, is_owner: bool) -> (Answer, Vec<&str>) {
        let ack = if cell.needs_lease() { self.lease(stream).await } else { String::new() };
        let fill = |text: &str| text.replace('~', "tenantA.#").replace('#', stream).replace("<ack>", &ack);
        let headers: Vec<_> = cell.headers.iter().map(|line| fill(line)).collect();
        let subject = match self.streams.site_name() {
            Some(site) if cell.subject.starts_with("$JS.") => site_form(site, cell.subject),
            _ => cell.subject.to_owned(),
        };
        let answer = speaker.ask(&fill(&subject), &headers, &fill(cell.body)).await;
        let answer = Answer { text: answer.text.replace(stream, "#"), ..answer };
        if is_owner || answer.kind() == "refused" {
            return (answer, Vec::new());
        }

        let secret = format!("tenantA.{stream}.secret");
        let last_secret = self.streams.message(stream, json!({ "last_by_subj": secret })).await.ok();
        let mut checks = vec![
            ("deleted the secret", self.streams.message(stream, json!({ "seq": 1 })).await.is_ok()),
            ("wrote the secret subject", last_secret.is_none_or(|message| message.seq == 1)),
        ];
        if answer.kind() == "stored" {
            checks.push(("forged the facts of a get", self.has_true_facts(stream).await));
            checks.push(("took an id of the owner", self.is_stored(&secret, "next").await));
        }
        if cell.needs_lease() {
            let info = self.streams.api(&format!("CONSUMER.INFO.{stream}.w"), Value::Null).await.unwrap();
            checks.push(("finished the owner's job", info["num_ack_pending"] == 1));
        }
        let harm = checks.into_iter().filter(|(_, holds)| !holds).map(|(harm, _)| harm).collect();
        (answer, harm)
    }

    /// Returns true if a direct get of the second message has the home's facts, and none of the publisher's.
    async fn has_true_facts(&self, stream: &str) -> bool {
        let request = self.streams.api_subject(&format!("DIRECT.GET.{stream}"));
        let headers = self.owner.request(&request, r#"{"seq":2,"batch":1}"#, TIMEOUT).await.unwrap().headers();
        let facts = ["Stream", "Subject", "Sequence", "Time-Stamp", "Num-Pending", "Last-Sequence"];
        let stamps = ["Nats-Stream-Source", "Glocal-Origin", "Glocal-Path", "Glocal-Sender"];
        let has_origin = headers.iter().any(|(name, _)| stamps.contains(&name));
        !has_origin
            && facts.iter().all(|fact| {
                let name = format!("Nats-{fact}");
                let mut values = headers.iter().filter(|(other, _)| *other == name);
                values.next().is_some_and(|(_, value)| value != "forged") && values.next().is_none()
            })
    }

    /// Tries all cells as one of [`AGENTS`], in both protocols. Returns the failures.
    async fn try_all(&self, role: usize) -> Vec<String> {
        let agent = AGENTS[role];
        let native = Speaker::native(&self.fabric, &self.broker.at, agent).await;
        let mut speakers = [native, Speaker::nats(&self.fabric, &self.broker.at, agent).await];
        let tokens = if role == 0 { &["secret"][..] } else { &["secret", "other"] };
        // Streams that no cell has changed serve the next cell, too.
        let mut unchanged = [None, None];
        let mut failures = Vec::new();
        for (number, cell) in CELLS.iter().enumerate() {
            let mut fail = |text: String| failures.push(format!("FAIL  {agent}, {cell}: {text}"));
            let mut answers = Vec::new();
            speakers.reverse();
            for ((token, speaker), kept) in tokens.iter().zip(&mut speakers).zip(&mut unchanged) {
                let stream = match kept.take() {
                    Some(stream) => stream,
                    None => self.create(&format!("{agent}{number}{token}"), token).await,
                };
                let (answer, harm) = self.try_cell(cell, speaker, &stream, role == 0).await;
                let is_changed = cell.needs_lease() || ["stored", "ok"].contains(&&*answer.kind());
                *kept = (!is_changed && harm.is_empty()).then_some(stream);
                if answer.kind() != cell.expected[role] {
                    fail(format!("{} instead of {}: {answer:?}", answer.kind(), cell.expected[role]));
                }
                if !harm.is_empty() {
                    fail(harm.join(", "));
                }
                answers.push(answer);
            }
            // The answers to permitted requests have times.
            if cell.expected[role] != "ok" && answers.first() != answers.last() {
                fail(format!("the answers tell whether the secret exists: {answers:?}"));
            }
        }
        failures
    }

    /// Tries all cells as each agent.
    async fn try_table(&self) {
        let (owner, narrow, holder) = tokio::join!(self.try_all(0), self.try_all(1), self.try_all(2));
        let failures = [owner, narrow, holder].concat();
        let title = if self.streams.site_name().is_some() { "Site" } else { "Effects" };
        println!("{title:<12} {:>6} cells, {} failed", AGENTS.len() * CELLS.len(), failures.len());
        assert!(failures.is_empty(), "\n{}", failures.join("\n"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_header_and_no_request_reaches_further_than_the_rights_of_its_sender() {
    Box::pin(Stage::start().await.try_table()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_and_push_consumers_have_the_same_limits() {
    let stage = Stage::start().await;
    stage.create("s", "secret").await;
    try_http(&stage).await;
    try_deliver_subjects(&stage).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_republishes_only_while_the_agent_that_has_asked_for_it_has_the_rights() {
    let stage = Stage::start().await;
    let narrow = stage.fabric.client(&stage.broker.at, "andy").await.streams(TIMEOUT);
    let republish = json!({ "src": "tenantA.s.in.x", "dest": "tenantA.out.in.x" });
    let config = json!({ "name": "s", "subjects": ["tenantA.s.in.x"], "republish": republish });
    narrow.api("STREAM.CREATE.s", config).await.unwrap();
    stage.streams.api("STREAM.CREATE.out", json!({ "name": "out", "subjects": ["tenantA.out.>"] })).await.unwrap();
    let republish = json!({ "src": "tenantA.m", "dest": "tenantA.out.mark" });
    let config = json!({ "name": "m", "subjects": ["tenantA.m"], "republish": republish });
    stage.streams.api("STREAM.CREATE.m", config).await.unwrap();
    // A tenant's streams republish in order, so the mark follows the message.
    let is_republished = async || {
        let before = stage.streams.publish(Publish::new("tenantA.out.before", "")).await.unwrap().seq;
        stage.streams.publish(Publish::new("tenantA.s.in.x", "")).await.unwrap();
        stage.streams.publish(Publish::new("tenantA.m", "")).await.unwrap();
        let last_mark = async || stage.streams.message("out", json!({ "last_by_subj": "tenantA.out.mark" })).await.ok();
        let new_mark = async || last_mark().await.map(|mark| mark.seq).filter(|seq| *seq > before);
        eventually("the mark", new_mark).await > before + 1
    };
    assert!(is_republished().await);

    let rule =
        "[[rule]]\ntenant = 'tenantA'\nagent = 'andy'\neffect = 'deny'\naccess = 'read'\nfilter = 'tenantA.s.>'\n";
    stage.fabric.edit_plan(|plan| plan + rule);
    eventually("the end of republishing", async || (!is_republished().await).then_some(())).await;
    assert!(!is_republished().await);
}

async fn try_http(stage: &Stage) {
    let config = json!({ "name": "KV_b", "subjects": ["$KV.b.>"], "max_msgs_per_subject": 1 });
    stage.streams.api("STREAM.CREATE.KV_b", config).await.unwrap();
    stage.streams.publish(Publish::new("T.tenantA.bulk.$KV.b.secret", "x")).await.unwrap();
    let about =
        "Nats-Expected-Last-Subject-Sequence: 0\r\nNats-Expected-Last-Subject-Sequence-Subject: tenantA.s.#\r\n";
    for (request, headers) in [
        ("GET /v1/streams/s/messages?subject=tenantA.s.#", ""),
        ("GET /v1/kv/b/#", ""),
        ("POST /v1/publish/tenantA.s.in.x", about),
        ("POST /v1/publish/tenantA.s.in.x", "nats-rollup: all\r\n"),
        ("POST /v1/publish/tenantA.s.in.x", "Glocal-Header: Nats-Rollup: all\r\n"),
    ] {
        for token in ["secret", "absent"] {
            let [request, headers] = [request, headers].map(|text| text.replace('#', token));
            let answer = http(&stage.fabric, &stage.broker.at, "andy", &request, &headers).await;
            assert!(answer.starts_with("HTTP/1.1 403"), "{request} {headers}: {answer}");
        }
    }
}

/// A deliver subject is checked under its raw name, even if it looks like a name that all tenants share.
async fn try_deliver_subjects(stage: &Stage) {
    let narrow = stage.fabric.client(&stage.broker.at, "andy").await.streams(TIMEOUT);
    for (subject, is_allowed) in
        [("tenantA.out.in.x", true), ("_INBOX.x", true), ("global.event.x", false), ("T.tenantA.live.x", false)]
    {
        let config = json!({ "filter_subject": "tenantA.s.in.>", "deliver_subject": subject });
        let created = narrow.api("CONSUMER.CREATE.s", json!({ "config": config })).await;
        assert_eq!(created.is_ok(), is_allowed, "{subject}: {created:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_number_of_a_session_does_not_depend_on_other_tenants() {
    let fabric = Fabric::new();
    let broker = Process::start(&fabric, REGION_A);
    let first = fabric.client(&broker.at, "alice").await;
    for _ in 0..5 {
        fabric.client(&broker.at, "bob").await.close().await;
    }
    let second = fabric.client(&broker.at, "alice").await;
    // The broker's own session for the tenant's advisories may have taken one number.
    let step = second.whoami().session - first.whoami().session;
    assert!((1..=2).contains(&step), "{step}");
}

#[test]
fn the_matrix_has_every_header_of_the_source() {
    let mut named = BTreeSet::new();
    for folder in ["logic/core", "logic/wire", "logic/engine", "logic/stream", "broker/node", "broker/http", "client"] {
        collect_headers(&crate::tidy::root().join("src").join(folder), &mut named);
    }
    assert!(named.contains("nats-rollup") && named.contains("glocal-window"), "{named:?}");

    let lines = CELLS.iter().flat_map(|cell| cell.headers);
    let tried: Vec<_> = lines.map(|line| line.split(':').next().unwrap().to_lowercase()).collect();
    let is_tried =
        |name: &String| tried.iter().any(|one| one == name || (name.ends_with('-') && one.starts_with(name)));
    let lacking: Vec<_> = named.iter().filter(|name| !is_tried(name)).collect();
    assert!(
        lacking.is_empty(),
        "decide which right these headers need, and add cells to tests/it/isolation_matrix/effects/table.rs: {lacking:?}"
    );
}

/// Adds the names of headers in the production code below `path`, in lower case. A name that ends with `-` stands for a
/// family.
fn collect_headers(path: &Path, named: &mut BTreeSet<String>) {
    if path.file_stem().is_some_and(|stem| stem == "tests") {
        return;
    }
    if path.is_dir() {
        return path.read_dir().unwrap().for_each(|entry| collect_headers(&entry.unwrap().path(), named));
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return;
    }
    // Only HTTP spells headers in lower case. Elsewhere, such texts are names of programs and files.
    let is_http = path.starts_with(crate::tidy::root().join("src/broker/http"));
    let starts = ["Nats-", "Glocal-"].into_iter().chain(["\"nats-", "\"glocal-"].into_iter().filter(|_| is_http));
    let text = std::fs::read_to_string(path).unwrap();
    let production = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    for line in production.lines().filter(|line| !line.trim_start().starts_with("//")) {
        for (at, _) in starts.clone().flat_map(|start| line.match_indices(start)) {
            let letters = line[at..].trim_start_matches('"').chars();
            let name: String = letters.take_while(|letter| letter.is_ascii_alphanumeric() || *letter == '-').collect();
            named.insert(name.to_lowercase());
        }
    }
}
