//! Checks of a request's head that every HTTP port of a broker makes, and that hyper leaves to its user.

use hyper::header::{CONTENT_ENCODING, CONTENT_RANGE, HOST, HeaderName, IF_MATCH, IF_NONE_MATCH, TRANSFER_ENCODING};
use hyper::{HeaderMap, Request, StatusCode, Version};

/// Reason to refuse a request before its route is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeadError {
    /// `Host` is missing, repeated or malformed (RFC 9112, 3.2).
    #[error("a request needs exactly one header 'Host', with a host and an optional port")]
    Host,
    /// The body has a transfer coding besides `chunked`, which hyper would pass on undecoded (RFC 9112, 6.1).
    #[error("the only 'Transfer-Encoding' is 'chunked'; send the body without another one")]
    TransferCoding,
    /// The body is compressed.
    #[error("this route takes no 'Content-Encoding'; send the body uncompressed")]
    ContentCoding,
    /// The body is a fragment (RFC 9110, 14.5).
    #[error("no route takes a part of a body; send all of it, without 'Content-Range'")]
    Fragment,
    /// A precondition cannot hold, because the resource has no entity tag.
    #[error("the condition does not hold, because this resource has no 'ETag'; nothing has changed")]
    Untagged,
}

impl HeadError {
    /// Returns the status of the response.
    #[must_use]
    pub const fn status(self) -> StatusCode {
        match self {
            Self::Host | Self::Fragment => StatusCode::BAD_REQUEST,
            Self::TransferCoding => StatusCode::NOT_IMPLEMENTED,
            Self::ContentCoding => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::Untagged => StatusCode::PRECONDITION_FAILED,
        }
    }
}

/// Checks a request to a port that has neither compressed bodies nor entity tags.
///
/// # Errors
/// Returns the first failed check. The connection must close after the response, because the body is unread.
pub fn check_plain_head<B>(request: &Request<B>) -> Result<(), HeadError> {
    check(request)?;
    let headers = request.headers();
    if content_codings(headers).next().is_some() {
        return Err(HeadError::ContentCoding);
    }
    let wants_tag = items(headers, IF_MATCH).any(|tag| tag != b"*");
    let wants_absence = !request.method().is_safe() && items(headers, IF_NONE_MATCH).any(|tag| tag == b"*");
    if wants_tag || wants_absence { Err(HeadError::Untagged) } else { Ok(()) }
}

/// Checks a request to any port.
pub(crate) fn check<B>(request: &Request<B>) -> Result<(), HeadError> {
    let headers = request.headers();
    let mut hosts = headers.get_all(HOST).iter();
    match (hosts.next(), hosts.next()) {
        (None, _) if request.version() < Version::HTTP_11 => {}
        (Some(host), None) if host.to_str().is_ok_and(is_host) => {}
        _ => return Err(HeadError::Host),
    }
    // hyper has checked that the last coding is `chunked`.
    if items(headers, TRANSFER_ENCODING).count() > 1 {
        return Err(HeadError::TransferCoding);
    }
    if headers.contains_key(CONTENT_RANGE) { Err(HeadError::Fragment) } else { Ok(()) }
}

/// Returns the items of a comma-separated header, from all its field lines (RFC 9110, 5.6.1).
pub(crate) fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let items = headers.get_all(name).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    items.map(<[u8]>::trim_ascii).filter(|item| !item.is_empty())
}

/// Returns the content codings of a body, in the order in which they were applied.
pub(crate) fn content_codings(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    items(headers, CONTENT_ENCODING).filter(|coding| !coding.eq_ignore_ascii_case(b"identity"))
}

/// Returns true for a host of RFC 3986 with an optional port.
fn is_host(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=".contains(&byte);
    let host = match text.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => text,
    };
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.bytes().all(|byte| is_plain(byte) || byte == b':'),
        None => host.bytes().all(is_plain),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())).collect()
    }

    fn fault(version: Version, pairs: &[(&str, &str)]) -> Option<HeadError> {
        let mut request = Request::delete("/").version(version).body(()).unwrap();
        *request.headers_mut() = headers(pairs);
        check_plain_head(&request).err()
    }

    #[test]
    fn a_request_has_one_host() {
        for host in ["a", "a.example:8443", "my_host", "127.0.0.1:1", "[::1]", "[fe80::1%25eth0]:80", ""] {
            assert_eq!(fault(Version::HTTP_11, &[("Host", host)]), None, "{host}");
        }
        for host in ["a, b", "a b", "user@a", "a/b", "a:b", "a:1:2", "[::1", "::1"] {
            assert_eq!(fault(Version::HTTP_11, &[("Host", host)]), Some(HeadError::Host), "{host}");
        }
        assert_eq!(fault(Version::HTTP_11, &[]), Some(HeadError::Host));
        assert_eq!(fault(Version::HTTP_10, &[]), None);
        assert_eq!(fault(Version::HTTP_10, &[("Host", "a"), ("Host", "a")]), Some(HeadError::Host));
    }

    #[test]
    fn a_body_is_never_taken_for_what_it_is_not() {
        let with = |pairs: &[(&str, &str)]| fault(Version::HTTP_11, &[&[("Host", "a")], pairs].concat());
        assert_eq!(
            with(&[("Transfer-Encoding", "Chunked"), ("Content-Encoding", "identity"), ("If-Match", "*")]),
            None
        );
        for (pairs, error) in [
            (&[("Transfer-Encoding", "gzip, chunked")][..], HeadError::TransferCoding),
            (&[("Transfer-Encoding", "chunked"), ("Transfer-Encoding", "chunked")], HeadError::TransferCoding),
            (&[("Content-Encoding", "gzip")], HeadError::ContentCoding),
            (&[("Content-Range", "bytes 0-1/9")], HeadError::Fragment),
            (&[("If-Match", "\"1\"")], HeadError::Untagged),
            (&[("If-None-Match", "*")], HeadError::Untagged),
        ] {
            assert_eq!(with(pairs), Some(error), "{pairs:?}");
        }
    }
}
