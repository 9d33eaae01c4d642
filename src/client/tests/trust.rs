//! Tests of the trust between client and broker, and of the errors of refused connections.

use std::io;

use tokio::net::{TcpListener, TcpSocket};

use super::*;

async fn refusal(options: ConnectOptions) -> ConnectError {
    Client::connect(options).await.expect_err("refused")
}

#[tokio::test]
async fn only_a_broker_of_this_fabric_for_this_host_is_trusted() {
    let pki = Pki::new();
    let other = Pki::new();
    let cases = [
        (pki.broker(&[NODE], &["other.example"]), ServerError::Host("127.0.0.1".to_owned())),
        (pki.broker(&[], &["127.0.0.1"]), ServerError::NotABroker),
        (pki.broker(&["glocal://node/x"], &["127.0.0.1"]), ServerError::Certificate(Deny::CertNodeName)),
        (pki.broker(&["glocal://node/a/b", NODE], &["127.0.0.1"]), ServerError::Certificate(Deny::CertNodeName)),
        (pki.broker(&["https://node/a/b"], &["127.0.0.1"]), ServerError::NotABroker),
        (pki.agent("agent"), ServerError::Certificate(Deny::CertUsage)),
        (other.broker(&[NODE], &["127.0.0.1"]), ServerError::Certificate(Deny::CertUntrusted)),
    ];
    for (leaf, expected) in cases {
        for broker in [Broker::tls(&pki, &leaf).await, Broker::quic(&pki, &leaf).await] {
            let error = refusal(options(&pki, &broker)).await;
            assert!(
                matches!(&error, ConnectError::Server { source, .. } if *source == expected),
                "{}: {error:?} instead of {expected:?}",
                broker.address
            );
        }
    }
}

#[tokio::test]
async fn an_expected_node_is_the_only_one() {
    let (pki, broker, _client) = world().await;
    let mut options = options(&pki, &broker);
    options.expected_node = Some("region-a/broker".to_owned());
    Client::connect(options.clone()).await.unwrap();
    options.expected_node = Some("region-a/other".to_owned());
    let error = refusal(options.clone()).await;
    assert!(matches!(&error, ConnectError::Server { source: ServerError::OtherBroker { .. }, .. }), "{error:?}");
    options.expected_node = Some("nonsense".to_owned());
    assert!(matches!(refusal(options).await, ConnectError::NodeName(_)));
}

#[tokio::test]
async fn a_refused_certificate_is_explained_though_tls_13_says_so_late() {
    let pki = Pki::new();
    let leaf = pki.broker(&[NODE], &["127.0.0.1"]);
    for broker in [Broker::tls(&pki, &leaf).await, Broker::quic(&pki, &leaf).await] {
        let mut without = options(&pki, &broker);
        without.identity = None;
        let text = refusal(without).await.to_string();
        assert!(text.contains("refused this certificate (a certificate is required, but none was sent)"), "{text}");
        assert!(text.contains(&broker.address), "{text}");

        let outsider = Pki::new().agent("agent");
        let foreign = options(&pki, &broker).identity(outsider.chain_source(), outsider.key_source());
        let text = refusal(foreign).await.to_string();
        assert!(text.contains("refused this certificate (it is not issued by this fabric"), "{text}");
    }
}

#[tokio::test]
async fn another_protocol_is_named() {
    let pki = Pki::new();
    let leaf = pki.broker(&[NODE], &["127.0.0.1"]);
    let broker = Broker::tls_alpn(&pki, &leaf, b"glocal-bridge/1").await;
    let error = refusal(options(&pki, &broker)).await;
    assert!(matches!(error, ConnectError::RefusedProtocol { .. }), "{error:?}");
}

#[tokio::test]
async fn files_are_named_when_they_are_wrong() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        PemSource::File(path)
    };
    let agent = pki.agent("agent");
    let other = pki.agent("other");
    let base = ConnectOptions::new(vec!["127.0.0.1:1".parse().unwrap()], file("root.pem", &pki.root_pem));
    let cert = file("agent.pem", &agent.chain_pem);
    let key = file("agent.key", &agent.key_pem());
    base.clone().identity(cert.clone(), key.clone()).check().unwrap();

    let missing = PemSource::File(dir.path().join("missing.pem"));
    let cases = [
        (base.clone().identity(missing.clone(), key.clone()), "missing.pem"),
        (base.clone().identity(cert.clone(), missing), "missing.pem"),
        (base.clone().identity(file("empty.pem", ""), key.clone()), "empty.pem"),
        (base.clone().identity(cert.clone(), cert.clone()), "agent.pem"),
        (base.clone().identity(cert, file("other.key", &other.key_pem())), "other.key"),
        (ConnectOptions { root: file("bad.pem", "-----BEGIN CERTIFICATE-----\n?"), ..base }, "bad.pem"),
    ];
    for (options, name) in cases {
        let text = options.check().expect_err(name).to_string();
        assert!(text.contains(name), "{text}");
        assert!(!text.contains('\n'), "{text}");
    }
}

#[tokio::test]
async fn silent_addresses_are_named_and_further_ones_are_tried() {
    let (pki, broker, _client) = world().await;
    // This socket does not listen, so connections are refused. It keeps other tests from taking the port.
    let unused = TcpSocket::new_v4().unwrap();
    unused.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = unused.local_addr().unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = options(&pki, &broker);
    options.timeouts.connect = Duration::from_millis(300);
    let good = options.addresses.clone();
    let closed: Address = closed.to_string().parse().unwrap();
    let silent: Address = silent.local_addr().unwrap().to_string().parse().unwrap();

    options.addresses = vec![closed.clone()];
    let error = refusal(options.clone()).await;
    let ConnectError::Unreachable { address, source } = &error else { panic!("{error:?}") };
    assert_eq!((address, source.kind()), (&closed, io::ErrorKind::ConnectionRefused));

    options.addresses = vec![silent.clone()];
    assert!(matches!(refusal(options.clone()).await, ConnectError::Timeout { .. }));

    options.addresses = vec![closed.clone(), silent.clone()];
    let text = refusal(options.clone()).await.to_string();
    assert!(text.contains(&closed.to_string()) && text.contains(&silent.to_string()), "{text}");

    options.addresses = [vec![closed], good].concat();
    options.timeouts.connect = DEADLINE;
    for _ in 0..4 {
        Client::connect(options.clone()).await.unwrap();
    }
    options.addresses.clear();
    assert!(matches!(refusal(options).await, ConnectError::NoAddress));
}

#[tokio::test]
async fn servers_without_tls_are_named() {
    let (pki, broker, _client) = world().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = options(&pki, &broker);
    options.addresses = vec![listener.local_addr().unwrap().to_string().parse().unwrap()];
    let plain = tokio::spawn(async move {
        let (mut tcp, _) = listener.accept().await.unwrap();
        let _ = tokio::io::AsyncWriteExt::write_all(&mut tcp, b"INFO {}\r\n").await;
        // The peer closes.
        let _ = tokio::io::AsyncReadExt::read(&mut tcp, &mut [0; 16384]).await;
        tcp
    });
    let text = refusal(options).await.to_string();
    assert!(text.contains("does not speak TLS"), "{text}");
    drop(plain.await);
}

#[tokio::test]
async fn dead_addresses_in_a_list_do_not_cost_their_time_limit() {
    let pki = Pki::new();
    let broker = Broker::quic(&pki, &pki.broker(&[NODE], &["127.0.0.1"])).await;
    let silent_udp = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let silent_tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = options(&pki, &broker);
    options.timeouts.connect = 100 * DEADLINE;
    options.addresses.push(format!("quic://{}", silent_udp.local_addr().unwrap()).parse().unwrap());
    options.addresses.push(silent_tcp.local_addr().unwrap().to_string().parse().unwrap());
    // Each client begins with a random address.
    let clients = futures_util::future::try_join_all((0..12).map(|_| Client::connect(options.clone())));
    tokio::time::timeout(DEADLINE, clients).await.expect("no client waits for a dead address").unwrap();
}

#[tokio::test]
async fn a_session_passes_a_proxy_that_alone_can_resolve_the_broker() {
    let pki = Pki::new();
    let broker = Broker::tls(&pki, &pki.broker(&[NODE], &["hq.invalid"])).await;
    let server = broker.address.trim_start_matches("tls://").parse().ok();
    let through = async |address: &str, answer: &str| {
        let (proxy, _) = dial::tests::scripted("ann:secret@", &[answer], server).await;
        ConnectOptions { addresses: vec![address.parse().unwrap()], ..options(&pki, &broker) }.proxy(&proxy)
    };
    let options = through("hq.invalid:443", "HTTP/1.1 200 OK\r\n\r\n").await;
    assert!(!format!("{options:?}").contains("secret"));
    Client::connect(options).await.unwrap().flush().await.unwrap();

    let error = refusal(through("hq.invalid:443", "HTTP/1.1 403 No\r\n\r\n").await).await;
    assert!(matches!(error.obstacle(), Some(dial::DialError::Forbidden { .. })), "{error:?}");
    let error = refusal(through("quic://hq.invalid:443", "").await).await;
    assert!(matches!(error, ConnectError::Unreachable { source, .. } if source.kind() == io::ErrorKind::Unsupported));
}

#[tokio::test]
async fn the_issuer_of_an_inspecting_device_is_named_and_that_of_another_fabric_is_not() {
    let pki = Pki::new();
    let device = |is_ca| {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, "Inspector\u{1b}");
        params.is_ca = is_ca;
        let certificate = params.self_signed(&key).unwrap();
        pki::Leaf { chain: vec![certificate.der().clone()], chain_pem: certificate.pem(), key }
    };
    let inspector = Some("CN=Inspector\\u{1b}");
    for (leaf, issuer) in [
        (device(rcgen::IsCa::NoCa), inspector),
        (device(rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained)), inspector),
        (Pki::new().broker(&[NODE], &["127.0.0.1"]), None),
        (pki.agent("agent"), None),
    ] {
        let broker = Broker::tls(&pki, &leaf).await;
        let options = options(&pki, &broker);
        let foreign = options.foreign_certificate(&options.addresses[0]).await;
        assert_eq!(foreign.as_ref().map(dial::Foreign::issuer), issuer);
    }
}
