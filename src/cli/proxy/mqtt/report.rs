//! The log lines and metrics of the MQTT proxy. Neither has a password or an unknown user name, which may be a password in the wrong field.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use glocal_core::limits::{OPS_REQUEST_MS_MAX, PROXY_METRICS_REQUESTS_MAX, PROXY_REFUSAL_LINES_MAX};
use glocal_node::net::handshakes::Handshakes;
use glocal_node::os::clock::Clock;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::logins::Logins;
use crate::output::complain;
use crate::proxy::listening::ACCEPT_PAUSE;

/// Longest head of a request for the metrics, in bytes.
const HEAD_BYTES: u64 = 16 * 1024;

/// Reason why a device gets no connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Password,
    Certificate,
    Broker,
    Protocol,
    Origin,
    Silent,
    Full,
}

/// Labels of the reasons, in their order.
const LABELS: [&str; 7] = ["password", "certificate", "broker", "protocol", "origin", "silent", "full"];

#[derive(Clone, Copy, Default)]
struct Refusals {
    count: u64,
    /// Start of the second in which `lines` were written.
    since: Option<Instant>,
    lines: u64,
    /// Number of refusals without a line since the last one.
    unnamed: u64,
}

#[derive(Default)]
pub(super) struct Report {
    refusals: Mutex<[Refusals; LABELS.len()]>,
    pub(super) open: AtomicU64,
    pub(super) accepted: AtomicU64,
    pub(super) from_devices_bytes: AtomicU64,
    pub(super) to_devices_bytes: AtomicU64,
    pub(super) failed_renewals: AtomicU64,
    /// End of the first certificate of a login, in seconds since 1970; 0 if there is none.
    pub(super) first_expiry: AtomicI64,
}

impl Report {
    /// Counts a refusal, and names it in the log unless a flood has used up the lines for its reason.
    pub(super) fn refuse(&self, reason: Reason, remote: SocketAddr, text: &str) {
        let mut all = self.refusals.lock();
        let Some((refusals, label)) = all.iter_mut().zip(LABELS).nth(reason as usize) else { return };
        refusals.count += 1;
        if refusals.since.is_none_or(|since| since.elapsed() >= Duration::from_secs(1)) {
            refusals.since = Some(Instant::now());
            refusals.lines = 0;
        }
        if refusals.lines == PROXY_REFUSAL_LINES_MAX {
            refusals.unnamed += 1;
            return;
        }
        refusals.lines += 1;
        let more = match std::mem::take(&mut refusals.unnamed) {
            0 => String::new(),
            count => format!(" ({count} more of this kind were only counted)"),
        };
        drop(all);
        complain(
            "warning",
            &format!("refused {}:{} ({label}): {text}{more}", remote.ip().to_canonical(), remote.port()),
        );
    }

    /// Answers `GET /metrics` and `/healthz`.
    pub(super) async fn serve(self: Arc<Self>, listener: TcpListener, logins: Arc<Logins>) {
        let requests = Handshakes::new(Clock::start());
        loop {
            let Ok((stream, remote)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Some(place) = requests.enter(remote, PROXY_METRICS_REQUESTS_MAX).await else { continue };
            let page = self.metrics(logins.all().len());
            tokio::spawn(
                async move { place.step(Duration::from_millis(OPS_REQUEST_MS_MAX), answer(stream, page)).await },
            );
        }
    }

    fn metrics(&self, logins: usize) -> String {
        let read = |figure: &AtomicU64| figure.load(Ordering::Relaxed);
        let plain = |value: u64| vec![(String::new(), value)];
        let refusals = *self.refusals.lock();
        let refusals = LABELS.iter().zip(refusals).map(|(label, of)| (format!("{{reason=\"{label}\"}}"), of.count));
        let bytes = [("from", &self.from_devices_bytes), ("to", &self.to_devices_bytes)];
        let bytes = bytes.map(|(way, figure)| (format!("{{direction=\"{way}-devices\"}}"), read(figure)));
        let expiry = Some(self.first_expiry.load(Ordering::Relaxed).unsigned_abs()).filter(|end| *end > 0);
        let families = [
            ("logins", "Logins in force", plain(logins as u64)),
            ("connections", "Connections of devices with a right password", plain(read(&self.open))),
            ("connections_total", "Connections that the broker has answered", plain(read(&self.accepted))),
            ("refusals_total", "Connections that the proxy has refused", refusals.collect()),
            ("bytes_total", "Relayed bytes after CONNECT", bytes.into()),
            ("renewal_failures_total", "Failed renewals of certificates", plain(read(&self.failed_renewals))),
            ("certificate_expires_seconds", "End of the first certificate", expiry.map(plain).unwrap_or_default()),
        ];
        let mut page = String::new();
        for (name, help, samples) in families {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let _ = writeln!(page, "# HELP glocal_proxy_{name} {help}.\n# TYPE glocal_proxy_{name} {kind}");
            for (labels, value) in samples {
                let _ = writeln!(page, "glocal_proxy_{name}{labels} {value}");
            }
        }
        page
    }
}

async fn answer(mut stream: TcpStream, metrics: String) -> std::io::Result<()> {
    let mut head = BufReader::new((&mut stream).take(HEAD_BYTES)).lines();
    let request = head.next_line().await?.unwrap_or_default();
    while head.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let (status, body) = match request.strip_prefix("GET ").and_then(|rest| rest.split([' ', '?']).next()) {
        Some("/metrics") => ("200 OK", metrics.as_str()),
        Some("/healthz") => ("200 OK", "ok\n"),
        _ => ("404 Not Found", "this port has /metrics and /healthz\n"),
    };
    let fields =
        format!("Content-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\nConnection: close", body.len());
    stream.write_all(format!("HTTP/1.1 {status}\r\n{fields}\r\n\r\n{body}").as_bytes()).await
}
