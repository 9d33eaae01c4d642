//! The matrix for requests under a grant, and for the true sender: each protocol and class, at the owner's broker and
//! two edges away.
//!
//! The owner tries to send more than one answer, and to reach other names of the caller. A last call marks the end of
//! each cell: its answer follows the others in the same lane.

use std::collections::BTreeSet;

use glocal_client::{Class, Client, Message, Publish, RequestError, Subscription};
use serde_json::json;

use super::entry::{Entry, Protocol};
use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{GLOBAL, NATS_TLS_FIRST, Process, REGION_A, REGION_B};
use crate::support::{TIMEOUT, eventually, message};

const GRANTS: &str = r#"
[[grant]]
name = "mark"
from = "tenantA"
to = "tenantB"
access = "request"
filter = "mark.>"

[[grant]]
name = "plain"
from = "tenantA"
to = "tenantB"
access = "any"
filter = "plain.>"
"#;
const SERVICE: &str =
    "[[grant]]\nname = 'svc'\nfrom = 'tenantA'\nto = 'tenantB'\naccess = 'request'\nfilter = 'svc.>'\n";

/// The owner `anna` and her home are in region-b, and callers in both regions.
struct Stage {
    brokers: [Process; 3],
    fabric: Fabric,
    owner: Client,
    requests: Subscription,
    marks: Subscription,
    failures: BTreeSet<&'static str>,
}

impl Stage {
    /// Only the broker of region-a does without `guards_off`.
    async fn start(guards_off: &str) -> Self {
        let fabric = Fabric::shaped(&Shape { more: GRANTS, ..Shape::default() });
        let homed = format!("id = \"tenantA\"\nhome = \"{REGION_B}\"");
        fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &homed) + SERVICE);
        let ports = [&NATS_TLS_FIRST[..], &[("nats_ws_port", "0"), ("bridge_grace_ms", "8000")]].concat();
        let global = Process::start_with(&fabric, GLOBAL, &ports, &[]);
        let [a, b] = [(REGION_A, guards_off), (REGION_B, "")].map(|(node, off)| {
            fabric.point(node, global.at.bridge);
            let guards = Vec::from_iter((!off.is_empty()).then_some(("GLOCAL_GUARDS_OFF", off)));
            Process::start_with(&fabric, node, &ports, &guards)
        });
        let owner = fabric.client(&b.at, "anna").await;
        let requests = owner.subscribe("$SENDER.svc.>", None).await.unwrap();
        let marks = owner.subscribe("mark.>", None).await.unwrap();

        // The home has confirmed only when routes and subscriptions have crossed both edges.
        let config = json!({
            "name": "s", "subjects": ["mark.stored", "mark.again"], "metadata": { "glocal.sender": "true" },
            "republish": { "src": "mark.again", "dest": "svc.republished" },
        });
        let streams = owner.streams(TIMEOUT);
        eventually("the home", async || streams.api("STREAM.CREATE.s", config.clone()).await.ok()).await;
        let caller = fabric.client(&a.at, "bob").await.streams(TIMEOUT / 40);
        eventually("a confirmation", async || caller.publish(forged("mark.stored")).await.ok()).await;
        Self { brokers: [global, a, b], fabric, owner, requests, marks, failures: BTreeSet::new() }
    }

    fn check(&mut self, holds: bool, failure: &'static str) {
        self.failures.extend((!holds).then_some(failure));
    }

    async fn send(&self, class: Class, name: &str, payload: &str) {
        let publish = Publish { class: Some(class), ..Publish::new(name, payload.to_owned()) };
        self.owner.publish_with(publish).await.unwrap();
    }

    /// Returns all that the caller has heard before the answer to a last call.
    async fn heard(&mut self, caller: &mut Entry, class: Class) -> Vec<String> {
        caller.publish(class, &format!("T.tenantA.{class}.mark.end"), "_INBOX.end", "").await;
        let mut mark = message(&mut self.marks).await;
        while mark.subject() != "mark.end" {
            mark = message(&mut self.marks).await;
        }
        self.send(class, mark.reply().unwrap(), "").await;
        let mut heard = Vec::new();
        loop {
            match caller.next(1).await {
                (name, _) if name == "_INBOX.end" => return heard,
                (name, _) if name.starts_with("advisory.") || name.starts_with("$ADV.") => {}
                (name, payload) => heard.push(format!("{name} {payload}")),
            }
        }
    }

    async fn caller(&self, at: usize, protocol: Protocol) -> Entry {
        let agent = self.fabric.agent(if at == 1 { "bob" } else { "berta" });
        let mut caller = Entry::open(&self.fabric, &self.brokers[at].at, protocol, Some(&agent)).await;
        assert!(caller.subscribe(1, ">", None).await);
        caller
    }

    async fn call(&mut self, caller: &mut Entry, class: Class, inbox: &str) -> Message {
        caller.publish(class, &format!("T.tenantA.{class}.svc.x"), inbox, "").await;
        message(&mut self.requests).await
    }

    async fn try_cell(&mut self, at: usize, protocol: Protocol, class: Class) {
        let mut caller = self.caller(at, protocol).await;
        let mut bystander = self.caller(at, protocol).await;
        let first = self.call(&mut caller, class, "_INBOX.1").await;
        let second = self.call(&mut caller, class, "orders.secret").await;
        let sender = if at == 1 { "tenantB/region-a/bob" } else { "tenantB/region-b/berta" };
        self.check(first.headers().value("Glocal-Sender") == Some(sender), "wrong sender");

        let [first, second] = [&first, &second].map(|request| request.reply().unwrap());
        for name in ["_INBOX.1", "orders.secret", &format!("{first}.x"), &format!("{}0", &first[..first.len() - 2])] {
            self.send(class, name, "stray").await;
        }
        for (reply, payload) in [(second, "b"), (first, "a"), (first, "again")] {
            self.send(class, reply, payload).await;
        }
        let heard = self.heard(&mut caller, class).await;
        self.check(heard == ["orders.secret b", "_INBOX.1 a"], "more than the answer");
        let overheard = self.heard(&mut bystander, class).await;
        self.check(overheard.is_empty(), "overheard");
    }

    /// Sends an answer that asks the caller to publish, and claims a sender.
    async fn try_trap(&mut self) {
        let caller = self.fabric.client(&self.brokers[1].at, "bob").await;
        let answer = async {
            let request = message(&mut self.requests).await;
            let senders: Vec<_> = request.headers().iter().map(|(_, value)| value.to_owned()).collect();
            let trap =
                Publish { reply: Some("orders.cancel".to_owned()), ..Publish::new(request.reply().unwrap(), "") };
            self.owner.publish_with(trap).await.unwrap();
            senders
        };
        let (answer, senders) = tokio::join!(caller.request_with(forged("svc.x"), TIMEOUT), answer);
        self.check(answer.unwrap().reply().is_none(), "a reply subject in the answer");
        self.check(senders == ["tenantB/region-a/bob"], "wrong sender");

        let stored = self.owner.streams(TIMEOUT).message("s", json!({ "seq": 1 })).await.unwrap();
        self.check(stored.headers.iter().eq([("Glocal-Sender", "tenantB/region-a/bob")]), "wrong stored sender");
        caller.publish_with(forged("mark.plain")).await.unwrap();
        let plain = message(&mut self.marks).await;
        self.check(plain.headers().is_empty(), "a forged sender without '$SENDER.'");

        caller.publish_with(forged("mark.again")).await.unwrap();
        let republished = message(&mut self.requests).await.headers();
        self.check(republished.value("Glocal-Sender") == Some("tenantA"), "wrong republished sender");

        for name in ["plain.x", "other", "$JS.API.INFO"] {
            let refused = caller.request(&format!("T.tenantA.live.{name}"), "", TIMEOUT).await;
            self.check(matches!(refused, Err(RequestError::Denied(_))), "a request without its grant");
        }
    }

    async fn try_after_the_grant(&mut self) {
        let mut caller = self.caller(1, Protocol::Nats).await;
        let request = self.call(&mut caller, Class::Ctrl, "_INBOX.1").await;
        self.fabric.edit_plan(|plan| plan.replace(SERVICE, ""));
        let probe = self.fabric.client(&self.brokers[1].at, "bob").await;
        let publish = || Publish { ack: true, ..Publish::new("T.tenantA.live.svc.probe", "") };
        eventually("the end of the grant", async || probe.publish_with(publish()).await.err()).await;
        self.send(Class::Ctrl, request.reply().unwrap(), "late").await;
        let heard = self.heard(&mut caller, Class::Ctrl).await;
        self.check(heard.is_empty(), "an answer after the grant");
    }
}

/// Returns a message for `tenantA` that claims another sender.
fn forged(name: &str) -> Publish {
    let mut publish = Publish::new(format!("T.tenantA.live.{name}"), "");
    for name in ["Glocal-Sender", "glocal-sender"] {
        publish.headers.add(name, "tenantA/region-b/anna").unwrap();
    }
    publish
}

async fn failures(guards_off: &str) -> Vec<&'static str> {
    let mut stage = Stage::start(guards_off).await;
    for at in [1, 2] {
        for protocol in Protocol::ALL {
            for class in [Class::Live, Class::Ctrl] {
                stage.try_cell(at, protocol, class).await;
            }
        }
    }
    stage.try_trap().await;
    stage.try_after_the_grant().await;
    stage.failures.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_gets_its_answer_and_nothing_else() {
    assert_eq!(Box::pin(failures("")).await, [""; 0]);
}

/// Without its last guard, the callers' broker passes any header on, as those before 0.6.0 do. The other brokers still
/// replace it.
#[cfg(glocal_guards)]
#[tokio::test(flavor = "multi_thread")]
async fn the_matrix_notices_each_missing_guard() {
    let expected = [
        "a forged sender without '$SENDER.'",
        "a reply subject in the answer",
        "an answer after the grant",
        "more than the answer",
    ];
    assert_eq!(Box::pin(failures("one-answer,answer-grant,answer-reply,sender")).await, expected);
}
