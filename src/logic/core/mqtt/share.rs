//! Names by which stores and routing tables know the persistent members of an MQTT shared subscription (a *share*).
//!
//! A message for one member of a share is a *job*. Persistent members get their jobs with QoS 1 and 2 from the stores,
//! and so take no part in the share's own queue group for the reliable classes:
//!
//! ```text
//!   publisher ──► queue group of the share ─────────────────► clean member, or one of another protocol
//!            └──► stand-in of its store ──► (other stores) ──► queue of a persistent member
//! ```
//!
//! Stores index and announce a member's filter with a [prefix](ShareId::prefixed). Each store that knows such a filter
//! *stands in* for the members in its broker's routing table, in [a queue group](ShareId::stand_in_group) that clients
//! cannot join. A store with members of its own announces that group, so that brokers without a store can reach them.
//!
//! A store that sends all topics to another store may lack that store's filters. So it [lists](with_known_shares) the
//! shares that it knows in each message, and the other store makes the jobs for any further ones.

use std::borrow::Cow;

use super::message::{last_header, with_last_header, without_last_header};
use crate::hash::fnv1a;
use crate::name::{QueueGroup, RawFilter};

/// Last header of a job in the stores. It names the share.
const JOB_HEADER: &str = "Glocal-Mqtt-Share";
/// Last header of a message between stores. It lists the shares that the sender knows.
const KNOWN_HEADER: &str = "Glocal-Mqtt-Known-Shares";
/// Beginning of a member's filter in the stores. It stands for `$SHARE`, which no MQTT topic may begin with, and which
/// a leading wildcard does not match.
pub const FILTER_PREFIX: &str = "%24SHARE.";
/// Beginning of the queue group of a share's stand-ins.
const GROUP_PREFIX: &str = "$MQTT.SHARE.";

/// Hash of the queue group of a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareId(u64);

impl ShareId {
    /// Returns the id of the share with this queue group.
    #[must_use]
    pub fn of(group: &str) -> Self {
        Self(fnv1a(group.bytes()))
    }

    fn parse(digits: &str) -> Option<Self> {
        u64::from_str_radix(digits, 16).ok().map(Self)
    }

    /// Returns a filter or a name in the form that the stores' index has for this share.
    #[must_use]
    pub fn prefixed(self, text: &str) -> String {
        format!("{FILTER_PREFIX}{:x}.{text}", self.0)
    }

    /// Reverses [`Self::prefixed`]. Returns `None` for the filter of a plain subscription.
    #[must_use]
    pub fn split(filter: &RawFilter) -> Option<(Self, RawFilter)> {
        let (digits, rest) = filter.as_str().strip_prefix(FILTER_PREFIX)?.split_once('.')?;
        Some((Self::parse(digits)?, RawFilter::parse(rest.as_bytes()).ok()?))
    }

    /// Returns the queue group of the share's stand-ins.
    #[must_use]
    pub fn stand_in_group(self) -> QueueGroup {
        QueueGroup::reserved(&format!("{GROUP_PREFIX}{:x}", self.0))
    }

    /// Reverses [`Self::stand_in_group`].
    #[inline]
    #[must_use]
    pub fn of_stand_in(group: &QueueGroup) -> Option<Self> {
        Self::parse(group.as_str().strip_prefix(GROUP_PREFIX)?)
    }

    /// Returns the header block of a job of this share.
    #[must_use]
    pub fn job_headers(self, block: &[u8]) -> Vec<u8> {
        with_last_header(block, format_args!("{JOB_HEADER}: {:x}", self.0))
    }

    /// Returns the share of a job, from its header block.
    #[inline]
    #[must_use]
    pub fn of_job(block: &[u8]) -> Option<Self> {
        Self::parse(std::str::from_utf8(last_header(block, JOB_HEADER)?).ok()?)
    }
}

/// Returns true if a filter in a store's index belongs to a share.
#[must_use]
pub fn is_of_share(filter: &RawFilter) -> bool {
    filter.as_str().starts_with(FILTER_PREFIX)
}

/// Returns a header block that lists these shares.
#[must_use]
pub fn with_known_shares(block: &[u8], shares: &[ShareId]) -> Vec<u8> {
    let list: Vec<_> = shares.iter().map(|share| format!("{:x}", share.0)).collect();
    with_last_header(block, format_args!("{KNOWN_HEADER}: {}", list.join(",")))
}

/// Reverses [`with_known_shares`]. Returns `None` for a block without a list.
#[must_use]
pub fn take_known_shares(block: &[u8]) -> Option<(Vec<u8>, Vec<ShareId>)> {
    let list = std::str::from_utf8(last_header(block, KNOWN_HEADER)?).ok()?;
    Some((without_last_header(block)?, list.split(',').filter_map(ShareId::parse).collect()))
}

/// Returns a publisher's header block without the headers that only stores may add. A forged one would hide the message
/// from the plain subscribers, or give a share a second job.
#[inline]
#[must_use]
pub fn without_store_headers(block: &[u8]) -> Cow<'_, [u8]> {
    let names = [JOB_HEADER, KNOWN_HEADER];
    if names.iter().all(|name| last_header(block, name).is_none()) {
        return Cow::Borrowed(block);
    }
    let lines = block.split_inclusive(|byte| *byte == b'\n');
    lines.filter(|line| !names.iter().any(|name| line.starts_with(name.as_bytes()))).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::filter;

    #[test]
    fn each_name_gives_its_share_back() {
        let share = ShareId::of("crew/jobs.>");
        assert_eq!(ShareId::split(&filter(&share.prefixed("jobs.>"))), Some((share, filter("jobs.>"))));
        assert_eq!(ShareId::of_stand_in(&share.stand_in_group()), Some(share));
        assert_eq!(ShareId::of_job(&share.job_headers(b"NATS/1.0\r\nA: b\r\n\r\n")), Some(share));
        assert_eq!((ShareId::split(&filter("jobs.>")), ShareId::of_job(b"")), (None, None));
        for (block, known) in [(&b""[..], vec![]), (b"NATS/1.0\r\nA: b\r\n\r\n", vec![share, ShareId(7)])] {
            assert_eq!(take_known_shares(&with_known_shares(block, &known)), Some((block.to_vec(), known)));
        }
    }

    #[test]
    fn a_publisher_cannot_add_the_headers_of_the_stores() {
        let (share, own) = (ShareId(7), &b"NATS/1.0\r\nA: b\r\n\r\n"[..]);
        let job = share.job_headers(own);
        for forged in [own.to_vec(), share.job_headers(&job), with_known_shares(&job, &[]), job] {
            assert_eq!(without_store_headers(&forged), own);
        }
    }
}
