//! Sessions that send one message with headers at a time, and wait for its answer.

use bytes::{Buf, BytesMut};
use glocal_client::{Client, Event, Publish, Subscription};
use glocal_core::site::{Addressed, site_form};
use glocal_node::Listening;
use glocal_wire::nats::PING;
use glocal_wire::nats::client::{ClientLimits, ServerNext, ServerOp, encode_hpub_into, next_server_op};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::fabric::Fabric;
use crate::support::peer::{NATIVE, Stream, server_name, tls_of};
use crate::support::{message, soon};

const INFO: &str = "$JS.API.INFO";
const LIMITS: ClientLimits = ClientLimits { line_bytes_max: 1 << 16, payload_bytes_max: 1 << 20 };

/// Reaction to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Answer {
    /// Status of the answer, `refused` if the client's broker has refused the message, `silent`, or empty.
    pub(super) status: String,
    pub(super) text: String,
}

impl Answer {
    fn new(status: &str, payload: &[u8]) -> Self {
        Self { status: status.to_owned(), text: String::from_utf8_lossy(payload).into_owned() }
    }

    /// Returns the word for this answer in the table.
    pub(super) fn kind(&self) -> String {
        let body: Value = serde_json::from_str(&self.text).unwrap_or_default();
        if !self.status.is_empty() {
            self.status.clone()
        } else if let Some(error) = body.get("error") {
            error[if error["code"] == 403 { "code" } else { "err_code" }].to_string()
        } else if body["duplicate"] == true {
            "duplicate".to_owned()
        } else if body["seq"].is_u64() {
            "stored".to_owned()
        } else {
            "ok".to_owned()
        }
    }
}

/// Session of one agent. Its names are qualified, and its reply subjects are open to all agents of the stage.
pub(super) struct Speaker {
    way: Way,
    /// Beginning of the reply subjects.
    replies: String,
    sent: u32,
}

enum Way {
    Native { client: Client, answers: Subscription },
    Nats { stream: Box<dyn Stream>, buffer: BytesMut, answers: Vec<(String, Answer)> },
}

impl Speaker {
    pub(super) async fn native(fabric: &Fabric, at: &Listening, agent: &str) -> Self {
        let replies = format!("tenantA.replies.in.{agent}-native");
        let client = fabric.client(at, agent).await;
        let answers = client.subscribe(&format!("T.tenantA.*.{replies}.*"), None).await.unwrap();
        Self { way: Way::Native { client, answers }, replies, sent: 0 }
    }

    pub(super) async fn nats(fabric: &Fabric, at: &Listening, agent: &str) -> Self {
        let replies = format!("tenantA.replies.in.{agent}-nats");
        let mut stream = connect(fabric, at.nats.unwrap(), agent).await;
        let opening = format!("CONNECT {{\"verbose\":false,\"headers\":true}}\r\nSUB T.tenantA.*.{replies}.* 1\r\n");
        stream.write_all(opening.as_bytes()).await.unwrap();
        Self { way: Way::Nats { stream, buffer: BytesMut::new(), answers: Vec::new() }, replies, sent: 0 }
    }

    /// Sends a message, and returns the first answer.
    pub(super) async fn ask(&mut self, subject: &str, headers: &[String], body: &str) -> Answer {
        let Some(reply) = self.send(subject, headers, body).await else { return Answer::new("refused", b"") };
        // Flow control and refused acknowledgements get no answer. Their store answers this request after them.
        let may_be_silent = ["$JS.ACK.", "$JS.FC."].iter().any(|start| subject.starts_with(start));
        let info = Addressed::parse(subject).map_or_else(|| INFO.to_owned(), |name| site_form(name.store, INFO));
        let marker = if may_be_silent { self.send(&info, &[], "").await } else { None };
        loop {
            let (name, answer) = self.way.next().await;
            if name.ends_with(&reply) {
                return answer;
            }
            if marker.as_ref().is_some_and(|marker| name.ends_with(marker)) {
                return Answer::new("silent", b"");
            }
        }
    }

    /// Sends a message. Returns its reply subject, or `None` if the broker refuses it.
    async fn send(&mut self, subject: &str, headers: &[String], body: &str) -> Option<String> {
        self.sent += 1;
        let reply = format!("{}.{}", self.replies, self.sent);
        let mut publish = Publish::new(format!("T.tenantA.live.{subject}"), body.to_owned());
        for (name, value) in headers.iter().map(|line| line.split_once(':').unwrap()) {
            publish.headers.add(name, value).unwrap();
        }
        publish.reply = Some(reply.clone());
        self.way.is_accepted(publish).await.then_some(reply)
    }
}

impl Way {
    async fn is_accepted(&mut self, publish: Publish) -> bool {
        match self {
            Self::Native { client, .. } => {
                let mut events = client.events();
                client.publish_with(publish).await.unwrap();
                client.flush().await.unwrap();
                !matches!(events.try_recv(), Ok(Event::Denied(_)))
            }
            Self::Nats { stream, buffer, answers } => {
                let mut out = BytesMut::new();
                let headers = publish.headers.encode();
                let headers = if headers.is_empty() { "NATS/1.0\r\n\r\n" } else { &headers };
                let reply = publish.reply.unwrap();
                let subject = publish.subject.as_bytes();
                encode_hpub_into(&mut out, subject, reply.as_bytes(), headers.as_bytes(), &publish.payload).unwrap();
                out.extend_from_slice(PING);
                stream.write_all(&out).await.unwrap();
                stream.flush().await.unwrap();
                let mut is_accepted = true;
                loop {
                    match read(stream, buffer).await {
                        Heard::Refusal => is_accepted = false,
                        Heard::Message(name, answer) => answers.push((name, answer)),
                        Heard::Pong => return is_accepted,
                        Heard::Other => {}
                    }
                }
            }
        }
    }

    /// Returns the next message with its name.
    async fn next(&mut self) -> (String, Answer) {
        match self {
            Self::Native { answers, .. } => {
                let message = message(answers).await;
                let status = message.status().map(|(code, _)| code.to_string()).unwrap_or_default();
                (message.subject().to_owned(), Answer::new(&status, message.payload()))
            }
            Self::Nats { answers, .. } if !answers.is_empty() => answers.remove(0),
            Self::Nats { stream, buffer, .. } => loop {
                if let Heard::Message(name, answer) = read(stream, buffer).await {
                    return (name, answer);
                }
            },
        }
    }
}

/// Operation of a NATS server.
enum Heard {
    Message(String, Answer),
    Refusal,
    Pong,
    Other,
}

async fn read(stream: &mut Box<dyn Stream>, buffer: &mut BytesMut) -> Heard {
    loop {
        if let ServerNext::Op { op, bytes } = next_server_op(buffer, &LIMITS).unwrap() {
            let heard = match op {
                ServerOp::Msg { subject, headers, payload, .. } => {
                    let status = headers.strip_prefix(b"NATS/1.0 ").map_or(&[][..], |rest| &rest[..3]);
                    let answer = Answer::new(&String::from_utf8_lossy(status), payload);
                    Heard::Message(String::from_utf8_lossy(subject).into_owned(), answer)
                }
                ServerOp::Err(_) => Heard::Refusal,
                ServerOp::Pong => Heard::Pong,
                ServerOp::Info(_) | ServerOp::Ok | ServerOp::Ping => Heard::Other,
            };
            buffer.advance(bytes);
            return heard;
        }
        assert!(
            soon("an answer to a NATS client", stream.read_buf(buffer)).await.unwrap() > 0,
            "the session has ended"
        );
    }
}

/// Sends a request without a body, such as `GET /v1/streams`. Returns the whole answer.
pub(super) async fn http(fabric: &Fabric, at: &Listening, agent: &str, request: &str, headers: &str) -> String {
    let mut stream = connect(fabric, at.http.unwrap(), agent).await;
    let text =
        format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 0\r\n{headers}\r\n");
    stream.write_all(text.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut answer = Vec::new();
    // The connection may end without a TLS close message.
    let _ = soon("an answer over HTTP", stream.read_to_end(&mut answer)).await;
    String::from_utf8(answer).unwrap()
}

async fn connect(fabric: &Fabric, at: std::net::SocketAddr, agent: &str) -> Box<dyn Stream> {
    let mut tls = tls_of(fabric, Some(&fabric.agent(agent)), NATIVE);
    tls.alpn_protocols.clear();
    let tcp = tokio::net::TcpStream::connect(at).await.unwrap();
    tcp.set_nodelay(true).unwrap();
    Box::new(tokio_rustls::TlsConnector::from(std::sync::Arc::new(tls)).connect(server_name(), tcp).await.unwrap())
}
