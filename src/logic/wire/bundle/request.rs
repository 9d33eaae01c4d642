//! Encodes the signed requests with which a tenant's administrators read and change its rules, and the responses. See
//! `glocal_core::access::bundle::TenantRequest`.

use bincode::{Decode, Encode};
use glocal_core::access::bundle::{TenantAnswer, TenantRequest};
use glocal_core::limits::{TENANT_PART_BYTES_MAX, TENANT_REQUEST_BYTES_MAX};

use super::form::Versioned;
use super::{BundleCodecError, MEMORY_FACTOR, check_end, decode, encode, limit, read};

/// Name of the part in errors.
const PART: &str = "request";
/// Prefix of the signed bytes, for domain separation. No other signature of an agent's key covers bytes with this
/// prefix.
const CONTEXT: &[u8] = b"glocal request of a tenant's administrator\0";

/// A request with the signature of the administrator.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SignedRequest {
    /// Certificate chain of the administrator in DER, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// Encoded request, see [`SignedRequest::request`].
    pub body: Vec<u8>,
    /// Signature of the leaf's key over [`SignedRequest::signed_bytes`].
    pub signature: Vec<u8>,
}

impl SignedRequest {
    /// Returns a request that is not signed yet.
    ///
    /// # Errors
    /// [`BundleCodecError::TooLarge`].
    pub fn new(chain: Vec<Vec<u8>>, request: &TenantRequest) -> Result<Self, BundleCodecError> {
        let body = encode(&Versioned(request), PART, TENANT_REQUEST_BYTES_MAX)?;
        Ok(Self { chain, body, signature: Vec::new() })
    }

    /// Returns the bytes that the signature covers.
    pub fn signed_bytes(&self) -> Vec<u8> {
        [CONTEXT, &self.body].concat()
    }

    /// Decodes the request. The caller must have verified the signature.
    ///
    /// # Errors
    /// [`BundleCodecError`] for malformed bytes.
    pub fn request(&self) -> Result<TenantRequest, BundleCodecError> {
        read(&self.body, PART, TENANT_REQUEST_BYTES_MAX, limit::<{ TENANT_REQUEST_BYTES_MAX * MEMORY_FACTOR }>())
    }

    /// Encodes the message.
    ///
    /// # Errors
    /// [`BundleCodecError::TooLarge`].
    pub fn encode(&self) -> Result<Vec<u8>, BundleCodecError> {
        encode(self, PART, TENANT_REQUEST_BYTES_MAX)
    }

    /// Decodes a message. Verifies nothing.
    ///
    /// # Errors
    /// [`BundleCodecError`] for malformed bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, BundleCodecError> {
        let (signed, rest) =
            decode(bytes, PART, TENANT_REQUEST_BYTES_MAX, limit::<{ TENANT_REQUEST_BYTES_MAX * MEMORY_FACTOR }>())?;
        check_end(PART, rest)?;
        Ok(signed)
    }
}

/// Encodes the response to a request, or the reason for its refusal.
///
/// # Errors
/// [`BundleCodecError::TooLarge`] if the tenant's part is too large.
pub fn encode_answer(answer: &Result<TenantAnswer, String>) -> Result<Vec<u8>, BundleCodecError> {
    encode(&Versioned(answer), "tenant's part of the section", TENANT_PART_BYTES_MAX)
}

/// Decodes the response to a request.
///
/// # Errors
/// [`BundleCodecError`] for malformed bytes.
pub fn decode_answer(bytes: &[u8]) -> Result<Result<TenantAnswer, String>, BundleCodecError> {
    read(bytes, "answer", TENANT_PART_BYTES_MAX, limit::<{ TENANT_REQUEST_BYTES_MAX * MEMORY_FACTOR }>())
}
