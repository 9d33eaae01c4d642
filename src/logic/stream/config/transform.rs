//! Parses and applies subject transforms: rules that select messages by a filter, and can rewrite their subjects. For
//! example, the filter `orders.*` with the destination `eu.$1` turns `orders.new` into `eu.new`.
//!
//! Sources, mirrors, and the stream settings `subject_transform` and `republish` use these rules.

use std::borrow::Cow;
use std::num::NonZero;
use std::sync::Arc;

use glocal_core::home::may_be_stored;
use glocal_core::name::{RawFilter, RawName};

use super::parse_literal_subject;

/// Token of a new subject.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Literal(Box<str>),
    /// The token at this index of the old subject.
    At(usize),
    /// All tokens of the old subject from this index on.
    From(usize),
    /// Number below `count`, from a hash of the tokens at these indexes. Without indexes, the hash covers the whole
    /// subject.
    Partition {
        count: NonZero<u32>,
        indexes: Box<[usize]>,
    },
}

/// Rule that selects messages, and optionally rewrites their subjects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transform {
    /// Filter for the subjects that the rule selects.
    pub(crate) from: RawFilter,
    /// Filter for the subjects that the rule produces.
    pub(crate) to: RawFilter,
    /// Tokens of the new subject. Empty if the subject is unchanged.
    tokens: Vec<Token>,
}

impl Transform {
    /// Parses the destination for the filter `from`. An empty destination leaves subjects unchanged.
    ///
    /// # Errors
    /// The reason why the destination cannot be used.
    pub(crate) fn parse(from: RawFilter, destination: &str) -> Result<Self, String> {
        if destination.is_empty() {
            return Ok(Self { to: from.clone(), from, tokens: Vec::new() });
        }
        let tokens = destination.split('.').map(|text| parse_token(text, &from)).collect::<Result<Vec<_>, _>>()?;
        if from.tokens().any(|token| token == ">") && !matches!(tokens.last(), Some(Token::From(_))) {
            return Err("must end with '>', as its source does".to_owned());
        }
        let shapes = tokens.iter().map(|token| match token {
            Token::Literal(text) => text,
            Token::At(_) | Token::Partition { .. } => "*",
            Token::From(_) => ">",
        });
        let to =
            RawFilter::parse(shapes.collect::<Vec<_>>().join(".").as_bytes()).map_err(|error| error.to_string())?;
        if !RawName::parse(to.as_str().as_bytes()).is_ok_and(may_be_stored) {
            return Err("is no subject that a stream can store".to_owned());
        }
        Ok(Self { from, to, tokens })
    }

    /// Returns true if the rule changes subjects.
    pub(crate) const fn renames(&self) -> bool {
        !self.tokens.is_empty()
    }

    /// Returns true if both rules may store one message under the same subject.
    pub(crate) fn may_duplicate(&self, other: &Self) -> bool {
        self.from.overlaps(&other.from) && self.to.overlaps(&other.to)
    }

    /// Returns true if the rule applies to a subject.
    pub(crate) fn matches(&self, subject: &str) -> bool {
        RawName::parse(subject.as_bytes()).is_ok_and(|name| self.from.matches(name))
    }

    /// Returns the new subject for a subject that the rule matches. Returns `None` if no stream can store the result.
    pub(crate) fn apply(&self, subject: &Arc<str>) -> Option<Arc<str>> {
        let new = if self.renames() { self.rename(subject)?.into() } else { Arc::clone(subject) };
        if parse_literal_subject(&new).is_some_and(may_be_stored) { Some(new) } else { None }
    }

    /// Returns a filter, without `>`, for all subjects that the rule turns into `renamed`. A hash cannot be reversed,
    /// so the filter may match other subjects too.
    pub(crate) fn original_subjects(&self, renamed: &str) -> Option<RawFilter> {
        if !self.to.matches(parse_literal_subject(renamed)?) {
            return None;
        }
        if !self.renames() {
            return RawFilter::parse(renamed.as_bytes()).ok();
        }
        let mut origins: Vec<_> = self.from.tokens().collect();
        for (token, text) in self.tokens.iter().zip(renamed.splitn(self.tokens.len(), '.')) {
            if let Token::At(index) | Token::From(index) = token {
                *origins.get_mut(*index)? = text;
            }
        }
        let origins = origins.join(".");
        // A filter without wildcards is a single subject, which can be verified by applying the rule.
        if parse_literal_subject(&origins).is_some() && self.rename(&origins)? != renamed {
            return None;
        }
        RawFilter::parse(origins.as_bytes()).ok()
    }

    fn rename(&self, subject: &str) -> Option<String> {
        let parts = self.tokens.iter().map(|token| match token {
            Token::Literal(text) => Some(Cow::from(&**text)),
            Token::At(index) => subject.split('.').nth(*index).map(Cow::from),
            Token::From(index) => subject.splitn(index + 1, '.').nth(*index).map(Cow::from),
            Token::Partition { count, indexes } => Some((hash(subject, indexes) % *count).to_string().into()),
        });
        Some(parts.collect::<Option<Vec<_>>>()?.join("."))
    }
}

/// Parses one token of a destination. Wildcard references are resolved against the filter `from`.
fn parse_token(text: &str, from: &RawFilter) -> Result<Token, String> {
    if text == ">" {
        let index = from.tokens().position(|token| token == ">");
        return index.map(Token::From).ok_or_else(|| "has '>', but its source has none".to_owned());
    }
    if let Some(number) = text.strip_prefix('$').and_then(|number| number.parse().ok()) {
        return star_index(from, number).map(Token::At);
    }
    if text != "*" && !text.starts_with("{{") {
        return Ok(Token::Literal(text.into()));
    }
    let unknown =
        || "may have only words, '{{wildcard(n)}}', '$n', '{{partition(count,n,…)}}' and a last '>'".to_owned();
    let (function, numbers) = parse_call(text).ok_or_else(unknown)?;
    match (function.as_str(), numbers.as_slice()) {
        ("wildcard", [number]) => star_index(from, *number).map(Token::At),
        ("partition", [count, stars @ ..]) => Ok(Token::Partition {
            count: NonZero::new(*count).ok_or("has no partitions")?,
            indexes: stars.iter().map(|number| star_index(from, *number)).collect::<Result<_, _>>()?,
        }),
        _ => Err(unknown()),
    }
}

/// Returns the index of the token that is the n-th `*` of a filter.
fn star_index(from: &RawFilter, number: u32) -> Result<usize, String> {
    let mut stars = from.tokens().enumerate().filter(|(_, token)| *token == "*");
    let star = number.checked_sub(1).and_then(|before| stars.nth(before as usize));
    star.map(|(index, _)| index).ok_or_else(|| format!("names a missing wildcard: {number}"))
}

/// Returns the function in lower case, and the arguments, of a token such as `{{partition(3,1)}}`.
fn parse_call(text: &str) -> Option<(String, Vec<u32>)> {
    let call = text.strip_prefix("{{")?.strip_suffix("}}")?.trim().strip_suffix(')')?;
    let (function, arguments) = call.split_once('(')?;
    let numbers = arguments.split(',').map(|number| number.trim().parse().ok()).collect::<Option<_>>()?;
    Some((function.trim().to_ascii_lowercase(), numbers))
}

/// Returns the 32-bit FNV-1a hash of the partition key. nats-server uses the same hash, so a key keeps its partition
/// after a migration.
fn hash(subject: &str, indexes: &[usize]) -> u32 {
    let key: String = match indexes {
        [] => subject.to_owned(),
        _ => indexes.iter().filter_map(|index| subject.split('.').nth(*index)).collect(),
    };
    const FNV_OFFSET_BASIS: u32 = 0x811c_9dc5;
    const FNV_PRIME: u32 = 0x0100_0193;
    key.bytes().fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(from: &str, to: &str) -> Result<Transform, String> {
        Transform::parse(RawFilter::parse(from.as_bytes()).unwrap(), to)
    }

    #[test]
    fn subjects_are_renamed_token_by_token() {
        for (from, to, subject, expected) in [
            ("a.>", "", "a.b.c", Some("a.b.c")),
            ("$KV.a.>", "$KV.b.>", "$KV.a.x.y", Some("$KV.b.x.y")),
            ("*.x.*.>", "$2.{{ Wildcard(1) }}.y.>", "a.x.b.c.d", Some("b.a.y.c.d")),
            // The hash of "a" is 0xe40c292c.
            ("k.*", "{{partition(1000,1)}}.$1", "k.a", Some("220.a")),
            (">", "plant.>", "a", Some("plant.a")),
            ("a.>", ">", "a.$JS.API.INFO", None),
            ("a.>", "", "a.*", None),
        ] {
            assert_eq!(parse(from, to).unwrap().apply(&subject.into()).as_deref(), expected, "{from} to {to}");
        }
        assert_eq!(parse("*.>", "b.$1.>").unwrap().to.as_str(), "b.*.>");
        for to in [
            "b",
            "b.*.>",
            "$0.>",
            "$2.>",
            "{{partition(0,1)}}.>",
            "{{left(1,2)}}.>",
            ">.b.>",
            "b..>",
            "$JS.>",
            "_INBOX.>",
        ] {
            assert!(parse("*.>", to).is_err(), "{to}");
        }
        assert!(parse("a", "b.>").is_err());
    }
}
