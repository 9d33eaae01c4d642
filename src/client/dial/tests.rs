//! Tests of the dialler against scripted proxies.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;

use super::*;

async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

/// Starts a proxy that sends these pieces to its first client, and then joins it with `server`. The task returns the
/// request.
pub(crate) async fn scripted(user: &str, pieces: &[&str], server: Option<SocketAddr>) -> (Proxy, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::parse(&format!("{user}{}", listener.local_addr().unwrap())).unwrap();
    let pieces: Vec<String> = pieces.iter().map(ToString::to_string).collect();
    let task = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        let head = read_head(&mut stream).await;
        for piece in pieces {
            // The client may have given up.
            let _ = stream.write_all(piece.as_bytes()).await;
            tokio::task::yield_now().await;
        }
        if let Some(server) = server {
            let mut server = TcpStream::connect(server).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut stream, &mut server).await });
        }
        head
    });
    (proxy, task)
}

async fn obstacle(user: &str, answer: &str) -> DialError {
    let (proxy, _task) = scripted(user, &[answer], None).await;
    let error = connect("hq.invalid", 443, Some(&proxy)).await.unwrap_err();
    assert!(!format!("{error} {error:?}").contains("secret"), "{error:?}");
    error
}

#[tokio::test]
async fn a_proxy_gets_the_name_and_the_bytes_behind_its_head_are_kept() {
    let answer = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.0 204 Fine\r\nVia: x\r\n\r\nhello";
    for cut in 0..answer.len() {
        let (proxy, task) = scripted("ann:a%3Ab@", &[&answer[..cut], &answer[cut..]], None).await;
        let mut rest = String::new();
        connect("hq.invalid", 443, Some(&proxy)).await.unwrap().read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "hello");
        let head = task.await.unwrap();
        assert!(head.starts_with("CONNECT hq.invalid:443 HTTP/1.1\r\nHost: hq.invalid:443\r\n"), "{head}");
        assert!(head.contains("\r\nProxy-Authorization: Basic YW5uOmE6Yg==\r\n"), "{head}");
    }
    let (proxy, task) = scripted("", &["HTTP/1.1 200\n\n"], None).await;
    connect("::1", 1, Some(&proxy)).await.unwrap();
    let head = task.await.unwrap();
    assert!(head.starts_with("CONNECT [::1]:1 ") && !head.contains("Authorization"), "{head}");
}

#[tokio::test]
async fn the_fields_of_an_answer_may_be_as_odd_as_curl_allows() {
    let long = format!("Set-Cookie: {}\r\n", "x".repeat(90_000));
    let many = "Via: x\r\n".repeat(500);
    for fields in
        ["Via: a,\r\n\tb\r\n", "Via: a\r\n \r\n", "Via : a\r\n", "no colon\r\n", "V(a): \x01\r\n", &long, &many]
    {
        let answer = format!("HTTP/1.1  200  Verbindung \x7fsteht\r\n{fields}\r\nhello");
        let (proxy, _task) = scripted("", &[&answer], None).await;
        let mut rest = String::new();
        connect("hq.invalid", 443, Some(&proxy)).await.unwrap().read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "hello");
    }
    let folded = "HTTP/1.1 407 No\r\nProxy-Authenticate : Digest a=b,\r\n NTLM\r\nVia: x,\r\n Basic\r\n\r\n";
    let error = obstacle("", folded).await;
    assert!(matches!(&error, DialError::Authentication { offered, .. } if offered == "Digest, NTLM"), "{error}");
}

#[tokio::test]
async fn each_answer_of_a_proxy_names_its_obstacle() {
    let basic = "HTTP/1.1 407 No\r\nProxy-Authenticate: NTLM, basic realm=\"x\"\r\n\r\n";
    assert!(matches!(obstacle("", basic).await, DialError::PasswordRequired { .. }));
    assert!(matches!(obstacle("ann@", basic).await, DialError::PasswordRequired { .. }));
    assert!(matches!(obstacle("ann:secret@", basic).await, DialError::PasswordRefused { status: 407, .. }));
    let windows = "HTTP/1.1 407 secret\r\nProxy-Authenticate: Negotiate\r\nproxy-authenticate: NTLM secret\r\n\r\n";
    let error = obstacle("ann:secret@", windows).await;
    assert!(matches!(&error, DialError::Authentication { offered, .. } if offered == "Negotiate, NTLM"), "{error}");
    let error = obstacle("", "HTTP/1.1 403 Forbidden\r\n\r\n<html>").await;
    assert!(matches!(error, DialError::Forbidden { .. }) && error.is_lasting());
    let error = obstacle("", "HTTP/1.1 503 Service Unavailable\r\n\r\n").await;
    assert!(matches!(error, DialError::ProxyStatus { status: 503, .. }) && !error.is_lasting());
    let endless = format!("HTTP/1.1 200 OK\r\nVia: {}\r\n\r\n", "x".repeat(crate::limits::PROXY_HEAD_BYTES_MAX));
    for answer in ["", "HTTP/1.1 200 OK\r\n", "SSH-2.0-x\r\n", "HTTP/1.1 OK\r\n\r\n", &endless] {
        assert!(matches!(obstacle("", answer).await, DialError::NotAProxy { .. }), "{answer}");
    }
}

#[tokio::test]
async fn a_closed_or_silent_proxy_is_named_and_an_exception_avoids_it() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let proxy = Proxy::parse(&closed.local_addr().unwrap().to_string()).unwrap();
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = server.local_addr().unwrap().port();
    let error = connect("127.0.0.1", port, Some(&proxy)).await.unwrap_err();
    assert!(matches!(error, DialError::ProxyUnreachable { .. }), "{error}");
    let error = connect("a\r\nVia: b", port, Some(&proxy)).await.unwrap_err();
    assert!(matches!(error, DialError::Resolve { .. }), "{error}");

    let silent = Proxy::parse(&format!("127.0.0.1:{port}")).unwrap();
    let dial = tokio::spawn(async move { connect("hq.invalid", 443, Some(&silent)).await });
    let (mut stream, _) = server.accept().await.unwrap();
    read_head(&mut stream).await;
    connect("127.0.0.1", port, Some(&proxy.except("127.0.0.0/8"))).await.unwrap();
    tokio::time::pause();
    assert!(matches!(dial.await.unwrap(), Err(DialError::ProxySilent { .. })));
}

#[tokio::test]
async fn a_refused_password_is_not_sent_again_at_once() {
    let (proxy, task) = scripted("ann:secret@", &["HTTP/1.1 407 No\r\n\r\n"], None).await;
    let refusal = async || connect("hq.invalid", 443, Some(&proxy.clone())).await.unwrap_err();
    assert!(matches!(refusal().await, DialError::PasswordRefused { .. }));
    // The proxy has ended, so another attempt would not reach it.
    task.await.unwrap();
    assert!(matches!(refusal().await, DialError::PasswordRefused { status: 407, .. }));
}
