//! The time and the identity of a stored message, which replication preserves.

use std::time::{Duration, SystemTime};

use glocal_core::headers::Headers;
use glocal_core::home::PATH_HEADER;
use glocal_core::name::SiteName;
use glocal_core::origin::{Stamp, split_stream_at_store};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The place and time at which a message was first stored.
///
/// The stream, subject, sequence and time identify the message, even after any store is restored. The site is not part
/// of the identity, because a site can be renamed. `docs/reference/replication.md` has the rules.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Origin {
    /// Name of the stream that first stored the message.
    pub stream: String,
    /// Subject in that stream.
    pub subject: String,
    /// Sequence in that stream.
    pub seq: u64,
    /// Time at which that stream stored the message, by its store's clock, in nanoseconds since 1970.
    pub time_ns: u64,
    /// Site of that stream; `None` for the home.
    pub site: Option<String>,
}

impl Origin {
    /// Returns the origin with these parts. The site `home` becomes `None`.
    #[must_use]
    pub fn new(stream: &str, subject: &str, seq: u64, time_ns: u64, site: Option<&str>) -> Self {
        let site = site.filter(|site| *site != SiteName::HOME).map(str::to_owned);
        Self { stream: stream.to_owned(), subject: subject.to_owned(), seq, time_ns, site }
    }

    /// Returns the origin of a message with these headers. `own` describes the message in the stream from which it was
    /// read.
    #[must_use]
    pub fn of(headers: &Headers, own: &Self) -> Self {
        let store = own.site.as_deref().unwrap_or(SiteName::HOME);
        let own = Stamp { ns: own.time_ns, seq: own.seq, stream: &own.stream, store, subject: &own.subject };
        Self::from_header_pairs(|| headers.iter(), own)
    }

    /// Like [`Self::of`], for headers as pairs of name and value. `headers` may be called twice.
    pub(crate) fn from_header_pairs<'a, I>(headers: impl Fn() -> I, own: Stamp<'a>) -> Self
    where
        I: Iterator<Item = (&'a str, &'a str)>,
    {
        let stamp = Stamp::from_headers(headers()).unwrap_or_else(|| {
            // A store may hold replicated messages without a stamp. Their path header names the first store.
            let path = headers().find(|(name, _)| *name == PATH_HEADER);
            let first = path.and_then(|(_, path)| split_stream_at_store(path.split(", ").next()?));
            Stamp { store: first.map_or(own.store, |(_, store)| store), ..own }
        });
        Self::new(stamp.stream, stamp.subject, stamp.seq, stamp.ns, Some(stamp.store))
    }

    /// Returns the identity as one string: the time, sequence, stream and subject, separated by spaces.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{} {} {} {}", self.time_ns, self.seq, self.stream, self.subject)
    }

    /// Returns the origin as the JSON object that commands print and that exports contain.
    #[must_use]
    pub fn json(&self) -> Value {
        let Self { stream, subject, seq, site, .. } = self;
        let site = site.as_deref().unwrap_or(SiteName::HOME);
        let time = OffsetDateTime::from(self.time()).format(&Rfc3339).unwrap_or_default();
        json!({ "id": self.id(), "stream": stream, "subject": subject, "seq": seq, "time": time, "site": site })
    }

    /// Returns the time at which the message was first stored.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_nanos(self.time_ns)
    }
}

/// Returns a time in nanoseconds since 1970, saturated to the range of `u64`.
pub(crate) fn unix_ns(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(lines: &str) -> Origin {
        let headers = Headers::decode(format!("NATS/1.0\r\n{lines}\r\n\r\n").as_bytes());
        Origin::of(&headers, &Origin::new("all", "all.x", 3, 500, Some("home")))
    }

    #[test]
    fn a_copy_has_the_identity_of_its_first_store_under_any_name_of_the_site() {
        let [before, after] =
            ["plant", "north"].map(|site| origin(&format!("Glocal-Origin: 9 7 R@{site} r.x\r\nGlocal-Path: R@{site}")));
        assert_eq!(before, Origin::new("R", "r.x", 7, 9, Some("plant")));
        assert_eq!([before.id(), after.id()], ["9 7 R r.x"; 2]);
    }

    #[test]
    fn a_message_without_a_stamp_of_a_store_has_its_own_identity() {
        let own = |site| Origin::new("all", "all.x", 3, 500, site);
        assert_eq!(origin("A: 1"), own(None));
        assert_eq!(origin("Glocal-Origin: 9 7 R@mill r.x"), own(None));
        assert_eq!(origin("Glocal-Path: R@plant, S@home\r\nGlocal-Origin: 9 7 R@mill r.x"), own(Some("plant")));
    }
}
