//! Converts MQTT topics and topic filters to Glocal's subjects (*names*), and subjects back to topics.
//!
//! | topic | name |
//! | --- | --- |
//! | `a/b` | `a.b` |
//! | `spBv1.0/x`, `/a` | `spBv1//0.x`, `/.a`, as in nats-server |
//! | `a b/50%`, `*/>` | `a%20b.50%25`, `%2A.%3E` |
//! | `T/x`, `$aws/x`, `inbox/x`, `advisory/x` | `%54.x`, `%24aws.x`, `%69nbox.x`, `%61dvisory.x` |
//!
//! A topic therefore never becomes a wildcard, a qualified name, or a name of the broker. The mapping is one-to-one:
//! each topic has exactly one name, and a name that no topic maps to has no topic. The caller must still parse the
//! names, which checks their length.

use glocal_core::limits::{NAME_TOKENS_MAX, RAW_BYTES_MAX};
use glocal_core::mqtt::ESCAPED_DOLLAR;
use glocal_core::name::{ADVISORY_TOKEN, INBOX_TOKEN, REPLY_TOKEN, RawFilter, is_special};

const SHARE_PREFIX: &str = "$share/";
/// Prefix of the topics under which a Mosquitto bridge reports its state. The bridge's default will is there, so
/// refusing these topics would keep it from connecting.
const BRIDGES_PREFIX: &str = "$SYS/broker/connection/";
/// Topic levels that have a special meaning as the first token of a name. Their first letter is escaped.
const SPECIAL_LEVELS: [&str; 3] = ["T", INBOX_TOKEN, ADVISORY_TOKEN];

/// Reason why a topic or filter has no name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// The topic or filter is invalid in MQTT: it is empty, or has a misplaced wildcard.
    #[error(
        "MQTT does not allow this: a topic is not empty, and only a filter has '+' and a last '#', as whole levels"
    )]
    Invalid,
    /// The first level is reserved for the broker.
    #[error("the first levels '_INBOX' and '$share', and those of '$' and capitals, belong to the broker")]
    Reserved,
    /// The name would exceed the maximum length.
    #[error("its name would have more than {RAW_BYTES_MAX} bytes or {NAME_TOKENS_MAX} levels")]
    TooLong,
}

/// Replaces `name` by the name of a topic. A topic may begin with `_INBOX`, so that a device can respond to requests.
///
/// # Errors
/// [`TopicError`].
#[inline]
pub fn name_into(topic: &str, name: &mut Vec<u8>) -> Result<(), TopicError> {
    name.clear();
    let bytes = topic.as_bytes();
    if is_plain(bytes, b'/') && !has_special_start(bytes, b'/') {
        name.extend(bytes.iter().map(|byte| if *byte == b'/' { b'.' } else { *byte }));
        return Ok(());
    }
    if topic.contains(['+', '#']) {
        return Err(TopicError::Invalid);
    }
    check(topic)?;
    put_levels(topic, name);
    Ok(())
}

/// Replaces `topic` by the topic of a name. Returns false if the name has none.
#[inline]
#[must_use]
pub fn topic_into(name: &[u8], topic: &mut Vec<u8>) -> bool {
    topic.clear();
    if is_plain(name, b'.') {
        topic.extend(name.iter().map(|byte| if *byte == b'.' { b'/' } else { *byte }));
        return !has_special_start(name, b'.');
    }
    for token in name.split(|byte| *byte == b'.') {
        put_token(token, topic);
        topic.push(b'/');
    }
    topic.pop();
    // The name has a topic only if that topic maps back to the same name.
    let mut again = Vec::new();
    let text = super::reader::as_text(topic);
    text.is_some_and(|topic| name_into(topic, &mut again).is_ok()) && again == name
}

/// Returns true if no MQTT subscription gets the messages of a name, not even through a wildcard.
#[inline]
#[must_use]
pub fn is_reserved(name: &[u8]) -> bool {
    name.starts_with(b"$")
        || [REPLY_TOKEN, INBOX_TOKEN, ADVISORY_TOKEN].iter().any(|word| begins_with(name, word, b'.'))
}

/// Returns true for the name of a topic that begins with `$`. In MQTT, a filter that begins with a wildcard does not
/// match it.
#[inline]
#[must_use]
pub fn has_dollar(name: &[u8]) -> bool {
    name.starts_with(ESCAPED_DOLLAR.as_bytes())
}

/// An MQTT filter, converted to the subject filters that match the same topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapped<'f> {
    /// Name of a shared subscription.
    pub group: Option<&'f str>,
    /// One filter, or two that do not overlap: `a/#` also matches `a`.
    pub filters: Vec<Vec<u8>>,
}

/// Maps a filter.
///
/// # Errors
/// [`TopicError`].
pub fn map_filter(text: &str) -> Result<Mapped<'_>, TopicError> {
    let (group, text) = match text.strip_prefix(SHARE_PREFIX) {
        Some(rest) => rest.split_once('/').map(|(group, text)| (Some(group), text)).ok_or(TopicError::Invalid)?,
        None => (None, text),
    };
    let parent = text.strip_suffix("/#");
    let levels = if text == "#" { "" } else { parent.unwrap_or(text) };
    let is_misplaced = levels.split('/').any(|level| level != "+" && level.contains(['+', '#']));
    if is_misplaced || group.is_some_and(|group| group.is_empty() || group.contains(['+', '#'])) {
        return Err(TopicError::Invalid);
    }
    check(text)?;

    let mut filter = Vec::new();
    put_levels(text, &mut filter);
    if is_reserved(&filter) {
        return Err(TopicError::Reserved);
    }
    // The parent of `/#` would be the empty topic.
    let has_parent = parent.is_some_and(|parent| !parent.is_empty());
    let mut filters = Vec::with_capacity(2);
    if has_parent && let Some(above) = filter.strip_suffix(b".>") {
        filters.push(above.to_vec());
    }
    filters.push(filter);
    Ok(Mapped { group, filters })
}

/// Returns the subject filters for an MQTT filter that a user has typed. Shared subscriptions are refused.
///
/// # Errors
/// [`TopicError`].
pub fn filters_of(text: &str) -> Result<Vec<RawFilter>, TopicError> {
    let Mapped { group: None, filters } = map_filter(text)? else { return Err(TopicError::Reserved) };
    filters.iter().map(|filter| RawFilter::parse(filter).map_err(|_| TopicError::TooLong)).collect()
}

/// Returns true if MQTT hides a name from a filter that matches it.
#[must_use]
pub fn is_hidden(filter: &RawFilter, name: &str) -> bool {
    is_reserved(name.as_bytes()) || (has_dollar(name.as_bytes()) && !has_dollar(filter.as_str().as_bytes()))
}

/// Returns a warning for a subject or subject filter that looks like MQTT syntax, and so matches no topic as written.
#[must_use]
pub fn topic_warning(text: &str) -> Option<String> {
    let has_wildcard = text.split('/').any(|level| matches!(level, "+" | "#"));
    // Keys of buckets have slashes, too, and so have the names of topics with dots or empty levels.
    let is_name = is_special(text) || text.split('.').any(|token| matches!(token, "*" | ">"));
    let has_levels = !is_name && text.contains('/') && !topic_into(text.as_bytes(), &mut Vec::new());
    if !has_wildcard && !has_levels {
        return None;
    }
    let filters = filters_of(text).ok()?;
    let name = filters.last()?.as_str().escape_debug();
    Some(format!("'{}' looks like a filter of MQTT, and matches no topic; write '{name}'", text.escape_debug()))
}

/// Returns a warning for a topic with a level that begins or ends with a space, or with a character that editors do not
/// show.
#[must_use]
pub fn space_warning(topic: &str) -> Option<String> {
    // Soft hyphen, zero-width characters and direction marks, word joiner, and byte order mark.
    let is_invisible =
        |c: char| c.is_whitespace() || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
    let has_invisible = topic.split('/').any(|level| level.starts_with(is_invisible) || level.ends_with(is_invisible));
    if !has_invisible {
        return None;
    }
    Some(format!("'{}' has a space or an invisible character, which is part of the name", topic.escape_debug()))
}

/// Checks that a topic or filter is not empty, reserved or too long.
fn check(text: &str) -> Result<(), TopicError> {
    match text.as_bytes() {
        [] => Err(TopicError::Invalid),
        [b'$', ..] if is_broker_topic(text) => Err(TopicError::Reserved),
        _ if text.len() > RAW_BYTES_MAX => Err(TopicError::TooLong),
        _ => Ok(()),
    }
}

/// Returns true if a topic begins with a word such as `$SYS`, `$JS` or `$share`. Its name would be harmless, but the
/// client expects a service of the broker, and must get an error because there is none.
fn is_broker_topic(text: &str) -> bool {
    let word = text.split(['/', '.']).next().unwrap_or_default();
    let is_capitals = word.len() > 1 && word.bytes().skip(1).all(|byte| byte.is_ascii_uppercase());
    (is_capitals || word == "$share") && !text.starts_with(BRIDGES_PREFIX)
}

/// Returns true if a topic or name begins with `$` or with one of the [`SPECIAL_LEVELS`].
#[inline]
fn has_special_start(text: &[u8], separator: u8) -> bool {
    text.starts_with(b"$") || SPECIAL_LEVELS.iter().any(|level| begins_with(text, level, separator))
}

#[inline]
fn begins_with(text: &[u8], word: &str, separator: u8) -> bool {
    text.strip_prefix(word.as_bytes()).is_some_and(|rest| rest.first().is_none_or(|byte| *byte == separator))
}

/// Returns true if a topic and its name differ only in their `separator`.
#[inline]
fn is_plain(text: &[u8], separator: u8) -> bool {
    /// True for each byte that means the same in topics and names.
    #[expect(clippy::indexing_slicing, reason = "evaluated by the compiler")]
    const IS_PLAIN: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte = b'!';
        while byte <= b'~' {
            table[byte as usize] = !matches!(byte, b'/' | b'.' | b'%' | b'+' | b'#' | b'*' | b'>');
            byte += 1;
        }
        table
    };
    let mut previous = separator;
    for &byte in text {
        let is_fine =
            if byte == separator { previous != separator } else { IS_PLAIN.get(usize::from(byte)) == Some(&true) };
        if !is_fine {
            return false;
        }
        previous = byte;
    }
    previous != separator && text.len() <= RAW_BYTES_MAX
}

/// Appends the tokens for the levels of a checked topic or filter.
fn put_levels(text: &str, name: &mut Vec<u8>) {
    for (index, level) in text.split('/').enumerate() {
        if index > 0 {
            name.push(b'.');
        }
        match level {
            "" => name.push(b'/'),
            "+" => name.push(b'*'),
            "#" => name.push(b'>'),
            "*" | ">" => put_escaped(level.as_bytes(), name),
            _ if index == 0 && has_special_start(level.as_bytes(), b'/') => {
                put_escaped(level.as_bytes().get(..1).unwrap_or_default(), name);
                level.chars().skip(1).for_each(|character| put_character(character, name));
            }
            _ => level.chars().for_each(|character| put_character(character, name)),
        }
    }
}

fn put_character(character: char, name: &mut Vec<u8>) {
    let mut buffer = [0; 4];
    let bytes = character.encode_utf8(&mut buffer).as_bytes();
    match character {
        '.' => name.extend_from_slice(b"//"),
        _ if character == '%' || character.is_control() || character.is_whitespace() => put_escaped(bytes, name),
        _ => name.extend_from_slice(bytes),
    }
}

/// Appends the topic level for a token. The caller must check that the level maps back to the same token.
fn put_token(mut token: &[u8], topic: &mut Vec<u8>) {
    // The token `/` stands for an empty level.
    while token != b"/" {
        let (byte, length) = match (token, unescaped(token)) {
            ([], _) => return,
            (_, Some(byte)) => (byte, "%XX".len()),
            ([b'/', b'/', ..], _) => (b'.', "//".len()),
            ([byte, ..], _) => (*byte, 1),
        };
        topic.push(byte);
        token = token.get(length..).unwrap_or_default();
    }
}

/// Appends `%XX` for each byte.
pub(super) fn put_escaped(bytes: &[u8], out: &mut Vec<u8>) {
    let digit = |value: u8| if value < 10 { b'0' + value } else { b'A' + value - 10 };
    for byte in bytes {
        out.extend([b'%', digit(byte >> 4), digit(byte & 0x0f)]);
    }
}

/// Returns the byte for the `%XX` at the front of `text`.
pub(super) fn unescaped(text: &[u8]) -> Option<u8> {
    let value = |digit: u8| match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'A'..=b'F' => Some(digit - b'A' + 10),
        _ => None,
    };
    let [b'%', high, low, ..] = *text else { return None };
    Some(value(high)? << 4 | value(low)?)
}

#[cfg(test)]
mod tests {
    use glocal_core::name::RawName;
    use proptest::prelude::*;

    use super::*;

    fn name(topic: &str) -> Result<String, TopicError> {
        let mut name = Vec::new();
        name_into(topic, &mut name).map(|()| String::from_utf8(name).unwrap())
    }

    fn topic(name: &str) -> Option<String> {
        let mut topic = Vec::new();
        topic_into(name.as_bytes(), &mut topic).then(|| String::from_utf8(topic).unwrap())
    }

    /// Matching as MQTT 5 defines it in section 4.7.
    fn matches_in_mqtt(filter: &str, topic: &str) -> bool {
        let mut levels = topic.split('/');
        for wanted in filter.split('/') {
            match (wanted, levels.next()) {
                ("#", _) => return true,
                (_, Some(level)) if wanted == "+" || wanted == level => {}
                _ => return false,
            }
        }
        levels.next().is_none()
    }

    #[test]
    fn topics_have_the_documented_names() {
        for (text, wanted) in [
            ("a/b", "a.b"),
            ("spBv1.0/x", "spBv1//0.x"),
            ("/a//b/", "/.a./.b./"),
            ("a b/50%", "a%20b.50%25"),
            ("*/>/a*", "%2A.%3E.a*"),
            ("T/other/live/x", "%54.other.live.x"),
            ("T.other.live.x", "T//other//live//x"),
            ("$aws/$x", "%24aws.$x"),
            ("$/a", "%24.a"),
            ("inbox/hq/inbox", "%69nbox.hq.inbox"),
            ("advisory", "%61dvisory"),
            ("inboxes/advisory", "inboxes.advisory"),
            ("$SYS/broker/connection/host.up/state", "%24SYS.broker.connection.host//up.state"),
            ("a/T/$b/ü\u{a0}", "a.T.$b.ü%C2%A0"),
        ] {
            assert_eq!(name(text).as_deref(), Ok(wanted));
        }
        let refused = ["", "a/+", "a#", "$JS/API/INFO", "$JS.API.INFO", "$share/g/a", "$SYS", &"a".repeat(1025)]
            .map(|text| name(text).unwrap_err());
        use TopicError::{Invalid, Reserved, TooLong};
        assert_eq!(refused, [Invalid, Invalid, Invalid, Reserved, Reserved, Reserved, Reserved, TooLong]);
        for text in [
            "a/b",
            "a+",
            "a.#",
            "50%",
            "%41",
            "%2f",
            "%00",
            "a.*",
            "/",
            "$KV.b.k",
            "%24JS",
            "a.%54",
            "inbox.a.b",
            "advisory",
        ] {
            assert_eq!(topic(text), None, "{text}");
        }
    }

    #[test]
    fn filters_are_checked_and_may_be_shared() {
        let filters = vec![b"a.*".to_vec(), b"a.*.>".to_vec()];
        assert_eq!(map_filter("$share/g/a/+/#"), Ok(Mapped { group: Some("g"), filters }));
        for text in ["", "a/#/b", "a+", "a#", "#/#", "$share/g", "$share//a", "$share/+/a", "$share/g/"] {
            assert_eq!(map_filter(text), Err(TopicError::Invalid), "{text}");
        }
        for text in ["$SYS/#", "_INBOX/#", "_INBOX", "$share/g/$JS/#"] {
            assert_eq!(map_filter(text), Err(TopicError::Reserved), "{text}");
        }
    }

    #[test]
    fn a_warning_proposes_the_name_that_the_broker_uses() {
        for (text, name) in [
            ("spBv1.0/+/DCMD/#", "spBv1//0.*.DCMD.>"),
            ("spBv1.0/plant/NDATA/press", "spBv1//0.plant.NDATA.press"),
            ("inbox/my press/#", "%69nbox.my%20press.>"),
            ("#", ">"),
        ] {
            assert!(topic_warning(text).unwrap().ends_with(&format!("write '{name}'")), "{text}");
        }
        for text in ["orders.>", "spBv1//0.x", "spBv1//0.*.DCMD.>", "/.a", "$KV.files.a/b", "a+b"] {
            assert_eq!(topic_warning(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_topic_returns_unchanged_and_is_a_literal_raw_name(text in r"(inbox|advisory)?[T/.%*>a2E $\x01\u{a0}ü]{1,8}|[^+#\x00]{1,40}") {
            prop_assume!(!(text.starts_with('$') && is_broker_topic(&text)));
            let name = name(&text).unwrap();
            let raw = RawName::parse(name.as_bytes()).unwrap();
            prop_assert!(raw.tokens().all(|token| token != "*" && token != ">") && !is_special(&name));
            prop_assert_eq!(has_dollar(name.as_bytes()), text.starts_with('$'));
            prop_assert_eq!(topic(&name), Some(text));
        }

        #[test]
        fn no_two_names_have_the_same_topic(text in r"[/.%*>a25E0+$]{1,8}") {
            if let Some(topic) = topic(&text) {
                prop_assert_eq!(name(&topic), Ok(text));
            }
        }

        #[test]
        fn a_filter_matches_the_same_topics_as_in_mqtt_and_each_once(
            filter in r"((a|T|\*|\.|\+|\+|)/){0,3}(a|T|>|\+|#|#|)",
            text in r"((a|T|\*|\.|)/){0,3}(a|T|>|)",
        ) {
            prop_assume!(!filter.is_empty() && !text.is_empty());
            let name = name(&text).unwrap();
            let name = RawName::parse(name.as_bytes()).unwrap();
            let filters = map_filter(&filter).unwrap().filters;
            let matching = filters.iter().filter(|filter| RawFilter::parse(filter).unwrap().matches(name));
            prop_assert_eq!(matching.count(), usize::from(matches_in_mqtt(&filter, &text)));
        }
    }
}
