//! Headers of HTTP and of messages. Names of HTTP ignore case, and those of messages do not.

use std::collections::BTreeMap;

use glocal_client::{Condition, HeaderError, Headers};
use glocal_core::limits::HTTP_HEADERS_MAX;
use hyper::HeaderMap;
use hyper::header::{HeaderValue, IF_MATCH, IF_NONE_MATCH};

use crate::failure::Failure;

/// Header whose value is one header of a message, as `Name: value`.
pub(crate) const CARRIER: &str = "glocal-header";

/// Returns the headers of the message in a request: `Nats-*`, `Glocal-Acks`, and the contents of [`CARRIER`].
pub(crate) fn of_request(request: &HeaderMap) -> Result<Headers, Failure> {
    let mut headers = Headers::new();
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
            let (name, text) = text.split_once(':').ok_or_else(malformed)?;
            headers.add(name, text).map_err(refusal)?;
        } else {
            headers.add(&spelling(name), text).map_err(refusal)?;
        }
    }
    Ok(headers)
}

/// Returns the spelling of NATS for a name in lower case.
fn spelling(name: &str) -> String {
    let word = |word: &str| match word.split_at_checked(1) {
        Some((first, rest)) if word != "ttl" => first.to_ascii_uppercase() + rest,
        _ => word.to_ascii_uppercase(),
    };
    name.split('-').map(word).collect::<Vec<_>>().join("-")
}

/// Returns the headers of a message in a list.
pub(crate) fn of_json(pairs: &BTreeMap<String, String>) -> Result<Headers, Failure> {
    if pairs.len() > HTTP_HEADERS_MAX {
        return Err(Failure::new(413, format!("a message has at most {HTTP_HEADERS_MAX} headers")));
    }
    let mut headers = Headers::new();
    for (name, value) in pairs {
        headers.add(name, value).map_err(refusal)?;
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

/// Returns the values of [`CARRIER`] for the headers of a reply. Its sender thus cannot set a header of HTTP.
pub(crate) fn carried(headers: &Headers) -> impl Iterator<Item = HeaderValue> {
    let value =
        |(name, value)| HeaderValue::from_bytes(format!("{name}: {value}").replace(char::is_control, " ").as_bytes());
    headers.iter().filter_map(move |header| value(header).ok())
}

/// Returns the condition of a change of a key.
pub(crate) fn condition(request: &HeaderMap) -> Result<Condition, Failure> {
    let values = |name| request.get_all(name).iter().map(HeaderValue::as_bytes).collect::<Vec<_>>();
    let condition = match (&*values(IF_MATCH), &*values(IF_NONE_MATCH)) {
        ([], []) => Some(Condition::Always),
        ([], [b"*"]) => Some(Condition::Absent),
        ([tag], []) => revision(tag).map(Condition::Revision),
        _ => None,
    };
    condition.ok_or_else(|| Failure::invalid("a condition is either 'If-Match' with one ETag, or 'If-None-Match: *'"))
}

/// Reads an entity tag. Shells easily lose its quotes.
pub(crate) fn revision(tag: &[u8]) -> Option<u64> {
    str::from_utf8(tag).ok()?.trim_matches('"').parse().ok()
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
        assert_eq!(carried(&reply).collect::<Vec<_>>(), ["A: 1 Set-Cookie: x", "A: 2"]);
        assert_eq!(to_json(&reply)["A"], "1\rSet-Cookie: x, 2");
    }

    #[test]
    fn a_condition_works_or_is_refused() {
        let of = |pairs| condition(&request(pairs)).ok();
        assert_eq!(of(&[]), Some(Condition::Always));
        assert_eq!(of(&[("If-Match", "\"7\"")]), Some(Condition::Revision(7)));
        assert_eq!(of(&[("If-None-Match", "*")]), Some(Condition::Absent));
        assert_eq!(of(&[("If-Match", "*")]), None);
        assert_eq!(of(&[("If-None-Match", "\"7\"")]), None);
        assert_eq!(of(&[("If-Match", "1"), ("If-Match", "2")]), None);
    }
}
