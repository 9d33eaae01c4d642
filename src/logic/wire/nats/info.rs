//! Encodes INFO, in which a NATS server describes itself to a client.

use bytes::{BufMut, BytesMut};
use serde::{Serialize, Serializer};

use super::NatsEncodeError;

/// 2^53 - 1, the largest integer that clients with floating-point numbers can represent.
const SAFE_INTEGER: u64 = (1 << 53) - 1;

/// Fields of INFO.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ServerInfo {
    /// Id of the server.
    pub server_id: String,
    /// Name of the server.
    pub server_name: String,
    /// Semantic version. Clients select features by it, and nats.js hangs if it is invalid.
    pub version: String,
    /// Programming language of the server. Clients only report it.
    pub go: String,
    /// Host of the server's listener.
    pub host: String,
    /// Port of the server's listener.
    pub port: u16,
    /// True if the server supports headers.
    pub headers: bool,
    /// Maximum size of headers and payload together, in bytes.
    pub max_payload: u32,
    /// Protocol of the server. Version 1 sends further INFO lines.
    pub proto: u8,
    /// True if the client must use TLS. Without it, nats-py sends CONNECT unencrypted.
    pub tls_required: bool,
    /// True if the client must present a certificate.
    pub tls_verify: bool,
    /// Id of the connection, truncated to 53 bits for clients with floating-point numbers.
    #[serde(serialize_with = "safe_integer")]
    pub client_id: u64,
    /// Address of the client, as seen by the server.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub client_ip: String,
    /// True if the server supports JetStream.
    #[serde(skip_serializing_if = "is_false")]
    pub jetstream: bool,
    /// Level of the JetStream API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_lvl: Option<u32>,
    /// Addresses of other servers, each `host:port`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub connect_urls: Vec<String>,
    /// True if the server is about to stop (lame duck mode).
    #[serde(skip_serializing_if = "is_false")]
    pub ldm: bool,
}

impl ServerInfo {
    /// Appends the INFO line.
    ///
    /// # Errors
    /// [`NatsEncodeError::Json`], never for these types. `out` is unchanged then.
    pub fn encode_into(&self, out: &mut BytesMut) -> Result<(), NatsEncodeError> {
        let before = out.len();
        out.extend_from_slice(b"INFO ");
        if serde_json::to_writer((&mut *out).writer(), self).is_err() {
            out.truncate(before);
            return Err(NatsEncodeError::Json);
        }
        out.extend_from_slice(b"\r\n");
        Ok(())
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature is serde's")]
const fn is_false(flag: &bool) -> bool {
    !*flag
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature is serde's")]
fn safe_integer<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(*number & SAFE_INTEGER)
}
