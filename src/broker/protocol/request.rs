//! Requests on the operators' Unix socket, and their encoding as lines of text.

use std::fmt;
use std::str::FromStr;

use glocal_engine::inquiry::Question;

use super::remote::{Query, Remote};
use super::{Refusal, RefusalCode, streams};

/// Placeholder for all tenants in the line of an inquiry.
const ALL_TENANTS: &str = "*";

/// Request of an operator. [`fmt::Display`] writes its line without the line end, and [`FromStr`] reads it.
///
/// A tenant id is a single word. A request without a tenant id applies to all tenants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// `status [tenant]`. The response is a [`super::status::Status`].
    Status(Option<String>),
    /// `edges [tenant]`. The response is a [`super::edges::Edges`].
    Edges(Option<String>),
    /// `routes [tenant]`. The response is a [`super::routes::Routes`].
    Routes(Option<String>),
    /// `log <lines>`. The response is a [`super::Log`].
    Log(usize),
    /// `uncollected <tenant>`. The response is a [`super::remote::Uncollected`].
    Uncollected(String),
    /// `remote <JSON>`, at the controller. The response is a [`super::remote::Progress`].
    Remote(Remote),
    /// `page`, which opens the dashboard. The response is an [`super::Invitation`].
    Page,
    /// `reload`. The response is a [`crate::bundle::ReloadReport`].
    Reload,
    /// `ask <tenant or *> <JSON>`. Each variant of [`Question`] documents its response.
    Ask(Option<String>, Question),
    /// `stream <JSON>`. Each variant of [`streams::Action`] documents its response.
    Stream(streams::Command),
}

impl From<Query> for Request {
    fn from(query: Query) -> Self {
        match query {
            Query::Status(tenant) => Self::Status(tenant),
            Query::Edges(tenant) => Self::Edges(tenant),
            Query::Routes(tenant) => Self::Routes(tenant),
            Query::Log(lines) => Self::Log(lines),
            Query::Uncollected(tenant) => Self::Uncollected(tenant),
        }
    }
}

impl FromStr for Request {
    type Err = Refusal;

    fn from_str(line: &str) -> Result<Self, Refusal> {
        let unknown = |text: String| Refusal::new(RefusalCode::UnknownRequest, text);
        if let Some(json) = line.strip_prefix("stream ") {
            return serde_json::from_str(json).map(Self::Stream).map_err(|error| unknown(error.to_string()));
        }
        if let Some(json) = line.strip_prefix("remote ") {
            return serde_json::from_str(json).map(Self::Remote).map_err(|error| unknown(error.to_string()));
        }
        if let Some(lines) = line.strip_prefix("log ").and_then(|lines| lines.trim().parse().ok()) {
            return Ok(Self::Log(lines));
        }
        if let Some(rest) = line.strip_prefix("ask ") {
            let (tenant, json) = rest.split_once(' ').unwrap_or_default();
            let tenant = if tenant == ALL_TENANTS { None } else { Some(tenant.to_owned()) };
            return Ok(Self::Ask(tenant, parse_question(json.as_bytes())?));
        }
        let mut words = line.split_whitespace();
        match (words.next(), words.next().map(str::to_owned), words.next()) {
            (Some("status"), tenant, None) => Ok(Self::Status(tenant)),
            (Some("edges"), tenant, None) => Ok(Self::Edges(tenant)),
            (Some("routes"), tenant, None) => Ok(Self::Routes(tenant)),
            (Some("uncollected"), Some(tenant), None) => Ok(Self::Uncollected(tenant)),
            (Some("page"), None, None) => Ok(Self::Page),
            (Some("reload"), None, None) => Ok(Self::Reload),
            _ => Err(unknown(
                "unknown request; known: status [tenant], edges [tenant], routes [tenant], page, reload".to_owned(),
            )),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut report = |name: &str, tenant: &Option<String>| match tenant {
            Some(tenant) => write!(f, "{name} {tenant}"),
            None => f.write_str(name),
        };
        match self {
            Self::Status(tenant) => report("status", tenant),
            Self::Edges(tenant) => report("edges", tenant),
            Self::Routes(tenant) => report("routes", tenant),
            Self::Log(lines) => write!(f, "log {lines}"),
            Self::Uncollected(tenant) => write!(f, "uncollected {tenant}"),
            Self::Remote(remote) => write!(f, "remote {}", serde_json::to_string(remote).map_err(|_| fmt::Error)?),
            Self::Page => f.write_str("page"),
            Self::Reload => f.write_str("reload"),
            Self::Ask(tenant, question) => {
                let json = serde_json::to_string(question).map_err(|_| fmt::Error)?;
                write!(f, "ask {} {json}", tenant.as_deref().unwrap_or(ALL_TENANTS))
            }
            Self::Stream(command) => write!(f, "stream {}", serde_json::to_string(command).map_err(|_| fmt::Error)?),
        }
    }
}

/// Parses the JSON of an inquiry, from the socket or from the mesh.
pub fn parse_question(json: &[u8]) -> Result<Question, Refusal> {
    serde_json::from_slice(json).map_err(|error| {
        Refusal::new(RefusalCode::UnknownRequest, format!("the broker does not understand the question: {error}"))
    })
}
