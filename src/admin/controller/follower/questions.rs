//! Answers the question of the controller's operator that a response has brought.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::name::HostPort;
use glocal_enroll::{EnrollError, api};
use glocal_node::context::Context;
use glocal_node::ops::admin::consent;

use super::credentials;

/// Posts the answer to the controller at `address`. A failure is only logged, because the bundle in the same response
/// matters more.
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
