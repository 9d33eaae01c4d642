//! Finds out, for hints, whether a command's broker is a *site* (a further stream store) of its tenant, and which sites
//! serve MQTT.

use std::time::Duration;

use futures_util::future::join_all;
use glocal_client::{Class, Client, Publish};
use glocal_core::inquiry::inquiry_name;
use glocal_core::name::NodeId;
use glocal_engine::inquiry::{OwnSite, Question};

/// Timeout for each inquiry. It is short because the result only improves a hint.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the name of the site at the client's broker. Returns `None` if the broker is not a site, or does not
/// respond.
pub(crate) async fn site_of_broker(client: &Client) -> Option<String> {
    ask(client, &client.whoami().node).await?.site
}

/// Returns the tenant's sites that serve MQTT and respond in time. Only the first sites, which the client's broker
/// lists, are queried.
pub(crate) async fn sites_serving_mqtt(client: &Client) -> Vec<String> {
    let brokers = ask(client, &client.whoami().node).await.unwrap_or_default().site_brokers;
    let responses = join_all(brokers.iter().map(|broker| ask(client, broker))).await;
    responses
        .into_iter()
        .flatten()
        .filter(|response| response.serves_mqtt)
        .filter_map(|response| response.site)
        .collect()
}

async fn ask(client: &Client, broker: &str) -> Option<OwnSite> {
    let request = Publish::new(inquiry_name(&NodeId::parse(broker).ok()?), serde_json::to_vec(&Question::Site).ok()?);
    let response = client.request_with(Publish { class: Some(Class::Ctrl), ..request }, TIMEOUT).await.ok()?;
    serde_json::from_slice(response.payload()).ok()
}
