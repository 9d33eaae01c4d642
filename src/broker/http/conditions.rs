//! Evaluates conditional HTTP requests: `If-Match` and `If-None-Match` (RFC 9110, 13). Keys and objects in buckets have
//! entity tags. For all other resources, a condition can only test whether the resource exists.

use aws_lc_rs::digest::{Context, SHA256};
use glocal_client::Condition;
use hyper::HeaderMap;
use hyper::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};

use crate::failure::Failure;
use crate::head::{self, HeadError};

/// Returns the entity tag of a key: its revision, and a digest of its value. A revision alone could match a different
/// value after the bucket is recreated or restored. The digest is the same in a mirror, and a `PUT` can compute it
/// without reading the key.
pub(crate) fn key_tag(revision: u64, value: &[u8], encoding: Option<&str>) -> String {
    let mut digest = Context::new(&SHA256);
    for part in [encoding.unwrap_or_default().as_bytes(), b"\n", value] {
        digest.update(part);
    }
    let short = digest.finish().as_ref().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    format!("{revision}-{short:016x}")
}

/// Conditions of one request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conditions {
    matching: Option<Tags>,
    none_matching: Option<Tags>,
}

/// State of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceState<'t> {
    /// The resource does not exist.
    Absent,
    /// The resource exists, and has no entity tag.
    Untagged,
    /// The resource has this entity tag, without the quotes.
    Tagged(&'t str),
}

#[derive(Clone, Debug)]
enum Tags {
    Any,
    List(Vec<Tag>),
}

#[derive(Clone, Debug)]
struct Tag {
    text: String,
    is_weak: bool,
}

impl Conditions {
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, Failure> {
        Ok(Self { matching: Tags::of(headers, IF_MATCH)?, none_matching: Tags::of(headers, IF_NONE_MATCH)? })
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.matching.is_none() && self.none_matching.is_none()
    }

    /// Returns true if a resource in this state may be changed.
    pub(crate) fn are_met(&self, state: ResourceState<'_>) -> bool {
        self.passes_if_match(state) && !self.fails_if_none_match(state)
    }

    /// Refuses a change of a resource in this state, unless the conditions hold.
    pub(crate) fn require(&self, state: ResourceState<'_>) -> Result<(), Failure> {
        if self.are_met(state) { Ok(()) } else { Err(self.failure(state)) }
    }

    /// Returns true if a read must send the representation, and false if the client already has it.
    pub(crate) fn is_modified(&self, state: ResourceState<'_>) -> Result<bool, Failure> {
        if self.passes_if_match(state) { Ok(!self.fails_if_none_match(state)) } else { Err(self.failure(state)) }
    }

    /// Returns the same condition in a form that the home checks for a key, if there is one.
    pub(crate) fn of_key(&self) -> Option<Condition> {
        match (&self.matching, &self.none_matching) {
            (None, None) => Some(Condition::Always),
            (None, Some(Tags::Any)) => Some(Condition::Absent),
            _ => with_revision(self.only_tag()?),
        }
    }

    /// Returns the part of the condition that the home checks for a client that may not read the key, if there is one.
    pub(crate) fn of_unreadable_key(&self) -> Option<Condition> {
        with_revision(self.only_tag()?.split_once('-')?.0)
    }

    /// Returns the tag in `If-Match`, if that is the whole condition.
    fn only_tag(&self) -> Option<&str> {
        let (Some(Tags::List(tags)), None) = (&self.matching, &self.none_matching) else { return None };
        let [Tag { text, is_weak: false }] = tags.as_slice() else { return None };
        Some(text)
    }

    fn passes_if_match(&self, state: ResourceState<'_>) -> bool {
        self.matching.as_ref().is_none_or(|tags| tags.include(state, |tag| !tag.is_weak))
    }

    fn fails_if_none_match(&self, state: ResourceState<'_>) -> bool {
        self.none_matching.as_ref().is_some_and(|tags| tags.include(state, |_| true))
    }

    fn failure(&self, state: ResourceState<'_>) -> Failure {
        let reason = match state {
            _ if self.passes_if_match(state) => "'If-None-Match' does not hold: the resource exists",
            ResourceState::Absent => "'If-Match' does not hold: the resource does not exist",
            ResourceState::Tagged(_) => "'If-Match' does not hold: the resource has another 'ETag'",
            ResourceState::Untagged => return HeadError::Untagged.into(),
        };
        Failure::new(412, format!("{reason}; nothing has changed"))
    }
}

fn with_revision(text: &str) -> Option<Condition> {
    // The home interprets revision 0 as a key without a value, which no tag may match.
    text.parse().ok().filter(|revision| *revision > 0).map(Condition::Revision)
}

impl Tags {
    /// Reads a conditional header. Splitting at commas is safe: no tag of this broker contains a comma, so the
    /// fragments of such a tag correctly match nothing.
    fn of(headers: &HeaderMap, name: HeaderName) -> Result<Option<Self>, Failure> {
        if !headers.contains_key(&name) {
            return Ok(None);
        }
        let items: Vec<_> = head::items(headers, name.clone()).collect();
        let is_any = |item: &&[u8]| *item == b"*";
        match items.as_slice() {
            [item] if is_any(item) => Ok(Some(Self::Any)),
            // An empty header usually comes from an unset variable in the client's script.
            items if items.is_empty() || items.iter().any(is_any) => {
                Err(Failure::invalid(format!("'{name}' has either a list of ETags, or '*'")))
            }
            items => Ok(Some(Self::List(items.iter().copied().map(Tag::parse).collect()))),
        }
    }

    /// Returns true if the header matches a resource in this state. Only tags that `is_eligible` accepts are compared,
    /// because `If-Match` never matches a weak tag.
    fn include(&self, state: ResourceState<'_>, is_eligible: impl Fn(&Tag) -> bool) -> bool {
        match (self, state) {
            (Self::Any, state) => state != ResourceState::Absent,
            (Self::List(tags), ResourceState::Tagged(text)) => {
                tags.iter().any(|tag| tag.matches(text) && is_eligible(tag))
            }
            (Self::List(_), _) => false,
        }
    }
}

impl Tag {
    /// Parses an entity tag. The quotes are optional, because shell scripts easily drop them.
    fn parse(item: &[u8]) -> Self {
        let text = String::from_utf8_lossy(item.strip_prefix(b"W/").unwrap_or(item));
        Self { text: text.trim_matches('"').to_owned(), is_weak: item.starts_with(b"W/") }
    }

    /// Returns true if this is the tag of a resource. A client may also name a key by its revision alone.
    fn matches(&self, tag: &str) -> bool {
        self.text == tag || tag.split_once('-').is_some_and(|(revision, _)| revision == self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::headers;

    fn of(pairs: &[(&str, &str)]) -> Conditions {
        Conditions::of(&headers(pairs)).unwrap()
    }

    #[test]
    fn conditions_hold_as_the_rfc_says() {
        for (name, value, expected) in [
            ("If-Match", "*", [false, true, true]),
            ("If-Match", "\"1\", \"7\"", [false, false, true]),
            ("If-Match", "7", [false, false, true]),
            ("If-Match", "W/\"7\"", [false, false, false]),
            ("If-None-Match", "*", [true, false, false]),
            ("If-None-Match", "\"1\", W/\"7\"", [true, true, false]),
            ("If-None-Match", "\"1\"", [true, true, true]),
        ] {
            let held = [ResourceState::Absent, ResourceState::Untagged, ResourceState::Tagged("7")]
                .map(|state| of(&[(name, value)]).are_met(state));
            assert_eq!(held, expected, "{name}: {value}");
        }
        let both = of(&[("If-Match", "\"1\""), ("If-None-Match", "\"7\"")]);
        assert_eq!(both.is_modified(ResourceState::Tagged("7")).unwrap_err().code, 412);
        for value in ["", "*, \"1\""] {
            assert!(Conditions::of(&headers(&[("If-Match", value)])).is_err(), "{value}");
        }
    }

    #[test]
    fn the_tag_of_a_key_names_no_other_value_with_its_revision() {
        let old = key_tag(7, b"old", None);
        let expecting = of(&[("If-Match", &old)]);
        assert!(expecting.are_met(ResourceState::Tagged(&old)));
        for new in [key_tag(7, b"new", None), key_tag(7, b"old", Some("gzip"))] {
            assert!(!expecting.are_met(ResourceState::Tagged(&new)));
            assert!(of(&[("If-None-Match", &old)]).is_modified(ResourceState::Tagged(&new)).unwrap());
            assert!(of(&[("If-Match", "\"1\", \"7\"")]).are_met(ResourceState::Tagged(&new)));
        }
        assert_eq!((expecting.of_key(), expecting.of_unreadable_key()), (None, Some(Condition::Revision(7))));
    }

    #[test]
    fn the_home_checks_the_usual_conditions_of_a_key_itself() {
        assert_eq!(of(&[]).of_key(), Some(Condition::Always));
        assert_eq!(of(&[("If-Match", "\"7\"")]).of_key(), Some(Condition::Revision(7)));
        assert_eq!(of(&[("If-None-Match", "*")]).of_key(), Some(Condition::Absent));
        assert_eq!(of(&[("If-Match", "*")]).of_key(), None);
        assert_eq!(of(&[("If-Match", "0")]).of_key(), None);
        assert_eq!(of(&[("If-Match", "1"), ("If-Match", "2")]).of_key(), None);
    }
}
