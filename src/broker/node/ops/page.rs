//! The dashboard, a web page for operators on `ops_listen`. It is read-only, and no response contains a payload.
//!
//! | route | needs | response |
//! | --- | --- | --- |
//! | `GET /`, `GET /page/FILE` | | the files of `web/`. They are the same on all brokers, and contain no data |
//! | `POST /page/secret` | a key | a secret, see [`crate::context::page_keys`] |
//! | `GET /page/state` | a secret | problems, charts, the map and one table |
//! | `GET /page/trace` | a secret | this broker's step in the trace of a message |
//!
//! Keys and secrets are sent in `Authorization`, not in a cookie: browsers send a cookie to all ports of a host, and
//! add it to requests from other sites. The dashboard keeps its secret in `sessionStorage`, which belongs to one origin
//! and one tab.

mod brokers;
mod chart;
mod devices;
mod edges;
mod files;
mod guard;
mod highlight;
mod lines;
mod queues;
mod sampler;
mod sessions;
mod shares;
mod state;
mod streams;
mod table;
mod tenants;
mod usage;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router, middleware};
use glocal_core::policy::{Administer, Permit};
use glocal_engine::inquiry::trace::Probe;
use glocal_protocol::Invitation;
use serde::Deserialize;
use serde_json::json;

use self::sampler::Sampler;
use super::inquiry;
use crate::context::Context;
use crate::context::page_keys::Token;
use crate::limits::PAGE_KEY_MS_MAX;

pub(crate) use self::guard::{LocalAddress, screen};

/// State of the routes.
#[derive(Clone)]
struct Page {
    context: Context,
    sampler: Arc<Sampler>,
}

/// Parameters of `/page/trace`.
#[derive(Deserialize)]
struct TraceQuery {
    tenant: String,
    subject: String,
    class: Option<String>,
    agent: Option<String>,
}

/// Returns the dashboard's routes, and starts the task that takes samples. Each request must have a [`LocalAddress`].
pub(crate) fn start(context: &Context) -> Router {
    let page = Page { context: context.clone(), sampler: Arc::default() };
    context.tasks.spawn(Arc::clone(&page.sampler).run(context.clone()));
    Router::new()
        .route("/page/state", get(state_of_broker))
        .route("/page/trace", get(trace))
        .route_layer(middleware::from_fn_with_state(context.clone(), guard::require_secret))
        .route("/page/secret", post(exchange_key))
        .merge(files::router())
        .route_layer(middleware::from_fn_with_state(context.clone(), guard::require_own_origin))
        .with_state(page)
}

/// Returns the dashboard's URL with a new key, for `glocal page`.
pub(crate) fn invite(context: &Context, _operator: &Permit<Administer<'_>>) -> Result<Invitation, String> {
    let node = context.shared.node.to_string();
    let Some(mut address) = context.ops.page_keys.address else {
        return Ok(Invitation { node, url: None, address: None, valid_s: None });
    };
    match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    let key = Token::random().ok_or("the system has no random numbers")?;
    // Browsers do not send the fragment, so the key reaches no proxy's log, and a preview of the link does not use it
    // up.
    let url = format!("http://{address}/#key={}", key.as_str());
    context.ops.page_keys.issue(key, context.clock.now());
    Ok(Invitation { node, url: Some(url), address: Some(address), valid_s: Some(PAGE_KEY_MS_MAX / 1000) })
}

async fn exchange_key(State(Page { context, .. }): State<Page>, headers: HeaderMap) -> Response {
    let Some(secret) = Token::random() else { return StatusCode::INTERNAL_SERVER_ERROR.into_response() };
    if !context.ops.page_keys.exchange(guard::bearer(&headers), secret.clone(), context.clock.now()) {
        let text = "this key was used, has expired, or is for another broker; 'glocal page' prints a new one";
        return guard::refuse(&context, StatusCode::UNAUTHORIZED, text);
    }
    tracing::info!("a browser has opened the operators' page");
    Json(json!({ "secret": secret.as_str() })).into_response()
}

async fn state_of_broker(State(page): State<Page>, Query(query): Query<table::Query>) -> Response {
    json_or_error(state::report(page.context, &page.sampler, query).await)
}

async fn trace(State(Page { context, .. }): State<Page>, Query(query): Query<TraceQuery>) -> Response {
    let TraceQuery { tenant, subject, class, agent } = query;
    let Some(tenant) = context.shared.tenant(&tenant) else {
        return json_or_error::<()>(Err(format!(
            "this broker has no tenant '{tenant}'; the tab Tenants lists those that it has"
        )));
    };
    let probe = Probe { subject, class, agent, ..Probe::default() };
    json_or_error(inquiry::trace_as_operator(&context, &tenant, probe).await)
}

fn json_or_error<T: serde::Serialize>(result: Result<T, String>) -> Response {
    match result {
        Ok(report) => Json(report).into_response(),
        Err(text) => (StatusCode::BAD_REQUEST, text + "\n").into_response(),
    }
}
