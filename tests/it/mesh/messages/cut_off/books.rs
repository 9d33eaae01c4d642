//! The books of a cut: publishers at both ends use every class and protocol, and every copy is delivered or counted.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use glocal_client::{Client, Publish, Subscription};
use glocal_core::name::Class;
use rustls::ClientConfig;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

use super::{Pair, sum};
use crate::isolation_matrix::entry::{Entry, Protocol};
use crate::support::node::Process;
use crate::support::peer::{server_name, tls_of};
use crate::support::{TIMEOUT, eventually};

/// Pause between two rounds of publishes.
const ROUND: Duration = Duration::from_millis(500);

/// Returns the length of the cut, which must exceed the time for which brokers keep messages. `run/long.sh cuts` asks for five minutes.
fn cut_length() -> Duration {
    Duration::from_secs(std::env::var("GLOCAL_CUT_SECONDS").map_or(40, |seconds| seconds.parse().unwrap()))
}

/// Publishers and a subscriber at one broker. Each message has a subject of its own below `alarms.<end>`.
struct End {
    name: &'static str,
    entries: Vec<Entry>,
    /// Client whose publishes wait for their answers.
    asking: Client,
    http: (SocketAddr, Arc<ClientConfig>),
    subscription: Subscription,
    heard: BTreeSet<String>,
    published: u64,
    /// Publishes that wait for an answer. Each returns its subject, and true for a success.
    answers: JoinSet<(String, bool)>,
}

impl End {
    async fn open(pair: &Pair, broker: &Process, name: &'static str) -> Self {
        let alice = pair.fabric.agent("alice");
        let mut entries = Vec::new();
        for protocol in Protocol::ALL {
            entries.push(Entry::open(&pair.fabric, &broker.at, protocol, Some(&alice)).await);
        }
        let subscription = pair.client(broker).await.subscribe("alarms.>", None).await.unwrap();
        let http = (broker.at.http.unwrap(), Arc::new(tls_of(&pair.fabric, Some(&alice), b"http/1.1")));
        let asking = pair.client(broker).await;
        Self {
            name,
            entries,
            asking,
            http,
            subscription,
            heard: BTreeSet::new(),
            published: 0,
            answers: JoinSet::new(),
        }
    }

    fn next_subject(&mut self) -> String {
        self.published += 1;
        format!("alarms.{}.{}", self.name, self.published)
    }

    /// Publishes once in each class and protocol.
    async fn round(&mut self) {
        for class in Class::ALL {
            for index in 0..self.entries.len() {
                let subject = self.next_subject();
                self.entries[index].publish(class, &subject, "", "").await;
            }
            let subject = self.next_subject();
            self.answers.spawn(publish_natively(self.asking.clone(), class, subject));
            let subject = self.next_subject();
            self.answers.spawn(publish_over_http(self.http.clone(), class, subject));
        }
        for entry in &mut self.entries {
            entry.flush().await;
        }
        self.listen();
    }

    fn listen(&mut self) {
        while let Some(message) = self.subscription.try_next() {
            assert!(self.heard.insert(message.subject().to_owned()), "{} came twice", message.subject());
        }
    }

    fn heard_of(&self, publisher: &str) -> u64 {
        self.heard.iter().filter(|subject| subject.split('.').nth(1) == Some(publisher)).count() as u64
    }
}

async fn publish_natively(client: Client, class: Class, subject: String) -> (String, bool) {
    let publish = Publish { class: Some(class), ack: true, ..Publish::new(subject.clone(), "") };
    (subject, client.publish_with(publish).await.is_ok())
}

async fn publish_over_http(
    (at, tls): (SocketAddr, Arc<ClientConfig>),
    class: Class,
    subject: String,
) -> (String, bool) {
    let tcp = tokio::net::TcpStream::connect(at).await.unwrap();
    let mut stream = tokio_rustls::TlsConnector::from(tls).connect(server_name(), tcp).await.unwrap();
    let request =
        format!("POST /v1/send/{subject}?class={class} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    let status = String::from_utf8_lossy(&status[9..]).into_owned();
    assert!(["204", "503", "504"].contains(&status.as_str()), "{status}");
    (subject, status == "204")
}

/// Returns the number of copies that a broker has counted as lost. `gone` must add none.
fn counted(broker: &Process) -> u64 {
    let dropped = ["no-route", "target-gone", "\"gone\""].map(|reason| sum(broker, "glocal_dropped_total", &[reason]));
    dropped.iter().sum::<u64>() + sum(broker, "glocal_lost_total", &[])
}

/// Returns the subjects of all stored messages.
async fn stored(client: &Client) -> BTreeSet<String> {
    let mut subjects = BTreeSet::new();
    loop {
        let request = json!({ "subjects_filter": ">", "offset": subjects.len() });
        let info = client.streams(TIMEOUT).api("STREAM.INFO.alarms", request).await.unwrap();
        let page = info["state"]["subjects"].as_object().cloned().unwrap_or_default();
        let before = subjects.len();
        subjects.extend(page.into_iter().map(|(subject, _)| subject));
        if subjects.len() == before {
            return subjects;
        }
    }
}

async fn rounds(ends: &mut [End; 2], mut goes_on: impl FnMut() -> bool) {
    loop {
        for end in &mut *ends {
            end.round().await;
        }
        if !goes_on() {
            return;
        }
        tokio::time::sleep(ROUND).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_cut_every_copy_is_delivered_or_counted_and_no_success_is_false() {
    let pair = Pair::start().await;
    let mut ends = [End::open(&pair, &pair.hub, "hub").await, End::open(&pair, &pair.site, "site").await];
    pair.create_stream().await;
    let has_subscribers =
        |broker: &Process| broker.status().is_some_and(|status| status.to_string().contains("\"present\":1"));
    eventually("presence", async || (has_subscribers(&pair.hub) && has_subscribers(&pair.site)).then_some(())).await;
    rounds(&mut ends, || false).await;

    // Only these can both arrive and be counted, because the cut may swallow their acknowledgements.
    let in_flight = ends[0].published;
    pair.link.rule(|_| false);
    let began = Instant::now();
    rounds(&mut ends, || [&pair.hub, &pair.site].iter().any(|broker| broker.edge_state(super::EDGE) == "up")).await;
    let unnoticed = ends[0].published;
    rounds(&mut ends, || began.elapsed() < cut_length()).await;
    pair.mend().await;
    rounds(&mut ends, || false).await;

    let [mut hub, mut site] = ends;
    let hub_answers = std::mem::take(&mut hub.answers).join_all().await;
    let site_answers = std::mem::take(&mut site.answers).join_all().await;
    let published = site.published;
    let (hub_copies, site_copies, stored) = eventually("the books to balance", async || {
        hub.listen();
        site.listen();
        let stored = stored(&hub.asking).await;
        let stored_of =
            |end: &str| stored.iter().filter(|subject| subject.split('.').nth(1) == Some(end)).count() as u64;
        let is_local_whole = [hub.heard_of("hub"), site.heard_of("site"), stored_of("hub")] == [published; 3];
        let hub_copies = site.heard_of("hub") + counted(&pair.hub);
        let site_copies = hub.heard_of("site") + stored_of("site") + counted(&pair.site);
        (is_local_whole && hub_copies >= published && site_copies >= 2 * published).then_some((
            hub_copies,
            site_copies,
            stored,
        ))
    })
    .await;

    println!("{published} messages of each end, {in_flight} of them before the cut, {unnoticed} before it was noticed");
    println!("hub: {hub_copies} copies for the site, {} of them counted as lost", counted(&pair.hub));
    println!("site: {site_copies} copies for the hub and its stream, {} of them counted as lost", counted(&pair.site));
    assert!(hub_copies <= published + in_flight && site_copies <= 2 * (published + in_flight));
    assert!(site_answers.iter().any(|(_, is_success)| !is_success));
    for (subject, is_success) in hub_answers.into_iter().chain(site_answers) {
        assert!(!is_success || stored.contains(&subject), "{subject} was a success, and is not stored");
    }
}
