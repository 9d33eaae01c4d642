//! The store that takes a publish, and the way of requests, deliveries and acknowledgements to a named store.

use glocal_client::{Acknowledgement, ErrorKind};
use glocal_core::name::Class;

use super::*;
use crate::support::message;

const STORES: [&str; 3] = ["home", "north", "south"];

#[tokio::test(flavor = "multi_thread")]
async fn one_store_takes_each_publish_also_in_a_cut_and_after_a_restart() {
    const GRANT: &str = "\n[[grant]]\nname = 'in'\nfrom = 'tenantA'\nto = 'tenantB'\naccess = 'write'\nfilter = '>'\n";
    let mut sites = Sites::with_plan(GRANT).await;
    let home = sites.streams(&sites.hub, "home").await;
    create(&home, "readings").await;
    create(&home, "orders").await;
    create(&sites.streams(&sites.hub, "north").await, "readings").await;
    let alice = sites.client(&sites.north.broker).await;
    let mut heard = alice.subscribe("readings.>", None).await.unwrap();
    assert_eq!(put(&alice, "readings.a", "here").await.unwrap().as_deref(), Some("north"));
    assert_eq!(message(&mut heard).await.payload(), b"here");
    assert_eq!(put(&alice, "orders.a", "").await.unwrap(), None);
    assert_eq!(put(&sites.client(&sites.south.broker).await, "readings.a", "").await.unwrap(), None);

    sites.cut(&sites.north).await;
    sites.north.restart(&sites.fabric);
    let alice = sites.client(&sites.north.broker).await;
    let bob = sites.fabric.client(&sites.north.broker.at, "bob").await;
    assert_eq!(put(&alice, "readings.a", "").await.unwrap().as_deref(), Some("north"));
    for (client, subject) in [(&alice, "readings.a"), (&bob, "T.tenantA.bulk.readings.a")] {
        client.publish_with(Publish { class: Some(Class::Bulk), ..Publish::new(subject, "") }).await.unwrap();
        client.acknowledged(TIMEOUT).await.unwrap();
    }
    assert_eq!(stored(&sites.streams(&sites.north.broker, "north").await, "readings").await, 4);
    assert_eq!(sum(&sites.north.broker, "glocal_dropped_total", &["no-route"]), 0);
    assert!(put(&alice, "orders.a", "").await.is_err());

    sites.mend(&sites.north).await;
    sites.await_routes().await;
    assert_eq!([stored(&home, "readings").await, stored(&home, "orders").await], [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_of_each_store_work_from_every_broker() {
    let sites = Sites::start().await;
    let brokers = [&sites.hub, &sites.north.broker, &sites.south.broker];
    for (store, broker) in STORES.into_iter().zip(brokers) {
        let streams = sites.streams(&sites.south.broker, store).await;
        create(&streams, "jobs").await;
        let config = json!({ "durable_name": "workers", "ack_policy": "explicit", "ack_wait": 600_000_000_000_u64 });
        streams.api("CONSUMER.CREATE.jobs.workers", json!({ "config": config })).await.unwrap();
        let client = sites.client(broker).await;
        for _ in brokers {
            put(&client, "jobs.new", store).await.unwrap();
        }
    }

    for (number, broker) in brokers.into_iter().enumerate() {
        let client = sites.client(broker).await;
        let subject = format!("out.{number}");
        let mut listener = client.subscribe(&subject, None).await.unwrap();
        for store in STORES {
            let streams = client.streams(TIMEOUT).at_site(store).unwrap();
            let job = streams.pull("jobs", "workers", 1, TIMEOUT).await.unwrap().next().await.unwrap().unwrap();
            assert_eq!((job.message.payload(), job.seq), (store.as_bytes(), number as u64 + 1));
            streams.acknowledge(&job, Acknowledgement::Done).await.unwrap();
            let info = streams.api("CONSUMER.INFO.jobs.workers", json!({})).await.unwrap();
            assert_eq!(info["ack_floor"]["stream_seq"], job.seq);

            let config = json!({ "deliver_subject": subject, "deliver_policy": "last", "ack_policy": "none" });
            streams.api("CONSUMER.CREATE.jobs", json!({ "config": config })).await.unwrap();
            assert_eq!(message(&mut listener).await.payload(), store.as_bytes());
        }
        let unknown = client.streams(TIMEOUT).at_site("east").unwrap().api("INFO", json!({})).await.unwrap_err();
        assert_eq!(unknown.kind(), Some(ErrorKind::UnknownSite), "{unknown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_session_reads_more_than_its_windows_from_two_sites() {
    const MESSAGES: usize = 100;
    let sites = Sites::start().await;
    let payload = "x".repeat(100_000);
    let client = sites.client(&sites.hub).await;
    let mut stores = Vec::new();
    for (store, site) in [("north", &sites.north), ("south", &sites.south)] {
        let streams = client.streams(TIMEOUT).at_site(store).unwrap();
        create(&streams, "files").await;
        let publisher = sites.client(&site.broker).await;
        for _ in 0..MESSAGES {
            put(&publisher, "files.a", &payload).await.unwrap();
        }
        let config = json!({ "durable_name": "all", "ack_policy": "none" });
        streams.api("CONSUMER.CREATE.files.all", json!({ "config": config })).await.unwrap();
        stores.push(streams);
    }

    let open = async |streams: &Streams| streams.pull("files", "all", MESSAGES, TIMEOUT).await.unwrap();
    let mut pulls = [open(&stores[0]).await, open(&stores[1]).await];
    for seq in 1..=MESSAGES as u64 {
        for (streams, pull) in stores.iter().zip(&mut pulls) {
            let mut message = pull.next().await.unwrap();
            if message.is_none() {
                // On a busy machine a pull expires before its last message. Without credit, the next one would get
                // nothing.
                *pull = open(streams).await;
                message = pull.next().await.unwrap();
            }
            assert_eq!(message.expect("a message").seq, seq);
        }
    }
}
