//! Serves `/metrics` and `/healthz`.

use std::convert::Infallible;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use glocal_core::limits::OPS_REQUEST_MS_MAX;
use glocal_net::handshakes::Handshakes;
use glocal_os::clock::Clock;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;

use super::Parts;
use crate::ACCEPT_PAUSE;

/// Maximum number of concurrent requests to the metrics port.
const PROXY_METRICS_REQUESTS_MAX: usize = 16;

const PREFIX: &str = "glocal_proxy";

pub(super) async fn serve(listener: TcpListener, parts: Parts) {
    let requests = Handshakes::new(Clock::start());
    loop {
        let Ok((stream, remote)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(place) = requests.enter(remote, PROXY_METRICS_REQUESTS_MAX).await else { continue };
        let parts = parts.clone();
        let service = service_fn(move |request| std::future::ready(Ok::<_, Infallible>(answer(&request, &parts))));
        let http = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
        let http = async { http.await.map_err(std::io::Error::other) };
        tokio::spawn(async move { place.step(Duration::from_millis(OPS_REQUEST_MS_MAX), http).await });
    }
}

fn answer(request: &Request<Incoming>, parts: &Parts) -> Response<Full<Bytes>> {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    let (status, body) = match request.uri().path() {
        "/metrics" if is_read => (StatusCode::OK, page(parts).unwrap_or_default()),
        "/healthz" if is_read => (StatusCode::OK, "ok\n".to_owned()),
        _ => (StatusCode::NOT_FOUND, "this port has /metrics and /healthz\n".to_owned()),
    };
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    response
}

/// Returns the page in the text format of Prometheus. The library writes OpenMetrics, which describes a counter under
/// its name without `_total`. There, `connections` and `connections_total` would be one family.
fn page(parts: &Parts) -> Result<String, fmt::Error> {
    let (mut page, mut of_counters) = (String::new(), String::new());
    encode_registry(&mut page, &gauges(parts))?;
    encode_registry(&mut of_counters, &counters(parts))?;
    for line in of_counters.lines() {
        match Vec::from_iter(line.splitn(4, ' '))[..] {
            ["#", kind, name, rest] => page += &format!("# {kind} {name}_total {rest}\n"),
            _ => page.extend([line, "\n"]),
        }
    }
    Ok(page)
}

fn gauges(Parts { logins, certificate, report, .. }: &Parts) -> Registry {
    let count = |count: u64| i64::try_from(count).ok();
    let gauges = [
        ("logins", "Logins in force", count(logins.all().len() as u64)),
        ("refused_logins", "Lines of the file of logins that give none", count(logins.refused_lines() as u64)),
        ("connections", "Connections of devices with a right password", count(read(&report.open))),
        (
            "certificate_expires_seconds",
            "End of the first certificate",
            Some(report.first_expiry.load(Ordering::Relaxed)).filter(|end| *end > 0),
        ),
        (
            "tls_certificate_expires_seconds",
            "End of the certificate of the TLS ports",
            certificate.as_ref().map(|one| one.ends().0),
        ),
    ];
    let mut registry = Registry::with_prefix(PREFIX);
    for (name, help, value) in gauges {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value));
        }
    }
    registry
}

fn counters(Parts { report, .. }: &Parts) -> Registry {
    let bytes = [("from-devices", read(&report.from_devices_bytes)), ("to-devices", read(&report.to_devices_bytes))];
    let mut registry = Registry::with_prefix(PREFIX);
    registry.register(
        "connections",
        "Connections that the broker has answered",
        ConstCounter::new(read(&report.accepted)),
    );
    registry.register("refusals", "Connections that the proxy has refused", family("reason", report.refusals()));
    registry.register("bytes", "Relayed bytes after CONNECT", family("direction", bytes));
    registry.register(
        "renewal_failures",
        "Failed renewals of certificates",
        ConstCounter::new(read(&report.failed_renewals)),
    );
    registry
}

type Label = [(&'static str, &'static str); 1];

fn family(label: &'static str, samples: impl IntoIterator<Item = (&'static str, u64)>) -> Family<Label, Counter> {
    let family = Family::<Label, Counter>::default();
    for (value, count) in samples {
        family.get_or_create(&[(label, value)]).inc_by(count);
    }
    family
}

fn read(figure: &AtomicU64) -> u64 {
    figure.load(Ordering::Relaxed)
}
