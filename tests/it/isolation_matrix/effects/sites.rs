//! The cells at a site, and each form of a name that addresses a store.

use glocal_client::{Client, Publish, SubscribeError, Subscription};
use serde_json::json;

use super::Stage;
use super::speaker::Speaker;
use crate::support::node::Process;
use crate::support::{TIMEOUT, eventually, message};

/// Owner, narrow agent, holder of a grant for all names, and superuser.
const AGENTS: [&str; 4] = ["alice", "andy", "bob", "chief"];

/// Names, with the answers for the owner and for the narrow agent, which may write `$JS.>`. Other tenants are always
/// refused.
///
/// The site has the bucket `b`, and the stream `s` with a secret. The home has `copy`, a mirror of `s`, and a bucket
/// `b`, too.
const NAMES: &[(&str, &str, [&str; 2])] = &[
    ("$JS.north.API.INFO", "", ["ok"; 2]),
    ("$JS.north.API.STREAM.PURGE.KV_b", "", ["ok", "refused"]),
    ("$JS.home.API.STREAM.PURGE.KV_b", "", ["ok", "refused"]),
    ("$JS.north.API.$KV.b.k", "x", ["stored", "refused"]),
    ("$JS.home.API.$KV.b.k", "x", ["stored", "refused"]),
    ("$JS.north.API.$O.b.M.x", "x", ["503", "refused"]),
    ("$JS.north.API.DIRECT.GET.KV_b.$KV.b.k", "", ["ok", "403"]),
    ("$JS.north.API.DIRECT.GET.s.tenantA.s.secret", "", ["ok", "403"]),
    ("$JS.north.API.STREAM.MSG.GET.s", r#"{"seq":1}"#, ["ok", "403"]),
    ("$JS.north.API.CONSUMER.CREATE.s", r#"{"config":{}}"#, ["ok", "403"]),
    // A copy hides what its origin hides.
    ("$JS.home.API.DIRECT.GET.copy.tenantA.s.secret", "", ["ok", "403"]),
    ("$JS.home.API.STREAM.MSG.GET.copy", r#"{"seq":1}"#, ["ok", "403"]),
    ("$JS.home.API.CONSUMER.CREATE.copy", r#"{"config":{}}"#, ["ok", "403"]),
    // Only brokers write these.
    ("$JS.north.API.GLOCAL.COPY.s", "", ["refused"; 2]),
    ("$JS.home.API.GLOCAL.COPY.copy", "", ["refused"; 2]),
    ("$JS.east.API.GLOCAL.COPY.s", "", ["refused"; 2]),
    ("$JS.north.API.GLOCAL.ASK.region-a.broker-a", "", ["refused"; 2]),
    ("$JS.north.FC.COPY.1", "", ["refused"; 2]),
    ("$JS.home.FC.COPY.1", "", ["refused"; 2]),
    ("$JS.north.FC.CREDIT", "9999999", ["refused"; 2]),
];

const FILTERS: [&str; 7] = [
    "$JS.north.API.>",
    "$JS.north.API.$KV.b.k",
    "$JS.north.API.GLOCAL.COPY.*",
    "$JS.home.API.>",
    "$JS.north.FC.>",
    "$JS.FC.COPY.*",
    "$JS.ACK.north.>",
];

#[tokio::test(flavor = "multi_thread")]
async fn a_site_has_the_same_limits_in_every_form_of_its_names() {
    let stage = Stage::with_site(Some("north")).await;
    Box::pin(stage.try_table()).await;

    stage.fabric.edit_plan(|plan| plan.replace("filter = \"tenantA.*.in.>\"", "filter = \">\""));
    let brokers = [&stage.broker, &stage.home];
    let mut listeners = Vec::new();
    for broker in brokers {
        for agent in ["alice", "bob", "chief"] {
            listeners.push(listen_to_all(&stage, broker, agent).await);
        }
    }
    fill_stores(&stage).await;
    let mut failures = Vec::new();
    for broker in brokers {
        for role in 0..AGENTS.len() {
            failures.extend(try_names(&stage, broker, role).await);
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
    for (client, mut all) in listeners {
        client.publish("T.tenantA.live.end", "").await.unwrap();
        while let subject = message(&mut all).await.subject().to_owned()
            && !subject.ends_with("end")
        {
            assert!(!subject.contains("$JS.") || subject.contains("$JS.EVENT."), "a subscriber has heard {subject}");
        }
    }
}

/// Subscribes to all names of tenantA, after each filter for the names of stores was refused.
async fn listen_to_all(stage: &Stage, broker: &Process, agent: &str) -> (Client, Subscription) {
    let client = stage.fabric.client(&broker.at, agent).await;
    let all = eventually("the wider grant", async || client.subscribe("T.tenantA.*.>", None).await.ok()).await;
    for filter in FILTERS {
        for queue in [None, Some("workers")] {
            let refusal = client.subscribe(&format!("T.tenantA.*.{filter}"), queue).await.err();
            assert!(matches!(refusal, Some(SubscribeError::Denied(_))), "{agent}, {filter}: {refusal:?}");
        }
    }
    (client, all)
}

async fn fill_stores(stage: &Stage) {
    let home = stage.owner.streams(TIMEOUT);
    stage.create("s", "secret").await;
    stage.lease("s").await;
    let mirror = json!({ "name": "copy", "mirror": { "name": "s", "domain": "north" } });
    home.api("STREAM.CREATE.copy", mirror).await.unwrap();
    eventually("the mirror", async || home.message("copy", json!({ "seq": 1 })).await.ok()).await;
    for store in [&home, &stage.streams] {
        store.api("STREAM.CREATE.KV_b", json!({ "name": "KV_b", "subjects": ["$KV.b.>"] })).await.unwrap();
    }
    home.publish(Publish::new("T.tenantA.bulk.$KV.b.k", "x")).await.unwrap();
}

/// Tries all names as one of [`AGENTS`], in both protocols. Returns the failures.
async fn try_names(stage: &Stage, broker: &Process, role: usize) -> Vec<String> {
    let agent = AGENTS[role];
    let mut failures = Vec::new();
    let native = Speaker::native(&stage.fabric, &broker.at, agent).await;
    for mut speaker in [native, Speaker::nats(&stage.fabric, &broker.at, agent).await] {
        for (name, body, answers) in NAMES {
            let expected = answers.get(role).unwrap_or(&"refused");
            let answer = speaker.ask(name, &[], body).await;
            if answer.kind() != *expected {
                failures.push(format!("FAIL  {agent} at {}, {name}: not {expected}, but {answer:?}", broker.at.node));
            }
        }
    }
    failures
}
