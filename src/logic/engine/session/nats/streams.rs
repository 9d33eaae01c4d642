//! JetStream workarounds for NATS clients: responses without Glocal's own JSON keys, and a status for open pulls at a
//! shutdown.

use bytes::BytesMut;
use glocal_core::access::naming::written_raw;
use glocal_core::home::{KEYS_HEADER, PULL_PREFIX, STREAMS_PREFIX};
use glocal_core::name::RawName;
use glocal_core::site::home_form;
use glocal_wire::nats::{encode_msg_into, header_value};

use super::NatsSession;
use crate::deliver::home::pull::{shutdown, with_header};
use crate::session::client::Outgoing;

/// Language in the CONNECT of the Python package `nats-core`, on which `nats-jetstream` is built. That of nats-py is
/// `python3`.
pub(super) const STRICT_LANGUAGE: &str = "python";

/// Returns the headers of a request about streams or consumers, with one that asks for the keys of nats-server alone.
/// Returns `None` for other messages, and if the client has chosen the keys itself.
pub(super) fn ask_for_nats_keys(outgoing: &Outgoing<'_>) -> Option<Vec<u8>> {
    let name = std::str::from_utf8(written_raw(outgoing.name)).ok().filter(|name| name.starts_with(STREAMS_PREFIX))?;
    let name = home_form(name);
    let is_management = name.starts_with("$JS.API.STREAM.") || name.starts_with("$JS.API.CONSUMER.");
    let needs_header = is_management
        && !name.starts_with(PULL_PREFIX)
        && header_value(outgoing.headers, KEYS_HEADER.as_bytes()).is_none();
    if needs_header { with_header(outgoing.headers, KEYS_HEADER, "nats") } else { None }
}

impl NatsSession {
    /// Writes the status that ends the open pulls at a shutdown. Some clients would otherwise wait for them after they
    /// reconnect.
    pub(super) fn end_pulls(&self, out: &mut BytesMut) {
        // The status is a header.
        if !self.options.headers {
            return;
        }
        let pulls = self.client.as_ref().and_then(|client| client.handle().pulls());
        let (Some(pulls), Some(tenant)) = (pulls, self.identity.tenant()) else { return };
        let table = tenant.table();
        let pulls = pulls.lock();
        let inboxes = std::iter::successors(pulls.next_after(""), |(inbox, _)| pulls.next_after(inbox));
        for (inbox, expected) in inboxes {
            let name = RawName::parse(inbox.as_bytes()).ok();
            if let Some(sub) = name.and_then(|name| table.own_subscription(name, self.identity.id).0) {
                let encoded =
                    encode_msg_into(out, inbox.as_bytes(), sub.tag(), b"", shutdown(expected.unfilled).as_bytes(), b"");
                debug_assert!(encoded.is_ok(), "names that were parsed can be written: {encoded:?}");
            }
        }
    }
}
