//! Describes one route of the HTTP API: a method on a path. The same description is used to dispatch requests, to
//! validate them, and to generate the OpenAPI document.

use futures_util::future::BoxFuture;
use glocal_core::limits::HTTP_FREE_BYTES;

use crate::answer::Outcome;
use crate::call::Call;
use crate::limits::{HTTP_JSON_BYTES_MAX, HTTP_JSON_VALUES_MAX, HTTP_LIST_VALUES_MAX, HTTP_WAIT_MS_MAX};
use crate::target::{Kind, Parameter};

/// Default time to wait for each response of the home or of a service, in milliseconds.
const HTTP_ANSWER_MS_DEFAULT: u64 = 10_000;

/// Parameter of every route.
pub(crate) const TIMEOUT: Parameter = Parameter {
    name: "timeout_ms",
    kind: Kind::Number { min: 1, max: HTTP_WAIT_MS_MAX, default: HTTP_ANSWER_MS_DEFAULT },
    doc: "Time to wait for each answer of the home or of a service.",
};

/// Parameter of every route that uses a store.
pub(crate) const SITE: Parameter = Parameter {
    name: "site",
    kind: Kind::Text,
    doc: "Site whose streams and buckets to use, or `home`. A publish with it is stored there or nowhere.",
};

/// Prefixes of the paths that use no store.
const WITHOUT_STORE: [&str; 4] = ["/send/", "/request/", "/subscribe/", "/openapi.json"];

/// Header of the routes that publish a single message.
pub(crate) const CARRIER: (&str, &str) = (
    "Glocal-Header",
    "One header of the message, as `Name: value`. It may be repeated, or be a list of such texts as strings of JSON.",
);

/// One method on one path.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    /// Name of the operation in the OpenAPI document.
    pub(crate) id: &'static str,
    pub(crate) method: &'static str,
    /// Path after `/v1`, with parameters in braces.
    pub(crate) path: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) query: &'static [Parameter],
    /// Names of request headers with their meanings.
    pub(crate) headers: &'static [(&'static str, &'static str)],
    pub(crate) takes: RequestBody,
    /// Success statuses, each with its body.
    pub(crate) gives: &'static [(u16, ResponseBody)],
    pub(crate) handler: fn(Call) -> BoxFuture<'static, Outcome>,
}

/// Body of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestBody {
    Nothing,
    /// A JSON object with the named schema. An empty body counts as an empty object.
    Settings(&'static str),
    Payload,
    Messages,
    Acknowledgements,
    /// The contents of a stored object of any size, which the handler reads as a stream.
    Contents,
}

/// Body of a response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResponseBody {
    Nothing,
    Bytes,
    Events,
    /// JSON with the schema of this name.
    One(&'static str),
    /// A JSON array whose items have the named schema.
    Many(&'static str),
}

impl RequestBody {
    /// Returns the size limit of a body that is read whole.
    pub(crate) const fn bytes_max(self, payload_bytes_max: usize) -> usize {
        match self {
            Self::Nothing | Self::Contents => HTTP_FREE_BYTES,
            Self::Settings(_) | Self::Acknowledgements => HTTP_JSON_BYTES_MAX,
            Self::Payload => payload_bytes_max,
            // The largest message fits in base64, with its headers.
            Self::Messages => payload_bytes_max / 3 * 4 + HTTP_JSON_BYTES_MAX,
        }
    }

    /// Returns the maximum number of values, if the body is JSON.
    pub(crate) const fn values_max(self) -> Option<usize> {
        match self {
            Self::Nothing | Self::Contents | Self::Payload => None,
            Self::Settings(_) | Self::Acknowledgements => Some(HTTP_JSON_VALUES_MAX),
            Self::Messages => Some(HTTP_LIST_VALUES_MAX),
        }
    }
}

impl Route {
    /// Returns the parameters of the query.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = &'static Parameter> + Clone + use<> {
        let has_store = !WITHOUT_STORE.iter().any(|start| self.path.starts_with(start));
        self.query.iter().chain(has_store.then_some(&SITE)).chain([&TIMEOUT])
    }

    /// Returns true if the request's `Nats-*` and `Glocal-*` headers become those of a message.
    pub(crate) fn takes_message_headers(&self) -> bool {
        self.headers.contains(&CARRIER)
    }

    /// Returns true if the resource has an entity tag: it is a key or an object.
    pub(crate) fn is_tagged(&self) -> bool {
        self.path.ends_with("{key}") || self.path.ends_with("{name}")
    }

    /// Returns the methods that the route accepts. A `GET` route also accepts `HEAD`.
    pub(crate) fn methods(&self) -> impl Iterator<Item = &'static str> + use<> {
        [Some(self.method), (self.method == "GET").then_some("HEAD")].into_iter().flatten()
    }

    pub(crate) const fn query(self, query: &'static [Parameter]) -> Self {
        Self { query, ..self }
    }

    pub(crate) const fn headers(self, headers: &'static [(&'static str, &'static str)]) -> Self {
        Self { headers, ..self }
    }

    pub(crate) const fn takes(self, takes: RequestBody) -> Self {
        Self { takes, ..self }
    }

    pub(crate) const fn gives(self, gives: &'static [(u16, ResponseBody)]) -> Self {
        Self { gives, ..self }
    }
}
