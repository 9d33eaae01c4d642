//! Finds out, for hints, whether a command's broker is a *site* (a further stream store) of its tenant, and which sites
//! serve MQTT.

use std::time::Duration;

use futures_util::future::join_all;
use glocal_client::{Class, Client, Publish};
use glocal_core::inquiry::inquiry_name;
use glocal_core::name::NodeId;
use glocal_engine::inquiry::{OwnSite, Question};

/// Longest wait for the answer. It only improves a hint.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the name of the site at the client's broker. Returns `None` if that broker is not a site, or does not say.
pub(crate) async fn site_of_broker(client: &Client) -> Option<String> {
    ask(client, &client.whoami().node).await?.site
}

/// Returns the first sites of the tenant that serve MQTT, and answer in time.
pub(crate) async fn sites_with_devices(client: &Client) -> Vec<String> {
    let brokers = ask(client, &client.whoami().node).await.unwrap_or_default().site_brokers;
    let answers = join_all(brokers.iter().map(|broker| ask(client, broker))).await;
    answers.into_iter().flatten().filter(|answer| answer.serves_mqtt).filter_map(|answer| answer.site).collect()
}

async fn ask(client: &Client, broker: &str) -> Option<OwnSite> {
    let question = Publish::new(inquiry_name(&NodeId::parse(broker).ok()?), serde_json::to_vec(&Question::Site).ok()?);
    let answer = client.request_with(Publish { class: Some(Class::Ctrl), ..question }, TIMEOUT).await.ok()?;
    serde_json::from_slice(answer.payload()).ok()
}
