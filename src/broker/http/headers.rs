//! Translates between HTTP headers and message headers. HTTP header names are case-insensitive, whereas message header
//! names are case-sensitive.

use std::collections::BTreeMap;

use glocal_client::{HeaderError, Headers};
use hyper::HeaderMap;
use hyper::header::HeaderValue;

use crate::failure::Failure;
use crate::head;
use crate::limits::HTTP_HEADERS_MAX;

/// HTTP header that carries message headers. Its value is either one `Name: value`, or a list of JSON strings of that
/// form. Only the list survives a client or proxy that joins repeated headers with commas, as `fetch()` does.
pub(crate) const CARRIER: &str = "glocal-header";
/// Header of a message, a value or an object that names the content coding of its bytes. The broker never decodes them.
pub(crate) const ENCODING: &str = "Content-Encoding";

/// Maximum length of the value of [`ENCODING`], in bytes. It is stored with the message, and real lists are short.
const ENCODING_BYTES_MAX: usize = 255;

/// Returns the headers of the message in a request: `Nats-*`, `Glocal-Acks`, [`ENCODING`], and the contents of
/// [`CARRIER`].
pub(crate) fn of_request(request: &HeaderMap) -> Result<Headers, Failure> {
    let mut headers = encoding_headers(request)?;
    for (name, value) in request {
        let name = name.as_str();
        let is_ours = name == "glocal-acks" || name == CARRIER;
        if name.starts_with("glocal-") && !is_ours {
            return Err(Failure::invalid(format!("the header '{name}' is unknown; known: Glocal-Acks, Glocal-Header")));
        }
        if !(is_ours || name.starts_with("nats-")) {
            continue;
        }
        let text = str::from_utf8(value.as_bytes()).map_err(|_| Failure::invalid(format!("'{name}' is not UTF-8")))?;
        if name == CARRIER {
            let malformed = || Failure::invalid("the form is 'Glocal-Header: Name: value'");
            for line in carried_lines(text)? {
                let (name, text) = line.split_once(':').ok_or_else(malformed)?;
                headers.add(&canonical_name(name), text).map_err(refusal)?;
            }
        } else {
            headers.add(&nats_spelling(name), text).map_err(refusal)?;
        }
    }
    Ok(headers)
}

/// Returns the message headers in one value of [`CARRIER`]. The value is never split at an unquoted comma, because
/// untrusted text in a header value could then inject another header.
fn carried_lines(text: &str) -> Result<Vec<String>, Failure> {
    let lines = if text.starts_with('"') {
        serde_json::from_str(&format!("[{text}]")).ok()
    } else if seems_joined(text) {
        None
    } else {
        Some(vec![text.to_owned()])
    };
    let step = r#"put each header into a string of JSON, as in 'Glocal-Header: "Trace: 7", "Kind: order"'"#;
    lines.ok_or_else(|| {
        Failure::invalid(format!("'Glocal-Header' may be one header or several that are joined; {step}"))
    })
}

/// Returns true if a comma is followed by a header name and a colon. A URL's scheme and a time's hour do not count as
/// header names.
fn seems_joined(text: &str) -> bool {
    let is_name = |name: &str| {
        let is_token = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
        is_token && !name.starts_with(|first: char| first.is_ascii_digit()) && !name.is_empty()
    };
    let parts = text.split(',').skip(1).map(|part| part.trim_start().trim_start_matches('"'));
    parts.filter_map(|part| part.split_once(':')).any(|(name, value)| is_name(name) && !value.starts_with("//"))
}

/// Returns a header name in the spelling that the home recognises. The home compares names case-sensitively, and would
/// ignore a condition whose name HTTP has put in lower case.
fn canonical_name(name: &str) -> String {
    let lower = name.to_ascii_lowercase();
    if lower.starts_with("nats-") || lower == "glocal-acks" { nats_spelling(&lower) } else { name.to_owned() }
}

/// Converts a lower-case header name to the NATS spelling, such as `Nats-Msg-Id` or `Nats-TTL`.
fn nats_spelling(name: &str) -> String {
    let word = |word: &str| match word.split_at_checked(1) {
        Some((first, rest)) if word != "ttl" => first.to_ascii_uppercase() + rest,
        _ => word.to_ascii_uppercase(),
    };
    name.split('-').map(word).collect::<Vec<_>>().join("-")
}

/// Converts the JSON headers of one message in a batch to message headers.
pub(crate) fn of_json(pairs: &BTreeMap<String, String>) -> Result<Headers, Failure> {
    if pairs.len() > HTTP_HEADERS_MAX {
        return Err(Failure::new(413, format!("a message has at most {HTTP_HEADERS_MAX} headers")));
    }
    let mut headers = Headers::new();
    for (name, value) in pairs {
        headers.add(&canonical_name(name), value).map_err(refusal)?;
    }
    Ok(headers)
}

fn refusal(error: HeaderError) -> Failure {
    Failure::new(if error == HeaderError::TooLarge { 413 } else { 400 }, error.to_string())
}

/// Returns headers as an object. Commas join the values of a repeated name, as in HTTP.
pub(crate) fn to_json(headers: &Headers) -> BTreeMap<String, String> {
    let mut pairs = BTreeMap::<String, String>::new();
    for (name, value) in headers.iter() {
        let join = |earlier: &mut String| earlier.extend([", ", value]);
        pairs.entry(name.to_owned()).and_modify(join).or_insert_with(|| value.to_owned());
    }
    pairs
}

/// Returns one value of [`CARRIER`] for each header of a reply. This wrapping keeps the reply's sender from setting
/// HTTP headers.
pub(crate) fn carrier_values(headers: &Headers) -> impl Iterator<Item = HeaderValue> {
    let value = |(name, value)| {
        let line = format!("{name}: {value}").replace(char::is_control, " ");
        // The client may receive all lines joined by commas. Quoting keeps a part of one line from looking like another
        // header.
        let is_doubtful = line.starts_with('"') || seems_joined(&line);
        let line = if is_doubtful { serde_json::Value::from(line).to_string() } else { line };
        HeaderValue::from_bytes(line.as_bytes())
    };
    headers.iter().filter_map(move |header| value(header).ok())
}

/// Returns the value of [`ENCODING`] for the body of a request, if it has a content coding.
pub(crate) fn encoding_of_request(request: &HeaderMap) -> Result<Option<String>, Failure> {
    let codings: Vec<_> = head::content_codings(request).map(String::from_utf8_lossy).collect();
    if codings.is_empty() {
        return Ok(None);
    }
    let malformed = || Failure::invalid("'Content-Encoding' is a short list of names, such as 'gzip'");
    let encoding = codings.join(", ");
    if !is_encoding(&encoding) {
        return Err(malformed());
    }
    Ok(Some(encoding))
}

/// Returns the content coding among stored headers. Any client can have written them, so a malformed one is skipped.
pub(crate) fn encoding<'h>(mut stored: impl Iterator<Item = (&'h str, &'h str)>) -> Option<String> {
    let (_, text) = stored.find(|(name, _)| name.eq_ignore_ascii_case(ENCODING))?;
    is_encoding(text).then(|| text.to_owned())
}

/// Returns message headers that contain only the request's content coding, if it has one.
pub(crate) fn encoding_headers(request: &HeaderMap) -> Result<Headers, Failure> {
    let mut headers = Headers::new();
    if let Some(encoding) = encoding_of_request(request)? {
        headers.add(ENCODING, &encoding).map_err(refusal)?;
    }
    Ok(headers)
}

/// Returns true for a comma-separated list of coding names, such as `gzip, br`.
fn is_encoding(text: &str) -> bool {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.+".contains(&byte))
    };
    text.len() <= ENCODING_BYTES_MAX && text.split(',').map(str::trim).all(is_name)
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderName;

    use super::*;

    fn request(pairs: &[(&str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_headers_for_the_message_pass_in_the_spelling_of_nats() {
        let given = [
            ("nats-msg-id", "7"),
            ("NATS-SCHEDULE-TTL", "5s"),
            ("Glocal-Acks", "a b"),
            ("Glocal-Header", "traceParent: 00:1"),
            ("Cookie", "secret"),
        ];
        let block =
            "NATS/1.0\r\nNats-Msg-Id: 7\r\nNats-Schedule-TTL: 5s\r\nGlocal-Acks: a b\r\ntraceParent: 00:1\r\n\r\n";
        assert_eq!(of_request(&request(&given)).unwrap().encode(), block);
        for name in ["Glocal-Ack", "Glocal-Tenant"] {
            assert!(of_request(&request(&[(name, "x")])).is_err(), "{name}");
        }
        for text in ["no colon", ": value", "a b: value"] {
            assert!(of_request(&request(&[(CARRIER, text)])).is_err(), "{text}");
        }
    }

    #[test]
    fn no_header_forges_another_in_either_direction() {
        for (name, value) in [("A", "1\r\nNats-Rollup: all"), ("A\r\nB", "1"), ("A: 1", "2")] {
            assert_eq!(of_json(&[(name.to_owned(), value.to_owned())].into()).unwrap_err().code, 400);
        }
        let reply = Headers::decode(b"NATS/1.0\r\nA: 1\rSet-Cookie: x\r\nA: 2\r\n\r\n");
        assert_eq!(carrier_values(&reply).collect::<Vec<_>>(), ["A: 1 Set-Cookie: x", "A: 2"]);
        assert_eq!(to_json(&reply)["A"], "1\rSet-Cookie: x, 2");
    }

    #[test]
    fn joined_headers_are_never_taken_for_one() {
        let read = |text: &str| of_request(&request(&[(CARRIER, text)])).map(|headers| to_json(&headers));
        for text in
            ["Trace: 7, Kind: order", "Trace:7,Kind:order", r#"Trace: 7, "Kind: order""#, r#""Trace: 7", Kind: order"#]
        {
            assert_eq!(read(text).unwrap_err().code, 400, "{text}");
        }
        let quoted = read(r#""Trace: 7, Note: x", "Kind: order""#).unwrap();
        assert_eq!((quoted["Trace"].as_str(), quoted["Kind"].as_str()), ("7, Note: x", "order"));
        for value in ["a, b", "Tue, 29 Dec 2026 17:52:30 GMT", "9:00, 9:30", "http://a, http://b", r#"{"a":1,"b":2}"#] {
            assert_eq!(read(&format!("A: {value}")).unwrap()["A"], value);
        }
        let reply = Headers::decode(b"NATS/1.0\r\nA: 1, B: 2\r\nC: 1, 2\r\n\r\n");
        assert_eq!(carrier_values(&reply).collect::<Vec<_>>(), [r#""A: 1, B: 2""#, "C: 1, 2"]);
    }

    #[test]
    fn a_condition_counts_in_any_letter_case() {
        let carried = of_request(&request(&[("Glocal-Header", "nats-expected-last-sequence: 9")])).unwrap();
        let listed = of_json(&[("NATS-expected-last-sequence".to_owned(), "9".to_owned())].into()).unwrap();
        for headers in [carried, listed] {
            assert_eq!(headers.iter().collect::<Vec<_>>(), [("Nats-Expected-Last-Sequence", "9")]);
        }
    }

    #[test]
    fn a_content_coding_stays_with_its_bytes() {
        let given = request(&[("Content-Encoding", "gzip,identity"), ("Content-Encoding", "br")]);
        assert_eq!(encoding(of_request(&given).unwrap().iter()).unwrap(), "gzip, br");
        assert!(of_request(&request(&[("Content-Encoding", "identity")])).unwrap().is_empty());
        assert!(of_request(&request(&[("Content-Encoding", "<b>")])).is_err());
        assert_eq!(encoding([("content-encoding", "gzip\rSet-Cookie: x")].into_iter()), None);
    }
}
