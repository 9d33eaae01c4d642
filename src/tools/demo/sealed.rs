//! Demo of a *sealed* tenant, whose payloads are encrypted between its own brokers: the broker in the middle relays a
//! payload that it cannot read.

use anyhow::{Context as _, ensure};
use glocal_client::Scheme;
use glocal_core::deny::Deny;

use super::brokers::{Brokers, class_sum};
use super::cast::{DemoClient, DemoClients, connect, next};
use super::plan::{ADMIN, Fabric, GLOBAL, SARA, SEALED, SVEN};
use super::story::Transcript;
use super::traffic::refused_subscribe;

const SUBJECT: &str = "payroll.may";
const PAYLOAD: &str = "for no relay to read";

/// Runs all steps.
pub(super) async fn run(
    story: &mut Transcript,
    brokers: &Brokers,
    fabric: &Fabric,
    cast: &DemoClients,
) -> anyhow::Result<()> {
    story.section("A sealed tenant: region-a encrypts, region-b decrypts, the global broker only carries")?;
    story.step(&format!("{SEALED} {} → '{SUBJECT}'", SARA.address()), &send(brokers, fabric).await)?;
    story.step(&format!("glocal status: {GLOBAL}"), &relayed(brokers).await)?;
    let filter = format!("T.{SEALED}.>");
    let refused = refused_subscribe(brokers, cast.player(ADMIN)?, &filter, Deny::SealedElsewhere.code()).await;
    story.step(&format!("superuser {} subscribes '{filter}'", ADMIN.address()), &refused)
}

async fn send(brokers: &Brokers, fabric: &Fabric) -> anyhow::Result<String> {
    let sara = connect(brokers, fabric, SARA, Scheme::Tls).await?;
    let sven = connect(brokers, fabric, SVEN, Scheme::Tls).await?;
    let mut inbox = sven.subscribe(SUBJECT, None).await?;
    let sara = DemoClient::without_subscription(SARA, sara);
    // Only the last message finds the subscriber.
    sara.send_until_known(SUBJECT, PAYLOAD).await?;
    let message = next(&mut inbox).await?;
    ensure!(message.payload() == PAYLOAD.as_bytes(), "received another payload");
    sara.client.close().await;
    sven.close().await;
    Ok(format!("{} got '{PAYLOAD}'", SVEN.address()))
}

async fn relayed(brokers: &Brokers) -> anyhow::Result<String> {
    let status = brokers.status(GLOBAL).await?;
    let tenant = status.tenants.iter().find(|of| of.tenant == SEALED);
    let role = tenant.and_then(|tenant| tenant.sealed.as_deref()).context("the tenant is NOT SEALED")?;
    let count = class_sum(&status, Some(SEALED), |class| class.relayed_in);
    ensure!(role == "relay" && count > 0, "it is a {role}, and has relayed {count} messages");
    Ok(format!("relayed {count} of {SEALED}, and has no key"))
}
