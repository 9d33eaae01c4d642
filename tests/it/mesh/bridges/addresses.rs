//! Brokers and clients with IPv4 and IPv6.
//!
//! tier: complete

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use glocal_client::{Address, Client, Scheme};
use glocal_core::listener::{Listener, Transport};

use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local, Process, REGION_A};
use crate::support::{eventually, soon};

const EDGE: &str = "global-region-a";

/// Returns true if the machine has IPv6. These tests need it.
fn has_ipv6() -> bool {
    std::net::UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_for_both_families_reaches_a_hub_with_ipv6_alone_and_serves_clients_of_both() {
    if !has_ipv6() {
        return;
    }
    let fabric = Fabric::new();
    let hub = Local::start_with(&fabric, GLOBAL, &[("listen_address", "::1")]).await;
    fabric.point(REGION_A, hub.at().bridge);
    let broker = Local::start_with(&fabric, REGION_A, &[("listen_address", "::")]).await;
    broker.up(EDGE).await;
    for (scheme, port) in [(Scheme::Tls, broker.at().native_tcp.port()), (Scheme::Quic, broker.at().native_quic.port())]
    {
        for host in ["127.0.0.1", "::1"] {
            let mut options = fabric.options(broker.at(), scheme, Some(&fabric.agent("alice")));
            options.addresses = vec![Address::new(scheme, host, port)];
            // The certificate is valid for the first of the two names only.
            let connected = soon("an answer", Client::connect(options)).await;
            let told = connected.as_ref().err().map(ToString::to_string).unwrap_or_default();
            assert!(connected.is_ok() || told.contains("is not a trusted broker"), "{scheme:?} {host}: {told}");
            assert!(connected.is_ok() || host != "127.0.0.1", "{scheme:?}: {told}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_that_needs_the_other_family_says_which_setting_allows_it() {
    let fabric = Fabric::new();
    fabric.point(REGION_A, "[::1]:9".parse().unwrap());
    let broker = Local::start_with(&fabric, REGION_A, &[("listen_address", "0.0.0.0")]).await;
    let told = async || Some(broker.edge(EDGE).state().detail).filter(|detail| !detail.is_empty());
    let detail = eventually("the reason", told).await;
    assert!(detail.contains("::1 is an IPv6 address") && detail.contains("listen_address"), "{detail}");
}

/// One after the other, these addresses would take longer than the test waits.
#[tokio::test(flavor = "multi_thread")]
async fn dead_addresses_of_an_edge_do_not_cost_their_time_limit() {
    let fabric = Fabric::new();
    let hub = Local::start(&fabric, GLOBAL).await;
    let dead: Vec<_> = (0..24).map(|_| std::net::UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
    let listed: String = dead.iter().map(|socket| format!("\"{}\", ", socket.local_addr().unwrap())).collect();
    fabric.point(REGION_A, hub.at().bridge);
    let file = fabric.config(REGION_A);
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("addresses = [", &format!("addresses = [{listed}"))).unwrap();
    let _broker = Process::start(&fabric, REGION_A);
    hub.up(EDGE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_opens_every_listener_and_names_its_port() {
    let fabric = Fabric::new();
    let free: Vec<_> = Listener::of_broker().map(|listener| (listener.key(), "0")).collect();
    let broker = Local::start_with(&fabric, REGION_A, &free).await;
    let mut seen = BTreeSet::new();
    for listener in Listener::of_broker() {
        let address = broker.at().address(listener).unwrap_or_else(|| panic!("{listener:?} has no address"));
        let second = match listener.transport() {
            Transport::Tcp => std::net::TcpListener::bind(address).err(),
            Transport::Udp => std::net::UdpSocket::bind(address).err(),
        };
        assert_eq!(second.map(|error| error.kind()), Some(std::io::ErrorKind::AddrInUse), "{listener:?}");
        assert!(seen.insert((listener.transport(), address)), "{listener:?} has the address of another");
    }
}
