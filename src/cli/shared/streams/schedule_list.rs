//! Reads the scheduled messages of a tenant's streams.

use anyhow::anyhow;
use glocal_client::ErrorKind;
use serde_json::{Value, json};

use super::home::{Home, at};
use crate::shared::terminal::failure::with_hint;

/// Returns the schedules whose subjects match `filter`, in `stream`, or in all streams of the store if it is `None`.
pub(crate) async fn list(home: &Home, stream: Option<String>, filter: &str) -> anyhow::Result<Vec<Value>> {
    let streams = match stream {
        Some(stream) => vec![stream],
        None => streams_with_schedules(home).await?,
    };
    let mut schedules = Vec::new();
    for stream in &streams {
        schedules.extend(schedules_of(home, stream, filter).await?);
    }
    Ok(schedules)
}

/// Returns the names of the streams that allow schedules.
async fn streams_with_schedules(home: &Home) -> anyhow::Result<Vec<String>> {
    let streams = home.with_retry("streams", || home.streams.list_streams()).await?;
    Ok(streams.into_iter().filter(|info| info.config.allow_msg_schedules).map(|info| info.config.name).collect())
}

/// Returns the schedules on all pages of one stream.
async fn schedules_of(home: &Home, stream: &str, filter: &str) -> anyhow::Result<Vec<Value>> {
    let request = format!("STREAM.SCHEDULES.{stream}");
    let mut schedules = Vec::new();
    let mut from = Some(1);
    while let Some(seq) = from {
        let page = home.streams.api(&request, json!({ "seq": seq, "filter": filter })).await;
        let page = page.map_err(|error| match error.kind() {
            Some(ErrorKind::BadRequest) => with_hint(anyhow!("{stream}: {error}"), "check --subject"),
            _ => home.advised(stream, error),
        })?;
        for schedule in at(&page, "/schedules").as_array().into_iter().flatten().filter_map(Value::as_object) {
            let mut schedule = schedule.clone();
            schedule.insert("stream".to_owned(), stream.into());
            schedules.push(schedule.into());
        }
        from = at(&page, "/next_seq").as_u64().filter(|next| *next > seq);
    }
    Ok(schedules)
}
