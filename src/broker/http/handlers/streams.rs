//! HTTP handlers that manage streams and consumers, and report usage. Settings and responses are those of the JetStream
//! API.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::answer::Outcome;
use crate::call::Call;
use crate::failure::Failure;
use crate::names;
use crate::settings;
use crate::shapes::{Pause, Purge, Seek, time_text};
use crate::target::{Kind, Parameter};

pub(crate) const OFFSET: Parameter = Parameter {
    name: "offset",
    kind: Kind::Number { min: 0, max: u32::MAX as u64, default: 0 },
    doc: "Number of items to skip.",
};

/// Duration of an indefinite pause. The JetStream API needs a deadline for every pause.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Sends a request to the JetStream API, and returns the API's response as JSON.
async fn request_api(call: &Call, request: &str, body: Value) -> Outcome {
    let _gate = call.gate_replies();
    call.json(&call.streams().api(request, body).await?)
}

async fn request_stream_api(call: &Call, action: &str, body: Value) -> Outcome {
    request_api(call, &format!("{action}.{}", call.stream()?), body).await
}

async fn request_consumer_api(call: &Call, action: &str, body: Value) -> Outcome {
    request_api(call, &format!("CONSUMER.{action}.{}.{}", call.stream()?, call.consumer()?), body).await
}

fn page(call: &Call) -> Value {
    json!({ "offset": call.target.number(&OFFSET) })
}

pub(crate) async fn list_streams(call: Call) -> Outcome {
    request_api(&call, "STREAM.LIST", page(&call)).await
}

pub(crate) async fn create_stream(call: Call) -> Outcome {
    let name = call.stream()?;
    let mut config = settings::of_stream(call.read()?)?;
    config.entry("name").or_insert(json!(name));
    let is_set = |key| config.get(key).is_some_and(|value| !value.is_null() && *value != json!([]));
    if !is_set("sources") && !is_set("mirror") {
        config.entry("subjects").or_insert(json!([name, format!("{name}.>")]));
    }
    call.check_creation(request_stream_api(&call, "STREAM.INFO", Value::Null)).await?;
    request_stream_api(&call, "STREAM.CREATE", config.into()).await
}

pub(crate) async fn change_stream(call: Call) -> Outcome {
    let patch = settings::of_stream(call.read()?)?;
    call.json(&call.streams().merge(&format!("STREAM.UPDATE.{}", call.stream()?), patch.into()).await?)
}

pub(crate) async fn describe_stream(call: Call) -> Outcome {
    request_stream_api(&call, "STREAM.INFO", Value::Null).await
}

pub(crate) async fn delete_stream(call: Call) -> Outcome {
    request_stream_api(&call, "STREAM.DELETE", Value::Null).await
}

pub(crate) async fn purge_stream(call: Call) -> Outcome {
    // The home treats an empty filter and sequence 0 as absent, and would delete every message.
    let purge: Purge = call.read_object()?;
    if let Some(filter) = purge.filter.as_deref() {
        names::filter(filter)?;
    }
    if purge.seq == Some(0) {
        return Err(Failure::invalid("'seq' is at least 1"));
    }
    request_stream_api(&call, "STREAM.PURGE", json!(purge)).await
}

pub(crate) async fn redrive_stream(call: Call) -> Outcome {
    request_stream_api(&call, "STREAM.REDRIVE", Value::Null).await
}

pub(crate) async fn list_consumers(call: Call) -> Outcome {
    request_stream_api(&call, "CONSUMER.LIST", page(&call)).await
}

pub(crate) async fn create_consumer(call: Call) -> Outcome {
    let mut config = settings::of_consumer(call.read()?)?;
    config.entry("durable_name").or_insert(json!(call.consumer()?));
    config.entry("ack_policy").or_insert(json!("explicit"));
    let body = json!({ "stream_name": call.stream()?, "action": "create", "config": Value::Object(config) });
    call.check_creation(request_consumer_api(&call, "INFO", Value::Null)).await?;
    request_consumer_api(&call, "CREATE", body).await
}

pub(crate) async fn change_consumer(call: Call) -> Outcome {
    let request = format!("CONSUMER.CREATE.{}.{}", call.stream()?, call.consumer()?);
    let body = json!({ "config": settings::of_consumer(call.read()?)? });
    call.json(&call.streams().merge(&request, body).await?)
}

pub(crate) async fn describe_consumer(call: Call) -> Outcome {
    request_consumer_api(&call, "INFO", Value::Null).await
}

pub(crate) async fn delete_consumer(call: Call) -> Outcome {
    request_consumer_api(&call, "DELETE", Value::Null).await
}

pub(crate) async fn seek_consumer(call: Call) -> Outcome {
    let Seek { seq } = call.read_object()?;
    request_consumer_api(&call, "RESET", json!({ "seq": seq })).await
}

pub(crate) async fn pause_consumer(call: Call) -> Outcome {
    let until = match call.read_object()? {
        Pause { until: None, resume: true } => None,
        Pause { until, resume: false } => Some(until.unwrap_or_else(|| time_text(SystemTime::now() + CENTURY))),
        Pause { .. } => return Err(Failure::invalid("a pause has 'until' or 'resume', not both")),
    };
    request_consumer_api(&call, "PAUSE", json!({ "pause_until": until })).await
}

pub(crate) async fn list_dead(call: Call) -> Outcome {
    request_consumer_api(&call, "DEAD", page(&call)).await
}

pub(crate) async fn redrive_consumer(call: Call) -> Outcome {
    request_consumer_api(&call, "REDRIVE", Value::Null).await
}

pub(crate) async fn usage(call: Call) -> Outcome {
    request_api(&call, "USAGE", Value::Null).await
}

pub(crate) async fn metrics(call: Call) -> Outcome {
    request_api(&call, "METRICS", page(&call)).await
}
