//! A work queue with async-nats. `tests/clients/README.md` lists the steps, which are the same for all libraries.

use std::error::Error;
use std::time::{Duration, Instant};

use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::context::GetStreamErrorKind;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::{Config, RetentionPolicy, Stream};
use async_nats::jetstream::{self, AckKind, Context, ErrorCode};
use futures_util::TryStreamExt as _;
use serde_json::json;

use crate::Outcome;
use crate::harness::Scenario;

const BURST: u64 = 4000;
pub(crate) const WAIT: Duration = Duration::from_secs(30);

pub(crate) async fn work_queue(s: &mut Scenario) -> Outcome {
    let mut js = jetstream::new(s.connect().await?.clone());
    js.set_timeout(WAIT);
    let (subjects, retention) = (vec!["rs.>".into()], RetentionPolicy::WorkQueue);
    let mut stream = js.create_stream(Config { name: "RS".into(), subjects, retention, ..Config::default() }).await?;
    s.expect("created", stream.cached_info().config.max_messages, -1);
    s.expect("streams in the account", js.query_account().await?.streams, 1);
    back_off(s, &js, &stream).await.map_err(|error| error as Box<dyn Error>)?;
    burst(s, &js, &stream).await.map_err(|error| error as Box<dyn Error>)?;
    let state = &stream.info().await?.state;
    s.expect("stream", json!([state.messages, state.last_sequence, state.consumer_count]), json!([100, BURST + 1, 2]));
    s.expect("purged", stream.purge().await?.purged, 100);
    js.delete_stream("RS").await?;
    let kind = js.get_stream("RS").await.err().map(|error| error.kind());
    let gone = matches!(kind, Some(GetStreamErrorKind::JetStream(e)) if e.error_code() == ErrorCode::STREAM_NOT_FOUND);
    s.expect("deleted", gone, true);
    Ok(())
}

fn consumer(name: &str) -> pull::Config {
    pull::Config { durable_name: Some(name.into()), filter_subject: format!("rs.{name}"), ..pull::Config::default() }
}

async fn back_off(s: &mut Scenario, js: &Context, stream: &Stream) -> Result<(), async_nats::Error> {
    for (name, duplicate) in [("published", false), ("duplicate", true)] {
        let message = PublishMessage::build().payload("job".into()).message_id("one");
        let stored = js.send_publish("rs.retry", message).await?.await?;
        s.expect(name, json!([stored.stream, stored.sequence, stored.duplicate]), json!(["RS", 1, duplicate]));
    }
    let backoff = [100, 300, 60_000].map(Duration::from_millis).to_vec();
    let retry = stream.create_consumer(pull::Config { backoff, max_deliver: 5, ..consumer("retry") }).await?;
    let began = Instant::now();
    let mut messages = retry.messages().await?;
    for delivery in 1..=4 {
        let m = messages.try_next().await?.ok_or("no delivery")?;
        let id = m.headers.as_ref().and_then(|headers| headers.get("Nats-Msg-Id")).map(ToString::to_string);
        let seen = json!([m.subject, str::from_utf8(&m.payload)?, id, m.info()?.stream_sequence, m.info()?.delivered]);
        s.expect(&format!("delivery {delivery}"), seen, json!(["rs.retry", "job", "one", 1, delivery]));
        if delivery == 3 {
            s.expect("has backed off", began.elapsed() > Duration::from_millis(390), true);
            m.ack_with(AckKind::Nak(None)).await?;
        } else if delivery == 4 {
            m.double_ack().await?;
        }
    }
    Ok(())
}

async fn burst(s: &mut Scenario, js: &Context, stream: &Stream) -> Result<(), async_nats::Error> {
    let mut answers = Vec::new();
    for n in 0..BURST {
        answers.push(js.publish("rs.burst", n.to_string().into()).await?);
    }
    let mut in_order = 0;
    for (answer, sequence) in answers.into_iter().zip(2..) {
        in_order += u64::from(answer.await?.sequence == sequence);
    }
    s.expect("stored in order", in_order, BURST);
    let mut workers = stream.create_consumer(consumer("burst")).await?;
    s.expect("pending", workers.cached_info().num_pending, BURST);
    let (mut pulled, mut in_order) = (0, 0);
    while pulled < BURST - 100 {
        let mut batch = workers.batch().max_messages(300).expires(WAIT).messages().await?;
        while let Some(m) = batch.try_next().await? {
            in_order += u64::from(m.payload == pulled.to_string());
            pulled += 1;
            if pulled % 300 == 0 { m.double_ack().await? } else { m.ack().await? }
        }
    }
    s.expect("pulled in order", in_order, BURST - 100);
    let info = workers.info().await?;
    let seen = json!([info.num_pending, info.num_ack_pending, info.ack_floor.stream_sequence]);
    s.expect("consumer", seen, json!([100, 0, BURST - 99]));
    Ok(())
}
