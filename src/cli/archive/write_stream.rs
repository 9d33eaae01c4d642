//! Imports one stream, by the requests of a migration.

use anyhow::{Context as _, ensure};
use glocal_core::jetstream::AT_SITES_KEY;
use glocal_core::limits::MIGRATION_READ_BYTES;
use glocal_migrate::Import;
use serde_json::{Value, json};

use super::layout::{Description, Layout};
use super::line::Lines;
use super::progress;
use crate::output::complain;
use crate::stream::Home;

/// Keys of a configuration with which a stream copies from others.
const COPYING: [&str; 3] = ["sources", "mirror", "mirror_direct"];

/// Returns the settings of a stream that has its messages, and copies none. With its origins, it would get each a second time.
pub(super) fn settled(name: &str, config: &Value) -> Value {
    let mut settled = config.clone();
    settled.get_mut("metadata").and_then(Value::as_object_mut).map(|metadata| metadata.remove(AT_SITES_KEY));
    if let Some(fields) = settled.as_object_mut() {
        fields.retain(|key, _| !COPYING.contains(&key.as_str()));
    }
    if config.get("metadata").and_then(|metadata| metadata.get(AT_SITES_KEY)).is_some() {
        complain(
            "note",
            &format!(
                "{name} was at every site; 'glocal tenant apply' or --at-sites --update gives it to the sites here"
            ),
        );
    } else if ["sources", "mirror"].iter().any(|key| config.get(key).is_some_and(|origins| *origins != json!([]))) {
        complain("warning", &format!("{name} gets its messages, but no longer copies from other streams"));
    }
    settled
}

/// Returns the number of its messages.
pub(super) async fn import(home: &Home, layout: &Layout, name: &str, description: &Description) -> anyhow::Result<u64> {
    let path = layout.path(name, ".jsonl");
    let count = description.count.unwrap_or(0);
    // A later run continues behind the last stored message, so it could not add those that a damaged file has lacked.
    Lines::check(&path, count)?;
    let info = json!({ "config": settled(name, &description.config), "created": description.created, "state": description.state });
    let begun = Import::begin(&home.client, home.streams.clone(), home.timeout, &info).await?;
    let Some(mut import) = begun else {
        complain("note", &format!("{name} was imported before, and stays as it is"));
        return Ok(count);
    };

    let mut lines = Lines::open(&path)?;
    let bar = progress(name, path.metadata().with_context(|| path.display().to_string())?.len());
    let (mut batch, mut sent_bytes) = (Vec::new(), 0);
    while let Some(message) = lines.next()? {
        batch.extend((message.seq > import.last_seq()).then_some(message));
        if lines.bytes - sent_bytes >= MIGRATION_READ_BYTES {
            import.store(std::mem::take(&mut batch)).await?;
            sent_bytes = lines.bytes;
            bar.set_position(sent_bytes);
        }
    }
    ensure!(lines.count == count, "'{}' has changed during the import; delete the stream", path.display());
    import.store(batch).await?;
    for consumer in &description.consumers {
        import.add_consumer(&consumer.config, consumer.next_seq).await?;
    }
    import.open().await?;
    Ok(count)
}
