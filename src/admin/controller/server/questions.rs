//! Sends an operator's query to a broker in the response to its poll, and receives the result from the broker.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::name::NodeId;
use glocal_enroll::api;
use glocal_node::context::controller::questions::ANSWER_BYTES_MAX;

use super::call::{Call, Response, add_header, json};
use super::queues::Queue;
use crate::issuer::Refusal;

/// Adds the broker's pending query to a response. The query is sent in a header, so that a broker that refuses its
/// bundle still runs the query.
pub(super) fn attach(call: &Call, node: &NodeId, response: &mut Response) {
    let context = &call.controller.context;
    let Some((id, query)) = context.controller.questions.deliver(node, context.clock.now()) else { return };
    let query = BASE64_STANDARD.encode(serde_json::to_vec(&query).unwrap_or_default());
    add_header(response, api::QUESTION_HEADER, &format!("{id} {query}"));
}

/// Receives a query result from the broker that the certificate names. The body is read only if that broker has a
/// pending query.
pub(super) async fn take_answer(mut call: Call) -> Result<Response, Refusal> {
    let node = call.broker().map_err(Refusal::of_certificate)?;
    // Wait in the queue before reading the body, so that the controller buffers at most one body for each broker.
    let _turn = call.controller.queues.wait_for_head(Queue::Answers(node.clone())).await?;
    let questions = call.controller.context.controller.questions.clone();
    let id = call.parameter("id").and_then(|id| id.parse().ok()).filter(|id| questions.expects(&node, *id));
    let id = id.ok_or_else(|| Refusal::NotFound("no command waits for this answer".to_owned()))?;
    call.peer.authenticated.cancel();
    let body = call.body(ANSWER_BYTES_MAX).await?;
    let text = String::from_utf8(body.into()).map_err(|_| Refusal::Invalid("the answer is not UTF-8".to_owned()))?;
    questions.answer(&node, id, text);
    Ok(json(&serde_json::Map::new()))
}
