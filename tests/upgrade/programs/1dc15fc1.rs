//! A program for the `glocal-client` of commit 1dc15fc1. It must compile, unchanged, with every later version.
//!
//! It uses the parts of the API that the program of b3699769 lacks. It needs the crates `glocal-client` and `tokio`, and an agent
//! whose tenant has the site `plant`.

use std::io::{Write, stdout};
use std::time::{Duration, SystemTime};

use glocal_client::dial::{DialError, Proxy, ProxyError};
use glocal_client::{
    AckPolicy, BucketConfig, BucketInfo, BucketKind, Client, Condition, Confirmed, ConnectError, ConnectOptions,
    ConsumerConfig, ConsumerInfo, CopyInfo, DeliverPolicy, Discard, ErrorKind, Headers, ObjectMeta, Part, Paused,
    PemSource, Publish, Purge, Purged, Retention, SequencePair, Source, SourceError, StatusLine, StreamConfig,
    StreamInfo, StreamState, Streams, Unreached, UnreachedTotals,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: program SERVER ROOT CERTIFICATE KEY [PROXY]";
const WAIT: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_secs(3600);

fn proxy(url: &str) -> Result<Proxy> {
    Proxy::check_exceptions(".internal").map_err(|error: ProxyError| error.to_string())?;
    let proxy = Proxy::parse(url)?.except(".internal");
    proxy.check()?;
    writeln!(stdout(), "{} {} {}", proxy.serves("hq.internal", 443), proxy.exceptions(), proxy.has_password())?;
    Ok(proxy)
}

fn connect_text(error: &ConnectError) -> String {
    match error.obstacle() {
        Some(DialError::Forbidden { proxy, target, .. }) => format!("{proxy} forbids {target}"),
        Some(other) => format!("{other}: {} {}", other.is_of_proxy(), other.is_lasting()),
        None => format!("{error}, revoked: {}", error.is_revoked()),
    }
}

fn show_stream(info: &StreamInfo) -> Result<()> {
    let StreamInfo { config, state, created, sources, mirror, .. } = info;
    let StreamConfig { name, subjects, retention, max_age, metadata, .. } = config;
    let StreamState { messages, bytes, first_seq, first_ts, last_seq, last_ts, consumer_count, .. } = state;
    writeln!(stdout(), "{name} {subjects:?} {retention:?} {max_age:?} {metadata:?} {created:?} {}", info.json())?;
    writeln!(stdout(), "{messages} {bytes} {first_seq} {first_ts:?} {last_seq} {last_ts:?} {consumer_count}")?;
    writeln!(stdout(), "{} {}", sources.len(), mirror.is_some())?;
    for copy in info.copies() {
        let CopyInfo { site, state, cause, is_complete, lag, last_contact, missed, restarts, .. } = copy;
        let origin = copy.origin();
        writeln!(
            stdout(),
            "{origin} {site:?} {state} {cause:?} {is_complete} {lag} {last_contact:?} {missed} {restarts}"
        )?;
    }
    Ok(())
}

async fn create_and_fill(streams: &Streams) -> Result<()> {
    let config = StreamConfig::new("saved")
        .subjects(["saved.>"])
        .description("saved")
        .retention(Retention::Limits)
        .discard(Discard::New)
        .max_msgs(100)
        .duplicate_window(HOUR)
        .allow_atomic(true)
        .metadata("glocal.sender", "true")
        .setting("allow_batched", true);
    let created = streams.create_stream(&config).await?;
    show_stream(&streams.update_stream(&created.config.max_age(HOUR)).await?)?;
    let batch = vec![Publish::new("saved.a", "one"), Publish::new("saved.b", "two")];
    let Confirmed { stream, seq, duplicate, site, total, .. } = streams.publish_atomically(batch).await?;
    writeln!(stdout(), "{stream} {seq} {duplicate} {site:?} {total:?}")?;
    streams.send(Publish::new("saved.a", "three")).await?.confirmed().await?;
    let (all, closed) = (streams.list_streams().await?, streams.closed_streams().await?);
    writeln!(stdout(), "{} {closed:?} {:?}", all.len(), streams.stream_of("saved.a").await?)?;
    Ok(())
}

async fn manage_a_consumer(streams: &Streams) -> Result<()> {
    let config = ConsumerConfig::durable("all")
        .filter_subject("saved.>")
        .deliver_policy(DeliverPolicy::All)
        .ack_policy(AckPolicy::Explicit)
        .backoff([WAIT, HOUR])
        .max_deliver(5)
        .dead_letter("saved-dead");
    writeln!(stdout(), "{} {:?}", config.filters().count(), config.dead_letter_subject())?;
    streams.create_consumer("saved", &config).await?;
    streams.update_consumer("saved", &config.max_ack_pending(10)).await?;
    streams.create_consumer("saved", &ConsumerConfig::ephemeral("later").start_at_sequence(2)).await?;
    let ConsumerInfo { stream_name, name, delivered, num_pending, num_ack_pending, num_dead, .. } =
        streams.consumer_info("saved", "all").await?;
    let SequencePair { consumer_seq, stream_seq, .. } = delivered;
    writeln!(stdout(), "{stream_name} {name} {consumer_seq} {stream_seq} {num_pending} {num_ack_pending} {num_dead}")?;
    let Paused { pause_remaining, .. } = streams.pause_consumer("saved", "all", Some(SystemTime::now() + HOUR)).await?;
    let moved = streams.seek_consumer("saved", "all", Some(2)).await?;
    let redriven = streams.redrive_consumer("saved", "all").await? + streams.redrive_stream("saved").await?;
    let count = streams.list_consumers("saved").await?.len();
    writeln!(stdout(), "{pause_remaining:?} {:?} {redriven} {count}", moved.reset_seq)?;
    streams.delete_consumer("saved", "all").await?;
    Ok(())
}

async fn copy_and_delete(home: &Streams, site: &Streams) -> Result<()> {
    let origin: Source = "saved@home".parse().map_err(|error: SourceError| error.to_string())?;
    writeln!(stdout(), "{origin} {:?} {:?} {}", origin.site_name(), site.site_name(), site.api_subject("INFO"))?;
    site.create_stream(&StreamConfig::new("saved").mirror(origin.opt_start_seq(1))).await?;
    let everywhere = Source::new("saved").all_sites().filter_subject("saved.a");
    home.create_stream(&StreamConfig::new("collected").source(everywhere)).await?;
    show_stream(&site.stream_info("saved").await?)?;

    home.delete_message("saved", 1).await?;
    for purge in [Purge::all().filter("saved.a").keep(1), Purge::all().before(3)] {
        let Purged { purged, .. } = home.purge_stream("saved", &purge).await?;
        writeln!(stdout(), "{purged}")?;
    }
    for (streams, name) in [(home, "collected"), (site, "saved"), (home, "saved")] {
        streams.delete_stream(name).await?;
    }
    if let Err(error) = home.stream_info("saved").await {
        let status: Option<StatusLine> = error.status_line();
        let is_gone = error.kind() == Some(ErrorKind::StreamNotFound);
        writeln!(
            stdout(),
            "{is_gone} {:?} {} {}",
            error.kind().map(ErrorKind::number),
            status.is_some(),
            error.is_unserved()
        )?;
    }
    Ok(())
}

async fn mirror_keys(home: &Streams, site: &Streams) -> Result<()> {
    let (kind, config) = (BucketKind::KeyValue, BucketConfig::default());
    home.create_bucket(kind, "saved", &config).await?;
    let BucketInfo { origin, mirror, .. } =
        site.create_bucket_mirror(kind, "saved", &Source::new("saved").site("home"), &config).await?;
    let copy = site.key_value("saved").await?;
    let keys = copy.origin().await?;
    keys.put_with_headers("a", "one", Headers::default(), Condition::Always, None).await?;
    let headers = keys.get("a").await?.map(|entry| entry.headers);
    writeln!(stdout(), "{origin:?} {mirror:?} {} {} {headers:?}", copy.is_mirror(), copy.title())?;
    keys.compact(HOUR).await?;
    for streams in [site, home] {
        streams.delete_bucket(kind, "saved").await?;
    }
    Ok(())
}

async fn read_a_part(streams: &Streams) -> Result<()> {
    streams.create_bucket(BucketKind::Objects, "saved", &BucketConfig::default()).await?;
    let objects = streams.object_store("saved").await?;
    let mut upload = objects.upload(ObjectMeta::new("a"))?;
    upload.write(b"one two\n").await?;
    upload.finish_if(|present| present.is_none()).await?;
    let mut part: Part = objects.get("a").await?.into_part(4..8);
    while let Some(chunk) = part.next().await? {
        stdout().write_all(&chunk)?;
    }
    objects.delete_if("a", |present| present.is_some()).await?;
    writeln!(stdout(), "{} {} {}", objects.title(), objects.bucket_info().await?.name, objects.compact(HOUR).await?)?;
    objects.streams().delete_bucket(BucketKind::Objects, "saved").await?;
    Ok(())
}

async fn report_cuts(client: &Client) -> Result<()> {
    let (_, missed) = client.publish_reporting(&Publish::new("saved.alarm", "hot")).await?;
    for cut in missed.iter().chain(&client.take_cut_of_last_request()) {
        let Unreached { brokers, stream, broker, edge, .. } = cut;
        writeln!(stdout(), "{brokers} {stream} {broker:?} {edge:?} {} {}", cut.is_failure(), cut.cause())?;
    }
    let UnreachedTotals { failed, partial, brokers, last, .. } = client.unreached();
    writeln!(stdout(), "{failed} {partial} {brokers} {last:?}")?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, server, root, certificate, key, further @ ..] = &arguments[..] else { return Err(USAGE.into()) };
    let [root, certificate, key] = [root, certificate, key].map(|path| PemSource::File(path.into()));
    let mut options = ConnectOptions::new(vec![server.parse()?], root).identity(certificate, key);
    if let Some(url) = further.first() {
        options = options.proxy(&proxy(url)?);
    }

    let client = Client::connect(options).await.map_err(|error| connect_text(&error))?;
    let home = client.streams(WAIT);
    let site = home.at_site("plant")?.with_timeout(2 * WAIT);
    create_and_fill(&home).await?;
    manage_a_consumer(&home).await?;
    copy_and_delete(&home, &site).await?;
    mirror_keys(&home, &site).await?;
    read_a_part(&home).await?;
    report_cuts(&client).await?;
    client.close().await;
    Ok(())
}
