//! Decides which messages `glocal forward` copies from a stream to another organisation, and with which subject,
//! headers and id. It does no I/O.
//!
//! **Loops.** Each forward adds a *mark* to the header `Glocal-Forwarded`: a hash of the fabric, the tenant and the
//! subject that the message leaves. A message is never forwarded to a tenant and subject whose mark it carries. The
//! mark includes the subject, so a reply that copies the headers of its request may be forwarded back.

use std::fmt;

use bytes::Bytes;
use glocal_client::{Headers, Publish};
use glocal_core::access::identity::KeyId;
use glocal_core::limits::COPY_PATH_MAX;
use glocal_core::name::{RawFilter, RawName, TenantId, is_special};
use glocal_core::text::hex;
use glocal_pki::sha256;

/// Header with the marks of a message. Commas separate the forwards, and `+` the marks of a fabric with several roots.
const MARKS_HEADER: &str = "Glocal-Forwarded";
/// Prefixes of the headers that stores, brokers and client libraries act on or trust. They are not forwarded.
const RESERVED_PREFIXES: [&str; 2] = ["Nats-", "Glocal-"];
/// Reserved headers that only describe the payload. Publishers of MQTT set them.
const DESCRIPTIVE_HEADERS: [&str; 3] =
    ["Glocal-Mqtt-Content-Type", "Glocal-Mqtt-Payload-Format", "Glocal-Mqtt-Correlation"];
/// Length of the hash in a message id, in bytes.
const ID_BYTES: usize = 16;
/// Length of the hash in a mark, in bytes.
const MARK_BYTES: usize = 8;

const REASON_SPECIAL: &str = "names that begin with '$', inboxes and advisories never cross";
const REASON_SCHEDULE: &str = "it is a schedule, and only the messages that it makes cross";
const REASON_MARKER: &str = "it only marks the end of another message";
const REASON_LOOP: &str = "it has come from the receiver, or has left under this name before";

/// A tenant in a fabric.
#[derive(Clone, Debug)]
pub(crate) struct FabricTenant {
    /// Keys of the fabric's roots. It has two while it changes its root.
    pub(crate) roots: Vec<KeyId>,
    /// Keys of its earlier roots. Stored messages and consumers still name them.
    pub(crate) retired: Vec<KeyId>,
    pub(crate) tenant: TenantId,
    /// True if the client belongs to another tenant, and so must qualify its names.
    pub(crate) is_granted: bool,
}

/// Replacement of the first tokens of subjects. Each part is empty, or consists of whole tokens.
#[derive(Clone, Debug)]
pub struct Prefix {
    old: String,
    new: String,
}

/// The user's selection of messages to forward, and their renaming.
pub(crate) struct Route {
    pub(crate) stream: String,
    /// Empty for the whole stream.
    pub(crate) filters: Vec<RawFilter>,
    pub(crate) prefix: Option<Prefix>,
}

/// A message as it is stored in the source stream.
pub(crate) struct Original<'m> {
    pub(crate) seq: u64,
    pub(crate) stored_ns: u64,
    pub(crate) subject: &'m str,
    pub(crate) headers: Headers,
    pub(crate) payload: Bytes,
}

/// Reason why a message is not forwarded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NotForwarded {
    /// The message is outside the filters, so the consumer must have been changed.
    Unwanted,
    /// The message is not meant for the receiver.
    Skipped(&'static str),
    /// The message cannot be sent.
    Faulty(String),
}

impl Route {
    /// Returns the message that the receiver gets.
    pub(crate) fn to_publish(
        &self,
        original: Original<'_>,
        from: &FabricTenant,
        to: &FabricTenant,
    ) -> Result<Publish, NotForwarded> {
        let Original { seq, stored_ns, subject, headers, payload } = original;
        if RawName::parse(subject.as_bytes()).is_err() || !self.wants(subject) {
            return Err(NotForwarded::Unwanted);
        }
        if is_special(subject) {
            return Err(NotForwarded::Skipped(REASON_SPECIAL));
        }
        if headers.value("Nats-Schedule").is_some_and(|pattern| !pattern.is_empty()) {
            return Err(NotForwarded::Skipped(REASON_SCHEDULE));
        }
        if payload.is_empty() && headers.value("Nats-Marker-Reason").is_some() {
            return Err(NotForwarded::Skipped(REASON_MARKER));
        }
        let renamed = self.rename(subject)?;
        let marks = marks(headers.value(MARKS_HEADER), (from, subject), (to, &renamed))?;

        // The time makes the id differ if the stream is deleted and created again. The hash hides how many messages the
        // stream has for others.
        let id = digest::<ID_BYTES>(format!("{} {} {seq} {stored_ns} {renamed}", from.tenant, self.stream).as_bytes());
        let added_headers = [("Nats-Msg-Id", id.as_str()), (MARKS_HEADER, marks.as_str())];
        let subject = if to.is_granted { format!("T.{}.bulk.{renamed}", to.tenant) } else { renamed };
        let mut publish = Publish::new(subject, payload);
        for (name, value) in added_headers.into_iter().chain(headers.iter().filter(|(name, _)| is_kept(name))) {
            publish.headers.add(name, value).map_err(|error| NotForwarded::Faulty(error.to_string()))?;
        }
        Ok(publish)
    }

    /// Returns true if a subject is within the filters.
    pub(crate) fn wants(&self, subject: &str) -> bool {
        let is_matched = |name| self.filters.iter().any(|filter| filter.matches(name));
        self.filters.is_empty() || RawName::parse(subject.as_bytes()).is_ok_and(is_matched)
    }

    fn rename(&self, subject: &str) -> Result<String, NotForwarded> {
        let Some(renamed) = self.prefix.as_ref().and_then(|prefix| prefix.apply(subject)) else {
            return Ok(subject.to_owned());
        };
        // Without its prefix, a name may begin with '$JS', or be the qualified name of a third tenant.
        check_name(&renamed).map_err(|cause| NotForwarded::Faulty(format!("its new name cannot be used: {cause}")))?;
        Ok(renamed)
    }
}

impl FabricTenant {
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.tenant == other.tenant && self.roots.iter().any(|root| other.roots.contains(root))
    }

    /// Returns the keys of all of the fabric's roots that the context has, including retired ones. The newest is last.
    pub(crate) fn all_roots(&self) -> impl Iterator<Item = &KeyId> {
        self.retired.iter().chain(&self.roots)
    }

    fn mark(&self, root: &KeyId, subject: &str) -> String {
        digest::<MARK_BYTES>(&[&root.0[..], self.tenant.as_str().as_bytes(), b" ", subject.as_bytes()].concat())
    }

    fn all_marks<'p>(&'p self, subject: &'p str) -> impl Iterator<Item = String> + 'p {
        self.all_roots().map(move |root| self.mark(root, subject))
    }
}

impl Prefix {
    /// Parses `OLD=NEW`. A dot at the end of a part changes nothing.
    ///
    /// # Errors
    /// A message for the user that describes the mistake.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (old, new) = text.split_once('=').ok_or("write OLD=NEW, such as orders=acme.orders")?;
        let [old, new] = [old, new].map(|part| part.strip_suffix('.').unwrap_or(part));
        for part in [old, new].into_iter().filter(|part| !part.is_empty()) {
            if part.split('.').any(|token| matches!(token, "*" | ">")) {
                return Err("a prefix has no wildcards: write orders=acme.orders for all names below 'orders'".into());
            }
            check_name(part)?;
        }
        if old == new {
            return Err("OLD and NEW are the same".into());
        }
        Ok(Self { old: old.to_owned(), new: new.to_owned() })
    }

    /// Returns false if no name under this filter begins with the old tokens.
    pub(crate) fn may_apply(&self, filter: &str) -> bool {
        let Ok(filter) = RawFilter::parse(filter.as_bytes()) else { return true };
        let overlaps = |text: &String| RawFilter::parse(text.as_bytes()).is_ok_and(|prefix| prefix.overlaps(&filter));
        self.old.is_empty() || [self.old.clone(), format!("{}.>", self.old)].iter().any(overlaps)
    }

    /// Returns `None` for a name that does not begin with the old tokens.
    fn apply(&self, subject: &str) -> Option<String> {
        let rest = match subject.strip_prefix(&self.old)? {
            rest if self.old.is_empty() || rest.is_empty() => rest,
            rest => rest.strip_prefix('.')?,
        };
        let dot = if self.new.is_empty() || rest.is_empty() { "" } else { "." };
        Some([&self.new, dot, rest].concat())
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.old, self.new)
    }
}

/// Parses a filter of a forward.
///
/// # Errors
/// A message for the user that describes the mistake.
pub fn filter(text: &str) -> Result<RawFilter, String> {
    if is_special(text) {
        return Err(REASON_SPECIAL.to_owned());
    }
    RawFilter::parse(text.as_bytes()).map_err(|error| error.to_string())
}

fn check_name(text: &str) -> Result<(), String> {
    RawName::parse(text.as_bytes()).map_err(|error| error.to_string())?;
    if is_special(text) { Err(REASON_SPECIAL.to_owned()) } else { Ok(()) }
}

/// Returns the marks of a message after this forward.
fn marks(
    earlier: Option<&str>,
    from: (&FabricTenant, &str),
    to: (&FabricTenant, &str),
) -> Result<String, NotForwarded> {
    let (source, source_subject) = from;
    let (receiver, receiver_subject) = to;
    let added: Vec<String> = source.roots.iter().map(|root| source.mark(root, source_subject)).collect();
    if source_subject == receiver_subject && source.is_same(receiver) {
        return Err(NotForwarded::Skipped(REASON_LOOP));
    }
    let Some(earlier) = earlier else { return Ok(added.join("+")) };
    // The source's mark is checked, too. This stops a loop in which a receiver changes the subjects itself.
    let mut loop_marks = receiver.all_marks(receiver_subject).chain(source.all_marks(source_subject));
    if loop_marks.any(|mark| earlier.split([',', '+']).any(|known| known == mark)) {
        return Err(NotForwarded::Skipped(REASON_LOOP));
    }
    if earlier.split(',').count() >= COPY_PATH_MAX {
        return Err(NotForwarded::Faulty(format!(
            "it was forwarded {COPY_PATH_MAX} times, so prefixes may form a loop"
        )));
    }
    Ok(format!("{earlier},{}", added.join("+")))
}

/// Returns true if a header is forwarded. Reserved prefixes match in any case, because some readers ignore case.
fn is_kept(name: &str) -> bool {
    let begins_with = |start: &&str| name.get(..start.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(start));
    !RESERVED_PREFIXES.iter().any(begins_with) || DESCRIPTIVE_HEADERS.contains(&name)
}

/// Returns the first bytes of a hash as hex digits.
fn digest<const BYTES: usize>(bytes: &[u8]) -> String {
    hex(sha256(bytes).get(..BYTES).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(roots: &[u8], tenant: &str) -> FabricTenant {
        let roots = roots.iter().map(|root| KeyId([*root; 32])).collect();
        FabricTenant { roots, retired: Vec::new(), tenant: TenantId::parse(tenant).unwrap(), is_granted: false }
    }

    #[test]
    fn a_message_from_before_a_rekey_does_not_return() {
        let sent = marks(None, (&place(&[1], "beta"), "a"), (&place(&[2], "acme"), "a")).unwrap();
        let rekeyed = FabricTenant { retired: vec![KeyId([1; 32])], ..place(&[3], "beta") };
        assert_eq!(
            marks(Some(&sent), (&place(&[2], "acme"), "a"), (&rekeyed, "a")),
            Err(NotForwarded::Skipped(REASON_LOOP))
        );
    }

    #[test]
    fn the_marker_of_an_expired_message_stays() {
        assert_eq!(
            cross(&route(""), "a", "Nats-Marker-Reason: MaxAge").err(),
            Some(NotForwarded::Skipped(REASON_MARKER))
        );
    }

    fn route(prefix: &str) -> Route {
        Route { stream: "orders".into(), filters: Vec::new(), prefix: Prefix::parse(prefix).ok() }
    }

    fn original<'m>(subject: &'m str, headers: &Headers) -> Original<'m> {
        Original { seq: 7, stored_ns: 1, subject, headers: headers.clone(), payload: Bytes::new() }
    }

    fn cross(route: &Route, subject: &str, headers: &str) -> Result<Publish, NotForwarded> {
        let headers = Headers::decode(format!("NATS/1.0\r\n{headers}\r\n\r\n").as_bytes());
        route.to_publish(original(subject, &headers), &place(&[1], "acme"), &place(&[2], "acme"))
    }

    /// Forwards a message from place to place, and returns the number of steps with the reason for the end.
    fn travel(route: &Route, steps: &[(&FabricTenant, &FabricTenant)]) -> (usize, NotForwarded) {
        let mut message = Publish::new("orders.new", "");
        for (count, (from, to)) in steps.iter().cycle().take(100).enumerate() {
            match route.to_publish(original(&message.subject, &message.headers), from, to) {
                Ok(next) => message = next,
                Err(stays) => return (count, stays),
            }
        }
        panic!("the loop has no end")
    }

    #[test]
    fn a_prefix_replaces_whole_tokens() {
        for (prefix, subject, renamed) in [
            ("orders=acme.orders", "orders.new", "acme.orders.new"),
            ("orders.=in.", "orders", "in"),
            ("orders=in", "orders2.new", "orders2.new"),
            ("=acme", "orders.new", "acme.orders.new"),
            ("out.beta=", "out.beta.orders", "orders"),
        ] {
            assert_eq!(cross(&route(prefix), subject, "").unwrap().subject, renamed);
        }
        for wrong in ["a", "=", "a=a.", "a.>=b.>", "a=$JS", "a=T.beta", "$MQTT=a", "a=b c"] {
            assert!(Prefix::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn no_name_of_a_broker_or_a_third_tenant_crosses() {
        for name in ["$JS.API.STREAM.DELETE.a", "$MQTT.retained.a", "$KV.a.b", "_INBOX.a", "inbox.hq.anna"] {
            assert_eq!(cross(&route("=in"), name, "").unwrap_err(), NotForwarded::Skipped(REASON_SPECIAL));
            assert!(
                matches!(cross(&route("out="), &format!("out.{name}"), ""), Err(NotForwarded::Faulty(_))),
                "{name}"
            );
        }
        for name in ["out.T.third.bulk.a", "out"] {
            assert!(matches!(cross(&route("out="), name, ""), Err(NotForwarded::Faulty(_))), "{name}");
        }
        let narrow = Route { filters: vec![filter("orders.beta.>").unwrap()], ..route("") };
        assert_eq!(cross(&narrow, "orders.gamma.1", "").unwrap_err(), NotForwarded::Unwanted);
        assert_eq!(
            cross(&route(""), "later.1", "Nats-Schedule: @every 1s").unwrap_err(),
            NotForwarded::Skipped(REASON_SCHEDULE)
        );
    }

    #[test]
    fn only_the_headers_of_users_cross() {
        let given = "Trace: 1\r\nNats-Msg-Id: mine\r\nnats-rollup: all\r\nGLOCAL-SENDER: a\r\nGlocal-Acks: a\r\nTrace: 2\r\n\
                     Glocal-Mqtt-Retain: 1\r\nGlocal-Mqtt-Content-Type: text";
        let headers = cross(&route(""), "a", given).unwrap().headers;
        let names: Vec<_> = headers.iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["Nats-Msg-Id", MARKS_HEADER, "Trace", "Trace", "Glocal-Mqtt-Content-Type"]);
        assert_ne!(headers.value("Nats-Msg-Id"), Some("mine"));
        assert!(matches!(cross(&route(""), "a", "A: b\rNats-Rollup: all"), Err(NotForwarded::Faulty(_))));
    }

    #[test]
    fn an_id_stays_with_its_message_and_differs_in_another_life() {
        let id = |seq, stored_ns, roots: &[u8]| {
            let original = Original { seq, stored_ns, ..original("a", &Headers::new()) };
            let publish = route("").to_publish(original, &place(roots, "acme"), &place(&[9], "beta")).unwrap();
            publish.headers.value("Nats-Msg-Id").unwrap().to_owned()
        };
        // Copies of two releases must agree on it.
        assert_eq!(id(1, 5, &[1]), "5abe60aea4ed947dfd05b79b77ef0ca4");
        assert_eq!(id(1, 5, &[1]), id(1, 5, &[2]));
        assert_ne!(id(1, 5, &[1]), id(1, 6, &[1]));
        assert_ne!(id(1, 5, &[1]), id(2, 5, &[1]));
    }

    #[test]
    fn every_circle_ends() {
        let [a, b, c] = [1, 2, 3].map(|root| place(&[root], "acme"));
        let skipped = |count| (count, NotForwarded::Skipped(REASON_LOOP));
        assert_eq!(travel(&route(""), &[(&a, &b), (&b, &a)]), skipped(1));
        assert_eq!(travel(&route(""), &[(&a, &b), (&b, &c), (&c, &a)]), skipped(2));
        assert_eq!(travel(&route("other=name"), &[(&a, &a)]), skipped(0));
        // One side knows a new root of 'a' beside the old one, or in its place.
        assert_eq!(travel(&route(""), &[(&place(&[1, 4], "acme"), &b), (&b, &place(&[4], "acme"))]), skipped(1));
        assert_eq!(travel(&route(""), &[(&a, &b), (&b, &place(&[4], "acme"))]), skipped(2));
        assert!(matches!(travel(&route("=more"), &[(&a, &b), (&b, &a)]), (COPY_PATH_MAX, NotForwarded::Faulty(_))));
    }

    #[test]
    fn an_answer_with_the_headers_of_its_request_goes_back() {
        let request = cross(&route(""), "orders.new", "").unwrap();
        let answer = original("orders.accepted", &request.headers);
        assert!(route("").to_publish(answer, &place(&[2], "acme"), &place(&[1], "acme")).is_ok());
    }
}
