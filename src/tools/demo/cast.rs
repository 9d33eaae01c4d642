//! Clients of the demo, connected with the client library, and checks of their received messages.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_client::{Address, Client, ConnectOptions, Message, PemSource, Publish, Published, Scheme, Subscription};
use glocal_core::name::Class;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::brokers::{Brokers, TIMEOUT};
use super::plan::{ADMIN, AGENTS, AMOS, Agent, CLEO, Fabric};

/// Raw filter of every tenant's clients: the names are the same in each tenant.
const FILTER: &str = "demo.>";
/// Subject of markers.
const MARK: &str = "demo.mark";

/// One connected client.
pub(super) struct DemoClient {
    /// Name, region and tenant.
    pub(super) agent: Agent,
    /// Connection of the client.
    pub(super) client: Client,
    subscription: Mutex<Option<Subscription>>,
}

/// All connected clients.
pub(super) struct DemoClients {
    /// The clients, in the order of their connections.
    pub(super) players: Vec<DemoClient>,
    numbers: AtomicU64,
}

/// Numbers of messages of all clients.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) sent: u64,
    pub(super) received: u64,
}

/// Returns the options for a client of `node`, without an identity.
pub(super) fn options(
    brokers: &Brokers,
    fabric: &Fabric,
    node: &str,
    scheme: Scheme,
) -> anyhow::Result<ConnectOptions> {
    let ready = brokers.ready(node)?;
    let at = match scheme {
        Scheme::Tls => ready.native_tcp,
        Scheme::Quic => ready.native_quic,
    };
    let address = Address::new(scheme, at.ip().to_string(), at.port());
    let mut options = ConnectOptions::new(vec![address], PemSource::File(fabric.root()));
    options.expected_node = Some(node.to_owned());
    options.client_name = concat!("glocal-demo/", env!("CARGO_PKG_VERSION")).to_owned();
    // A lost connection is a failure that the demo must show.
    options.reconnect.enabled = false;
    options.echo = false;
    options.timeouts.answer = TIMEOUT;
    Ok(options)
}

/// Connects a client to the broker of its region.
pub(super) async fn connect(
    brokers: &Brokers,
    fabric: &Fabric,
    agent: Agent,
    scheme: Scheme,
) -> anyhow::Result<Client> {
    let (cert, key) = fabric.identity(agent);
    let mut options =
        options(brokers, fabric, agent.node(), scheme)?.identity(PemSource::File(cert), PemSource::File(key));
    // Cleo must receive her own markers, because no edge carries tenantC to region-b.
    options.echo = agent == CLEO;
    Client::connect(options).await.with_context(|| agent.address())
}

impl DemoClient {
    /// Returns a client that only sends.
    pub(super) fn without_subscription(agent: Agent, client: Client) -> Self {
        Self { agent, client, subscription: Mutex::default() }
    }

    /// Returns the address, for example `alice@region-a`.
    pub(super) fn name(&self) -> String {
        self.agent.address()
    }

    /// Publishes a payload. `ctrl` and `bulk` wait for the acknowledgement and return its number of targets.
    pub(super) async fn send(&self, class: Class, subject: &str, payload: &str) -> anyhow::Result<Option<u32>> {
        self.publish(Publish { class: Some(class), ..Publish::new(subject, payload.to_owned()) }).await
    }

    /// Publishes a message with an acknowledgement. Returns the number of targets, if the class reports it.
    pub(super) async fn publish(&self, publish: Publish) -> anyhow::Result<Option<u32>> {
        match self.client.publish_with(Publish { ack: true, ..publish }).await? {
            Published::Acknowledged { targets } => Ok(Some(targets)),
            _ => Ok(None),
        }
    }

    /// Publishes a payload until it finds a subscriber.
    pub(super) async fn send_until_known(&self, subject: &str, payload: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        // The acknowledgement counts the targets, so it shows when the subscription has reached this broker.
        while self.send(Class::Ctrl, subject, payload).await? != Some(1) {
            anyhow::ensure!(Instant::now() < deadline, "'{subject}' has no subscriber after {} s", TIMEOUT.as_secs());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    }

    /// Waits for the next message that is not a marker of the client's own tenant.
    pub(super) async fn receive(&self) -> anyhow::Result<Message> {
        loop {
            let message = self.receive_any().await?;
            if self.number_of_mark(&message).is_none() {
                return Ok(message);
            }
        }
    }

    async fn receive_any(&self) -> anyhow::Result<Message> {
        let mut subscription = self.subscription.lock().await;
        let subscription = subscription.as_mut().context("this client has no subscription")?;
        next(subscription).await.with_context(|| self.name())
    }

    /// Returns the number of a marker of the client's own tenant. Markers of other tenants are ordinary messages.
    fn number_of_mark(&self, message: &Message) -> Option<u64> {
        if message.subject() != MARK {
            return None;
        }
        let text = std::str::from_utf8(message.payload()).ok()?;
        text.strip_prefix(self.agent.tenant)?.strip_prefix(' ')?.parse().ok()
    }
}

/// Waits for the next message of a subscription, with the usual time limit.
pub(super) async fn next(subscription: &mut Subscription) -> anyhow::Result<Message> {
    let message = timeout(TIMEOUT, subscription.next()).await;
    message
        .map_err(|_| anyhow::anyhow!("received nothing in {} s", TIMEOUT.as_secs()))?
        .context("the connection has ended")
}

impl DemoClients {
    /// Connects all clients, alternating between TLS/TCP and QUIC. All except amos and the superuser subscribe to the
    /// common subjects. Returns when all subscriptions have reached every broker.
    pub(super) async fn gather(brokers: &Brokers, fabric: &Fabric) -> anyhow::Result<Self> {
        let mut cast = Self { players: Vec::new(), numbers: AtomicU64::new(0) };
        for (agent, scheme) in AGENTS.into_iter().zip([Scheme::Tls, Scheme::Quic].into_iter().cycle()) {
            let client = connect(brokers, fabric, agent, scheme).await?;
            let subscription = match agent {
                ADMIN | AMOS => None,
                _ => Some(client.subscribe(FILTER, None).await?),
            };
            cast.players.push(DemoClient { agent, client, subscription: Mutex::new(subscription) });
        }
        for from in &cast.players {
            for to in &cast.players {
                // No edge carries the tenant of cleo to her region, so this wait would never end.
                let apart = from.agent == CLEO || to.agent == CLEO;
                if from.agent != to.agent && from.agent.tenant == to.agent.tenant && !apart {
                    cast.reach(from, to).await?;
                }
            }
        }
        Ok(cast)
    }

    /// Returns the connection of one client.
    pub(super) fn player(&self, agent: Agent) -> anyhow::Result<&DemoClient> {
        self.players.iter().find(|p| p.agent == agent).with_context(|| format!("{} is not connected", agent.address()))
    }

    /// Returns a unique number.
    pub(super) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits until all subscriptions of `to` have reached the broker of `from`. Changes of a tenant's interest arrive
    /// in order, so it is sufficient to wait for a new subscription.
    pub(super) async fn reach(&self, from: &DemoClient, to: &DemoClient) -> anyhow::Result<()> {
        let subject = format!("sync.{}", self.number());
        let last = to.client.subscribe(&subject, None).await?;
        let reached = from.send_until_known(&subject, "").await;
        drop(last);
        reached.with_context(|| format!("{} does not reach {}", from.name(), to.name()))
    }

    /// Checks that a client has received no unexpected message. Sends a marker of its own tenant in every class. In
    /// each class, an unexpected message would arrive before the marker.
    pub(super) async fn received_nothing(&self, who: Agent, marked_by: Agent) -> anyhow::Result<()> {
        let who = self.player(who)?;
        let friend = self.player(marked_by)?;
        let number = self.number();
        for class in Class::ALL {
            friend.send(class, MARK, &format!("{} {number}", friend.agent.tenant)).await?;
        }
        let mut seen = BTreeSet::new();
        let mut foreign = None;
        while seen.len() < Class::ALL.len() {
            let message = who.receive_any().await?;
            match who.number_of_mark(&message) {
                Some(mark) if mark == number => {
                    seen.insert(message.class().code());
                }
                // A marker of an earlier check, which was meant for another client of the tenant.
                Some(_) => {}
                // Continues to the markers, so that one unexpected message does not affect the following steps.
                None => {
                    foreign.get_or_insert(message);
                }
            }
        }
        let Some(message) = foreign else { return Ok(()) };
        let name = message.subject();
        let sender = message.sender().unwrap_or("nobody");
        anyhow::bail!("{} RECEIVED '{name}' of {sender}, which it must not see", who.name())
    }

    /// Returns the total numbers of sent and received messages.
    pub(super) fn traffic(&self) -> Traffic {
        let mut traffic = Traffic::default();
        for player in &self.players {
            let statistics = player.client.statistics();
            traffic.sent += statistics.published;
            traffic.received += statistics.delivered;
        }
        traffic
    }

    /// Closes all connections.
    pub(super) async fn leave(self) {
        for player in &self.players {
            player.client.close().await;
        }
    }
}
