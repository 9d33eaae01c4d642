//! Handles an operator's query that the controller has attached to a bundle response, and posts the result back.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::name::HostPort;
use glocal_enroll::{EnrollError, api};
use glocal_node::context::Context;
use glocal_node::ops::admin::consent;

use super::credentials;

/// Runs the query, and posts the result to the controller at `address`. A failure is only logged, so that the bundle in
/// the same response is still processed.
pub(super) async fn answer(context: &Context, address: HostPort, question: &str) {
    if let Err(error) = post(context, address, question).await {
        tracing::warn!("the controller has not got the answer to its operator's question: {error}");
    }
}

async fn post(context: &Context, address: HostPort, question: &str) -> Result<(), EnrollError> {
    let (id, query) = question.split_once(' ').unwrap_or_default();
    let id: u64 = id.parse().map_err(|_| EnrollError::BadAnswer("its question has no id".to_owned()))?;
    let query = BASE64_STANDARD.decode(query).ok().and_then(|json| serde_json::from_slice(&json).ok());
    let controller = credentials::resigner_at(context, address)?;
    let answer = consent::answer(context, query).await;
    controller.post_bytes(&format!("{}?id={id}", api::ANSWER), answer.into_bytes()).await.map(drop)
}
