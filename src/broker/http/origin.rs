//! Checks the `Origin` of requests from web pages, and responds to CORS preflight requests. A browser presents its
//! client certificate on behalf of any page, so only listed origins are accepted.

use hyper::HeaderMap;
use hyper::header::{self, HeaderValue, ORIGIN};

use crate::failure::Failure;

/// Response headers that a page may read.
const EXPOSED: &str =
    "ETag, Retry-After, Glocal-Header, Glocal-Unreachable, Accept-Ranges, Content-Range, Content-Encoding";

/// Returns the origin of a request, if it has one and `is_listed` accepts it.
pub(crate) fn check(request: &HeaderMap, is_listed: impl Fn(&[u8]) -> bool) -> Result<Option<HeaderValue>, Failure> {
    let mut origins = request.get_all(ORIGIN).iter();
    // For an image or a link, a browser sends no `Origin`, but `Sec-Fetch-Site` shows a cross-origin request.
    let is_foreign = request.get("sec-fetch-site").is_some_and(|site| site == "cross-site" || site == "same-site");
    match (origins.next(), origins.next()) {
        (None, _) if !is_foreign => Ok(None),
        (Some(origin), None) if is_listed(origin.as_bytes()) => Ok(Some(origin.clone())),
        _ => Err(Failure::new(403, "the origin of this page is not in the broker's 'http_allowed_origins'")),
    }
}

/// Adds the CORS headers that let a page of an accepted origin read the response.
pub(crate) fn allow(answer: &mut HeaderMap, origin: HeaderValue) {
    answer.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    answer.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    answer.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED));
}

/// Adds the headers of the response to a CORS preflight request.
pub(crate) fn preflight(request: &HeaderMap, answer: &mut HeaderMap) {
    answer
        .insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, HEAD, PUT, POST, PATCH, DELETE"));
    if let Some(names) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        answer.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderName;

    use super::*;

    fn accepts(pairs: &[(&str, &str)]) -> bool {
        let request = pairs.iter().map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()));
        check(&request.collect(), |origin| origin == b"https://a").is_ok()
    }

    #[test]
    fn only_programs_and_listed_pages_pass() {
        assert!(accepts(&[]));
        assert!(accepts(&[("Origin", "https://a"), ("Sec-Fetch-Site", "cross-site")]));
        assert!(!accepts(&[("Origin", "null")]));
        assert!(!accepts(&[("Origin", "https://a"), ("Origin", "https://b")]));
        assert!(!accepts(&[("Sec-Fetch-Site", "cross-site")]));
    }
}
