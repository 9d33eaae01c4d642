//! Demo of ordinary messaging across brokers. It checks that no message reaches another tenant.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_client::{Denied, Message, PublishError, RequestError, SubscribeError, Subscription};
use glocal_core::name::Class;

use super::brokers::{Brokers, TIMEOUT, class_sum};
use super::cast::{DemoClient, DemoClients, next};
use super::plan::{ADMIN, ALICE, AMOS, ANNA, Agent, BERTA, BOB, CAROL, CHRIS, CLEO, GLOBAL, REGION_B, SUPERUSER};
use super::story::{Transcript, short};

/// Number of messages to the queue group.
const JOBS: usize = 40;

/// Runs all steps.
pub(super) async fn run(story: &mut Transcript, brokers: &Brokers, cast: &DemoClients) -> anyhow::Result<()> {
    story.section("Identity: the broker takes it from the certificate, not from the client's messages")?;
    for player in &cast.players {
        let who = whoami(player);
        story.step(&format!("{} → whoami", player.name()), &who)?;
    }
    story.section("One name, two tenants: client → region-a → global → region-b → client of the same tenant")?;
    story.scene("A message crosses the mesh.")?;
    if let Some(took) = hello_in_each_class(story, cast, ALICE, ANNA).await? {
        story.highlight(&format!(
            "alice → region-a → global → region-b → anna: 'demo.hello' arrives after {}",
            short(took)
        ))?;
    }
    story.scene("Tenants are isolated.")?;
    nothing_leaked(story, cast, [(BOB, BERTA), (BERTA, BOB)]).await?;
    story.highlight("bob and berta of tenantB subscribe to the same subject, and receive nothing")?;
    hello_in_each_class(story, cast, BOB, BERTA).await?;
    nothing_leaked(story, cast, [(ALICE, AMOS), (ANNA, AMOS)]).await?;
    story.section("Requests, queue groups, superusers and edges")?;
    request_reply(story, cast).await?;
    story.step(
        &format!("tenantA {} → {JOBS} × 'jobs.n' to queue group 'workers'", AMOS.address()),
        &queue(cast).await,
    )?;
    story.step(&format!("superuser {} on 'T.*.>'", ADMIN.address()), &superuser(cast).await)?;
    edge_filter(story, brokers, cast).await?;
    story.section("Access to other tenants: refused and logged, whether they exist or not")?;
    doors(story, brokers, cast).await?;
    story.highlight("berta tries to read and to write the subjects of tenantA, and is denied")
}

fn whoami(player: &DemoClient) -> anyhow::Result<String> {
    let session = player.client.whoami();
    let agent = player.agent;
    let role = if agent.tenant == SUPERUSER { "SUPERUSER" } else { "TENANT" };
    let found = (session.tenant.as_str(), session.role.as_str(), session.region.as_deref(), session.agent.as_deref());
    let expected = (agent.tenant, role, Some(agent.region), Some(agent.name));
    anyhow::ensure!(found == expected, "{} identifies it as {found:?}", session.node);
    let scheme = session.address.to_string();
    let carrier = if scheme.starts_with("quic") { "QUIC" } else { "TLS/TCP" };
    Ok(format!(
        "tenant {}, role {}, uid {}, by {} over {carrier}",
        session.tenant, session.role, session.uid, session.node
    ))
}

/// Sends one message in each class. Returns the latency of the first message that arrived.
async fn hello_in_each_class(
    story: &mut Transcript,
    cast: &DemoClients,
    from: Agent,
    to: Agent,
) -> anyhow::Result<Option<Duration>> {
    let mut first_latency = None;
    for class in Class::ALL {
        let delivery = hello(cast, from, to, class).await;
        if let Ok(delivery) = &delivery {
            first_latency.get_or_insert(delivery.latency);
        }
        let what = format!("{} {} → 'demo.hello' [{}]", from.tenant, from.address(), class.as_str());
        story.step(&what, &delivery.map(Delivery::describe))?;
    }
    Ok(first_latency)
}

/// Checks that the first client of each pair has received nothing. The second client sends the markers.
async fn nothing_leaked(story: &mut Transcript, cast: &DemoClients, pairs: [(Agent, Agent); 2]) -> anyhow::Result<()> {
    for (other, marked_by) in pairs {
        let what = format!("{} {} on 'demo.>', the same name", other.tenant, other.address());
        let quiet = cast.received_nothing(other, marked_by).await;
        story.step(&what, &quiet.map(|()| "received nothing".to_owned()))?;
    }
    Ok(())
}

/// A message that has arrived.
struct Delivery {
    to: Agent,
    latency: Duration,
    is_acknowledged: bool,
}

impl Delivery {
    fn describe(self) -> String {
        let acknowledged = if self.is_acknowledged { ", acknowledged" } else { "" };
        format!("{} got it after {}{acknowledged}", self.to.address(), short(self.latency))
    }
}

/// Sends one message and checks its delivery.
async fn hello(cast: &DemoClients, from: Agent, to: Agent, class: Class) -> anyhow::Result<Delivery> {
    let text = format!("hello {}", cast.number());
    let sent = Instant::now();
    let sending = cast.player(from)?.send(class, "demo.hello", &text);
    let receiving = cast.player(to)?.receive();
    // The time is taken on arrival, so that it excludes the acknowledgement's return trip.
    let timed = async { receiving.await.map(|message| (message, sent.elapsed())) };
    let (acknowledged, message) = tokio::join!(sending, timed);
    let acknowledged = acknowledged?;
    let (message, latency) = message?;
    expect(&message, "demo.hello", &text, from)?;
    anyhow::ensure!(message.class() == class, "it arrived as {}", message.class().as_str());
    Ok(Delivery { to, latency, is_acknowledged: acknowledged.is_some() })
}

/// Checks the subject, payload and sender of a message.
pub(super) fn expect(message: &Message, subject: &str, text: &str, from: Agent) -> anyhow::Result<()> {
    let sender = format!("{}/{}", from.region, from.name);
    anyhow::ensure!(
        message.subject() == subject && message.payload() == text.as_bytes(),
        "'{}' with {} bytes arrived instead of '{subject}'",
        message.subject(),
        message.payload().len()
    );
    anyhow::ensure!(message.sender() == Some(&sender), "its sender is {:?}, not {sender}", message.sender());
    Ok(())
}

async fn request_reply(story: &mut Transcript, cast: &DemoClients) -> anyhow::Result<()> {
    let alice = cast.player(ALICE)?;
    let anna = cast.player(ANNA)?;
    let bob = cast.player(BOB)?;
    let mut service = anna.client.subscribe("svc.time", None).await?;
    cast.reach(alice, anna).await?;
    let answered = async {
        let sent = Instant::now();
        let (reply, answer) = tokio::join!(alice.client.request("svc.time", "what time is it?", TIMEOUT), async {
            let request = next(&mut service).await?;
            request.respond("tea time").await.context("the answer was not sent")
        });
        answer?;
        let reply = reply?;
        let took = sent.elapsed();
        anyhow::ensure!(reply.payload() == b"tea time", "another answer came");
        Ok(format!("{} answered after {}, four hops in all", anna.name(), short(took)))
    };
    story.step(&format!("tenantA {} asks 'svc.time'", alice.name()), &answered.await)?;
    let foreign = match bob.client.request("svc.time", "", TIMEOUT).await {
        Err(RequestError::NoResponders(_)) if service.try_next().is_none() => {
            Ok("no service in tenantB, and an immediate error".to_owned())
        }
        Err(error) => Err(error.into()),
        Ok(_) => Err(anyhow::anyhow!("tenantA's service has answered")),
    };
    story.step(&format!("tenantB {} asks 'svc.time'", bob.name()), &foreign)
}

/// Checks that exactly one member of a queue group receives each message.
async fn queue(cast: &DemoClients) -> anyhow::Result<String> {
    let amos = cast.player(AMOS)?;
    let alice = cast.player(ALICE)?;
    let anna = cast.player(ANNA)?;
    // Only the nearest regions get jobs, and on a busy machine the two may not measure as equally near. Each region
    // therefore has two members.
    let mut members = Vec::new();
    for player in [alice, alice, anna, anna] {
        members.push(player.client.subscribe("jobs.*", Some("workers")).await?);
    }
    cast.reach(amos, alice).await?;
    cast.reach(amos, anna).await?;
    for job in 0..JOBS {
        let targets = amos.send(Class::Ctrl, &format!("jobs.{job}"), "do it").await?;
        anyhow::ensure!(targets == Some(1), "job {job} went to {targets:?} brokers");
    }
    // A marker in the same lanes arrives after all messages.
    cast.received_nothing(ALICE, AMOS).await?;
    cast.received_nothing(ANNA, AMOS).await?;
    let take = |subscription: &mut Subscription| {
        std::iter::from_fn(|| subscription.try_next().map(|m| m.subject().to_owned())).collect::<Vec<_>>()
    };
    let taken: Vec<_> = members.iter_mut().map(take).collect();
    let mut all: Vec<&String> = taken.iter().flatten().collect();
    all.sort();
    all.dedup();
    let had_a: usize = taken.iter().take(2).map(Vec::len).sum();
    let had_b: usize = taken.iter().skip(2).map(Vec::len).sum();
    let distinct = all.len();
    anyhow::ensure!(had_a + had_b == JOBS && distinct == JOBS, "{had_a} + {had_b} copies of {distinct} jobs arrived");
    anyhow::ensure!(taken.iter().all(|jobs| jobs.len() < JOBS), "one member did all the work");
    Ok(format!("each done once: {had_a} by {}, {had_b} by {}", alice.name(), anna.name()))
}

async fn superuser(cast: &DemoClients) -> anyhow::Result<String> {
    let admin = cast.player(ADMIN)?;
    let mut all = admin.client.subscribe("T.*.>", None).await?;
    let mut took = Vec::new();
    for agent in [ALICE, BOB] {
        let player = cast.player(agent)?;
        let seen = format!("seen.{}", cast.number());
        await_observer(player, &mut all, &seen).await?;
        let sent = Instant::now();
        let wanted = format!("T.{}.live.seen.me", agent.tenant);
        let text = "for whoever may look";
        player.send(Class::Live, "seen.me", text).await?;
        // The observer sees every message of the fabric, including the probes of `await_observer`.
        loop {
            let message = next(&mut all).await?;
            if message.subject() == wanted {
                expect(&message, &wanted, text, agent)?;
                break;
            }
        }
        took.push(format!("'{wanted}' after {}", short(sent.elapsed())));
    }
    Ok(format!("saw {}", took.join(" and ")))
}

/// Waits until an observer receives messages of `from`. Acknowledgements do not count observers.
async fn await_observer(from: &DemoClient, all: &mut Subscription, subject: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    let wanted = format!("T.{}.ctrl.{subject}", from.agent.tenant);
    while Instant::now() < deadline {
        from.send(Class::Ctrl, subject, "").await?;
        let pause = tokio::time::Instant::now() + Duration::from_millis(50);
        while let Ok(message) = tokio::time::timeout_at(pause, all.next()).await {
            if message.context("the connection has ended")?.subject() == wanted {
                return Ok(());
            }
        }
    }
    anyhow::bail!("'{wanted}' has not arrived after {} s", TIMEOUT.as_secs())
}

/// Checks that tenantC crosses only the edge that allows it.
async fn edge_filter(story: &mut Transcript, brokers: &Brokers, cast: &DemoClients) -> anyhow::Result<()> {
    let relayed_in =
        async |node| anyhow::Ok(class_sum(&brokers.status(node).await?, Some("tenantC"), |of| of.relayed_in));
    let relayed_out =
        async |node| anyhow::Ok(class_sum(&brokers.status(node).await?, Some("tenantC"), |of| of.relayed_out));
    let in_before = relayed_in(GLOBAL).await?;
    let out_before = relayed_out(GLOBAL).await?;
    for class in Class::ALL {
        let what = format!("tenantC {} → 'demo.hello' [{}] over edge-a", CAROL.address(), class.as_str());
        story.step(&what, &hello(cast, CAROL, CHRIS, class).await.map(Delivery::describe))?;
    }
    // The broker sends a message to chris and to other brokers at the same time. After chris has received it, the
    // counters are complete.
    let stopped = async {
        cast.received_nothing(CLEO, CLEO).await?;
        let came = relayed_in(GLOBAL).await? - in_before;
        let went = relayed_out(GLOBAL).await? - out_before;
        let arrived = relayed_in(REGION_B).await?;
        anyhow::ensure!(
            came >= 4 && (went, arrived) == (0, 0),
            "{came} frames reached the global broker, {went} were forwarded, {arrived} arrived"
        );
        let status = brokers.status(GLOBAL).await?;
        let allow = status.edges.iter().filter(|edge| edge.tenants.iter().any(|tenant| tenant == "tenantC"));
        let names: Vec<_> = allow.map(|edge| edge.bridge.name.as_str()).collect();
        anyhow::ensure!(names == ["edge-a"], "tenantC is allowed on {names:?}");
        Ok(format!(
            "received nothing: {came} frames reached {GLOBAL}, {went} were forwarded, {arrived} reached \
         {REGION_B}"
        ))
    };
    story.step(&format!("tenantC {} behind edge-b, which allows A and B only", CLEO.address()), &stopped.await)
}

/// Tries to use names of other tenants with ordinary clients.
async fn doors(story: &mut Transcript, brokers: &Brokers, cast: &DemoClients) -> anyhow::Result<()> {
    for (agent, filter, code) in [
        (ALICE, "T.tenantB.>", "cross-tenant"),
        (BERTA, "T.tenantA.live.demo.>", "cross-tenant"),
        (ALICE, "T.*.>", "all-tenants"),
        (ALICE, "T.nosuchtenant.>", "cross-tenant"),
    ] {
        let refused = refused_subscribe(brokers, cast.player(agent)?, filter, code).await;
        story.attack(&format!("{} {} subscribes '{filter}'", agent.tenant, agent.address()), &refused)?;
    }
    for (agent, subject) in [
        (ALICE, "T.tenantB.live.demo.hello"),
        (BERTA, "T.tenantA.ctrl.demo.hello"),
        (ALICE, "T.nosuchtenant.live.demo.hello"),
    ] {
        let refused = refused_publish(brokers, cast.player(agent)?, subject, "cross-tenant").await;
        let what = format!("{} {} publishes '{subject}'", agent.tenant, agent.address());
        story.attack(&what, &and_not_delivered(cast, refused).await)?;
    }
    Ok(())
}

/// Returns the line of an attempt if no client of either tenant has received its message.
pub(super) async fn and_not_delivered(cast: &DemoClients, line: anyhow::Result<String>) -> anyhow::Result<String> {
    // All clients are checked even after a failure, so that no stray message is left for a later step.
    let mut quiet = Ok(());
    for (who, marked_by) in [(BOB, BERTA), (BERTA, BOB), (ALICE, AMOS), (ANNA, AMOS)] {
        quiet = quiet.and(cast.received_nothing(who, marked_by).await);
    }
    let line = line?;
    quiet.map(|()| line)
}

/// Tries a forbidden subscription. Returns the line in the broker's log.
pub(super) async fn refused_subscribe(
    brokers: &Brokers,
    player: &DemoClient,
    filter: &str,
    code: &str,
) -> anyhow::Result<String> {
    match player.client.subscribe(filter, None).await {
        Err(SubscribeError::Denied(denied)) => logged(brokers, player, &denied, code).await,
        Err(error) => Err(error.into()),
        Ok(_) => Err(anyhow::anyhow!("ALLOWED: {} reads '{filter}'", player.name())),
    }
}

/// Tries a forbidden publish. Returns the line in the broker's log.
pub(super) async fn refused_publish(
    brokers: &Brokers,
    player: &DemoClient,
    subject: &str,
    code: &str,
) -> anyhow::Result<String> {
    let publish = glocal_client::Publish { ack: true, ..glocal_client::Publish::new(subject, "let me in") };
    refused(brokers, player, publish, code).await
}

/// Tries a forbidden publish of any message. Returns the line in the broker's log.
pub(super) async fn refused(
    brokers: &Brokers,
    player: &DemoClient,
    publish: glocal_client::Publish,
    code: &str,
) -> anyhow::Result<String> {
    let subject = publish.subject.clone();
    match player.client.publish_with(publish).await {
        Err(PublishError::Denied(denied)) => logged(brokers, player, &denied, code).await,
        Err(error) => Err(error.into()),
        Ok(_) => Err(anyhow::anyhow!("ALLOWED: {} writes '{subject}'", player.name())),
    }
}

async fn logged(brokers: &Brokers, player: &DemoClient, denied: &Denied, code: &str) -> anyhow::Result<String> {
    anyhow::ensure!(denied.code == code, "refused as {}, not as {code}", denied.code);
    let access = denied.access.as_str();
    let uid = player.client.whoami().uid.clone();
    let begins = format!("DENY {access} '{}'", denied.subject);
    let line = brokers.log_line(player.agent.node(), &[&begins, &uid]).await?;
    let (_, reason) = line.rsplit_once(" : ").context("the log line has no reason")?;
    Ok(format!("DENY {access} … : {reason} [{code}]"))
}
