//! HTTP listener for operators: `/metrics`, `/healthz` and `/readyz`. These routes are read-only and need no
//! credentials, and the listener is on loopback by default. It also serves the dashboard ([`page`]), which needs a key.
//!
//! Each connection serves one request within [`OPS_REQUEST_MS_MAX`]. There are at most [`OPS_CONNECTIONS_MAX`]
//! connections. Beyond that, a new connection evicts a silent one, as in [`glocal_net::handshakes`].

use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Router, middleware};
use glocal_core::limits::{OPS_CONNECTIONS_MAX, OPS_REQUEST_MS_MAX};
use glocal_http::dated;
use glocal_net::handshakes::Handshakes;
use glocal_os::clock::unix_now;
use glocal_store::CellStatus;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::problems::look::{StoreWait, look};
use super::{metrics, page};
use crate::accept::next_connection;
use crate::context::Context;
use crate::reload::awaited;

/// Content type of the OpenMetrics text format.
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Content type of the Prometheus text format, which every scraper supports.
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Serves requests until the node stops.
pub(crate) async fn serve(context: Context, listener: TcpListener) {
    let router = Router::new()
        .route("/metrics", get(metrics_page))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .with_state(context.clone())
        .merge(page::start(&context))
        .layer(middleware::from_fn_with_state(context.clone(), page::screen))
        .layer(middleware::map_response(async |response: Response| dated(response)));
    let service = TowerToHyperService::new(router);
    let connections = Handshakes::new(context.clock);
    while let Some((stream, remote)) = next_connection(&context, &listener, &context.stop).await {
        let Some(slot) = connections.enter(remote, OPS_CONNECTIONS_MAX).await else {
            context.counters.connections_refused.add(1);
            continue;
        };
        let service = service.clone();
        context.tasks.spawn(async move {
            let request = async {
                stream.peek(&mut [0]).await?;
                slot.on_data();
                let local = page::LocalAddress(stream.local_addr()?.ip());
                let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
                    request.extensions_mut().insert(local);
                    service.call(request)
                });
                let http = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
                http.await.map_err(std::io::Error::other)
            };
            // A client that has disconnected or was too slow needs no response.
            let _ = slot.step(Duration::from_millis(OPS_REQUEST_MS_MAX), request).await;
        });
    }
}

/// Renders one page at a time, outside the threads of sessions: the work grows with the number of tenants.
async fn metrics_page(State(context): State<Context>, headers: HeaderMap) -> Response {
    static RENDERING: Semaphore = Semaphore::const_new(1);
    let mut accepted = headers.get_all(header::ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
    let is_openmetrics = accepted.any(|types| types.contains("application/openmetrics-text"));
    let content_type = if is_openmetrics { OPENMETRICS } else { PROMETHEUS };
    let permit = RENDERING.acquire().await;
    let (figures, look) = tokio::join!(context.streams.figures(), look(&context, None, StoreWait::Long));
    let Some(look) = look else { return StatusCode::INTERNAL_SERVER_ERROR.into_response() };
    // The job holds the permit, because it continues if the client disconnects.
    let render = move || {
        let page = metrics::render(&context, figures, look);
        (page.map(|page| if is_openmetrics { page } else { metrics::for_prometheus(&page) }), permit)
    };
    match tokio::task::spawn_blocking(render).await {
        Ok((Ok(text), _)) => ([(header::CONTENT_TYPE, content_type)], text).into_response(),
        _ => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// Reports that the node is ready while it accepts sessions. The response also lists edges that are down, and tenants
/// whose newer sections have not arrived. Neither makes the node unready, because its own clients can still reach each
/// other.
///
/// The node is not ready if its certificate has expired, if it is a home that refuses the streams of a tenant, or if it
/// is in a cell and could not serve its streams. A standby is ready. The query `exclude=streams` skips the checks of
/// streams, for a readiness probe whose failure would divert all clients from the broker.
async fn ready(State(context): State<Context>, uri: Uri) -> Response {
    if context.lame_duck.is_cancelled() {
        return (StatusCode::SERVICE_UNAVAILABLE, "leaving\n").into_response();
    }
    let trust = context.trust();
    if unix_now() > trust.identity_ends() {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("certificate expired at {}\n", trust.identity_ends()))
            .into_response();
    }
    let excludes_streams = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "exclude=streams"));
    // With `exclude=streams`, the home is not queried at all, so a busy home cannot delay the probe.
    let streams = if excludes_streams { Ok(String::new()) } else { streams_ready(&context).await };
    let cell = match streams {
        Ok(cell) => cell,
        Err(lines) => return (StatusCode::SERVICE_UNAVAILABLE, lines).into_response(),
    };
    let down = context.edges.list().iter().filter(|status| !status.edge().is_up()).count();
    let awaited = awaited(&context).iter().map(|section| format!("section awaited: {section}\n")).collect::<String>();
    (StatusCode::OK, format!("ready, edges down: {down}\n{cell}{awaited}")).into_response()
}

/// Returns the line about the cell, if there is one. An error has a line for each reason why streams are not served.
async fn streams_ready(context: &Context) -> Result<String, String> {
    let cell = match context.streams.store().cell_status() {
        Some(CellStatus { problem: Some(problem), .. }) => return Err(format!("cell: {problem}\n")),
        Some(cell) => format!("cell: {cell}\n"),
        None => String::new(),
    };
    let refusals = context.streams.refusals().await;
    if refusals.is_empty() { Ok(cell) } else { Err(refusals.iter().map(|refusal| format!("{refusal}\n")).collect()) }
}
