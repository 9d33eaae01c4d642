//! Batches are messages of their tenant, so its edges and caps hold. Another tenant has the same names on the same
//! brokers.

use std::time::Instant;

use super::*;
use crate::support::tunnel;

/// A second way from the site `north` to the hub, over `south`, and only for tenantB.
const SIDE: &str = "\n[[edge]]\nname = 'side'\ndial = 'region-b/broker-b'\naccept = 'region-a/broker-a'\n\
                    tenants = ['tenantB']\naddress = '127.0.0.1:1'\n";
const CAP_BYTES_PER_S: u64 = 128 * 1024;
const PAYLOAD_BYTES: u64 = 16 * 1024;
/// Three seconds at the cap.
const BACKLOG: u64 = 24;

/// Starts the mesh with the edge `side`, a cap without compression for tenantA, and a home and a site `north` for
/// tenantB.
async fn start() -> Sites {
    let mut sites = Sites::with_changes(SIDE, |plan| {
        let capped =
            format!("id = \"tenantA\"\ncompress = false\nedge_class_bytes_per_s = {{ bulk = {CAP_BYTES_PER_S} }}");
        // Without compression, the backlog would need most of a minute at this cap.
        let stores = format!(
            "id = \"tenantB\"\nedge_class_bytes_per_s = {{ bulk = 8192 }}\n\
             home = '{GLOBAL}'\nsite = [{{ name = 'north', broker = '{REGION_A}' }}]"
        );
        plan.replace("id = \"tenantA\"", &capped).replace("id = \"tenantB\"", &stores)
    })
    .await;
    sites.north.restart(&sites.fabric);
    let file = sites.fabric.config(REGION_B);
    let text = std::fs::read_to_string(&file).unwrap();
    let (before, side) = text.split_at(text.find("name = \"side\"").unwrap());
    let [hub, north] = [sites.south.link.at, sites.north.broker.at.bridge].map(tunnel::entry);
    std::fs::write(&file, before.to_owned() + &side.replacen(&hub, &north, 1)).unwrap();
    sites.south.restart(&sites.fabric);
    eventually("the edge", async || (sites.north.broker.edge_state("side") == "up").then_some(())).await;
    sites.await_routes().await;
    sites
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_keeps_to_the_cap_and_to_the_edges_of_its_tenant() {
    let sites = start().await;
    let mut tenants = Vec::new();
    for (agent, letter) in [("alice", "a"), ("bob", "b")] {
        let publisher = sites.fabric.client(&sites.north.broker.at, agent).await;
        create(&publisher.streams(TIMEOUT).at_site("north").unwrap(), "files").await;
        for _ in 0..BACKLOG {
            put(&publisher, "files.large", &letter.repeat(PAYLOAD_BYTES.try_into().unwrap())).await.unwrap();
        }
        tenants.push((publisher, sites.fabric.client(&sites.hub.at, agent).await.streams(TIMEOUT)));
    }
    let [(alice, of_alice), (bob, of_bob)] = &tenants[..] else { unreachable!() };

    let began = Instant::now();
    collect(of_alice, "files", "files").await.unwrap();
    collect(of_bob, "files", "files").await.unwrap();
    await_copy(of_alice, "files", "current", BACKLOG).await;
    // An idle edge saves up less than two of these messages.
    let least = Duration::from_millis((BACKLOG - 2) * PAYLOAD_BYTES * 1000 / CAP_BYTES_PER_S);
    assert!(began.elapsed() >= least, "{:?}", began.elapsed());
    await_copy(of_bob, "files", "current", BACKLOG).await;

    sites.cut(&sites.north).await;
    put(alice, "files.small", "a").await.unwrap();
    put(bob, "files.small", "b").await.unwrap();
    await_copy(of_bob, "files", "current", BACKLOG + 1).await;
    await_copy(of_alice, "files", "unreachable", BACKLOG).await;

    sites.fabric.edit_plan(|plan| plan.replace("tenants = ['tenantB']", "tenants = ['*']"));
    await_copy(of_alice, "files", "current", BACKLOG + 1).await;
    for (streams, letter) in [(of_alice, b'a'), (of_bob, b'b')] {
        for seq in 1..=BACKLOG + 1 {
            assert_eq!(streams.message("files", json!({ "seq": seq })).await.unwrap().payload[0], letter);
        }
    }
}
