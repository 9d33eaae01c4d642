//! A program that follows the manual of the last release. It may change only together with an upgrade step.
//!
//! It needs the crates `glocal-client`, `serde_json` and `tokio`, and a client with streams.

use std::collections::BTreeMap;
use std::io::{Write, stdout};
use std::time::Duration;

use glocal_client::{
    Agent, BucketConfig, BucketError, BucketInfo, BucketKind, Change, Class, Client, Condition, ConnectOptions,
    Download, Entry, Event, Headers, KeyValue, Names, ObjectInfo, ObjectLink, ObjectMeta, ObjectStore, OpenError,
    Opened, PemSource, Publish, PublishError, Published, Recipient, SealError, Sealed, Sealer, StoredMessage, Streams,
    Upload, Watch, WatchFrom, Watched,
};
use serde_json::json;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: program SERVER ROOT CERTIFICATE KEY";
const WAIT: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_secs(3600);

async fn publish_and_receive(client: &Client) -> Result<()> {
    let mut news = client.subscribe("saved.news", None).await?;
    client.publish("saved.news", "plain").await?;
    let mut headers = Headers::new();
    headers.add("Trace", "1")?;
    let publish = Publish { headers, class: Some(Class::Ctrl), ack: true, ..Publish::new("saved.news", "confirmed") };
    if let Published::Acknowledged { targets } = client.publish_with(publish).await? {
        writeln!(stdout(), "{targets} targets")?;
    }
    for _ in 0..2 {
        let message = news.next().await.ok_or("a message is missing")?;
        writeln!(stdout(), "{} {:?} {:?}", message.subject(), message.sender(), message.headers().value("Trace"))?;
    }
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
    stdout().write_all(client.request("saved.echo", "one", WAIT).await?.payload())?;
    server.abort();
    Ok(())
}

fn bucket_text(error: &BucketError) -> String {
    match error {
        BucketError::Stream(error) => format!("{error}, outage: {}", error.is_outage()),
        BucketError::Invalid(text)
        | BucketError::NoBucket(text)
        | BucketError::Replaced(text)
        | BucketError::Conflict(text)
        | BucketError::NoObject(text)
        | BucketError::Changed(text) => text.clone(),
        BucketError::Damaged { name, reason } | BucketError::Link { name, reason } => format!("{name}: {reason}"),
        BucketError::NotStored(cause) => bucket_text(cause),
        other => other.to_string(),
    }
}

fn entry_text(entry: &Entry) -> String {
    let Entry { key, value, revision, time, change, .. } = entry;
    match change {
        Change::Put => format!("{revision} {time:?} {key} {value:?}"),
        Change::Delete | Change::Purge => format!("{revision} {time:?} {key} is gone"),
    }
}

async fn list(mut names: Names) -> Result<()> {
    while let Some(name) = names.next().await? {
        writeln!(stdout(), "{name}")?;
    }
    Ok(())
}

async fn create_buckets(streams: &Streams) -> Result<()> {
    let config = BucketConfig {
        description: Some("saved".to_owned()),
        ttl: None,
        max_bytes: Some(1 << 20),
        history: Some(5),
        max_value_bytes: Some(1024),
        marker_ttl: Some(HOUR),
    };
    BucketKind::KeyValue.check_name("saved")?;
    streams.create_bucket(BucketKind::KeyValue, "saved", &config).await.map_err(|error| bucket_text(&error))?;
    streams.update_bucket(BucketKind::KeyValue, "saved", &config).await?;
    streams.create_bucket(BucketKind::Objects, "saved", &BucketConfig::default()).await?;
    let BucketInfo { name, stream, config, messages, bytes, revision, created, is_sealed, .. } =
        streams.bucket_info(BucketKind::KeyValue, "saved").await?;
    writeln!(stdout(), "{name} {stream} {config:?} {messages} {bytes} {revision} {created:?} {is_sealed}")?;
    writeln!(stdout(), "{:?}", streams.buckets(BucketKind::Objects).await?)?;
    Ok(())
}

async fn use_keys(keys: &KeyValue) -> Result<()> {
    let first = keys.create("a", "one").await?;
    let second = keys.update("a", "two", first).await?;
    keys.put("b", "three").await?;
    keys.put_with("c", "four", Condition::Absent, Some(HOUR)).await?;
    let entries = [keys.get("a").await?, keys.revision("a", first).await?];
    for entry in entries.iter().flatten().chain(&keys.history("a").await?) {
        writeln!(stdout(), "{}", entry_text(entry))?;
    }
    keys.delete("a", Condition::Revision(second)).await?;
    keys.purge("b", Condition::Always, None).await?;
    writeln!(stdout(), "{:?}", keys.keys(">").await?)?;
    list(keys.names(">")?).await?;
    for from in [WatchFrom::Latest, WatchFrom::Now, WatchFrom::Revision(first)] {
        let mut watch: Watch = keys.watch(">", from).await?;
        loop {
            match watch.next().await? {
                Watched::Entry(entry) => writeln!(stdout(), "{}", entry_text(&entry))?,
                Watched::CaughtUp => break,
                Watched::Interrupted(error) => writeln!(stdout(), "{error}")?,
                Watched::Resumed => {}
            }
        }
        watch.close().await;
    }
    Ok(())
}

async fn use_objects(objects: &ObjectStore) -> Result<()> {
    let meta = ObjectMeta {
        name: "a".into(),
        description: String::new(),
        headers: BTreeMap::new(),
        metadata: BTreeMap::new(),
    };
    objects.put(meta, &b"one"[..]).await?;
    let mut upload: Upload = objects.upload(ObjectMeta::new("b"))?;
    upload.write(b"two").await?;
    upload.flush().await?;
    let ObjectInfo { bucket, meta, size, chunks, sha256, time, link, id, .. } = upload.finish().await?;
    let link = link.map(|ObjectLink { bucket, name }| (bucket, name));
    writeln!(stdout(), "{bucket} {meta:?} {size} {chunks} {sha256:?} {time:?} {link:?} {id}")?;
    objects.upload(ObjectMeta::new("c"))?.abort().await;
    let mut download: Download = objects.get("a").await?;
    writeln!(stdout(), "{:?} {:?}", download.info(), objects.info("b").await?)?;
    while let Some(chunk) = download.next().await? {
        stdout().write_all(&chunk)?;
    }
    list(objects.names()).await?;
    objects.delete("a").await?;
    writeln!(stdout(), "{} {}", objects.list().await?.len(), objects.prune(HOUR).await?)?;
    Ok(())
}

async fn store_a_result(streams: &Streams) -> Result<()> {
    streams.api("STREAM.CREATE.saved", json!({ "name": "saved", "subjects": ["saved.jobs"] })).await?;
    streams.merge("STREAM.UPDATE.saved", json!({ "subjects": ["saved.jobs", "saved.results"] })).await?;
    let consumer = json!({ "stream_name": "saved", "config": { "durable_name": "all", "ack_policy": "explicit" } });
    streams.api("CONSUMER.CREATE.saved.all", consumer).await?;
    streams.publish(Publish::new("saved.jobs", "one")).await?;
    let job = streams.pull("saved", "all", 1, WAIT).await?.next().await?.ok_or("no job")?;
    let stored = streams.publish_result(&[job], Publish::new("saved.results", "done")).await?;
    let StoredMessage { seq, subject, time, headers, payload, .. } =
        streams.message("saved", json!({ "seq": stored.seq })).await?;
    writeln!(stdout(), "{seq} {subject} {time:?} {headers:?} {payload:?}")?;
    streams.api("STREAM.DELETE.saved", json!({})).await?;
    Ok(())
}

fn seal_and_open(options: &ConnectOptions, certificate: &PemSource) -> Result<()> {
    let sealer = Sealer::new(options)?.accepting(std::slice::from_ref(certificate))?;
    let recipients = Recipient::read(certificate).map_err(|error: SealError| error.to_string())?;
    let sealed: Sealed = sealer.seal("saved.secret", b"one", &recipients)?;
    let opened: Opened = sealer.open("saved.secret", &sealed.envelope())?;
    let sender: &Agent = opened.sender();
    writeln!(stdout(), "{} {:?} {} {:?}", sender.tenant(), sender.name(), opened.subject(), opened.time())?;
    let reply = sealer.open_reply(&sealed, &sealer.seal_reply(&opened, b"two")?)?;
    let stored = sealer.open_stored(None, &sealed.envelope())?;
    let is_repeated = matches!(sealer.open("saved.secret", &sealed.envelope()), Err(OpenError::Repeated));
    writeln!(stdout(), "{:?} {} {is_repeated} {}", reply.payload(), stored.id() == sealed.id(), sealer.refused())?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, server, root, certificate, key] = &arguments[..] else { return Err(USAGE.into()) };
    let [root, certificate, key] = [root, certificate, key].map(|path| PemSource::File(path.into()));
    let options = ConnectOptions::new(vec![server.parse()?], root).identity(certificate.clone(), key);
    seal_and_open(&options, &certificate)?;

    let client = Client::connect(options).await?;
    let mut events = client.events();
    let session = client.whoami();
    writeln!(stdout(), "{} {} {}", session.address, session.tenant, session.node)?;
    publish_and_receive(&client).await?;
    request_and_reply(&client).await?;
    let streams = client.streams(WAIT);
    create_buckets(&streams).await?;
    use_keys(&streams.key_value("saved").await?).await?;
    use_objects(&streams.object_store("saved").await?).await?;
    for kind in [BucketKind::KeyValue, BucketKind::Objects] {
        streams.delete_bucket(kind, "saved").await?;
    }
    store_a_result(&streams).await?;
    client.acknowledged(WAIT).await?;
    client.close().await;
    while let Ok(event) = events.try_recv() {
        if let Event::Refused { reason } = event {
            writeln!(stdout(), "refused: {reason}")?;
        }
    }
    Ok(())
}
