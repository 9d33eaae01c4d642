//! A program for the `glocal-client` of commit ccba7be. It must compile, unchanged, with every later version.
//!
//! It needs the crates `glocal-client`, `glocal-core` and `tokio`, and an agent that may use `saved.>`.

use std::io::{Write, stdout};
use std::time::Duration;

use glocal_client::{
    Address, AddressError, Buffering, Client, ConnectError, ConnectOptions, DEFAULT_QUIC_PORT, DEFAULT_TLS_PORT,
    Denied, Event, FlushError, HeaderError, Headers, Identity, Message, Overflow, PemSource, Publish, PublishError,
    Published, Reconnect, Replies, RequestError, Scheme, ServerError, Session, Statistics, Subscribe, SubscribeError,
    Subscription, Timeouts,
};
use glocal_core::name::Class;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: program SERVER ROOT CERTIFICATE KEY";
const WAIT: Duration = Duration::from_secs(10);
const CTRL: Option<Class> = Class::from_code(1);

fn server_text(error: &ServerError) -> String {
    match error {
        &ServerError::Untrusted => "untrusted".to_owned(),
        &ServerError::Expired | &ServerError::NotYetValid => "dates".to_owned(),
        ServerError::NotABroker => "not a broker".to_owned(),
        ServerError::OtherBroker { expected, found } => format!("{found} instead of {expected}"),
        ServerError::Host(host) => format!("not for {host}"),
        _ if *error == ServerError::Usage => "usage".to_owned(),
        _ if matches!(*error, ServerError::TooLarge) => "too large".to_owned(),
        other => other.to_string(),
    }
}

fn identify(own: &Session) -> Result<()> {
    let Session { address, node, session, tenant, role, region, agent, uid, max_payload, inbox, .. } = own;
    writeln!(stdout(), "{address} {node} {session} {tenant} {role} {region:?} {agent:?} {uid} {max_payload} {inbox}")?;
    let mut copy = own.clone();
    copy.agent.get_or_insert_with(|| "anonymous".to_owned());
    let name: Option<String> = copy.agent;
    writeln!(stdout(), "{name:?}")?;
    Ok(())
}

fn options(arguments: &[String]) -> Result<ConnectOptions> {
    let [_, server, root, certificate, key] = arguments else { return Err(USAGE.into()) };
    let address: Address = server.parse().map_err(|error| match error {
        AddressError::Scheme(scheme) => format!("unknown scheme {scheme}"),
        AddressError::Host | AddressError::Port => error.to_string(),
    })?;
    let default_port = match address.scheme() {
        Scheme::Tls => DEFAULT_TLS_PORT,
        Scheme::Quic => DEFAULT_QUIC_PORT,
    };
    writeln!(stdout(), "dialling {address}, default port {default_port}")?;
    let identity = Identity { certificate: PemSource::File(certificate.into()), key: PemSource::File(key.into()) };
    let defaults = ConnectOptions::new(Vec::new(), PemSource::File(root.into()));
    let defaults = defaults.identity(identity.certificate, identity.key);
    let options = ConnectOptions {
        addresses: vec![Address::new(address.scheme(), address.host(), address.port())],
        root: PemSource::Text(std::fs::read_to_string(root)?),
        identity: defaults.identity,
        expected_node: None,
        client_name: "saved-program".to_owned(),
        default_class: Class::Live,
        echo: true,
        reconnect: Reconnect { enabled: true, pause_min: WAIT / 100, pause_max: WAIT, attempts_max: Some(3) },
        timeouts: Timeouts { connect: WAIT, publish: WAIT, answer: WAIT, silence: WAIT },
        in_flight_max: 16,
        buffering: Buffering { messages_max: 100, bytes_max: 1 << 20, overflow: Overflow::ByClass },
    };
    options.check()?;
    options.tls()?;
    Ok(options)
}

fn connect_text(error: &ConnectError) -> String {
    match error {
        ConnectError::NoAddress | ConnectError::ClientName(_) | ConnectError::Tls(_) => error.to_string(),
        ConnectError::NodeName(name) => name.clone(),
        ConnectError::ReadFile { what, file, source } => format!("{what} {file}: {source}"),
        ConnectError::Pem { what, file, reason } => format!("{what} {file}: {reason}"),
        ConnectError::KeyMismatch { key, certificate } => format!("{key} and {certificate}"),
        ConnectError::Resolve { address, source } | ConnectError::Unreachable { address, source } => {
            format!("{address}: {source}")
        }
        ConnectError::Timeout { address, step, timeout } => format!("{address}: {step}: {timeout:?}"),
        ConnectError::Server { address, source } => format!("{address}: {}", server_text(source)),
        ConnectError::RefusedCertificate { address, reason }
        | ConnectError::Handshake { address, reason }
        | ConnectError::Protocol { address, reason } => format!("{address}: {reason}"),
        ConnectError::RefusedProtocol { address } => address.to_string(),
        ConnectError::Refused { address, code, text } => format!("{address}: {code}: {text}"),
        ConnectError::Exhausted(errors) => errors.iter().map(connect_text).collect::<Vec<_>>().join("; "),
    }
}

fn denied_text(denied: Denied) -> String {
    let Denied { access, subject, code, text, retry_after } = denied;
    format!("{} {subject}: {code}: {text}: {retry_after:?}", access.as_str())
}

fn publish_text(error: PublishError) -> String {
    match error {
        PublishError::TooLarge { bytes, max } => format!("{bytes} > {max}"),
        PublishError::Malformed(text) => text,
        PublishError::Denied(denied) => denied_text(denied),
        PublishError::Disconnected | PublishError::Timeout | PublishError::Closed => error.to_string(),
    }
}

fn subscribe_text(error: SubscribeError) -> String {
    match error {
        SubscribeError::Malformed(text) => text,
        SubscribeError::Denied(denied) => denied_text(denied),
        SubscribeError::Timeout | SubscribeError::Closed => error.to_string(),
    }
}

fn request_text(error: RequestError) -> String {
    match error {
        RequestError::NoResponders(subject) => format!("no responders: {subject}"),
        RequestError::Denied(denied) => denied_text(denied),
        RequestError::Publish(error) => publish_text(error),
        RequestError::Subscribe(error) => subscribe_text(error),
        RequestError::Timeout | RequestError::Disconnected | RequestError::TooMany => error.to_string(),
    }
}

const fn flush_text(error: FlushError) -> &'static str {
    match error {
        FlushError::Timeout => "timeout",
        FlushError::Disconnected => "disconnected",
        FlushError::Closed => "closed",
    }
}

const fn header_text(error: HeaderError) -> &'static str {
    match error {
        HeaderError::Name => "name",
        HeaderError::Value => "value",
        HeaderError::TooLarge => "too large",
    }
}

fn event_text(event: Event) -> String {
    match event {
        Event::Connected { node } => node,
        Event::Disconnected { reason } => reason,
        Event::Denied(denied) => denied_text(denied),
        Event::Goodbye { code, text, grace } => format!("{code}: {text}: {grace:?}"),
        Event::SlowConsumer { filter, dropped } => format!("{filter}: {dropped}"),
        Event::Unacknowledged { count } => count.to_string(),
        Event::Closed => "closed".to_owned(),
        other => format!("{other:?}"),
    }
}

fn show(message: &Message) -> Result<()> {
    let headers: Headers = message.headers();
    let mut out = stdout();
    writeln!(out, "{} {:?} {:?} {:?}", message.subject(), message.reply(), message.sender(), message.seq())?;
    writeln!(out, "{} {} {}", message.class(), message.is_redelivered(), message.payload_shared().len())?;
    writeln!(out, "{:?} {} {}", headers.value("Trace"), headers.iter().len(), headers.is_empty())?;
    Ok(())
}

async fn publish_and_receive(client: &Client) -> Result<()> {
    let mut buffering = Buffering { messages_max: 10, bytes_max: 1 << 16, overflow: Overflow::Wait };
    buffering.overflow = match buffering.overflow {
        Overflow::ByClass | Overflow::Wait => Overflow::DropOldest,
        Overflow::DropOldest | Overflow::DropNewest => Overflow::DropNewest,
    };
    let wish = Subscribe { filter: "saved.news".to_owned(), queue: None, buffering: Some(buffering) };
    let mut news: Subscription = client.subscribe_with(wish).await.map_err(subscribe_text)?;
    news.unsubscribe_after(2);
    client.publish("saved.news", "plain").await.map_err(publish_text)?;
    let mut headers = Headers::new();
    headers.add("Trace", "1").map_err(header_text)?;
    let publish = Publish {
        subject: "saved.news".to_owned(),
        payload: "acknowledged".into(),
        headers: Headers::decode(headers.encode().as_bytes()),
        class: CTRL,
        reply: None,
        ttl: None,
        ack: true,
    };
    match client.publish_with(publish).await? {
        Published::Acknowledged { targets } => writeln!(stdout(), "{targets} targets")?,
        Published::Buffered | Published::Accepted => return Err("no acknowledgement".into()),
    }
    client.acknowledged(WAIT).await.map_err(flush_text)?;
    client.flush().await?;
    for _ in 0..2 {
        show(&tokio::time::timeout(WAIT, news.next()).await?.ok_or("a message is missing")?)?;
    }
    writeln!(stdout(), "{} {:?} {} {}", news.filter(), news.queue(), news.dropped(), news.buffered())?;
    writeln!(stdout(), "{:?} {:?}", news.try_next(), news.denied())?;
    news.unsubscribe();
    Ok(news.drain().await?)
}

async fn request_and_reply(client: &Client) -> Result<()> {
    let mut requests = client.subscribe("saved.echo", Some("servers")).await?;
    let server = tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            request.respond(request.payload().to_vec()).await?;
        }
        Ok::<_, PublishError>(())
    });
    show(&client.request("saved.echo", "one", WAIT).await.map_err(request_text)?)?;
    show(&client.request_with(Publish::new("saved.echo", "two"), WAIT).await?)?;
    let mut replies: Replies = client.request_many(Publish::new("saved.echo", "three"), 1, WAIT).await?;
    show(&replies.next().await?)?;
    server.abort();
    Ok(())
}

/// Compiles only for types that threads can share.
const fn shared<T: Send + Sync + 'static>(value: T) -> T {
    value
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = options(&std::env::args().collect::<Vec<_>>())?;
    let client = shared(Client::connect(options.clone()).await.map_err(|error| connect_text(&shared(error)))?);
    let mut events = client.events();
    let session = shared(client.whoami());
    identify(&session)?;
    for class in Class::ALL {
        let named = Class::from_name(class.as_str());
        writeln!(stdout(), "{named:?} {} {} {}", class.code(), class.index(), class.is_reliable())?;
    }
    publish_and_receive(&client).await?;
    request_and_reply(&client).await?;
    let statistics: Statistics = client.statistics();
    let Statistics { published, acknowledged, unacknowledged, denied, delivered, dropped, reconnects } = statistics;
    writeln!(stdout(), "{published} {acknowledged} {unacknowledged} {denied} {delivered} {dropped} {reconnects}")?;
    client.drain().await?;
    client.close().await;
    client.closed().await;
    while let Ok(event) = events.try_recv() {
        writeln!(stdout(), "event: {}", event_text(event))?;
    }
    if client.is_closed() && statistics != Statistics::default() { Ok(()) } else { Err("not closed".into()) }
}
