//! Exports and imports a bucket of objects. Each object is a file, and a second one has its name, its digest and its other facts.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use aws_lc_rs::digest::{Context as Digest, SHA256};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE;
use glocal_client::{Headers, ObjectInfo, ObjectMeta, ObjectStore, Publish};
use glocal_core::text::hex;
use glocal_files::{Draft, SECRET};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use super::layout::{Description, Kind, Layout, file_name, read_json, write_json};
use super::progress;
use super::write_stream::settled;
use crate::output::complain;
use crate::stream::{Home, show_time};

/// Suffix of the directory with the facts.
const FACTS: &str = ".facts";
const READ_BYTES: usize = 128 * 1024;

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Facts {
    name: String,
    description: String,
    headers: BTreeMap<String, Vec<String>>,
    metadata: BTreeMap<String, String>,
    time: String,
    sha256: Option<String>,
    /// Bucket and name of a link's target.
    link: Option<(String, Option<String>)>,
}

impl From<&ObjectInfo> for Facts {
    fn from(info: &ObjectInfo) -> Self {
        Self {
            name: info.meta.name.clone(),
            description: info.meta.description.clone(),
            headers: info.meta.headers.clone(),
            metadata: info.meta.metadata.clone(),
            time: show_time(info.time),
            sha256: info.sha256.map(|digest| hex(&digest)),
            link: info.link.as_ref().map(|link| (link.bucket.clone(), link.name.clone())),
        }
    }
}

/// Returns the number of objects in the directory.
pub(super) async fn export(home: &Home, layout: &Layout, stream: &str) -> anyhow::Result<u64> {
    let store = home.streams.object_store(Kind::of(stream).1).await?;
    let (files, facts) = (layout.path(stream, ""), layout.path(stream, FACTS));
    for directory in [&files, &facts] {
        glocal_files::make_secret_directories(directory)
            .with_context(|| format!("cannot make '{}'", directory.display()))?;
        glocal_files::remove_drafts(directory);
    }
    let bar = progress(stream, home.repeat(stream, || home.streams.stream_info(stream)).await?.state.bytes);
    let mut names = store.names();
    while let Some(name) = names.next().await? {
        let info = store.info(&name).await?;
        let (file, facts_file) = (files.join(file_name(&name)), facts.join(file_name(&name) + ".json"));
        let earlier = read_json::<Facts>(&facts_file)?;
        ensure!(
            earlier.as_ref().is_none_or(|earlier| earlier.name == name),
            "this file system cannot tell '{name}' from another object"
        );
        if earlier != Some(Facts::from(&info)) {
            let exported =
                if info.link.is_some() { Facts::from(&info) } else { download(&store, &name, &file).await? };
            write_json(&facts_file, &exported)?;
        }
        bar.inc(info.size);
    }
    count_facts(&facts)
}

async fn download(store: &ObjectStore, name: &str, file: &Path) -> anyhow::Result<Facts> {
    let of_file = || format!("cannot write '{}'", file.display());
    let mut download = store.get(name).await?;
    let mut draft = Draft::begin(file, SECRET).with_context(of_file)?;
    while let Some(chunk) = download.next().await? {
        draft.write_all(&chunk).with_context(of_file)?;
    }
    draft.replace().with_context(of_file)?;
    Ok(Facts::from(download.info()))
}

fn facts_in(directory: &Path) -> anyhow::Result<impl Iterator<Item = std::io::Result<std::fs::DirEntry>> + use<>> {
    let entries = directory.read_dir().with_context(|| directory.display().to_string())?;
    Ok(entries
        .filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.file_name().as_encoded_bytes().starts_with(b"."))))
}

fn count_facts(directory: &Path) -> anyhow::Result<u64> {
    Ok(facts_in(directory)?.count() as u64)
}

/// Returns the number of objects.
pub(super) async fn import(
    home: &Home,
    layout: &Layout,
    stream: &str,
    description: &Description,
) -> anyhow::Result<u64> {
    let (files, facts) = (layout.path(stream, ""), layout.path(stream, FACTS));
    let count = description.count.unwrap_or(0);
    // Archivers and git drop an empty directory.
    let found = if count == 0 && !facts.exists() { 0 } else { count_facts(&facts)? };
    ensure!(found == count, "'{}' has {found} objects, but the export has written {count}", facts.display());
    let mut config = settled(stream, &description.config);
    let is_sealed = config.as_object_mut().and_then(|fields| fields.remove("sealed")) == Some(Value::Bool(true));
    if home.info_if_told(stream).await.is_none() {
        home.ask(stream, &format!("STREAM.CREATE.{stream}"), config).await?;
    } else {
        let name = Kind::of(stream).1;
        let advice = format!(
            "after an interruption, 'glocal object prune {name} --idle 1s' frees the room of an unfinished one"
        );
        complain("note", &format!("{name} exists, and gets the objects that it lacks; {advice}"));
    }
    let bucket = Kind::of(stream).1;
    let store = home.streams.object_store(bucket).await?;
    let bar = progress(stream, count);
    for entry in (count > 0).then(|| facts_in(&facts)).transpose()?.into_iter().flatten() {
        let facts: Facts = read_json(&entry?.path())?.context("a file has disappeared")?;
        let name = facts.name.clone();
        match store.info(&name).await {
            Ok(known) => {
                let known = Facts::from(&known);
                ensure!(
                    (known.sha256, known.link) == (facts.sha256, facts.link),
                    "the bucket has another object '{name}'; delete it to get the exported one"
                );
            }
            Err(glocal_client::BucketError::NoObject { .. }) if facts.link.is_some() => {
                link(home, bucket, facts).await?;
            }
            Err(glocal_client::BucketError::NoObject { .. }) => {
                upload(&store, &files.join(file_name(&name)), facts).await?;
            }
            Err(error) => return Err(error.into()),
        }
        bar.inc(1);
    }
    if is_sealed {
        home.streams.merge(&format!("STREAM.UPDATE.{stream}"), json!({ "sealed": true })).await?;
    }
    Ok(count)
}

async fn upload(store: &ObjectStore, file: &Path, facts: Facts) -> anyhow::Result<()> {
    let of_file = || file.display().to_string();
    let mut contents = tokio::fs::File::open(file).await.with_context(of_file)?;
    let mut meta = ObjectMeta::new(facts.name);
    meta.description = facts.description;
    meta.headers = facts.headers;
    meta.metadata = facts.metadata;
    let mut upload = store.upload(meta)?;
    let copy = async {
        let (mut digest, mut buffer) = (Digest::new(&SHA256), Vec::with_capacity(READ_BYTES));
        while contents.read_buf(&mut buffer).await.with_context(of_file)? > 0 {
            digest.update(&buffer);
            upload.write(&buffer).await?;
            buffer.clear();
        }
        let is_same = facts.sha256.is_none_or(|sha256| sha256 == hex(digest.finish().as_ref()));
        ensure!(
            is_same,
            "'{}' differs from the exported object; to keep the change, remove sha256 from its facts",
            of_file()
        );
        Ok(())
    };
    if let Err(error) = copy.await {
        upload.abort().await;
        return Err(error);
    }
    Ok(upload.finish().await.map(drop)?)
}

/// Stores a link as the clients of NATS do.
async fn link(home: &Home, bucket: &str, facts: Facts) -> anyhow::Result<()> {
    let Facts { name, description, headers, metadata, time, link, .. } = facts;
    let link = link.map(|(bucket, name)| json!({ "bucket": bucket, "name": name.unwrap_or_default() }));
    let subject = format!("$O.{bucket}.M.{}", BASE64_URL_SAFE.encode(&name));
    let info = json!({
        "name": name, "description": description, "headers": headers, "metadata": metadata, "bucket": bucket, "mtime": time,
        "nuid": crate::input::new_password()?, "size": 0, "chunks": 0, "options": { "link": link },
    });
    let mut headers = Headers::new();
    headers.add("Nats-Rollup", "sub")?;
    Ok(home.streams.publish(Publish { headers, ..Publish::new(subject, info.to_string()) }).await.map(drop)?)
}
