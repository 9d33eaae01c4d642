//! QUIC through tunnels on pipes.

use quinn::AsyncUdpSocket as _;
use quinn::udp::Transmit;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt as _, DuplexStream, duplex};

use super::socket::TUNNEL_QUEUE_BYTES_MAX;
use super::*;

fn ends() -> TunnelAddresses {
    TunnelAddresses { local: ([127, 0, 0, 1], 1).into(), remote: ([127, 0, 0, 1], 2).into(), is_lossy: Arc::default() }
}

/// Returns the accepting and the dialling tunnel, each with its connection.
async fn connected(near: DuplexStream, far: DuplexStream, tasks: &TaskTracker) -> [(Tunnel, quinn::Connection); 2] {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let server = quinn::ServerConfig::with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(identity.cert.der().clone()).unwrap();
    let client = quinn::ClientConfig::with_root_certificates(Arc::new(roots)).unwrap();
    let near = Tunnel::start(near, ends(), Some(server), tasks, ()).unwrap();
    let far = Tunnel::start(far, ends(), None, tasks, ()).unwrap();
    let connecting = far.endpoint().connect_with(client, ends().remote, "localhost").unwrap();
    let (accepted, dialled) = tokio::join!(async { near.endpoint().accept().await.unwrap().await }, connecting);
    let both = [(near, accepted.unwrap()), (far, dialled.unwrap())];
    for (tunnel, connection) in &both {
        tunnel.established(connection);
    }
    both
}

#[tokio::test(start_paused = true)]
async fn a_narrow_stream_loses_no_packet() {
    let (near, far) = duplex(700);
    let [(_near, accepted), (_far, dialled)] = connected(near, far, &TaskTracker::new()).await;
    let sent: Vec<u8> = (0..=250).cycle().take(500_000).collect();
    let send = async {
        let mut stream = dialled.open_uni().await.unwrap();
        stream.write_all(&sent).await.unwrap();
    };
    let receive = async { accepted.accept_uni().await.unwrap().read_to_end(usize::MAX).await.unwrap() };
    assert!(tokio::join!(send, receive).1 == sent);
    assert_eq!(dialled.stats().path.lost_packets, 0);
}

#[tokio::test]
async fn the_reason_for_closing_arrives_and_the_streams_end_although_handles_are_left() {
    let tasks = TaskTracker::new();
    let (near, far) = duplex(4_096);
    let [(_near, accepted), (far, dialled)] = connected(near, far, &tasks).await;
    dialled.close(7_u32.into(), b"enough");
    drop(far);
    tasks.close();
    tasks.wait().await;
    assert_eq!(accepted.closed().await.to_string(), "closed by peer: enough (code 7)");
}

#[tokio::test]
async fn the_connection_ends_with_its_stream() {
    let (near, mut near_relay) = duplex(4_096);
    let (far, mut far_relay) = duplex(4_096);
    let relay = tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near_relay, &mut far_relay).await });
    let both = connected(near, far, &TaskTracker::new()).await;
    relay.abort();
    for (tunnel, connection) in both {
        assert_eq!(connection.closed().await, quinn::ConnectionError::LocallyClosed);
        assert_eq!(tunnel.close_reason().unwrap().kind(), io::ErrorKind::UnexpectedEof);
    }
}

#[tokio::test]
async fn a_bad_length_closes_the_stream() {
    for length in [0_u16, 1_453] {
        let (near, mut far) = duplex(4_096);
        let tunnel = Tunnel::start(near, ends(), None, &TaskTracker::new(), ()).unwrap();
        far.write_u16(length).await.unwrap();
        assert_eq!(far.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(tunnel.close_reason().unwrap().kind(), io::ErrorKind::InvalidData);
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_does_not_read_holds_a_bounded_queue_and_no_dropped_tunnel() {
    let tasks = TaskTracker::new();
    let (near, _far) = duplex(1);
    let tunnel = Tunnel::start(near, ends(), None, &tasks, ()).unwrap();
    let contents = &[0; 14_520];
    let transmit =
        Transmit { destination: ends().remote, ecn: None, contents, segment_size: Some(1_452), src_ip: None };
    let mut taken = 0;
    for _ in 0..100 {
        while tunnel.socket.try_send(&transmit).is_ok() {
            taken += contents.len();
        }
        tokio::task::yield_now().await;
    }
    assert!((TUNNEL_QUEUE_BYTES_MAX / 2..=TUNNEL_QUEUE_BYTES_MAX).contains(&taken), "{taken}");
    assert_eq!(tunnel.socket.try_send(&transmit).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    drop(tunnel);
    tasks.close();
    tasks.wait().await;
}
