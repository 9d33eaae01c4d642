//! Advisories: messages under `$JS.EVENT.ADVISORY.` that report failed deliveries to the tenant.

use glocal_core::jetstream::ApiError;
use glocal_core::limits::DEAD_REASON_CHARS_MAX;
use serde_json::json;

use super::answers::merged;
use super::{Answer, ConsumerId, Keeper, Target};
use crate::clock::text_of;
use crate::rows::Open;

#[derive(Clone, Copy, Debug)]
pub(super) enum Event<'r> {
    /// A worker has sent `-NAK`.
    Retried,
    /// A worker has sent `+TERM`.
    Terminated { reason: &'r [u8] },
    /// A message was given up, and stays in its stream.
    GivenUp,
    /// A message cannot be read, and stays in its stream.
    Damaged,
}

impl Keeper {
    /// Publishes an event about the delivery `open` of a message.
    pub(super) fn advise(&mut self, event: Event<'_>, id: ConsumerId, seq: u64, open: Open) -> Result<(), ApiError> {
        let stream = &self.catalog.stream(id.stream)?.row.config.name;
        let consumer = &self.catalog.consumer(id)?.row.config.name;
        let (token, kind, details) = match event {
            Event::Retried => ("MSG_NAKED", "nak", json!({ "consumer_seq": open.delivery })),
            Event::Terminated { reason } => {
                let reason = (!reason.is_empty()).then(|| reason_text(reason));
                ("MSG_TERMINATED", "terminated", json!({ "consumer_seq": open.delivery, "reason": reason }))
            }
            Event::GivenUp => ("MAX_DELIVERIES", "max_deliver", json!({ "id": open.delivery.to_string() })),
            Event::Damaged => {
                // The message may never have been delivered, so no delivery number identifies the event.
                let id = format!("{}-{}-{seq}-damaged", id.stream.0, id.number);
                ("MAX_DELIVERIES", "max_deliver", json!({ "id": id, "reason": "damaged" }))
            }
        };
        let facts = json!({
            "type": format!("io.nats.jetstream.advisory.v1.{kind}"),
            "id": format!("{}-{kind}", open.delivery),
            "timestamp": text_of(self.clock.ns),
            "stream": stream,
            "consumer": consumer,
            "stream_seq": seq,
            "deliveries": open.deliveries,
        });

        let payload = merged(merged(facts, details), json!({ "domain": self.site() })).to_string();
        self.cache.cost += payload.len() as u64;
        let target = Target::Subject(format!("$JS.EVENT.ADVISORY.CONSUMER.{token}.{stream}.{consumer}"));
        self.output.answers.push(Answer::new(target, payload));
        Ok(())
    }
}

/// Returns a worker's reason as one short line.
pub(super) fn reason_text(reason: &[u8]) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    String::from_utf8_lossy(reason).chars().take(DEAD_REASON_CHARS_MAX).map(printable).collect()
}
