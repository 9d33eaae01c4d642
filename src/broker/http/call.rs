//! The context that a handler gets for one HTTP request: its checked path, query and body, and the state of its
//! connection.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use glocal_client::{Client, KeyValue, Streams};
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::memory::{Account, Owner};
use glocal_core::quota::rate::Admission;
use hyper::HeaderMap;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use crate::answer::{self, Outcome};
use crate::conditions::{Conditions, ResourceState};
use crate::failure::Failure;
use crate::inflow::{Gate, GateInUse};
use crate::memory::{Memory, RefusalCounter, Reservation};
use crate::names;
use crate::pace::Input;
use crate::target::Target;

/// Predicate for the value of the `Origin` header.
type OriginTest = dyn Fn(&[u8]) -> bool + Send + Sync;
type SessionLookup = dyn Fn() -> Option<Arc<SessionHandle>> + Send + Sync;

/// The parts of a broker that a connection needs beside its session.
pub struct Host {
    /// Memory of the session's tenant.
    pub memory: Arc<Account>,
    /// The client to whose share of the tenant's memory the connection is charged.
    pub owner: Owner,
    /// Counts a request that is refused for lack of memory.
    pub count_refusal: Arc<RefusalCounter>,
    /// Decision of the session's rate limiter about the current request.
    pub admission: Arc<Admission>,
    /// Largest payload of a message.
    pub payload_bytes_max: usize,
    /// Returns true if web pages of an origin may send requests.
    pub is_allowed_origin: Box<OriginTest>,
    /// Returns the session, once it has been welcomed.
    pub session: Box<SessionLookup>,
    /// Set if the connection was closed because its client did not read.
    pub has_stalled: Arc<AtomicBool>,
    /// Cancelled when the broker begins to shut down.
    pub shutdown: CancellationToken,
}

/// State of a connection that has a session.
pub(crate) struct OpenSession {
    pub(crate) client: Client,
    pub(crate) host: Host,
    pub(crate) memory: Memory,
    pub(crate) gate: Gate,
    /// Key-value bucket of the last request, with that request's timeout. Opening one takes a round trip.
    pub(crate) last_bucket: Mutex<Option<(Duration, KeyValue)>>,
}

/// A request whose route and query are checked.
pub(crate) struct Call {
    pub(crate) session: Arc<OpenSession>,
    pub(crate) target: Target,
    pub(crate) headers: HeaderMap,
    /// Conditional headers. The handlers of keys, of objects and of `PUT` check them. For all other routes, `dispatch`
    /// does.
    pub(crate) conditions: Conditions,
    /// True for `HEAD`, whose response is sent without its body.
    pub(crate) is_head: bool,
    /// The whole body. It is empty if the body is streamed through `contents`.
    pub(crate) body: Bytes,
    pub(crate) contents: Option<Input>,
    /// Store that the request names.
    pub(crate) streams: Streams,
    /// Timeout for each response from the broker or the store.
    pub(crate) timeout: Duration,
    /// Memory of the body.
    pub(crate) reserved: Reservation,
}

impl Call {
    pub(crate) fn streams(&self) -> Streams {
        self.streams.clone()
    }

    /// Makes large replies wait for memory, until the returned guard is dropped. The response must be built and charged
    /// before then.
    pub(crate) fn gate_replies(&self) -> GateInUse {
        // A pull requests half of the client's buffer, and the largest message fits into this half.
        self.session
            .gate
            .for_response(self.session.memory.reading(), self.session.client.options().buffering.bytes_max / 2)
    }

    /// Returns a name in the path, unchecked.
    pub(crate) fn path_parameter(&self, name: &str) -> &str {
        self.target.text(name).unwrap_or_default()
    }

    pub(crate) fn stream(&self) -> Result<&str, Failure> {
        names::token("stream", self.path_parameter("stream"))
    }

    pub(crate) fn consumer(&self) -> Result<&str, Failure> {
        names::token("consumer", self.path_parameter("consumer"))
    }

    /// Reads the body as JSON, whatever its content type says. An empty body is an empty object.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        let text = if self.body.trim_ascii().is_empty() { b"{}" } else { &*self.body };
        serde_json::from_slice(text)
            .map_err(|error| Failure::invalid(format!("the JSON in the body is wrong: {error}")))
    }

    /// Works like [`Self::read`], but requires a JSON object. serde would otherwise also accept an array, with its
    /// values in the order of the fields.
    pub(crate) fn read_object<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        if self.body.trim_ascii().first().is_some_and(|first| *first != b'{') {
            return Err(Failure::invalid("the body must be a JSON object, or empty"));
        }
        self.read()
    }

    /// Checks the conditions of a `PUT` that creates a resource. `lookup` is awaited only if there are any.
    pub(crate) async fn check_creation<T, E: Into<Failure>>(
        &self,
        lookup: impl Future<Output = Result<T, E>>,
    ) -> Result<(), Failure> {
        if self.conditions.is_empty() {
            return Ok(());
        }
        match lookup.await.map_err(Into::into) {
            Ok(_) => self.conditions.require(ResourceState::Untagged),
            Err(Failure { code: 404, .. }) => self.conditions.require(ResourceState::Absent),
            Err(failure) => Err(failure),
        }
    }

    /// Returns a JSON response.
    pub(crate) fn json(&self, value: &impl Serialize) -> Outcome {
        Ok(answer::json(&self.session.memory, value))
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("payload_bytes_max", &self.payload_bytes_max).finish_non_exhaustive()
    }
}
