//! Verifies the digests that a client sends with a body: `Content-Digest` and `Repr-Digest` (RFC 9530), and the older
//! `Digest` (RFC 3230).
//!
//! A body is never a fragment, so all three cover the same bytes.

use std::fmt;

use aws_lc_rs::digest::{Algorithm, Context, SHA256, SHA512};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hyper::HeaderMap;
use hyper::header::HeaderName;

use crate::failure::Failure;
use crate::head;

const NAMES: [&str; 3] = ["content-digest", "repr-digest", "digest"];

/// Expected digests of a body, each with the state of its computation. There is at most one for each algorithm.
#[derive(Default)]
pub(crate) struct Digests(Vec<(Vec<u8>, Context)>);

impl Digests {
    /// Reads the digest headers of a request. Each header must list at least one supported algorithm. Unsupported
    /// algorithms are skipped.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, Failure> {
        let mut digests = Self::default();
        for name in NAMES.into_iter().filter(|name| headers.contains_key(*name)) {
            let unusable = || Failure::invalid(format!("'{name}' needs 'sha-256=:BASE64:' or 'sha-512=:BASE64:'"));
            let mut supported = head::items(headers, HeaderName::from_static(name)).filter_map(parse_item).peekable();
            supported.peek().ok_or_else(unusable)?;
            for (algorithm, text) in supported {
                let expected = decode(text).filter(|expected| expected.len() == algorithm.output_len());
                digests.add_expected(algorithm, expected.ok_or_else(unusable)?)?;
            }
        }
        Ok(digests)
    }

    pub(crate) fn update(&mut self, part: &[u8]) {
        for (_, context) in &mut self.0 {
            context.update(part);
        }
    }

    /// Compares the digests at the end of the body.
    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        let all_match = self.0.drain(..).all(|(expected, context)| context.finish().as_ref() == expected);
        if all_match { Ok(()) } else { Err(mismatch()) }
    }

    fn add_expected(&mut self, algorithm: &'static Algorithm, expected: Vec<u8>) -> Result<(), Failure> {
        // The length of a digest identifies its algorithm.
        match self.0.iter().find(|(earlier, _)| earlier.len() == expected.len()) {
            Some((earlier, _)) if *earlier == expected => {}
            Some(_) => return Err(mismatch()),
            None => self.0.push((expected, Context::new(algorithm))),
        }
        Ok(())
    }
}

/// Returns the algorithm and the value of an item, if the algorithm is supported.
fn parse_item(item: &[u8]) -> Option<(&'static Algorithm, &str)> {
    let (name, text) = str::from_utf8(item).ok()?.split_once('=')?;
    let algorithms = [("sha-256", &SHA256), ("sha-512", &SHA512)];
    let (_, algorithm) = algorithms.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
    Some((algorithm, text))
}

fn decode(text: &str) -> Option<Vec<u8>> {
    let without_parameters = text.split(';').next()?;
    STANDARD_NO_PAD.decode(without_parameters.trim_matches(':').trim_end_matches('=')).ok()
}

fn mismatch() -> Failure {
    Failure::invalid("the body does not have the digest in its header, and nothing has changed; send it again")
}

impl fmt::Debug for Digests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Digests").field(&self.0.len()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::headers;

    /// Digests of the example in RFC 9530.
    const SHORT: &str = "sha-256=:RK/0qy18MlBSVnWgjwz6lZEWjP/lF5HF9bvEF8FabDg=:";
    const LONG: &str =
        "sha-512=:YMAam51Jz/jOATT6/zvHrLVgOYTGFy1d6GJiOHTohq4yP+pgk4vf2aCsyRZOtw8MjkM7iw7yZ/WkppmM44T3qg==:";

    fn accepts(pairs: &[(&str, &str)]) -> bool {
        Digests::of(&headers(pairs)).is_ok_and(|mut digests| {
            digests.update(b"{\"hello\": ");
            digests.update(b"\"world\"}\n");
            digests.finish().is_ok()
        })
    }

    #[test]
    fn a_digest_is_verified_or_refused() {
        let wrong = SHORT.replace("RK", "KR");
        assert!(accepts(&[]));
        assert!(accepts(&[("Content-Digest", &format!("md5=:AA==:, {SHORT}")), ("Repr-Digest", LONG)]));
        assert!(accepts(&[("Digest", &SHORT.replace(':', "").replace("sha", "SHA"))]));
        for name in NAMES {
            for value in [&wrong, &format!("{LONG}, {wrong}"), &format!("{SHORT}, {wrong}")] {
                assert!(!accepts(&[(name, value)]), "{name}: {value}");
            }
            for value in ["", "md5=:AA==:", "sha-256=:AA==:", "sha-256", "sha-256=:?:"] {
                assert!(!accepts(&[(name, value)]), "{name}: {value}");
            }
        }
    }
}
