//! Finds out whether the broker of a command is a site of its tenant.

use std::time::Duration;

use glocal_client::{Class, Client, Publish};
use glocal_core::inquiry::inquiry_name;
use glocal_core::name::NodeId;
use glocal_engine::inquiry::{OwnSite, Question};

/// Longest wait for the answer. It only improves a hint.
const PATIENCE: Duration = Duration::from_secs(1);

/// Returns the name of the site. Returns `None` if the broker is none, or does not say.
pub(super) async fn site_of_broker(client: &Client) -> Option<String> {
    let broker = NodeId::parse(&client.whoami().node).ok()?;
    let question = Publish::new(inquiry_name(&broker), serde_json::to_vec(&Question::Site).ok()?);
    let answer = client.request_with(Publish { class: Some(Class::Ctrl), ..question }, PATIENCE).await.ok()?;
    serde_json::from_slice::<OwnSite>(answer.payload()).ok()?.site
}
